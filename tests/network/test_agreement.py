"""The findings on consensus against what screens do: on stuck groups, under attack, and in single rounds."""

from dataclasses import replace

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core.types import Screen
from dmtl.network.guarantees import Finding, HonestGraph
from dmtl.network.robustness import compute_robustness
from dmtl.network.weights import build_adjacency_matrix, max_degree, metropolis, uniform
from dmtl.screens.average import Average
from dmtl.screens.cs_plus import CSPlus
from dmtl.screens.krum import Krum
from dmtl.screens.median import Median
from dmtl.screens.nna import NNA
from dmtl.screens.self_centred_clipping import SelfCentredClipping
from dmtl.screens.trimmed_mean import TrimmedMean
from tests.contracts.test_screen import mix

seeds = st.integers(0, 2**32 - 1)


def honest_graph(graph, b, byzantine=(), rule=metropolis):
    """The graph between ranks of which ``byzantine`` are placed, or any b neighbours of a rank may be Byzantine."""
    links, matrix = build_adjacency_matrix(graph), rule(graph)
    honest = [rank for rank in range(len(graph)) if rank not in byzantine]
    used = np.where(links, matrix, 0.0)[honest]
    return HonestGraph(
        b=b,
        placed=bool(byzantine),
        static=True,
        links=links[np.ix_(honest, honest)],
        neighbours=links[honest].sum(axis=1),
        weights=matrix[np.ix_(honest, honest)],
        heaviest=used.max(axis=1),
        even=all(np.ptp(row[row > 0]) < 1e-12 for row in used if row.any()),
    )


def two_groups(n, across):
    """Two complete graphs of n, each rank with so many links to the other one: mu_2 = 2 across."""
    graph = nx.disjoint_union(nx.complete_graph(n), nx.complete_graph(n))
    graph.add_edges_from((i, n + (i + shift) % n) for i in range(n) for shift in range(across))
    return graph


def attacked(graph, count):
    """The graph with so many Byzantine ranks more, each linked to all others, and their numbers."""
    byzantine = tuple(range(len(graph), len(graph) + count))
    full = graph.copy()
    full.add_edges_from((new, rank) for new in byzantine for rank in range(len(graph)))
    return full, byzantine


def step(screen, graph, matrix, x, byzantine, message):
    """The honest vectors after a round; ``message(rank, source)`` is what a Byzantine source sends to a rank."""
    after = x.copy()
    for rank in (rank for rank in graph if rank not in byzantine):
        near = sorted(graph[rank])
        received = [message(rank, other) if other in byzantine else x[other] for other in near]
        after[rank] = mix(screen, np.array([x[rank], *received]), matrix[rank, [rank, *near]]).value
    return after


def messages(rng, x, honest, kind):
    """Noise, the far end of the honest values, a push back, or the target's own vector: another one for each target."""
    centre = x[honest].mean(axis=0)

    def message(rank, source):
        return {
            "noise": 10.0 ** rng.uniform(-1, 6) * rng.standard_normal(x.shape[1]),
            "apart": x[honest].max(axis=0) if (x[rank] > centre).all() else x[honest].min(axis=0),
            "back": x[rank] + rng.uniform(0, 1.5) * (x[rank] - centre),
            "same": x[rank],
        }[kind]

    return message


def disagreement(x):
    return float(np.sum((x - x.mean(axis=0)) ** 2))


KINDS = ("noise", "apart", "back", "same")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("graph", "b"), [(two_groups(4, 2), 1), (nx.complete_graph(6), 2)], ids=["groups", "complete"])
def test_trimming_reaches_consensus_on_a_robust_graph_inside_the_honest_range(graph, b, kind):
    full, byzantine = attacked(graph, b)
    honest, matrix, rng = list(graph), metropolis(full), np.random.default_rng(0)
    assert honest_graph(full, b, byzantine).judge(TrimmedMean(b)).word == "guaranteed"
    x = rng.standard_normal((len(full), 1))
    low, high = x[honest].min(), x[honest].max()
    for _ in range(30):
        x = step(TrimmedMean(b), full, matrix, x, byzantine, messages(rng, x, honest, kind))
        assert low - 1e-12 <= x[honest].min() <= x[honest].max() <= high + 1e-12
    assert np.ptp(x[honest]) < 0.05 * (high - low)


def stuck_start(graph, moves):
    """A start with two groups at 0 and 1 whose members have fewer than ``moves`` outsiders, and the rest between."""
    links, n = build_adjacency_matrix(graph), len(graph)
    for code in range(3**n):
        side = np.array([code // 3**rank % 3 for rank in range(n)])  # 0, 1: the groups; 2: the rest
        groups = [np.flatnonzero(side == group) for group in (0, 1)]
        if all(len(group) for group in groups) and all(
            links[rank, side != group].sum() < moves for group in (0, 1) for rank in groups[group]
        ):
            return np.array([0.0, 1.0, 0.5])[side][:, None], np.concatenate(groups)
    return None


@pytest.mark.parametrize(
    ("graph", "screen", "moves"),
    [
        (nx.cycle_graph(7), TrimmedMean(1), 2),
        (two_groups(4, 2), TrimmedMean(2), 3),
        (two_groups(4, 1), CSPlus(1), 2),
        (two_groups(4, 3), CSPlus(2), 4),
    ],
    ids=str,
)
def test_where_consensus_is_called_impossible_two_groups_stay_apart(graph, screen, moves):
    full, byzantine = attacked(graph, screen.b)
    assert honest_graph(full, screen.b, byzantine).judge(screen).word == "impossible"
    x, standing = stuck_start(graph, moves)
    x = start = np.concatenate([x, np.zeros((screen.b, 1))])
    for _ in range(3):
        x = step(screen, full, metropolis(full), x, byzantine, lambda rank, source, x=x: x[rank])
    np.testing.assert_allclose(x[standing], start[standing], rtol=0, atol=1e-12)


@pytest.mark.parametrize(("graph", "b"), [(two_groups(4, 2), 1), (nx.complete_graph(5), 1)], ids=["groups", "complete"])
def test_where_trimming_is_guaranteed_no_two_groups_are_stuck(graph, b):
    assert honest_graph(*attacked(graph, b)[:1], b, attacked(graph, b)[1]).judge(TrimmedMean(b)).word == "guaranteed"
    assert stuck_start(graph, b + 1) is None


@pytest.mark.parametrize("kind", [CSPlus, SelfCentredClipping, NNA])
@pytest.mark.parametrize("message", KINDS)
def test_every_round_reduces_the_disagreement_where_consensus_is_guaranteed(kind, message):
    rng, guaranteed = np.random.default_rng(3), 0
    for case in range(8):
        graph = (nx.complete_graph(12), nx.complete_graph(8), two_groups(5, 5))[case % 3]
        b, rule = 1 + case % 2 * (kind is not NNA), (metropolis, max_degree)[case % 2]
        full, byzantine = attacked(graph, b)
        if honest_graph(full, b, byzantine, rule).judge(kind(b=b)).word != "guaranteed":
            continue
        guaranteed += 1
        n = len(graph)
        x = rng.standard_normal((len(full), int(rng.integers(1, 3))))
        x[:n] += rng.choice([0, 5]) * np.sign(np.arange(n) - rng.integers(1, n) + 0.5)[:, None]
        after = step(kind(b=b), full, rule(full), x, byzantine, messages(rng, x, list(graph), message))
        assert disagreement(after[:n]) < disagreement(x[:n])
    assert guaranteed >= 3


def test_both_halves_of_the_theorem_on_cs_plus_meet_in_two_groups_with_equal_weights():
    """mu_2 = 2 q for q links across: guaranteed with steps of 1 / mu_max if 4b - 2 < 2q, stuck if q <= 2b - 1."""
    for across in range(1, 7):
        links = build_adjacency_matrix(two_groups(7, across))
        laplacian = np.diag(links.sum(axis=1)) - links
        equal = links / np.linalg.eigvalsh(laplacian.astype(float))[-1]
        for b in range(1, 5):
            here = HonestGraph(b, True, True, links, np.full(14, 50), equal, equal.max(axis=1), True)
            assert here.judge(CSPlus(b)).word == ("guaranteed" if across >= 2 * b else "impossible")


@settings(max_examples=40, deadline=None)
@given(seeds, st.floats(0.2, 1.95), st.floats(0.0, 0.999))
def test_an_error_within_the_allowance_never_outweighs_the_average_whatever_the_largest_eigenvalue(
    seed, largest, share
):
    """The inequality behind the guarantees for clipping, with the error in the worst of many directions."""
    rng = np.random.default_rng(seed)
    n = int(rng.integers(2, 7))
    basis, _ = np.linalg.qr(np.column_stack([np.ones(n), rng.standard_normal((n, n - 1))]))
    mu = np.concatenate([[0.0], np.sort(rng.uniform(0.05, largest, n - 1))])
    mu[-1] = largest
    laplacian = (basis * mu) @ basis.T
    shrink = min(1.0, 2 / largest - 1)
    x = basis[:, 1:] @ rng.standard_normal(n - 1)
    if rng.random() < 0.5:
        x = basis[:, int(rng.integers(1, n))]
    size = share * shrink * np.sqrt(mu[1] * (x @ laplacian @ x))  # |e|^2 <= 2 rho B <x, Lx>, 2 rho B < mu_2 s^2
    left = x - laplacian @ x
    for direction in (*basis.T, left, laplacian @ x, rng.standard_normal(n)):
        unit = direction / max(np.linalg.norm(direction), 1e-300)
        for sign in (-1, 1):
            after = left + sign * size * unit
            assert np.linalg.norm(after - after.mean()) < np.linalg.norm(x)


@settings(max_examples=25, deadline=None)
@given(seeds, st.integers(1, 2))
def test_byzantine_ranks_at_any_places_cost_no_more_than_is_allowed_for(seed, b):
    """mu_2, with weights or without, and the robustness of the honest ranks that any b-local set leaves."""
    rng = np.random.default_rng(seed)
    graph = nx.gnp_random_graph(int(rng.integers(6, 10)), 0.8, seed=int(seed))
    links, byzantine = build_adjacency_matrix(graph), []
    for rank in rng.permutation(len(graph)):
        honest = [other for other in graph if other not in (*byzantine, rank)]
        if len(honest) > 1 and links[np.ix_(honest, [*byzantine, rank])].sum(axis=1).max() <= b:
            byzantine.append(int(rank))
    anywhere, here = honest_graph(graph, b), honest_graph(graph, b, byzantine)
    assert here.mu >= anywhere.mu - 1e-9
    assert here.allowance >= anywhere.allowance - 1e-9
    assert compute_robustness(here.links).least >= anywhere.robust.least - b


def test_nearest_neighbour_averaging_has_no_guarantee_where_ranks_have_unequal_degrees():
    graph, byzantine = attacked(nx.complete_graph(12), 1)
    assert honest_graph(graph, 1, byzantine).judge(NNA(1)).word == "guaranteed"
    graph.remove_edges_from([(0, 2), (1, 3)])  # now ranks 0 to 3 give each other larger weights
    assert honest_graph(graph, 1, byzantine).judge(NNA(1)).word == "possible"


def test_the_median_is_stuck_where_two_groups_receive_mostly_from_themselves():
    graph, rng = two_groups(6, 3), np.random.default_rng(1)
    assert honest_graph(graph, 0).judge(Median()).word == "impossible"
    x = np.repeat(rng.standard_normal((2, 3)), 6, axis=0)
    np.testing.assert_array_equal(step(Median(), graph, metropolis(graph), x, (), None), x)
    assert honest_graph(nx.complete_graph(6), 3, (3, 4, 5)).judge(Median()).word == "impossible"


def test_the_median_is_guaranteed_nowhere_because_two_groups_may_swap_and_attacks_may_divide():
    groups = nx.complete_bipartite_graph(3, 3)
    assert honest_graph(groups, 0).judge(Median()).word == "possible"
    x = np.array([[0.0]] * 3 + [[1.0]] * 3)
    np.testing.assert_array_equal(step(Median(), groups, metropolis(groups), x, (), None), 1 - x)
    full, byzantine = attacked(nx.complete_graph(4), 1)
    x = np.array([[0.0], [1.0], [2.0], [3.0], [0.0]])
    for _ in range(3):
        x = step(Median(), full, metropolis(full), x, byzantine, lambda rank, _: [-9.0] if rank < 2 else [9.0])
        assert x[:4, 0].tolist() == [1.0, 1.0, 2.0, 2.0]


def test_too_few_neighbours_ranks_and_paths_are_reasons():
    ring = honest_graph(nx.cycle_graph(9), 1)
    assert ring.judge(TrimmedMean(1)) == Finding("impossible", "needs 3 neighbours, and some honest rank has 2")
    assert ring.hopeless().startswith("connectivity 2 <= 2b = 2")
    assert ring.judge(Median()).why == ring.hopeless()
    assert honest_graph(nx.complete_graph(6), 2).hopeless().startswith("6 ranks <= 3b = 6")
    assert honest_graph(nx.complete_graph(7), 2).hopeless() == ""
    assert honest_graph(nx.cycle_graph(9), 0).hopeless() == ""
    assert (
        honest_graph(nx.cycle_graph(8), 1, (0, 4)).hopeless()
        == "some honest ranks never receive anything of each other"
    )
    assert honest_graph(nx.empty_graph(1), 3).judge(TrimmedMean(3)).word == "guaranteed"


def test_without_byzantine_ranks_averages_reach_consensus_on_a_connected_graph():
    for graph in (nx.path_graph(5), nx.star_graph(30), nx.petersen_graph()):
        for screen in (Average(), CSPlus(0), NNA(0), TrimmedMean(0)):
            assert honest_graph(graph, 0).judge(screen).word == "guaranteed"
    assert honest_graph(nx.path_graph(3), 1, (1,)).judge(Average()).word == "impossible"


def test_where_they_are_not_placed_the_ranks_with_the_most_receivers_are_tried_as_the_byzantine_ones():
    full, _ = attacked(two_groups(4, 2), 1)  # without rank 8 each group has 2 links to the other
    here = honest_graph(full, 2)
    assert (here.robust.least, here.central.robust.least) == (3, 2)
    assert len(here.central.links) == 7
    assert TrimmedMean(2).agreement(here).word == "possible"
    assert here.judge(TrimmedMean(2)).word == "impossible"
    assert "2 ranks" in here.judge(TrimmedMean(2)).why
    assert here.judge(Krum(2)).word == "impossible"
    assert honest_graph(full, 1, (8,)).central is None
    assert honest_graph(full, 0).central is None


def test_links_that_do_not_always_work_guarantee_nothing():
    here = replace(honest_graph(nx.complete_graph(12), 1), static=False)
    for screen in (TrimmedMean(1), CSPlus(1)):
        verdict = here.judge(screen)
        assert verdict.word == "possible"
        assert "if all these links worked at once" in verdict.why
    assert replace(honest_graph(nx.cycle_graph(9), 1), static=False).judge(Median()).word == "impossible"


def test_asymmetric_weights_prove_nothing_for_cs_plus():
    graph = nx.complete_graph(12)
    graph.remove_edge(0, 1)
    assert honest_graph(graph, 1, rule=metropolis).judge(CSPlus(1)).word == "guaranteed"
    assert honest_graph(graph, 1, rule=uniform).judge(CSPlus(1)).word == "possible"


def test_a_screen_may_have_a_theorem_of_its_own_or_none():
    class Sure(Screen):
        def agreement(self, graph):
            return Finding("guaranteed", f"for b = {graph.b}")

        def __call__(self, rows, weights, memory, task, view):
            raise NotImplementedError

    class Unsure(Sure):
        agreement = Screen.agreement

    here = honest_graph(nx.complete_graph(9), 2)
    assert here.judge(Sure()) == ("guaranteed", "for b = 2")
    assert here.judge(Unsure()) is None
