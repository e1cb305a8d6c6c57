"""Termination without a server: all ranks find out together that their models have converged or are good enough.

Theory of operation
-------------------
The method runs as always. After some of its steps it pauses for a check, in which the ranks answer one question
together: how much have the losses changed, or what is their mean error? During a check a message holds one number in
all its entries. So messages keep their shape, no screen is involved, and the method goes on as if there had been no
pause: its models are those of a run with a fixed number of rounds, bit for bit.

After as many rounds as the diameter of the graph, every rank knows the largest of these numbers with the same bits, so
all ranks decide alike in the same round. If the question is about a mean, an exact average comes first.

Checks are scheduled by steps and not by rounds, because one step of 'mgda' may take a hundred rounds in which its model
stays where it is.

A run grows by half from one check to the next. So it is at most half as long again as needed, and the pauses cost
little. "No change since the last check" also says more than one short step would, because a slow change has had a third
of the run to show.

Ranks that send no messages decide alone. After the death of a rank, some ranks may end while others check again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import ceil, isfinite
from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.common.solvers import Accelerated
from dmtl.algorithms.consensus.question import Question, Reach, vote
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._batched.values import each, number
from dmtl.core.errors import ConfigError
from dmtl.core.task import Dual, Smooth
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Task, Vec, View

__all__ = [
    "FIRST",
    "SETTLED",
    "STALLED",
    "START",
    "Goal",
    "State",
    "Until",
    "held_out_loss",
    "make_pause_message",
    "steps_alone",
]

SETTLED = "settled"
"""The goal that the models converge, as ``--stop`` spells it."""
STALLED = "stalled"
"""The goal that the mean loss stops falling."""
FIRST = 20
"""The ranks take at least this many steps before their first check."""
GROWTH = 1.5
"""The length of the run at a check, relative to its length at the previous one."""
NOISE = 100
"""A loss that never comes to rest may change by this many times the limit."""
_SWING = 0.1
"""The weight of the change to first order, which tasks that pull against each other hardly see in their losses."""
START = 0.01
"""This share of the initial loss is added to a loss, because beside a loss near 0 no change would be small enough."""
_TINY = 1e-300
"""The least divisor, for losses that are exactly 0."""


class Goal(NamedTuple):
    """When a run ends."""

    figure: str
    """``settled``, ``stalled`` or a metric"""
    limit: float
    """the largest relative change of a loss; the rounds without improvement; the largest value of the metric"""
    predictions: bool = False
    """whether ``settled`` is judged by the predictions, and not by the losses"""
    scores: bool = False
    """whether predictions are compared with their own size, because the slope of a loss with a kink says little"""


class State(NamedTuple):
    """The method's state, and the check in progress."""

    x: Vec
    """(d,) the model"""
    inner: Any
    """the method's state"""
    round: int
    """rounds of the method so far"""
    question: int
    """the ranks pause after that many steps"""
    before: Vec
    """(d,) the model at the last check"""
    start: float
    """the loss at the start"""
    last: float
    """the loss at the last check; without bounded votes, for ``stalled`` the lowest mean so far"""
    asked: Question
    trust: Vec
    """(k,) the screen's trust before the pause"""
    pause: int
    """rounds since the pause began, from 1 on; 0: there is none; -1: it has just ended"""
    answer: float
    """the last answer; infinite before the first"""
    over: bool


class _Verdict(NamedTuple):
    """The result of a check."""

    reached: bool
    """whether the goal is reached"""
    answer: float
    """the figure that is reported to the user"""
    loss: float
    """the loss with which the next check compares"""


@dataclass(frozen=True, slots=True)
class Until(Wrapped[State]):
    """Another method that ends by itself, on all ranks in the same round.

    ``settled``: no rank's loss has changed by more than the limit since two thirds of the run, and none by more than
    ten times the limit to first order. Where models never come to rest, on mini-batches or with random choices, the
    mean loss may change by 100 times the limit.
    Judged by predictions: (grad f(x) - grad f(x')) (x - x'), x' the model at two thirds of the run, is at most 2 f(x)
    times the square of the limit on every rank. For least squares that compares the root mean square of the change of
    the predictions with that of the residuals; for classes it is the divergence of the predicted probabilities.
    ``stalled``: the mean loss on held-out rows, or on training rows where nothing is held out, is not lower than it was
    so many rounds before.
    A metric: its mean over all ranks that have it is at most the limit.

    With ``bounded`` votes a mean loss is not compared with the last one. Each rank compares its own, and the mean is
    that of these changes, each of at most a quarter. So a rank with huge losses has no more say than any other.

    It needs every message, and trusts every rank to follow the protocol.

    Ours, with the extrema of Cortes, Automatica 44, 2008, and the averages of Kibangou, CDC 2011.
    """

    inner: Algorithm[Any]
    goal: Goal
    shape: tuple[int, int]
    """that of a message"""
    reach: Reach = field(default=Reach(), repr=False)
    first: int = FIRST
    """rounds before the first check, where each is a step"""
    noisy: bool = False
    """whether models never come to rest"""
    most: int = 0
    """rounds after which the first check ends the run, whatever the answer; 0: no limit"""
    frozen: bool = True
    """whether a rank stops once it has reached the goal; else the others need its steps"""
    bounded: bool = False
    """whether ranks vote on the change of the mean loss"""

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the method; raise ConfigError for a metric that the task does not have."""
        return self.around(self.inner.init(x0, task, view), task, view)

    def _count_trial_rounds(self, task: Task, is_warm: bool) -> int:
        return self.inner._count_trial_rounds(task, is_warm)

    def around(self, inner: Any, task: Task, view: View) -> State:
        """Return the state around one of the method."""
        figure, limit, *_ = self.goal
        if self.goal.scores and not isinstance(task, Dual):
            raise ConfigError("--stop scores needs a linear model with one score for each row. Use --stop steady=0.5%.")
        if figure not in (SETTLED, STALLED):
            _check_metric(figure, self.inner.evaluate(inner, task), view.rank)
        start = number(task.loss(inner.x))
        steps = self.inner.steps_taken(inner)
        if figure == STALLED:
            until_check = int(limit)
        elif steps is None:
            until_check = self.first
        elif isinstance(self.inner, Accelerated):
            until_check = self.inner.first_question or FIRST
        else:
            until_check = FIRST
        return State(
            x=inner.x,
            inner=inner,
            round=view.round,
            question=(view.round if steps is None else steps) + until_check,
            before=inner.x,
            start=start,
            last=np.inf if figure == STALLED or self.noisy else start,
            asked=Question.begun(0.0, False, inner.x.dtype),
            trust=view.trust,
            pause=0,
            answer=np.inf,
            over=False,
        )

    def done(self, state: State) -> bool:
        """Return whether the goal is reached, or the method has terminated by itself."""
        return self.inner.done(state.inner) or state.over

    def ending(self, state: State) -> str:
        """Return the last answer in words, and what the method says."""
        own = self.inner.ending(state.inner)
        answer = self._describe_answer(state)
        return f"{answer}; {own}" if own else answer

    def _describe_answer(self, state: State) -> str:
        """Return in words how near the last check came to the goal."""
        figure = self.goal.figure
        limit = self._limit
        answer = state.answer
        if not isfinite(answer):
            return "too few to tell whether models have converged"
        if self._by_predictions:
            unit = "size" if self.goal.scores else "error"
            if answer <= limit:
                return f"no rank's predictions changed by more than {limit:.2g} of their {unit} in the last third"
            return f"a rank's predictions may still change by {answer:.2g} of their {unit}"
        if figure == SETTLED:
            return f"{self._describe_change(state)} of its size in the last third"
        if figure == STALLED and self.bounded:
            return f"losses {'no longer' if state.over else 'still'} fell within {limit:g} rounds"
        if figure == STALLED:
            lowest = f"the mean loss was {state.last:.4g}"
            return f"{lowest} and no lower {limit:g} rounds later" if state.over else lowest
        return f"the mean {figure} is {answer:.4g}"

    def _describe_change(self, state: State) -> str:
        """Return in words by how much the losses changed before the last check."""
        if not state.over:
            subject = "the mean loss" if self.noisy else "a loss"
            return f"{subject} still changed by {state.answer:.2g}"
        if self.noisy:
            return f"the mean loss changed by less than {NOISE * self._limit:.2g}"
        return f"no loss changed by more than {self._limit:.2g}"

    def send(self, state: State, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message, or one number in all its entries."""
        if state.pause <= 0:
            return self.inner.send(state.inner, self._make_inner_view(state, view))
        return make_pause_message(state.asked, self.reach, self.shape, state.x.dtype)

    def meanwhile(self, state: State, task: Task, view: View) -> State:
        """Let the method compute, unless it pauses."""
        if state.pause > 0 or (state.over and self.frozen):
            return state
        inner = self.inner.meanwhile(state.inner, task, self._make_inner_view(state, view))
        return state if inner is state.inner else state._replace(inner=inner)

    def _read_models(self, state: State, messages: Block, view: View) -> Mat | None:
        if state.pause > 0 or state.over:
            return None
        return self.inner._read_models(state.inner, messages, self._make_inner_view(state, view))

    def judging_tasks(self, state: State, task: Task, view: View) -> Sequence[Task]:
        """Return those of the method in its own round, which does not count the pauses."""
        return self.inner.judging_tasks(state.inner, task, self._make_inner_view(state, view))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the method's step, or one round of the check."""
        if state.over and self.frozen:
            return state
        if state.pause > 0:
            trust = view.trust if state.pause == 1 else state.trust
            asked = state.asked.updated(inbox, self.reach)
            return self._end_check(state._replace(asked=asked, trust=trust, pause=state.pause + 1), task)
        inner_view = self._make_inner_view(state, view)
        mix._set_view(inner_view)
        inner = self.inner.step(state.inner, inbox, mix, task, inner_view)
        state = state._replace(x=inner.x, inner=inner, round=state.round + 1, pause=0)
        steps = self._count_steps(state)
        if steps >= state.question:
            return each(self._begin_check, state, task, self._make_inner_view(state, view))
        # The first check has no earlier one, so it compares with the model at two thirds of its steps.
        early = self._by_predictions and state.answer == np.inf and GROWTH * steps <= state.question
        return state._replace(before=inner.x) if early else state

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the method's metrics; in a pause no message is judged."""
        metrics = self.inner.metrics(state.inner, view)
        if state.pause > 1 or state.pause < 0:
            return {**metrics, "trust": np.full(len(view.sources), np.nan), "distance": []}
        return metrics

    @property
    def _votes(self) -> bool:
        """Whether the answer is a mean of bounded votes."""
        return self.bounded and (self.goal.figure == STALLED or (self.goal.figure == SETTLED and self.noisy))

    @property
    def _by_predictions(self) -> bool:
        return self.goal.predictions and not self.noisy

    @property
    def _limit(self) -> float:
        """The goal's limit. Models that never rest are judged by losses, which change as the square of predictions."""
        return self.goal.limit**2 if self.goal.predictions and self.noisy else self.goal.limit

    def _count_steps(self, state: State) -> int:
        """Return the steps of the method so far; unless it counts them itself, each round is one."""
        steps = self.inner.steps_taken(state.inner)
        return state.round if steps is None else steps

    def _make_inner_view(self, state: State, view: View) -> View:
        """Return the method's view: the node forgets the trust in a pause, and counts its rounds."""
        return view._replace(round=state.round, trust=state.trust if state.pause < 0 else view.trust)

    def _begin_check(self, state: State, task: Task, view: View) -> State:
        """Begin a pause with this rank's own figure."""
        value, has_value = self._measure(state, task, view)
        if self._votes:
            previous = state.last
            state = state._replace(last=value)
            value = vote(value, previous)
        if not (has_value or self.shape[0]):
            value = np.inf  # A rank that decides alone cannot reach a goal on rows that it lacks.
        question = Question.begun(value, has_value, state.x.dtype)
        return self._end_check(state._replace(asked=question, pause=1), task)

    def _end_check(self, state: State, task: Task) -> State:
        """End the pause and schedule the next one, if the answer is known."""
        answer = state.asked.answer(self.reach)
        if answer is None:
            return state
        verdict = self._judge(answer, state, task)
        if self.goal.figure == STALLED:
            next_check = self._count_steps(state) + int(self._limit)
        else:
            next_check = ceil(GROWTH * self._count_steps(state))
        return state._replace(
            question=next_check,
            before=state.x,
            last=verdict.loss,
            pause=-1 if state.pause > 1 else 0,
            answer=verdict.answer,
            over=state.over or verdict.reached or 0 < self.most <= state.round,
        )

    def _judge(self, answer: float, state: State, task: Task) -> _Verdict:
        """Return what follows from the answer on which the ranks have agreed."""
        figure = self.goal.figure
        if self._votes and figure == STALLED:
            return _Verdict(answer >= 0 and isfinite(state.answer), answer, state.last)
        if self._votes and not isfinite(state.answer):
            # The first vote has no loss to compare with. It is noted as a change by the whole size.
            return _Verdict(False, 1.0, state.last)
        if self._votes:
            return _Verdict(abs(answer) <= NOISE * self._limit, abs(answer), state.last)
        if figure == STALLED:
            return _Verdict(answer >= state.last, answer, min(answer, state.last))
        if figure == SETTLED and self.noisy:
            # Only agreed numbers enter the change, because ranks that differ in a bit could decide differently.
            change = abs(answer - state.last) / max(answer, _TINY) if isfinite(state.last) else np.inf
            return _Verdict(change <= NOISE * self._limit, change, answer)
        if figure == SETTLED:
            return _Verdict(answer <= self._limit, answer, number(task.loss(state.x)))
        return _Verdict(answer <= self._limit, answer, state.last)

    def _measure(self, state: State, task: Task, view: View) -> tuple[float, bool]:
        """Return this rank's figure, and whether it has one."""
        figure = self.goal.figure
        x = state.x
        if figure == STALLED:
            loss, has_rows = held_out_loss(task, x)
            return loss if has_rows else float(task.loss(x)), True
        if figure != SETTLED:
            metrics = self.inner.evaluate(state.inner, task)
            return metrics.get(figure, 0.0), figure in metrics
        if self.noisy:
            return float(task.loss(x)) + START * state.start, True
        if not self.goal.predictions:
            return _measure_change(task, x, state.before, state.last, state.start), True
        distance = partial(_measure_distance, task, state.start, x)
        if self.goal.scores:
            distance = partial(_measure_scores, cast(Dual, task), x)
        residual = 0.0
        if isinstance(self.inner, Accelerated):
            residual = self.inner.doubt(state.inner, task, view, distance)
        if self.most and residual == 1:  # A trial does not wait for a solver that cannot tell; see ``start_fold``.
            residual = 0.0
        return max(distance(state.before), residual), True


def _measure_change(task: Task, x: Vec, before: Vec, last: float, start: float) -> float:
    """Return the relative change of the loss from ``last``, that of the model ``before``; ``start`` was the first."""
    loss = float(task.loss(x))
    # The slope counts as well, because a loss that swings may be where it was before.
    slope = _SWING * abs(float(task.grad(x) @ (x - before)))
    return max(abs(loss - last), slope) / max(loss + START * start, _TINY)


def _measure_distance(task: Task, start: float, x: Vec, before: Vec) -> float:
    """Return how far the predictions of ``x`` are from those of ``before``, relative to their error."""
    divergence = abs(float((task.grad(x) - task.grad(before)) @ (x - before)))
    return float((divergence / max(2 * (float(task.loss(x)) + START * start), _TINY)) ** 0.5)


def _measure_scores(task: Dual, x: Vec, before: Vec) -> float:
    """Return how far the scores of ``x`` are from those of ``before``, relative to their size."""
    return float(np.linalg.norm(task.rows @ (x - before))) / max(float(np.linalg.norm(task.rows @ x)), _TINY)


@np.errstate(all="ignore")  # The data of a Byzantine rank may be anything.
def steps_alone(task: Smooth, x: Vec, limit: float, most: int) -> int:
    """Return after how many gradient steps of length 1 / L from ``x`` the loss has converged, at most ``most``."""
    start = last = float(task.loss(x))
    steps = 0
    next_check = FIRST
    while next_check < most and task.smoothness > 0:
        before = x
        for _ in range(next_check - steps):
            x = x - task.grad(x) / task.smoothness
        if not _measure_change(task, x, before, last, start) > limit:
            return next_check
        steps = next_check
        next_check = ceil(GROWTH * steps)
        last = float(task.loss(x))
    return min(next_check, most)


def make_pause_message(
    question: Question, reach: Reach, shape: tuple[int, int], dtype: np.dtype[Any]
) -> tuple[Vec, ...]:
    """Return the message of a pause, in the shape (f, d) of all others."""
    f, d = shape
    return (np.full(d, question.number(reach), dtype, like=question.most.x),) * f


def held_out_loss(task: Task, x: Vec) -> tuple[float, bool]:
    """Return the mean loss on the held-out rows, and whether there are any."""
    losses = task.held_out_losses(x[None])
    return (float(losses.mean()), True) if losses.size else (0.0, False)


def _check_metric(name: str, metrics: Mapping[str, float], rank: int) -> None:
    """Raise ConfigError for a metric that no rank can have; one without such rows has no say."""
    part = name.rpartition("_")[0]
    if name not in metrics and any(key.startswith(part) for key in metrics):
        raise ConfigError(f"--stop {name}: rank {rank} has no such metric. Known: {', '.join(metrics)}.")
