"""Settings that the ranks choose in one sweep, for solvers that follow a changed setting within a few steps.

``Voted`` lets each value converge and then takes a vote. Both are questions to all ranks, and beside a fast solver they
cost more rounds than the learning. Here each value gets a fixed, small number of rounds and goes on from the one before
it: a strength from its whole state, a ridge from its model. One poll carries the votes on all values of a grid. Votes
and choice are those of ``Voted``. Such short trials can mislead, so this is only for runs without folds.
"""

from __future__ import annotations

from dataclasses import dataclass
from math import inf, isnan
from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.common.solvers import Accelerated
from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.consensus.extrema import Largest
from dmtl.algorithms.consensus.question import VOTE
from dmtl.algorithms.wrappers.until import Until, held_out_loss
from dmtl.algorithms.wrappers.voted import Voted, search_path
from dmtl.core._batched.values import BatchError, each
from dmtl.core.types import Block, Inbox, Mat, Mix, Task, Vec, View

__all__ = ["State", "Swept"]

_NEVER = 2**31 - 1
"""steps after which a trial would ask whether it has converged"""
_NO_RANKS = 1e-6
"""A share of ranks below this one counts as none, so that a poll without voters does not divide by 0."""
_HUGE = 1e300
"""Losses are clipped to this number and its inverse, so that their logarithms are finite."""


class State(NamedTuple):
    """The run in progress, what is known of those before it, and the poll."""

    x: Vec
    """(d,) the model"""
    inner: Any
    """the state of the method with its present settings"""
    began: int
    """the round in which it started"""
    length: int
    """its rounds, unless it is the last run"""
    round: int
    """rounds until its last step"""
    stage: int
    """number of the value that is tried, among those of all paths; m in the last run"""
    places: tuple[int, ...]
    """on each path"""
    losses: Vec
    """(m,) this rank's held-out loss of each value, 0 if it has no such rows; NaN for those that were not tried"""
    scores: Vec
    """(m,) as in ``Voted``; NaN for those without a vote"""
    models: Mat
    """(m, d) of the values that were tried"""
    votes: Averaging
    """(k + 1,) on up to k values, and 1 on a rank that has held-out rows"""
    results: Largest
    """(k + 1,) their means, which only the largest of all ranks makes equal in all bits"""
    asking: bool
    over: bool


@dataclass(frozen=True, slots=True)
class Swept(Voted):
    """``Voted`` for an ``Accelerated`` method inside ``Until``, among ranks that follow the protocol.

    A message must hold at least two numbers.
    """

    def init(self, x0: Vec, task: Task, view: View) -> Any:
        """Start with the first value of the first setting."""
        unknown = np.full(sum(len(path.labels) for path in self.paths), np.nan)
        empty = np.zeros(min(self.shape[1], len(unknown)), x0.dtype)
        models = np.zeros((len(unknown), len(x0)), x0.dtype)
        start = State(
            x0, None, 0, 0, 0, 0, (), unknown, unknown, models, Averaging(empty), Largest(empty), False, False
        )
        return self._start_next_stage(start, view)

    def send(self, state: Any, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message, or the poll."""
        if not state.asking:
            return self._get_method(state).send(state.inner, self._make_inner_view(state, view))
        numbers = (state.results if state.votes.complete(self.reach.roots) else state.votes).x
        return (np.concatenate((numbers, np.zeros(self.shape[1] - len(numbers), numbers.dtype))),) * self.shape[0]

    def step(self, state: Any, inbox: Inbox, mix: Mix, task: Task, view: View) -> Any:
        """Take the step of the present run, or one round of the poll."""
        if state.over:
            return state
        if state.asking:
            return self._step_poll(state, inbox, view)
        algorithm, own = self._get_choice(state)
        inner = algorithm.step(state.inner, inbox, mix, own, self._make_inner_view(state, view))
        state = state._replace(x=inner.x, inner=inner, round=view.round + 1)
        if state.stage == len(state.losses):
            return state._replace(over=algorithm.done(inner))
        if state.round - state.began < state.length:
            return state
        losses = state.losses.copy()
        models = state.models.copy()
        losses[state.stage] = each(_compute_held_out_loss, own, state.x)
        models[state.stage] = state.x
        return self._start_next_stage(state._replace(losses=losses, models=models), view._replace(round=state.round))

    def _start_next_stage(self, state: State, view: View) -> State:
        """Start what comes next: the next value of a grid, the poll on those that were tried, or the last run."""
        indices = list[int]()
        stage = len(state.scores)
        start = 0
        best = state.x
        close = False
        for path in self.paths:
            index = path.first
            span = slice(start, start + len(path.labels))
            if stage == len(state.scores):
                untried = np.isnan(state.losses[span][path.before : len(path.labels) - path.after])
                if not untried.any() and any(tried < span.stop for tried in self._list_pending(state)):
                    return self._begin_poll(state)
                index = path.before + int(untried.argmax())
                chosen = False
                if not untried.any():
                    index, chosen = search_path(path, state.scores[span], False)
                    best = state.models[start + index if chosen else self._find_reference_of(state, start + index)]
                stage = stage if chosen else start + index
                close = path.close
            indices.append(index)
            start = span.stop
        warm = close and not state.asking and state.inner is not None
        state = state._replace(began=view.round, stage=stage, places=tuple(indices), asking=False)
        return self._start_trial(state, None if warm else best, self._make_inner_view(state, view))

    def _start_trial(self, state: State, x: Vec | None, view: View) -> State:
        """Start the present run at the model ``x``; for None, from the state of the last run."""
        algorithm, own = self._get_choice(state)
        method = cast(Accelerated[Any], cast(Until, algorithm).inner)
        if x is None:
            inner = cast(Until, algorithm).around(method.warmed(state.inner.inner, own, view), own, view)
        else:
            try:
                inner = algorithm.init(x, own, view)
            except BatchError:  # Few methods can start in a node batch.
                inner = each(algorithm.init, x, own, view)
        if state.stage < len(state.losses):
            inner = inner._replace(question=_NEVER)
        return state._replace(x=inner.x, inner=inner, length=method.trial(own, x is None))

    def _list_pending(self, state: State) -> list[int]:
        """Return the values of the next poll: those that were tried and have no score, as many as a message holds."""
        waiting = np.flatnonzero(np.isnan(state.scores) & ~np.isnan(state.losses))
        return [int(stage) for stage in waiting[: len(state.votes.x) - 1]]

    def _find_reference_of(self, state: State, stage: int) -> int:
        """Return the value with which that one is compared; itself if it is the first on its path."""
        path = self._find_span(stage)
        if stage > path.start and not np.isnan(state.losses[stage - 1]):
            return stage - 1
        return stage + 1 if stage + 1 < path.stop and not np.isnan(state.scores[stage + 1]) else stage

    def _begin_poll(self, state: State) -> State:
        """Begin a poll with this rank's votes."""
        own = np.zeros_like(state.votes.x)
        stages = self._list_pending(state)
        losses = self._rescale(state.losses)
        references = [self._find_reference_of(state, stage) for stage in stages]
        own[: len(stages)] = _compute_votes(losses[stages], losses[references])
        own[-1] = self._get_choice(state).task.held_out_rows > 0
        return state._replace(votes=Averaging(own), results=Largest(own), asking=True)

    def _step_poll(self, state: State, inbox: Inbox, view: View) -> State:
        """Take one round of the poll, and go on once its results are known."""
        received = inbox.messages[:, 0, : len(state.votes.x)]
        if not state.votes.complete(self.reach.roots):
            votes = state.votes.updated(received, inbox.valid, self.reach.roots)
            return state._replace(votes=votes, results=Largest(votes.x / np.maximum(votes.x[-1], _NO_RANKS)))
        state = state._replace(results=state.results.updated(received, inbox.valid))
        if not state.results.complete(self.reach.diameter):
            return state
        scores = state.scores.copy()
        for index, stage in enumerate(self._list_pending(state)):
            other = self._find_reference_of(state, stage)
            scores[stage] = 0.0 if other == stage else scores[other] + state.results.x[index]
        return self._start_next_stage(state._replace(scores=scores), view._replace(round=view.round + 1))


def _compute_held_out_loss(task: Task, x: Vec) -> float:
    """Return the held-out loss of a model; infinite in place of NaN, which stands for a value that was not tried."""
    loss = held_out_loss(task, x)[0]
    return inf if isnan(loss) else loss


def _compute_votes(losses: Vec, others: Vec) -> Vec:
    """Return the ``vote`` on each of some losses (k,), none of which is NaN."""
    now, then = (np.log(np.clip(own, 1 / _HUGE, _HUGE)) for own in (losses, others))
    votes: Vec = np.clip(now - then, -VOTE, VOTE)
    return votes
