"""The faster solvers: the minimisers of an independent solver, in few rounds, and only where they are sound."""

from __future__ import annotations

from dataclasses import fields, replace
from functools import cache

import networkx as nx
import numpy as np
import pytest
from scipy.sparse import csr_array

import dmtl
from dmtl.algorithms import RMTFL, ClusteredMTL, JointSparse, Laplacian, MeanRegularised, Relationship, RobustMTL
from dmtl.algorithms.wrappers.certified import CertifiedStop
from dmtl.algorithms.wrappers.swept import Swept
from dmtl.algorithms.wrappers.voted import Voted
from dmtl.core.errors import ConfigError
from dmtl.core.task import Proximable, Smooth
from dmtl.data import Dataset
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.tasks import LeastSquares, Logistic, Softmax
from tests.support.commands import dmtl as cli
from tests.support.networks import network
from tests.support.node_batches import compare, lattice, linear_tasks
from tests.support.shortcuts import make_graph_info

T, L2 = 5, 1e-3
STRENGTHS = {"laplacian": 1.0, "mean-regularised": 1.0, "joint-sparse": 0.1, "trace-norm": 0.2, "relationship": 0.1}
DATA = {"numbers": (0, 30), "few rows": (0, 5), "two classes": (2, 30), "three classes": (3, 30)}


@cache
def rows(name: str) -> tuple[np.ndarray, np.ndarray]:
    """(T, m, 8) features with a one-hot block and two columns that are constant within a task, and (T, m) targets."""
    (classes, m), rng = DATA[name], np.random.default_rng(3)
    level = np.broadcast_to(2 * rng.normal(size=(T, 1, 2)), (T, m, 2))
    x = np.concatenate((rng.normal(size=(T, m, 3)), np.eye(3)[rng.integers(3, size=(T, m))], level), axis=2)
    y = np.vecdot(x, rng.normal(size=8) + 0.4 * rng.normal(size=(T, 1, 8))) + rng.normal(size=(T, m))
    y = (y - y.mean()) / y.std()
    return x, np.digitize(y, np.quantile(y, np.arange(1, classes) / classes)) if classes else y


def tasks_of(name: str, dtype: str = "float64", l2: float = L2) -> list:
    classes = DATA[name][0]
    settings = {0: LeastSquares, 2: Logistic, 3: Softmax}[classes](l2=l2)
    pairs = [(x.astype(dtype), y if classes else y.astype(dtype)) for x, y in zip(*rows(name), strict=True)]
    return [settings.build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=classes)) for x, y in pairs]


def smooth_part(name: str, method: str, strength: float, w: np.ndarray) -> tuple[float, np.ndarray]:
    """Value and gradient of the losses and a quadratic coupling at the models (T, d), without the package's code."""
    (x, y), classes = rows(name), DATA[name][0]
    x = np.concatenate((x, np.ones((*y.shape, 1))), axis=2)
    z, y = x @ w.reshape(T, 9, -1), y[..., None]
    if classes == 3:
        hot, total = y == np.arange(3), np.log(np.exp(z).sum(axis=2, keepdims=True))
        loss, slope = (total - z)[hot], np.exp(z - total) - hot
    else:
        loss, slope = (np.logaddexp(0, z) - y * z, 1 / (1 + np.exp(-z)) - y) if classes else ((z - y) ** 2 / 2, z - y)
    pull = np.zeros_like(w)
    if method == "laplacian":
        pull = strength * (2 * w - np.roll(w, 1, 0) - np.roll(w, -1, 0)) / 3
    elif method == "mean-regularised":
        p = 8 * z.shape[2]
        pull[:, :p] = strength * (w - w.mean(axis=0))[:, :p]
    value = loss.sum() / x.shape[1] + np.sum(w * (L2 * w + pull)) / 2
    return value, (x.mT @ slope).reshape(T, -1) / x.shape[1] + L2 * w + pull


def penalty(method: str, strength: float, w: np.ndarray, step: float) -> tuple[float, np.ndarray]:
    """Value and proximal map of a penalty that is not smooth; the last ninth of a model are its intercepts."""
    part, near = w[:, : w.shape[1] // 9 * 8], w.copy()
    if method == "joint-sparse":
        sizes = np.linalg.norm(part, axis=0)
        near[:, : part.shape[1]] *= np.maximum(1 - step * strength / np.maximum(sizes, 1e-300), 0)
        return strength * sizes.sum(), near
    if method not in ("trace-norm", "relationship"):
        return 0.0, near
    left, sigma, right = np.linalg.svd(part, full_matrices=False)
    h, squared = step * strength, method == "relationship"
    cut = np.max(h * np.cumsum(sigma) / (1 + h * np.arange(1, T + 1))) if squared else h
    near[:, : part.shape[1]] = left * np.maximum(sigma - cut, 0) @ right
    return strength * (sigma.sum() ** 2 / 2 if squared else sigma.sum()), near


def objective(name: str, method: str, strength: float, w: np.ndarray) -> float:
    w = w.astype(np.float64)
    return smooth_part(name, method, strength, w)[0] + penalty(method, strength, w, 1.0)[0]


@cache
def minimum(name: str, method: str, strength: float) -> float:
    """By accelerated proximal gradients, until the gradient map proves a gap below 1e-5."""
    tasks = tasks_of(name)
    step = 1 / (max(task.smoothness for task in tasks) + 2 * strength)
    w = z = np.zeros((T, tasks[0].dim))
    beta = (1 - (L2 * step) ** 0.5) / (1 + (L2 * step) ** 0.5)
    for _ in range(20_000):
        new = penalty(method, strength, z - step * smooth_part(name, method, strength, z)[1], step)[1]
        if np.sum(((new - z) / step) ** 2) / (2 * L2) < 1e-5:
            return objective(name, method, strength, new)
        w, z = new, new + beta * (new - w)
    raise AssertionError("the reference has not converged")


def excess(name: str, method: str, strength: float, models: np.ndarray) -> float:
    return objective(name, method, strength, models) / minimum(name, method, strength) - 1


def fit(method, tasks, graph="ring", **settings):
    return dmtl.simulate(graph, tasks, method, curves=False, **settings)


@pytest.mark.parametrize("name", DATA)
@pytest.mark.parametrize(("method", "strength"), STRENGTHS.items())
def test_the_defaults_reach_the_minimum_in_few_rounds(method, strength, name):
    run = fit(f"{method}:strength={strength}", tasks_of(name))
    assert -1e-4 < excess(name, method, strength, run.models) < 1e-4
    assert run.states[0].view.round < (150 if method != "laplacian" else 1200 if DATA[name][0] else 400)


@pytest.mark.parametrize("name", ["numbers", "two classes"])
@pytest.mark.parametrize(("method", "strength"), STRENGTHS.items())
def test_single_precision_reaches_it_too(method, strength, name):
    run = fit(f"{method}:strength={strength}", tasks_of(name, "float32"), dtype="float32")
    assert run.models.dtype == np.float32
    assert excess(name, method, strength, run.models) < 1e-3
    assert run.states[0].view.round < 1200


@pytest.mark.parametrize("strength", [0.0, 0.003, 30.0])
@pytest.mark.parametrize("method", STRENGTHS)
def test_weak_and_strong_couplings_reach_it_too(method, strength):
    run = fit(f"{method}:strength={strength}", tasks_of("numbers"))
    assert excess("numbers", method, strength, run.models) < 1e-3


def test_a_slow_start_under_a_huge_strength_is_not_taken_for_the_end():
    tasks = tasks_of("numbers")[:2]
    run = fit(Laplacian(1e4), tasks, nx.path_graph(2))
    zero = np.zeros(9)
    common = -np.linalg.solve(sum(task.curvature(zero) for task in tasks), sum(task.grad(zero) for task in tasks))
    assert sum(map(type(tasks[0]).loss, tasks, run.models)) < 1.001 * sum(task.loss(common) for task in tasks)


@pytest.mark.parametrize("name", ["numbers", "three classes"])
def test_losses_without_a_ridge_leave_the_mean_where_nothing_holds_it(name):
    tasks = tasks_of(name, l2=0.0)
    models = fit("mean-regularised:strength=1", tasks, rounds=40).models
    slopes = np.array([task.grad(w) for task, w in zip(tasks, models, strict=True)])
    p = tasks[0].dim - tasks[0].intercepts
    slopes[:, :p] += (models - models.mean(axis=0))[:, :p]
    assert np.abs(slopes).max() < 1e-3
    assert DATA[name][0] or np.abs(models).max() < 10  # the classes are separable, and have no minimiser


def test_least_squares_need_one_average_for_their_mean():
    run = fit("mean-regularised:strength=1", tasks_of("numbers"), rounds=T // 2)
    assert np.abs(smooth_part("numbers", "mean-regularised", 1.0, run.models)[1]).max() < 1e-6


def test_newton_steps_that_overshoot_are_halved():
    # The loss of a row is nearly linear far from its boundary, and the mean starts far from all boundaries.
    tasks, graph = tasks_of("two classes"), nx.complete_graph(T)
    method = MeanRegularised(solver="fast").on_graph(make_graph_info(graph))
    nodes = network(graph, method, tasks)
    states = [node.start() for node in nodes]
    far = [
        method._begin_average(state.model, np.full(8, 30.0), task) for state, task in zip(states, tasks, strict=True)
    ]
    states = [state._replace(model=model) for state, model in zip(states, far, strict=True)]
    states = run_nodes(nodes, 40, states=states)
    assert excess("two classes", "mean-regularised", 1.0, np.array([state.x for state in states])) < 1e-4


def test_a_missing_message_leaves_the_mean_as_it_was():
    tasks, graph = tasks_of("two classes"), nx.cycle_graph(T)
    nodes = network(graph, MeanRegularised(solver="fast").on_graph(make_graph_info(graph)), tasks)
    before = run_nodes(nodes, 4)
    lone = nodes[0].step(before[0], nodes[0].start().inbox)
    after = run_nodes(nodes, 6, states=[lone._replace(view=before[0].view), *before[1:]])
    assert np.array_equal(after[0].model.z, before[0].model.z)
    assert np.array_equal(after[1].model.z, before[1].model.z)


class OnlySmooth(Smooth):
    """A task that hides its proximal map and its Hessian."""

    def __init__(self, task):
        self.task, self.dim, self.smoothness, self.intercepts = task, task.dim, task.smoothness, task.intercepts

    def loss(self, w, rng=None):
        return self.task.loss(w)

    def grad(self, w, rng=None):
        return self.task.grad(w)


class WithoutHessian(OnlySmooth, Proximable):
    def prox(self, v, rho):
        return self.task.prox(v, rho)


@pytest.mark.parametrize("method", ["joint-sparse", "trace-norm"])
def test_a_proximal_map_is_enough_for_admm(method):
    run = fit(f"{method}:strength={STRENGTHS[method]}", [WithoutHessian(task) for task in tasks_of("numbers")])
    assert run.states[0].model.rho > 0
    assert excess("numbers", method, STRENGTHS[method], run.models) < 1e-3


@pytest.mark.parametrize("method", [RobustMTL(0.2, 0.15), RMTFL(0.1, 0.1), ClusteredMTL(2)], ids=repr)
def test_admm_proves_its_gap_for_the_other_penalties_and_agrees_with_fista(method):
    tasks, graph = tasks_of("numbers", l2=0.1), nx.complete_graph(T)
    info, runs = make_graph_info(graph), []
    for solver in ("fast", "gradient"):
        certified = CertifiedStop(replace(method, solver=solver).on_graph(info), info, 1e-7)
        runs.append(run_nodes(network(graph, certified, tasks), 1000))
    ours, theirs = (np.array([state.x for state in states]) for states in runs)
    assert np.abs(ours - theirs).max() < 2 * (2e-7 / 0.1) ** 0.5
    assert runs[0][0].view.round < runs[1][0].view.round < 1000


@pytest.mark.parametrize("hidden", [1, T])
@pytest.mark.parametrize("method", ["laplacian", "mean-regularised", "trace-norm"])
def test_where_any_task_offers_a_gradient_only_all_take_gradient_steps(method, hidden):
    tasks = [OnlySmooth(task) if rank < hidden else task for rank, task in enumerate(tasks_of("numbers"))]
    assert np.array_equal(*(fit(name, tasks, rounds=12).models for name in (method, f"{method}:solver=gradient")))


@pytest.mark.parametrize(
    "settings",
    [
        {"screen": "median"},
        {"byzantine": [{"count": 1, "attack": "silent"}]},
        {"link": "drop=0.1"},
        {"compressor": "top-k"},
        {"task": "least-squares:batch=4"},
        {"transport": "simulated-async"},
        {"join": "1@5"},
    ],
    ids=lambda settings: next(iter(settings)),
)
def test_runs_whose_messages_or_gradients_are_not_exact_have_no_momentum(settings):
    planned = plan(parse_config({"algorithm": "laplacian:strength=1", "ranks": 4, **settings}))
    assert planned.config.algorithm["solver"] == "gradient"
    assert planned.config.stop in ("", "settled=0.01%")


def test_a_step_size_means_gradient_steps():
    tasks = tasks_of("numbers")
    models = fit("laplacian:strength=1,step_size=0.01", tasks, rounds=2).models
    first = -0.01 * smooth_part("numbers", "laplacian", 1.0, np.zeros((T, 9)))[1]
    assert np.allclose(models, first - 0.01 * smooth_part("numbers", "laplacian", 1.0, first)[1], rtol=0, atol=1e-14)


@pytest.mark.parametrize("method", STRENGTHS)
def test_more_rounds_than_the_default_stop_takes_change_no_prediction(method):
    tasks, (x, y) = tasks_of("numbers"), rows("numbers")
    if method == "laplacian":
        method += ":strength=1"
    run = fit(method, tasks)
    later = fit(method, tasks, rounds=3 * run.states[0].view.round).models
    first, second = (np.vecdot(x, w[:, None, :-1]) + w[:, -1:] for w in (run.models, later))
    assert (np.linalg.norm(first - second, axis=1) < 0.005 * np.linalg.norm(second - y, axis=1)).all()


@pytest.mark.parametrize("method", STRENGTHS)
def test_an_unknown_solver_is_refused(method):
    with pytest.raises(ConfigError, match=r"solver.*newton"):
        fit(f"{method}:solver=newton", tasks_of("numbers"))


def tuned(method: str, sweep: bool) -> tuple[list, list]:
    """Nodes and last states of --tune on tasks for which the default strength is far too high."""
    planned = plan(
        parse_config({"data": "synthetic:rows=40", "ranks": 4, "algorithm": method, "tune": "auto", "tune_folds": 1})
    )
    nodes = [planned.node(rank) for rank in range(4)]
    assert isinstance(nodes[0].algorithm, Swept)
    for node in () if sweep else nodes:
        node.algorithm = Voted(**{field.name: getattr(node.algorithm, field.name) for field in fields(node.algorithm)})
    return nodes, run_nodes(nodes, planned.config.rounds)


@pytest.mark.parametrize("method", ["laplacian", "mean-regularised", "relationship"])
def test_a_sweep_chooses_as_well_as_converged_trials_in_fewer_rounds(method):
    (nodes, ours), (_, theirs) = tuned(method, True), tuned(method, False)
    errors = [
        np.mean([node.task.evaluate(state.x)["test_rmse"] for node, state in zip(nodes, states, strict=True)])
        for states in (ours, theirs)
    ]
    assert errors[0] < 1.02 * errors[1]
    assert all(state.model.over for state in ours)
    assert len({state.model.scores.tobytes() for state in ours}) == 1
    assert ours[0].view.round < 0.6 * theirs[0].view.round


@pytest.mark.parametrize("classes", [0, 2])
@pytest.mark.parametrize("method", [Laplacian(), MeanRegularised(), Relationship(), JointSparse(0.1)], ids=repr)
def test_batches_have_the_bits_of_single_nodes(method, classes):
    tasks = linear_tasks(8, Logistic() if classes else LeastSquares(), classes=classes)
    (batch,) = compare(network(lattice(8), replace(method, solver="fast"), tasks), 12)
    assert batch.rounds == 12 if isinstance(method, Laplacian) else batch.rounds > 0, batch.failure


def test_a_tuned_run_goes_on_from_a_checkpoint_to_the_same_bits(tmp_path):
    command = ("run", "-q", "--data", "synthetic:rows=20,features=4", "--ranks", "4", "--tune")
    command += ("--algorithm", "trace-norm", "--checkpoint-every", "7")
    command += (
        "--set",
        "planning.chosen_rounds=1",
    )  # The rounds count all trials, as in a stored run, and so can cut one.
    assert cli(*command, "--rounds", "400", "--out", str(tmp_path / "whole")).code == 0
    assert cli(*command, "--rounds", "21", "--out", str(tmp_path / "cut")).code == 0
    assert cli("run", "-q", "--resume", str(tmp_path / "cut"), "--rounds", "400").code == 0
    whole, cut = (dmtl.load(tmp_path / name) for name in ("whole", "cut"))
    assert all(np.array_equal(whole.model(task).models, cut.model(task).models) for task in whole.tasks)


@pytest.mark.parametrize("method", ["laplacian", "mean-regularised", "trace-norm"])
def test_sparse_rows_reach_the_minimum_too(method):
    pairs = [(csr_array(x), y) for x, y in zip(*rows("numbers"), strict=True)]
    tasks = [LeastSquares().build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=0)) for x, y in pairs]
    run = fit(f"{method}:strength={STRENGTHS[method]}", tasks)
    assert excess("numbers", method, STRENGTHS[method], run.models) < 1e-3
