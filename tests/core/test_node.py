"""A node between its mailbox and its method: what is refused, who gets its weight, what the screen sees."""

from __future__ import annotations

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.mailbox import MAX_NORM, Mailbox, compute_weighted_sum, make_silence_marker
from dmtl.core.mixing import Damped
from dmtl.core.node import Node
from dmtl.core.types import Mixed, Outbox, Screen
from dmtl.screens.average import Average
from dmtl.screens.median import Median
from tests.support.networks import GRAPHS, mixer, network, quadratics

BAD = (np.nan, np.inf, -np.inf, 0.6e100, 1e300, make_silence_marker(np.float64))


def prepared(node: Node, rows: list[float]):
    """The node's state and an inbox with these constant messages, its own being 1."""
    box = node.mailbox()
    box.clear()
    box.post(Outbox((np.ones(4),)))
    for row, value in enumerate(rows):
        box.received[row] = value
    return node.start(), box.open()


def hub(screen) -> Node:
    return network(GRAPHS["star"], Diffusion(0.0), quadratics(8), screen)[0]


class Tolerant(Screen):
    """A screen that bounds any number of attackers, so that no place is filled for it."""

    def capacity(self, neighbours):
        return neighbours


def test_a_screen_without_the_base_class_gets_the_local_vector_in_every_empty_place():
    class Plain:
        linear = False

        def init(self, task, view):
            return ()

        def __call__(self, rows, weights, memory, task, view):
            return Mixed(rows.sum(axis=0), np.ones(len(rows) - 1))

    node = hub(Plain())
    after = node.step(*prepared(node, [10.0, np.nan, 10.0, 10.0, np.inf, 10.0, 10.0]))
    assert after.x.tolist() == [53] * 4


def test_a_screen_sees_whose_rows_are_there_and_the_state_keeps_all():
    seen = []

    class Spy(Tolerant):
        linear = False

        def init(self, task, view):
            assert view.sources == (1, 2, 3, 4, 5, 6, 7)
            return ()

        def __call__(self, rows, weights, memory, task, view):
            seen.append((rows[1:, 0].tolist(), view))
            assert np.array_equal(weights, view.weights)
            assert abs(weights.sum() - 1) < 1e-15
            return Mixed(rows[0].copy(), rows[1:, 0] / 100)

    node = hub(Spy())
    couplings = np.arange(1.0, 8.0)
    state, inbox = prepared(node, [1.0, np.nan, 3.0, 4.0, np.inf, 6.0, 7.0])
    state = state._replace(view=state.view._replace(couplings=couplings, trust=couplings / 10))
    after = node.step(state, inbox)
    (rows, view), whole = seen[0], state.view
    assert rows == [1, 3, 4, 6, 7]
    assert view.sources == (1, 3, 4, 6, 7)
    assert view.couplings.tolist() == [1, 3, 4, 6, 7]
    assert view.trust.tolist() == [0.1, 0.3, 0.4, 0.6, 0.7]
    assert view._replace(**{key: getattr(whole, key) for key in ("sources", "weights", "couplings", "trust")}) == whole
    assert after.view.sources == whole.sources
    assert after.view.trust.tolist() == [0.01, 0, 0.03, 0.04, 0, 0.06, 0.07]
    _, inbox = prepared(node, [1.0] * 7)
    node.step(state, inbox)
    assert seen[1][1] is state.view


def test_messages_that_a_method_rejects_have_no_effect_and_the_local_vector_has_their_weight():
    node = hub(Average())
    state, inbox = prepared(node, [2.0, 3.0, 2.0, 2.0, 2.0, 2.0, 1e9])
    mix, weights = mixer(node, state, inbox), state.view.weights
    mix()
    mix.reject(np.isin(range(7), (1, 6)))
    local = weights[0] + weights[[2, 7]].sum()
    np.testing.assert_allclose(mix(), local + 2 * (1 - local), rtol=1e-15)
    assert mix.trust().tolist() == [1, 0, 1, 1, 1, 1, 0]


def test_a_damped_average_moves_the_copy_of_the_given_vector_as_far_as_the_vector():
    node = hub(Average())
    state, inbox = prepared(node, [2.0] * 7)
    sent, copies, w = np.full((1, 4), 1.5), np.ones((1, 4)), state.view.weights[0]
    mix = Damped(mixer(node, state, inbox), sent, copies, 0.25)
    np.testing.assert_allclose(mix(), 1.5 + 0.25 * (w * 1 + (1 - w) * 2 - 1), rtol=1e-15)
    copy = 5 - (1.5 - 1)
    np.testing.assert_allclose(mix(0, np.full(4, 5.0)), 5 + 0.25 * (w * copy + (1 - w) * 2 - copy), rtol=1e-15)


@pytest.mark.parametrize("bad", BAD)
@pytest.mark.parametrize("screen", [Average(), Median()])
def test_an_invalid_message_is_rejected_and_its_weight_goes_to_the_local_vector(bad, screen):
    seen = {}

    class Spy(Tolerant):
        linear = screen.linear

        def init(self, task, view):
            return ()

        def __call__(self, rows, weights, memory, task, view):
            seen.update(rows=rows.copy(), weights=weights.copy())
            return Mixed(weights @ rows, np.ones(len(rows) - 1))

    node = hub(Spy())
    state, inbox = prepared(node, [2.0, bad, 2.0, 2.0, bad, 2.0, 2.0])
    mix = mixer(node, state, inbox)
    with np.errstate(over="ignore"):
        value = mix()
    assert seen["rows"].shape == (6, 4)
    assert seen["weights"].sum() == pytest.approx(1)
    assert seen["weights"][0] == pytest.approx(state.view.weights[0] + 2 * state.view.weights[1])
    assert np.allclose(value, seen["weights"][0] + 2 * (1 - seen["weights"][0]))
    assert mix.trusted.tolist() == [1, 0, 1, 1, 0, 1, 1]
    assert inbox.valid.tolist() == [True, False, True, True, False, True, True]


def test_nothing_said_is_age_minus_one_and_garbage_is_not():
    _, inbox = prepared(hub(Average()), [2.0, make_silence_marker(np.float64), np.nan, 2.0, 2.0, 2.0, 2.0])
    assert inbox.age.tolist() == [0, -1, 0, 0, 0, 0, 0]


def test_if_all_are_refused_the_own_vector_stays():
    node = hub(Average())
    state, inbox = prepared(node, [np.nan] * 7)
    assert np.array_equal(mixer(node, state, inbox)(), np.ones(4))


def test_two_lies_that_cancel_to_a_sum_of_nothing_are_an_average_like_any_other():
    node = hub(Average())
    state, inbox = prepared(node, [1e90, -1e90, 1.0, 1.0, 1.0, 1.0, 1.0])
    assert np.isfinite(mixer(node, state, inbox)()).all()


def test_a_mixer_takes_another_own_vector_without_touching_the_buffers():
    node = hub(Average())
    state, inbox = prepared(node, [2.0] * 7)
    mix = mixer(node, state, inbox)
    weight = state.view.weights[0]
    assert np.allclose(mix(0, np.full(4, 5.0)), 5 * weight + 2 * (1 - weight))
    assert np.allclose(mix(0), weight + 2 * (1 - weight))


@pytest.mark.parametrize("dtype", ["float64", "float32"])
def test_a_mark_survives_every_copy_and_is_no_other_nan(dtype):
    view = hub(Average()).view
    box = Mailbox(view, (2, 3), dtype)
    box.clear()
    assert box.missing() == list(range(7))
    box.received[:] = np.full((7, 2, 3), make_silence_marker(dtype)).copy()
    assert box.missing() == list(range(7))
    box.received[3] = np.nan
    box.received[5] = 0.0
    assert box.missing() == [0, 1, 2, 4, 6]


def test_an_inbox_cannot_be_written_to():
    _, inbox = prepared(hub(Average()), [2.0] * 7)
    for array in (inbox.messages, inbox.age, inbox.rows[0]):
        with pytest.raises(ValueError, match="read-only"):
            array[0] = 0


@given(
    k=st.integers(1, 6),
    d=st.sampled_from([1, 7, 4096 // 4, 4096 + 1, 13 * 4096 + 5]),
    seed=st.integers(0, 1000),
    fault=st.none() | st.tuples(st.integers(0, 6), st.floats(0, 1), st.sampled_from(BAD)),
)
def test_the_weighted_sum_is_the_sum_and_its_square_shows_every_bad_row(k, d, seed, fault):
    rng = np.random.default_rng(seed)
    rows, weights = rng.standard_normal((1 + k, d)), rng.uniform(0.1, 1, 1 + k)
    if fault:
        rows[fault[0] % (1 + k), int(fault[1] * (d - 1))] = fault[2]
    with np.errstate(all="ignore"):
        value, square = compute_weighted_sum(weights, rows)
    if fault:
        assert not square <= (MAX_NORM[8] * 0.01) ** 2
    else:
        assert np.allclose(value, (weights[:, None] * rows).sum(axis=0), atol=1e-12)
        assert square == pytest.approx(value @ value)
