"""One model for all tasks, with task weights from the inner products of the gradients, which all ranks know.

A method is a function from the Gram matrix to weights. Sketches of the gradients reach all ranks, so that these compute
the same matrix, bit for bit, and the same weights; the weighted sum of the gradients is an exact average.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.common.power import check_count
from dmtl.algorithms.common.smoothness import largest, local_constant, step
from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.consensus.extrema import Largest
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.task_weights._normalisers import Slope, null_loss, rescaled, slope, towards_mean, units
from dmtl.algorithms.task_weights._sketch import merged, padded, sketch, table, table_products
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["GramWeighted", "State", "Weigh", "check_weighted"]

Weigh = Callable[[Mat], Vec]
"""from the inner products (T, T) of the tasks' gradients to their weights (T,)"""

FLOOD, AVERAGE, VOTE = range(3)
"""what messages contain: the table of sketches, the direction, or the smallest slope along it"""


class State(NamedTuple):
    """The common model, this task's gradient there, and the exchange in progress."""

    x: Vec
    """(d,) the model, the same on all ranks up to rounding"""
    g: Vec
    """(d,) grad f_t(x) / c_t"""
    scale: float
    """the divisor of g in sketches"""
    unit: float
    """c_t, by which g has been divided already"""
    stage: int
    """FLOOD, AVERAGE or VOTE"""
    done: int
    """rounds completed in this stage"""
    message: Vec
    """(q,) the vector that is sent, with zeros at its end"""
    gram: Mat
    """(T, T) inner products of the sketches of this step so far"""
    sketches: int
    """number of these sketches"""
    first: int
    """the round in which the first of them was taken"""
    direction: Vec
    """(d,) sum_t alpha_t g_t, once it has been averaged"""
    constant: float
    """the largest Lipschitz constant so far"""
    alpha: Vec
    """(T,) the last weights"""
    length: float
    """length of the last direction; infinite before the first step"""
    common: bool
    """whether the last step was found to be a descent direction of all tasks"""
    steps: int
    solved: bool = False
    """whether the local task is so near its minimum that it does not count in this step"""


def _whole(task: Task) -> slice:
    """Return the place of all parameters."""
    return slice(0, task.dim)


@dataclass(frozen=True, slots=True)
class GramWeighted(Algorithm[State]):
    """Descent along sum_t alpha_t g_t, with weights from the Gram matrix: 'mgda' and all methods like 'upgrad'.

    With ``relative`` the methods see h_t = g_t / c_t, with the unit c_t of the task's loss: a loss that is multiplied
    by a number changes nothing. See ``units`` and ``towards_mean``.
    """

    step_size: Schedule | None
    m: int
    """length of a sketch"""
    weigh: Weigh
    info: GraphInfo = field(repr=False)
    relative: bool = True
    """whether losses count relative to those of parameters 0, and the direction has a length by ``towards_mean``"""
    most: int = 1
    """most sketches in a step"""
    vote: bool = False
    """whether to check that a direction is one of descent for all tasks"""
    part: Callable[[Task], slice] = field(default=_whole, repr=False)
    """the parameters whose gradients determine the task weights"""
    normalise: str = "none"
    published: bool = False
    """whether to use the weights of the scaled gradients for the gradients"""
    smooth: float = 0.0
    """share of the last weights in the next"""
    tolerance: float = 0.0
    """share of the longest gradient below which a task counts as solved and has the weight 0"""

    needs: ClassVar[Needs] = Needs.FRESH | Needs.UNDIRECTED | Needs.UNSCREENED | Needs.STATIC

    @property
    def restless(self) -> bool:  # type: ignore[override]
        """Whether its models never come to rest: those of 'mgda' zigzag near a Pareto stationary point."""
        return not self.relative

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, max(d, T (m + 2)) + 1), for a direction or all sketches, and a Lipschitz constant."""
        return 1, max(task.dim, self.info.ranks * (2 + self._width(task))) + 1

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``, which is the same on all ranks."""
        ranks, unit = self.info.ranks, null_loss(task) if self.relative else 1.0
        message = np.zeros(self.message_shape(task)[1] - 1, x0.dtype)
        alpha, gram = np.full(ranks, 1 / ranks), np.zeros((ranks, ranks))
        g, scale = self._slope(x0, unit, task, view, 0)
        constant = local_constant(self.step_size, task, x0, unit)
        state = State(x0, g, scale, unit, FLOOD, 0, message, gram, 0, view.round, g, constant, alpha, np.inf, False, 0)
        return self._next_sketch(state, task, view)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the vector of this stage and the largest Lipschitz constant."""
        return (np.append(state.message, state.x.dtype.type(state.constant)),)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take one round of this stage, and start the next stage once it is complete."""
        state = self._exchange(state, inbox, task)
        if state.stage == FLOOD and state.done >= self.info.diameter:
            state = self._weigh(state, task, view)
        if state.stage == AVERAGE and state.done >= len(self.info.roots):
            state = self._keep_direction(state)
            if not self.vote:
                return self._move(state, task, view)
        if state.stage == VOTE and state.done >= self.info.diameter:
            down = float(state.message[0]) <= 0
            if down or state.sketches >= min(self.most, -(-padded(self._size(task)) // self._width(task))):
                return self._move(state._replace(common=down), task, view)
            return self._next_sketch(state, task, view)
        return state

    def steps_taken(self, state: State) -> int:
        """Return the number of steps, each of which takes several rounds."""
        return state.steps

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the weights of the tasks, the length of the direction, and whether it is one of descent for all."""
        metrics = {"weights": state.alpha, "length": state.length, "steps": state.steps}
        return {**metrics, "common": state.common} if self.vote else metrics

    def _slope(self, x: Vec, unit: float, task: Task, view: View, round_offset: int) -> Slope:
        """Return the local gradient over the unit, and its scale."""
        g, scale = slope(self.normalise, x, self.part(task), task, view, round_offset)
        return Slope(g / g.dtype.type(unit) if self.relative else g, scale)

    def _size(self, task: Task) -> int:
        part = self.part(task)
        return int(part.stop - part.start)

    def _width(self, task: Task) -> int:
        return min(self.m, padded(self._size(task)))

    def _exchange(self, state: State, inbox: Inbox, task: Task) -> State:
        """Return the state after one round of messages."""
        messages, valid = inbox.messages[:, 0], inbox.valid
        constant, message, received = largest(state.constant, messages[:, -1], valid), state.message, messages[:, :-1]
        if state.stage == AVERAGE and state.done < len(self.info.roots):
            message = Averaging(message, state.done).updated(received, valid, self.info.roots).x
        elif state.stage == FLOOD:
            size = self.info.ranks * (2 + self._width(task))
            rows = message[:size].reshape(self.info.ranks, -1)
            message = np.append(merged(rows, received[:, :size], valid), message[size:])
        elif state.stage == VOTE:
            message = Largest(message).updated(received, valid).x
        return state._replace(constant=constant, message=message, done=state.done + 1)

    def _next_sketch(self, state: State, task: Task, view: View) -> State:
        """Start to flood the next sketch of the local gradient."""
        h = state.g[self.part(task)] / state.scale
        divisor = state.unit if self.relative else state.scale
        row = np.append(sketch(h, self._width(task), state.sketches, view, state.first), divisor)
        rows = table(row.astype(state.x.dtype), view.rank, self.info.ranks).ravel()
        return state._replace(stage=FLOOD, done=0, message=_pad(state.message, rows), sketches=state.sketches + 1)

    def _weigh(self, state: State, task: Task, view: View) -> State:
        """Compute the weights from all sketches, and start to average the direction."""
        ranks = self.info.ranks
        rows = state.message[: ranks * (2 + self._width(task))].reshape(ranks, -1)
        gram: Mat = state.gram + table_products(rows[:, :-1])
        scales = np.where(rows[:, -1] > 0, rows[:, -1], 1.0).astype(np.float64)
        if self.relative and not state.steps:
            state, gram = self._in_units(state, gram, scales, task, view)
        lengths = np.sqrt(np.maximum(np.diag(gram), 0)) * (1.0 if self.relative else scales)
        counts = lengths >= self.tolerance * lengths.max()
        alpha: Vec = np.zeros(ranks)
        alpha[counts] = _weights(self.weigh, gram[np.ix_(counts, counts)].tobytes(), int(counts.sum()))
        state = state._replace(solved=not counts[view.rank])
        if self.relative:
            alpha = towards_mean(alpha, gram)
        elif not self.published:
            alpha = rescaled(alpha, scales)
        alpha = self.smooth * state.alpha + (1 - self.smooth) * alpha
        scaled = state.g * state.x.dtype.type(ranks * alpha[view.rank])
        return state._replace(stage=AVERAGE, done=0, message=_pad(state.message, scaled), gram=gram, alpha=alpha)

    def _in_units(self, state: State, gram: Mat, losses: Vec, task: Task, view: View) -> tuple[State, Mat]:
        """Return the state and the Gram matrix in the units of all tasks, which all ranks now know."""
        ratios = losses / units(losses, np.diag(gram))
        ratio = float(ratios[view.rank])
        unit = state.unit / ratio
        # The largest constant travels again; the average takes at least as many rounds as that needs.
        constant = local_constant(self.step_size, task, state.x, unit)
        state = state._replace(g=state.g * state.g.dtype.type(ratio), unit=unit, constant=constant)
        return state, gram * np.outer(ratios, ratios)

    def _keep_direction(self, state: State) -> State:
        """Keep the averaged direction, and start to find the smallest slope along it."""
        direction = state.message[: len(state.x)].copy()
        g = direction if state.solved else state.g  # who does not count has no objection
        up = np.array([-(g.astype(np.float64) @ direction)], state.x.dtype)
        return state._replace(stage=VOTE, done=0, message=_pad(state.message, up), direction=direction)

    def _move(self, state: State, task: Task, view: View) -> State:
        """Take a step along the direction, and start the next one."""
        rate = step(self.step_size, view.round, state.constant)
        x = state.x - state.x.dtype.type(rate) * state.direction
        length = float(np.linalg.norm(state.direction))
        g, scale = self._slope(x, state.unit, task, view, 1)
        state = state._replace(x=x, g=g, scale=scale, length=length, steps=state.steps + 1)
        fresh = state._replace(gram=np.zeros_like(state.gram), sketches=0, first=view.round + 1)
        return self._next_sketch(fresh, task, view)


def check_weighted(method: str, step_size: Schedule | None, m: int) -> None:
    """Raise ConfigError for settings that are out of range."""
    check_schedule(step_size, f"'{method}' step_size")
    check_count(method, "m", m)


@lru_cache(maxsize=1)
def _weights(weigh: Weigh, gram: bytes, ranks: int) -> Vec:
    """Return the weights (T,) by ``weigh``; ranks in one process ask for the same ones, one after the other."""
    return weigh(np.frombuffer(gram).reshape(ranks, ranks))


def _pad(like: Vec, part: Vec) -> Vec:
    """Return ``part`` with zeros behind it, as long as ``like`` (q,)."""
    filled = np.zeros_like(like)
    filled[: len(part)] = part
    return filled
