"""Online relation learning with exact sums."""

from __future__ import annotations

from dataclasses import dataclass
from math import sqrt
from typing import NamedTuple

import numpy as np

from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.online._drom_sums import WithSums
from dmtl.algorithms.online._dual_averaging import common_vector
from dmtl.algorithms.online._relation import Relation
from dmtl.core.types import Inbox, Needs, Task, Vec, View

__all__ = ["Exact", "State"]


class State(NamedTuple):
    """Model, dual variable, this rank's part of the relation, and the sum in progress."""

    x: Vec
    """(d,) the model"""
    start: Vec
    """(d,) the initial model"""
    a: Vec
    """(d,) a_i: the sum of all gradients"""
    relation: Relation
    v: float
    """this rank's entry of the direction, before normalisation"""
    local: Vec
    """this rank's terms at the start of the sum"""
    mean: Averaging
    """their average in progress"""
    idle: bool
    """whether no sum is in progress"""
    powers: int
    """power steps since the last step of the relation"""
    energy: float = 0.0
    """the sum of the squared norms of all gradients"""


@dataclass(frozen=True, slots=True)
class Exact(WithSums):
    """'drom' with exact averages: one power step after each, in as many rounds as an average takes."""

    @property
    def needs(self) -> Needs:
        """Those of exact averages and of the loss."""
        return Needs.FRESH | Needs.UNDIRECTED | Needs.UNSCREENED | Needs.STATIC | self.learner.needs

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with unrelated tasks."""
        nothing = np.zeros(self.message_shape(task)[1], x0.dtype)
        relation = Relation.identity(x0, self.history)
        return State(x0, x0, np.zeros_like(x0), relation, 0.0, nothing, Averaging(nothing), True, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the state of the average."""
        return (state.mean.x,)

    def receive(self, state: State, inbox: Inbox, view: View) -> State:
        """Continue the average, and if it is complete take a power step."""
        if state.idle:
            return state
        mean = state.mean
        if not mean.complete(self.info.roots):
            mean = mean.updated(inbox.messages[:, 0], inbox.valid, self.info.roots)
        state = state._replace(mean=mean)
        return self._power_step(state, mean.x * self.info.ranks) if mean.complete(self.info.roots) else state

    def contribute(self, state: State, view: View) -> State:
        """Start the next sum if it is due."""
        if not state.idle or (view.round + 1) % self.period:
            return state
        v = state.v or float(state.a @ common_vector(state.a, view))
        local = self.terms(state, v)
        return state._replace(v=v, local=local, mean=Averaging(local), idle=False)

    def _power_step(self, state: State, total: Vec) -> State:
        # The average rounds, so the sum of squares may be below the local one.
        square = max(float(total[-1]), state.v * state.v)
        if square <= 0:  # no gradients yet, or the direction has vanished
            return state._replace(idle=True, v=0.0)
        length = sqrt(square)
        relation, powers = self.related(state, total, state.local, state.v, length)
        v = float(state.a @ total[: len(state.a)]) / length
        return state._replace(idle=True, v=v, powers=powers, relation=relation)
