"""Settings that the ranks choose by bounded votes on held-out rows.

Theory of operation
-------------------
A path lists the values of one setting in the order in which they are tried. The method makes one run for each tried
value, and then a final run with the chosen values. Each value is compared with the one next to it on its path. A rank's
vote is the logarithm of the ratio of its two held-out losses, cut off at ``VOTE``. So neither the size of its targets
nor any number that it makes up gives it more say. The score of a value is the sum of the results of all comparisons
that lead to it.

A rank without events, such as a site where nobody died, can halve its tiny loss again and again by ignoring the others.
Ratios would let such ranks decide. But losses of classes and counts have a natural unit, below which the vote is the
difference of the two losses in that unit.

With folds, a rank's held-out loss is that of cross-validation on all its training rows; see ``_folds``.

*Among ranks that follow the protocol*, whatever their data, a result is the exact mean of all votes, and is bitwise
equal on all ranks. One of n ranks moves it by at most 2 VOTE / n, unless a step size diverges there.

*With Byzantine ranks* no such mean exists: they can send each neighbour a different vote. So in that case no message
changes the schedule of the rounds. All ranks try all values, each for the same number of rounds. A result is the median
of a rank's own vote and those of its neighbours, so it lies between two honest votes wherever most of these are honest.
Ranks may choose different values. What Byzantine ranks do to the models that are compared is the screen's concern.

Runs that have a budget, or that compare step sizes, all start at the initial model, so that a trial shows what the
final run will achieve. Other runs start at the model of a neighbouring value.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.consensus.question import VOTE, Question, Reach, compute_vote
from dmtl.algorithms.wrappers._folds import SCORE_TOLERANCE, Folds, descend_path, start_fold
from dmtl.algorithms.wrappers.tuned import LOSS_TIE_RATIO, Path, Tuned
from dmtl.algorithms.wrappers.until import Until, compute_held_out_loss
from dmtl.core._batched.values import each
from dmtl.core.types import Inbox, Mix, Task, Vec, View

_ABSTENTION = 1.0
"""The number that a rank sends to abstain. Like any number beyond ``VOTE``, it does not count as a vote."""
_CLEAR_GAIN = 0.01
"""The gain in the log loss that a value needs over one nearer to the default, on a path that prefers this."""
_MAX_GROWTH = 4.0
"""A step size has diverged at a rank whose training loss has grown by this factor."""
_VETO = 20.0
"""The vote against such a step size among ranks that follow the protocol. A bounded vote would sacrifice the rank."""
_MAX_SQUARED_NORM = 1e20
"""A trial from the initial model stands still before its model exceeds this size, so that the others can follow."""
_DIVERGED_SQUARED_NORM = 1e12
"""Such a trial has an infinite loss if its model ends beyond this size, so that all diverged trials are equally bad."""


class State(NamedTuple):
    """The run in progress, and the results of the earlier runs."""

    x: Vec
    """(d,) The model."""
    inner: Any
    """The state of the method with its current settings."""
    began: int
    """The round in which the current run started."""
    round: int
    """The number of rounds up to and including the method's latest step."""
    stage: int
    """The index of the current value among the m values of all paths. It is m in the final run."""
    places: tuple[int, ...]
    """The index of the current value on each path."""
    losses: Vec
    """(m,) This rank's held-out loss of each value, or NaN for an untried value."""
    scores: Vec
    """(m,) The voted log loss of each value relative to the first on its path, or NaN for an untried value."""
    best: Vec
    """(d,) The model of the best value on the current path, or the initial model if all runs start there."""
    asked: Question
    """The state of the reduction that combines the ranks' votes."""
    asking: bool
    """Whether a vote is in progress."""
    over: bool
    """Whether the final run has ended."""
    folds: Folds | None = None
    """The progress of cross-validation, or None for a single split."""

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
    """A ``Tuned`` in which each rank has a bounded vote, and a grid is extended while its best value is at an end."""

    trial: int = 0
    """The fixed number of rounds for each value with Byzantine ranks, or 0 to run until the models have converged."""
    rounds: int = 0
    """The number of rounds of the whole run, if no goal ends it."""
    folds: int = 1
    """The number of folds, or 1 for a single split. Cross-validation needs trials that end by convergence."""
    unit: float = field(default=0.0, kw_only=True)
    """The loss below which votes are differences and not log ratios. It is 0 for a loss in the units of the targets."""
    length: int = field(default=0, kw_only=True)
    """The number of rounds after which a trial ends at the latest, or 0. With it, all values are tried."""
    final_length: int = field(default=0, kw_only=True)
    """The number of rounds after which the final run ends at the latest, or 0."""
    is_cold: bool = field(default=False, kw_only=True)
    """Whether every run starts at the initial model."""

    def init(self, x0: Vec, task: Task, view: View) -> Any:
        """Start with the first value of the first setting."""
        nans = np.full(sum(len(path.labels) for path in self.paths), np.nan)
        empty_question = Question.begin(0.0, False, x0.dtype)
        state = self._start_next_run(State(x0, None, 0, 0, 0, (), nans, nans, x0, empty_question, False, False), view)
        if self.folds == 1:
            return state
        folds = Folds(0, (state.inner._replace(x=x0),) * self.folds, self.inner.init(x0, task, view))
        return self._start_fold(state, folds, view)

    def done(self, state: Any) -> bool:
        """Return whether the final run has ended, or has reached the limit of ``rounds``."""
        return bool(state.over or (state.stage == len(state.losses) and 0 < self.rounds <= state.round))

    def ending(self, state: Any) -> str:
        """Describe the chosen settings, and how the final run ended."""
        if state.stage < len(state.losses):
            return f"no setting is chosen yet; values tried: {np.isfinite(state.scores).sum()}"
        labels = ", ".join(self.list_labels(state))
        inner_ending = self._get_method(state).ending(state.inner)
        text = f"chosen by this rank: {labels}" if self.trial else f"chosen: {labels}"
        return f"{text}; {inner_ending}" if inner_ending else text

    def step(self, state: Any, inbox: Inbox, mix: Mix, task: Task, view: View) -> Any:
        """Take a step of the current run, or one round of the vote after it."""
        if state.over:
            return state
        if state.asking and self.trial:
            return self._record_score(state, _compute_median_vote(state.asked.get_number_to_send(Reach()), inbox), view)
        if state.asking:
            return self._count_votes(state._replace(asked=state.asked.advance(inbox, self.reach)), view)
        algorithm, trial_task = self._get_choice(state)
        inner = algorithm.step(
            state.inner, self._trim_inbox(state, inbox), mix, trial_task, self._make_inner_view(state, view)
        )
        is_final = state.stage == len(state.losses)
        if self.is_cold and not is_final and not inner.x.dot(inner.x) < _MAX_SQUARED_NORM:
            is_checked = isinstance(algorithm, Until)  # Its checks must stay in step with those of the other ranks.
            inner = inner._replace(x=state.x, inner=state.inner.inner) if is_checked else state.inner
        state = state._replace(x=inner.x, inner=inner, round=view.round + 1)
        elapsed = view.round + 1 - state.began
        if is_final:
            return state._replace(over=algorithm.done(inner) or 0 < self.final_length <= elapsed)
        has_ended = elapsed >= self.trial if self.trial else algorithm.done(inner) or 0 < self.length <= elapsed
        if not has_ended:
            return state
        if state.folds is None:
            loss, has_rows = compute_held_out_loss(trial_task, state.x)
            if self._tries_step_size(state) and trial_task.loss(state.x) > _MAX_GROWTH * abs(
                trial_task.loss(state.best)
            ):
                loss = np.inf
            state = self._begin_vote(state, loss, has_rows)
            return state if self.trial else self._count_votes(state, view)
        folds = state.folds.advance(inner, trial_task)
        if folds.current < self.folds:
            return self._start_fold(state, folds, view._replace(round=view.round + 1))
        voting_state = each(self._begin_vote, state._replace(inner=None, folds=None), folds.loss, folds.rows)
        folds = Folds(self.folds - 1, folds.states, folds.final)
        return self._count_votes(voting_state._replace(inner=inner, folds=folds), view)

    def _tries_step_size(self, state: State) -> bool:
        """Return whether the current trial is one of a step size."""
        return [label for path in self.paths for label in path.labels][state.stage].startswith("step_size=")

    def _start_fold(self, state: State, folds: Folds, view: View) -> State:
        """Start the trial of the current value in the current one of the ``folds``."""
        state = state._replace(began=view.round, folds=folds)
        # Values that the user gives may be far apart, or change the solver.
        is_warm = all(path.stride for path in self.paths) and not np.isnan(state.scores).all()
        previous_state = folds.states[folds.current]
        if self.is_cold:
            previous_state, is_warm = previous_state._replace(x=state.best), False
        inner = start_fold(self._get_choice(state), previous_state, is_warm, self._make_inner_view(state, view))
        return state._replace(x=inner.x, inner=inner)

    def _begin_vote(self, state: State, loss: float, rows: int) -> State:
        """Begin the vote on the value that has been tried, given its held-out ``loss`` summed over ``rows`` rows.

        A mean loss is passed as the loss of one row.
        """
        has_rows = rows > 0
        if self.is_cold and state.x.dot(state.x) > _DIVERGED_SQUARED_NORM:
            loss = np.inf
        losses = state.losses.copy()
        reference = self._find_reference(state)
        losses[state.stage] = loss
        if has_rows:
            bound = VOTE if self.shape[0] else np.inf  # A rank that chooses alone needs no bound.
            own_vote = compute_vote(
                self._rescale_losses(loss, rows), self._rescale_losses(losses[reference], rows), bound
            )
            if not self.trial and self._tries_step_size(state):
                own_vote += _VETO * (float(np.isinf(loss)) - float(np.isinf(losses[reference])))
        else:
            own_vote = _ABSTENTION if self.trial else 0.0
        return state._replace(losses=losses, asked=Question.begin(own_vote, has_rows, state.x.dtype), asking=True)

    def _rescale_losses(self, losses: Any, rows: int = 1) -> Any:
        """Transform ``losses``, each summed over ``rows`` rows, so that small losses are compared by difference.

        Below ``unit`` per row, the logarithm of the result is linear in the loss. Larger losses are unchanged.
        """
        if not self.unit:
            return losses
        unit = self.unit * rows
        return np.maximum(losses, unit) * np.exp(np.minimum(losses / unit - 1, 0.0))

    def _count_votes(self, state: State, view: View) -> State:
        """Record the mean vote and start the next run if the ranks have agreed on that mean, or else wait."""
        mean = state.asked.get_answer(self.reach)
        return state if mean is None else self._record_score(state, mean, view)

    def _record_score(self, state: State, mean_vote: float, view: View) -> State:
        """Score the current value as its reference's score plus ``mean_vote``, and start the next run.

        The reference is the nearest scored value on the same path. The first value of a path scores 0.
        """
        scores = state.scores.copy()
        reference = self._find_reference(state)
        span = self._find_span(state.stage)
        scores[state.stage] = 0.0 if reference == state.stage else scores[reference] + mean_vote
        best_model = state.x if not self.is_cold and scores[state.stage] <= np.nanmin(scores[span]) else state.best
        return self._start_next_run(state._replace(scores=scores, best=best_model), view._replace(round=view.round + 1))

    def _start_next_run(self, state: State, view: View) -> State:
        """Start the run of the next value, or the final run."""
        indices = list[int]()
        stage = len(state.scores)
        start = 0
        for path in self.paths:
            index = path.first
            is_chosen = True
            if stage == len(state.scores):
                index, is_chosen = search_path(
                    path, state.scores[start : start + len(path.labels)], bool(self.trial or self.length)
                )
            stage = stage if is_chosen else start + index
            indices.append(index)
            start += len(path.labels)
        is_next_on_path = stage == state.stage + 1 and self._find_span(stage) == self._find_span(state.stage)
        state = state._replace(began=view.round, stage=stage, places=tuple(indices), asking=False)
        if state.folds is not None and stage < len(state.scores):
            return self._start_fold(state, state.folds._replace(current=0), view)
        algorithm, trial_task = self._get_choice(state)
        inner = algorithm.init(
            state.x if is_next_on_path and not self.is_cold else state.best,
            trial_task,
            self._make_inner_view(state, view),
        )
        return state._replace(x=inner.x, inner=inner)

    def _get_indices(self, state: Any) -> tuple[int, ...]:
        """Return the current index on each path, followed during cross-validation by the index of the current fold."""
        if self.folds == 1 or state.stage == len(state.losses):
            return tuple(state.places)
        return (*state.places, 0 if state.folds is None else state.folds.current)

    def _find_span(self, stage: int) -> slice:
        """Return the slice of all values that lie on the same path as ``stage``. It is empty for the final run."""
        start = 0
        for path in self.paths:
            if stage < start + len(path.labels):
                return slice(start, start + len(path.labels))
            start += len(path.labels)
        return slice(start, start)

    def _find_reference(self, state: State) -> int:
        """Return the index of the nearest scored value on the current path, or the current index if there is none."""
        span = self._find_span(state.stage)
        stages_by_distance = sorted(range(span.start, span.stop), key=lambda stage: abs(stage - state.stage))
        return next((stage for stage in stages_by_distance if not np.isnan(state.scores[stage])), state.stage)


def _compute_median_vote(own_vote: float, inbox: Inbox) -> float:
    """Return the median of this rank's vote and its neighbours' votes, or 0 if all abstain."""
    votes = np.append(inbox.messages[inbox.valid, 0, 0].astype(np.float64), own_vote)
    votes = votes[np.abs(votes) <= VOTE]
    return float(np.median(votes)) if len(votes) else 0.0


def search_path(path: Path, scores: Vec, tries_all: bool) -> tuple[int, bool]:
    """Return (the index to try next, False), or (the chosen index, True) if the search along the path is over.

    ``scores`` is NaN for untried values. With ``tries_all``, the values beyond the initial grid are always tried too.
    """
    if path.stride:
        return descend_path(path, scores)
    is_untried = np.isnan(scores)
    if tries_all and is_untried.any():
        return int(is_untried.argmax()), False
    low, high = extend_grid(path, scores)
    grid_scores = scores[low:high]
    if is_untried[low:high].any():
        return low + int(is_untried[low:high].argmax()), False
    if not grid_scores.any():  # All scores are equal, so keep the default.
        return path.first, True
    if path.prefers_first:
        rivals = [index for index in range(low, high) if scores[index] <= grid_scores.min() + _CLEAR_GAIN]
        return min(rivals, key=lambda index: (abs(index - path.first), scores[index])), True
    # Far out the losses are flat and methods slow, so a value beyond the initial grid must be clearly better.
    order = [*range(path.before, high), *reversed(range(low, path.before))]
    return next(index for index in order if scores[index] <= grid_scores.min() + np.log(LOSS_TIE_RATIO)), True


def extend_grid(path: Path, scores: Vec) -> tuple[int, int]:
    """Return the start and the end of the values that count: the initial grid, extended while one of its ends wins."""
    low = path.before
    high = len(scores) - path.after
    while high - low > 1 and not np.isnan(grid_scores := scores[low:high]).any():
        if low and grid_scores[0] < grid_scores[1:].min() - SCORE_TOLERANCE:
            low -= 1
        elif high < len(scores) and grid_scores[-1] < grid_scores[:-1].min() - SCORE_TOLERANCE:
            high += 1
        else:
            break
    return low, high
