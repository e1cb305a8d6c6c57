"""Krum, Multi-Krum, Bulyan, MDA, SMEA, FABA, IOS and the geometric median: definitions by brute force, bounds, ties."""

from itertools import combinations

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.message_status import Status
from dmtl.planner.plan import plan
from dmtl.screens import smea
from dmtl.screens.average import Average
from dmtl.screens.bulyan import Bulyan
from dmtl.screens.faba import FABA
from dmtl.screens.geometric_median import GeometricMedian
from dmtl.screens.ios import IOS
from dmtl.screens.krum import Krum
from dmtl.screens.mda import MDA
from dmtl.screens.multi_krum import MultiKrum
from dmtl.screens.smea import SMEA
from dmtl.settings.config import parse_config

seeds = st.integers(0, 2**32 - 1)
shapes = st.sampled_from([(1, 0), (2, 1), (5, 1), (5, 2), (6, 1), (7, 3), (9, 3)])
"""number of neighbours, and the budget"""
quick = settings(max_examples=25, deadline=None)


def mix(screen, rows, weights=None):
    rows = np.array(rows, dtype=float)
    weights = np.full(len(rows), 1 / len(rows)) if weights is None else weights
    rows.flags.writeable = weights.flags.writeable = False
    return screen(rows, weights, screen.init(None, None), None, None)


def draw(seed, k, d, whole=False):
    """Rows and weights; whole numbers, so that ties occur, or real ones."""
    rng = np.random.default_rng(seed)
    rows = rng.integers(-2, 3, (1 + k, d)).astype(float) if whole else rng.standard_normal((1 + k, d))
    weights = rng.uniform(0.1, 1.0, 1 + k)
    return rows, weights / weights.sum()


def krum_score(rows, i, f):
    squares = sorted(float((rows[i] - rows[j]) @ (rows[i] - rows[j])) for j in range(len(rows)) if j != i)
    return sum(squares[: max(len(rows) - f - 2, 1)])


# Krum, Multi-Krum and Bulyan


@quick
@given(seeds, shapes, st.booleans())
def test_krum_is_its_definition(seed, shape, whole):
    (k, f), (rows, _) = shape, draw(seed, shape[0], 3, whole)
    score = [krum_score(rows, i, max(min(f, (k - 2) // 2), 0)) for i in range(1 + k)]
    best = [i for i in range(1 + k) if score[i] <= min(score) + 1e-9]
    mixed = mix(Krum(f), rows)
    np.testing.assert_allclose(mixed.value, rows[best].mean(axis=0), rtol=0, atol=1e-12)
    np.testing.assert_allclose(mixed.trust, [(i in best) / len(best) for i in range(1, 1 + k)], rtol=0, atol=1e-12)


@quick
@given(seeds, shapes, st.sampled_from([None, 1, 2, 50]))
def test_multi_krum_is_its_definition(seed, shape, q):
    (k, f), (rows, _) = shape, draw(seed, shape[0], 3)
    f = max(min(f, (k - 2) // 2), 0)
    score = np.array([krum_score(rows, i, f) for i in range(1 + k)])
    count = min(q or 1 + k, 1 + k - f)
    limit = np.sort(score)[count - 1] * (1 + 1e-9)
    if np.count_nonzero(score <= limit) > count:
        return  # a tie at the border; see the next test
    np.testing.assert_allclose(mix(MultiKrum(f, q), rows).value, rows[score <= limit].mean(axis=0), rtol=0, atol=1e-12)


def test_vectors_with_equal_scores_share_the_places():
    rows = [[0.0], [1.0], [-1.0], [10.0], [-10.0]]  # scores 2, 5, 5, 181, 181 for f = 1
    np.testing.assert_allclose(mix(MultiKrum(1, q=2), rows).trust, [0.5, 0.5, 0, 0])
    mixed = mix(Krum(1), [[90.0], [0.0], [1.0], [2.0], [7.0], [8.0], [9.0]])
    np.testing.assert_allclose(mixed.value, [4.5])
    np.testing.assert_allclose(mixed.trust, [0, 0, 0.5, 0.5, 0, 0])


def bulyan(rows, f):
    """The definition, for rows without ties among the scores that matter."""
    m, left, chosen = len(rows), list(range(len(rows))), []
    for _ in range(m - 2 * f):
        score = [krum_score(rows[left], i, f) for i in range(len(left))]
        ties = [i for i in range(len(left)) if score[i] <= min(score) + 1e-9]
        pick = min(ties, key=lambda i: (left[i] != 0, tuple(rows[left[i]])))
        chosen.append(left.pop(pick))
    keep, value = m - 4 * f, []
    for column in rows[chosen].T:
        off = np.abs(column - np.median(column))
        reach = np.sort(off)[keep - 1]
        inside, at = off < reach - 1e-12, np.abs(off - reach) <= 1e-12
        value.append((column[inside].sum() + (keep - inside.sum()) * column[at].mean()) / keep)
    return value


@settings(max_examples=50, deadline=None)
@given(seeds, st.sampled_from([(2, 1), (6, 1), (9, 1), (12, 2)]), st.booleans())
def test_bulyan_is_its_definition(seed, shape, whole):
    (k, f), (rows, _) = shape, draw(seed, shape[0], 4, whole)
    expected = bulyan(rows, max(min(f, (k - 2) // 4), 0))
    np.testing.assert_allclose(mix(Bulyan(f), rows).value, expected, rtol=0, atol=1e-12)


def test_equal_vectors_have_equal_trust_in_bulyan():
    rows = np.random.default_rng(2).standard_normal((8, 3))
    rows[6] = rows[5] = rows[4]
    trust = mix(Bulyan(1), rows).trust
    assert 0 < trust[3] < 1
    np.testing.assert_allclose(trust[3:6], trust[3])


def test_bulyan_tells_vectors_that_were_not_chosen_from_extreme_values():
    rows = np.random.default_rng(8).standard_normal((9, 500))
    rows[3] = 1e90
    mixed = mix(Bulyan(1), rows)
    assert mixed.status[2] == Status.UNCHOSEN
    assert np.count_nonzero(mixed.status == Status.UNCHOSEN) == 2
    assert np.count_nonzero(mixed.status == Status.EXTREME) == 6
    assert np.all((mixed.trust > 0.3) == (mixed.status == Status.EXTREME))


# the best of all subsets


def best_sets(rows, f, cost):
    """All sets of m - f rows whose cost is the smallest."""
    sets = [list(each) for each in combinations(range(len(rows)), len(rows) - f)]
    costs = np.array([cost(rows[each]) for each in sets])
    limit = costs.min() + 1e-9 * max(costs.min(), 1e-3)
    return [each for each, c in zip(sets, costs, strict=True) if c <= limit]


def diameter(rows):
    return np.linalg.norm(rows[:, None] - rows[None], axis=2).max()


def spread(rows):
    z = rows - rows.mean(axis=0)
    return np.linalg.eigvalsh(z.T @ z)[-1]


@pytest.mark.parametrize(("screen", "cost"), [(MDA, diameter), (SMEA, spread)])
@quick
@given(seeds, shapes, st.integers(1, 3), st.booleans())
def test_subset_rules_are_the_mean_over_the_best_of_all_subsets(screen, cost, seed, shape, d, whole):
    (k, f), (rows, _) = shape, draw(seed, shape[0], d, whole)
    sets = best_sets(rows, min(f, k // 2), cost)
    mixed = mix(screen(f), rows)
    np.testing.assert_allclose(mixed.value, np.mean([rows[s].mean(axis=0) for s in sets], axis=0), rtol=0, atol=1e-12)
    shares = [np.mean([j in s for s in sets]) for j in range(1, 1 + k)]
    np.testing.assert_allclose(mixed.trust, shares, rtol=0, atol=1e-12)


def test_two_sets_can_have_the_smallest_diameter_without_any_symmetry():
    rows = [[0.0, -0.5], [0.0, 0.5], [0.8, 0.0], [-0.7, 0.1]]  # the first two decide, and either of the others fits
    mixed = mix(MDA(1), rows)
    np.testing.assert_allclose(mixed.trust, [1.0, 0.5, 0.5])
    np.testing.assert_allclose(mixed.value, np.mean([np.mean(np.delete(rows, j, 0), axis=0) for j in (2, 3)], axis=0))


def test_the_search_for_the_diameter_ends_soon_in_its_hardest_case():
    """Twelve pairs far from each other, of which one each has to go: 4096 sets are equally good."""
    angles = np.arange(24) * np.pi / 12
    rows = np.concatenate([np.zeros((16, 2)), np.stack([np.cos(angles), np.sin(angles)], axis=1)])
    mixed = mix(MDA(12), rows)
    np.testing.assert_allclose(mixed.trust[:15], 1.0)
    assert mixed.trust[15:].sum() == pytest.approx(12)


def test_smea_uses_the_set_of_mda_where_its_search_would_take_too_long(monkeypatch):
    rows, _ = draw(3, 11, 3)
    exact = mix(SMEA(3), rows).value
    monkeypatch.setattr(smea, "MAX_WORK", 100)
    np.testing.assert_array_equal(mix(SMEA(1), rows).value, mix(MDA(1), rows).value)
    assert np.abs(mix(MDA(1), rows).value - exact).max() > 0.01


def test_more_neighbours_than_smea_can_take_are_refused_unless_forced():
    assert [SMEA(f).most_neighbours() for f in range(1, 9)] == [135, 47, 28, 21, 18, 16, 16, 16]
    raw = {"data": "synthetic:rows=20,features=2", "topology": "complete", "ranks": 24, "screen": "smea:f=4"}
    raw["algorithm"] = "diffusion"
    with pytest.raises(CompatibilityError, match=r"'smea' with f=4.* 21 "):
        plan(parse_config(raw))
    assert plan(parse_config({**raw, "ranks": 22})).warnings == ()
    assert plan(parse_config({**raw, "screen": "bucketing:s=2+smea:f=4"})).screen.most_neighbours() == 42
    assert "21 neighbours" in plan(parse_config({**raw, "force": True})).warnings[0]


# repeated removal of the farthest


def without_farthest(rows, weights, f, first):
    """The definition, for rows without ties."""
    left = list(range(len(rows)))
    for _ in range(f):
        mean = np.average(rows[left], axis=0, weights=weights[left])
        left.remove(max(left[first:], key=lambda i: np.linalg.norm(rows[i] - mean)))
    return np.average(rows[left], axis=0, weights=weights[left]), left


@pytest.mark.parametrize("kind", [FABA, IOS])
@quick
@given(seeds, shapes)
def test_faba_and_ios_are_their_definitions(kind, seed, shape):
    (k, f), (rows, weights) = shape, draw(seed, shape[0], 3)
    weights = np.minimum(weights, 1 / (1 + k))  # as those of every graph with 'metropolis' weights
    weights[0] += 1 - weights.sum()
    used = weights if kind is IOS else np.ones(1 + k)
    value, left = without_farthest(rows, used, min(f, k // 2), first=int(kind is IOS))
    mixed = mix(kind(f), rows, weights)
    np.testing.assert_allclose(mixed.value, value, rtol=0, atol=1e-12)
    np.testing.assert_array_equal(mixed.trust, [float(j in left) for j in range(1, 1 + k)])


def test_ios_never_drops_the_local_vector_and_faba_does():
    rows = [[9.0], [0.0], [1.0], [2.0], [3.0]]
    np.testing.assert_allclose(mix(IOS(1), rows).value, [(9 + 1 + 2 + 3) / 4])
    np.testing.assert_allclose(mix(FABA(1), rows).value, [1.5])


def test_vectors_at_equal_distances_lose_equal_shares():
    rows = [[0.0], [1.0], [-1.0], [3.0], [-3.0]]
    mixed = mix(FABA(1), rows)
    np.testing.assert_allclose(mixed.trust, [1, 1, 0.5, 0.5])
    np.testing.assert_allclose(mixed.value, [0.0], atol=1e-15)
    np.testing.assert_allclose(mix(FABA(2), rows).trust, [1, 1, 0, 0], atol=1e-15)
    np.testing.assert_allclose(mix(IOS(2), np.zeros((5, 2))).trust, np.full(4, 0.5))


def test_a_byzantine_neighbour_with_a_large_weight_does_not_outweigh_the_others_in_ios():
    rows = np.array([[0.0], [1.0], [-1.0], [1e30]])
    mixed = mix(IOS(1), rows, np.array([0.1, 0.1, 0.1, 0.7]))
    np.testing.assert_array_equal(mixed.trust, [1.0, 1.0, 0.0])
    assert abs(mixed.value.item()) <= 1


@pytest.mark.parametrize("screen", [MultiKrum(0), Bulyan(0), MDA(0), SMEA(0), FABA(0), IOS(0)], ids=str)
def test_with_a_budget_of_0_it_is_the_average(screen):
    rows, weights = draw(5, 6, 20_000)
    mixed = mix(screen, rows, weights)
    expected = mix(Average(), rows, weights if isinstance(screen, IOS) else None).value
    np.testing.assert_allclose(mixed.value, expected, rtol=0, atol=0 if isinstance(screen, IOS) else 1e-12)
    np.testing.assert_array_equal(mixed.trust, np.ones(6))
    assert mixed.status is None or not mixed.status.any()


# geometric median


def smoothed(rows, nu, z):
    t = np.linalg.norm(rows - z, axis=1)
    return np.where(t > nu, t, (t**2 / nu + nu) / 2).sum()


@settings(max_examples=6, deadline=None)
@given(seeds, st.integers(1, 9), st.integers(1, 4), st.sampled_from([0.01, 1.0]))
def test_weiszfeld_steps_lower_the_smoothed_sum_and_end_where_the_forces_cancel(seed, k, d, nu):
    rows, _ = draw(seed, k, d)
    lengths = np.sort(np.linalg.norm(rows[1:] - rows[0], axis=1))
    width = nu * lengths[(k - 1) // 2]
    values = [mix(GeometricMedian(nu, steps), rows).value for steps in (1, 2, 3, 9, 1000)]
    sums = np.array([smoothed(rows, width, z) for z in [rows[0], *values]])
    assert np.all(np.diff(sums) <= 1e-12 * sums[0])
    pull = np.linalg.norm(rows - values[-1], axis=1, keepdims=True)
    assert np.linalg.norm(((rows - values[-1]) / np.maximum(width, pull)).sum(axis=0)) < 1e-3


def test_what_half_of_the_neighbours_send_is_the_median_if_it_is_the_local_vector():
    rows = np.array([[1.0, 2.0], [1.0, 2.0], [1.0, 2.0], [5.0, 5.0], [1e80, 0.0]])
    mixed = mix(GeometricMedian(), rows)
    np.testing.assert_array_equal(mixed.value, rows[0])
    np.testing.assert_array_equal(mixed.trust, [1, 1, 0, 0])
    np.testing.assert_array_equal(mixed.status, [Status.KEPT, Status.KEPT, Status.FAR, Status.FAR])


@pytest.mark.parametrize("size", [1.0, 1e6, 1e90])
def test_steps_on_inner_products_are_steps_on_vectors(size):
    rows, weights = draw(6, 7, 1500)
    rows[[2, 3]] *= size
    lengths = np.sort(np.linalg.norm(rows[1:] - rows[0], axis=1))
    z = rows[0]
    for _ in range(9):
        share = 1 / np.maximum(np.linalg.norm(rows - z, axis=1), 0.01 * lengths[3])
        z = share @ rows / share.sum()
    mixed = mix(GeometricMedian(0.01, steps=9), rows, weights)
    np.testing.assert_allclose(mixed.value, z, rtol=0, atol=1e-12)
    np.testing.assert_allclose(mixed.trust, np.minimum(8 * share[1:] / share.sum(), 1), rtol=0, atol=1e-12)


# all of them

RULES = [Krum, MultiKrum, Bulyan, MDA, SMEA, FABA, IOS]


@pytest.mark.parametrize("rule", [MultiKrum, MDA, SMEA, FABA, IOS])
@pytest.mark.parametrize("same", [False, True])
def test_far_malicious_vectors_are_left_out_and_the_rest_is_averaged(rule, same):
    rng = np.random.default_rng(7)
    for size in (1e3, 1e90):
        rows = rng.standard_normal((9, 2000))
        rows[[2, 5]] = size * rng.standard_normal((1 if same else 2, 2000))
        mixed = mix(rule(2), rows)
        honest = np.delete(rows, [2, 5], axis=0)
        np.testing.assert_allclose(mixed.value, honest.mean(axis=0), rtol=0, atol=1e-14)
        np.testing.assert_array_equal(mixed.trust, [1, 0, 1, 1, 0, 1, 1, 1])
        status = Status.FAR if rule in (FABA, IOS) else Status.UNCHOSEN
        np.testing.assert_array_equal(mixed.status, np.where(mixed.trust < 1, status, Status.KEPT))


@pytest.mark.parametrize(
    "screen", [Krum(2), MultiKrum(2), MDA(2), SMEA(2), FABA(2), IOS(2), GeometricMedian()], ids=str
)
def test_a_rotation_of_the_input_rotates_the_answer(screen):
    rotation, _ = np.linalg.qr(np.random.default_rng(11).standard_normal((5, 5)))
    for seed in range(4):
        rows, weights = draw(seed, 8, 5)
        turned, straight = mix(screen, rows @ rotation, weights), mix(screen, rows, weights)
        np.testing.assert_allclose(turned.value, straight.value @ rotation, rtol=0, atol=1e-11)
        np.testing.assert_allclose(turned.trust, straight.trust, rtol=0, atol=1e-9)


SEARCHED = [
    *((Krum, 0.8, 3), (MultiKrum, 0.75, 3), (Bulyan, 0.65, 3), (MDA, 0.85, 1), (SMEA, 0.85, 1)),
    *((FABA, 0.6, 1), (IOS, 0.5, 1), (lambda f: GeometricMedian(), 0.45, 1)),
]
"""a rule, the share of its proven bound that a search reaches at least, and the fewest vectors for a budget of 0"""


def reached(screen, rows, f):
    """|value - x| over the largest distance of an honest neighbour; the malicious vectors are the last f rows."""
    near = np.linalg.norm(rows[1 : len(rows) - f] - rows[0], axis=1).max()
    return float(np.linalg.norm(mix(screen, rows).value - rows[0]) / near)


@pytest.mark.parametrize(("rule", "share", "extra"), SEARCHED)
def test_a_search_comes_near_the_proven_bound_and_never_exceeds_it(rule, share, extra):
    rng, nearest = np.random.default_rng(12), 0.0
    for f, more in ((1, 3), (2, 0), (2, 3)):
        screen = rule(f)
        m = (4 if rule is Bulyan else 2) * f + extra + more
        bound = screen.bound(np.full(m, 1 / m), f, 1).factor
        starts = []
        for _ in range(40):  # honest vectors in clusters on a line, malicious ones beyond them
            rows = rng.choice([-1.0, 0.0, 1.0, 1.0], (m, 1)) + 0.01 * rng.standard_normal((m, 1))
            rows[0], rows[m - f :] = 0.0, rng.uniform(1, 4) + 0.01 * rng.standard_normal((f, 1))
            starts.append((reached(screen, rows, f), rows))
        best, rows = max(starts, key=lambda start: start[0])
        for _ in range(80):
            trial = rows + rng.choice([1e-3, 0.03, 0.3]) * rng.standard_normal((m, 1)) * (rng.random((m, 1)) < 0.4)
            ratio = reached(screen, trial, f)
            if ratio > best:
                best, rows = ratio, trial
        assert best <= bound * (1 + 1e-9)
        nearest = max(nearest, best / bound)
    assert nearest >= share  # a search that comes nowhere near proves nothing


@pytest.mark.parametrize(
    ("component", "setting"),
    [
        (Krum, {"f": -1}),
        (MultiKrum, {"f": -1}),
        (MultiKrum, {"q": 0}),
        (MDA, {"f": -1}),
        (MDA, {"f": 13}),
        (SMEA, {"f": -1}),
        (SMEA, {"f": 9}),
        (GeometricMedian, {"nu": 0.0}),
        (GeometricMedian, {"nu": float("nan")}),
        (GeometricMedian, {"steps": 0}),
    ],
)
def test_a_wrong_setting_is_refused_by_its_name_and_value(component, setting):
    ((key, value),) = setting.items()
    with pytest.raises(ConfigError, match=f"'.+' has {key}={value}"):
        component(**setting)


def test_capacities_and_least_neighbours():
    screens = [rule(2) for rule in RULES]
    assert [screen.least_neighbours() for screen in screens] == [6, 6, 10, 4, 4, 4, 4]
    for screen in screens:
        assert screen.capacity(screen.least_neighbours()) == 2
        assert screen.capacity(screen.least_neighbours() - 1) == 0
    assert [rule(0).least_neighbours() for rule in RULES] == [0] * 7
    assert [GeometricMedian().capacity(k) for k in range(6)] == [0, 0, 1, 1, 2, 2]
