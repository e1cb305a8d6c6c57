"""No new setting changes the digest of a stored run, by which its job admits a returning rank."""

import json
import tarfile
import tomllib
from contextlib import suppress
from dataclasses import fields

import msgspec
import pytest

from dmtl.core.errors import DmtlError
from dmtl.experiment._hashes import _UNLISTED_SETTINGS, hash_run, hash_stored_run
from dmtl.experiment.config import parse_config
from dmtl.experiment.registry import find_component
from dmtl.experiment.specs import describe_as_spec, make_from_spec
from dmtl.formats.settings import map_specs
from dmtl.formats.table import SETTINGS
from tests.releases.store import STORED
from tests.releases.surface import releases

SURFACES = {name: surface for name, surface in releases().items() if "." in name}
ADVICE = "Give each new setting a row in SETTINGS of dmtl/formats/table.py."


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


def hash_completed_run(settings, inputs_hash):
    """Return the digest after each component has filled in all its present settings, as it does in a plan."""

    def complete(kind, spec):
        with suppress(DmtlError):  # A loop's placeholders and the user's files need not be at hand.
            return describe_as_spec(kind, make_from_spec(kind, spec)) | spec
        return spec

    config = parse_config(map_specs(msgspec.to_builtins(parse_config(settings)), complete))
    return hash_run(config, config.ranks, inputs_hash)


@pytest.mark.every_case
@pytest.mark.parametrize(
    "release", [pytest.param(name, marks=() if name in [*SURFACES][-3:] else pytest.mark.release) for name in SURFACES]
)
def test_the_stored_runs_keep_their_digests(release):
    runs = [*read_runs(release)]
    assert len(runs) > 10
    for name, settings, start in runs:
        assert hash_stored_run(settings, start["identity"]) == start["run"], f"{name}: {ADVICE}"
        assert hash_completed_run(settings, start["identity"]) == start["run"], f"{name}: {ADVICE}"


def test_each_new_setting_of_a_component_is_left_out_of_earlier_digests():
    """This covers components without a stored run too. A plan names no 'auto', and no setting that is None."""
    for release, surface in SURFACES.items():
        run_format = int(release.split(".")[1])
        rows = [SETTINGS[number] for number in SETTINGS if number > run_format]
        for key, parameters in surface.items():
            if not key.startswith("piece ") or parameters is None or key == "piece algorithm auto":
                continue
            _, kind, name = key.split()
            known_names = {parameter.partition("=")[0] for parameter in parameters}
            known_names.update(*(row.get(f"{kind} {name}", ()) for row in rows))
            for field in fields(find_component(kind, name)):
                if field.name not in known_names and field.default is not None:
                    setting = kind, name, field.name, field.default
                    assert _UNLISTED_SETTINGS.get(setting, 0) > run_format, f"{setting} after {release}: {ADVICE}"
