"""The arrays that a rank holds for its edges: their precision, their size, and what a run stores of them."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes.edges import compute_differences
from dmtl.results.storage.checkpoints import Saved, _upgrade_checkpoint, flatten_to_arrays, make_checkpoint
from dmtl.results.storage.files import read_arrays
from dmtl.runtime.groups import Group
from tests.support.commands import dmtl as command
from tests.support.mixed import build, draw_rows, run

RUN = ("run", "-q", "--algorithm", "empirical-bayes", "--topology", "complete", "--ranks", "12", "--byzantine", "2")


def read_states(folder, infix=""):
    saved = Saved(folder, infix)
    return [read_arrays(max(saved.locate_states(rank).items())[1]) for rank in range(12)]


@pytest.mark.parametrize("loss", ["least-squares", "softmax"])
@pytest.mark.parametrize(("unit", "offset"), [(1.0, 0.0), (1e-60, 0.0), (1e60, 0.0), (1.0, 1e9)])
def test_differences_keep_their_digits_in_any_units(loss, unit, offset):
    state = (
        run(build(draw_rows(3, rows=30, features=6, loss=loss), loss), "complete", "empirical-bayes").states[0].model
    )
    frame = state.frame._replace(stretch=state.frame.stretch / unit)
    sent_part = unit * state.ahead + offset
    parts = sent_part + unit * np.random.default_rng(0).normal(size=(4, *sent_part.shape))
    expected = state.spectrum.to_eigenbasis(sent_part - parts) * frame.stretch
    parts[3] = 1e99 * unit
    differences, squares = compute_differences(sent_part, parts, np.ones(4, bool), state.spectrum, frame)
    assert differences.dtype == np.float32
    np.testing.assert_allclose(differences[:3], expected[:3], atol=1e-5 * np.abs(expected).max())
    np.testing.assert_allclose(squares, [*np.square(expected[:3]).sum(axis=3).mean(axis=(1, 2)), np.inf], rtol=1e-5)


def test_a_finished_run_stores_no_duals_and_is_extended_with_the_bits_of_a_longer_one(tmp_path):
    assert command(*RUN, "--out", str(tmp_path / "extended")).code == 0
    for infix in ("", ".honest"):
        assert not any(state["model.duals"].size for state in read_states(tmp_path / "extended", infix))
    assert command("run", "-q", "--resume", str(tmp_path / "extended"), "--rounds", "65").code == 0
    assert command(*RUN, "--rounds", "65", "--out", str(tmp_path / "long")).code == 0
    for infix in ("", ".honest"):
        for extended, long in zip(*(read_states(tmp_path / name, infix) for name in ("extended", "long")), strict=True):
            assert extended["model.duals"].any()
            assert extended["model.x"].tobytes() == long["model.x"].tobytes()


def test_a_twin_with_shared_inboxes_has_the_bits_of_one_with_its_own(tmp_path, monkeypatch):
    monkeypatch.setenv("DMTL_BATCHING", "off")
    assert command(*RUN, "--rounds", "10", "--out", str(tmp_path / "shared")).code == 0
    monkeypatch.setattr(Group, "keeps_inboxes", property(lambda self: True, lambda self, value: None))
    assert command(*RUN, "--rounds", "10", "--out", str(tmp_path / "own")).code == 0
    for shared, own in zip(*(read_states(tmp_path / name, ".honest") for name in ("shared", "own")), strict=True):
        assert all(shared[path].tobytes() == own[path].tobytes() for path in own if not path.startswith("origin"))


@pytest.mark.parametrize(
    ("method", "ranks", "folds"),
    [("empirical-bayes", 3, 3), ("empirical-bayes:folds=7", 3, 7), ("empirical-bayes", 9, 7)],
)
def test_there_are_no_more_folds_than_ranks_unless_stated(method, ranks, folds):
    plan = dmtl.plan(dmtl.load({"algorithm": method, "topology": "complete"}), ranks=ranks)
    assert plan.config.algorithm["folds"] == folds
    assert plan.node(0).message_shape == (5 * folds + 1, 21)


def test_stored_duals_in_double_precision_are_rounded():
    plan = dmtl.plan(dmtl.load({"algorithm": "empirical-bayes", "topology": "complete"}), ranks=3)
    node = plan.node(0)
    state = node.start()
    duals = np.random.default_rng(0).normal(size=(2, *state.model.common.shape))
    arrays = flatten_to_arrays(make_checkpoint(state)) | {"model.duals": duals, "format": np.asarray(20)}
    assert _upgrade_checkpoint(node, state, arrays).model.duals.tobytes() == duals.astype(np.float32).tobytes()
