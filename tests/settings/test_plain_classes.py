"""Plain classes as screens and attacks, the arguments that a function can ask for, and errors that name the budget."""

from dataclasses import dataclass
from functools import partial

import numpy as np
import pytest

import dmtl
from dmtl.study.runs import run_once
from tests.support.commands import dmtl as command
from tests.support.runs import final

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

OWN = f"{__name__}:"
ARRAYS = [(X, X @ [2, -1]) for X in np.random.default_rng(0).normal(size=(5, 10, 2))]


class Rule:
    def __init__(self, share=0.5):
        if share > 1:
            raise ValueError("too large")
        self.share = share

    def __call__(self, rows):
        return rows[0] + self.share * (np.median(rows, axis=0) - rows[0])


@dataclass(frozen=True)
class FrozenRule:
    share: float = 0.5

    __call__ = Rule.__call__


class Ramp:
    def __init__(self, slope):
        self.slope = slope
        self.calls = 0

    def __call__(self, vectors):
        self.calls += 1
        return vectors[0] + self.slope * (self.calls - 1)


class Failing:
    def __init__(self, f):
        self.f = f

    def __call__(self, rows):
        return rows[100]


@dataclass(frozen=True)
class FailingScreen(dmtl.Screen):
    f: int

    def __call__(self, rows, weights, memory, task, view):
        return rows[100]


def ramp(vectors, round):
    return vectors[0] + 2 * round


def simulate(graph="complete", **options):
    return dmtl.simulate(graph, ARRAYS, "diffusion:step_size=0.1", rounds=4, force=True, **options).models


@pytest.mark.parametrize("name", ["Rule:share=0.8", "Rule:0.8", "FrozenRule:share=0.8"])
def test_a_named_class_equals_its_object(name):
    np.testing.assert_array_equal(simulate(screen=OWN + name), simulate(screen=Rule(0.8)))


def test_each_attacker_has_its_own_object_which_a_resumed_run_continues(tmp_path):
    options = [*"run --data synthetic:rows=20,features=3 --ranks 5 --topology complete --byzantine 2 --attack".split()]  # noqa: SIM905
    options[1:1] = ["--algorithm", "diffusion"]
    command(*options, f"{OWN}ramp", "--rounds", "6", "--out", str(tmp_path / "function"))
    command(*options, f"{OWN}Ramp:slope=2", "--rounds", "3", "--out", str(tmp_path / "class"))
    command("run", "--resume", str(tmp_path / "class"), "--rounds", "6", "--trust-code")
    np.testing.assert_array_equal(*(final(tmp_path / name, 0)["model.x"] for name in ("function", "class")))


@pytest.mark.parametrize(
    ("name", "expected"),
    [("Rule:share=2", "cannot be created .* too large"), ("Ramp", "needs 'slope'"), ("Rule:size=1", "unknown setting")],
)
def test_wrong_settings_of_a_class_are_refused(name, expected):
    with pytest.raises(dmtl.ConfigError, match=expected):
        simulate(screen=OWN + name)


def test_a_screen_with_the_weights_can_be_the_average():
    options = {"graph": "star", "time_varying": "activation:p=0.7"}
    np.testing.assert_allclose(simulate(screen=lambda rows, weights: weights @ rows, **options), simulate(**options))


def test_an_attack_gets_a_weight_for_each_row():
    seen = []

    def attack(vectors, weights):
        seen.append(weights)
        return weights @ vectors

    simulate(byzantine=2, attack=attack)
    np.testing.assert_allclose(seen, np.full((8, 3), 0.2))


def test_stated_values_and_defaults_stay():
    seen = set()

    def screen(rows, round, weights=7):
        seen.add((round, weights))
        return rows[0]

    simulate(screen=partial(screen, round=9))
    simulate(screen=screen)
    assert seen == {(9, 7), (0, 7), (1, 7), (2, 7), (3, 7)}
    stated, asked = (simulate(byzantine=1, attack=f"{OWN}ramp{text}") for text in (":round=0", ""))
    np.testing.assert_array_equal(stated, simulate(byzantine=1, attack=lambda vectors: vectors[0]))
    assert not np.allclose(stated, asked)


@pytest.mark.parametrize("name", ["Failing", "FailingScreen"])
def test_an_error_names_the_chosen_budget(name, tmp_path):
    settings = {"ranks": 6, "topology": "complete", "byzantine": [{"count": 2}], "screen": OWN + name, "force": True}
    assert f"the screen {name!r} with f=2" in run_once("key", settings, tmp_path).why
