"""Methods of inner and outer steps, against the loops of their papers and against the minimiser of the sum."""

from __future__ import annotations

from contextlib import nullcontext, suppress
from dataclasses import replace
from itertools import pairwise, product
from warnings import catch_warnings

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms import Diffusion, FedNovaGossip, GTAdam, LocalGossip, LocalTracking, ScaffoldGossip
from dmtl.attacks import Silent
from dmtl.core.errors import CompatibilityError
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.least_squares import LeastSquares
from tests.algorithms.local_steps.test_fed_gossip import COMPLETE, data, fixed_point, pooled
from tests.support.networks import GRAPHS, Quadratic, network, quadratics
from tests.support.peers import models

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")  # the result has them too


def uneven() -> list[Quadratic]:
    """Tasks whose Lipschitz constants are between 1 and 3,000."""
    factors = np.geomspace(1, 1000, 8)[[3, 6, 0, 7, 1, 4, 2, 5]]
    return [Quadratic(task.hessian * factor, task.b) for task, factor in zip(quadratics(8), factors, strict=True)]


def test_with_one_inner_step_and_no_momentum_local_gossip_is_diffusion():
    method = LocalGossip(steps=1, optimizer="sgd", outer_step=1, momentum=0, step_size="0.3/sqrt(t)")
    ours, theirs = (
        run_nodes(network(GRAPHS["random"], made, quadratics(8), stochastic=True), 10)
        for made in (method, Diffusion(step_size=method.step_size))
    )
    assert np.array_equal(models(ours), models(theirs))


@pytest.mark.parametrize("alike", [False, True])
def test_on_a_complete_graph_local_gossip_has_the_iterates_of_diloco(alike):
    """With mean squares in common only where tasks are equal, as DiLoCo leaves them at home."""
    torch = pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
    tasks = quadratics(1) * 8 if alike else quadratics(8)
    x, *ranks = (torch.zeros(4, dtype=torch.float64) for _ in range(9))
    outer = torch.optim.SGD([x], lr=0.6, momentum=0.8, nesterov=True)
    inner = [torch.optim.AdamW([w], lr=0.05, weight_decay=0.2, eps=0.03) for w in ranks]
    for _ in range(12):
        for task, w, optimizer in zip(tasks, ranks, inner, strict=True):
            w.copy_(x)
            for _ in range(5):
                w.grad = torch.from_numpy(task.grad(w.numpy()))
                optimizer.step()
        x.grad = x - sum(ranks) / 8
        outer.step()
    method = LocalGossip(5, 0.05, 0.6, 0.8, 0.2, optimizer="adamw", share_squares=alike, epsilon=0.03)
    assert np.allclose(models(run_nodes(network(COMPLETE, method, tasks), 12)), x.numpy(), rtol=0, atol=1e-13)


def test_without_lookahead_the_models_are_the_iterates_of_nesterovs_method():
    """In its usual form, with two sequences: a gradient step from x to y, then x = y + beta (y - the last y)."""
    tasks, x, y = quadratics(8), np.zeros(4), np.zeros(4)
    for _ in range(12):
        last, y = y, x - 0.6 * 0.1 * np.mean([task.grad(x) for task in tasks], axis=0)
        x = y + 0.8 * (y - last)
    for lookahead, expected in ((True, x), (False, y)):
        method = LocalGossip(1, 0.1, 0.6, 0.8, lookahead=lookahead)
        assert np.allclose(models(run_nodes(network(COMPLETE, method, tasks), 12)), expected, rtol=0, atol=1e-13)
    assert np.abs(x - y).max() > 1e-3


def test_the_survivors_of_a_death_go_on_as_if_the_dead_had_never_been_there():
    tasks, method = quadratics(8), LocalGossip(5, 0.05, optimizer="adamw")
    silent = {rank: Silent() for rank in (2, 5)}
    survivors = np.delete(models(run_nodes(network(COMPLETE, method, tasks, byzantine=silent), 12)), [2, 5], axis=0)
    left = [task for rank, task in enumerate(tasks) if rank not in silent]
    alone = models(run_nodes(network(nx.complete_graph(6), method, left), 12))
    assert np.allclose(survivors, alone, rtol=0, atol=1e-13)


@pytest.mark.parametrize("graph", [GRAPHS["random"], nx.complete_bipartite_graph(4, 4)], ids=["random", "bipartite"])
def test_outer_momentum_does_not_change_the_limit_of_local_training_and_averaging(graph):
    tasks, method = quadratics(8), LocalGossip(steps=4, step_size=0.1)
    limits = models(run_nodes(network(graph, method, tasks), 300))
    assert np.allclose(limits, fixed_point(graph, tasks, 0.1, 4), rtol=0, atol=1e-9)


def test_the_default_outer_step_is_stable_on_every_undirected_graph():
    """One round on a mode: the eigenvalue w of the weights, and the factor q of the inner steps."""
    method = LocalGossip().outer()
    for w in np.linspace(-1, 1, 41):
        for q in np.linspace(0, 1, 21):
            pull, eta, beta = w * q - 1, method.outer_step, method.momentum
            round = [[1 + eta * (1 + beta) * pull, eta * beta**2], [pull, beta]]
            assert np.abs(np.linalg.eigvals(round)).max() < 1 + 1e-9


@pytest.mark.parametrize("graph", ["base-k:1", nx.cycle_graph(21, nx.DiGraph)], ids=["changing", "directed"])
@pytest.mark.parametrize("overlap", [False, True])
def test_the_default_momentum_is_stable_on_graphs_on_which_that_of_diloco_is_not(graph, overlap):
    def run(momentum):
        method = LocalGossip(1, 1e-4, momentum=momentum, overlap=overlap)
        return dmtl.simulate(graph, quadratics(21), method, rounds=300, curves=False)

    default = run(None)
    assert np.ptp(default.models, axis=0).max() < 0.1
    assert not default.warnings
    with catch_warnings(record=True, action="always") as issued, suppress(dmtl.DivergedError):
        diloco = run(0.9)
        assert overlap or np.ptp(diloco.models, axis=0).max() > 1000
    assert "can diverge" in str(issued[0].message)


def disagreement(method, compressor, **more):
    """Return how far apart five ranks end on a complete graph, and the warnings."""
    run = dmtl.simulate("complete", quadratics(5, 60), method, rounds=150, curves=False, compressor=compressor, **more)
    return np.ptp(run.models, axis=0).max(), run.warnings


@pytest.mark.parametrize("compressor", ["quantise:bits=1", "random-k"])
def test_the_default_momentum_is_stable_with_compressors_with_which_that_of_diloco_is_not(compressor):
    apart, warnings = disagreement(LocalGossip(1, 1e-4), compressor)
    assert apart < 0.1
    assert not warnings
    apart, warnings = disagreement(LocalGossip(1, 1e-4, momentum=0.9), compressor)
    assert apart > 1
    assert "can diverge" in warnings[0]


def test_a_correction_is_refused_with_a_compressor_with_which_it_diverges():
    method = LocalGossip(1, 1e-4, correction=0.9)
    apart, warnings = disagreement(method, "quantise:bits=4")
    assert apart < 0.01
    assert not warnings
    with pytest.raises(CompatibilityError, match="amplify what 'random-k' leaves out"):
        disagreement(method, "random-k")
    assert disagreement(method, "random-k", force=True)[0] > 10


def test_corrected_ranks_move_against_their_drift_in_each_step():
    tasks, mu, weights = quadratics(8), 0.05, metropolis(GRAPHS["random"])
    x, drift = np.zeros((8, 4)), np.zeros((8, 4))
    for _ in range(12):
        for _ in range(3):
            x = x - mu * np.array([task.grad(row) for task, row in zip(tasks, x, strict=True)]) - drift / 3
        x, drift = weights @ x, 0.4 * (drift + x - weights @ x)
    nodes = network(GRAPHS["random"], LocalGossip(3, mu, outer_step=1, momentum=0, correction=0.4), tasks)
    assert np.allclose(models(run_nodes(nodes, 12)), x, rtol=0, atol=1e-13)


def test_a_correction_removes_its_share_of_the_error_that_drift_causes():
    tasks = quadratics(8)
    plain, corrected = (
        np.abs(models(run_nodes(network(COMPLETE, LocalGossip(20, 0.005, correction=rho), tasks), 400)) - pooled(tasks))
        for rho in (0.0, 0.9)
    )
    assert 0.08 < corrected.max() / plain.max() < 0.14


@pytest.mark.parametrize(
    ("modes", "rho"), [((0, 1), 0.99), (np.linspace(-1 / 3, 1, 21), 0.7)], ids=["complete", "ring"]
)
def test_a_correction_is_stable_where_the_manual_says_so(modes, rho):
    """One round on a mode of the model, the momentum and the correction; ``q`` is the factor of one inner step."""
    eta, beta = LocalGossip().outer_step, LocalGossip().outer().momentum
    for w, q, steps in product(modes, 1 - np.linspace(0, 1, 21) ** 2, (1, 10, 50)):
        trained = np.array([q**steps, 0, -np.mean(q ** np.arange(steps))])
        change = w * trained - [1, 0, 0]
        v = change + np.array([0, beta, 0])
        round = [[1, 0, 0] + eta * (change + beta * v), v, rho * ([0, 0, 1] + (1 - w) * trained)]
        assert np.abs(np.linalg.eigvals(round)).max() < 1 + 1e-9


@pytest.mark.parametrize(
    ("graph", "rho", "stable"),
    [
        (nx.complete_graph(12), 0.99, True),
        (nx.cycle_graph(12), 0.7, True),
        (nx.cycle_graph(12), 0.8, False),
        (nx.complete_bipartite_graph(6, 6), 0.5, False),  # by its negative eigenvalue
    ],
)
def test_a_correction_is_refused_on_the_graphs_on_which_it_diverges(graph, rho, stable):
    method, tasks = LocalGossip(1, 1e-4, correction=rho), quadratics(12)
    early, late = (np.ptp(models(run_nodes(network(graph, method, tasks), rounds)), axis=0) for rounds in (100, 600))
    assert (late.max() < 100 * early.max() + 1e-12) == stable
    with nullcontext() if stable else pytest.raises(CompatibilityError, match="can diverge"):
        dmtl.simulate(graph, tasks, method, rounds=1)


def test_a_part_of_the_model_takes_the_outer_steps_of_the_whole_with_longer_rounds():
    """Where no parameter influences another one, those of the second of two parts see rounds twice as long."""
    tasks = [Quadratic(np.diag(np.diag(task.hessian)), task.b) for task in quadratics(8)]
    halves, whole = (
        models(run_nodes(network(GRAPHS["random"], method, tasks), rounds))
        for method, rounds in ((LocalGossip(3, 0.1, parts=2), 20), (LocalGossip(6, 0.1), 10))
    )
    assert np.allclose(halves[:, 2:], whole[:, 2:], rtol=0, atol=1e-14)
    assert not np.allclose(halves[:, :2], whole[:, :2], rtol=0, atol=1e-6)


def test_steps_that_overlap_with_messages_get_half_of_the_change_by_their_average():
    tasks, mu, weights = quadratics(8), 0.05, metropolis(GRAPHS["random"])

    def trained(x):
        for _ in range(3):
            x = x - mu * np.array([task.grad(row) for task, row in zip(tasks, x, strict=True)])
        return x

    sent = trained(np.zeros((8, 4)))
    for _ in range(12):
        x = weights @ sent
        sent = trained(sent) + (x - sent) / 2
    nodes = network(GRAPHS["random"], LocalGossip(3, mu, outer_step=1, momentum=0, overlap=True), tasks)
    assert np.allclose(models(run_nodes(nodes, 12)), x, rtol=0, atol=1e-13)


def test_the_default_is_stable_on_every_undirected_graph_with_steps_that_overlap_too():
    """One round on a mode of the common point, the trained model and the momentum, as in the test above."""
    method = LocalGossip().outer()
    eta, beta = method.outer_step, method.momentum
    for w in np.linspace(-1, 1, 41):
        for q in np.linspace(0, 1, 21):
            change = np.array([-1, w, 0])
            v = np.array([-1, w, beta])
            x = [1, 0, 0] + eta * (change + beta * v)
            round = [x, [0, q, 0] + (x - [0, 1, 0]) / 2, v]
            assert np.abs(np.linalg.eigvals(round)).max() < 1 + 1e-9


def test_on_a_complete_graph_scaffold_has_the_iterates_of_the_server():
    tasks, mu, eta = quadratics(8), 0.05, 0.7
    x, c, own = np.zeros(4), np.zeros(4), np.zeros((8, 4))
    for _ in range(12):
        ends, before = np.tile(x, (8, 1)), own.copy()
        for k, task in enumerate(tasks):
            for _ in range(5):
                ends[k] -= mu * (task.grad(ends[k]) - own[k] + c)
            own[k] += (x - ends[k]) / (5 * mu) - c
        x, c = x + eta * (ends - x).mean(axis=0), c + (own - before).mean(axis=0)
    method = ScaffoldGossip(5, mu, eta)
    assert np.allclose(models(run_nodes(network(COMPLETE, method, tasks), 12)), x, rtol=0, atol=1e-13)
    ours, tracking = (
        models(run_nodes(network(COMPLETE, made, tasks), 12)) for made in (ScaffoldGossip(5, mu), LocalTracking(5, mu))
    )
    assert np.allclose(ours, tracking, rtol=0, atol=1e-13)


def test_on_a_complete_graph_fednova_has_the_iterates_of_the_server():
    """Ranks with 4 to 20 rows in batches of three take 2 to 7 steps in an epoch; the first round only counts them."""
    tasks = [LeastSquares(l2=0.1, batch=3).build(data(rows, seed=rows)) for rows in (4, 10, 20)]
    nodes = network(nx.complete_graph(3), FedNovaGossip(step_size=0.05), tasks, stochastic=True)
    x = np.zeros(5)
    for round in range(1, 9):
        changes = []
        for node, task, steps in zip(nodes, tasks, (2, 4, 7), strict=True):
            rng, w = node.view._replace(round=round).batch(), x
            for _ in range(steps):
                w = w - 0.05 * task.grad(w, rng)
            changes.append((w - x) / steps)
        x = x + np.mean([2, 4, 7]) * np.mean(changes, axis=0)
    assert np.allclose(models(run_nodes(nodes, 9)), x, rtol=0, atol=1e-13)


@pytest.mark.parametrize("method", [LocalTracking(), LocalTracking(steps=20), GTAdam(), GTAdam(steps=5)], ids=str)
def test_exact_methods_reach_the_minimiser_at_a_linear_rate_on_tasks_of_very_different_scale(method):
    tasks = uneven()
    made = method.with_smoothness(max(task.smoothness for task in tasks))
    nodes, best, errors, states = network(GRAPHS["ring"], made, tasks), pooled(tasks), [1.0], None
    for rounds in (200, 400, 600):
        states = run_nodes(nodes, rounds, states=states)
        errors.append(np.abs(models(states) - best).max())
    assert all(after < 0.05 * before for before, after in pairwise(errors)), errors


def test_gt_adam_takes_steps_of_adam_on_tracked_gradients():
    tasks, mu, weights = quadratics(8), 0.05, metropolis(GRAPHS["random"])

    def gradients(x):
        return np.array([task.grad(row) for task, row in zip(tasks, x, strict=True)])

    x, mean, square = np.zeros((8, 4)), np.zeros((8, 4)), np.zeros((8, 4))
    s = gradients(x)
    for t in range(1, 21):
        mean, square = 0.9 * mean + 0.1 * s, 0.999 * square + 0.001 * s**2
        step = mean / (1 - 0.9**t) / (np.sqrt(square / (1 - 0.999**t)) + 1e-8)
        before, x = x, weights @ (x - mu * step)
        s = weights @ s + gradients(x) - gradients(before)
    iterates = models(run_nodes(network(GRAPHS["random"], GTAdam(mu), tasks), 20))
    assert np.allclose(iterates, x, rtol=0, atol=1e-11)


@pytest.mark.parametrize("name", ["local-gossip", "gt-adam", "scaffold-gossip", "fednova-gossip"])
def test_defaults_do_not_depend_on_the_scale_of_targets(name):
    tasks = quadratics(6)
    small, large = (
        dmtl.simulate(nx.cycle_graph(6), [replace(task, b=task.b * scale) for task in tasks], name, rounds=30).models
        for scale in (1, 2.0**20)
    )
    assert np.allclose(large, 2.0**20 * small, rtol=1e-12)
