"""The settings of the last release keep their digest, by which a folder with several runs tells them apart."""

import json
import tarfile
import tomllib

from dmtl.planner.common.hashes import hash_stored_run
from tests.releases.store import STORED


def read_runs(release):
    """Yield the name, the settings and the first event of each run that a release has stored."""
    with tarfile.open(STORED / f"{release}.tar.xz") as archive:
        files = {member.name: archive.extractfile(member).read() for member in archive if member.isfile()}
    for name, content in files.items():
        if name.endswith("/config.toml"):
            folder = name.removesuffix("config.toml")
            log = min(path for path in files if path.startswith(folder) and path.endswith(".jsonl"))
            events = (json.loads(line) for line in files[log].splitlines() if b'"start"' in line)
            yield folder, tomllib.loads(content.decode()), next(event for event in events if event["event"] == "start")


def test_the_stored_runs_keep_their_digests():
    runs = [*read_runs("0.22.0")]
    assert len(runs) > 10
    for name, settings, start in runs:
        assert hash_stored_run(settings, start["identity"]) == start["run"], name
