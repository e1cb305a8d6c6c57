"""Bounded influence: for all messages of its neighbours, a rank's model stays near its local baseline.

|x - x_local| <= sum of caps / strong convexity, for the two methods with a capped dual per edge. An excess over this
bound shrinks in every round by a known factor, so the bound is tested in all rounds and not only in the limit. The
local baselines come from solvers that share nothing with the package.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scipy.optimize import root

from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.types import Attack
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.median import Median
from dmtl.screens.self_centred_clipping import SelfCentredClipping
from dmtl.tasks.least_squares import LeastSquares
from dmtl.tasks.logistic import Logistic
from tests.support.networks import network

L2, CAP, K = 0.2, 0.3, 4
SLACK = 1 + 1e-9
METHODS = {
    "network-lasso": NetworkLasso(CAP, sigma=0.5),
    "pdmm": PDMM(rho=0.7, cap=CAP),
    "pdmm, slow": PDMM(rho=2.0, theta=0.2, cap=CAP),
}
every = pytest.mark.parametrize("name", METHODS)


def rows(seed):
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((25, 3)) * [3.0, 1.0, 0.3]
    return x, x @ rng.standard_normal(3) + 0.5 * rng.standard_normal(25)


@cache
def task(kind, seed=0):
    x, y = rows(seed)
    if kind == "least-squares":
        return LeastSquares(l2=L2).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0]))
    y = (y > 0).astype(float)
    return Logistic(l2=L2).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=2))


@cache
def baseline(kind, seed=0):
    """The minimiser of the local loss, and the strong convexity and smoothness that the proof uses."""
    x, y = rows(seed)
    x = np.column_stack([x, np.ones(len(x))])
    curvature = np.linalg.svd(x, compute_uv=False) ** 2 / len(x)
    if kind == "least-squares":
        tall = np.vstack([x / np.sqrt(len(x)), np.sqrt(L2) * np.eye(4)])
        best = np.linalg.lstsq(tall, np.append(y / np.sqrt(len(x)), np.zeros(4)))[0]
        return best, curvature[-1] + L2, curvature[0] + L2
    sign = np.where(y > 0, 1.0, -1.0)

    def slope(w):
        return -x.T @ (sign / (1 + np.exp(sign * (x @ w)))) / len(x) + L2 * w

    solution = root(slope, np.zeros(4), tol=1e-14)
    assert np.abs(slope(solution.x)).max() < 1e-12
    return solution.x, L2, curvature[0] / 4 + L2


def target(method, kind, weights=None, screen=None, seed=0):
    """Rank 2 of a complete graph: some of its neighbours have a lower number and some a higher one."""
    graph = nx.complete_graph(K + 1)
    for rank, weight in zip((0, 1, 3, 4), weights or [], strict=False):
        graph.edges[rank, 2]["weight"] = weight
    return network(graph, method, [task(kind, seed)] * (K + 1), screen)[2]


def as_sent(method, node, models):
    """The messages of neighbours that pretend to be at ``models`` (k, d)."""
    if isinstance(method, NetworkLasso):
        return models
    return -method.rho * signs(node) * models


def signs(node):
    return np.array([1.0 if node.view.rank < source else -1.0 for source in node.view.sources])[:, None]


def receive(node, state, messages):
    """One round in which the neighbours send ``messages`` (k, d)."""
    box = node.mailbox()
    box.clear()
    box.post(node.send(state, state.inbox)[0])
    box.received[:, 0] = messages
    with np.errstate(over="ignore", invalid="ignore"):  # as in the runner
        return node.step(state, box.open())


def decay(method, mu, smooth):
    """The factor by which an excess over the bound shrinks in a round."""
    if isinstance(method, NetworkLasso):
        return 1 - mu / (smooth + 2 * method.sigma * K)
    c = mu / (method.rho * K)
    return 1 - 2 * method.theta * c / (1 + c)


def bounds(method, best, start, mu, smooth, weights=(1.0,) * K):
    """For round 0, 1, .. the largest possible distance from ``best`` before that round."""
    reach, q = CAP * sum(weights) / mu, decay(method, mu, smooth)
    excess = max(0.0, np.linalg.norm(start - best) - reach) * (q if isinstance(method, NetworkLasso) else 1.0)
    while True:
        yield (reach + excess) * SLACK
        excess *= q


def duals_are_capped(method, state, weights=(1.0,) * K):
    """Whether every dual is in its ball; 'pdmm' does not keep its capped duals."""
    if not isinstance(method, NetworkLasso):
        return True
    return bool((np.linalg.norm(state.model.y, axis=1) <= CAP * np.array(weights) * SLACK).all())


def message(kind, rng, state, d=4):
    """One malicious message of some kind."""
    unit = rng.standard_normal(d)
    unit /= np.linalg.norm(unit)
    return {
        "near": state.x + 10.0 ** rng.uniform(-9, 0) * unit,
        "far": state.x + 10.0 ** rng.uniform(0, 6) * unit,
        "huge": 10.0 ** rng.uniform(6, 30) * unit,
        "mixed": unit * 10.0 ** rng.uniform(-300, 30, d),
        "beyond the norm limit": 1e300 * unit,
        "one nan": np.where(np.arange(d) == 1, np.nan, unit),
        "tiny": 5e-324 * np.sign(unit),
        "silence": np.full(d, make_silence_marker(np.float64)),
        "echo": state.x.copy(),
    }[kind]


KINDS = ("near", "far", "huge", "mixed", "beyond the norm limit", "one nan", "tiny", "silence", "echo")


@every
@pytest.mark.parametrize("kind", ["least-squares", "logistic"])
@settings(max_examples=8, deadline=None)
@given(
    seed=st.integers(0, 2**32 - 1),
    script=st.lists(st.lists(st.sampled_from(KINDS), min_size=K, max_size=K), min_size=1, max_size=9),
    far=st.sampled_from([0.0, 1.0, 1e3]),
    weighted=st.booleans(),
)
def test_no_messages_move_a_model_farther_than_the_caps_allow_in_any_round(name, kind, seed, script, far, weighted):
    rng, method = np.random.default_rng(seed), METHODS[name]
    weights = list(rng.uniform(0.1, 3.0, K)) if weighted else [1.0] * K
    best, mu, smooth = baseline(kind)
    node = target(method, kind, weights)
    start = best + far * rng.standard_normal(4)
    state = node.start(start)
    bound = bounds(method, best, start, mu, smooth, weights)
    assert np.linalg.norm(state.x - best) <= next(bound)
    for kinds in script * 4:
        state = receive(node, state, [message(one, rng, state) for one in kinds])
        assert np.linalg.norm(state.x - best) <= next(bound)
        assert duals_are_capped(method, state, weights)


@every
def test_the_bound_is_reached_if_all_neighbours_pull_where_the_loss_is_flattest(name):
    method = METHODS[name]
    best, mu, _ = baseline("least-squares")
    node = target(method, "least-squares")
    x = np.column_stack([rows(0)[0], np.ones(25)])
    flattest = np.linalg.eigh(x.T @ x)[1][:, 0]
    state = node.start(best)
    for _ in range(400):
        state = receive(node, state, as_sent(method, node, np.tile(state.x + 1e6 * flattest, (K, 1))))
    reached, bound = np.linalg.norm(state.x - best), K * CAP / mu
    assert 0.9 * bound <= reached <= bound * SLACK


@every
def test_a_search_over_messages_comes_near_the_bound_and_never_exceeds_it(name):
    """Each neighbour has a direction and a size for odd and for even rounds, all of them searched.

    From the local baseline the bound is reached as 1 - q^t, q the factor by which an excess shrinks.
    """
    method, rng = METHODS[name], np.random.default_rng(11)
    best, mu, smooth = baseline("logistic")
    node, q = target(method, "logistic"), decay(method, mu, smooth)

    def harm(plan):
        directions, sizes = plan[..., :4], 10.0 ** np.clip(plan[..., 4:], -3, 30)
        state, shares = node.start(best), []
        for round in range(12):
            state = receive(node, state, as_sent(method, node, state.x + (sizes * directions)[round % 2]))
            shares.append(np.linalg.norm(state.x - best) / (K * CAP / mu * (1 - q ** (round + 1))))
        assert max(shares) <= SLACK
        return shares[-1]

    plan = rng.standard_normal((2, K, 5)) * [1, 1, 1, 1, 3]
    first = most = harm(plan)
    for step in range(40):
        other = plan + rng.standard_normal(plan.shape) * [1, 1, 1, 1, 3] * 0.95**step
        caused = harm(other)
        if caused > most:
            plan, most = other, caused
    assert most > 1.2 * first
    assert most > 0.3


@dataclass(frozen=True)
class Wild(Attack):
    """Another random message to each target in each round."""

    seed: int
    rushing = True
    knowledge = "rushing"

    def __call__(self, outbox, inbox, memory, task, view):
        rng = np.random.default_rng((self.seed, view.rank, view.round))
        malicious = outbox.copy()
        for sent in malicious[:, 0]:
            kind = rng.integers(5)
            if kind < 2:  # falsify the honest message
                sent += 10.0 ** rng.uniform(-3, 30) * rng.standard_normal(len(sent))
            else:
                sent[:] = [np.nan, make_silence_marker(np.float64), 10.0 ** rng.uniform(0, 99) * rng.standard_normal()][
                    kind - 2
                ]
        return malicious, ()


GRAPH = nx.gnp_random_graph(9, 0.6, seed=5)
BYZANTINE = (1, 4, 7)


@every
def test_in_a_network_with_two_kinds_of_tasks_every_honest_rank_stays_within_its_bound(name):
    method, kinds = METHODS[name], ["least-squares", "logistic"]
    tasks = [task(kinds[rank % 2], rank) for rank in range(9)]
    truth = [baseline(kinds[rank % 2], rank) for rank in range(9)]
    nodes = network(GRAPH, method, tasks, byzantine={rank: Wild(0) for rank in BYZANTINE})
    starts = [node.start(best) for node, (best, _, _) in zip(nodes, truth, strict=True)]
    met = []

    def record(rank, state):
        if rank in BYZANTINE:
            return
        best, mu, _ = truth[rank]
        assert np.linalg.norm(state.x - best) <= len(state.view.sources) * CAP / mu * SLACK
        met.append(set(state.view.sources) & set(BYZANTINE))

    run_nodes(nodes, 25, record, states=starts)
    assert len(met) == 25 * 6
    assert sum(map(len, met)) > 0


@pytest.mark.parametrize("weighted", [False, True])
def test_honest_pairs_keep_opposite_duals_to_the_last_bit_under_attack(weighted):
    graph = GRAPH.copy()
    for i, j in graph.edges:
        graph.edges[i, j]["weight"] = 0.5 + (i + j) % 3 if weighted else 1.0
    tasks = [task("logistic", rank) for rank in range(9)]
    nodes = network(graph, METHODS["network-lasso"], tasks, byzantine={rank: Wild(0) for rank in BYZANTINE})
    states, pairs = None, 0
    for end in (1, 2, 12):
        states = run_nodes(nodes, end, states=states)
        for one, state in enumerate(states):
            for index, other in enumerate(state.view.sources):
                if not {one, other} & set(BYZANTINE):
                    back = states[other].view.sources.index(one)
                    assert np.array_equal(state.model.y[index], -states[other].model.y[back])
                    pairs += 1
    assert pairs > 20


@pytest.mark.parametrize("screen", [Median(), SelfCentredClipping(tau=0.1)], ids=str)
def test_a_screen_only_reduces_the_caps(screen):
    rng, method = np.random.default_rng(0), METHODS["network-lasso"]
    best, mu, _ = baseline("logistic")
    node = target(method, "logistic", screen=screen)
    state = node.start(best)
    trusted = []
    for _ in range(60):
        state = receive(node, state, [message(KINDS[rng.integers(len(KINDS))], rng, state) for _ in range(K)])
        valid = state.inbox.valid
        lengths = np.linalg.norm(state.model.y, axis=1)
        assert (lengths[valid] <= CAP * state.view.trust[valid] * SLACK).all()
        assert duals_are_capped(method, state)
        assert np.linalg.norm(state.x - best) <= K * CAP / mu * SLACK
        trusted.extend(state.view.trust[valid])
    assert min(trusted) < 0.5


@pytest.mark.parametrize("name", ["network-lasso", "pdmm"])
def test_under_constant_messages_the_forces_balance_in_the_limit_and_are_within_their_caps(name):
    """grad f(x) = -(sum of the pulls of all edges), each within its cap."""
    method = METHODS[name]
    best, mu, _ = baseline("logistic")
    node = target(method, "logistic")
    state = node.start()
    sent = np.array([[1e30, 0, 0, 0], [0, -1e3, 0, 0], best, best + 0.01])
    for _ in range(800):
        state = receive(node, state, as_sent(method, node, sent))
    slope = node.task.grad(state.x)
    duals = state.model.y if isinstance(method, NetworkLasso) else state.model.z
    pulls = duals if isinstance(method, NetworkLasso) else method.rho * state.x + signs(node) * duals
    assert np.allclose(slope, -pulls.sum(axis=0), atol=1e-6)
    assert (np.linalg.norm(pulls, axis=1) <= CAP * SLACK).all()
    assert np.linalg.norm(pulls[0]) == pytest.approx(CAP)
    assert 0.01 < np.linalg.norm(state.x - best) <= K * CAP / mu


def test_without_a_cap_one_byzantine_neighbour_moves_pdmm_without_limit():
    best, _, _ = baseline("least-squares")
    for size in (1e3, 1e9):
        node = target(PDMM(rho=0.7), "least-squares")
        state = node.start(best)
        for _ in range(30):
            models = np.vstack([np.full(4, size), *np.tile(state.x, (K - 1, 1))])
            state = receive(node, state, as_sent(node.algorithm, node, models))
        assert np.linalg.norm(state.x - best) > size / 10
