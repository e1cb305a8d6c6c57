"""The exact common descent direction: ranks flood only the gradients that determine it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, ClassVar, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.common.smoothness import largest, local_constant, step
from dmtl.algorithms.consensus.extrema import Least
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.task_weights._min_norm import closest
from dmtl.algorithms.task_weights._normalisers import rescaled, slope
from dmtl.core.schedules import Schedule
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["ExactMGDA", "State"]


class State(NamedTuple):
    """The common model, this task's gradient there, and the gradients that all ranks know."""

    x: Vec
    """(d,) the model, the same bits on all ranks"""
    g: Vec
    """(d,) grad f_t(x) over its scale c_t"""
    scale: float
    """c_t"""
    senders: NDArray[np.int64]
    """(c,) the ranks whose gradients are known"""
    gradients: Mat
    """(c, d) these gradients"""
    scales: Vec
    """(c,) their divisors"""
    shortest: Vec
    """(d,) their shortest convex combination; 0 before there is one"""
    least: Least
    """the next one in progress: <g, shortest>, or |g|^2 at first, its rank, and the gradient"""
    constant: float
    """the largest Lipschitz constant so far"""
    alpha: Vec
    """(T,) the weights of the last step"""
    length: float
    """length of the last direction; infinite before the first step"""
    steps: int


@dataclass(frozen=True, slots=True)
class ExactMGDA(Algorithm[State]):
    """'mgda' with form=exact."""

    step_size: Schedule | None
    normalise: str
    tolerance: float
    info: GraphInfo = field(repr=False)

    needs: ClassVar[Needs] = Needs.FRESH | Needs.UNDIRECTED | Needs.UNSCREENED | Needs.STATIC
    restless: ClassVar[bool] = True

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, d + 4), for a slope, a rank, its gradient and scale, and a Lipschitz constant."""
        return 1, task.dim + 4

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``, which is the same on all ranks."""
        g, scale = self._slope(x0, task, view, 0)
        alpha = np.full(self.info.ranks, 1 / self.info.ranks)
        none = np.zeros(0, np.int64), np.zeros((0, len(x0)), x0.dtype), np.zeros(0), np.zeros_like(x0)
        constant = local_constant(self.step_size, task, x0)
        return State(x0, g, scale, *none, self._first(g, scale, view), constant, alpha, np.inf, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the smallest slope so far with its gradient, and the largest Lipschitz constant."""
        return (np.append(state.least.x, state.x.dtype.type(state.constant)),)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take one round of the flood; after its last round add the gradient, or move if it changes nothing."""
        messages, valid = inbox.messages[:, 0], inbox.valid
        state = state._replace(constant=largest(state.constant, messages[:, -1], valid))
        if not state.least.complete(self.info.diameter):
            state = state._replace(least=state.least.updated(messages[:, :-1], valid))
        if not state.least.complete(self.info.diameter):
            return state
        known = len(state.senders)
        state = self._add_gradient(state, view)
        if known < len(state.senders) < self.info.ranks:
            return state
        return self._move(state, task, view)

    def steps_taken(self, state: State) -> int:
        """Return the number of steps, each of which takes several rounds."""
        return state.steps

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the weights of the tasks and the length of the direction."""
        return {"weights": state.alpha, "length": state.length, "steps": state.steps}

    def _slope(self, x: Vec, task: Task, view: View, round_offset: int) -> tuple[Vec, float]:
        """Return the local gradient over its scale, and the scale."""
        g, scale = slope(self.normalise, x, slice(0, len(x)), task, view, round_offset)
        return g / g.dtype.type(scale), scale

    def _first(self, g: Vec, scale: float, view: View) -> Least:
        length = float(np.linalg.norm(g.astype(np.float64)))
        # With a tolerance the longest gradient comes first, because all ranks compare theirs with it.
        value = -length * scale if self.tolerance else length
        return Least.start(value, view.rank, np.append(g, g.dtype.type(scale)))

    def _add_gradient(self, state: State, view: View) -> State:
        """Add the gradient that has reached all ranks, if its slope is below the squared shortest combination."""
        rank = min(max(state.least.rank, 0), self.info.ranks - 1)
        if rank in state.senders or (len(state.senders) and not self._shortens(state)):
            return state
        gradients = np.concatenate((state.gradients, state.least.x[None, 2:-1]))
        scale = float(state.least.x[-1])
        scales = np.append(state.scales, scale if scale > 0 else 1.0)
        senders = np.append(state.senders, rank)
        _, shortest = closest(gradients)
        state = state._replace(senders=senders, gradients=gradients, scales=scales, shortest=shortest)
        g = shortest if self._is_solved(state) else state.g  # which does not change the shortest combination
        along = float(g.astype(np.float64) @ shortest)
        return state._replace(least=Least.start(along, view.rank, np.append(g, g.dtype.type(state.scale))))

    def _is_solved(self, state: State) -> bool:
        """Return whether the local task is so near its minimum that it does not count in this step."""
        length, longest = np.linalg.norm(state.g), np.linalg.norm(state.gradients[0])
        return bool(length * state.scale < self.tolerance * longest * state.scales[0])

    def _shortens(self, state: State) -> bool:
        """Return whether the smallest slope is below the squared shortest combination, by more than rounding."""
        g, u = state.least.x[2:-1].astype(np.float64), state.shortest.astype(np.float64)
        rounding = 16 * float(np.finfo(state.x.dtype).eps) * float(np.linalg.norm(g))
        longest = float(np.linalg.norm(state.gradients.astype(np.float64), axis=1).max())
        return bool(g @ u < u @ u - rounding * longest)

    def _move(self, state: State, task: Task, view: View) -> State:
        """Take a step along the direction, and start the next one."""
        rate = step(self.step_size, view.round, state.constant)
        weights, _ = closest(state.gradients)
        alpha, length = np.zeros(self.info.ranks), np.linalg.norm(state.shortest) / np.sum(weights / state.scales)
        alpha[state.senders] = rescaled(weights, state.scales)
        x = state.x - state.x.dtype.type(rate / np.sum(weights / state.scales)) * state.shortest
        g, scale = self._slope(x, task, view, 1)
        return state._replace(
            x=x,
            g=g,
            scale=scale,
            senders=state.senders[:0],
            gradients=state.gradients[:0],
            scales=state.scales[:0],
            shortest=np.zeros_like(x),
            least=self._first(g, scale, view),
            alpha=alpha,
            length=float(length),
            steps=state.steps + 1,
        )
