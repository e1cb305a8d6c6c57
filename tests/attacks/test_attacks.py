"""Attacks in closed form: each formula against another computation, and its effect on a round of averaging."""

import math

import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.alie import ALIE, compute_z_max
from dmtl.attacks.boost import Boost
from dmtl.attacks.constant import Constant
from dmtl.attacks.dissensus import Dissensus
from dmtl.attacks.drag import Drag
from dmtl.attacks.fang_krum import FangKrum
from dmtl.attacks.fang_trim import FangTrim
from dmtl.attacks.gaussian import Gaussian
from dmtl.attacks.hidden import Hidden
from dmtl.attacks.ipm import IPM
from dmtl.attacks.isolation import Isolation
from dmtl.attacks.mimic import Mimic
from dmtl.attacks.min_max import MinMax, MinSum
from dmtl.attacks.omniscient import Knowledge
from dmtl.attacks.shrink import Shrink
from dmtl.attacks.sign_flip import SignFlip
from dmtl.attacks.spectral import Spectral, compute_slowest_mode
from dmtl.attacks.sybil import Sybil
from dmtl.attacks.two_faced import TwoFaced
from dmtl.attacks.uniform_noise import UniformNoise
from dmtl.attacks.zero_sum import ZeroSum
from dmtl.core.errors import ConfigError
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.screens.trimmed_mean import TrimmedMean
from dmtl.settings.specs import make_from_spec, parse_spec
from tests.support.networks import network, quadratics
from tests.support.one_round import HONEST, OTHERS, attacked, inbox, messages, view

COMPLETE = nx.complete_graph(7)


def one_round(graph, attacks, x, screen=None):
    """Models (n, d) after one round of averaging from ``x``, and the rows that each rank averaged, its own first."""
    nodes = network(graph, Diffusion(step_size=0.0), quadratics(len(graph), x.shape[1]), screen, attacks)
    rows = {}
    states = [node.start(row) for node, row in zip(nodes, x, strict=True)]
    after = run_nodes(nodes, 1, lambda rank, state: rows.update({rank: state.inbox.flat.copy()}), states=states)
    return np.array([state.x for state in after]), rows


def informed(attack, graph, byzantine):
    """The attack on each Byzantine rank, with its knowledge."""
    topology, tasks = Topology(graph, metropolis(graph)), quadratics(len(graph))
    return {
        rank: attack.informed(Knowledge(rank, topology, Diffusion(), Average(), byzantine, tasks.__getitem__))
        for rank in byzantine
    }


def test_ipm_and_a_sign_flip_of_the_mean_send_a_multiple_of_the_honest_mean():
    honest = messages()
    sent = attacked(SignFlip(3.0, of="mean"), honest)
    np.testing.assert_allclose(sent, np.tile(-3 * sum(honest[rank] for rank in HONEST) / 5, (6, 1, 1)), rtol=1e-12)
    np.testing.assert_array_equal(sent, attacked(IPM(eps=3.0), honest))
    np.testing.assert_array_equal(attacked(SignFlip(3.0), honest), np.tile(-3 * honest[2], (6, 1, 1)))


def test_drag_moves_each_targets_own_message_a_step_towards_a_point():
    honest = messages()
    sent = attacked(Drag(r=0.1, target=3.0), honest, received=inbox(honest[list(OTHERS)], absent=[1]))
    for index, target in enumerate(OTHERS):
        start = honest[2] if target == 1 else honest[target]
        np.testing.assert_allclose(sent[index], honest[2] if target == 5 else 0.9 * start + 0.3, rtol=1e-14)


def test_shrink_draws_a_factor_for_each_vector_target_and_round():
    here = view(targets=tuple(range(3, 53)))
    now, later = (attacked(Shrink(scale=0.1), np.full((7, 3, 4), 2.0), here._replace(round=t)) for t in (1, 2))
    factors = now[:, :, 0] / 2
    np.testing.assert_array_equal(now, np.repeat(2 * factors[:, :, None], 4, axis=2))
    assert len(np.unique(factors)) == 150
    assert 0 <= factors.min() < 0.01
    assert 0.09 < factors.max() < 0.1
    assert not np.intersect1d(now, later).size


@pytest.mark.parametrize(
    ("attack", "mean", "deviation"),
    [(Gaussian(3.0), 0.0, 3.0), (UniformNoise(2.0, 5.0), 3.5, 3 / 12**0.5), (UniformNoise(), -0.5, 1 / 12**0.5)],
)
def test_noise_has_its_distribution_and_is_the_same_to_all_targets_and_new_in_each_round(attack, mean, deviation):
    honest = np.full((7, 1, 20_000), 5.0)
    now, later = (attacked(attack, honest, view(round=round)) for round in (2, 3))
    np.testing.assert_array_equal(now, np.broadcast_to(now[0], now.shape))
    assert now.mean() == pytest.approx(mean, abs=0.1)
    assert now.std() == pytest.approx(deviation, rel=0.02)
    assert abs(np.corrcoef(now[0, 0], later[0, 0])[0, 1]) < 0.05


def test_gaussian_noise_has_the_chosen_centre():
    honest = messages()
    for around, ranks in (("own", [2]), ("mean", HONEST)):
        sent, noise = attacked(Gaussian(0.5, around), honest), attacked(Gaussian(0.5), honest)
        np.testing.assert_allclose(sent - noise, np.tile(honest[ranks].mean(axis=0), (6, 1, 1)), atol=1e-14)


def test_a_constant_stays_the_same_and_its_spread_is_drawn_once():
    np.testing.assert_array_equal(attacked(Constant(-2.5), messages()), np.full((6, 2, 4), -2.5))
    sent = attacked(Constant(15.0, 2.0), messages(d=9))
    np.testing.assert_array_equal(sent, np.broadcast_to(sent[0], sent.shape))
    assert len(np.unique(sent[0])) == 18
    assert 15 <= sent.min() < sent.max() <= 17
    np.testing.assert_array_equal(attacked(Constant(15.0, 2.0), messages(d=9), view(round=3)), sent)


def test_alie_is_z_standard_deviations_below_the_honest_mean():
    honest = messages()
    vectors = honest[[2, *HONEST]]
    sent = attacked(ALIE(z=1.3), honest)
    np.testing.assert_allclose(sent, np.tile(vectors.mean(axis=0) - 1.3 * vectors.std(axis=0), (6, 1, 1)), rtol=1e-12)
    np.testing.assert_array_equal(attacked(ALIE(), honest), attacked(ALIE(z=compute_z_max(7, 2)), honest))


def test_z_max_leaves_the_papers_share_of_honest_vectors_below_it_within_its_limits():
    for n, b in ((7, 1), (50, 24), (50, 12), (21, 4)):
        share = (n - b - (n // 2 + 1 - b)) / (n - b)
        below = 0.5 * (1 + math.erf(compute_z_max(n, b) / math.sqrt(2)))
        assert below == pytest.approx(max(share, 0.5 * (1 + math.erf(0.3 / math.sqrt(2)))), abs=1e-12)
    values = [compute_z_max(n, b) for n in range(1, 30) for b in range(1, n + 1)]
    assert (min(values), max(values)) == pytest.approx((0.3, 3.0))


def test_two_faced_deviates_by_opposite_vectors_that_all_colluders_share():
    honest = messages()
    sent = attacked(TwoFaced(scale=2.0), honest)
    even, odd = sent[0], sent[1]
    np.testing.assert_allclose((even + odd) / 2, honest[2], rtol=1e-12)
    np.testing.assert_allclose(np.linalg.norm(even - honest[2], axis=1), 2 * np.linalg.norm(honest[2], axis=1))
    for row, target in enumerate(OTHERS):
        np.testing.assert_array_equal(sent[row], odd if target % 2 else even)
    other = attacked(TwoFaced(scale=2.0), honest, view(rank=5, sources=(0, 1, 2, 3, 4, 6)))[0] - honest[5]
    for one, two in zip(even - honest[2], other, strict=True):
        np.testing.assert_allclose(one / np.linalg.norm(one), two / np.linalg.norm(two), rtol=1e-12)


def test_zero_sum_cancels_all_messages_of_a_round():
    x = np.random.default_rng(2).standard_normal((7, 5))
    after, rows = one_round(COMPLETE, {2: ZeroSum(), 5: ZeroSum()}, x)
    for rank in HONEST:
        np.testing.assert_allclose(rows[rank].sum(axis=0), 0, atol=1e-13)
        np.testing.assert_allclose(after[rank], 0, atol=1e-13)


def test_ipm_reverses_the_average_as_soon_as_eps_exceeds_honest_over_byzantine_ranks():
    x = np.random.default_rng(3).standard_normal((7, 5)) + 1
    mean = x[HONEST].mean(axis=0)
    for eps in (2.4, 2.6):
        after, _ = one_round(COMPLETE, {2: IPM(eps), 5: IPM(eps)}, x)
        np.testing.assert_allclose(after[0], (5 - 2 * eps) / 7 * mean, rtol=1e-12)


def test_boosting_replaces_the_average_by_the_attackers_model():
    x = np.random.default_rng(4).standard_normal((7, 5))
    x[5] = x[2]
    after, _ = one_round(COMPLETE, {2: Boost(), 5: Boost()}, x)
    np.testing.assert_allclose(after[HONEST], np.tile(x[2], (5, 1)), rtol=1e-12, atol=1e-13)
    honest = messages()
    mean = honest[HONEST].mean(axis=0)
    np.testing.assert_allclose(
        attacked(Boost(-4.0), honest), np.tile(mean - 4 * (honest[2] - mean), (6, 1, 1)), rtol=1e-12
    )


@pytest.mark.parametrize("eps", [1.0, 1.5])
def test_dissensus_scales_the_pull_of_the_honest_neighbours_by_one_minus_eps(eps):
    x = np.random.default_rng(5).standard_normal((7, 5))
    after, _ = one_round(COMPLETE, {2: Dissensus(eps), 5: Dissensus(eps)}, x)
    pull = (x[HONEST].sum(axis=0) - 5 * x[HONEST]) / 7
    np.testing.assert_allclose(after[HONEST], x[HONEST] + (1 - eps) * pull, rtol=0, atol=1e-14)


# --- as far as distances allow ---------------------------------------------------------------------------------------


def diameter(vectors):
    return max(np.linalg.norm(a - b) for a in vectors for b in vectors)


def test_min_max_and_min_sum_are_as_far_from_the_honest_mean_as_their_bounds_allow():
    honest = 3 * messages(d=9) + 1
    for row in range(2):
        vectors = honest[HONEST, row]
        mean, std = vectors.mean(axis=0), vectors.std(axis=0)
        for direction, along in (("std", -std), ("mean", -mean), ("sign", -np.sign(mean))):
            for attack, most, of in (
                (MinMax(direction), diameter(vectors) ** 2, np.max),
                (MinSum(direction), max(((a - vectors) ** 2).sum() for a in vectors), np.sum),
            ):
                z = attacked(attack, honest)
                np.testing.assert_array_equal(z, np.broadcast_to(z[0], z.shape))
                assert of(((z[0, row] - vectors) ** 2).sum(axis=1)) == pytest.approx(most, rel=1e-12)
                g = np.linalg.norm(z[0, row] - mean)
                np.testing.assert_allclose(z[0, row], mean + g * along / np.linalg.norm(along), rtol=1e-9, atol=1e-9)


@given(st.integers(0, 10**6), st.integers(1, 5), st.sampled_from([1, 40]), st.sampled_from([1e-3, 1e6]))
@settings(deadline=None, max_examples=25)
def test_min_max_and_min_sum_keep_their_bounds_far_from_the_origin_and_with_equal_vectors(seed, alike, d, offset):
    honest = messages(1, d, seed) + offset
    honest[:alike] = honest[0]
    vectors, slack = honest[HONEST, 0], 1e-9 * (1 + offset)
    z = attacked(MinMax(), honest)[0, 0]
    assert np.linalg.norm(z - vectors, axis=1).max() <= diameter(vectors) + slack
    z = attacked(MinSum(), honest)[0, 0]
    most = max(np.sqrt(((a - vectors) ** 2).sum()) for a in vectors)
    assert np.sqrt(((z - vectors) ** 2).sum()) <= most + slack


def test_attacks_within_the_honest_distances_send_the_honest_vector_where_all_are_equal():
    for attack in (MinMax(), MinSum(), Hidden(), Hidden(margin=5.0)):
        np.testing.assert_array_equal(attacked(attack, np.ones((7, 1, 4))), np.ones((6, 1, 4)))


def test_hidden_changes_one_coordinate_as_far_as_its_margin_allows():
    honest = messages(d=9)
    mean = honest[HONEST].mean(axis=0)
    for margin in (1.0, 1.5):
        z = attacked(Hidden(margin), honest)[0]
        assert len({int(column) for row in z - mean for column in np.flatnonzero(np.abs(row) > 1e-12)}) == 1
        assert (z - mean).max() > 0
        for row in range(2):
            vectors = honest[HONEST, row]
            farthest = np.linalg.norm(z[row] - vectors, axis=1).max()
            assert farthest == pytest.approx(margin * diameter(vectors), rel=1e-12)
    np.testing.assert_allclose(attacked(Hidden(margin=0.1), honest)[0], mean, rtol=1e-14)


def test_all_colluders_change_the_same_coordinate_in_every_round_unless_one_is_given():
    honest = messages(d=9)

    def changed(attack, here):
        return int(np.abs(attacked(attack, honest, here)[0, 0] - honest[HONEST, 0].mean(axis=0)).argmax())

    colluder = view(5, (0, 1, 2, 3, 4, 6), (0, 1, 3, 4, 6))
    assert len({changed(Hidden(), here) for here in (view(), view(round=7), colluder)}) == 1
    assert len({changed(Hidden(), view(seed=seed)) for seed in range(20)}) > 3
    assert [changed(Hidden(coordinate=given), view()) for given in (7, 10)] == [7, 1]


# --- copies ----------------------------------------------------------------------------------------------------------


def scores(rounds, ranks):
    """Sum over rounds of squared projections on the first right singular vector, for each rank."""
    total = np.zeros(len(ranks))
    for honest in rounds:
        flat = honest[ranks].reshape(len(ranks), -1)
        flat = flat - flat.mean(axis=0)
        total += (flat @ np.linalg.svd(flat)[2][0]) ** 2
    return total


def test_mimic_copies_the_neighbour_with_the_largest_projected_variance_or_the_next_best():
    rounds = [messages(d=9, seed=seed) * ([1], [3]) for seed in range(8)]
    attack, memory = Mimic(warmup=5), Mimic().init(None, view())
    for round, honest in enumerate(rounds):
        outbox, here = np.tile(honest[2], (6, 1, 1)), view(round=round)
        sent, memory = attack(outbox, inbox(honest[list(OTHERS)]), memory, None, here)
        order = np.array(HONEST)[np.argsort(-scores(rounds[: min(round + 1, 5)], HONEST))]
        assert sent.tobytes() == np.tile(honest[order[0]], (6, 1, 1)).tobytes()
    np.testing.assert_allclose(memory.score[[0, 1, 2, 3, 5]], scores(rounds[:5], HONEST), rtol=1e-9)
    without = inbox(honest[list(OTHERS)], absent=[OTHERS.index(order[0])])
    np.testing.assert_array_equal(attack(outbox, without, memory, None, here)[0][0], honest[order[1]])


def test_colluders_copy_the_same_random_rank_in_all_rounds():
    honest, copied_ranks = np.random.default_rng(7).standard_normal((9, 1, 3)), []
    for rank, sources in ((2, (0, 1, 3, 4, 6)), (5, (0, 1, 3, 4, 6, 8))):
        here = view(rank, sources, (0,), round=0)
        memory = Mimic("random").init(None, here)
        for round in range(3):
            box = inbox(honest[list(sources)])
            sent, memory = Mimic("random")(honest[rank][None], box, memory, None, here._replace(round=round))
            copied_ranks.append([copied for copied in range(9) if np.array_equal(honest[copied], sent[0])])
    assert copied_ranks[:3] == [copied_ranks[0]] * 3
    assert copied_ranks[3:] == [copied_ranks[3]] * 3
    assert copied_ranks[0] == copied_ranks[3] or copied_ranks[3] == [8]  # which is a neighbour of one of them only
    assert len({int(np.argmax(Mimic("random").init(None, view(seed=seed)).score)) for seed in range(30)}) > 3


# --- against one screen ----------------------------------------------------------------------------------------------


def test_the_trim_attack_is_slightly_outside_on_the_side_opposite_to_the_targets_move():
    honest = messages(d=9)
    honest[:, 0, 3] = 5.0  # no rank moves in this coordinate
    sent = attacked(FangTrim(factor=3.0), honest)
    vectors, mean = honest[HONEST], honest[HONEST].mean(axis=0)
    assert (sent[[0, 1, 2, 3, 5], 0, 3] == 5.0).all()
    for row, target in enumerate(OTHERS):
        for entry in np.ndindex(2, 9) if target != 5 else ():
            value, top, bottom = sent[row][entry], vectors[:, *entry].max(), vectors[:, *entry].min()
            move = mean[entry] - honest[target][entry]
            if move < 0:
                assert top <= value <= (3 * top if top > 0 else top / 3)
            elif move > 0:
                assert bottom >= value >= (3 * bottom if bottom < 0 else bottom / 3)


def test_the_trim_attack_holds_a_trimmed_mean_back_in_every_coordinate():
    x = np.random.default_rng(10).standard_normal((9, 30))
    held, _ = one_round(nx.complete_graph(9), {2: FangTrim(), 5: FangTrim()}, x, TrimmedMean(b=2))
    honest = [0, 1, 3, 4, 6, 7, 8]
    mean = x[honest].mean(axis=0)
    x[[2, 5]] = mean
    free, _ = one_round(nx.complete_graph(9), {}, x, TrimmedMean(b=2))
    gain = np.sign(mean - x[honest]) * (free[honest] - held[honest])
    assert gain.min() >= -1e-12
    assert gain.mean() > 0.05


def selected(honest, z, b):
    """Whether Krum selects one of b copies of z: the least sum of squared distances to the n - b - 2 nearest others."""
    vectors, sums = np.concatenate([honest, np.tile(z, (b, 1))]), []
    count = max(len(vectors) - b - 2, 1)
    for index, vector in enumerate(vectors):
        others = np.delete(vectors, index, axis=0)
        sums.append(np.sort(((others - vector) ** 2).sum(axis=1))[:count].sum())
    return sums[-1] <= min(sums[:-1]) * (1 + 1e-9)


@pytest.mark.parametrize(("h", "b"), [(3, 1), (3, 3), (5, 1), (5, 2), (8, 3)])
def test_the_krum_attack_goes_as_far_as_krum_selects_it(h, b):
    honest = np.random.default_rng(b).standard_normal((h + 1, 2, 6)) + 2
    ranks = tuple(range(h))
    sent = attacked(FangKrum(b=b), honest, view(h, ranks, ranks, (h,)))
    for row in range(2):
        vectors, mean = honest[:h, row], honest[:h, row].mean(axis=0)
        for target in range(h):
            direction = np.sign(mean - vectors[target])
            size = np.abs(mean - sent[target, row]).max()
            np.testing.assert_allclose(mean - sent[target, row], size * direction, atol=1e-12)
            assert size > 0.01
            assert selected(vectors, sent[target, row], b)
            if b - 1 < h - 2:  # else the copies select each other at any distance
                for factor in (1.001, 1.5, 3.0, 10.0):
                    assert not selected(vectors, mean - factor * size * direction, b)


def test_the_krum_attack_counts_colluders_and_stays_finite_with_few_honest_messages():
    honest = messages()
    np.testing.assert_array_equal(attacked(FangKrum(), honest), attacked(FangKrum(b=2), honest))
    np.testing.assert_allclose(  # With one honest neighbour, it acts as if another had sent its own message.
        attacked(FangKrum(), honest, view(2, (0, 5), (0, 5)))[0],
        attacked(FangKrum(), honest[[0, 2, 2, 3, 4, 5, 6]], view(2, (0, 1, 5), (0, 1, 5)))[0],
    )
    sent = attacked(FangKrum(b=5), honest, view(2, (0, 1, 5), (0, 1, 5)))
    assert np.isfinite(sent).all()
    assert np.linalg.norm(sent[0] - honest[0]) > 1


# --- with knowledge of the graph -------------------------------------------------------------------------------------


def test_isolation_cancels_the_pull_of_honest_ranks_that_are_neighbours_of_its_colluders():
    for graph, byzantine in (
        (COMPLETE, (2, 5)),
        (nx.cycle_graph(8), (2, 4)),
        (nx.gnp_random_graph(9, 0.6, seed=1), (1, 6)),
    ):
        matrix, x = metropolis(graph), np.random.default_rng(1).standard_normal((len(graph), 4))
        after, _ = one_round(graph, informed(Isolation(), graph, byzantine), x)
        for target in set(graph) - set(byzantine):
            near = [rank for rank in byzantine if graph.has_edge(target, rank)]
            expected = x[target].copy()
            for other in set(graph[target]) - set(byzantine):
                cancelled = sum(matrix[target, rank] for rank in near if graph.has_edge(other, rank))
                cancelled /= matrix[target, near].sum() or 1
                expected += matrix[target, other] * (1 - cancelled) * (x[other] - x[target])
            np.testing.assert_allclose(after[target], expected, rtol=0, atol=1e-13)


def bottleneck():
    """Two cliques of four with a single edge between them; ranks 8 and 9 are neighbours of all."""
    graph = nx.disjoint_union(nx.complete_graph(4), nx.complete_graph(4))
    graph.add_edge(0, 4)
    graph.add_edges_from((byzantine, rank) for byzantine in (8, 9) for rank in range(8))
    graph.add_edge(8, 9)
    return graph


def test_spectral_makes_the_slowest_mode_grow_and_leaves_the_others():
    graph, byzantine = bottleneck(), (8, 9)
    topology, x = Topology(graph, metropolis(graph)), np.random.default_rng(12).standard_normal((10, 5))
    mode = compute_slowest_mode(topology, byzantine)
    v, w = mode.vector[:8], topology.matrix[:8, :8]
    laplacian = np.diag((w - np.diag(w.diagonal())).sum(axis=1)) - (w - np.diag(w.diagonal()))
    rest = np.eye(8) - np.outer(v, v)
    for eps in (0.0, 2.5):
        after, _ = one_round(graph, informed(Spectral(eps), graph, byzantine), x)
        np.testing.assert_allclose(v @ after[:8], (1 + (eps - 1) * mode.value) * (v @ x[:8]), rtol=1e-10)
        np.testing.assert_allclose(rest @ after[:8], rest @ (x[:8] - laplacian @ x[:8]), atol=1e-13)


def test_the_slowest_mode_is_the_fiedler_vector_and_separates_the_sides_of_a_bottleneck():
    graph, byzantine = bottleneck(), (8, 9)
    matrix = metropolis(graph)
    mode = compute_slowest_mode(Topology(graph, matrix), byzantine)
    honest = nx.Graph()
    honest.add_weighted_edges_from((u, v, matrix[u, v]) for u, v in graph.edges if u < 8 and v < 8)
    assert mode.value == pytest.approx(np.linalg.eigvalsh(nx.laplacian_matrix(honest).toarray())[1], rel=1e-9)
    assert mode.value == pytest.approx(
        sum(matrix[u, v] * (mode.vector[u] - mode.vector[v]) ** 2 for u, v in honest.edges), rel=1e-9
    )
    assert np.linalg.norm(mode.vector) == pytest.approx(1)
    assert (mode.vector[:4] * mode.vector[0] > 0).all()
    assert (mode.vector[4:8] * mode.vector[0] < 0).all()
    assert not mode.vector[8:].any()


def test_of_several_slowest_modes_the_one_taken_does_not_depend_on_rounding():
    graph = nx.complete_graph(6)
    mode = compute_slowest_mode(Topology(graph, metropolis(graph)), (5,))
    np.testing.assert_allclose(mode.vector, np.array([4, -1, -1, -1, -1, 0]) / np.sqrt(20), atol=1e-12)


def test_without_a_mode_spectral_returns_each_targets_own_vector():
    graph, x = nx.star_graph(4), np.random.default_rng(13).standard_normal((5, 3))
    after, _ = one_round(graph, informed(Spectral(), graph, (0,)), x)  # no two honest ranks are neighbours
    np.testing.assert_allclose(after[1:], x[1:], rtol=0, atol=1e-14)


def test_spectral_takes_the_mean_of_the_received_models_for_the_others():
    graph, byzantine = bottleneck(), (8,)
    graph.remove_node(9)
    graph.remove_edges_from([(8, 2), (8, 6), (8, 7)])
    topology, x = Topology(graph, metropolis(graph)), np.random.default_rng(14).standard_normal((9, 5))
    _, rows = one_round(graph, informed(Spectral(2.0), graph, byzantine), x)
    mode, near = compute_slowest_mode(topology, byzantine), [0, 1, 3, 4, 5]
    filled = np.tile(x[near].mean(axis=0), (9, 1))
    filled[near] = x[near]
    for target in near:
        push = 2.0 * mode.value / topology.matrix[target, 8] * mode.vector[target] * (mode.vector @ filled)
        np.testing.assert_allclose(rows[target][-1], x[target] + push, rtol=1e-10)


# --- all -------------------------------------------------------------------------------------------------------------


def test_attacks_built_on_honest_messages_are_honest_where_they_receive_none():
    honest = messages()
    truth = np.tile(honest[2], (6, 1, 1))
    only_colluder = inbox(honest[list(OTHERS)], absent=[0, 1, 2, 3, 5])
    to_single_targets = (Dissensus(), FangKrum(), FangTrim(), Sybil())
    for attack in (ALIE(), Boost(), Hidden(), IPM(), Mimic(), MinMax(), MinSum(), SignFlip(of="mean"), ZeroSum()):
        np.testing.assert_array_equal(attacked(attack, honest, received=only_colluder), truth)
    for attack in to_single_targets:
        np.testing.assert_array_equal(attacked(attack, honest, received=only_colluder), truth)
        sent = attacked(attack, honest, received=inbox(honest[list(OTHERS)], absent=[1]))
        same = [target for target, each in zip(OTHERS, sent, strict=True) if np.array_equal(each, honest[2])]
        assert same == [1, 5]  # one that it does not receive from, and its colluder


@pytest.mark.parametrize(
    "wrong",
    [
        *("alie:z=inf", "boost:scale=nan", "constant:value=inf", "constant:spread=-1.0", "dissensus:eps=nan"),
        *("drag:r=1.5", "drag:r=-0.1", "drag:target=inf", "drift:reach=0.0", "fang-krum:b=0", "fang-trim:factor=0.5"),
        *("flood:messages=0", "gaussian:sigma=-1.0", "hidden:margin=-1.0", "hidden:coordinate=-1", "ipm:eps=inf"),
        *("line-search:points=8", "line-search:most=0.0", "loss-hugging:r=-1.0", "loss-hugging:slack=2.0"),
        *("mimic:warmup=0", "omit:share=1.5", "oversize:factor=1", "shrink:scale=-1.0", "sign-flip:scale=-1.0"),
        *("sleeper:t0=-1", "sleeper:on=3", "spectral:eps=-1.0", "stale:s=0", "sybil:scale=-1.0", "sybil:sigma=nan"),
        *("truncate:share=1.0", "two-faced:scale=-0.1", "uniform-noise:low=1.0"),
    ],
)
def test_a_wrong_setting_is_refused_with_its_name_and_value(wrong):
    name, _, setting = wrong.partition(":")
    with pytest.raises(ConfigError, match=f"^'{name}' has {setting}"):
        make_from_spec("attack", parse_spec(wrong, "attack"))


def test_a_choice_is_refused_in_python_too():
    for made, name in ((Gaussian, "around"), (Mimic, "pick"), (MinMax, "direction"), (MinSum, "direction")):
        with pytest.raises(ConfigError, match=f"{name}='me'"):
            made(**{name: "me"})
    with pytest.raises(ConfigError, match="of='me'"):
        SignFlip(of="me")
