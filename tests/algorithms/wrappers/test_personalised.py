"""--personalise: its posterior, its bound, its gain, and that the rounds stay those of the method."""

from __future__ import annotations

from unittest.mock import Mock

import networkx as nx
import numpy as np
import pytest
from scipy.special import logsumexp, softmax

import dmtl
from dmtl.algorithms._alone import fit_alone, fit_alone_with_cache, fit_baseline_models
from dmtl.algorithms.wrappers._personalised.geometry import Geometry
from dmtl.algorithms.wrappers._personalised.last_step import personalise
from dmtl.algorithms.wrappers._personalised.own_rows import RATIOS, OwnRows
from dmtl.data import Dataset
from dmtl.results.verdict.advice import advise_if_worse_than_alone
from dmtl.runtime.runner import Runner
from dmtl.stats.linear.task_posterior import TaskPosterior, make_task_posterior
from dmtl.tasks import LeastSquares, Logistic, Poisson, Softmax
from tests.support import commands
from tests.support.node_batches import compare
from tests.support.runs import check_equal, final

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

SIX = nx.circulant_graph(10, [1, 2, 3])
SETTINGS = {"data": "synthetic:clusters=1,rows=16,features=6", "ranks": 10, "topology": "random-regular:d=6"}
RUN = ("run", "--data", SETTINGS["data"], "--ranks", "10", "--topology", SETTINGS["topology"], "--screen", "auto")
LOSSES = {"numbers": LeastSquares(), "two": Logistic(), "three": Softmax(), "counts": Poisson()}


def make_tasks(kind="numbers", rows=14, spread=0.1, settings=None, unit=1.0):
    """Return ten tasks with eight features, whose slopes lie around a common mean."""
    rng = np.random.default_rng(3)
    classes = {"two": 2, "three": 3}.get(kind, 0)
    common = rng.normal(size=(8, classes or 1))
    tasks = []
    for _ in range(10):
        x = rng.normal(size=(rows + 300, 8))
        scores = x @ (common + spread * rng.normal(size=common.shape)) / np.hypot(1, spread)
        if classes:
            y = rng.gumbel(scores).argmax(axis=1)
        elif kind == "counts":
            y = 1.0 * rng.poisson(np.exp(scores[:, 0] / 5))
        else:
            y = unit * rng.normal(scores[:, 0], 2)
        data = Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:], classes=classes)
        tasks.append((settings or LOSSES[kind]).build(data))
    return tasks


def compare_with_alone(tasks, models, ranks=range(10)):
    """Return the test loss of some ranks over that of their best local models."""
    losses = [
        [tasks[rank].test_losses(one[rank]).mean() for rank in ranks] for one in (models, fit_baseline_models(tasks))
    ]
    return sum(losses[0]) / sum(losses[1])


def conclude(task, models):
    return personalise(task, fit_alone_with_cache([task], {})[0], np.asarray(models), 10)


@pytest.mark.parametrize("rows", [5, 14])
def test_the_posterior_is_that_of_a_gaussian_process_on_the_rows(rows):
    task = make_tasks(rows=rows)[0]
    own_rows = OwnRows(task, *fit_alone([task]))
    mean = np.linspace(-1, 1, 8)
    x = task.parts.train.x[:, :-1] - task.parts.train.x[:, :-1].mean(axis=0)
    residuals = task.parts.train.y - task.parts.train.y.mean() - x @ mean
    logs = []
    slopes = []
    for ratio in RATIOS:
        spread = x * ratio / own_rows.geometry.total_variance * own_rows.posterior.scales**2
        kernel = np.eye(rows) + spread @ x.T
        duals = np.linalg.solve(kernel, residuals)
        logs.append(-(np.linalg.slogdet(kernel)[1] + (rows - 1) * np.log(residuals @ duals)) / 2)
        slopes.append(mean + duals @ spread)
    posterior = own_rows.average(mean[None, :, None], np.ones((1, len(RATIOS))))
    assert posterior.log_evidence == pytest.approx(logsumexp(logs), abs=1e-5)
    np.testing.assert_allclose(posterior.model[:-1], softmax(logs) @ slopes, atol=1e-5)


def test_wide_classes_gain_with_one_decomposition_for_each_honest_rank(monkeypatch):
    rng = np.random.default_rng(0)
    loadings = rng.normal(size=(12, 410))
    slopes = rng.normal(size=(12, 3))
    tasks = []
    for factors in rng.normal(size=(6, 325, 12)):
        x = rng.normal(factors @ loadings) / 4
        y = rng.gumbel(2 * factors @ slopes).argmax(axis=1)
        tasks.append(Softmax().build(Dataset(x[:25], y[:25], x[:0], y[:0], x[25:], y[25:], classes=3)))
    counted = Mock(wraps=TaskPosterior.spectrum.func)  # The folds of the baseline have rows and scales of their own.
    monkeypatch.setattr(TaskPosterior.spectrum, "func", counted)
    result = dmtl.simulate("complete", tasks, "diffusion", rounds=10, screen="auto", byzantine={5: "sign-flip"})
    assert compare_with_alone(tasks, result.models, range(5)) < 0.9
    assert counted.call_count == 5


def test_the_twin_shares_what_a_rank_derives_from_its_rows(monkeypatch, tmp_path):
    counted = Mock(wraps=Geometry)
    monkeypatch.setattr("dmtl.algorithms.wrappers._personalised.own_rows.Geometry", counted)
    attack = ("--byzantine", "1", "--set", "truthful_scales=true")  # With false scales the twin has other rows.
    done = commands.dmtl(*RUN, "--algorithm", "laplacian", *attack, "--rounds", "3", "--out", str(tmp_path))
    assert "without attack: " in done.stderr
    # An analysis with learnt scales depends on the messages, which differ in the twin.
    assert sum(call.args[0].scales is call.args[0].rows.own_scales for call in counted.call_args_list) == 10


@pytest.mark.parametrize("kind", LOSSES)
def test_related_tasks_gain_and_unrelated_ones_lose_little(kind):
    for spread, most in ((0.1, 0.9), (30, 1.05)):
        tasks = make_tasks(kind, spread=spread)
        result = dmtl.simulate(SIX, tasks, "pdmm", rounds=15, screen="auto", curves=False)
        assert compare_with_alone(tasks, result.models) < most


@pytest.mark.parametrize("kind", LOSSES)
@pytest.mark.parametrize("rows", [1, 2, 6])
def test_the_size_of_false_models_has_no_effect(kind, rows):
    task = make_tasks(kind, rows)[1]
    false = np.tile(np.random.default_rng(0).normal(size=task.dim), (6, 1))
    large = conclude(task, 1e9 * false)
    np.testing.assert_allclose(conclude(task, 1e99 * false), large, atol=1e-3)
    assert np.linalg.norm(large - fit_baseline_models([task])[0]) < 20


@pytest.mark.parametrize(("features", "rows"), [(60, 20), (120, 12)])
def test_a_common_model_that_interpolates_the_rows_is_not_taken_for_evidence(features, rows):
    rng = np.random.default_rng(0)
    tasks = []
    for x in rng.normal(size=(10, rows + 100, features)):
        y = rng.normal(x @ rng.normal(size=features) / np.sqrt(features), 0.3)
        tasks.append(LeastSquares().build(Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:])))
    result = dmtl.simulate(SIX, tasks, "diffusion", rounds=200, screen="auto", curves=False)
    assert compare_with_alone(tasks, result.models) < 1.1


def test_a_minority_of_remote_models_is_left_out_of_the_centre():
    honest = 1 + 0.1 * np.random.default_rng(0).normal(size=(4, 8, 1))
    geometry = Geometry(make_task_posterior(make_tasks()[0]).standardised)
    centre = geometry.find_centre(np.concatenate((honest, -9 * honest[:2])), 100)
    np.testing.assert_allclose(centre, honest.mean(axis=0))


@pytest.mark.parametrize("settings", [LeastSquares(), LeastSquares(bias=False)])
def test_the_unit_of_the_targets_has_no_effect(settings):
    plain, scaled = (make_tasks(settings=settings, unit=unit) for unit in (1, 1e6))
    models = np.array(fit_baseline_models(plain[1:]))
    np.testing.assert_allclose(conclude(scaled[0], 1e6 * models), 1e6 * conclude(plain[0], models), rtol=1e-6)


@pytest.mark.parametrize("attack", ["lure", "lure:drift=0", "push", "constant:1e20"])
def test_an_attack_on_a_ring_without_a_screen_does_little_harm(attack):
    tasks = make_tasks(rows=6)
    result = dmtl.simulate("ring", tasks, "laplacian", rounds=30, personalise=True, byzantine={0: attack, 5: attack})
    assert compare_with_alone(tasks, result.models, [1, 2, 3, 4, 6, 7, 8, 9]) < 1.1


def test_a_rank_that_hears_nobody_learns_alone():
    tasks = make_tasks()
    result = dmtl.simulate("ring", tasks, "diffusion", rounds=5, personalise=True, byzantine={0: "nan", 2: "silent"})
    np.testing.assert_array_equal(result.models[1], fit_baseline_models(tasks)[1])


@pytest.mark.parametrize("method", ["laplacian", "pdmm", "mocha", "fedem", "ifca", "fedspd", "dmtc"])
def test_the_rounds_keep_their_bits_and_the_method_its_error(method):
    settings = {"rounds": 6, "screen": "median", "link": "drop=0.3", "force": True}
    plain, personal = (dmtl.simulate(SIX, make_tasks(), method, personalise=on, **settings) for on in (None, True))
    np.testing.assert_array_equal([state.x for state in personal.states], plain.models)
    np.testing.assert_array_equal(personal.history["loss"], plain.history["loss"])
    np.testing.assert_array_equal(personal.history["method_test_rmse"][-1], plain.history["test_rmse"][-1])
    assert personal.message_bytes == plain.message_bytes
    assert (personal.models != plain.models).any(axis=1).all()


@pytest.mark.parametrize(
    "changes",
    [
        {"algorithm": "pdmm", "rounds": 200},
        {"algorithm": "dadmm:cap=0.1", "rounds": 60},
        {"algorithm": "nids"},
        {"algorithm": "laplacian:strength=1"},
        {"tune": "strength=0.5:1"},
    ],
)
def test_a_rank_remembers_models_and_neither_duals_nor_votes(changes):
    plan = dmtl.plan(dmtl.load({**SETTINGS, "algorithm": "laplacian", "personalise": True, **changes}))
    states = Runner(plan, progress=False).run().states
    assert states[0].model.is_finished
    neighbours = [states[rank].model.inner.x for rank in states[0].view.sources]
    np.testing.assert_allclose(states[0].model.models, neighbours, atol=0.02)


def test_batches_of_unequal_degrees_have_the_bits_of_single_nodes():
    changes = {"ranks": 30, "topology": "barabasi-albert:m=2", "link": "drop=0.2", "rounds": 4, "personalise": True}
    config = dmtl.load(SETTINGS | changes)
    assert [batch.rounds for batch in compare(dmtl.plan(config).nodes(range(30)), 4)] == [4]


def test_a_simulation_goes_on_as_if_it_had_not_ended():
    def simulate(**settings):
        return dmtl.simulate(SIX, make_tasks(), "pdmm", screen="auto", **settings)

    np.testing.assert_array_equal(
        simulate(rounds=4, states=simulate(rounds=3).states).models, simulate(rounds=7).models
    )


def test_a_finished_run_resumes_with_the_same_bits(tmp_path):
    for name, rounds in (("whole", "7"), ("parts", "6")):
        done = commands.dmtl(*RUN, "--link", "drop=0.3", "--rounds", rounds, "--out", str(tmp_path / name))
        assert "--no-personalise" in done.stderr
        assert "personalised its model" in commands.dmtl("report", str(tmp_path / name)).stdout
    done = commands.dmtl("run", "--resume", str(tmp_path / "parts"), "--rounds", "7")
    assert done.code == 0, done.stderr
    check_equal(tmp_path / "whole", tmp_path / "parts", 10)


def test_a_time_limit_ends_with_the_last_step(tmp_path):
    limit = ("--transport", "simulated-async", "--pace", "0.1", "--seconds", "1", "--rounds", "1000")
    commands.dmtl(*RUN, *limit, "--out", str(tmp_path))
    assert "personalised its model" in commands.dmtl("report", str(tmp_path)).stdout
    assert final(tmp_path, 0)["round"] < 1000
    assert final(tmp_path, 0)["model.is_finished"]


@pytest.mark.parametrize(
    "changes",
    [
        {"personalise": False},
        {"screen": "median"},
        {"partition": "iid", "data": "digits"},
        {"algorithm": "auto"},
    ],
)
def test_only_screen_auto_on_numbers_or_different_tasks_turns_it_on(changes):
    assert dmtl.plan(dmtl.load(SETTINGS | {"screen": "auto"})).config.personalise
    assert not dmtl.plan(dmtl.load(SETTINGS | {"screen": "auto"} | changes)).config.personalise


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"task": "mlp"}, "one of the losses"),
        ({"algorithm": "local"}, "sends none"),
        ({"algorithm": "auto"}, "nothing to add"),
        ({"algorithm": "private-coordinate-descent:epsilon=1,step_size=0.1"}, "privacy noise"),
        ({"stream": 2}, "--stream"),
        ({"algorithm": "mocha", "stop": "gap=1e-3"}, "certifies"),
    ],
)
def test_it_is_refused_where_it_cannot_work(changes, reason):
    with pytest.raises(dmtl.CompatibilityError, match=f"--personalise .*{reason}"):
        dmtl.plan(dmtl.load(SETTINGS | {"personalise": True} | changes))


@pytest.mark.parametrize("is_attacked", [False, True])
def test_a_run_that_loses_is_advised_to_personalise_unless_it_did(is_attacked):
    stored = {"algorithm": {"name": "pdmm", "screened": True}, "task": {"name": "least-squares"}}
    stored["planning"] = {"can_personalise": True}
    assert "--personalise" in advise_if_worse_than_alone(stored, is_attacked, True)
    assert "--personalise" not in advise_if_worse_than_alone(stored | {"personalise": True}, is_attacked, True)
