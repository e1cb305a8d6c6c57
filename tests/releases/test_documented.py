"""What the user docs of the last release show is still there."""

from importlib.util import find_spec

import pytest

import dmtl
from tests.releases.documented import CHECKS, exists, extract, read_documented


@pytest.mark.parametrize("section", CHECKS)
def test_what_the_docs_of_the_last_release_show_exists(section):
    entries = read_documented()[section]
    if not find_spec("torch"):
        entries = [entry for entry in entries if "torch" not in entry.lower()]
    assert entries
    assert [entry for entry in entries if not exists(section, entry)] == []


@pytest.mark.parametrize(
    ("section", "entry"),
    [
        ("python", "dmtl.Peer.nothing"),
        ("keywords", "dmtl.simulate nothing"),
        ("commands", "nothing"),
        ("flags", "run --nothing"),
        ("components", "screen nothing"),
        ("component settings", "screen median nothing"),
        ("run settings", "nothing"),
        ("variables", "DMTL_NOTHING"),
    ],
)
def test_a_lost_name_is_noticed(section, entry):
    assert not exists(section, entry)


def test_a_release_would_store_the_public_names_and_the_readmes_flags():
    sections = extract()
    assert {f"dmtl.{name}" for name in dmtl.__all__} <= set(sections["python"])
    assert {"run --byzantine", "study --over", "report --plot"} <= set(sections["flags"])
    assert "screen trimmed-mean b" in sections["component settings"]
