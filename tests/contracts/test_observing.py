"""Observing a run does not change it: every registered method reaches bitwise equal models, however it is watched."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl import load
from dmtl.algorithms.wrappers import until
from dmtl.core.errors import CompatibilityError
from dmtl.planner.building import nodes
from dmtl.planner.derived.twin_plan import is_twin_needed
from dmtl.planner.plan import plan_for_runner
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner
from dmtl.settings.registry import find_component, list_component_names

ROUNDS = 7
RUN = {
    "data": "synthetic:rows=24,features=3,clusters=2",
    "ranks": 5,
    "topology": "complete",
    "rounds": ROUNDS,
    "eval_every": ROUNDS,
    "baseline": False,
    "force": True,
}
STOPPABLE = [name for name in list_component_names("algorithm") if name not in ("auto", "mixed-model", "hedged-stream")]
"""The mixed model and streams have a fixed length, and 'auto' may choose another method for a stopping rule."""
FAULTS = {
    "none": {},
    "attack": {"byzantine": [2], "attack": "sign-flip"},
    "silent rank": {"byzantine": [2], "attack": "sleeper:t0=3,inner=nan"},
    "lost messages": {"byzantine": [2], "attack": "sign-flip", "link": "drop=0.3"},
}
"""A stopping rule cannot run on lossy links, so its messages go missing by the silent rank."""


def run(settings, writes=False):
    plan = plan_for_runner(load(RUN | settings))
    return Runner(plan, files=RunFiles(plan) if writes else None, progress=False).run(judge=False)


def stack_models(outcome):
    return np.array([state.x for state in outcome.states])


def cross_with_screens(first, second):
    """Return two faults without and with a screen. Half of these pairs are slow tests."""
    slow = [pytest.param(*pair, marks=pytest.mark.slow) for pair in ((True, first), (False, second))]
    return [(False, first), (True, second), *slow]


def run_with_suitable_screen(name, is_screened, fault):
    """Return the settings of a method's run, and the models that it reaches unobserved."""
    settings = {"algorithm": {"name": name, **find_component("algorithm", name).example}, **FAULTS[fault]}
    settings["stream"] = int(name == "hedged-stream")
    settings["screen"] = "loss-weighted" if is_screened else "average"
    try:
        return settings, stack_models(run(settings))
    except CompatibilityError as error:
        if "judges models" in str(error):
            settings["screen"] = "median"
            return settings, stack_models(run(settings))
        if "link" in settings:  # The method needs every link, so only a Byzantine rank's messages can be missing.
            return run_with_suitable_screen(name, is_screened, "silent rank")
        raise


@pytest.mark.parametrize(("is_screened", "fault"), cross_with_screens("attack", "lost messages"))
@pytest.mark.parametrize("name", list_component_names("algorithm"))
def test_evaluations_checkpoints_and_the_twin_change_no_model(name, is_screened, fault, tmp_path):
    settings, expected = run_with_suitable_screen(name, is_screened, fault)
    observers = {"eval_every": 1, "checkpoint_every": 3, "baseline": True, "out": str(tmp_path / "run")}
    outcome = run(settings | observers, writes=True)
    np.testing.assert_array_equal(stack_models(outcome), expected)
    assert bool(outcome.influences) == is_twin_needed(plan_for_runner(load(RUN | settings)))


@pytest.mark.parametrize(("is_screened", "fault"), cross_with_screens("silent rank", "none"))
@pytest.mark.parametrize("name", STOPPABLE)
def test_a_stopping_rule_that_is_never_tested_changes_no_model(name, is_screened, fault):
    settings, expected = run_with_suitable_screen(name, is_screened, fault)
    np.testing.assert_array_equal(stack_models(run(settings | {"stop": "stalled=500"})), expected)


@pytest.mark.parametrize("name", ["auto", "empirical-bayes", "laplacian", "trace-norm"])
def test_observers_change_no_model_of_a_finished_run_with_the_default_defence(name, tmp_path):
    settings = {"algorithm": name, "screen": "auto", "byzantine": [2], "poison": "noise-features", "rounds": 0}
    observers = {"eval_every": 1, "checkpoint_every": 11, "baseline": True, "out": str(tmp_path / "run")}
    outcome = run(settings | observers, writes=True)
    assert outcome.influences
    np.testing.assert_array_equal(stack_models(outcome), stack_models(run(settings | {"eval_every": 1000})))


@pytest.mark.parametrize("name", ["laplacian", "pdmm", "fedem", "dmtc", "gradient-tracking", "pmtl", "trace-norm"])
def test_observers_and_an_idle_stopping_rule_change_no_model_under_screen_auto(name, tmp_path):
    settings = {"algorithm": name, "screen": "auto", **FAULTS["attack"]}
    expected = stack_models(run(settings))
    observers = {"eval_every": 1, "checkpoint_every": 3, "baseline": True, "out": str(tmp_path / "run")}
    np.testing.assert_array_equal(stack_models(run(settings | observers, writes=True)), expected)
    np.testing.assert_array_equal(stack_models(run(settings | {"stop": "stalled=500"})), expected)


def check_pauses(settings, monkeypatch):
    """Compare a run that often tests a goal in vain with one of as many rounds as its method has had."""
    for module in (nodes, until):
        monkeypatch.setattr(module, "MIN_STEPS_BEFORE_CHECK", 2)
    outcome = run(settings | {"stop": "test_rmse=1e-30", "rounds": 2 * ROUNDS})
    rounds = outcome.states[0].model.round
    np.testing.assert_array_equal(stack_models(outcome), stack_models(run(settings | {"rounds": rounds})))
    return rounds


@pytest.mark.parametrize("name", STOPPABLE)
def test_the_pauses_of_a_stopping_rule_change_no_method(name, monkeypatch):
    settings, _ = run_with_suitable_screen(name, True, "none")
    check_pauses(settings, monkeypatch)


@pytest.mark.parametrize("name", list_component_names("screen"))
def test_the_pauses_of_a_stopping_rule_change_no_screen(name, monkeypatch):
    screen = {"name": name, **find_component("screen", name).example}
    settings = {"algorithm": "diffusion", "screen": [screen], "task": "least-squares:batch=4", "ranks": 8}
    assert 2 < check_pauses(settings, monkeypatch) < 2 * ROUNDS
