"""The setting ``tolerance`` of 'step-clipping', which weakens a neighbour that keeps shortening the model."""

import warnings
from types import SimpleNamespace

import numpy as np
import pytest
from sklearn.datasets import load_digits

import dmtl
from dmtl.core._needs import Content
from dmtl.core.mailbox import restrict_view
from dmtl.core.task import Layer
from dmtl.screens import StepClipping, _steady_pull
from dmtl.screens._geometry import FIRST, LAST, ZERO, measure_geometry
from dmtl.screens._steady_pull import compute_pull_shares
from dmtl.screens._step_limits import StepHistory
from tests.contracts.test_screen import view

LENGTH = 2000
IS_HEAD = np.arange(LENGTH) >= 1800
TASK = SimpleNamespace(layers={"body": Layer(slice(0, 1800), (1800,)), "head": Layer(slice(1800, LENGTH), (200,))})


def measure_trust(pull, tolerance=1.4, is_heard=lambda round: np.ones(6, bool), pulling_rounds=range(60), **state):
    """Return each neighbour's last trust. Neighbour 3 adds ``pull(model, first)`` times the length of a noisy step."""
    rng = np.random.default_rng(0)
    screen = StepClipping(tolerance=tolerance)
    memory = screen.init(TASK, view(6))._replace(**state)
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


def test_trackers_are_not_judged_by_their_norms():
    assert measure_trust(shrink, vector_content=Content.TRACKER).min() > 0.9


def run_screen(make_rows, start, rounds=30, tolerance=1.4, **state):
    """Return the last output of a rank whose rows are ``make_rows(model, rng)``."""
    rng = np.random.default_rng(0)
    screen = StepClipping(tolerance=tolerance)
    model = start
    memory = None
    for _ in range(rounds):
        rows = make_rows(model, rng)
        neighbours = view(len(rows) - 1)
        memory = memory or screen.init(None, neighbours)._replace(**state)
        output = screen(rows, neighbours.weights, memory, None, neighbours)
        model, memory = output.value, output.memory
    return output


def test_a_gradient_that_falls_back_on_the_rule_for_models_is_not_judged_by_its_norm():
    def make_rows(model, rng):
        return np.eye(3)[0] + np.outer([0, 100, 100, 100], rng.normal(size=3)) + 0.1 * rng.normal(size=(4, 3))

    assert not run_screen(make_rows, np.zeros(3), vector_content=Content.GRADIENT).memory.pull_moments.any()


@pytest.mark.parametrize(("step", "is_judged"), [(0.01, True), (0.2, False)])
def test_an_array_of_unknown_kind_is_judged_only_while_its_steps_are_short(step, is_judged):
    def make_rows(model, rng):
        return 1 + step * rng.choice([-2, 2], size=(4, 50))

    memory = run_screen(make_rows, np.ones(50), vector_content=Content.BOUNDED).memory
    assert memory.pull_moments.any() == is_judged


def test_a_change_that_chance_would_give_is_no_pull():
    def make_rows(model, rng):
        steps = 0.01 * rng.normal(size=(7, 50))
        steps[:, 0] = 0
        steps[4, 0] = -1e-3
        return model + steps - model * (np.arange(50) > 0)

    start = 1e3 * np.eye(50)[0]
    state = {"first_vector": -start, "last_result": start, "history": StepHistory(scale=1e3)}
    assert run_screen(make_rows, start, **state).trust[3] > 0.8


@pytest.mark.parametrize(("own_sign", "lean", "is_spared"), [(-1, 1, True), (1, 1, False), (-1, -1, False)])
def test_a_neighbour_that_is_far_ahead_on_the_ranks_own_way_is_spared(own_sign, lean, is_spared):
    """All ranks train along axis 1 and a little along the model, which one neighbour shortens much faster."""
    axes = np.eye(2, LENGTH)

    def make_rows(model, rng):
        steps = np.tile(0.01 * axes[1] + own_sign * 0.001 * axes[0], (7, 1)) + 1e-4 * rng.normal(size=(7, LENGTH))
        steps[4] = (0.01 + 0.008 * lean) * axes[1] - 0.008 * axes[0]
        return model + steps

    trust, full_trust = (run_screen(make_rows, 100 * axes[0], tolerance=value).trust[3] for value in (1.4, np.inf))
    assert full_trust > 0.3
    assert (trust > 0.9 * full_trust) == is_spared


def test_a_neighbour_that_is_ahead_is_not_spared_for_its_distance_from_the_first_model():
    moments = np.ones((4, 3, 6))
    moments[-1, 1] = -1
    for lengths, is_spared in ((slice(3), False), (slice(3, 6), True)):
        pulled_moments = moments.copy()
        pulled_moments[0, 1, lengths] = 20
        shares = compute_pull_shares(pulled_moments, 1.4, 0.0, slice(3), np.ones(3, bool))
        assert (shares[0] == 1) == is_spared


@pytest.mark.every_case
@pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")
@pytest.mark.parametrize("attack", ["sign-flip", "ipm"])
def test_negated_models_do_not_hold_a_classifier_of_raw_pixels_near_zero(tmp_path, attack):
    pixels, labels = load_digits(return_X_y=True)
    np.savez(tmp_path / "digits.npz", X=pixels[:700] / 16, y=labels[:700])
    job = {"data": str(tmp_path / "digits.npz"), "partition": "shards", "test_set": "common", "standardise": "none"}
    job |= {"algorithm": "diffusion:0.5", "ranks": 10, "rounds": 60, "every": 60, "twin": False, "baseline": False}

    def measure_error(attack):
        result = dmtl.simulate("complete", screen="auto", byzantine=[2, 7], attack=attack, seed=3, **job)
        return np.delete(result.summary().test_error.to_numpy(), [2, 7]).mean()

    assert measure_error(attack) < measure_error("silent") + 0.05


@pytest.mark.parametrize(("degree", "max_ratio"), [(2, 1.01), (3, 1.01), (6, 1.02)])
@pytest.mark.every_case
def test_honest_regressions_near_zero_from_different_starts_lose_nothing(degree, max_ratio):
    def train():
        with dmtl.join() as peer:
            rng = np.random.default_rng([2, 1 + peer.rank])
            x, y, model = rng.normal(size=(30, 60)), rng.normal(size=30), rng.normal(size=60) / 8
            for _ in range(25):
                for _ in range(3):
                    model -= 0.1 * x.T @ (x @ model - y) / 30
                peer.average(model, kind="model")
        return np.hypot(np.linalg.norm(model), 1)

    options = {"ranks": 8, "topology": f"random-regular:d={degree}" if degree > 2 else "ring"}
    with warnings.catch_warnings(action="ignore"):
        auto, named = (np.mean(dmtl.spawn(train, screen=screen, **options)) for screen in ("auto", "step-clipping"))
    assert auto < max_ratio * named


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


@pytest.mark.parametrize(("length", "is_short"), [(1e-4, True), (1.0, False)])
def test_only_a_model_that_is_short_beside_its_steps_is_measured_along_the_last_result(length, is_short, monkeypatch):
    projections = []
    project = _steady_pull._project_steps
    monkeypatch.setattr(_steady_pull, "_project_steps", lambda geometry: projections.append(1) or project(geometry))
    rng = np.random.default_rng(0)
    screen = StepClipping(tolerance=1.4)
    memory = screen.init(TASK, view(6))._replace(vector_content=Content.MODEL)
    model = length * rng.normal(size=LENGTH)
    for _ in range(3):
        output = screen(model + 0.01 * rng.normal(size=(7, LENGTH)), view(6).weights, memory, TASK, view(6))
        model, memory = output.value, output.memory
    assert bool(projections) == is_short
