"""Decentralised ADMM with a bounded dual on each edge."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.common.ball import into_balls
from dmtl.algorithms.common.forces import radii
from dmtl.algorithms.lifts.intercepts import free_lift
from dmtl.algorithms.lifts.lift import Lift
from dmtl.algorithms.lifts.lifted import NEEDS, Engine, Local
from dmtl.algorithms.lifts.vector import Common
from dmtl.algorithms.penalties.penalty import columns
from dmtl.core._needs import Payload
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["CappedADMM", "State"]


class State(NamedTuple):
    """The model, the duals of the edges, and the state of the engine."""

    x: Vec
    """(d,) the model"""
    edges: Mat
    """(k, q) y_ts, each in its ball"""
    inner: Any
    """the engine's state"""


@dataclass(frozen=True, slots=True)
class CappedADMM(Algorithm[State]):
    """The engine of 'dadmm', whose one dual is the sum of bounded duals of the edges.

    The engine adds rho (z - mix) to its dual. In place of the average ``mix`` it gets the vector for which that is the
    change of the projected duals, so a message acts through them alone. The Lipschitz constant is agreed before round
    0, like a common step size: as a maximum of messages, one neighbour could choose it.
    """

    engine: Engine
    lift: Lift
    cap: float
    asks: bool
    """whether the screen's trust scales the cap"""
    smoothness: float | None = None
    """Lipschitz constant of all ranks' tasks; None: each takes its own"""

    common_step = True

    @property
    def needs(self) -> Needs:
        """Those of a lifted form."""
        return NEEDS | Needs.EDGEWISE | (Needs.NOTHING if self.asks else Needs.UNSCREENED)

    @property
    def step_size(self) -> None:
        """None: it follows from the Lipschitz constant."""

    def with_smoothness(self, smoothness: float) -> CappedADMM:
        """Return the method for that Lipschitz constant."""
        return replace(self, smoothness=smoothness)

    def exposure(self) -> str:
        """Return the weakness of an infinite cap."""
        return "" if self.cap < np.inf else "has duals that an attack can move without bound. Give it a finite cap."

    def broken_sum(self) -> str:
        """Return nothing: the sum of the duals is off by no more than their caps."""
        return ""

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, q)."""
        return 1, free_lift(self.lift, task.intercepts).sizes(task.dim)[1]

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with duals of 0."""
        here, edges = self._local(task), np.zeros((len(view.sources), self.message_shape(task)[1]), x0.dtype)
        return State(x0, edges, self.engine.start(*here.lift.start(x0), here))

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the average of the engine's matrix."""
        return (self.engine.message(state.inner).mean(axis=0),)

    @property
    def _payload(self) -> Payload:
        """The shared variables are a model only if all tasks have a common one."""
        return Payload.MODELS if isinstance(self.lift, Common) else Payload.OTHER

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a projected dual step on every edge with a message, then a step of the engine."""
        here, valid, (z,) = self._local(task), inbox.valid, self.send(state, view)
        rho, edges = cast(Any, self.engine).weight(here), state.edges.copy()
        radius = radii(self.cap, mix.trust() if self.asks else np.ones_like(view.couplings), view)
        moved = edges[valid] + rho * view.weights[1:][valid, None] * (z - inbox.messages[valid, 0])
        edges[valid] = into_balls(moved, radius[valid])
        average = z - (edges - state.edges).sum(axis=0) / rho
        inner = self.engine.step(state.inner, (self.engine.message(state.inner) + average) / 2, here)
        column = here.lift.column(inner.u, inner.z)
        return State(columns(column, len(column) // task.dim), edges, inner)

    def _local(self, task: Task) -> Local:
        lift = free_lift(self.lift, task.intercepts)
        return Local(lift, task, lift.smoothness(self.smoothness or cast(Smooth, task).smoothness))
