"""A wrapper hides nothing of its method by accident."""

from __future__ import annotations

from dataclasses import dataclass
from inspect import signature
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

from dmtl import load, simulate
from dmtl.algorithms import Diffusion
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core.types import Algorithm, Method
from dmtl.planner.plan import plan_for_runner
from tests.contracts.test_observing import FAULTS, RUN, run, stack_models
from tests.support.networks import quadratics

WITHHELD = {
    "The planner asks the method itself.": """
        _amplifies _bind_to_graph _convergence _count_trial_rounds _decide_settings _declare_bound _default_rounds
        _force_limit _personalises _preferred_screen _screen_for_few_rows _screened_form _screens_only_models _sharing
        for_links holds_out needs_held_out needs_plain_links planned_rounds self_contained stable_between step_size
        steps_anywhere strengths tolerates_loss _needs_stream _count_spared_vectors _learns_strength
    """,
    "It depends on what a wrapper does with states and messages.": "init step _read_models _unwrap",
    "It only saves time or space.": "meanwhile _joint_rounds _keeps_model _prepare _shorten_final",
    "Only the last step has it, and the one wrapper around that forwards it.": "_finish _get_iterate",
    "Only the mixed model has it, which is never wrapped.": "_count_messages",
    "A bound need not hold for the wrapper's model or objective.": "optimality_gap",
}
"""The members that `Wrapped` does not forward, by the reason."""
MEMBERS = {name for base in (Method, Algorithm) for name in vars(base) if not name.startswith(("__", "_abc"))}


@dataclass
class Transparent(Wrapped):
    inner: Any
    init = None
    step = None


@pytest.mark.parametrize("name", sorted(MEMBERS))
def test_every_member_is_forwarded_or_deliberately_withheld(name):
    is_withheld = name in " ".join(WITHHELD.values()).split()
    assert is_withheld != (name in vars(Wrapped)), f"Forward {name} in Wrapped, or give the reason in WITHHELD."
    if is_withheld:
        return
    wrapper = Transparent(Mock())
    outer = getattr(wrapper, name)
    inner = getattr(wrapper.inner, name)
    if isinstance(vars(Wrapped)[name], property):
        assert outer is inner
        return
    parameters = list(signature(outer).parameters)
    state = SimpleNamespace(inner="state")
    result = outer(*[{"state": state, "states": {0: state}}.get(one, one) for one in parameters])
    inner.assert_called_once_with(*[{0: "state"} if one == "states" else one for one in parameters])
    if name != "_resume":
        assert (result.inner if name == "with_smoothness" else result) is inner.return_value


@pytest.mark.parametrize("name", ["fedem", "fedspd", "local-gossip"])
def test_personalising_leaves_the_rounds_of_the_method_unchanged(name):
    settings = {"algorithm": name, "screen": "loss-weighted", **FAULTS["silent rank"]}
    if name == "local-gossip":
        settings["screen"] = "average"
    states = run(settings | {"personalise": True}).states
    np.testing.assert_array_equal([state.model.inner.x for state in states], stack_models(run(settings)))


def test_a_screen_has_a_state_for_each_component_whose_number_is_tuned():
    node = plan_for_runner(load(RUN | {"algorithm": "fedem", "tune": "components=1:3"})).node(0)
    assert len(node.start().memory) == node.message_shape[0] == 3


def test_a_method_ends_by_itself_despite_a_stopping_rule():
    class Impatient(Diffusion):
        def done(self, state):
            return bool(state.x.any())

    results = [simulate("complete", quadratics(4), Impatient(), rounds=9, stop=stop) for stop in ("", "stalled=500")]
    assert results[0].history["round"][-1] < 9
    np.testing.assert_array_equal(results[0].models, results[1].models)
