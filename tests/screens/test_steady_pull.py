"""The setting ``tolerance`` of 'step-clipping', which weakens a neighbour that keeps shortening the model."""

from types import SimpleNamespace

import numpy as np
import pytest

import dmtl
from dmtl.core.mailbox import restrict_view
from dmtl.core.task import Layer
from dmtl.screens import StepClipping
from dmtl.screens._geometry import FIRST, LAST, ZERO, measure_geometry
from tests.contracts.test_screen import view

LENGTH = 2000
IS_HEAD = np.arange(LENGTH) >= 1800
TASK = SimpleNamespace(layers={"body": Layer(slice(0, 1800), (1800,)), "head": Layer(slice(1800, LENGTH), (200,))})


def measure_trust(pull, tolerance=1.4, is_heard=lambda round: np.ones(6, bool), pulling_rounds=range(60)):
    """Return each neighbour's last trust. Neighbour 3 adds ``pull(model, first)`` times the length of a noisy step."""
    rng = np.random.default_rng(0)
    screen = StepClipping(tolerance=tolerance)
    memory = screen.init(TASK, view(6))
    first = model = rng.normal(size=LENGTH)
    trust = np.zeros(6)
    for round in range(60):
        rows = model + 0.01 * rng.normal(size=(7, LENGTH))
        if round in pulling_rounds:
            rows[4] = rows[0] + 0.01 * LENGTH**0.5 * pull(rows[0], first)
        senders = restrict_view(view(6), is_heard(round))
        output = screen(rows[np.r_[True, is_heard(round)]], senders.weights, memory, TASK, senders)
        model, memory = output.value, output.memory
        trust[is_heard(round)] = output.trust
    return trust


def normalise(vector):
    return vector / np.linalg.norm(vector)


def shrink(model, first):
    return -normalise(model)


PULLS = {
    "to zero": shrink,
    "to the first model": lambda model, first: normalise(first - model),
    "away from zero": lambda model, first: normalise(model),
    "from the head to the body": lambda model, first: normalise(model * np.where(IS_HEAD, -9, 1)),
}


@pytest.mark.parametrize("name", PULLS)
def test_only_the_pulling_neighbour_is_weakened_and_only_with_a_tolerance(name):
    trust = measure_trust(PULLS[name])
    assert trust[3] < 0.2 < 0.9 < np.delete(trust, 3).min()
    assert measure_trust(PULLS[name], tolerance=np.inf).min() > 0.9


def test_lengthening_has_a_wider_tolerance():
    assert measure_trust(lambda model, _: 0.1 * normalise(model))[3] > 0.9
    assert measure_trust(lambda model, _: -0.1 * normalise(model))[3] < 0.2


def test_the_record_follows_its_neighbour_through_lost_messages_and_a_death():
    trust = measure_trust(shrink, is_heard=lambda round: np.r_[round < 20, np.arange(5) != round % 5])
    assert trust[3] < 0.2 < 0.9 < np.delete(trust, 3).min()


def test_a_late_pull_is_noticed_and_an_early_one_forgiven():
    assert measure_trust(shrink, pulling_rounds=range(57, 60))[3] < 0.2
    assert measure_trust(shrink, pulling_rounds=range(10))[3] > 0.9


def test_the_distances_of_one_pass_are_those_of_numpy_even_for_tiny_steps_in_float32():
    rows = (1 + 1e-5 * np.random.default_rng(0).normal(size=(6, 40_000))).astype(np.float32)
    geometry = measure_geometry(rows[:4], rows[4], rows[5], 30_000)
    points = np.vstack((rows[1:], np.zeros(40_000)))
    for part, columns in enumerate((slice(None), slice(30_000), slice(30_000, None))):
        for landmark in (LAST, FIRST, ZERO):
            expected = np.linalg.norm((points - points[landmark])[:, columns], axis=1)
            np.testing.assert_allclose(geometry.compute_distances(landmark)[part], expected, rtol=1e-4)


@pytest.mark.parametrize("tolerance", [0, -1, np.nan])
def test_a_tolerance_must_be_positive(tolerance):
    with pytest.raises(dmtl.ConfigError, match="Give a positive number"):
        StepClipping(tolerance=tolerance)
