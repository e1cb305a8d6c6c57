"""Local inner steps and outer steps between ranks: methods that train apart and exchange rarely.

Theory of operation
-------------------
A round has several *inner steps* on local data and one *outer step*, an exchange. An ``Outer`` says what the outer step
does, as pure functions of vectors: what is added to the gradients of the inner steps, what is sent, and where the rank
goes on from. It does not know where gradients come from. So each method is written once and runs in two places:
``InnerOuter`` takes the inner steps on a task, for ``dmtl run``, and ``dmtl.peer`` leaves them to the optimiser
of a user's own loop, for ``dmtl.join``.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any, ClassVar, Generic, Literal, NamedTuple, TypeVar

import numpy as np

from dmtl.algorithms.local_steps.steps import EPSILON, Moments, adam, descent, steady_adam
from dmtl.core._needs import Payload
from dmtl.core.schedules import Schedule, step_size
from dmtl.core.types import Algorithm, Inbox, Mix, Task, Vec, View

__all__ = ["LEAST", "Inner", "InnerOuter", "Outer", "State", "Steps", "merged_late", "towards"]

M = TypeVar("M", bound=tuple[Any, ...])
LEAST = 0.1
"""share of its own mean squares that a rank keeps at least: a rounded or malicious 0 would make the steps endless"""


class Inner(NamedTuple):
    """What the inner steps of a round have made of a model."""

    start: Vec
    """(d,) the model before them"""
    end: Vec
    """(d,) the model after them"""
    gradient: Vec
    """(d,) the mean of the gradients that they used, corrections included; (0,) unless ``Outer.tracks``"""
    steps: int
    """how many there were"""
    round: int = 0
    """that in which their result is sent"""
    squares: Vec = np.zeros(0)
    """(d,) the mean squares with which Adam ends; (0,) unless ``Outer.adapts``"""


class Outer(ABC, Generic[M]):
    """An outer step, as pure functions of an explicit memory: a NamedTuple of arrays, which a rank keeps."""

    __slots__ = ()

    tracks: ClassVar[bool] = False
    """whether it needs the mean gradient of the inner steps"""
    opens: ClassVar[bool] = False
    """whether ranks exchange once before any inner step"""
    renormalises: ClassVar[bool] = False
    """as ``Method.renormalises``: not for sums over all ranks, which it breaks"""

    @property
    def vectors(self) -> int:
        """f, number of vectors in a message."""
        return 1

    @property
    def by_coordinate(self) -> bool:
        """Whether ``message`` and ``step`` may be given the same slice of all vectors, one slice after the other."""
        return False

    @property
    def adapts(self) -> bool:
        """Whether ranks have the mean squares of Adam in common."""
        return False

    @property
    def overlaps(self) -> bool:
        """Whether the next inner steps start from what is sent, while messages travel."""
        return False

    @property
    def stable_between(self) -> tuple[float, float]:
        """As ``Method.stable_between``."""
        return -1.0, 1.0

    def length(self, dim: int) -> int:
        """Return the length of each vector of a message, for models of ``dim`` parameters."""
        return dim

    @abstractmethod
    def start(self, x: Vec, steps: int) -> M:
        """Return the memory before the first inner step, at the model ``x`` (d,); ``steps`` are those of a round."""

    def correction(self, memory: M) -> Vec | None:
        """Return what is added to each gradient of the next inner steps (d,); None: nothing."""
        return None

    def offset(self, memory: M) -> Vec | None:
        """Return what is added to the model (d,) in equal shares, one after each next inner step; None: nothing."""
        return None

    def model(self, memory: M, x: Vec) -> Vec:
        """Return the model (d,) of a rank that trains on from ``x`` (d,): what is evaluated, saved and used."""
        return x

    def squares(self, memory: M) -> Vec:
        """Return the mean squares (d,) with which Adam goes on; asked if ``adapts``."""
        raise NotImplementedError

    def message(self, memory: M, inner: Inner) -> tuple[Vec, ...]:
        """Return the f vectors that are sent after the inner steps."""
        return (inner.end,)

    @abstractmethod
    def step(self, memory: M, inner: Inner, mean: tuple[Vec, ...]) -> tuple[Vec, M]:
        """Return the point from which the next inner steps start, and the memory.

        ``inner`` are the steps whose result was sent, and ``mean`` the f averages of the messages nearby.
        """


class Steps(NamedTuple):
    """Settings of the inner steps."""

    number: int
    step_size: Schedule | None
    """None: 1 / L, L the Lipschitz constant of the task's gradient"""
    rule: Literal["sgd", "adam", "steady-adam"] = "sgd"
    weight_decay: float = 0.0
    epsilon: float = EPSILON
    """that of Adam"""


class State(NamedTuple):
    """Model, message, and what the method remembers."""

    x: Vec
    """(d,) after the outer step: the model"""
    inner: Inner
    """the inner steps whose result is sent next"""
    memory: Any
    """that of the outer step"""
    moments: Moments
    """what Adam knows of earlier gradients"""
    ahead: tuple[Inner, Moments] | None = None
    """the next inner steps, if they are taken while messages travel"""


class InnerOuter(Algorithm[State]):
    """A method of inner and outer steps on a task.

    The first inner steps happen before round 0, so that a round is one exchange and then the training for the next.
    """

    __slots__ = ()

    @abstractmethod
    def outer(self, task: Task | None = None) -> Outer[Any]:
        """Return the outer step for a task; None: that of a user's own loop. Both make the same messages."""

    @abstractmethod
    def inner(self, task: Task, view: View) -> Steps:
        """Return the settings of the inner steps on a task."""

    @property
    def _payload(self) -> Payload:
        return Payload.MODELS if self.outer().vectors == 1 else Payload.MODEL_FIRST

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (f, d), with the additional numbers of the outer step."""
        outer = self.outer(task)
        return outer.vectors, outer.length(task.dim)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` and train once."""
        outer, steps = self.outer(task), self.inner(task, view)
        memory = outer.start(x0, steps.number)
        size = 0 if steps.rule == "sgd" else len(x0)
        moments = Moments(np.zeros(size, x0.dtype), np.zeros(size, x0.dtype), 0)
        if outer.opens:
            return State(x0, Inner(x0, x0, np.zeros_like(x0), steps.number, view.round), memory, moments)
        inner, moments = self._train(x0, memory, moments, task, view, 0)
        return State(x0, inner, memory, moments)

    @property
    def renormalises(self) -> bool:
        """Whether the outer step does."""
        return self.outer().renormalises

    @property
    def stable_between(self) -> tuple[float, float]:
        """Those of the outer step."""
        return self.outer().stable_between

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the message of the outer step."""
        return self.outer().message(state.memory, state.inner)

    def meanwhile(self, state: State, task: Task, view: View) -> State:
        """Train from what has been sent, if the outer step allows that."""
        return state._replace(ahead=self._ahead(state, task, view)) if self.outer(task).overlaps else state

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Average, take the outer step, then train for the next round."""
        outer = self.outer(task)
        mean = tuple([mix(row) for row in range(outer.vectors)])
        if outer.overlaps:
            ahead, moments = state.ahead or self._ahead(state, task, view)
            x, inner, memory = merged_late(outer, state.memory, state.inner, ahead, mean)
            moments = moments._replace(square=inner.squares) if outer.adapts else moments
            return State(outer.model(memory, x), inner, memory, moments)
        x, memory = outer.step(state.memory, state.inner, mean)
        moments = state.moments._replace(square=outer.squares(memory)) if outer.adapts else state.moments
        inner, moments = self._train(x, memory, moments, task, view, 1)
        return State(outer.model(memory, x), inner, memory, moments)

    def _ahead(self, state: State, task: Task, view: View) -> tuple[Inner, Moments]:
        """Take the next inner steps from what has been sent."""
        return self._train(state.inner.end, state.memory, state.moments, task, view, 1)

    def _train(
        self, x: Vec, memory: Any, moments: Moments, task: Task, view: View, round_offset: int
    ) -> tuple[Inner, Moments]:
        """Take the inner steps from ``x``."""
        outer, steps, rng = self.outer(task), self.inner(task, view), view.batch(round_offset)
        correction = outer.correction(memory)
        total = np.zeros_like(x) if outer.tracks else x[:0]
        decay = 0.0 if steps.rule == "adam" else steps.weight_decay

        def gradient(w: Vec, rng: np.random.Generator | None) -> Vec:
            grad = task.grad(w, rng)
            if correction is not None:
                grad = grad + correction
            if outer.tracks:
                np.add(total, grad, out=total)
            return grad + decay * w if decay else grad

        mu = step_size(steps.step_size, view.round + round_offset, task, decay)

        def train(w: Vec, number: int, known: Moments) -> tuple[Vec, Moments]:
            if steps.rule == "adam":
                return adam(gradient, w, rng, mu, number, steps.weight_decay, known, steps.epsilon)
            if steps.rule == "steady-adam":
                return steady_adam(gradient, w, rng, mu, number, known)
            return descent(gradient, w, rng, mu, number), known

        offset = outer.offset(memory)
        if offset is None:
            end, moments = train(x, steps.number, moments)
        else:
            end, share = x, offset / steps.number
            for _ in range(steps.number):
                end, moments = train(end, 1, moments)
                end = end + share
        squares = moments.square if outer.adapts else x[:0]
        return Inner(x, end, total / steps.number, steps.number, view.round + round_offset, squares), moments


def merged_late(outer: Outer[M], memory: M, sent: Inner, ahead: Inner, mean: tuple[Vec, ...]) -> tuple[Vec, Inner, M]:
    """Take an outer step after further inner steps, ``ahead``, which started from what was ``sent``.

    Return the model without these, their result with half of what the outer step has changed, which is sent next, and
    the memory. The change is a round old: all of it would make neighbours overshoot, more in each round.
    """
    x, memory = outer.step(memory, sent, mean)
    ahead = ahead._replace(end=ahead.end + (x - sent.end) / 2)
    if outer.adapts:
        merged = outer.squares(memory) + (ahead.squares - sent.squares)
        ahead = ahead._replace(squares=np.maximum(merged, LEAST * ahead.squares))
    return x, ahead, memory


def towards(x: Vec, mean: Vec, share: float) -> Vec:
    """Return the point at ``share`` of the way from ``x`` to ``mean``; ``mean`` itself, bit for bit, for 1."""
    return mean if share == 1 else x + share * (mean - x)
