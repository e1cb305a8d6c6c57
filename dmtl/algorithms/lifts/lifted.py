"""Lifted forms on a graph: the problem of a lift, and the round that all of its solvers share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.consensus.extrema import Largest
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.lifts.intercepts import free_lift
from dmtl.algorithms.lifts.lift import Lift, Pair
from dmtl.algorithms.lifts.vector import Common
from dmtl.algorithms.penalties.penalty import columns
from dmtl.core._component import Component
from dmtl.core._needs import Payload
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Needs, Recovery, Task, Vec, View

__all__ = ["NEEDS", "Engine", "Lifted", "Local", "State"]

NEEDS = Needs.FRESH | Needs.UNDIRECTED | Needs.DOUBLY_STOCHASTIC | Needs.STATIC | Needs.SMOOTH
"""needs of every method that solves a lifted form"""


class Local(NamedTuple):
    """One rank's term of the problem."""

    lift: Lift
    task: Task
    smoothness: float
    """Lipschitz constant of the smooth part's gradient, the largest of all ranks"""

    def grad(self, u: Vec, z: Mat) -> Pair:
        """Return the gradient of the smooth part."""
        return self.lift.grad(u, z, self.task.grad(self.lift.model(u, z)))


class Engine(Component, ABC):
    """A solver of min sum_t [s_t(u_t, z_t) + r_t(u_t, z_t)], all z_t equal: s_t smooth, r_t with a proximal map.

    Its state is a NamedTuple with u (p,) and z (copies, q), at which the objective is measured, and y (copies, q),
    whose sum over all copies and ranks is 0 in every round.
    """

    __slots__ = ()

    @abstractmethod
    def start(self, u: Vec, z: Mat, here: Local) -> Any:
        """The state before the first exchange."""

    @abstractmethod
    def message(self, state: Any) -> Mat:
        """(copies, q) the matrix to average with the neighbours."""

    @abstractmethod
    def step(self, state: Any, mixed: Mat, here: Local) -> Any:
        """The next state; ``mixed`` (copies, q) is (I + M) / 2 times ``message``, M the weights of all copies."""


class State(NamedTuple):
    """The model, and the state of the engine."""

    x: Vec
    """(d,) the model"""
    smoothness: Largest
    """(q,) the largest Lipschitz constant so far, in all entries"""
    inner: Any
    """the engine's state"""


@dataclass(frozen=True, slots=True)
class Lifted(Algorithm[State]):
    """A lifted form and an engine on one graph.

    Before the engine starts, as many rounds as the diameter find the largest Lipschitz constant of all ranks. A rank
    with several copies of z sends their average, and mixes each copy with that average: this is mixing by the matrix
    M x 11' / copies, symmetric and doubly stochastic like M, at the message length of a single copy. The penalty leaves
    the tasks' intercepts free.
    """

    engine: Engine
    lift: Lift
    info: GraphInfo = field(repr=False)

    needs: ClassVar[Needs] = NEEDS
    recovery: ClassVar[Recovery] = Recovery.RESTARTS

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, q)."""
        return 1, self._free(task).sizes(task.dim)[1]

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``."""
        local = self._free(task).smoothness(cast(Smooth, task).smoothness)
        return self._start(x0, Largest(np.full(self.message_shape(task)[1], local, x0.dtype)), task)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the average of the engine's matrix; in the first rounds the largest Lipschitz constant."""
        return (self.engine.message(state.inner).mean(axis=0) if self._ready(state) else state.smoothness.x,)

    @property
    def _payload(self) -> Payload:
        """The shared variables are a model only if all tasks have a common one."""
        return Payload.MODELS if isinstance(self.lift, Common) else Payload.OTHER

    def _read_models(self, state: State, messages: Block, view: View) -> Mat | None:
        """Return the common model, once the messages no longer hold Lipschitz constants."""
        return messages[:, 0] if self._ready(state) else None

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take one step of the engine, once the largest Lipschitz constant is known."""
        if not self._ready(state):
            state = state._replace(smoothness=state.smoothness.updated(inbox.messages[:, 0], inbox.valid))
            return self._start(state.x, state.smoothness, task) if self._ready(state) else state
        mixed = (self.engine.message(state.inner) + mix()) / 2
        inner = self.engine.step(state.inner, mixed, self._local(state.smoothness, task))
        column = self._free(task).column(inner.u, inner.z)
        return state._replace(x=columns(column, len(column) // task.dim), inner=inner)

    def column(self, state: State, task: Task) -> Vec:
        """Return the rank's column of W (D,): the model, or its two parts."""
        return self._free(task).column(state.inner.u, state.inner.z)

    def _ready(self, state: State) -> bool:
        """Return whether all ranks know the largest Lipschitz constant."""
        return state.smoothness.complete(self.info.diameter)

    def _local(self, smoothness: Largest, task: Task) -> Local:
        return Local(self._free(task), task, float(smoothness.x[0]))

    def _start(self, x: Vec, smoothness: Largest, task: Task) -> State:
        """Start the engine at ``x`` with the largest Lipschitz constant so far."""
        here = self._local(smoothness, task)
        return State(x, smoothness, self.engine.start(*here.lift.start(x), here))

    def _free(self, task: Task) -> Lift:
        return free_lift(self.lift, task.intercepts)
