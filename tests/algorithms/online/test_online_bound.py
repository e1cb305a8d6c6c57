"""The bound on the online loss of 'hedged-stream', for the very loss that a run reports."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dmtl.algorithms.online._hedge import Hedge
from dmtl.algorithms.online._hedged_stream import AloneOnStream, HedgedStream
from dmtl.algorithms.wrappers.streamed import Streamed
from dmtl.data.pool import Dataset
from dmtl.tasks.least_squares import LeastSquares, LeastSquaresTask
from dmtl.tasks.logistic import Logistic
from dmtl.tasks.softmax import Softmax

INBOX = SimpleNamespace(valid=np.ones(1, bool))
LOSSES = {0: LeastSquares(), 2: Logistic(), 3: Softmax()}
FORCES = st.sampled_from([0, 0.3, -0.3, 3, -3, 1e4, -1e4, 1e14, 1e99, np.nan])


def build_task(x, y, classes=0):
    return LOSSES[classes].build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes))


def draw_task(classes, rows, seed, unit=1.0):
    """Return a task whose features and noise have heavy tails."""
    rng = np.random.default_rng(seed)
    x = rng.standard_t(2, (rows, 3))
    scores = x @ rng.normal(size=(3, classes or 1)) + rng.standard_t(2, (rows, classes or 1))
    return build_task(x, scores.argmax(axis=1) if classes else unit * scores[:, 0], classes)


def follow(method, task, rows=1, forge=None):
    """Return the states before and after each round. ``forge(state, round)`` dictates the result of the screen."""
    streamed = Streamed(method, rows)
    states = [streamed.init(np.zeros(task.dim), task, None)]
    for round in range(task.training_rows // rows):
        centre = forge(states[-1], round) if forge else None
        states.append(
            streamed.step(states[-1], INBOX, lambda centre=centre: centre, task, SimpleNamespace(round=round))
        )
    return states


def check_bounds(task, rows, forces):
    """Attack along the gradient of the next rows, and check the documented inequalities after every round."""
    alone = follow(AloneOnStream(best=True), task, rows)

    def forge(state, round):
        first = (round + 1) * rows % task.training_rows
        model = alone[round + 1].x
        return model + forces[round % len(forces)] * task.window(first, first + rows).grad(model)

    attacked = follow(HedgedStream(), task, rows, forge)
    alone_loss, loss = (np.array([state.online.loss for state in states]) for states in (alone, attacked))
    limits = np.full(len(loss) - 1, 2.0 * rows)
    if isinstance(task, LeastSquaresTask):
        radii = np.sqrt([state.inner.filters.recent_error for state in alone[:-1]])
        limits = radii * np.sqrt(2 * rows * np.diff(alone_loss)) + rows * radii**2 / 2
    rounding = 1e-9 * alone_loss[1:]
    excess = (loss - alone_loss)[1:]
    assert (np.abs(np.diff(loss - alone_loss)) <= limits + rounding).all()
    assert (excess <= 2.7 * np.sqrt(np.cumsum(limits**2)) + rounding).all()
    assert (excess <= 0.04 * alone_loss[1:] + np.maximum.accumulate(limits) + rounding).all()
    is_stopped = excess > 0.04 * alone_loss[1:] + rounding
    assert (np.abs(np.diff(excess)) <= rounding[1:])[is_stopped[:-1]].all()
    # The proof is about the losses that the weights have seen, and about a first expert that no message has moved.
    last = attacked[-1].inner
    assert last.hedge.excess == pytest.approx(excess[-1], abs=rounding[-1])
    assert excess[-1] <= (1 + 2 * np.log(2)) * last.hedge.temperature + rounding[-1]
    np.testing.assert_allclose(last.alone.ravel(), alone[-1].x, rtol=1e-8)
    return excess, is_stopped


@settings(max_examples=40, deadline=None, derandomize=True)
@given(
    st.sampled_from([*LOSSES]),
    st.sampled_from([1, 3]),
    st.lists(FORCES, min_size=1),
    st.integers(0, 99),
    st.integers(-6, 6),
)
def test_no_attacker_who_knows_the_next_rows_breaks_the_bounds(classes, rows, forces, seed, exponent):
    check_bounds(draw_task(classes, 36, seed, 10.0**exponent), rows, forces)


@pytest.mark.parametrize("classes", LOSSES)
def test_such_an_attack_does_harm(classes):
    excess, is_stopped = check_bounds(draw_task(classes, 60, 0), 1, [1e4])
    assert excess[-1] > 0
    assert is_stopped.any() or not classes


@settings(max_examples=50, deadline=None, derandomize=True)
@given(st.lists(st.floats(-1e6, 1e6), min_size=1), st.floats(0, 1), st.booleans())
def test_the_weights_have_their_bound_on_any_losses(differences, threshold, is_adaptive):
    hedge = Hedge()
    squares = 0.0
    for size in np.resize(differences, 400).tolist():
        difference = (abs(size) if hedge.share > threshold else -abs(size)) if is_adaptive else size
        hedge = hedge.update(0.0, difference, hedge.share * difference)
        squares += difference**2
        assert hedge.excess <= (1 + 2 * np.log(2)) * hedge.temperature <= 2.7 * squares**0.5 + 1e-99


@pytest.mark.parametrize("sign", [1, -1])
def test_a_long_record_is_soon_overturned(sign):
    hedge = Hedge()
    for difference in [sign] * 1000 + [-sign] * 30:
        hedge = hedge.update(0.0, difference, hedge.share * difference)
    assert sign * (hedge.share - 0.5) > 0.4


@pytest.mark.parametrize("classes", LOSSES)
def test_a_forecast_does_not_depend_on_the_targets(classes):
    task = draw_task(classes, 20, 1)
    state = follow(HedgedStream(), task, forge=lambda state, round: 2 * state.x)[-1].inner
    x = np.full((1, 3), 100.0)
    first, second = (HedgedStream()._forecast(state, build_task(x, np.array([y]), classes)) for y in (0, 1))
    np.testing.assert_array_equal(first, second)


def test_a_last_message_hardly_moves_the_model_of_a_long_stream():
    rng = np.random.default_rng(0)
    x = rng.normal(size=(400, 3))
    x[-1] = 0  # The last row reveals no change of the weights.
    truth = np.array([1.0, 1, 1, 0])
    task = build_task(x, x.sum(axis=1) + rng.normal(size=400))
    last = follow(HedgedStream(), task, forge=lambda state, round: truth * (1e6 if round == 399 else 1))[-1].inner
    assert 0.05 < np.linalg.norm(last.change) < 0.3


def test_the_final_model_is_a_mean_of_the_changes_that_predictions_have_used():
    task = draw_task(3, 20, 0)
    states = [state.inner for state in follow(HedgedStream(), task, forge=lambda state, round: 2 * state.x)]
    changes = [HedgedStream()._forecast(states[t], task.window(t, t + 1)) - states[t].alone.ravel() for t in range(20)]
    mean = np.average(changes, axis=0, weights=[t * (t + 1) * (t + 2) for t in range(1, 21)])
    assert np.abs(mean).max() > 0.01
    np.testing.assert_allclose(states[-1].x, states[-1].alone.ravel() + mean)
