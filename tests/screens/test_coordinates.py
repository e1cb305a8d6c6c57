"""The screens that work coordinate by coordinate: their sorting networks, their definitions, and their ranges."""

import itertools

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core._sorting_networks import build_program
from dmtl.core.errors import ConfigError
from dmtl.core.message_status import Status
from dmtl.screens.common import ordering as ordering
from dmtl.screens.common.ordering import compute_order_statistics, iterate_order_statistics
from dmtl.screens.meamed import Meamed
from dmtl.screens.median import Median
from dmtl.screens.phocas import Phocas
from dmtl.screens.trimmed_mean import TrimmedMean
from dmtl.screens.w_msr import WMSR

seeds = st.integers(0, 2**32 - 1)
every = pytest.mark.parametrize("screen", [Meamed(2), Median(), Phocas(2), TrimmedMean(2), WMSR(2)], ids=str)


def mix(screen, rows, weights=None):
    rows = np.asarray(rows)
    weights = np.full(len(rows), 1 / len(rows)) if weights is None else weights
    rows.flags.writeable = False
    return screen(rows, weights, screen.init(None, None), None, None)


def draw(seed, k, d, ties=False):
    rng = np.random.default_rng(seed)
    rows = rng.integers(-3, 4, (1 + k, d)).astype(float) if ties else rng.standard_normal((1 + k, d))
    weights = rng.uniform(0.1, 1.0, 1 + k)
    return rng, rows, weights / weights.sum()


# networks


def wanted(m):
    """Order statistics and sums of ``m`` rows, as the screens need them, and more."""
    middle = ((m - 1) // 2, m // 2)
    yield middle, range(0)
    yield tuple(range(m)), range(m)
    for f in sorted({0, 1, m // 4, m // 3, (m - 1) // 2} & set(range((m + 1) // 2))):
        yield (f, m - 1 - f), range(f, m - f)
        yield (f, m - 1 - f, *middle, *range(f), *range(m - f, m)), range(f, m - f)


def run(plan, rows):
    """The results of a program that writes to none of the rows."""
    slots = [*rows, *np.empty((plan.scratch, rows.shape[1]), rows.dtype)]
    for operation, left, right, result in plan.steps:
        assert result >= len(rows)
        operation(slots[left], slots[right], out=slots[result])
    return np.array([slots[index] for index in plan.results])


@pytest.mark.parametrize("m", [2, 3, 7, 8, 33])
def test_a_network_sorts_zeros_and_ones_and_hence_everything(m):
    if m < 10:
        columns = np.array(list(itertools.product([0.0, 1.0], repeat=m))).T
    else:
        columns = np.random.default_rng(m).integers(-9, 9, (m, 300)).astype(float)
    correct = np.sort(columns, axis=0)
    for ranks, summed in wanted(m):
        expected = [*correct[list(ranks)], *([correct[summed.start : summed.stop].sum(axis=0)] if summed else [])]
        np.testing.assert_array_equal(run(build_program(m, 0, ranks, summed), columns), expected)


def test_rows_before_the_first_are_added_and_not_sorted():
    rng = np.random.default_rng(0)
    columns = rng.integers(-9, 9, (7, 50)).astype(float)
    correct = np.sort(columns[2:], axis=0)
    low, total = run(build_program(7, 2, (1,), range(1, 4)), columns)
    np.testing.assert_array_equal(low, correct[1])
    np.testing.assert_array_equal(total, columns[0] + columns[1] + correct[1:4].sum(axis=0))


@pytest.mark.parametrize(("k", "most"), [(5, 18), (9, 47), (17, 128)])
def test_no_step_is_spent_on_trimmed_values(k, most):
    """The whole network and the sum of the kept values take 22, 58 and 158 steps."""
    b = k // 4
    assert len(build_program(1 + k, 1, (b, k - b - 1), range(b, k - b)).steps) <= most


# tiles


@pytest.mark.parametrize("m", [1, 2, 17, 49])
def test_both_ways_of_sorting_agree(m, monkeypatch):
    for d in (0, 3, 5000):
        rows = np.random.default_rng(1).standard_normal((m, d))
        rows.flags.writeable = False
        correct = np.sort(rows, axis=0)
        for most in (0, 64):
            monkeypatch.setattr(ordering, "_MAX_NETWORK_ROWS", most)
            for low, high in [(0, m), (m // 2, m // 2)]:
                np.testing.assert_array_equal(
                    np.reshape(compute_order_statistics(rows, low, high), (high - low, d)), correct[low:high]
                )
            for tile, (least, total) in iterate_order_statistics(rows, (0,), range(m)):
                np.testing.assert_array_equal(least, correct[0, tile])
                np.testing.assert_allclose(total, correct[:, tile].sum(axis=0), rtol=0, atol=1e-12)


@every
@pytest.mark.parametrize("most", [0, 64])
def test_the_cut_into_tiles_changes_no_bit(screen, most, monkeypatch):
    _, rows, weights = draw(2, 8, 3001)
    monkeypatch.setattr(ordering, "_MAX_NETWORK_ROWS", most)
    whole = mix(screen, rows, weights)
    monkeypatch.setattr(ordering, "_MIN_TILE_COLUMNS", 1)
    for size in (500, 90_000):
        monkeypatch.setattr(ordering, "_TILE_BYTES", size)
        assert ordering.compute_tile_width(rows) < 3001
        parts = mix(screen, rows, weights)
        assert parts.value.tobytes() == whole.value.tobytes()
        assert parts.trust.tobytes() == whole.trust.tobytes()


@every
def test_the_answer_changes_its_sign_with_the_input(screen):
    for d, ties in ((50, True), (3000, False)):
        _, rows, weights = draw(3, 9, d, ties)
        np.testing.assert_allclose(mix(screen, -rows, weights).value, -mix(screen, rows, weights).value, atol=1e-14)


# mean around the median, and around the trimmed mean


def around(column, f, centre):
    """The mean of the values nearest to the centre, where ties count by half, and the distance of the farthest."""
    size = len(column) - f
    lower = sorted(column, key=lambda value: (abs(value - centre), value))[:size]
    higher = sorted(column, key=lambda value: (abs(value - centre), -value))[:size]
    return np.mean([*lower, *higher]), max(abs(value - centre) for value in lower)


CENTRES = {
    Meamed: lambda column, f: np.median(column),
    Phocas: lambda column, f: np.mean(np.sort(column)[f : len(column) - f]),
}
nearest = pytest.mark.parametrize("kind", [Meamed, Phocas])


@nearest
@pytest.mark.parametrize(("k", "f"), [(2, 1), (5, 2), (9, 2), (60, 7)])
def test_the_values_nearest_to_the_centre_are_averaged(kind, k, f):
    for d, ties in ((30, True), (30, False), (32 * (1 + min(k, 9)), True)):  # many columns are sorted by a network
        _, rows, _ = draw(4, k, d, ties)
        rows *= 8 * (k + 1 - 2 * f) if ties else 1  # so that the trimmed mean is exact and the ties are real
        rows[1 + k // 2] += 0 if ties else 1e30
        mixed, kept = mix(kind(f), rows), np.zeros(k)
        for c in range(d):
            centre = CENTRES[kind](rows[:, c], f)
            expected, radius = around(rows[:, c], f, centre)
            np.testing.assert_allclose(mixed.value[c], expected, rtol=1e-13, atol=1e-13)
            kept += abs(rows[1:, c] - centre) <= radius * (1 + 1e-12)
        np.testing.assert_array_equal(mixed.trust, kept / d)
        np.testing.assert_array_equal(mixed.status, np.where(kept < d, Status.FAR, Status.KEPT))


@nearest
def test_two_values_at_equal_distances_count_by_half(kind):
    mixed = mix(kind(1), [[0.0], [-3.0], [3.0]])
    assert mixed.value == 0.0
    np.testing.assert_array_equal(mixed.trust, [1.0, 1.0])
    assert mix(kind(1), [[0.0], [-3.0], [3.1]]).value == -1.5


@nearest
def test_ties_are_ties_in_any_place_and_unit(kind):
    for seed in range(8):
        rng, rows, _ = draw(seed, 7, 40, ties=True)
        shift, plain = 1e5 * rng.standard_normal(40), mix(kind(2), rows)
        moved = mix(kind(2), 0.3 * rows + shift)
        np.testing.assert_allclose(moved.value, 0.3 * plain.value + shift, rtol=0, atol=1e-9)
        np.testing.assert_array_equal(moved.trust, plain.trust)


@nearest
def test_with_too_few_messages_fewer_values_are_dropped(kind):
    _, rows, _ = draw(6, 4, 50)
    np.testing.assert_array_equal(mix(kind(9), rows).value, mix(kind(2), rows).value)
    np.testing.assert_array_equal(mix(kind(3), rows[:2]).value, rows[:2].mean(axis=0))
    np.testing.assert_allclose(mix(kind(0), rows).value, rows.mean(axis=0), rtol=0, atol=1e-14)
    assert [kind(3).capacity(k) for k in (5, 6)] == [0, 3]


# W-MSR


def w_msr(column, weights, f):
    """The definition, for values that all differ: the new value, and which are kept."""
    local, values = column[0], column[1:]
    above = sorted((value for value in values if value > local), reverse=True)[:f]
    below = sorted(value for value in values if value < local)[:f]
    kept = [value not in above and value not in below for value in values]
    pulls = (w * (value - local) for value, w, keep in zip(values, weights[1:], kept, strict=True) if keep)
    return local + sum(pulls), kept


@pytest.mark.parametrize(("k", "f", "d"), [(1, 1, 20), (4, 3, 20), (5, 2, 200), (60, 5, 20), (9, 0, 600)])
def test_w_msr_is_its_definition(k, f, d):
    _, rows, weights = draw(7, k, d)
    mixed, kept = mix(WMSR(f), rows, weights), np.zeros(k)
    for c in range(d):
        expected, keep = w_msr(rows[:, c].tolist(), weights, f)
        kept += keep
        np.testing.assert_allclose(mixed.value[c], expected, rtol=0, atol=1e-13)
    np.testing.assert_array_equal(mixed.trust, kept / d)
    np.testing.assert_array_equal(mixed.status, np.where(kept < d, Status.EXTREME, Status.KEPT))


def test_a_value_equal_to_a_kept_one_is_kept():
    column = [[0.0], [1.0], [1.0], [1.0], [2.0]]
    weights = np.array([0.2, 0.1, 0.2, 0.2, 0.3])
    mixed = mix(WMSR(2), column, weights)
    np.testing.assert_array_equal(mixed.trust, [1.0, 1.0, 1.0, 0.0])
    np.testing.assert_allclose(mixed.value, 0.5)


def test_of_too_few_neighbours_only_equal_values_are_kept():
    mixed = mix(WMSR(2), [[1.0, 1.0], [5.0, 1.0], [1.0, -3.0]])
    np.testing.assert_array_equal(mixed.value, [1.0, 1.0])
    np.testing.assert_array_equal(mixed.trust, [0.5, 0.5])
    np.testing.assert_array_equal(mixed.status, [Status.EXTREME, Status.EXTREME])


@settings(max_examples=40, deadline=None)
@given(seeds, st.integers(0, 9), st.integers(1, 4), st.floats(-3, 12))
def test_byzantine_neighbours_do_not_move_w_msr_beyond_the_honest_values(seed, honest, f, magnitude):
    rng, rows, _ = draw(seed, honest, 3)
    all_rows = np.concatenate([rows, 10.0**magnitude * rng.standard_normal((f, 3))])
    weights = rng.uniform(0.1, 1.0, len(all_rows))
    value = mix(WMSR(f), all_rows, weights / weights.sum()).value
    assert np.all(value >= rows.min(axis=0) - 1e-12)
    assert np.all(value <= rows.max(axis=0) + 1e-12)


@pytest.mark.parametrize("kind", [Meamed, Phocas, WMSR])
def test_a_negative_budget_is_refused(kind):
    with pytest.raises(ConfigError, match=r"'.+' has f=-1"):
        kind(-1)
