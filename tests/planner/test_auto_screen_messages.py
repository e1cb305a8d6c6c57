"""What a run of ``--screen auto`` says of its defence, also when its stored settings are planned again."""

import tomllib

import pytest

import dmtl
from dmtl.settings.config import to_toml

SETTINGS = {"data": "synthetic:rows=20,features=3", "ranks": 6, "topology": "complete", "screen": "auto"}


@pytest.mark.parametrize("method", ["laplacian", "trace-norm", "pmtl"])
def test_stored_settings_have_the_same_guarantee(method):
    """A rank that rejoins reads from it whether the models of its neighbours may be false."""
    first = dmtl.plan(dmtl.load(SETTINGS | {"algorithm": method}))
    again = dmtl.plan(dmtl.load(tomllib.loads(to_toml(first.config))))
    assert first.guarantee or first.weakness
    assert (again.guarantee, again.weakness) == (first.guarantee, first.weakness)


@pytest.mark.parametrize("personalise", [None, False])
def test_the_warning_that_a_method_has_no_defence_names_the_last_step(personalise):
    plan = dmtl.plan(dmtl.load(SETTINGS | {"algorithm": "pmtl", "personalise": personalise}))
    (warning,) = (warning for warning in plan.warnings if "has no defence" in warning)
    assert ("last step" in warning) == (personalise is None)
