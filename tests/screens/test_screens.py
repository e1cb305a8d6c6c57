"""Median, trimmed mean, self-centred clipping, CS+ and the pre-screens: definitions, identities and pipes."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mixed, Screen
from dmtl.screens.arc import ARC
from dmtl.screens.average import Average
from dmtl.screens.clip import Clip
from dmtl.screens.common.distances import compute_distances
from dmtl.screens.cs_plus import CSPlus
from dmtl.screens.median import Median
from dmtl.screens.nnm import NNM
from dmtl.screens.piped import Piped
from dmtl.screens.self_centred_clipping import SelfCentredClipping
from dmtl.screens.trimmed_mean import TrimmedMean

seeds = st.integers(0, 2**32 - 1)


def mix(screen, rows, weights=None):
    rows = np.asarray(rows, dtype=float)
    weights = np.full(len(rows), 1 / len(rows)) if weights is None else weights
    rows.flags.writeable = False
    return screen(rows, weights, screen.init(None, None), None, None)


def draw(seed, k, d):
    rng = np.random.default_rng(seed)
    weights = rng.uniform(0.1, 1.0, 1 + k)
    return rng, rng.standard_normal((1 + k, d)), weights / weights.sum()


# distances


def test_distances_are_correct_in_any_units():
    _, rows, _ = draw(0, 6, 37)
    expected = np.linalg.norm(rows[1:] - rows[0], axis=1)
    for unit in (1e-300, 1e-150, 1.0, 1e99):
        np.testing.assert_allclose(compute_distances(unit * rows) / unit, expected, rtol=1e-12)
    np.testing.assert_allclose(compute_distances(np.tile(rows, 1000)), np.sqrt(1000) * expected, rtol=1e-12)
    assert compute_distances(np.array([[1e8, 1e8], [1e8 + 3, 1e8 + 4]])).item() == 5.0


def test_distances_of_every_magnitude_at_once_keep_their_order():
    lengths = [0.0, 5e-324, 1e-310, 1e-200, 1e-160, 1e-140, 1.0, 1e100]
    rows = np.zeros((9, 3))
    rows[1:, 1] = lengths
    np.testing.assert_array_equal(compute_distances(rows), lengths)
    single = np.array([[0, 0], [3e15, 4e15], [3e-38, 4e-38]], dtype=np.float32)
    np.testing.assert_allclose(compute_distances(single), [5e15, 5e-38], rtol=1e-6)


# average, median and trimmed mean


@pytest.mark.parametrize("d", [10, 16_385])
def test_the_average_is_the_product_of_weights_and_rows(d):
    _, rows, weights = draw(2, 4, d)
    mixed = mix(Average(), rows, weights)
    np.testing.assert_allclose(mixed.value, weights @ rows, rtol=0, atol=1e-14)
    assert not mixed.trust.flags.writeable  # it is used again in the next round


@pytest.mark.parametrize("k", [1, 2, 5, 8])
@pytest.mark.parametrize("d", [4, 20_000])
def test_the_median_is_that_of_numpy(k, d):
    _, rows, _ = draw(3, k, d)
    np.testing.assert_array_equal(mix(Median(), rows).value, np.median(rows, axis=0))


def test_the_median_trusts_the_values_in_the_middle():
    rows = [[0.0, 0.0, 0.0], [1.0, 1.0, 1.0], [2.0, 2.0, -2.0]]
    np.testing.assert_allclose(mix(Median(), rows).trust, [2 / 3, 0.0])
    np.testing.assert_allclose(mix(Median(), rows[:2]).trust, [1.0])


@pytest.mark.parametrize(("k", "b"), [(1, 0), (5, 2), (8, 2), (40, 4)])
@pytest.mark.parametrize("d", [3, 3000])
def test_the_trimmed_mean_is_its_definition(k, b, d):
    _, rows, _ = draw(4, k, d)
    expected = [np.mean([column[0], *sorted(column[1:])[b : k - b]]) for column in rows.T]
    np.testing.assert_allclose(mix(TrimmedMean(b), rows).value, expected, rtol=0, atol=1e-14)


def test_the_trimmed_mean_trusts_the_values_that_it_keeps():
    rows = [[9.0, 9.0], [0.0, 3.0], [1.0, 2.0], [2.0, 1.0], [3.0, 1.5]]
    np.testing.assert_array_equal(mix(TrimmedMean(1), rows).trust, [0.0, 1.0, 0.5, 0.5])


def test_with_too_few_messages_the_trimmed_mean_keeps_the_middle_value_or_none():
    rows = np.array([[0.0], [1.0], [2.0], [6.0], [7.0]])
    assert mix(TrimmedMean(2), rows[:4]).value.item() == 1.0
    alone = mix(TrimmedMean(2), rows)
    assert alone.value.item() == 0.0
    np.testing.assert_array_equal(alone.trust, np.zeros(4))
    assert mix(TrimmedMean(7), rows[:2]).value.item() == 0.5


@settings(max_examples=30, deadline=None)
@given(seeds, st.integers(1, 3), st.integers(0, 4), st.floats(-30, 30))
def test_byzantine_neighbours_cannot_move_the_result_outside_the_honest_range(seed, b, extra, magnitude):
    k = 2 * b + 1 + extra
    rng, rows, _ = draw(seed, k, 5)
    honest = rows[: 1 + k - b].copy()
    rows[1 + k - b :] = 10.0**magnitude * rng.standard_normal((b, 5))
    for screen in (Median(), TrimmedMean(b)):
        value = mix(screen, rows).value
        assert np.all(value >= honest.min(axis=0) - 1e-12)
        assert np.all(value <= honest.max(axis=0) + 1e-12)


# clipping


@pytest.mark.parametrize("d", [7, 40_000])
def test_self_centred_clipping_is_its_definition(d):
    _, rows, weights = draw(7, 5, d)
    tau, z = 0.8 * np.sqrt(d), rows[1:] - rows[0]
    share = np.minimum(1, tau / np.linalg.norm(z, axis=1))
    mixed = mix(SelfCentredClipping(tau=tau), rows, weights)
    np.testing.assert_allclose(mixed.value, rows[0] + (weights[1:] * share) @ z, rtol=0, atol=1e-14)
    np.testing.assert_allclose(mixed.trust, share)


@pytest.mark.parametrize("screen", [SelfCentredClipping(tau=np.inf), SelfCentredClipping(b=0), CSPlus(b=0)])
def test_clipping_nothing_is_the_average_bit_for_bit(screen):
    _, rows, weights = draw(8, 6, 30_000)
    np.testing.assert_array_equal(mix(screen, rows, weights).value, mix(Average(), rows, weights).value)


def test_the_adaptive_radius_is_that_of_the_paper():
    rows = np.array([[0.0], [1.0], [-2.0], [3.0], [50.0]])
    expected = 0.2 * (1 - 2 + 3 + np.sqrt(1 + 4 + 9))
    np.testing.assert_allclose(mix(SelfCentredClipping(b=1), rows).value, expected)


def test_a_neighbour_at_the_border_counts_with_the_rest_of_its_weight():
    rows, weights = np.array([[0.0], [1.0], [2.0], [50.0]]), np.array([0.3, 0.3, 0.3, 0.1])
    tau = np.sqrt((0.3 * 1 + 0.1 * 4) / 0.3)
    np.testing.assert_allclose(mix(SelfCentredClipping(b=1), rows, weights).trust, [1.0, tau / 2, tau / 50])


def test_cs_plus_clips_at_the_distance_of_twice_the_byzantine_weight():
    rows = np.array([[0.0], [1.0], [2.0], [3.0], [4.0], [5.0]])
    np.testing.assert_allclose(mix(CSPlus(b=1), rows).trust, [1, 1, 1, 1, 4 / 5])
    np.testing.assert_allclose(mix(CSPlus(b=2), rows).trust, [1, 1, 2 / 3, 2 / 4, 2 / 5])
    uneven = np.array([0.2, 0.2, 0.2, 0.1, 0.1, 0.2])  # 5, 4 and 3 weigh 0.4 together, which is 2B
    np.testing.assert_allclose(mix(CSPlus(b=1), rows, uneven).trust, [1, 1, 1, 3 / 4, 3 / 5])


def test_cs_plus_keeps_the_local_vector_when_the_neighbours_weigh_no_more_than_twice_the_byzantine_ones():
    rows = np.arange(7.0)[:, None]
    for neighbours in range(1, 7):
        weights = np.array([1 - 0.1 * neighbours, *[0.1] * neighbours])
        most = mix(CSPlus(b=2), rows[: 1 + neighbours], weights).trust.max()
        assert (most > 0) == (neighbours > 4)


# pre-screens


@pytest.mark.parametrize(("k", "f"), [(4, 2), (7, 3), (2, 5)])
@pytest.mark.parametrize("d", [2, 20_000])
def test_nearest_neighbour_mixing_is_its_definition(k, f, d):
    _, rows, weights = draw(13, k, d)
    nearest = [np.argsort(np.linalg.norm(rows - x, axis=1))[: max(len(rows) - f, 1)] for x in rows]
    expected = [rows[0], *(rows[some].mean(axis=0) for some in nearest[1:])]
    np.testing.assert_allclose(NNM(f)(rows, weights, None, None), expected, rtol=0, atol=1e-13)


def test_vectors_at_equal_distances_share_the_last_places():
    rows = np.array([[0.0, 0.0], [1.0, 0.0], [-1.0, 0.0], [0.0, 1.0], [0.0, -1.0]])
    mixed = NNM(3)(rows, np.full(5, 0.2), None, None)  # the nearest to each is itself and the local vector
    np.testing.assert_allclose(mixed[1:], rows[1:] / 2)
    spread = NNM(2)(rows, np.full(5, 0.2), None, None)  # the third place is shared by the two a quarter turn away
    np.testing.assert_allclose(spread[1], [1 / 3, 0.0], atol=1e-15)


def test_far_malicious_vectors_stay_out_of_honest_means_whatever_the_offset():
    rng = np.random.default_rng(14)
    rows = 1e6 + rng.standard_normal((7, 4))
    rows[5:] = 1e30 * rng.standard_normal((2, 4))
    mixed = NNM(2)(rows, np.full(7, 1 / 7), None, None)
    np.testing.assert_allclose(mixed[1:5], np.tile(rows[:5].mean(axis=0), (4, 1)), rtol=1e-12)


def test_clip_pulls_far_vectors_onto_the_ball_and_leaves_near_ones_unchanged():
    rows = np.array([[1.0, 1.0], [1.0, 1.5], [4.0, 5.0], [1.0, 1.0], [1e90, 1.0]])
    rows.flags.writeable = False
    pulled = Clip(tau=1.0)(rows, np.full(5, 0.2), None, None)
    np.testing.assert_array_equal(pulled[[0, 1, 3]], rows[[0, 1, 3]])
    np.testing.assert_allclose(pulled[[2, 4]], [[1.6, 1.8], [2.0, 1.0]], rtol=1e-15)


def test_clip_before_the_average_is_self_centred_clipping():
    _, rows, weights = draw(16, 6, 5)
    piped = mix(Piped((Clip(tau=1.5),), Average()), rows, weights).value
    np.testing.assert_allclose(piped, mix(SelfCentredClipping(tau=1.5), rows, weights).value, rtol=0, atol=1e-14)


@given(seeds, st.integers(1, 3), st.integers(1, 12))
def test_adaptive_clipping_is_the_paper_s_around_the_local_vector(seed, f, k):
    """Among m >= 2f vectors; with fewer, f honest ones could not be told from as many malicious ones."""
    _, rows, weights = draw(seed, k, 3)
    lengths, m = sorted(np.linalg.norm(rows - rows[0], axis=1), reverse=True), 1 + k
    tau = lengths[min(int(2 * f / m * (m - f) + 1e-9) if m >= 2 * f else f, k)]
    expected = [
        x if not (far := np.linalg.norm(x - rows[0])) else rows[0] + min(1, tau / far) * (x - rows[0]) for x in rows
    ]
    np.testing.assert_allclose(ARC(f)(rows, weights, None, None), expected, rtol=0, atol=1e-13)


@given(seeds, st.integers(1, 3))
def test_adaptive_clipping_before_the_average_is_cs_plus_among_many_neighbours(seed, f):
    _, rows, _ = draw(seed, max(2 * f * f - 1, 2 * f + 1), 3)  # for 2 f^2 <= m, floor(2 f (m - f) / m) is 2f - 1
    one, other = mix(Piped((ARC(f),), Average()), rows), mix(CSPlus(f), rows)
    np.testing.assert_allclose(one.value, other.value, rtol=0, atol=1e-13)


# pipes


class Remembering(Screen):
    """A screen that keeps what it was called with in its memory and answers with the last row."""

    linear = True

    def least_neighbours(self):
        return 3

    def capacity(self, neighbours):
        return neighbours - 2

    def lacks(self, task, halves):
        return f"{task} {halves}"

    def init(self, task, view):
        return (task, view)

    def __call__(self, rows, weights, memory, task, view):
        return Mixed(rows[-1], weights[1:], (*memory, task, view))


def test_a_pipe_maps_from_left_to_right_and_passes_everything_on():
    rows, weights = np.array([[0.0], [1.0], [2.0], [9.0]]), np.full(4, 0.25)
    pipe = Piped((Clip(tau=6.0), NNM(1)), Remembering())
    assert pipe.init("task", "view") == ("task", "view")
    assert pipe.lacks("task", False) == "task False"
    value, trust, memory, status = pipe(rows, weights, ("before",), "task", "view")
    assert value.item() == pytest.approx((1 + 2 + 6) / 3)
    np.testing.assert_array_equal(trust, weights[1:])
    assert memory == ("before", "task", "view")
    assert status is None


def test_a_pipe_needs_as_many_neighbours_as_its_most_demanding_part():
    assert Piped((NNM(2), Clip(tau=1.0)), Remembering()).least_neighbours() == 4
    assert Piped((NNM(1),), Remembering()).least_neighbours() == 3
    assert Piped((NNM(2),), Remembering()).capacity(7) == 2  # A third attacker would enter every honest row.
    assert Piped((), Remembering()).capacity(7) == 5
    assert Piped((Clip(0.5),), Average()).capacity(7) == 7
    assert not Piped((), Remembering()).linear


def test_the_bound_of_a_pipe_is_composed_of_those_of_its_parts():
    weights = np.full(5, 0.2)
    assert Piped((Clip(0.5),), Average()).bound(weights, 4, 3) == pytest.approx((0, 0.4))
    assert Piped((Clip(0.5), NNM(1)), Average()).bound(weights, 4, 3) == pytest.approx((0, 0.4 * 1.5))
    assert Piped((NNM(1), Clip(0.5)), Average()).bound(weights, 4, 3) == pytest.approx((0, 0.4))
    assert Piped((NNM(1),), Median()).bound(weights, 1, 4) == pytest.approx((2 * 1.5, 0))
    assert Piped((NNM(1),), Average()).bound(weights, 1, 4) is None


@pytest.mark.parametrize(
    ("component", "setting"),
    [
        (TrimmedMean, {"b": -1}),
        (CSPlus, {"b": -2}),
        (SelfCentredClipping, {"b": -1}),
        (SelfCentredClipping, {"tau": -0.5}),
        (SelfCentredClipping, {"tau": float("nan")}),
        (NNM, {"f": -1}),
        (ARC, {"f": -1}),
        (Clip, {"tau": float("nan")}),
    ],
)
def test_a_wrong_setting_is_refused_by_its_name_and_value(component, setting):
    ((key, value),) = setting.items()
    with pytest.raises(ConfigError, match=f"'.+' has {key}={value}"):
        component(**setting)


def test_capacities_and_least_neighbours_are_those_of_the_papers():
    assert [Median().capacity(k) for k in range(6)] == [0, 0, 1, 1, 2, 2]
    assert [TrimmedMean(2).capacity(k) for k in (4, 5, 9)] == [0, 2, 2]
    assert [SelfCentredClipping(b=2).capacity(k) for k in (2, 3)] == [0, 2]
    assert [SelfCentredClipping(tau=tau).capacity(5) for tau in (1.0, np.inf)] == [5, 0]
    least = [Average(), Median(), TrimmedMean(2), CSPlus(2), CSPlus(0), SelfCentredClipping(b=2)]
    assert [screen.least_neighbours() for screen in least] == [0, 0, 5, 5, 0, 3]
