"""A method of the user's that sends more than it declares is told what to declare."""

from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
import pytest

import dmtl


class State(NamedTuple):
    x: np.ndarray


@dataclass(frozen=True)
class Undeclared(dmtl.Algorithm[State]):
    form: str = "pair"

    def init(self, x0, task, view):
        return State(x0)

    def send(self, state, view):
        pair = [state.x, -state.x]
        edges = np.array([pair] * len(view.targets))
        return {"pair": tuple(pair), "list": pair, "edges": edges, "long": (np.concatenate(pair),)}[self.form]

    def step(self, state, inbox, mix, task, view):
        return State(mix(0) - 0.1 * task.grad(state.x))


@dataclass(frozen=True)
class Declared(Undeclared):
    def message_shape(self, task):
        return 2, task.dim


def simulate(method, **settings):
    return dmtl.simulate("ring", data="synthetic:features=3,tasks=4", algorithm=method, rounds=5, **settings)


@pytest.mark.parametrize("settings", [{}, {"stop": "change=1e-9"}])
@pytest.mark.parametrize("form", ["pair", "list", "edges", "long"])
def test_the_refusal_has_the_line_that_the_method_lacks(form, settings):
    shape = "1, 8" if form == "long" else "2, task.dim"
    with pytest.raises(dmtl.CompatibilityError, match=rf"def message_shape\(self, task\): return {shape}'"):
        simulate(Undeclared(form), **settings)


def test_the_method_learns_with_that_line():
    assert np.abs(simulate(Declared()).models).min() > 0
