"""Asynchronous ranks on the virtual clock: which messages they receive, how old, and what waiting would have cost."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from itertools import accumulate
from typing import NamedTuple

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.coupled.amtl import AMTL
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.core.types import Algorithm, Attack
from dmtl.runtime.local.simulated_async import _Link, _Message, compute_synchronous_times, simulate_async
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import GRAPHS, Drawn, Quadratic, joint, network, quadratics


@dataclass(frozen=True)
class By:
    """A timing by two functions."""

    cost: Callable[[int, int], float] = lambda rank, round: 1.0
    delay: Callable[[int, int, int], float] = lambda round, source, target: 0.0


class Count(NamedTuple):
    x: np.ndarray


class Stamp(Algorithm[Count]):
    """Sends its rank and round, and learns nothing."""

    def message_shape(self, task):
        return 1, 2

    def init(self, x0, task, view):
        return Count(x0)

    def send(self, state, view):
        return (np.array([view.rank, view.round], dtype=float),)

    def step(self, state, inbox, mix, task, view):
        return state


def stamps(graph: nx.Graph, **more):
    return network(graph, Stamp(), quadratics(len(graph)), **more)


@settings(max_examples=40, deadline=None)
@given(
    seed=st.integers(0, 10**6),
    graph=st.sampled_from(["ring", "star", "pair"]),
    max_age=st.integers(0, 3),
    rounds=st.integers(1, 12),
)
def test_a_rank_receives_the_newest_message_that_has_arrived_with_its_age(seed, graph, max_age, rounds):
    """Against an oracle that keeps every message and searches all of them. Whole numbers give many ties."""
    rng = np.random.default_rng(seed)
    nodes = stamps(GRAPHS[graph])
    n = len(nodes)
    costs = rng.integers(1, 5, (n, rounds)).astype(float)
    delays = rng.choice([0.0, 0.0, 1.0, 2.0, 7.0, math.inf], (rounds, n, n))
    timing = By(lambda rank, round: costs[rank, round], lambda *key: delays[key])
    ends = [list(accumulate(row)) for row in costs]
    events = []
    first: dict[tuple[int, int, int], int] = {}

    def record(rank, state, time):
        if state.view.round:
            events.append((time, rank))
            check(rank, state.view.round - 1, state.inbox, time)

    def check(rank, round, inbox, time):
        assert time == ends[rank][round]
        for row, source in enumerate(nodes[rank].view.sources):
            sent = [i for i in range(rounds) if (ends[source][i], source) < (time, rank)]
            arrived = [i for i in sent if ends[source][i] + delays[i, source, rank] <= time]
            newest = max(arrived, default=-1)
            age = round - first.setdefault((rank, source, newest), round)
            if newest == rounds - 1:
                age = 0
            if newest < 0 or (max_age and age > max_age):
                assert inbox.age[row] == -1
            else:
                assert inbox.age[row] == age
                assert inbox.messages[row, 0].tolist() == [source, newest]

    simulate_async(nodes, rounds, timing, max_age, record)
    assert events == sorted(events)
    assert len(events) == n * rounds


def test_a_link_drops_messages_that_can_no_longer_be_received():
    """A receiver that never looks costs no more memory than the messages that are still in flight."""
    link = _Link()
    for round in range(1000):
        link.send(_Message(round + 5 + 3 * (-1) ** round, round, np.zeros((1, 1))), float(round))
        assert len(link.in_flight) <= 9
    newest = link.receive(1010.0)
    assert newest is not None
    assert newest.round == 999
    assert link.receive(math.inf) is None


def test_equal_ranks_with_delays_of_half_a_round_are_synchronous_ranks_with_messages_one_round_late():
    tasks = quadratics(8)
    ours = simulate_async(network(GRAPHS["random"], AMTL(), tasks), 30, By(delay=lambda *_: 0.5))
    theirs = run_nodes(network(GRAPHS["random"], AMTL(), tasks, age=lambda *_: 1, reach=1), 30)
    assert all(np.array_equal(one.x, two.x) for one, two in zip(ours, theirs, strict=True))


class Echo(Attack):
    """Sends what it received from its first neighbour, plus one."""

    rushing = True

    def __call__(self, outbox, inbox, memory, task, view):
        return np.broadcast_to(inbox.messages[0] + 1, outbox.shape).copy(), ()


def test_a_rushing_attacker_receives_before_it_sends():
    received = []

    def record(rank, state, time):
        if rank == 1 and time:
            received.append(state.inbox.messages[0, 0].tolist())

    nodes = stamps(GRAPHS["pair"], byzantine={0: Echo()})
    simulate_async(nodes, 4, By(lambda rank, round: 1.0 + (round == 0 and rank == 0) / 2), record=record)
    assert received[1:] == [[2.0, 1.0], [2.0, 2.0], [2.0, 3.0]]


def test_all_ranks_stop_at_the_same_virtual_time():
    times = []

    def record(rank, state, time):
        times.append((rank, state.view.round, time))

    slow = By(lambda rank, round: 1.0 + 2.0 * (rank == 3))
    states = simulate_async(stamps(GRAPHS["ring"]), 100, slow, record=record, every=1000, until=10.0)
    assert [state.view.round for state in states] == [10, 10, 10, 3, 10, 10, 10, 10]
    assert sorted(times)[6:8] == [(3, 0, 0.0), (3, 3, 9.0)]
    assert len(times) == 16


def test_the_messages_of_a_dead_rank_age_until_they_are_missing():
    ages = []

    def record(rank, state, time):
        if rank == 2:
            ages.append(state.inbox.age.tolist())

    timing = By(lambda rank, round: math.inf if (rank, round) == (1, 3) else 1.0)
    states = simulate_async(stamps(GRAPHS["ring"]), 8, timing, max_age=2, record=record)
    assert [state.view.round for state in states] == [8, 3, 8, 8, 8, 8, 8, 8]
    assert [age for age, _ in ages[1:]] == [0, 0, 0, 1, 2, -1, -1, -1]
    assert [age for _, age in ages[1:]] == [-1, 0, 0, 0, 0, 0, 0, 0]


def test_no_rounds_leave_every_rank_at_its_start():
    states = simulate_async(stamps(GRAPHS["pair"]), 0, By())
    assert [state.view.round for state in states] == [0, 0]


@settings(max_examples=30, deadline=None)
@given(seed=st.integers(0, 10**6), graph=st.sampled_from(["ring", "star", "random", "alone"]))
def test_synchronous_time_is_the_longest_chain_of_rounds_and_messages(seed, graph):
    """Against the longest path in the graph of all rounds, by an independent search."""
    views = [node.view for node in stamps(GRAPHS[graph])]
    timing = Drawn(seed, slow={0: 3.0}, loss=0.0)
    chains = nx.DiGraph()
    for t in range(6):
        for view in views:
            r = view.rank
            chains.add_edge((t, r), (t, r, "done"), weight=timing.cost(r, t))
            chains.add_edge((t, r, "done"), (t + 1, r), weight=0.0)
            for target in view.targets:
                chains.add_edge((t, r, "done"), (t + 1, target), weight=timing.delay(t, r, target))
    times = compute_synchronous_times(views, 6, timing)
    longest: dict[object, float] = {}
    for node in nx.topological_sort(chains):
        before = [longest[earlier] + chains.edges[earlier, node]["weight"] for earlier in chains.predecessors(node)]
        longest[node] = max(before, default=0.0)
    assert all(times[t, view.rank] == pytest.approx(longest[t, view.rank]) for t in range(7) for view in views)


def test_a_lost_message_makes_the_time_of_synchronous_ranks_infinite():
    lost = By(delay=lambda round, source, target: math.inf if (round, source) == (1, 0) else 0.0)
    times = compute_synchronous_times([node.view for node in stamps(nx.path_graph(3))], 4, lost)
    assert np.isfinite(times).tolist() == [[True] * 3, [True] * 3, [True, False, True], [False] * 3, [False] * 3]


def test_synchronous_ranks_are_as_slow_as_the_slowest_and_asynchronous_ones_as_the_mean():
    """The result of AMTL: strongly coupled ranks move as one body, to whose inertia each adds what its rounds cost."""
    rng = np.random.default_rng(2)
    # One direction is flat in all tasks, so that only the network as a whole can move in it.
    tasks = [Quadratic(np.diag([1.0, 0.3, 0.1, 0.02]), rng.standard_normal(4)) for _ in range(8)]
    strength, n = 5.0, 8
    minimiser, matrix = joint(GRAPHS["ring"], tasks, strength)
    start = minimiser.ravel() @ matrix @ minimiser.ravel()
    x = np.zeros((n, 4))
    reached: list[float] = []

    def record(rank, state, time=None):
        x[rank] = state.x
        gap = (x - minimiser).ravel()
        if not reached and gap @ matrix @ gap < 1e-2 * start:
            reached.append(state.view.round if time is None else time)

    run_nodes(network(GRAPHS["ring"], Laplacian(strength), tasks), 200, record=record)
    rounds = int(reached[0])
    for factor in (1.0, 10.0):
        timing = By(lambda rank, round, factor=factor: factor if rank == 2 else 1.0)
        nodes = network(GRAPHS["ring"], AMTL(strength, relaxation=1.0), tasks)
        assert compute_synchronous_times([node.view for node in nodes], rounds, timing)[-1].max() == factor * rounds
        x[:], mean = 0.0, 1 + (factor - 1) / n
        reached.clear()
        simulate_async(nodes, 10**6, timing, record=record, until=1.4 * mean * rounds)
        assert 1.0 < reached[0] / (mean * rounds) < 1.3  # the rest is that messages are a round old when they are read
