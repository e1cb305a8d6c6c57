"""Relative strengths: the same share means the same on all data, and from 100 % on nothing is left."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import dmtl
from dmtl.algorithms import RMTFL, CentralFISTA, DirtyModel, JointSparse, RobustMTL, TraceNorm
from dmtl.algorithms.common.slopes import compute_null_gradient, compute_null_gradients
from dmtl.algorithms.one_model.nids import NIDS
from dmtl.algorithms.penalties.norms import Columns, Entries, Peaks, Rows
from dmtl.algorithms.penalties.spectral import LowRank
from dmtl.algorithms.penalties.sums import Dirty, Robust, RobustFeatures, SparseLowRank
from dmtl.algorithms.regularised.central import make_problem
from dmtl.core.errors import ConfigError
from dmtl.core.strengths import get_numeric_strength, is_relative, resolve_relative_strengths
from dmtl.data.pool import Dataset
from dmtl.planner.plan import plan
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.settings.config import hash_config, parse_config, to_toml
from dmtl.settings.specs import describe_as_spec, make_from_spec, parse_spec
from dmtl.tasks import LeastSquares, Logistic, Softmax
from tests.support.commands import dmtl as command
from tests.support.runs import unpacked
from tests.support.shortcuts import make_graph_info

NORMS = (Entries, Columns, Rows, Peaks, LowRank)
PAIRS = (Robust, RobustFeatures, Dirty)


def tasks(truth, rows, seed=0, kind=LeastSquares, noise=0.3, scale=1.0, **given):
    """One task per column of ``truth`` (d, T), with as many rows as ``rows`` says."""
    made, rng, none = [], np.random.default_rng(seed), (np.empty((0, len(truth))), np.empty(0))
    for w, m in zip(truth.T, np.broadcast_to(rows, truth.shape[1]), strict=True):
        x = rng.standard_normal((m, len(w)))
        y = scale * (x @ w + noise * rng.standard_normal(m) + 2)
        classes = {LeastSquares: 0, Logistic: 2, Softmax: 3}[kind]
        y = np.digitize(y, (1.5, 3)[: classes - 1]).astype(float) if classes else y
        made.append(kind(**{"bias": False, **given}).build(Dataset(x, y, *none, *none, classes=classes)))
    return made


def minimiser(penalty, task_list, steps=300):
    """W (D, T) after some steps of central FISTA from 0."""
    ours = make_problem(
        task_list,
        resolve_relative_strengths(penalty, compute_null_gradients(task_list)),
        make_graph_info(nx.complete_graph(len(task_list))),
    )
    solver = CentralFISTA(ours.penalty)
    state = solver.begin(ours, np.zeros((ours.penalty.copies * task_list[0].dim, len(task_list))))
    for _ in range(steps):
        state = solver.move(ours, state)
    return state.w


@pytest.mark.parametrize("norm", NORMS)
@given(seed=st.integers(0, 10**6), rows=st.lists(st.integers(1, 500), min_size=2, max_size=6), classes=st.booleans())
@settings(max_examples=8, deadline=None)
def test_all_models_are_0_from_the_whole_strength_on_and_not_below(norm, seed, rows, classes):
    truth = np.random.default_rng(seed).standard_normal((5, len(rows)))
    task_list = tasks(truth, rows, seed, Logistic if classes else LeastSquares)
    assert not minimiser(norm("100.1%"), task_list, 20).any()
    assert minimiser(norm("99%"), task_list, 20).any()


@pytest.mark.parametrize("norm", PAIRS)
def test_each_part_has_its_own_whole_strength(norm):
    task_list = tasks(np.random.default_rng(3).standard_normal((5, 6)), (1, 500, 20, 7, 60, 3))
    assert not minimiser(norm("100.1%", "100.1%"), task_list).any()
    for strengths, used in ((("99%", "9999%"), [True, False]), (("9999%", "99%"), [False, True])):
        assert [part.any() for part in np.split(minimiser(norm(*strengths), task_list), 2)] == used


@pytest.mark.parametrize("method", [RobustMTL(), DirtyModel(), RMTFL()])
def test_methods_with_two_parts_find_planted_outliers_with_their_defaults(method):
    """Tasks share 2 directions or 3 features; two tasks need all features."""
    rng, d, n = np.random.default_rng(1), 12, 16
    truth = np.zeros((d, n))
    if isinstance(method, RobustMTL):
        truth[:] = rng.standard_normal((d, 2)) @ rng.standard_normal((2, n)) / 2
    else:
        truth[:3] = 1 + rng.standard_normal((3, n)) / 4
    truth[:, 5] = truth[:, 11] = 0
    truth[:, [5, 11]] += 2 * rng.standard_normal((d, 2))
    run = dmtl.simulate("complete", tasks(truth, 60), method, rounds=600)
    if isinstance(method, DirtyModel):
        second = np.array([state.model.inner.u[-d:] for state in run.states])
    else:
        second = np.array([state.model.w[d:] for state in run.states])
    size = np.linalg.norm(second, axis=1)
    assert set(np.argsort(size)[-2:]) == {5, 11}
    assert size[[5, 11]].min() > 5 * np.delete(size, [5, 11]).max()
    assert np.linalg.norm(run.models - second, axis=1).max() > 0.1, "the common part is in use as well"


def test_the_scale_of_the_targets_changes_no_zero():
    truth = np.random.default_rng(0).standard_normal((8, 5)) * (np.arange(8) < 3)[:, None]
    one, hundred = (
        dmtl.simulate("ring", tasks(truth, 30, scale=scale), JointSparse("20%"), rounds=800).models
        for scale in (1.0, 100.0)
    )
    assert 0 < np.sum(one == 0) < one.size
    assert np.array_equal(one == 0, hundred == 0)
    assert np.allclose(hundred, 100 * one, rtol=1e-9)


def test_slopes_are_taken_where_the_intercepts_alone_fit_the_data():
    truth = np.random.default_rng(0).standard_normal((4, 1))
    for kind in (LeastSquares, Logistic, Softmax):
        (task,) = tasks(truth, 40, kind=kind, bias=True, l2=0.0)
        x, y = task.parts.train
        expected = x[:, :-1].T @ (y.mean(axis=0) - y) / len(y)
        if kind is Logistic:  # labels of -1 and 1: the slope is that of probabilities
            expected = expected / 2
        assert np.allclose(compute_null_gradient(task), expected.ravel(), rtol=0, atol=1e-9)


def test_one_common_model_is_0_from_the_whole_strength_of_the_sum_on():
    task_list = tasks(np.random.default_rng(2).standard_normal((4, 5)), 20)
    for share, empty in (("100.1%", True), ("99%", False)):
        models = dmtl.simulate("ring", task_list, NIDS(Entries(share), common=True), rounds=400).models
        assert (np.abs(models).max() < 1e-12) == empty


def test_a_strength_is_0_where_no_task_has_a_gradient():
    task_list = tasks(np.zeros((3, 4)), 10, scale=0.0)
    assert resolve_relative_strengths(TraceNorm("10%"), compute_null_gradients(task_list)) == TraceNorm(0.0)
    assert not dmtl.simulate("ring", task_list, TraceNorm("10%"), rounds=10).models.any()


def test_only_relative_strengths_are_replaced_and_they_stay_text_until_there_are_data():
    gradients = np.diag([3.0, 4.0])
    assert resolve_relative_strengths(Robust("50%", 0.3), gradients) == Robust(2.0, 0.3)
    assert resolve_relative_strengths(CentralFISTA(SparseLowRank("10%")), gradients) == CentralFISTA(SparseLowRank(0.4))
    plain = TraceNorm(0.1)
    assert resolve_relative_strengths(plain, gradients) is plain
    assert is_relative(CentralFISTA(Rows("1%")))
    assert not is_relative(CentralFISTA(Rows(0.1)))
    with pytest.raises(ConfigError, match="10%"):
        get_numeric_strength("10%")
    for wrong in ("10", "x%", "-1%", "1%%", "nan%", -0.1):
        with pytest.raises(ConfigError, match="percentage"):
            TraceNorm(wrong)


def test_a_configuration_keeps_the_text_and_the_run_folder_tells_the_number(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    raw = {"data": "synthetic:rows=20,features=4", "ranks": 4, "algorithm": "trace-norm:strength=10%"}
    raw["topology"] = "ring"
    planned = plan(parse_config(raw))
    assert planned.config.algorithm["strength"] == "10%"
    (tmp_path / "again.toml").write_text(to_toml(planned.config))
    assert make_from_spec("algorithm", describe_as_spec("algorithm", TraceNorm("10%"))) == TraceNorm("10%")
    assert hash_config(planned.config) != hash_config(
        plan(parse_config({**raw, "algorithm": "trace-norm:strength=11%"})).config
    )
    flags = ("--config", "again.toml", "--rounds", "9", "--out", "whole")
    assert command("run", "-q", *flags).code == 0
    ((start, *_), _) = read_events(read_rank_logs(tmp_path / "whole")[2])
    unpacked(tmp_path / "whole")
    number = 0.1 * np.linalg.norm(compute_null_gradients(planned.node(rank).task for rank in range(4)), 2)
    assert start["algorithm"] == describe_as_spec("algorithm", TraceNorm(float(number), solver="fast"))
    assert make_from_spec("algorithm", parse_spec("trace-norm:strength=10%", "")) == TraceNorm("10%")
    # In Python the same data give the same numbers, bit for bit.
    models = dmtl.simulate("ring", [planned.node(rank).task for rank in range(4)], TraceNorm("10%"), rounds=9).models
    for rank, model in enumerate(models):
        with np.load(tmp_path / "whole" / f"rank-{rank:04d}.npz") as file:
            assert np.array_equal(file["model.x"], model)
