"""An empty subclass of a method gives the bits of its parent."""

import numpy as np
import pandas as pd
import pytest

import dmtl
from dmtl.planner.choices.strength import _ESTIMATED_METHODS
from dmtl.settings.registry import find_component, list_component_names
from dmtl.study._shared_solver import has_own_solver

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

OWN_DEFAULTS = ("drom", "resilient-mtl")
"""These methods choose some settings only for their own class, since a subclass may take other steps."""
METHODS = {name: (name, {}) for name in list_component_names("algorithm") if name not in OWN_DEFAULTS}
METHODS["laplacian:strength=auto"] = ("laplacian", {"strength": "auto"})
# A subclass keeps its default strengths, since it may have another penalty, and strength=auto would bypass its steps.
for name in _ESTIMATED_METHODS:
    METHODS[name] = (name, dict.fromkeys(find_component("algorithm", name).strengths, 0.5))
CONDITIONS = {
    "plain": {},
    "delay": {"transport": "simulated-async", "link": "delay=0.05"},
    "compression": {"compressor": "top-k:0.5"},
    "attack": {"byzantine": 1, "screen": "auto", "twin": False},
}


def make_pair(label):
    name, settings = METHODS[label]
    parent = find_component("algorithm", name)

    class Child(parent):
        pass

    return [method_class(**{**parent.example, **settings}) for method_class in (parent, Child)]


def run(method, **settings):
    """Return the models, or None if the method refuses the settings."""
    data = "synthetic:clusters=1,rows=16,features=3"
    try:
        return dmtl.simulate("complete", data=data, algorithm=method, ranks=4, baseline=False, **settings).models
    except dmtl.CompatibilityError:
        return None


@pytest.mark.parametrize("label", METHODS)
def test_an_empty_subclass_has_the_models_of_its_parent(label):
    length = {"stream": 1} if label == "hedged-stream" else {"rounds": 12}
    for condition, settings in CONDITIONS.items():
        expected, models = (run(method, **settings, **length) for method in make_pair(label))
        np.testing.assert_array_equal(models, expected, condition)
        assert settings or models is not None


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
