"""Settings that the ranks choose by bounded votes on held-out rows.

Theory of operation
-------------------
Each value of a setting is compared with the one next to it on its path. A rank's vote is the logarithm of the ratio of
its two held-out losses, cut off at ``VOTE``. So neither the size of its targets nor any number that it makes up gives
it more say. The score of a value is the sum of the results of all comparisons that lead to it.

A rank without events, such as a site where nobody died, can halve its tiny loss again and again by ignoring the others.
Ratios would let such ranks decide. But losses of classes and counts have a natural unit, below which the vote is the
difference of the two losses in that unit.

With folds, a rank's held-out loss is that of cross-validation on all its training rows; see ``_folds``.

*Among ranks that follow the protocol*, whatever their data, a result is the exact mean of all votes, with the same bits
everywhere. One of n ranks moves it by at most 2 VOTE / n.

*With Byzantine ranks* no such mean exists: they can tell each neighbour something else. Then nothing that a rank
hears changes the course of the rounds. All ranks try all values, each for the same number of rounds. A result is the
median of a rank's own vote and those of its neighbours, so it lies between two honest votes wherever most of these are
honest. Ranks may choose different values. What Byzantine ranks do to the models that are compared is the screen's
concern.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.consensus.question import VOTE, Question, Reach, vote
from dmtl.algorithms.wrappers._folds import SAME, Folds, descend_path, start_fold
from dmtl.algorithms.wrappers.tuned import AS_GOOD, Path, Tuned
from dmtl.algorithms.wrappers.until import held_out_loss
from dmtl.core._batched.values import each
from dmtl.core.types import Inbox, Mix, Task, Vec, View

__all__ = ["State", "Voted", "search_path"]

_ABSTAINS = 1.0
"""is sent in place of a vote; like any number beyond ``VOTE`` it does not count"""


class State(NamedTuple):
    """The run in progress, and what is known of those before it."""

    x: Vec
    """(d,) the model"""
    inner: Any
    """the state of the method with its present settings"""
    began: int
    """the round in which it started"""
    round: int
    """rounds until its last step"""
    stage: int
    """number of the value that is tried, among those of all paths; m in the last run"""
    places: tuple[int, ...]
    """on each path"""
    losses: Vec
    """(m,) this rank's held-out loss of each value; NaN for those that were not tried"""
    scores: Vec
    """(m,) logarithm of the loss of each value relative to the first on its path, by the votes; NaN as above"""
    best: Vec
    """(d,) the model of the best value on the present path"""
    asked: Question
    asking: bool
    over: bool
    folds: Folds | None = None

    @property
    def _resizable(self) -> tuple[str, ...]:
        """The fields in which a tuned count may change the shapes of arrays."""
        return ("inner", "folds")

    def match_checkpoint(self, read_field: Callable[[str], Any]) -> State:
        """Return this initial state with the structure of a stored one."""
        if self.folds is None or not np.array_equal(read_field("stage"), len(self.losses)):
            return self
        return self._replace(inner=self.folds.final)


@dataclass(frozen=True, slots=True)
class Voted(Tuned):
    """``Tuned`` with a bounded vote for each rank, on paths that go on while the value at an end is the best."""

    trial: int = 0
    """rounds for each value, with Byzantine ranks; 0: until the models have converged"""
    rounds: int = 0
    """those of the whole run, where no goal ends it"""
    folds: int = 1
    """of cross-validation, which needs trials that end by convergence; 1: a single split"""
    unit: float = field(default=0.0, kw_only=True)
    """the loss below which votes are differences; 0 for a loss in the units of the targets"""

    def init(self, x0: Vec, task: Task, view: View) -> Any:
        """Start with the first value of the first setting."""
        unknown = np.full(sum(len(path.labels) for path in self.paths), np.nan)
        nothing = Question.begun(0.0, False, x0.dtype)
        state = self._start_next_run(State(x0, None, 0, 0, 0, (), unknown, unknown, x0, nothing, False, False), view)
        if self.folds == 1:
            return state
        folds = Folds(0, (state.inner._replace(x=x0),) * self.folds, self.inner.init(x0, task, view))
        return self._start_fold(state, folds, view)

    def done(self, state: Any) -> bool:
        """Return whether the last run has ended."""
        return bool(state.over or (state.stage == len(state.losses) and 0 < self.rounds <= state.round))

    def ending(self, state: Any) -> str:
        """Return the chosen settings, and how the last run ended."""
        if state.stage < len(state.losses):
            return f"no setting is chosen yet; values tried: {np.isfinite(state.scores).sum()}"
        chosen = ", ".join(self.list_labels(state))
        last = self._get_method(state).ending(state.inner)
        text = f"chosen by this rank: {chosen}" if self.trial else f"chosen: {chosen}"
        return f"{text}; {last}" if last else text

    def step(self, state: Any, inbox: Inbox, mix: Mix, task: Task, view: View) -> Any:
        """Take the step of the present run, or one round of the vote after it."""
        if state.over:
            return state
        if state.asking and self.trial:
            return self._record_score(state, _median(state.asked.number(Reach()), inbox), view)
        if state.asking:
            return self._count_votes(state._replace(asked=state.asked.updated(inbox, self.reach)), view)
        algorithm, own = self._get_choice(state)
        inner = algorithm.step(
            state.inner, self._trim_inbox(state, inbox), mix, own, self._make_inner_view(state, view)
        )
        state = state._replace(x=inner.x, inner=inner, round=view.round + 1)
        if state.stage == len(state.losses):
            return state._replace(over=algorithm.done(inner))
        ended = view.round + 1 - state.began >= self.trial if self.trial else algorithm.done(inner)
        if not ended:
            return state
        if state.folds is None:
            state = self._begin_vote(state, *held_out_loss(own, state.x))
            return state if self.trial else self._count_votes(state, view)
        folds = state.folds.advance(inner, own)
        if folds.current < self.folds:
            return self._start_fold(state, folds, view._replace(round=view.round + 1))
        voting = each(self._begin_vote, state._replace(inner=None, folds=None), folds.loss, folds.rows)
        folds = Folds(self.folds - 1, folds.states, folds.final)
        return self._count_votes(voting._replace(inner=inner, folds=folds), view)

    def _start_fold(self, state: State, folds: Folds, view: View) -> State:
        """Start the trial of the present value in the current one of the ``folds``."""
        state = state._replace(began=view.round, folds=folds)
        # Values that the user gives may be far apart, or change the solver.
        is_warm = all(path.stride for path in self.paths) and not np.isnan(state.scores).all()
        previous = folds.states[folds.current]
        inner = start_fold(self._get_choice(state), previous, is_warm, self._make_inner_view(state, view))
        return state._replace(x=inner.x, inner=inner)

    def _begin_vote(self, state: State, loss: float, rows: int) -> State:
        """Begin the vote on the value that has been tried, given a held-out loss that is a sum over so many ``rows``.

        A mean counts as one row.
        """
        has_rows = rows > 0
        losses = state.losses.copy()
        other = self._find_reference(state)
        losses[state.stage] = loss
        if has_rows:
            bound = VOTE if self.shape[0] else np.inf  # A rank that chooses alone needs no bound.
            own = vote(self._rescale(loss, rows), self._rescale(losses[other], rows), bound)
        else:
            own = _ABSTAINS if self.trial else 0.0
        return state._replace(losses=losses, asked=Question.begun(own, has_rows, state.x.dtype), asking=True)

    def _rescale(self, losses: Any, rows: int = 1) -> Any:
        """Return numbers whose logarithms are linear in ``losses`` below the ``unit`` a row, and are theirs above."""
        if not self.unit:
            return losses
        unit = self.unit * rows
        return np.maximum(losses, unit) * np.exp(np.minimum(losses / unit - 1, 0.0))

    def _count_votes(self, state: State, view: View) -> State:
        """Go on if the mean of the votes is known."""
        mean = state.asked.answer(self.reach)
        return state if mean is None else self._record_score(state, mean, view)

    def _record_score(self, state: State, result: float, view: View) -> State:
        """Note the result of a vote, and start the next run."""
        scores = state.scores.copy()
        other = self._find_reference(state)
        path = self._find_span(state.stage)
        scores[state.stage] = 0.0 if other == state.stage else scores[other] + result
        best = state.x if scores[state.stage] <= np.nanmin(scores[path]) else state.best
        return self._start_next_run(state._replace(scores=scores, best=best), view._replace(round=view.round + 1))

    def _start_next_run(self, state: State, view: View) -> State:
        """Start the run of the next value, or the last run."""
        indices = list[int]()
        stage = len(state.scores)
        start = 0
        for path in self.paths:
            index = path.first
            chosen = True
            if stage == len(state.scores):
                index, chosen = search_path(path, state.scores[start : start + len(path.labels)], bool(self.trial))
            stage = stage if chosen else start + index
            indices.append(index)
            start += len(path.labels)
        onwards = stage == state.stage + 1 and self._find_span(stage) == self._find_span(state.stage)
        state = state._replace(began=view.round, stage=stage, places=tuple(indices), asking=False)
        if state.folds is not None and stage < len(state.scores):
            return self._start_fold(state, state.folds._replace(current=0), view)
        algorithm, own = self._get_choice(state)
        inner = algorithm.init(state.x if onwards else state.best, own, self._make_inner_view(state, view))
        return state._replace(x=inner.x, inner=inner)

    def _get_indices(self, state: Any) -> tuple[int, ...]:
        if self.folds == 1 or state.stage == len(state.losses):
            return tuple(state.places)
        return (*state.places, 0 if state.folds is None else state.folds.current)

    def _find_span(self, stage: int) -> slice:
        """Return the values of the path that has this one; none for the last run."""
        start = 0
        for path in self.paths:
            if stage < start + len(path.labels):
                return slice(start, start + len(path.labels))
            start += len(path.labels)
        return slice(start, start)

    def _find_reference(self, state: State) -> int:
        """Return the value with which the present one is compared; itself if it is the first on its path."""
        path = self._find_span(state.stage)
        near = sorted(range(path.start, path.stop), key=lambda other: abs(other - state.stage))
        return next((other for other in near if not np.isnan(state.scores[other])), state.stage)


def _median(own: float, inbox: Inbox) -> float:
    """Return the median of this rank's vote and those of its neighbours; 0 if all abstain."""
    votes = np.append(inbox.messages[inbox.valid, 0, 0].astype(np.float64), own)
    votes = votes[np.abs(votes) <= VOTE]
    return float(np.median(votes)) if len(votes) else 0.0


def search_path(path: Path, scores: Vec, whole: bool) -> tuple[int, bool]:
    """Return the index to try next and False, or the chosen index and True; ``whole``: every value is tried."""
    if path.stride:
        return descend_path(path, scores)
    low = path.before
    high = len(scores) - path.after
    untried = np.isnan(scores)
    if whole and untried.any():
        return int(untried.argmax()), False
    while not untried[low:high].any():
        part = scores[low:high]
        if low and part[0] < part[1:].min() - SAME:
            low -= 1
        elif high < len(scores) and part[-1] < part[:-1].min() - SAME:
            high += 1
        elif not part.any():  # Nothing speaks against the default.
            return path.first, True
        else:
            # Far out the losses are flat and methods slow, so a value beyond the first grid has to earn its place.
            order = [*range(path.before, high), *reversed(range(low, path.before))]
            return next(index for index in order if scores[index] <= part.min() + np.log(AS_GOOD)), True
    return low + int(untried[low:high].argmax()), False
