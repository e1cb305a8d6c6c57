"""The time-varying graphs one by one: their distributions, oracles, and refusals."""

from __future__ import annotations

import math
from itertools import combinations

import networkx as nx
import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dmtl.api.simulate import simulate
from dmtl.core.errors import ConfigError
from dmtl.core.random import NETWORK, Purpose, make_rng
from dmtl.network.generators.changing import BaseK
from dmtl.network.generators.lattices import Complete, Exponential, Path, Ring
from dmtl.network.time_varying.activation import Activation
from dmtl.network.time_varying.base_k import build_round_sequence
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.time_varying.file import File
from dmtl.network.time_varying.matching import Matching
from dmtl.network.time_varying.one_peer_exponential import OnePeerExponential
from dmtl.planner.plan import plan
from dmtl.settings.config import parse_config
from dmtl.settings.registry import find_component
from dmtl.settings.specs import describe_as_spec
from tests.support.changing_graphs import links_of
from tests.support.networks import quadratics


def hoeffding(draws, doubt=1e-9):
    """The error of the mean of so many independent draws from [0, 1], exceeded with probability ``doubt``."""
    return math.sqrt(math.log(2 / doubt) / (2 * draws))


# activation


def test_links_are_active_with_probability_p_independently_of_links_and_rounds():
    links, p, rounds = links_of(Ring().graph(20, 0)), 0.3, 2000
    masks = np.array([Activation(p).active(links, 20, round, 1) for round in range(rounds)])
    np.testing.assert_allclose(masks.mean(axis=0), p, rtol=0, atol=hoeffding(rounds))
    assert abs(masks.mean() - p) < hoeffding(masks.size)
    two_links, two_rounds = masks & np.roll(masks, 1, axis=1), masks[::2] & masks[1::2]
    np.testing.assert_allclose(two_links.mean(axis=0), p * p, rtol=0, atol=hoeffding(rounds))
    np.testing.assert_allclose(two_rounds.mean(axis=0), p * p, rtol=0, atol=hoeffding(rounds / 2))
    assert Activation(1.0).active(links, 20, 0, 1).all()


@pytest.mark.parametrize("p", [0.0, 1.1, math.nan])
def test_a_probability_of_activation_is_above_0_and_at_most_1(p):
    with pytest.raises(ConfigError, match=rf"'activation' has p={p}"):
        Activation(p)


# matching


@st.composite
def graphs(draw):
    n = draw(st.integers(1, 12))
    ends = st.integers(0, n - 1)
    graph = nx.empty_graph(n, nx.DiGraph if draw(st.booleans()) else nx.Graph)
    graph.add_edges_from((u, v) for u, v in draw(st.lists(st.tuples(ends, ends), max_size=40)) if u != v)
    return graph


def check_matching(graph, round, seed):
    """Compare with the greedy matching, one link after the other."""
    links = links_of(graph)
    active = Matching().active(links, len(graph), round, seed)
    busy, expected = set(), np.zeros(len(links), bool)
    for number in np.argsort(make_rng(seed, Purpose.GRAPH, NETWORK, round).permutation(len(links))):
        if busy.isdisjoint(links[number].tolist()):
            busy.update(links[number].tolist())
            expected[number] = True
    np.testing.assert_array_equal(active, expected)


@given(graphs(), st.integers(0, 5), st.integers(0, 100))
def test_a_matching_is_the_greedy_one_for_a_random_order(graph, round, seed):
    check_matching(graph, round, seed)


def test_a_large_matching_is_the_greedy_one():
    check_matching(nx.gnm_random_graph(300, 1500, seed=0), 4, 1)


def test_all_orders_of_links_are_equally_likely():
    links = links_of(Path().graph(4, 0))  # the middle link is alone if it comes first
    masks = [tuple(Matching().active(links, 4, round, 3).tolist()) for round in range(2000)]
    assert set(masks) == {(True, False, True), (False, True, False)}
    assert masks.count((False, True, False)) / 2000 == pytest.approx(1 / 3, abs=hoeffding(2000))


# one-peer exponential


@pytest.mark.parametrize("ranks", [2, 6, 13])
@pytest.mark.parametrize("complete", [False, True])
def test_every_rank_sends_one_message_and_receives_one(ranks, complete):
    graph = Complete().graph(ranks, 0).to_directed() if complete else Exponential(directed=True).graph(ranks, 0)
    links, tau = links_of(graph), math.ceil(math.log2(ranks))
    for round in range(2 * tau + 1):
        active = links[OnePeerExponential().active(links, ranks, round, 0)]
        assert active.tolist() == [[i, (i + 2 ** (round % tau)) % ranks] for i in range(ranks)]


def test_a_base_graph_that_lacks_a_link_of_any_round_is_refused_in_round_0():
    graph = Exponential(directed=True).graph(8, 0)
    graph.remove_edge(5, 1)
    for wrong, hop in ((Exponential().graph(8, 0), 1), (graph, 4)):
        with pytest.raises(ConfigError, match=rf"i to i \+ {hop} mod 8.*exponential:directed=true"):
            OnePeerExponential().active(links_of(wrong), 8, 0, 0)


# base-(k + 1) graphs


@pytest.mark.parametrize("k", [1, 2, 3])
def test_the_rounds_of_a_base_k_graph_multiply_to_the_exact_average(k):
    for n in range(2, 41):
        graph = BaseK(k).graph(n, 0)
        ways, product, rounds = (
            ChangingGraph(graph, "metropolis", BaseK(k).time_varying),
            np.eye(n),
            len(build_round_sequence(n, k)),
        )
        assert rounds <= 2 * math.log(n, k + 1) + 2
        for round in range(rounds, 2 * rounds):  # the second time, so that they are seen to begin again
            matrix = ways.matrix(round)
            np.testing.assert_array_equal(matrix, matrix.T)
            np.testing.assert_allclose(matrix.sum(axis=0), 1, rtol=0, atol=1e-15)
            assert (matrix > 0).sum(axis=1).max() <= 1 + k
            product = matrix @ product
        np.testing.assert_allclose(product, 1 / n, rtol=0, atol=1e-15)


def test_a_base_k_graph_needs_its_links_and_has_weights_of_its_own():
    with pytest.raises(ConfigError, match="--topology base-k"):
        ChangingGraph(Ring().graph(9, 0), "metropolis", BaseK().time_varying)
    with pytest.raises(ConfigError, match=r"weights of its own.*got 'uniform'"):
        ChangingGraph(BaseK().graph(9, 0), "uniform", BaseK().time_varying)


# epidemics


@pytest.mark.parametrize(("name", "end"), [("epidemic", 0), ("pull", 1)])
def test_each_rank_draws_s_others_in_each_round_all_sets_being_equally_likely(name, end):
    topology, n, rounds = find_component("topology", name)(s=2), 5, 2000
    links = links_of(topology.graph(n, 0))
    masks = np.array([topology.time_varying.active(links, n, round, 1) for round in range(rounds)])
    assert all((np.bincount(links[mask, end], minlength=n) == 2).all() for mask in masks)
    mine = masks[:, links[:, end] == 3]
    pairs = [(mine[:, one] & mine[:, other]).mean() for one, other in combinations(range(n - 1), 2)]
    np.testing.assert_allclose(pairs, 1 / 6, rtol=0, atol=hoeffding(rounds))
    both = (masks[:, links[:, end] == 0][:, 0] & mine[:, 0]).mean()
    assert both == pytest.approx(1 / 4, abs=hoeffding(rounds))  # independent of another rank's draw
    with pytest.raises(ConfigError, match=f"links with a direction.*--topology {name}"):
        topology.time_varying.active(SQUARE, 4, 0, 0)


@pytest.mark.parametrize("name", ["base-k", "epidemic", "pull"])
def test_a_graph_that_changes_by_itself_needs_nothing_but_its_name(name):
    planned = plan(parse_config({"topology": name, "ranks": 6, "rounds": 10}))
    again = plan(planned.config)
    given = find_component("topology", name)().time_varying
    assert planned.config.time_varying == describe_as_spec("time-varying", given) == again.config.time_varying
    graph, tasks = find_component("topology", name)().graph(6, 0), quadratics(6)
    by_name = simulate(name, tasks, "diffusion", rounds=10).models
    in_parts = simulate(graph, tasks, "diffusion", rounds=10, time_varying=given).models
    assert by_name.tobytes() == in_parts.tobytes()


# file

SQUARE = links_of(Ring().graph(4, 0))
"""0-1, 0-3, 1-2, 2-3"""


def schedule(folder, text, name="schedule.txt", **settings):
    (folder / name).write_text(text, "utf-8")
    return File(str(folder / name), **settings)


def active(component, round, links=SQUARE, ranks=4):
    return [tuple(link) for link in links[component.active(links, ranks, round, 0)].tolist()]


def test_a_schedule_is_followed_in_any_order_of_lines_and_ends_and_repeats(tmp_path):
    text = "# contacts\n3: 3-0\n\n0: 1-0 2-3 0-1  # a repeated link counts once\n 1 :\n"
    expected = [[(0, 1), (2, 3)], [], [], [(0, 3)]]
    assert [active(schedule(tmp_path, text), round) for round in range(8)] == 2 * expected
    once = schedule(tmp_path, text, repeat=False)
    assert [active(once, round) for round in range(8)] == expected + [[]] * 4
    json = schedule(tmp_path, "[[[0, 1], [2, 3]], [], [], [[3, 0]]]", "schedule.json")
    assert [active(json, round) for round in range(8)] == 2 * expected
    assert active(schedule(tmp_path, "0:\n1:"), 1) == []


def test_links_of_a_directed_graph_have_a_direction(tmp_path):
    links = links_of(nx.DiGraph([(0, 1), (1, 0), (1, 2), (2, 0)]))
    component = schedule(tmp_path, "0: 1-0\n1: 0-1 2-0")
    assert [active(component, round, links, 3) for round in (0, 1)] == [[(1, 0)], [(0, 1), (2, 0)]]
    with pytest.raises(ConfigError, match=r"lines 1 \(0-2\)"):
        active(schedule(tmp_path, "0: 0-2"), 0, links, 3)


def test_every_malformed_line_is_named_with_its_number(tmp_path):
    text = "0: 0-1\n0 0-1\n1: 0-1-2\n2: 0-1 a-b\n-1: 0-1\n0: 1-2\n3: 0 - 1\n4: 1-2\n: 0-1\n5: 0-1,1-2\n6: 9999999999-1"
    with pytest.raises(ConfigError) as caught:
        active(schedule(tmp_path, text), 0)
    listed = [f"{line} (not understood)" for line in (2, 3, 4, 5)] + ["6 (round 0 again)"]
    listed += [f"{line} (not understood)" for line in (7, 9, 10)]
    assert ", ".join(listed) + " and 1 more" in str(caught.value)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        # 0-6 has the number of 1-2 if ranks are not checked: 0 * 4 + 6 = 1 * 4 + 2
        ("0: 0-1\n1: 0-2\n\n2: 1-1 1-2\n3: 0-6\n4: 2-3", r"lines 2 \(0-2\), 4 \(1-1\), 5 \(0-6\)"),
        ("[[[0, 1]], [[0, 2]]]", r"rounds 1 \(0-2\)"),
        ("[[[0, 1]], [[1]]]", r"\$\[1\]\[0\]"),
        ('[[[0, "1"]]]', r"\$\[0\]\[0\]\[1\]"),
        ("[[[0, -1]]]", r"\$\[0\]\[0\]\[1\]"),
        ("[[[0, 1]]", "truncated"),
        ("[]", "no rounds"),
        ("# nothing\n\n", "no rounds"),
    ],
)
def test_what_is_wrong_with_a_schedule_is_named_with_its_place(tmp_path, text, message):
    with pytest.raises(ConfigError, match=message):
        active(schedule(tmp_path, text, "schedule.json" if text[0] == "[" else "schedule.txt"), 0)


def test_a_schedule_that_is_no_text_file_is_refused(tmp_path):
    (tmp_path / "bytes.txt").write_bytes(b"\xfe\x80")
    for path in (tmp_path / "none.txt", tmp_path, tmp_path / "bytes.txt"):
        with pytest.raises(ConfigError, match=r"cannot be read|is not in UTF-8"):
            active(File(str(path)), 0)
