"""A saved loop of an earlier release goes on from its state, and says so once."""

import json
import warnings
from pathlib import Path

import numpy as np
import pytest

import dmtl
from tests.releases.store import STORED, own_loop
from tests.support.archives import unpack

RELEASES = sorted({path.name.removesuffix(".tar.xz") for path in STORED.glob("*.tar.xz")} - {"ef2b844"})
"""The first release had no loops."""


def spawn_and_count(function):
    """Return the results of two ranks, and the number of warnings that speak of an earlier release."""
    with warnings.catch_warnings(record=True, action="always") as caught:
        results = dmtl.spawn(function, ranks=2)
    return results, sum("an earlier release" in str(warning.message) for warning in caught)


@pytest.mark.parametrize("release", RELEASES)
def test_a_stored_loop_goes_on_and_says_so_until_it_has_saved_again(release, tmp_path, monkeypatch):
    unpack(STORED / f"{release}.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)
    if any(Path("loop").glob("*/*.pt")):
        pytest.importorskip("torch")
    results, count = spawn_and_count(lambda: own_loop(3))
    assert ([first for first, _ in results], count) == ([2, 2], release != dmtl.__version__)
    results, count = spawn_and_count(lambda: own_loop(4))
    assert ([first for first, _ in results], count) == ([3, 3], 0)
    np.testing.assert_allclose([model for _, model in results], json.loads(Path("known.json").read_text())["loop"])


def test_a_loop_that_goes_on_with_fewer_ranks_speaks_only_of_an_earlier_release(tmp_path, monkeypatch):
    for version, expected_count in ((dmtl.__version__, 0), ("0.22.0", 1)):
        (folder := tmp_path / version).mkdir()
        monkeypatch.chdir(folder)
        with monkeypatch.context() as patch:
            patch.setattr("dmtl.peer.peer.__version__", version)
            dmtl.spawn(lambda: own_loop(2), ranks=3)
        assert spawn_and_count(lambda: own_loop(3))[1] == expected_count


@pytest.mark.parametrize(("version", "expected_count"), [(dmtl.__version__, 0), ("0.22.0", 1), (None, 1)])
def test_the_version_of_a_state_decides_and_not_its_format(version, expected_count):
    def train(state=None):
        with dmtl.join() as peer:
            if state:
                peer.load_state_dict(state)
            peer.average(np.ones(2))
            return peer.state_dict()

    state = dmtl.spawn(train, ranks=2)[0] | {"format": 20, "version": version}
    if version is None:
        del state["version"]
    states, count = spawn_and_count(lambda: train(state))
    assert (states[0]["averages"], count) == (2, expected_count)
