"""Files that somebody else has made or changed cost one sentence."""

from __future__ import annotations

import importlib.util
import os
import shutil
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.extra.numpy import array_shapes, arrays, floating_dtypes, integer_dtypes, unicode_string_dtypes

from dmtl.formats._archives import Place
from dmtl.formats.host_files import get_host_prefix
from dmtl.results.storage.files import read_arrays
from tests.support.commands import dmtl
from tests.support.runs import unpacked

FILE = Path(__file__).parents[2] / "tests/tools/mutated_files.py"
spec = importlib.util.spec_from_file_location("mutated_files", FILE)
assert spec is not None
assert spec.loader is not None
mutated_files: Any = importlib.util.module_from_spec(spec)

RUN = ("run", "-q", "--data", "synthetic:rows=12,features=2", "--ranks", "3", "--checkpoint-every", "3")


def test_changed_files_are_read_or_refused_in_a_sentence(tmp_path, monkeypatch):
    for package in ("pandas", "pyarrow", "sklearn", "openpyxl", "h5py"):
        pytest.importorskip(package, reason=f"one of the formats is read by the optional package {package}")
    spec.loader.exec_module(mutated_files)
    monkeypatch.setattr(mutated_files, "SECONDS", 100)  # a hang has no end, and this machine may have other work
    examples = tmp_path / "examples"
    examples.mkdir()
    mutated_files.make_examples(examples)
    outcomes = dict(mutated_files.run(examples, seed=7, count=120, processes=2))
    assert len(outcomes) == 120
    kinds = [outcome.kind for outcome in outcomes.values()]
    assert min(kinds.count("fine"), kinds.count("refused")) > 30
    assert not {case: one.kind for case, one in outcomes.items() if one.kind not in ("fine", "refused")}


@given(
    st.dictionaries(
        st.sampled_from(["round", "model.x", "trust"]),
        arrays(floating_dtypes() | integer_dtypes() | unicode_string_dtypes(), array_shapes(min_dims=0, min_side=0)),
        max_size=3,
    )
)
def test_arrays_are_read_as_numpy_reads_them(tmp_path_factory, saved):
    path = tmp_path_factory.getbasetemp() / "arrays.npz"
    np.savez(path, **saved)
    loaded = read_arrays(Place(path))
    assert loaded.keys() == saved.keys()
    for key, array in saved.items():
        assert (loaded[key].dtype, loaded[key].shape) == (array.dtype, array.shape)
        assert loaded[key].tobytes() == array.tobytes()
    np.savez_compressed(path, **saved)
    assert not read_arrays(Place(path))


@pytest.fixture
def runs(tmp_path, monkeypatch) -> Path:
    """Two runs that were killed after round 6 of 9 and differ in their seed."""
    monkeypatch.chdir(tmp_path)
    for seed in (0, 1):
        assert dmtl(*RUN, "--rounds", "6", "--seed", str(seed), "--out", f"run{seed}").code == 0
        unpacked(tmp_path / f"run{seed}")
    return tmp_path


@pytest.mark.parametrize("marked", [True, False])
def test_the_state_of_another_run_or_rank_is_refused(runs, marked):
    if not marked:  # as in earlier versions
        for path in runs.glob("*/*.npz"):
            with np.load(path) as stored:
                np.savez(path, **{key: array for key, array in stored.items() if not key.startswith("origin")})
    mine, before = runs / "run0/rank-0001.npz", (runs / "run0/rank-0001.npz").read_bytes()
    # Without a mark only the loss tells them apart, and after a consensus all ranks of a run have the same model.
    for other in (runs / "run1/rank-0001.npz", runs / "run0/rank-0002.npz")[: 1 + marked]:
        for path in runs.glob("run0/rank-0001.*.npz"):
            path.unlink()
        shutil.copy(other, mine)
        done = dmtl("run", "--resume", "run0", "--rounds", "9")
        assert done.code == 5
        assert "Bring back" in done.stderr
    mine.write_bytes(before)
    assert dmtl("run", "--resume", "run0", "--rounds", "9").code == 0


# The ranks that had opened their files before one was refused leave them to the end of the process.
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_no_file_outside_the_folder_is_written(runs):
    victim = runs / "victim"
    victim.write_text("mine")
    for name in ("report.html", "errors.png", f"{get_host_prefix()}.2.jsonl"):
        (runs / "run0" / name).unlink(missing_ok=True)
        os.symlink(victim, runs / "run0" / name)
    refused = dmtl("report", "--html", "run0")
    assert (refused.code, "which dmtl did not write" in refused.stderr) == (2, True)
    assert dmtl("run", "--resume", "run0", "--rounds", "9").code == 5
    assert victim.read_text() == "mine"
