"""Cross-validation along a path: what ``Voted`` keeps of each fold, and the order in which it tries values.

The folds take turns at each value, so messages are no longer than without tuning. Each fold goes on from its own state
at the previous value, and never from that of another fold, which has seen its held-out rows.
"""

from __future__ import annotations

from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.common.solvers import Accelerated
from dmtl.algorithms.regularised._precision import Coupled
from dmtl.algorithms.wrappers.tuned import AS_GOOD, Choice, Path
from dmtl.algorithms.wrappers.until import Until
from dmtl.core._batched.values import each
from dmtl.core.types import Needs, Task, Vec, View

__all__ = ["SAME", "Folds", "descend_path", "start_fold"]

SAME = 1e-3
"""The difference of two scores that may be due to where their runs have ended."""
_WORTHWHILE = 0.006
"""The least gain that a further value must promise once gains are shrinking, because solvers are slow far out."""
_FIRST_CHECK = 2
"""A trial first checks for convergence after ``Accelerated.trial``; with exact sums after this many times as long."""


class Folds(NamedTuple):
    """The progress of the folds at one value."""

    current: int
    states: tuple[Any, ...]
    """The state of the method in each fold, at the end of its last trial."""
    final: Any
    """An initial state of the last run, whose solver may be another. Reading a checkpoint needs its structure."""
    loss: float = 0.0
    rows: int = 0
    """The sum of the held-out losses in the folds before the current one, and the number of these rows."""

    def advance(self, state: Any, task: Task) -> Folds:
        """Return the progress after the current fold has ended in ``state``."""
        loss, rows = each(_sum_held_out_losses, task, state.x)
        states = (*self.states[: self.current], state, *self.states[self.current + 1 :])
        return Folds(self.current + 1, states, self.final, self.loss + loss, self.rows + rows)


def _sum_held_out_losses(task: Task, x: Vec) -> tuple[float, int]:
    losses = task.held_out_losses(x[None])
    return float(losses.sum()), losses.size


def start_fold(choice: Choice, previous: Any, is_warm: bool, view: View) -> Any:
    """Start a trial at the model of the fold's ``previous`` state, or if ``is_warm`` with all that its solver keeps."""
    until = cast(Until, choice.algorithm)
    solver = until.inner
    rounds = solver._count_trial_rounds(choice.task, is_warm)
    if is_warm and rounds:
        warmed = cast(Accelerated[Any], solver).warmed(previous.inner, choice.task, view)
        state = until.around(warmed, choice.task, view)
    elif is_warm and isinstance(solver, Coupled):  # Its duals are feasible for every strength and ridge.
        state = each(until.around, previous.inner, choice.task, view)
    else:
        state = each(until.init, previous.x, choice.task, view)
    if not rounds or solver.steps_taken(state.inner) is not None:
        return state
    return state._replace(question=rounds * (_FIRST_CHECK if Needs.STATIC in solver.needs else 1))


def _promises_more(scores: Vec) -> bool:
    """Return whether to search beyond the first of these scores, if gains go on changing by the same factor."""
    gains = np.diff(scores)
    if scores[0] > scores[1:].min() - SAME:
        return False
    return bool(len(gains) < 2 or gains[0] >= gains[1] or gains[0] ** 2 > _WORTHWHILE * gains[1])


def descend_path(path: Path, scores: Vec) -> tuple[int, bool]:
    """Return the index to try next and False, or the chosen index and True.

    The search goes from strong to weak until the loss has clearly risen, and beyond the first grid while an end is the
    best. It chooses the value nearest to the minimum of a parabola through the best score and its two neighbours.
    """
    tried = np.flatnonzero(~np.isnan(scores))
    if len(tried) < 2:
        return path.before + len(tried) * path.stride, False
    known = scores[tried]
    stronger = int(tried[0]) - path.stride
    weaker = int(tried[-1]) + path.stride
    is_flat = np.ptp(known) < SAME  # A penalty that is far too strong gives the same models at every value.
    is_open = weaker < len(scores) - path.after and known[-1] < known.min() + np.log(AS_GOOD)
    if stronger >= 0 and _promises_more(known):
        return stronger, False
    has_faded = path.fades and known[-2] - known[-1] < np.log(AS_GOOD)
    if weaker < len(scores) and not has_faded and (is_open or is_flat or _promises_more(known[::-1])):
        return weaker, False
    if is_flat:
        return path.first, True
    best = int(known.argmin())
    middle = min(max(best, 1), len(known) - 2)
    left, right = known[[middle - 1, middle + 1]] - known[middle]
    if len(known) < 3 or left + right <= 0:
        return int(tried[best]), True
    offset = float(np.clip((left - right) / (2 * (left + right)), -1, 1))
    return int(tried[middle]) + round(path.stride * offset), True
