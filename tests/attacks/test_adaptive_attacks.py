"""Attacks that know screens and data: line search, drift, loss hugging; against formulas written independently here."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks._neighbourhoods import Neighbourhood
from dmtl.attacks.alie import compute_z_max
from dmtl.attacks.drift import Drift
from dmtl.attacks.line_search import LineSearch, find_best_strength, make_deviation_measure
from dmtl.attacks.loss_hugging import LossHugging
from dmtl.attacks.minimisers import find_flattest_direction, find_minimiser
from dmtl.attacks.omniscient import Knowledge, bind_knowledge
from dmtl.core.task import Smooth
from dmtl.core.types import Mixed, Outbox, Screen
from dmtl.data.pool import Dataset
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.screens.cs_plus import CSPlus
from dmtl.screens.median import Median
from dmtl.screens.self_centred_clipping import SelfCentredClipping
from dmtl.screens.trimmed_mean import TrimmedMean
from dmtl.settings.config import parse_config
from dmtl.tasks.hinge import Hinge
from dmtl.tasks.least_squares import LeastSquares
from dmtl.tasks.logistic import Logistic
from tests.support.networks import network, quadratics
from tests.support.one_round import inbox

COMPLETE = nx.complete_graph(9)
UNEVEN = nx.Graph(
    [(0, 1), (0, 2), (0, 3), (1, 2), (1, 3), (2, 3), (1, 4), (1, 5), (2, 5), (4, 5), (3, 6), (1, 6), (0, 6)]
)


class Round:
    """One round around a Byzantine rank: the honest messages, its knowledge, and its own messages."""

    def __init__(self, graph, byzantine, screen, d=4, f=1, seed=0):
        self.topology = Topology(graph, metropolis(graph))
        self.byzantine, self.screen = byzantine, screen
        self.tasks = quadratics(len(graph), d, seed)
        self.messages = np.random.default_rng(seed).standard_normal((len(graph), f, d)) + 1.0
        self.known = Knowledge(byzantine[0], self.topology, Diffusion(), screen, byzantine, self.tasks.__getitem__)
        self.view = self.topology.view(byzantine[0], 3, False, byzantine)._replace(round=4)

    def sent(self, attack, absent=(), **changed):
        """target -> message (f, d)"""
        attack = bind_knowledge(attack, self.known)
        outbox = np.tile(self.messages[self.view.rank], (len(self.view.targets), 1, 1))
        received = inbox(self.messages[list(self.view.sources)], absent)._replace(**changed)
        malicious, _ = attack(outbox, received, attack.init(None, self.view), None, self.view)
        return dict(zip(self.view.targets, malicious, strict=True))

    def honest(self, target):
        """(1 + h, d) the target's vector first."""
        near = [rank for rank in self.topology.sources(target) if rank not in self.byzantine]
        return self.messages[[target, *near], 0]

    def deviation(self, target, malicious):
        """|screen(all rows) - screen(honest rows, the Byzantine weight on the local vector)|, written out."""
        near, weights = list(self.topology.sources(target)), self.topology.matrix[target]
        here = self.topology.view(target, 3)
        kept = [rank for rank in near if rank not in self.byzantine]
        local = weights[target] + sum(weights[rank] for rank in near if rank in self.byzantine)
        both = []
        for ranks, self_weight in ((near, weights[target]), (kept, local)):
            rows = [malicious if rank in self.byzantine else self.messages[rank, 0] for rank in ranks]
            rows = np.array([self.messages[target, 0], *rows])
            mixing = np.array([self_weight, *(weights[rank] for rank in ranks)])
            both.append(self.screen(rows, mixing, (), self.tasks[target], here).value)
        return float(np.linalg.norm(both[0] - both[1]))

    def line(self, direction, target):
        """ref, u and the usual strengths, by their formulas."""
        vectors, near, weights = self.honest(target), self.topology.sources(target), self.topology.matrix[target]
        x, rest = vectors[0], vectors[1:]
        byzantine = set(near) & set(self.byzantine)
        if direction == "alie":
            return vectors.mean(axis=0), -vectors.std(axis=0), [compute_z_max(1 + len(near), len(byzantine))]
        if direction == "ipm":
            return 0 * x, -vectors.mean(axis=0), [0.1, 0.5, 1.1]
        if direction == "dissensus":
            pull = sum(weights[rank] * (self.messages[rank, 0] - x) for rank in near if rank not in byzantine)
            return x, -pull / sum(weights[rank] for rank in byzantine), [1.0, 1.5]
        away = x - self.tasks[target].b
        return x, away / np.linalg.norm(away) * np.sqrt((np.linalg.norm(rest - x, axis=1) ** 2).mean()), [1.0]


@pytest.mark.parametrize(
    ("direction", "screen", "graph", "byzantine", "targets"),
    [
        ("alie", TrimmedMean(b=2), COMPLETE, (0, 1), (2, 7)),
        ("ipm", Median(), COMPLETE, (0, 1), (2, 7)),
        ("dissensus", SelfCentredClipping(b=2), COMPLETE, (0, 1), (2, 7)),
        ("away", CSPlus(b=2), COMPLETE, (0, 1), (2, 7)),
        ("alie", CSPlus(b=1), UNEVEN, (1,), (0, 3)),  # whose neighbours are all neighbours of rank 1
        ("dissensus", CSPlus(b=1), UNEVEN, (1,), (0, 3)),
    ],
)
def test_a_line_search_is_on_its_line_and_beats_the_grid_and_the_usual_strengths(
    direction, screen, graph, byzantine, targets
):
    round = Round(graph, byzantine, screen)
    sent = round.sent(LineSearch(direction=direction))
    for target in targets:
        ref, u, usual = round.line(direction, target)
        c = (sent[target][0] - ref) @ u / (u @ u)
        np.testing.assert_allclose(sent[target][0], ref + c * u, rtol=0, atol=1e-9)
        assert 0.0099 < abs(c) < 100.1
        grid = [*np.geomspace(0.01, 100, 24), *-np.geomspace(0.01, 100, 24), *usual]
        best = max(round.deviation(target, ref + c * u) for c in grid)
        assert round.deviation(target, sent[target][0]) >= best * (1 - 1e-9)


def test_the_golden_section_finds_a_maximum_between_two_points_of_the_grid():
    for peak in (0.0371, 0.9, 41.0, -3.3):
        best = find_best_strength(lambda c, peak=peak: -abs(c - peak), np.geomspace(0.01, 100, 24), (1.0,))
        assert best == pytest.approx(peak, rel=1e-3)
    assert find_best_strength(lambda c: c, np.geomspace(0.01, 100, 16), (1.0,)) == pytest.approx(100.0)
    assert find_best_strength(lambda c: float(c == 0.5), np.geomspace(0.01, 100, 16), (0.5,)) == 0.5


def test_against_a_plain_average_the_longest_valid_step_is_the_best():
    round = Round(COMPLETE, (0, 1), Average())
    ref, u, _ = round.line("dissensus", 4)
    sent = round.sent(LineSearch(direction="dissensus", most=50.0))
    assert abs((sent[4][0] - ref) @ u / (u @ u)) == pytest.approx(50.0)
    for target, malicious in round.sent(LineSearch(direction="away"), cap=25.0).items():
        assert target == 1 or 20.0 < np.linalg.norm(malicious) <= 25.0


def test_a_message_that_only_the_target_receives_is_replaced_by_one_that_the_attacker_receives():
    """On the path 0 - 1 - 2 - 3 rank 1 attacks 2, whose neighbour 3 it does not know; it receives from 0 besides."""
    round = Round(nx.path_graph(4), (1,), Median())
    vectors = np.array([round.messages[2, 0], round.messages[0, 0]])
    c = (round.sent(LineSearch(direction="alie"))[2][0] - vectors.mean(axis=0)) / -vectors.std(axis=0)
    np.testing.assert_allclose(c, c[0], rtol=1e-9)


@pytest.mark.parametrize("attack", [LineSearch(), Drift()])
def test_colluders_and_targets_without_a_message_get_the_honest_one(attack):
    round = Round(COMPLETE, (0, 1), CSPlus(b=2))
    sent = round.sent(attack, absent=[round.view.sources.index(5)])
    assert [target for target, each in sent.items() if np.array_equal(each, round.messages[0])] == [1, 5]


def test_drift_is_nearer_than_every_honest_neighbour_and_away_from_the_optimum():
    round = Round(COMPLETE, (0, 1), CSPlus(b=2))
    sent = round.sent(Drift())
    for target in range(2, 9):
        x, rest = round.honest(target)[0], round.honest(target)[1:]
        away = x - round.tasks[target].b
        nearest = np.linalg.norm(rest - x, axis=1).min()
        np.testing.assert_allclose(sent[target][0], x + 0.9 * nearest * away / np.linalg.norm(away), atol=1e-6)


def test_drift_along_a_random_direction_has_the_same_one_for_all_colluders_vectors_and_rounds():
    directions = []
    for byzantine, number in (((0, 1), 4), ((1, 0), 4), ((0, 1), 9)):
        round = Round(COMPLETE, byzantine, CSPlus(b=2), f=2)
        round.view = round.view._replace(round=number)
        away = round.sent(Drift(away="plan"))[4] - round.messages[4]
        directions += list(away / np.linalg.norm(away, axis=1, keepdims=True))
    np.testing.assert_allclose(directions, np.tile(directions[0], (6, 1)), rtol=0, atol=1e-12)


def data(m, p, classes=0, dtype=np.float64):
    rng = np.random.default_rng(0)
    x = rng.standard_normal((m, p)).astype(dtype)
    y = x @ rng.standard_normal(p) + 0.3 * rng.standard_normal(m)
    none = np.zeros((0, p), dtype), np.zeros(0, dtype)
    return Dataset(x, (y > 0 if classes else y).astype(dtype), *none, *none, classes)


def hugging(task, attack, dtype=np.float64):
    """The message to rank 0 of three, whose task this is."""
    topology = Topology(nx.complete_graph(3), metropolis(nx.complete_graph(3)))
    known = bind_knowledge(attack, Knowledge(2, topology, Diffusion(), Average(), (2,), lambda rank: task))
    view = topology.view(2, 1, False, (2,))
    view = view._replace(weights=view.weights.astype(dtype))
    outbox = np.ones((2, 1, task.dim), dtype)
    return known(outbox, inbox(outbox), known.init(None, view), None, view)[0][0, 0]


@pytest.mark.parametrize("dtype", [np.float64, np.float32])
def test_with_a_null_space_loss_hugging_keeps_the_least_loss_at_any_distance(dtype):
    task = LeastSquares(l2=0.0).build(data(12, 30, dtype=dtype))
    x, y = task.parts.train
    least = float(np.square(x @ np.linalg.lstsq(x, y, rcond=None)[0] - y).mean()) / 2
    sent, best = hugging(task, LossHugging(r=10.0), dtype), find_minimiser(task, dtype)
    assert task.loss(sent) - least <= (1e-12 if dtype == np.float64 else 1e-3)
    assert np.linalg.norm(sent - best) == pytest.approx(10 * np.linalg.norm(best), rel=1e-3)


@pytest.mark.parametrize(
    "task", [LeastSquares(l2=1e-3).build(data(12, 30)), Hinge(l2=1e-2).build(data(40, 6, classes=2))]
)
def test_elsewhere_loss_hugging_takes_the_longest_step_within_its_slack(task):
    sent, best = hugging(task, LossHugging(r=1000.0, slack=0.05)), find_minimiser(task, float)
    allowed = task.loss(best) + 0.05 * (task.loss(np.zeros(task.dim)) - task.loss(best))
    assert task.loss(sent) <= allowed * (1 + 1e-12)
    assert task.loss(best + 1.01 * (sent - best)) > allowed
    assert np.linalg.norm(sent - best) > 0.01 * np.linalg.norm(best)


@pytest.mark.parametrize("dtype", [np.float64, np.float32])
def test_the_minimiser_of_a_targets_loss_is_found(dtype):
    squares = LeastSquares(l2=1e-2).build(data(40, 6, dtype=dtype))
    x, y = (part.astype(float) for part in squares.parts.train)
    exact = np.linalg.solve(x.T @ x / 40 + 1e-2 * np.eye(7), x.T @ y / 40)
    np.testing.assert_allclose(find_minimiser(squares, dtype), exact, rtol=1e-9 if dtype == np.float64 else 1e-3)
    logistic = Logistic().build(data(40, 6, classes=2, dtype=dtype))
    best = find_minimiser(logistic, dtype)
    assert best.dtype == dtype
    assert np.linalg.norm(logistic.grad(best)) < (1e-8 if dtype == np.float64 else 1e-3)
    hinge = Hinge(l2=1e-2).build(data(40, 6, classes=2))
    rng, reached = np.random.default_rng(0), find_minimiser(hinge, float)
    for scale in (1.0, 0.1):
        trials = reached + scale * rng.standard_normal((100, 7))
        assert min(map(hinge.loss, trials)) > hinge.loss(reached) - 2e-3


def test_gradients_and_proximal_maps_find_the_null_space():
    task = LeastSquares(l2=0.0).build(data(12, 30))

    class Gradient(Smooth):
        dim, smoothness = task.dim, task.smoothness

        def loss(self, w, rng=None):
            return task.loss(w)

        def grad(self, w, rng=None):
            return task.grad(w)

    x = task.parts.train.x
    start, best = np.random.default_rng(1).standard_normal(task.dim), find_minimiser(task, float)
    exact = start - np.linalg.pinv(x) @ (x @ start)
    exact /= np.linalg.norm(exact)
    np.testing.assert_allclose(find_flattest_direction(task, best, start), exact, rtol=0, atol=1e-6)
    rough = find_flattest_direction(Gradient(), best, start)
    assert np.linalg.norm(x @ rough) < 0.2 * np.linalg.norm(x @ start) / np.linalg.norm(start)


SMALL = {"data": "synthetic:rows=20,features=5", "topology": "complete", "ranks": 6, "seed": 3, "held_out": 0.3}


@pytest.mark.parametrize(
    ("algorithm", "attack", "screen", "dtype"),
    [
        ("diffusion", "line-search:direction=away", "ubar", "float32"),
        ("gradient-tracking", "line-search:points=16", "rtc", "float64"),
        ("network-lasso", "drift", "median", "float64"),
        ("pairwise-gossip", "loss-hugging", "average", "float32"),
    ],
)
def test_omniscient_attacks_work_with_methods_of_every_kind(algorithm, attack, screen, dtype):
    raw = {**SMALL, "algorithm": algorithm, "screen": screen, "dtype": dtype, "force": True}
    plans = [plan(parse_config({**raw, "byzantine": who})) for who in ([{"ranks": [0, 3], "attack": attack}], [])]
    states, honest = (run_nodes([planned.node(rank) for rank in range(6)], 4) for planned in plans)
    assert all(np.isfinite(states[rank].x).all() for rank in (1, 2, 4, 5))
    assert any(not np.array_equal(states[rank].x, honest[rank].x) for rank in (1, 2, 4, 5))


def test_an_attack_inside_another_has_its_knowledge_and_all_share_the_tasks():
    planned = plan(
        parse_config({**SMALL, "byzantine": [{"ranks": [0], "attack": "sleeper:t0=2,inner=(drift:reach=0.5)"}]})
    )
    node = planned.node(0)
    assert node.rushing
    assert node.attack.inner.attack == Drift(reach=0.5)
    assert node.attack.inner.known.rank == 0
    assert node.attack.inner.known.task(4) is planned.node(0).attack.inner.known.task(4)


class Recording(Screen):
    """A screen that records its arguments."""

    def __init__(self):
        self.calls = []

    def capacity(self, neighbours):  # No empty place is filled for it.
        return neighbours

    def __call__(self, rows, weights, memory, task, view):
        self.calls.append((rows.tolist(), weights.tolist(), view.sources, view.couplings.tolist()))
        return Mixed(rows[0].copy(), np.ones(len(rows) - 1))


@pytest.mark.parametrize("target", [0, 1])
def test_the_honest_average_of_a_target_is_that_of_a_node_whose_byzantine_neighbours_are_silent(target):
    screen, round = Recording(), Round(UNEVEN, (2, 6), Median())
    node = network(UNEVEN, Diffusion(), round.tasks, screen)[target]
    near, box = node.view.sources, node.mailbox()
    box.clear()
    box.post(Outbox((round.messages[target, 0],)))
    for row, rank in enumerate(near):
        if rank not in round.byzantine:
            box.received[row] = round.messages[rank]
    node.step(node.start(), box.open())
    byzantine = np.array([rank in round.byzantine for rank in near])
    there = Neighbourhood(target, round.messages[[target, *near], 0], node.view.weights, byzantine)
    make_deviation_measure(there, round.view, round.known._replace(screen=screen), 1e100)
    assert screen.calls[0] == screen.calls[1]
