"""Functions and callable objects as screens, and the checks of what a user's screen returns."""

from dataclasses import dataclass
from functools import partial

import numpy as np
import pytest

import dmtl
from dmtl.results.storage.checkpoints import flatten_to_arrays, unflatten_from_arrays

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

JOB = {"data": "synthetic:rows=20,features=3", "ranks": 7, "algorithm": "diffusion", "byzantine": 2, "attack": "ipm"}


def run(screen, **options):
    return dmtl.simulate("complete", screen=screen, rounds=6, baseline=False, **JOB | options)


def middle(rows):
    rows.sort(axis=0)
    return rows[len(rows) // 2]


def trim(rows, f, scale=1):
    return scale * np.sort(rows, axis=0)[f : len(rows) - f].mean(axis=0)


@dataclass
class Smooth:
    last: object = None
    calls: int = 0

    def __call__(self, rows):
        self.calls += 1
        self.last = rows[0] if self.last is None else (self.last + middle(rows)) / 2
        return self.last


@dataclass(frozen=True)
class Plain(dmtl.Screen):
    stackable = True

    def __call__(self, rows, weights, memory, task, view):
        return np.sort(rows, axis=0)[len(rows) // 2]


@dataclass(frozen=True)
class Broken(dmtl.Screen):
    factor: float = np.nan
    first: int = 1

    def __call__(self, rows, weights, memory, task, view):
        return dmtl.Mixed(self.factor * rows[0], weights[self.first :])


@pytest.mark.parametrize("screen", [middle, f"{__name__}:middle", Plain(), partial(np.median, axis=0)])
@pytest.mark.parametrize("front", [[], ["gate"]])
def test_a_plain_median_gives_the_models_of_ours_and_claims_no_trust(screen, front):
    result = run([*front, screen])
    np.testing.assert_array_equal(result.models, run([*front, "median"]).models)
    assert {(rank.weight, rank.reason) for rank in result.defence.ranks} == {(None, "the screen reports no trust")}


def test_an_attack_that_a_function_ignores_is_not_called_unheard():
    assert run(lambda rows: rows[0], twin="silent").defence.verdict == "stopped"
    assert run(lambda rows: rows[0]).defence.verdict != "no way to act"


def test_missing_messages_give_no_trust_either():
    assert all(np.isnan(state.view.trust).all() for state in run(middle, link="drop=0.8").states)


@pytest.mark.parametrize(
    ("screen", "f", "scale"),
    [(trim, 2, 1), (partial(trim, f=1), 1, 1), (f"{__name__}:trim:scale=0.5", 2, 0.5), (f"{__name__}:trim:3", 3, 1)],
)
def test_arguments_are_settings_and_an_open_budget_follows_the_attackers(screen, f, scale):
    np.testing.assert_array_equal(run(screen).models, run(lambda rows: trim(rows, f, scale)).models)


def test_a_study_fills_the_budget_and_tells_bound_values_apart():
    screens = [trim, partial(trim, f=1), partial(trim, f=2, scale=1)]
    cells = dmtl.run_study({"screen": screens}, seeds=1, topology="complete", rounds=3, **JOB).summary()
    errors = cells["mean"]
    assert cells.screen[1] == "tests:trim:f=1"
    assert errors[0] == errors[2] != errors[1]


def test_each_rank_has_its_own_copy_of_an_object_which_a_checkpoint_restores():
    screen = Smooth()
    memory = run(screen).states[0].memory
    start = dmtl.plan(dmtl.Config(screen=screen), ranks=3).screen.init(None, None)
    (restored,) = unflatten_from_arrays((start,), flatten_to_arrays(memory))
    assert (screen.calls, restored.function.calls) == (0, 6)
    np.testing.assert_array_equal(restored.function.last, memory[0].function.last)


def test_an_own_loop_takes_a_function():
    def train():
        with dmtl.join(topology="complete", screen=middle) as peer:
            return peer.average(np.array([10.0**peer.rank])).item()

    assert dmtl.spawn(train, ranks=3) == [10] * 3


@pytest.mark.parametrize("screen", [middle, Plain()])
def test_a_method_that_needs_trust_says_so(screen):
    with pytest.raises(dmtl.CompatibilityError, match="needs the screen's trust"):
        run(screen, algorithm="network-lasso")


@pytest.mark.parametrize(
    ("screen", "message"),
    [
        (Broken(), "'Broken' returned NaN"),
        (["nnm", Broken()], "'Broken' returned NaN"),
        (Broken(1, 0), "7 values of trust for 6"),
        (np.median, r"'median' returned the shape \(\)"),
        (lambda rows: None, "the type NoneType"),
        (lambda rows: rows[99], "IndexError"),
        (lambda rows, tau: rows[0], "needs 'tau'"),
        (lambda rows, linear=True: rows[0], "reserved"),
        ([middle, "median"], "must come last"),
    ],
)
def test_a_broken_screen_is_reported_even_if_the_method_would_ignore_it(screen, message):
    with pytest.raises(dmtl.ConfigError, match=message):
        run(screen, algorithm="laplacian:strength=auto")


def test_an_overflow_on_huge_rows_is_a_divergence():
    with pytest.raises(dmtl.DivergedError):
        run(lambda rows: rows.max(axis=0) ** 5, attack="extreme:kind=cap")


@dataclass(frozen=True)
class Flaky(dmtl.Screen):
    """The mean, but a multiple of the own vector in two rounds, and always on Byzantine ranks."""

    factor: float

    def init(self, task, view):
        return 0

    def __call__(self, rows, weights, memory, task, view):
        value = self.factor * rows[0] if memory in (0, 3) or view.rank in view.colluders else rows.mean(axis=0)
        return dmtl.Mixed(value, np.ones(len(rows) - 1), memory + 1)


@pytest.mark.parametrize("front", [[], ["gate"]])
def test_a_round_with_nan_keeps_the_own_vector_and_is_reported_once(front):
    with pytest.warns(UserWarning, match=".") as caught:
        models = run([*front, Flaky(np.nan)]).models
    np.testing.assert_array_equal(models, run([*front, Flaky(1.0)]).models)
    assert sum("'Flaky' returned NaN" in str(warning.message) for warning in caught) == 1
