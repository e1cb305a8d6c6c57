"""What every screen promises, checked for each registered one and for one that is made up here.

A check is a function of a screen. What it needs to know of the screen, the screen says itself.
"""

from dataclasses import dataclass, fields, replace
from functools import cache
from types import MappingProxyType

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.message_status import Status
from dmtl.core.node import Node
from dmtl.core.task import Smooth
from dmtl.core.types import Bound, Inbox, Mixed, Screen, View
from dmtl.network.guarantees import HonestGraph
from dmtl.network.weights import build_adjacency_matrix
from dmtl.screens.common.budget import Budgeted
from dmtl.screens.common.distances import average_clipped_rows, compute_distances, sum_neighbour_weights
from dmtl.screens.piped import Piped
from dmtl.settings.registry import find_component, list_component_names
from dmtl.settings.specs import make_from_spec, parse_spec
from tests.support.networks import mixer

MORE = (
    *("centred-clipping:tau=0.3,iterations=3", "geometric-median:nu=0.1,steps=3", "multi-krum:q=2"),
    "self-centred-clipping:tau=0.7",
)
"""other code paths of some screens"""
PIPES = (
    *("nnm:f=1+trimmed-mean:b=1", "nnm:f=1+krum:f=1", "clip:tau=0.7+median", "bucketing:s=2+median"),
    *("gate:factor=2+average", "arc:f=1+average", "arc:f=2+median"),
)


def screens():
    """Yield each registered screen with its example, with a budget of 2, and with every switch turned; then others."""
    for name in list_component_names("screen"):
        component = find_component("screen", name)
        example = component(**component.example)
        yield example
        for field in fields(example):
            value = getattr(example, field.name)
            if isinstance(value, bool) or (isinstance(example, Budgeted) and field.name == example.letter):
                yield replace(example, **{field.name: not value if isinstance(value, bool) else 2})
    for text in MORE:
        yield make_from_spec("screen", parse_spec(text, "screen"))
    for text in PIPES:
        *pre, last = text.split("+")
        yield Piped(
            tuple(make_from_spec("pre-screen", parse_spec(part, "pre-screen")) for part in pre),
            make_from_spec("screen", parse_spec(last, "screen")),
        )


def rescaled(component, length, coordinate):
    """The same screen in other units: lengths of vectors and single coordinates times these factors."""
    if isinstance(component, Piped):
        parts = [rescaled(part, length, coordinate) for part in (*component.pre, component.screen)]
        return Piped(tuple(parts[:-1]), parts[-1])
    factors = {name: length if unit == "length" else coordinate for name, unit in component.units.items()}
    values = {name: getattr(component, name) for name in factors}
    return replace(component, **{name: factors[name] * value for name, value in values.items() if value is not None})


def view(k):
    ones = np.ones(k)
    ranks = tuple(range(1, 1 + k))
    weights = np.full(1 + k, 1 / (1 + k))
    return View(0, ranks, ranks, weights, weights, ones, 3, False, (), ones, 5)


class Bowl(Smooth):
    """Data whose loss at w is |w - centre|^2 / 2 on each row, those held out too."""

    smoothness = 1.0
    strong_convexity = 1.0
    held_out_rows = 6

    def __init__(self, centre):
        self.centre = centre
        self.dim = len(centre)

    def loss(self, w, rng=None):
        with np.errstate(all="ignore"):
            return float(np.dot(w - self.centre, w - self.centre)) / 2

    def grad(self, w, rng=None):
        return w - self.centre

    def held_out_losses(self, models):
        return np.tile([[self.loss(w)] for w in models], (1, self.held_out_rows)).reshape(len(models), -1)


def mix(screen, rows, weights, task=None, byzantine=0):
    """Call a screen with inputs that cannot be written to.

    The data, if none are given, are best explained between the local vector and the mean of all. An oracle knows that
    the first ``byzantine`` neighbours are Byzantine.
    """
    rows, weights = np.ascontiguousarray(rows), np.ascontiguousarray(weights)
    rows.flags.writeable = weights.flags.writeable = False
    here = view(len(rows) - 1)._replace(colluders=tuple(range(1, 1 + byzantine)))
    task = task or Bowl(0.7 * rows[0] + 0.3 * rows.mean(axis=0))
    return screen(rows, weights, screen.init(task, here), task, here)


def draw_weights(rng, k, dtype=np.float64):
    weights = rng.uniform(0.2, 1.0, 1 + k)
    return (weights / weights.sum()).astype(dtype)


def cases(seed, count=9):
    """Rows and weights of many shapes; small integers among them, so that ties occur."""
    rng = np.random.default_rng(seed)
    for case in range(count):
        k, d = int(rng.integers(1, 9)), int(rng.choice([1, 2, 5, 40]))
        rows = rng.integers(-2, 3, (1 + k, d)).astype(float) if case % 3 == 0 else rng.standard_normal((1 + k, d))
        yield rng, rows, draw_weights(rng, k)


def ties_may_break(screen, rows):
    """A pre-screen may separate equal values by a rounding error, and trust counts the equal ones."""
    return isinstance(screen, Piped) and np.array_equal(rows, np.round(rows))


def answers_with_a_new_vector_and_a_share_of_each_neighbour_in_any_precision(screen):
    for _, rows, weights in cases(0):
        rows, weights = rows.astype(np.float32), weights.astype(np.float32)
        single, double = (mix(screen, rows.astype(t), weights.astype(t)) for t in (np.float32, np.float64))
        for mixed, dtype in ((single, np.float32), (double, np.float64)):
            assert isinstance(mixed, Mixed)
            assert (mixed.value.shape, mixed.value.dtype) == (rows[0].shape, dtype)
            assert mixed.trust.shape == (len(rows) - 1,)
            assert ((mixed.trust >= 0) & (mixed.trust <= 1)).all()
            assert mixed.status is None or (len(mixed.status) == len(rows) - 1 and set(mixed.status) <= set(Status))
            assert not np.shares_memory(mixed.value, rows)
        np.testing.assert_allclose(single.value, double.value, rtol=1e-5, atol=1e-5)
        np.testing.assert_allclose(single.trust, double.trust, rtol=1e-5, atol=1e-5)


def gives_the_same_bytes_for_the_same_input(screen):
    for _, rows, weights in cases(1, 3):
        one, two = mix(screen, rows, weights), mix(screen, rows, weights)
        assert (one.value.tobytes(), one.trust.tobytes()) == (two.value.tobytes(), two.trust.tobytes())


def keeps_the_local_vector_without_neighbours_and_among_equal_ones(screen):
    for _, rows, weights in cases(2, 6):
        np.testing.assert_array_max_ulp(mix(screen, np.tile(rows[0], (len(rows), 1)), weights).value, rows[0], maxulp=4)
        alone = mix(screen, rows[:1], np.ones(1))
        np.testing.assert_array_equal(alone.value, rows[0])
        assert alone.trust.shape == (0,)


def does_not_depend_on_the_order_of_neighbours(screen):
    if isinstance(screen, Piped) and any(part.left(8) < 8 for part in screen.pre):
        return  # groups are drawn by place
    for rng, rows, weights in cases(3, 30):
        order = np.concatenate([[0], 1 + rng.permutation(len(rows) - 1)])
        one, two = mix(screen, rows, weights), mix(screen, rows[order], weights[order])
        np.testing.assert_allclose(two.value, one.value, rtol=0, atol=1e-12)
        if not ties_may_break(screen, rows):
            np.testing.assert_allclose(two.trust, one.trust[order[1:] - 1], rtol=0, atol=1e-12)


def moves_with_the_origin_unless_it_measures_from_zero(screen):
    for rng, rows, weights in cases(4, 6):
        shift = 1000 * rng.standard_normal(rows.shape[1])
        moved = mix(screen, rows + shift, weights).value - shift
        if not screen.measures_from_zero:
            np.testing.assert_allclose(moved, mix(screen, rows, weights).value, rtol=0, atol=1e-9)


def changes_units_with_its_input_and_its_settings(screen):
    for factor in (2.0**-40, 1e20):
        for _, rows, weights in cases(5, 6):
            mixed = mix(screen, rows, weights)
            grown = mix(rescaled(screen, factor, factor), factor * rows, weights)
            np.testing.assert_allclose(grown.value / factor, mixed.value, rtol=0, atol=1e-12)
            if not ties_may_break(screen, rows):
                np.testing.assert_allclose(grown.trust, mixed.trust, rtol=0, atol=1e-12)


def treats_many_columns_like_few(screen):
    rng = np.random.default_rng(6)
    rows, weights = rng.standard_normal((6, 50)), draw_weights(rng, 5)
    mixed = mix(screen, rows, weights)
    repeated = mix(rescaled(screen, np.sqrt(400), 1.0), np.tile(rows, 400), weights)
    np.testing.assert_allclose(repeated.value, np.tile(mixed.value, 400), rtol=0, atol=1e-12)
    np.testing.assert_allclose(repeated.trust, mixed.trust, rtol=0, atol=1e-12)


def displacement(screen, honest, malicious, weights):
    """How far the malicious rows move the value; the best model for the data is near the honest, within their reach."""
    rows, task = np.concatenate([honest[:1], malicious, honest[1:]]), Bowl(honest.mean(axis=0) + 1)
    return float(np.linalg.norm(mix(screen, rows, weights, task, len(malicious)).value - honest[0]))


def bounds_the_influence_of_as_many_byzantine_neighbours_as_it_says(screen):
    """Against messages of all lengths, and against a search; ``bound`` says how far they get."""
    capacities = [screen.capacity(k) for k in range(20)]
    assert capacities == sorted(capacities)
    assert all(0 <= b <= k for k, b in enumerate(capacities))
    rng, farthest = np.random.default_rng(7), 0.0
    for k, d in ((5, 1), (6, 5), (7, 2), (8, 2)):
        b = screen.capacity(k)
        weights = draw_weights(rng, k)
        assert b == k or screen.bound(weights, b + 1, d) is None
        for _ in range(4):
            honest = rng.standard_normal((1 + k - b, d))
            bound = screen.bound(weights, b, d)
            farthest_honest = np.linalg.norm(honest[1:] - honest[0], axis=1).max(initial=0.0)
            most = np.inf if bound is None else bound.factor * farthest_honest + bound.length
            malicious, best = rng.standard_normal((b, d)), 0.0
            for step in range(25):
                trial = malicious * np.exp(rng.normal(0, 2, (b, 1))) + rng.standard_normal((b, d))
                if step < 5:
                    trial = 10.0 ** rng.uniform(0, 30) * rng.standard_normal((b, d))
                moved = displacement(screen, honest, trial, weights)
                assert np.isfinite(moved)
                assert moved <= most * (1 + 1e-9) + 1e-12
                if step >= 5 and moved > best:
                    malicious, best = trial, moved
            farthest = max(farthest, best)
    assert farthest > 0  # uneven weights may leave no neighbour in some of them, not in all


@cache
def two_groups(b, across):
    """Two complete graphs of seven honest ranks, each rank with so many links to the other group."""
    graph = nx.disjoint_union(nx.complete_graph(7), nx.complete_graph(7))
    graph.add_edges_from((i, 7 + (i + shift) % 7) for i in range(7) for shift in range(across))
    links, n = build_adjacency_matrix(graph), 14
    weights = np.where(links | np.eye(n, dtype=bool), 1 / (7 + across + b), 0.0)
    return HonestGraph(b, True, True, links, np.full(n, 6 + across + b), weights, weights.max(axis=1), True)


def is_stuck_where_agreement_is_called_impossible(screen):
    """Where all ranks of a group agree, the links to the other group do not move them."""
    if not isinstance(screen, Budgeted) or screen.budget == 0:
        return
    rng, b = np.random.default_rng(8), screen.budget
    for across in range(1, 2 * b + 1):
        verdict = screen.agreement(two_groups(b, across))
        if verdict is None or verdict.word != "impossible":
            continue
        k = max(4 * b + 3, 6 + across + b)
        rows = np.tile(rng.standard_normal(3), (1 + k, 1))
        rows[1 + rng.permutation(k)[:across]] += 10.0 ** rng.uniform(-3, 3) * rng.standard_normal((across, 3))
        for weights in (np.full(1 + k, 1 / (1 + k)), draw_weights(rng, k)):
            np.testing.assert_allclose(mix(screen, rows, weights).value, rows[0], rtol=0, atol=1e-12 * abs(rows).max())


def shows_a_bad_row_if_it_is_linear(screen):
    for bad in (np.nan, np.inf) if screen.linear else ():
        rows = np.ones((4, 20_000))
        rows[2, 17_000] = bad
        assert not np.isfinite(mix(screen, rows, np.full(4, 0.25)).value[17_000])


def inbox(rows, age):
    block = rows[:, None].copy()
    block[1:][np.array(age) < 0] = make_silence_marker(float)
    return Inbox(block[1:], np.array(age), (block[:, 0],), block.reshape(len(block), -1), 1e100)


def received(screen, rows, age=None):
    """What a node mixes of these messages."""
    k, d = len(rows) - 1, rows.shape[1]
    node = Node(view(k), Bowl(np.full(d, 0.3)), Laplacian(), screen)
    with np.errstate(all="ignore"):
        return mixer(node, node.start(rows[0]), inbox(rows, [0] * k if age is None else age))()


def treats_an_invalid_message_as_missing_bit_for_bit(screen):
    rng = np.random.default_rng(9)
    for k in (1, 3, 7):
        rows = rng.standard_normal((1 + k, 4))
        missing = received(screen, rows, [-1] + [0] * (k - 1))
        assert np.isfinite(missing).all()
        for column, garbage in ((0, np.nan), (-1, -np.inf), (0, 1e300)):
            spoilt = rows.copy()
            spoilt[1, column] = garbage
            assert received(screen, spoilt).tobytes() == missing.tobytes()


def copes_with_however_few_messages(screen):
    rows = np.random.default_rng(10).standard_normal((9, 3))
    for left in range(9):
        value = received(screen, rows, [0] * left + [-1] * (8 - left))
        assert np.isfinite(value).all()
        assert left or np.array_equal(value, rows[0])


def copes_with_tiny_and_huge_numbers(screen):
    rng = np.random.default_rng(11)
    for size in (5e-324, 1e-200, 1e90):
        rows = size * rng.standard_normal((6, 5))
        with np.errstate(all="ignore"):
            value = mix(screen, rows, draw_weights(rng, 5)).value
        assert np.isfinite(value).all()
        assert np.abs(value).max() <= 6 * max(np.abs(rows).max(), 5e-324)


CHECKS = (
    answers_with_a_new_vector_and_a_share_of_each_neighbour_in_any_precision,
    gives_the_same_bytes_for_the_same_input,
    keeps_the_local_vector_without_neighbours_and_among_equal_ones,
    does_not_depend_on_the_order_of_neighbours,
    moves_with_the_origin_unless_it_measures_from_zero,
    changes_units_with_its_input_and_its_settings,
    treats_many_columns_like_few,
    bounds_the_influence_of_as_many_byzantine_neighbours_as_it_says,
    is_stuck_where_agreement_is_called_impossible,
    shows_a_bad_row_if_it_is_linear,
    treats_an_invalid_message_as_missing_bit_for_bit,
    copes_with_however_few_messages,
    copes_with_tiny_and_huge_numbers,
)


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
@pytest.mark.parametrize("screen", list(screens()), ids=str)
def test_a_screen(screen, check):
    check(screen)


@dataclass(frozen=True, slots=True)
class Soft(Screen):
    """Soft clipping with Welsch's loss: value = x + sum_j w_j exp(-|x_j - x|^2 / (2 h^2)) (x_j - x)."""

    h: float

    units = MappingProxyType({"h": "length"})
    example = MappingProxyType({"h": 0.7})

    def capacity(self, neighbours):
        return neighbours

    def bound(self, weights, byzantine, d):
        return Bound(0.0, self.h * np.exp(-0.5) * sum_neighbour_weights(weights))

    def __call__(self, rows, weights, memory, task, view):
        return average_clipped_rows(rows, weights, np.exp(-((compute_distances(rows) / self.h) ** 2) / 2))


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_a_new_screen_needs_no_line_here(check):
    check(Soft(**Soft.example))
