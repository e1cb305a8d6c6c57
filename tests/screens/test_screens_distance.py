"""Screens by distance against independent definitions, and the identities between them."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks.sign_flip import SignFlip
from dmtl.core.errors import ConfigError
from dmtl.core.message_status import Status
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.screens.balance import Balance
from dmtl.screens.centred_clipping import CentredClipping
from dmtl.screens.cge import CGE
from dmtl.screens.common.distances import compute_clipping_radius, compute_distances_from, drop_farthest
from dmtl.screens.cs_he import CSHe
from dmtl.screens.cs_plus import CSPlus
from dmtl.screens.gate import Gate
from dmtl.screens.gate_cap_anchor import GateCapAnchor
from dmtl.screens.gts import GTS
from dmtl.screens.huber import Huber
from dmtl.screens.meamed import Meamed
from dmtl.screens.nna import NNA
from dmtl.screens.phocas import Phocas
from dmtl.screens.rtc import RTC
from dmtl.screens.self_centred_clipping import SelfCentredClipping
from dmtl.screens.sketch_guard import SketchGuard
from dmtl.screens.trimmed_mean import TrimmedMean
from dmtl.screens.tv import TV
from dmtl.screens.ubar import UBAR
from dmtl.screens.w_msr import WMSR
from tests.support.networks import GRAPHS, Quadratic, network, quadratics

seeds = st.integers(0, 2**32 - 1)


class Size:
    def __init__(self, dim):
        self.dim = dim


def view(k, round=0, byzantine=0):
    ranks = tuple(range(1, 1 + k))
    star = Topology(GRAPHS["alone"], metropolis(GRAPHS["alone"])).view(0, seed=3)
    return star._replace(sources=ranks, targets=ranks, round=round, colluders=ranks[:byzantine])


def mix(screen, rows, weights=None, round=0, byzantine=0):
    rows = np.asarray(rows, dtype=float)
    weights = np.full(len(rows), 1 / len(rows)) if weights is None else weights
    rows.flags.writeable = False
    here = view(len(rows) - 1, round, byzantine)
    task = Size(rows.shape[1])
    return screen(rows, weights, screen.init(task, here), task, here)


def draw(seed, k, d, equal=False):
    rng = np.random.default_rng(seed)
    weights = np.ones(1 + k) if equal else rng.uniform(0.1, 1.0, 1 + k)
    return rng, rng.standard_normal((1 + k, d)), weights / weights.sum()


def norms(rows):
    return np.linalg.norm(rows[1:] - rows[0], axis=1)


def nearest_first(distance, weights, drop):
    """The weight that is kept of each neighbour, filled up from the nearest; for distances without ties."""
    left, kept = weights.sum() - drop, np.zeros(len(weights))
    for j in np.argsort(distance):
        kept[j] = min(weights[j], max(left, 0.0))
        left -= kept[j]
    return kept


# the farthest by weight


def test_with_equal_weights_whole_neighbours_are_dropped_in_spite_of_rounding():
    for k in (1, 2, 7, 19, 39):
        distance = np.random.default_rng(k).permutation(k) + 1.0
        for b in range(k + 2):
            for dtype in (np.float32, np.float64):
                weights = np.full(k, 1 / (1 + k), dtype)
                share = drop_farthest(distance, weights, b * float(weights.max()))
                np.testing.assert_array_equal(share, distance <= k - b)


def test_neighbours_at_equal_distances_share_the_rest_at_the_border():
    weights = np.array([0.1, 0.2, 0.1, 0.2, 0.1])
    third = np.nextafter(3.0, 4.0)  # equal but for rounding
    share = drop_farthest(np.array([1.0, 3.0, 3.0, third, 5.0]), weights, 0.2)
    np.testing.assert_allclose(share, [1, 0.8, 0.8, 0.8, 0])
    np.testing.assert_allclose(drop_farthest(np.zeros(5), weights, 0.35), np.full(5, 0.5))


def test_the_radius_neither_overflows_nor_underflows():
    weights = np.array([0.25, 0.5, 0.0])
    for unit in (1e-200, 1.0, 1e200):
        assert compute_clipping_radius(unit * np.array([2.0, 1.0, np.inf]), weights, 0.25) == pytest.approx(
            unit * np.sqrt(6)
        )
    assert compute_clipping_radius(np.ones(3), weights, 0.0) == np.inf
    assert compute_clipping_radius(np.zeros(3), weights, 0.5) == 0.0


def test_lengths_are_measured_from_any_centre():
    _, rows, _ = draw(0, 5, 40_000)
    np.testing.assert_allclose(
        compute_distances_from(rows, rows[3]), np.linalg.norm(rows - rows[3], axis=1), rtol=1e-13
    )


# nna, gts, rtc, cs-he


@pytest.mark.parametrize(("k", "b"), [(2, 1), (5, 3), (12, 5)])
def test_nna_with_equal_weights_is_the_mean_of_the_nearest(k, b):
    _, rows, weights = draw(1, k, 2000, equal=True)
    nearest = np.argsort(np.linalg.norm(rows - rows[0], axis=1))[: 1 + k - b]
    mixed = mix(NNA(b), rows, weights)
    np.testing.assert_allclose(mixed.value, rows[nearest].mean(axis=0), rtol=0, atol=1e-14)
    np.testing.assert_array_equal(mixed.trust, np.isin(np.arange(1, 1 + k), nearest))
    np.testing.assert_array_equal(mixed.status, np.where(mixed.trust == 1, Status.KEPT, Status.FAR))


@settings(max_examples=40, deadline=None)
@given(seeds, st.integers(1, 8), st.integers(1, 3))
def test_the_rules_that_drop_by_weight_are_their_definitions(seed, k, b):
    _, rows, weights = draw(seed, k, 3)
    z, drop = rows[1:] - rows[0], b * weights[1:].max()
    kept = nearest_first(norms(rows), weights[1:], drop)
    tau = np.sqrt(kept @ norms(rows) ** 2 / drop)
    clipped = z * np.minimum(1, tau / norms(rows))[:, None]
    expected = {
        GTS: rows[0] + kept @ z,
        NNA: rows[0] + kept @ z / (weights[0] + kept.sum()),
        RTC: rows[0] + kept @ clipped,
        CSHe: rows[0] + weights[1:] @ clipped,
    }
    for kind, value in expected.items():
        np.testing.assert_allclose(mix(kind(b), rows, weights).value, value, rtol=0, atol=1e-7, err_msg=str(kind))


def test_two_neighbours_at_equal_distances_share_the_last_place():
    rows = np.array([[0.0], [1.0], [2.0], [-2.0], [9.0]])
    np.testing.assert_allclose(mix(NNA(2), rows).trust, [1, 0.5, 0.5, 0], rtol=1e-15)
    np.testing.assert_allclose(mix(NNA(2), rows).value, [1 / 3])


@pytest.mark.parametrize("kind", [NNA, GTS, RTC, CSHe, CGE])
def test_with_a_budget_of_0_they_are_the_average_bit_for_bit(kind):
    _, rows, weights = draw(2, 6, 30_000)
    mixed = mix(kind(0), rows, weights)
    np.testing.assert_array_equal(mixed.value, mix(Average(), rows, weights).value)
    np.testing.assert_array_equal(mixed.status, np.full(6, Status.KEPT))


@pytest.mark.parametrize(
    "screen", [NNA(4), GTS(4), RTC(4), CSHe(4), CGE(4), NNA(9), CSPlus(2), SelfCentredClipping(b=4)], ids=str
)
def test_with_too_large_a_budget_the_local_vector_stays_bit_for_bit(screen):
    _, rows, _ = draw(3, 4, 5)
    mixed = mix(screen, rows, np.full(5, 0.2))
    np.testing.assert_array_equal(mixed.value, rows[0])
    np.testing.assert_array_equal(mixed.trust, np.zeros(4))
    np.testing.assert_array_equal(mixed.status, np.full(4, Status.FAR))


def test_with_equal_weights_cs_he_is_adaptive_self_centred_clipping():
    _, rows, weights = draw(5, 7, 5, equal=True)
    for b in (1, 6, 7):
        expected = mix(SelfCentredClipping(b=b), rows, weights).value
        np.testing.assert_allclose(mix(CSHe(b), rows, weights).value, expected, rtol=0, atol=1e-15)


def test_a_kept_malicious_vector_is_no_farther_than_the_farthest_honest_one():
    for seed in range(20):
        rng, rows, weights = draw(seed, 5, 3)
        rows[1:3] = rows[0] + 10.0 ** rng.uniform(-5, 30) * rng.standard_normal((2, 3))
        far = norms(rows)
        for kind in (NNA, GTS, RTC):
            trust = mix(kind(2), rows, weights).trust
            assert np.all(far[:2][trust[:2] > 0] <= far[2:].max() * (1 + 1e-9))


# an oracle


def test_the_radius_of_the_oracle_is_that_of_the_paper():
    rows, weights = np.array([[0.0], [9.0], [1.0], [-2.0]]), np.array([0.1, 0.2, 0.3, 0.4])
    tau = np.sqrt((0.3 * 1 + 0.4 * 4) / 0.2)
    mixed = mix(SelfCentredClipping(oracle=True), rows, weights, byzantine=1)
    np.testing.assert_allclose(mixed.value, [0.2 * tau + 0.3 - 0.8])
    np.testing.assert_allclose(mixed.trust, [tau / 9, 1, 1])


def test_an_oracle_averages_without_byzantine_neighbours_and_keeps_the_local_vector_without_honest_ones():
    _, rows, weights = draw(6, 5, 4)
    oracle = SelfCentredClipping(oracle=True)
    np.testing.assert_array_equal(mix(oracle, rows, weights).value, mix(Average(), rows, weights).value)
    np.testing.assert_array_equal(mix(oracle, rows, weights, byzantine=5).value, rows[0])
    assert oracle.needs_byzantine
    assert not SelfCentredClipping().needs_byzantine


# bounded force


@pytest.mark.parametrize("tau", [0.8, np.inf])
def test_huber_is_self_centred_clipping(tau):
    _, rows, weights = draw(7, 6, 5)
    one, two = mix(Huber(tau), rows, weights), mix(SelfCentredClipping(tau=tau), rows, weights)
    assert one.value.tobytes() == two.value.tobytes()
    assert one.trust.tobytes() == two.trust.tobytes()


def test_total_variation_is_its_definition():
    _, rows, weights = draw(8, 5, 20_000)
    part = np.clip(rows[1:] - rows[0], -0.6, 0.6)
    mixed = mix(TV(lam=0.3), rows, weights)
    np.testing.assert_allclose(mixed.value, rows[0] + weights[1:] @ part, rtol=0, atol=1e-14)
    np.testing.assert_allclose(mixed.trust, np.abs(part).sum(axis=1) / np.abs(rows[1:] - rows[0]).sum(axis=1))


def test_total_variation_in_diffusion_converges_to_the_minimum_with_its_penalty():
    tasks = [Quadratic(np.eye(1), np.array([centre])) for centre in (-1.0, 3.0)]
    nodes = network(GRAPHS["pair"], Diffusion(0.05), tasks, TV(lam=0.04))  # a penalty of 0.8 |x_1 - x_2|
    limits = [state.x[0] for state in run_nodes(nodes, 500)]
    np.testing.assert_allclose(limits, [-1 + 0.8, 3 - 0.8], atol=1e-9)


@pytest.mark.parametrize("screen", [TV(0.3), SelfCentredClipping(tau=1.0)], ids=str)
def test_a_common_bound_and_symmetric_weights_keep_the_mean_of_all_ranks(screen):
    rng = np.random.default_rng(10)
    x, pairs = rng.standard_normal((6, 3)), rng.uniform(0, 0.15, (6, 6))
    weights = (pairs + pairs.T) / 2
    np.fill_diagonal(weights, 0)
    np.fill_diagonal(weights, 1 - weights.sum(axis=1))
    orders = [[i, *(j for j in range(6) if j != i)] for i in range(6)]
    after = [mix(screen, x[o], weights[o[0], o]).value for o in orders]
    assert np.abs(after - x).max() > 0.1
    np.testing.assert_allclose(np.mean(after, axis=0), x.mean(axis=0), rtol=0, atol=1e-14)


def test_screens_relative_to_the_local_vector_move_it_no_farther_than_their_share_of_its_length():
    for seed in range(20):
        rng, rows, weights = draw(seed, 4, 4)
        rows[1:] = rows[0] + 10.0 ** rng.uniform(-3, 2) * rng.standard_normal((4, 4))
        for screen in (Balance(gamma=1.5, alpha=0.2), SketchGuard(gamma=1.5, alpha=0.2, width=3)):
            moved = np.linalg.norm(mix(screen, rows, weights).value - rows[0])
            assert moved <= 0.8 * 1.5 * np.linalg.norm(rows[0]) * (1 + 1e-6)


@pytest.mark.parametrize("screen", [Huber(0.3), TV(0.1)], ids=str)
def test_a_bounded_force_moves_the_minimiser_no_farther_than_the_sum_of_forces_over_the_strong_convexity(screen):
    tasks, strength = quadratics(8), 2.0  # moduli of at least 1
    attacks = {rank: SignFlip(1e9) for rank in range(1, 8)}  # all neighbours of rank 0
    nodes = network(GRAPHS["star"], Laplacian(strength), tasks, screen, attacks)
    states = run_nodes(nodes, 150)
    pull = strength * nodes[0].view.weights[1:].sum()
    most = pull * (0.3 if isinstance(screen, Huber) else 0.2 * 2)  # 2 lam in each of 4 coordinates
    assert 0.2 * most < np.linalg.norm(states[0].x - tasks[0].b) <= most


# cge


def test_cge_is_the_mean_without_the_longest():
    _, rows, weights = draw(11, 5, 3, equal=True)
    shortest = 1 + np.argsort(np.linalg.norm(rows[1:], axis=1))[:3]
    np.testing.assert_allclose(mix(CGE(2), rows, weights).value, rows[[0, *shortest]].mean(axis=0), atol=1e-14)


def test_cge_is_never_longer_than_the_longest_honest_vector():
    for seed in range(20):
        rng, rows, weights = draw(seed, 6, 3)
        honest = np.linalg.norm(rows[:4], axis=1).max()
        rows[4:] = 10.0 ** rng.uniform(-3, 30) * rng.standard_normal((3, 3))
        assert np.linalg.norm(mix(CGE(3), rows, weights).value) <= honest * (1 + 1e-9)


# settings


@pytest.mark.parametrize(
    ("component", "setting"),
    [
        (NNA, {"b": -1}),
        (CGE, {"b": -1}),
        (Huber, {"tau": float("nan")}),
        (TV, {"lam": float("inf")}),
        (CentredClipping, {"tau": -1.0}),
        (CentredClipping, {"iterations": 0, "tau": 1.0}),
        (Gate, {"factor": 0.5}),
        (Balance, {"gamma": -0.1}),
        (Balance, {"kappa": float("nan"), "gamma": 1.0}),
        (Balance, {"alpha": 1.5, "gamma": 1.0}),
        (Balance, {"stop": 0, "gamma": 1.0}),
        (SketchGuard, {"gamma": float("inf")}),
        (SketchGuard, {"width": 0, "gamma": 1.0}),
        (SketchGuard, {"e": 1.0, "gamma": 1.0}),
        (SelfCentredClipping, {"oracle": True, "tau": 1.0}),
    ],
)
def test_a_wrong_setting_is_refused_by_its_name_and_value(component, setting):
    key, value = next(iter(setting.items()))
    with pytest.raises(ConfigError, match=f"'.+' has {key}={value}".replace("True", "true")):
        component(**setting)


def test_bounds_are_those_of_the_docstrings():
    weights, root = np.full(6, 1 / 6), np.sqrt(4 / 6 * 6)
    factors = {
        CSHe(1): 5 / 6 * root,
        SelfCentredClipping(b=1): 5 / 6 * root,
        SelfCentredClipping(oracle=True): 5 / 6 * root,
        CSHe(0): None,
        CSPlus(1): 5 / 6,
        GTS(1): 5 / 6,
        NNA(1): 1,
        RTC(1): 5 / 6,
        Meamed(1): 3 * 2,
        Phocas(1): 3 * 2,
        TrimmedMean(1): 2,
        WMSR(1): 2 * 5 / 6,
        UBAR(alpha=0.3): 0.7,
        Average(): None,
        CGE(1): None,
        Balance(0.3): None,
    }
    for screen, factor in factors.items():
        assert screen.bound(weights, 1, 4) == (factor and pytest.approx((factor, 0))), screen
    for screen, length in {
        Huber(0.3): 0.25,
        TV(0.3): 1.0,
        CentredClipping(0.3, 2): 0.6,
        GateCapAnchor(0.3): 0.15,
    }.items():
        assert screen.bound(weights, 5, 4) == pytest.approx((0, length)), screen
    for screen in (Average(), CSHe(0), SelfCentredClipping(oracle=True)):
        assert screen.bound(weights, 0, 4) == pytest.approx((5 / 6, 0))
    for screen in (Huber(np.inf), CentredClipping(np.inf), SelfCentredClipping(tau=np.inf), GateCapAnchor()):
        assert screen.bound(weights, 1, 4) is None


def test_capacities_and_least_neighbours():
    for kind in (NNA, GTS, RTC, CSHe):
        assert [kind(2).capacity(k) for k in (2, 3, 9)] == [0, 2, 2]
        assert (kind(2).least_neighbours(), kind(0).least_neighbours()) == (3, 0)
    assert [CGE(2).capacity(k) for k in (3, 4, 9)] == [0, 2, 2]
    for screen in (Huber(1.0), TV(1.0), CentredClipping(1.0), Balance(0.3), SketchGuard(0.3)):
        assert (screen.capacity(5), screen.least_neighbours()) == (5, 0)
    assert [screen.capacity(5) for screen in (Huber(np.inf), CentredClipping(np.inf))] == [0, 0]
    assert [SelfCentredClipping(oracle=True).capacity(k) for k in (0, 1, 5)] == [0, 0, 4]
    assert [Gate().capacity(k) for k in range(6)] == [0, 0, 1, 1, 2, 2]
