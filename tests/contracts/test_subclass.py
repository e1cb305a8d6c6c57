"""An empty subclass of a component gives the bits of its parent, and a changed one inherits only its defaults."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.algorithms import MOCHA, EmpiricalBayes, NetworkLasso
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.inheritance import is_declared, keeps_update
from dmtl.screens.median import Median
from dmtl.settings.registry import find_component, list_component_names
from dmtl.settings.specs import make_from_spec
from dmtl.study._shared_solver import has_own_solver
from dmtl.tasks.least_squares import LeastSquares
from dmtl.tasks.mlp import MLP

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

METHODS = {name: (name, {}) for name in list_component_names("algorithm")}
METHODS["laplacian:strength=auto"] = ("laplacian", {"strength": "auto"})
CLASSES = "synthetic:clusters=1,rows=16,features=3,classes=2"
CONDITIONS = {
    "plain": {},
    "delay": {"transport": "simulated-async", "link": "delay=0.05"},
    "compression": {"compressor": "top-k:0.5"},
    "attack": {"byzantine": 1, "screen": "auto", "twin": False},
}


class Model(NamedTuple):
    x: np.ndarray


def make_pair(label, kind="algorithm"):
    name, settings = METHODS[label] if kind == "algorithm" else (label, {})
    parent = find_component(kind, name)

    class Child(parent):
        pass

    return [component(**{**settings, **read_example(kind, name)}) for component in (parent, Child)]


def read_example(kind, name):
    example = find_component(kind, name).example
    component = make_from_spec(kind, {"name": name, **example})
    return {key: getattr(component, key) for key in example}


def run(method, data="synthetic:clusters=1,rows=16,features=3", ranks=4, **settings):
    """Return the models, or None if the method refuses the settings."""
    try:
        return dmtl.simulate("complete", data=data, algorithm=method, ranks=ranks, baseline=False, **settings).models
    except dmtl.CompatibilityError:
        return None


def plan(**settings):
    usual = {"data": "synthetic:clusters=1,rows=16,features=3", "ranks": 6, "topology": "complete"}
    return dmtl.plan(dmtl.load(usual | settings))


@pytest.mark.parametrize("label", METHODS)
def test_an_empty_subclass_has_the_models_of_its_parent(label):
    length = {"stream": 1} if label == "hedged-stream" else {"rounds": 12}
    for condition, settings in CONDITIONS.items():
        expected, models = (run(method, **settings, **length) for method in make_pair(label))
        np.testing.assert_array_equal(models, expected, condition)
        assert settings or models is not None


@pytest.mark.parametrize("kind", ["screen", "pre-screen"])
def test_an_empty_subclass_of_a_screen_has_the_models_of_its_parent(kind):
    settings = {"ranks": 8, "rounds": 2, "byzantine": 1, "link": "drop=0.2", "twin": False, "force": True}
    for name in list_component_names(kind):
        screens = [[screen, "median"] if kind == "pre-screen" else screen for screen in make_pair(name, kind)]
        expected, models = (run("diffusion", screen=screen, **settings) for screen in screens)
        assert models is not None, name
        np.testing.assert_array_equal(models, expected, name)


def test_an_empty_subclass_of_an_attack_has_the_models_of_its_parent():
    for name in list_component_names("attack"):
        settings = {"data": CLASSES, "rounds": 2, "byzantine": 1, "screen": "median", "twin": False}
        expected, models = (run("diffusion", attack=attack, **settings) for attack in make_pair(name, "attack"))
        np.testing.assert_array_equal(models, expected, name)


@pytest.mark.parametrize("name", [name for name in list_component_names("task") if name != "torch"])
def test_an_empty_subclass_of_a_loss_has_the_models_of_its_parent(name, tmp_path):
    if name == "cnn":
        pytest.importorskip("torch")
    rng = np.random.default_rng(0)
    x = rng.normal(size=(80, 3))
    np.savez(tmp_path / "rows.npz", x=x, y=rng.binomial(1, 1 / (1 + np.exp(-x[:, 0]))), task=np.arange(80) % 4)
    data = {"bearing": "localisation:rows=10", "cnn": "digits"}.get(name, str(tmp_path / "rows.npz"))
    method = "diffusion" if name in ("cnn", "mlp") else "default"
    expected, models = (run(method, data, loss=loss, rounds=2) for loss in make_pair(name, "task"))
    assert models is not None
    np.testing.assert_array_equal(models, expected)


def test_a_loss_keeps_its_own_default_and_a_changed_neural_network_inherits_step_and_precision():
    @dataclass(frozen=True)
    class Stiff(LeastSquares):
        l2: float = 0.5

    class Wider(MLP):
        def build(self, data):
            return super().build(data)

    assert plan(task=Stiff(), algorithm="diffusion").config.task["l2"] == 0.5
    parent, child = (plan(task=loss, algorithm="diffusion", screen="auto").config for loss in (MLP(), Wider()))
    assert (child.algorithm, child.screen, child.dtype) == (parent.algorithm, parent.screen, "float32")
    assert plan(task=Wider(), algorithm="diffusion", dtype="float64").config.dtype == "float64"


def test_a_changed_method_gets_the_estimated_strength_unless_it_has_its_own_default():
    class Changed(MOCHA):
        def on_graph(self, info):
            return super().on_graph(info)

    @dataclass(frozen=True)
    class Firm(MOCHA):
        strength: float = 0.125

    assert plan(algorithm=Changed()).method.strength == plan(algorithm="mocha").method.strength != MOCHA().strength
    assert plan(algorithm=Firm()).method.strength == 0.125


@pytest.mark.parametrize(("parent", "settings"), [(EmpiricalBayes, {}), (NetworkLasso, {"strength": 0.001})])
def test_a_method_inherits_a_guarantee_only_with_the_update(parent, settings):
    class Reporting(parent):
        def metrics(self, state, view):
            return {}

    class Changed(parent):
        def step(self, state, *_):
            return state

    plans = [plan(algorithm=method(**settings), byzantine=1) for method in (parent, Reporting, Changed)]
    assert plans[0].guarantee
    assert [run.guarantee for run in plans[1:]] == [plans[0].guarantee, ""]
    assert plans[2].weakness


def test_a_method_that_changes_what_it_does_with_the_screens_result_loses_the_screens_bound():
    class Extrapolating(Diffusion):
        def step(self, state, inbox, mix, task, view):
            return self.adapt(3 * mix() - 2 * state.psi, state, task, view, 1)

    class Declared(Extrapolating):
        _amplifies = False

    settings = {"data": CLASSES, "screen": "median", "byzantine": 1}
    parent, changed, declared = (plan(algorithm=cls(), **settings) for cls in (Diffusion, Extrapolating, Declared))
    assert parent.guarantee
    assert (changed.guarantee, declared.guarantee) == ("", parent.guarantee)
    assert "'Extrapolating' changes the update of 'diffusion'" in changed.weakness


@pytest.mark.parametrize("screen", ["median", "step-clipping", "gate-cap-anchor", "auto"])
def test_a_method_without_a_built_in_parent_has_its_screens_bound_only_if_it_declares_so(screen):
    class Extrapolating(dmtl.Algorithm):
        def init(self, x0, task, view):
            return Model(x0)

        def step(self, state, inbox, mix, task, view):
            return Model(3 * mix() - 2 * state.x - 0.1 * task.grad(state.x))

    class Descent(Extrapolating):
        _amplifies = False

        def step(self, state, inbox, mix, task, view):
            return Model(mix() - 0.1 * task.grad(state.x))

    class Changed(Descent):
        step = Extrapolating.step

    settings = {"data": CLASSES, "screen": screen, "byzantine": 1, "personalise": False}
    undeclared, declared, changed = (plan(algorithm=cls(), **settings) for cls in (Extrapolating, Descent, Changed))
    assert declared.guarantee
    assert (undeclared.guarantee, changed.guarantee) == ("", "")
    assert any("unless it declares _amplifies = False" in warning for warning in undeclared.warnings)
    assert "'Changed' changes the update of 'Descent'" in changed.weakness
    assert undeclared.config.screen == declared.config.screen


def test_a_screen_inherits_a_guarantee_only_with_the_update_or_a_declaration():
    class Changed(Median):
        def __call__(self, rows, *_):
            return rows.mean(axis=0)

    class Declared(Changed):
        _keeps_range = True

    settings = {"data": CLASSES, "algorithm": "diffusion", "byzantine": 1}
    parent, child, changed, declared = (
        plan(screen=screen, **settings) for screen in (*make_pair("median", "screen"), Changed(), Declared())
    )
    assert parent.guarantee
    assert (child.guarantee, changed.guarantee, declared.guarantee) == (parent.guarantee, "", parent.guarantee)
    assert any("'Changed' changes the update of 'median'" in warning for warning in changed.warnings)
    assert not keeps_update(Declared)
    assert not is_declared(Declared, "capacity")


def test_a_fit_by_a_subclass_has_the_validation_and_the_predictions_of_its_parent():
    rng = np.random.default_rng(0)
    frame = pd.DataFrame({"x": rng.normal(size=80), "site": np.arange(80) % 4})
    frame["y"] = frame.x + rng.normal(size=80)
    parent, child = (dmtl.fit(frame, target="y", task="site", algorithm=method) for method in make_pair("mixed-model"))
    assert child.summary().validation == parent.summary().validation
    np.testing.assert_array_equal(child.predict(frame), parent.predict(frame))


def test_a_study_leaves_a_subclass_that_learns_its_strength_its_own_solver():
    child = make_pair("laplacian:strength=auto")[1]
    assert has_own_solver({"algorithm": child}, lambda settings: None)
