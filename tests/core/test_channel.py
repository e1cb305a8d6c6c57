"""Messages on their way: late, lost, over links that are active or not, and what a node makes of them."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.one_model.gradient_tracking import GradientTracking
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.attacks.alie import ALIE
from dmtl.attacks.dissensus import Dissensus
from dmtl.attacks.silent import Silent
from dmtl.core.channel import Channel
from dmtl.core.loop import Stop
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.node import Node
from dmtl.core.types import Attack, Outbox
from dmtl.network.conditions import Conditions, Link, parse_split
from dmtl.network.generators.lattices import Exponential
from dmtl.network.time_varying.activation import Activation
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.time_varying.matching import Matching
from dmtl.network.time_varying.one_peer_exponential import OnePeerExponential
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis, uniform
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.screens.median import Median
from tests.support.networks import GRAPHS, mixer, network, quadratics

TASKS = quadratics(8)
BEST = np.linalg.solve(sum(task.hessian for task in TASKS), sum(task.hessian @ task.b for task in TASKS))
"""minimiser of the sum of all losses"""
X0 = np.random.default_rng(4).standard_normal((8, 4))


def xs(states) -> np.ndarray:
    return np.array([state.x for state in states])


def bits(states) -> list[dict[str, bytes]]:
    return [
        {key: value.tobytes() for key, value in flatten_to_arrays(make_checkpoint(state)).items()} for state in states
    ]


def under(conditions: Conditions, algorithm, graph="ring", **more):
    ages = {"age": conditions.find_age, "reach": conditions.max_lookback, "joins": conditions.joins}
    return network(GRAPHS[graph], algorithm, TASKS, **ages, **more)


def changing(component, graph="ring"):
    return ChangingGraph(GRAPHS[graph], "metropolis", component, 3)


# one message


@settings(max_examples=30)
@given(
    ages=st.lists(st.integers(-1, 4), min_size=7, max_size=7),
    late=st.lists(st.sampled_from([-1, 0, 1]), min_size=7, max_size=7),
)
def test_each_row_has_the_message_of_its_age_or_silence(ages, late):
    """``late`` are the ages with which the transport delivers, as between two rushing attackers; -1: no message."""
    age = {"age": lambda round, source, target: ages[source - 1], "reach": 4}
    node = network(GRAPHS["star"], Diffusion(0.0), TASKS, **age)[0]
    state, box = node.start(), node.mailbox()
    for round in range(6):
        box.clear()
        box.post(Outbox((np.full(4, 1000.0 + round),)))
        for row in range(7):
            if late[row] >= 0:
                box.received[row] = 10 * round + row
        raw = box.open(np.array(late))
        before = raw.messages.copy()
        inbox, after = node.channel.receive(raw, state.channel, state.view)
        assert np.array_equal(raw.messages, before, equal_nan=True)
        assert inbox.flat[0].tolist() == [1000.0 + round] * 4
        for row, age in enumerate(ages):
            if age < 0 or age > round or late[row] < 0:
                assert inbox.age[row] == -1
                assert inbox.messages[row, 0, -1].tobytes() == make_silence_marker(np.float64).tobytes()
            else:
                assert inbox.age[row] == age + late[row]
                assert inbox.messages[row, 0].tolist() == [10.0 * (round - age) + row] * 4
        assert len(after.past) == min(round + 2, 4)
        state = node.step(state, raw)


def test_the_weight_of_a_missing_message_goes_to_the_local_vector():
    node = network(GRAPHS["star"], Diffusion(0.0), TASKS, age=lambda round, source, target: -(source in (2, 5)))[0]
    box, state = node.mailbox(), node.start()
    box.post(Outbox((np.ones(4),)))
    box.received[:] = 2.0
    inbox, _ = node.channel.receive(box.open(), state.channel, state.view)
    mix = mixer(node, state, inbox)
    own = state.view.weights[0] + state.view.weights[[2, 5]].sum()
    np.testing.assert_allclose(mix(), own + 2 * (1 - own), rtol=1e-15)
    assert mix.trust().tolist() == [1, 0, 1, 1, 0, 1, 1]


class Honest(Attack):
    """A rushing attacker that sends the honest messages."""

    rushing = True

    def __call__(self, outbox, inbox, memory, task, view):
        return outbox.copy(), ()


@pytest.mark.parametrize("component", [None, Activation(0.3)], ids=str)
@pytest.mark.parametrize("algorithm", [Laplacian(), PDMM()], ids=str)
def test_receiving_before_sending_changes_nothing_by_itself(component, algorithm):
    """The method of such a rank continues from the messages of this round, not from those of the last."""
    conditions = Conditions(2, Link(drop=0.2, age=3 * (component is None)), (parse_split("0-3|4-7@10-20", 8),))
    schedule = None if component is None else changing(component)
    runs = [run_nodes(under(conditions, algorithm, byzantine=b, schedule=schedule), 40) for b in ({}, {2: Honest()})]
    assert np.array_equal(*map(xs, runs))


# splits and late ranks


def test_a_split_network_is_two_networks_until_it_heals():
    weights, algorithm, graph = metropolis(GRAPHS["random"]), Diffusion(0.2), GRAPHS["random"]
    nodes = under(Conditions(splits=(parse_split("0,1,6,7|2-5@0-30", 8),)), algorithm, "random")
    whole = run_nodes(nodes, 30, states=[node.start(x) for node, x in zip(nodes, X0, strict=True)])
    for group in ([0, 1, 6, 7], [2, 3, 4, 5]):  # a network of one group; the weights of cut links stay with their ranks
        inner = weights[np.ix_(group, group)]
        inner[np.diag_indices(len(group))] += weights[group].sum(axis=1) - inner.sum(axis=1)
        topology = Topology(nx.relabel_nodes(graph.subgraph(group), {rank: i for i, rank in enumerate(group)}), inner)
        alone = [Node(topology.view(i), TASKS[rank], algorithm, Average()) for i, rank in enumerate(group)]
        start = [node.start(X0[rank]) for node, rank in zip(alone, group, strict=True)]
        np.testing.assert_allclose(xs(whole)[group], xs(run_nodes(alone, 30, states=start)), rtol=0, atol=1e-14)
    never = network(graph, algorithm, TASKS)
    end = xs(run_nodes(never, 400, states=[node.start(x) for node, x in zip(never, X0, strict=True)]))
    assert np.abs(xs(run_nodes(nodes, 400, states=whole)) - end).max() < 1e-10
    assert np.abs(xs(whole) - end).max() > 0.05


@pytest.mark.parametrize("algorithm", [Laplacian(), PDMM()], ids=str)
def test_before_a_rank_joins_it_keeps_its_state_and_is_silent_to_the_others(algorithm):
    nodes = under(Conditions(joins={3: 25}), algorithm, "random")
    silent = network(GRAPHS["random"], algorithm, TASKS, byzantine={3: Silent()})
    others = [rank for rank in range(8) if rank != 3]
    ours, theirs = run_nodes(nodes, 25), run_nodes(silent, 25)
    assert np.array_equal(xs(ours)[others], xs(theirs)[others])
    assert all(np.array_equal(a, b) for a, b in zip(ours[3].model, nodes[3].start().model, strict=True))
    assert ours[3].view.round == 25
    assert not np.array_equal(run_nodes(nodes, 26, states=ours)[3].x, nodes[3].start().x)


# methods on links that are active at both ends or at neither


@pytest.mark.parametrize("name", ["activation", "split", "join"])
def test_gradient_tracking_keeps_its_sum_and_reaches_the_minimiser(name):
    conditions = {"split": Conditions(splits=(parse_split("0-2,7|3-6@5-50", 8),)), "join": Conditions(joins={3: 40})}
    if name == "activation":
        nodes = network(GRAPHS["ring"], GradientTracking(0.03), TASKS, schedule=changing(Activation(0.5)))
    else:
        nodes = under(conditions[name], GradientTracking(0.03))
    states = None
    for end in (20, 60, 900):
        states = run_nodes(nodes, 900, states=states, stop=Stop(end))
        trackers, gradients = (np.sum([getattr(state.model, row) for state in states], axis=0) for row in "yg")
        np.testing.assert_allclose(trackers, gradients, rtol=0, atol=1e-12)
    assert np.abs(xs(states) - BEST).max() < 1e-6


def test_pdmm_stays_exact_where_messages_are_lost_and_other_exact_methods_do_not():
    lossy = Conditions(1, Link(drop=0.1))
    assert np.abs(xs(run_nodes(under(lossy, PDMM()), 600)) - BEST).max() < 1e-8
    for method in (GradientTracking(0.03), NetworkLasso(10.0)):
        assert np.abs(xs(run_nodes(under(lossy, method), 600)) - BEST).max() > 1e-2


def test_one_peer_gossip_has_the_exact_mean_after_three_rounds_of_eight_ranks():
    graph = Exponential(directed=True).graph(8, 0)
    topology, schedule = Topology(graph, uniform(graph)), ChangingGraph(graph, "uniform", OnePeerExponential())
    views = [topology.view(rank) for rank in range(8)]
    channels = [Channel(view, (1, 4), schedule=schedule) for view in views]
    nodes = [Node(views[r], TASKS[r], Diffusion(0.0), Average(), channel=channels[r]) for r in range(8)]
    x0 = [np.array([r, r * r, 2.0**r, -r], float) for r in range(8)]
    states = run_nodes(nodes, 3, states=[node.start(x) for node, x in zip(nodes, x0, strict=True)])
    assert np.array_equal(xs(states), np.tile(np.mean(x0, axis=0), (8, 1)))


def test_a_state_holds_all_that_a_run_needs_to_go_on_from_it():
    conditions = Conditions(5, Link(drop=0.1, age=2), (parse_split("0-3|4-7@5-15", 8),), {2: 12})
    nodes = under(conditions, Diffusion(), "random", byzantine={1: ALIE(), 6: Dissensus()})
    whole = bits(run_nodes(nodes, 20))
    for stop in (1, 7, 13):
        assert bits(run_nodes(nodes, 20, states=run_nodes(nodes, 20, stop=Stop(stop)))) == whole


@pytest.mark.parametrize("component", [Activation(0.1), Matching()], ids=str)
def test_a_screen_gets_the_rows_of_active_links_and_no_others(component):
    graph = nx.complete_graph(8)
    schedule, x = ChangingGraph(graph, "metropolis", component, 1), X0
    nodes = network(graph, Diffusion(0.0), TASKS, Median(), schedule=schedule)
    states = [node.start(row) for node, row in zip(nodes, x, strict=True)]
    counts = set()
    for round in range(20):
        states = run_nodes(nodes, 20, states=states, stop=Stop(round + 1))
        before, x = x, xs(states)
        for rank in range(8):
            active = np.insert(schedule.row(rank, round).receives, rank, False)
            counts.add(int(active.sum()))
            group = before[[rank, *np.flatnonzero(active)]]
            np.testing.assert_allclose(x[rank], np.median(group, axis=0), rtol=0, atol=1e-15)
    assert counts >= ({1} if isinstance(component, Matching) else {0, 1})
