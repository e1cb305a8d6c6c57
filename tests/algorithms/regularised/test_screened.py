"""The screened form of the penalties: its parts against oracles, and what it gains and withstands."""

from __future__ import annotations

from functools import cache

import networkx as nx
import numpy as np
import pytest
from scipy.linalg import helmert

import dmtl
from dmtl.algorithms import DMTRL, RobustMTL, TraceNorm
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.algorithms._relay.limit import RISKED_SHARE
from dmtl.algorithms.regularised._screened import evidence, learning, rounds
from dmtl.algorithms.regularised._screened.coupling import Prior
from dmtl.algorithms.regularised._screened.method import Form
from dmtl.data import Dataset
from dmtl.study.kept import compute_test_error
from dmtl.tasks import LeastSquares, Logistic, Softmax
from tests.support.commands import dmtl as command
from tests.support.runs import check_equal
from tests.support.shortcuts import make_graph_info

METHODS = (
    *("clustered", "dmtrl", "dmtrl:relations=learned", "dsml", "hierarchical", "joint-sparse", "mean-regularised"),
    *("relationship", "rmtfl", "robust-mtl", "smtl", "trace-norm"),
)
HONEST = range(8)


@cache
def draw(classes=0, kind="related", rows=(25,) * 10):
    """Return tasks whose models are similar and use 3 of 20 features, unless they are of another ``kind``."""
    rng = np.random.default_rng(0)
    tasks = []
    for rank, count in enumerate(rows):
        x = rng.normal(size=(count + 300, 20))
        scores = x[:, :3] * rng.normal(2, 0.3, 3) + rng.normal(size=(len(x), 3))
        if kind == "unrelated":
            scores = x @ rng.normal(0, 0.4, (20, 3)) + rng.normal(size=scores.shape)
        y = scores.sum(axis=1) * (-1 if kind == "groups" and rank < 3 else 1)
        y = 1.0 * {0: y, 2: y > 0, 3: scores.argmax(axis=1)}[classes]
        loss = {0: LeastSquares, 2: Logistic, 3: Softmax}[classes]()
        tasks.append(loss.build(Dataset(x[:count], y[:count], x[:0], y[:0], x[count:], y[count:], classes)))
    return tasks


def fit(tasks, method="trace-norm", graph="complete", **settings):
    return dmtl.simulate(graph, tasks, method, screen="auto", curves=False, **settings)


def against_alone(tasks, result, ranks=HONEST):
    return compute_test_error(tasks, result.models, ranks) / compute_test_error(
        tasks, fit_baseline_models(tasks), ranks
    )


def make_learners(method, tasks):
    first = np.array([learning.make_first_record(Form(method), task, task.alone()[0]) for task in tasks])
    info = make_graph_info(nx.cycle_graph(len(tasks)))
    return [
        learning.Learner(Form(method), info, np.arange(len(tasks)), first, index, task, task.alone()[0])
        for index, task in enumerate(tasks)
    ], first.copy()


@pytest.mark.parametrize("method", [TraceNorm(0.5), RobustMTL(0.5, 0.4), DMTRL(1.0)], ids=repr)
def test_without_clipping_the_steps_reach_the_minimiser_of_the_penalty(method, monkeypatch):
    monkeypatch.setattr(learning, "limit_influence", lambda _, models, own: np.delete(models, own, axis=0))
    tasks = draw()[:4]
    learners, latest = make_learners(method, tasks)
    solutions = np.zeros((4, 21))
    for _ in range(400):
        steps = [learner.renew_record(latest, solution) for learner, solution in zip(learners, solutions, strict=True)]
        latest, solutions = map(np.array, zip(*steps, strict=True))
    np.testing.assert_allclose(solutions, dmtl.simulate("ring", tasks, method, rounds=1000).models, atol=1e-4)


@pytest.mark.parametrize("rows", [10, 40])
def test_posterior_mean_and_bayes_factor_are_those_of_the_covariance_of_all_rows(rows):
    (task,) = draw(rows=(rows,))
    x = helmert(rows) @ task.parts.train.x[:, :-1]
    y = helmert(rows) @ task.parts.train.y

    def integrate(mean):
        densities = []
        means = []
        for ratio in evidence._SIGNAL_TO_NOISE_RATIOS:
            variance = ratio * len(y) / np.sum(x**2)
            covariance = np.eye(len(y)) + variance * x @ x.T
            solved = np.linalg.solve(covariance, y - x @ mean)
            likelihood = np.linalg.det(covariance) ** -0.5 * ((y - x @ mean) @ solved) ** (-len(y) / 2)
            densities.append(ratio / (1 + ratio) ** 2 * likelihood)
            means.append(mean + variance * x.T @ solved)
        return np.average(means, axis=0, weights=densities), np.log(sum(densities))

    mean = 2.0 * (np.arange(20) < 3)
    alone = task.alone()[0]
    model, log_factor = evidence.OwnRows(task, alone).average([Prior(mean=mean)], alone)
    np.testing.assert_allclose(model[:-1], integrate(mean)[0], atol=1e-6)
    assert log_factor == pytest.approx(integrate(mean)[1] - integrate(0 * mean)[1])
    assert task.expansion(model).slope[-1] == pytest.approx(0, abs=1e-9)


@pytest.mark.parametrize("classes", [0, 2, 3])
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.slow
def test_every_penalty_gains_beside_forgers_whose_records_count(method, classes):
    result = fit(draw(classes), method, byzantine="8,9", attack="forge:aim=pull")
    assert len(result.states[0].model.ranks) == 10
    assert against_alone(draw(classes), result) < (0.99 if classes else 0.9)


@pytest.mark.parametrize("aim", ["erase", "mislead", "flatten", "pull", "echo"])
def test_unrelated_tasks_on_a_cut_ring_lose_little(aim):
    tasks = draw(kind="unrelated")
    result = fit(tasks, graph="ring", byzantine="0,4", attack=f"forge:aim={aim}")
    assert against_alone(tasks, result, [1, 2, 3, 5, 6, 7, 8, 9]) < 1.02


@pytest.mark.parametrize("classes", [2, 3])
def test_the_rows_of_classes_have_the_curvature_of_their_likelihood(classes):
    task = draw(classes)[0]
    model = task.alone()[0]
    rows = evidence.OwnRows(task, model)
    step = np.random.default_rng(0).normal(0, 1e-3, task.dim - task.intercepts)
    misfits = [task.misfit(rows._add_intercepts(model[: len(step)] + sign * step)) for sign in (-1, 0, 1)]
    assert np.square(rows._x @ step).sum() == pytest.approx(np.diff(misfits, 2)[0], rel=1e-2)


def test_the_reported_trust_is_what_clipping_and_the_own_rows_leave():
    tasks = draw()
    state = fit(tasks).states[0].model
    lengths = np.linalg.norm(np.array(fit_baseline_models(tasks))[1:, :-1], axis=1)
    np.testing.assert_allclose(state.trust, state.cooperation * np.minimum(1, np.median(lengths) / lengths), rtol=1e-5)


def test_a_small_group_of_a_hierarchy_is_not_clipped_towards_the_large_one():
    tasks = draw(kind="groups")
    assert against_alone(tasks, fit(tasks, "hierarchical:groups=0-2|3-9"), range(3)) < 0.85


def test_an_echo_in_every_later_record_moves_a_model_only_by_its_stake():
    tasks = draw(rows=(12,) * 10)
    (learner, *_), latest = make_learners(TraceNorm(), tasks)
    alone = tasks[0].alone()[0]
    latest[:] = tasks[0].prox(np.random.default_rng(0).normal(0, 3, 21), 1e-2)[:-1]
    proposal, vote = learner.fit_sealed_priors()
    measure = evidence.OwnRows(tasks[0], alone).measure
    move = learner.compute_final_model(latest, proposal, vote, 1.0) - proposal
    assert measure(move) == pytest.approx(RISKED_SHARE * measure(proposal - alone))


@pytest.mark.parametrize("method", ["trace-norm", "rmtfl", "mean-regularised"])
@pytest.mark.parametrize("value", [np.nan, np.inf, 3e38, 1e-44])
def test_any_signed_numbers_leave_a_gain(method, value, monkeypatch):
    def list_versions(self, state, own, view):
        return [np.full(state.latest[own].size + 1, value, "<f4").tobytes()]

    monkeypatch.setattr(rounds.Forging, "_list_versions", list_versions)
    assert against_alone(draw(), fit(draw(), method, byzantine="8,9", attack="forge")) < 0.9
    assert np.isfinite(fit(draw()[:3], method, byzantine="1,2", attack="forge").models[0]).all()


def test_a_rank_that_signs_two_versions_no_longer_counts():
    result = fit(draw(), byzantine="8,9", attack="forge:relay=equivocate")
    assert all(result.states[rank].model.ranks.tolist() == list(HONEST) for rank in HONEST)


@pytest.mark.filterwarnings("ignore:the attack has no way")
@pytest.mark.parametrize("attack", ["silent", "tests.support.mixed:Tampering:inner=sign-flip"])
def test_a_rank_without_an_authentic_record_is_absent(attack):
    result = fit(draw(), byzantine="8,9", attack=attack)
    np.testing.assert_array_equal(result.models[:8], fit(draw()[:8]).models)
    assert any("no way to act" in warning for warning in result.warnings) == (attack != "silent")


@pytest.mark.filterwarnings("ignore:.*has no defence")
def test_dmtrl_without_a_screen_takes_a_silent_rank_for_absent():
    beside = dmtl.simulate("complete", draw()[:5], "dmtrl:strength=1", rounds=1000, byzantine="3,4", attack="silent")
    np.testing.assert_allclose(
        beside.models[:3], dmtl.simulate("complete", draw()[:3], "dmtrl:strength=1", rounds=1000).models, atol=1e-6
    )


@pytest.mark.filterwarnings("ignore:.*has no defence")
@pytest.mark.parametrize("graph", [nx.wheel_graph(10), nx.barabasi_albert_graph(10, 2, 0)], ids=["wheel", "hubs"])
def test_sums_without_a_screen_survive_silent_ranks_on_irregular_graphs(graph):
    beside = dmtl.simulate(
        graph, draw(), "hierarchical:own=1", rounds=300, byzantine="8,9", attack="silent", curves=False
    )
    absent = dmtl.simulate("complete", draw()[:8], "hierarchical:own=1", curves=False)
    assert against_alone(draw(), beside) == pytest.approx(against_alone(draw(), absent), rel=0.02)


def test_neither_the_graph_nor_lost_messages_change_a_bit():
    np.testing.assert_array_equal(fit(draw(), graph="ring", link="drop=0.2").models, fit(draw()).models)


@pytest.mark.parametrize("method", ["trace-norm", "dsml", "dmtrl"])
def test_a_single_rank_learns_alone_and_tiny_tasks_have_models(method):
    np.testing.assert_array_equal(fit(draw()[:1], method).models[0], fit_baseline_models(draw()[:1])[0])
    tasks = draw(rows=(1, 2, 3, *[25] * 7))
    assert against_alone(tasks, fit(tasks, method), range(3)) < 1.02


@pytest.mark.parametrize("stop", [2, 13])
def test_a_resumed_run_has_the_same_bits(tmp_path, stop):
    options = ["--data", "synthetic:rows=15", "--ranks", "6", "--algorithm", "robust-mtl", "--screen", "auto"]
    options += ["--byzantine", "1", "--attack", "forge:aim=echo", "--dtype", "float32"]
    assert command("run", *options, "--rounds", "60", "--out", str(tmp_path / "whole")).code == 0
    assert command("run", *options, "--rounds", str(stop), "--out", str(tmp_path / "parts")).code == 0
    assert command("run", "--resume", str(tmp_path / "parts"), "--rounds", "60").code == 0
    check_equal(tmp_path / "whole", tmp_path / "parts", 6)


@pytest.mark.parametrize("obstacle", [{"data": "synthetic:features=2001,rows=5"}, {"task": "hinge"}])
def test_a_run_that_cannot_have_the_form_says_so(obstacle):
    settings = {"data": "synthetic:classes=2", "ranks": 4, **obstacle}
    plan = dmtl.plan(dmtl.load(settings | {"algorithm": "dmtrl", "screen": "auto"}))
    assert not plan.config.algorithm["screened"]
    assert "cannot take its screened form" in plan.warnings[0]
    with pytest.raises(dmtl.CompatibilityError, match="cannot take its screened form"):
        dmtl.plan(dmtl.load(settings | {"algorithm": "dmtrl:screened=true"}))


@pytest.mark.parametrize("method", ["joint-sparse", "rmtfl", "dsml"])
def test_sparse_penalties_select_the_planted_features_beside_forgers(method):
    models = fit(draw(), method, byzantine=dict.fromkeys((8, 9), "forge:aim=mislead")).models
    assert [np.flatnonzero(models[rank][:-1]).tolist() for rank in HONEST] == [[0, 1, 2]] * 8


def test_a_task_that_needs_other_features_keeps_them():
    models = fit([*draw()[:9], draw(kind="unrelated", rows=(60,))[0]], "joint-sparse").models
    assert [np.count_nonzero(model[:-1]) for model in models] == [3] * 9 + [20]


def test_runs_reports_and_studies_name_the_variant(tmp_path):
    settings = ("--data", "synthetic:rows=20,features=4", "--ranks", "4", "--algorithm", "trace-norm")
    run = command("run", *settings, "--screen", "auto", "--out", str(tmp_path / "run"))
    assert "trace-norm (screened variant)" in run.stderr
    assert "strength has little effect" in " ".join(run.stderr.split())
    assert "variant" in command("report", str(tmp_path / "run")).stdout
    over = ("--over", "screen=average,auto", "--seeds", "1", "--jobs", "1")
    study = command("study", *settings, *over, "--out", str(tmp_path / "study"))
    assert "not its paper's estimator: auto." in " ".join(study.stdout.split()), study.stderr
