"""Termination without a server: all ranks find out together that their models have settled or are good enough.

Theory of operation
-------------------
The method runs as always. After some of its rounds it pauses, and the ranks answer a question together: how much have
the losses changed, or what is their mean error? In the pause a message holds one number in all its entries. So messages
keep their shape, no screen is asked, and the method goes on as if there had been no pause: its models are those of a
run with a fixed number of rounds, bit for bit.

After as many rounds as the diameter every rank knows the largest number of all, with the same bits, so all ranks decide
alike in the same round. A mean is averaged exactly before that.

Steps count here, and not rounds: one of 'mgda' may take a hundred, in which its model stays where it is.

A run grows by half from one question to the next. So it is at most half as long again as needed, the pauses cost
little, and "no change since the last question" says more than a short step would: whatever is still on its way has had
a third of the run to show.

Ranks without messages decide alone. After the death of a rank some may end and the others go on and ask again.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from math import ceil, isfinite
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.common.solvers import Brisk
from dmtl.algorithms.consensus.question import Question, Reach, vote
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._batched.stacked import each, number
from dmtl.core.errors import ConfigError
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Block, Inbox, Mix, Task, Vec, View

__all__ = ["FIRST", "SETTLED", "STALLED", "START", "Goal", "State", "Until", "asking", "held_out_loss", "steps_alone"]

SETTLED, STALLED = "settled", "stalled"
FIRST = 20
"""least steps before ranks ask whether they have reached a goal"""
GROWTH = 1.5
"""length of the run at a question, relative to that at the last one"""
NOISE = 100
"""A loss that never comes to rest may change by that many times the limit."""
_SWING = 0.1
"""weight of the change to first order, which tasks that pull against each other hardly see in their losses"""
START = 0.01
"""share of the loss at the start that is added to a loss near 0, or no change would be small enough"""
_TINY = 1e-300


class Goal(NamedTuple):
    """When a run ends."""

    figure: str
    """``settled``, ``stalled`` or a metric"""
    limit: float
    """the largest relative change of a loss; the rounds without improvement; the largest value of the metric"""
    predictions: bool = False
    """whether ``settled`` is judged by the predictions, and not by the losses"""


class State(NamedTuple):
    """The method's state, and the question in progress."""

    x: Vec
    """(d,) the model"""
    inner: Any
    """the method's state"""
    round: int
    """rounds of the method so far"""
    question: int
    """the ranks pause after that many steps"""
    before: Vec
    """(d,) the model at the last question"""
    start: float
    """the loss at the start"""
    last: float
    """the loss at the last question; without bounded votes, for ``stalled`` the lowest mean so far"""
    asked: Question
    trust: Vec
    """(k,) the screen's trust before the pause"""
    pause: int
    """rounds since the pause began, from 1 on; 0: there is none; -1: it has just ended"""
    answer: float
    """the last answer; infinite before the first"""
    over: bool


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
    """rounds before the first question, where each is a step"""
    noisy: bool = False
    """whether models never come to rest"""
    most: int = 0
    """rounds after which the first question ends the run, whatever the answer; 0: no limit"""
    frozen: bool = True
    """whether a rank stops once it has reached the goal; else the others need its steps"""
    bounded: bool = False
    """whether ranks vote on the change of the mean loss"""

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the method; raise ConfigError for a metric that the task does not have."""
        return self.around(self.inner.init(x0, task, view), task, view)

    def around(self, inner: Any, task: Task, view: View) -> State:
        """Return the state around one of the method."""
        figure, limit, _ = self.goal
        if figure not in (SETTLED, STALLED):
            _check_metric(figure, self.inner.evaluate(inner, task), view.rank)
        start, steps = number(task.loss(inner.x)), self.inner.steps_taken(inner)
        first = self._first(steps)
        return State(
            x=inner.x,
            inner=inner,
            round=view.round,
            question=(view.round if steps is None else steps) + (int(limit) if figure == STALLED else first),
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
        """Return whether the goal is reached."""
        return state.over

    def ending(self, state: State) -> str:
        """Return the last answer in words, and what the method says."""
        own = self.inner.ending(state.inner)
        return self._near(state) + f"; {own}" * bool(own)

    def _near(self, state: State) -> str:
        figure, limit, answer = self.goal.figure, self._limit, state.answer
        if not isfinite(answer):
            return "too few to tell whether models have settled"
        if self._by_predictions:
            if answer <= limit:
                return f"no rank's predictions changed by more than {limit:.2g} of their error in the last third"
            return f"a rank's predictions may still change by {answer:.2g} of their error"
        if figure == SETTLED:
            what = "the mean loss" if self.noisy else "no loss" if state.over else "a loss"
            limit *= NOISE if self.noisy else 1
            verb, most = ("changed", f"less than {limit:.2g}") if state.over else ("still changed", f"{answer:.2g}")
            verb, most = ("changed", f"more than {limit:.2g}") if what == "no loss" else (verb, most)
            return f"{what} {verb} by {most} of its size in the last third"
        if figure == STALLED and self.bounded:
            return f"losses {'no longer' if state.over else 'still'} fell within {limit:g} rounds"
        if figure == STALLED:
            return f"the mean loss was {state.last:.4g}" + f" and no lower {limit:g} rounds later" * state.over
        return f"the mean {figure} is {answer:.4g}"

    def send(self, state: State, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message, or one number in all its entries."""
        if state.pause <= 0:
            return self.inner.send(state.inner, self._view(state, view))
        return asking(state.asked, self.reach, self.shape, state.x.dtype)

    def meanwhile(self, state: State, task: Task, view: View) -> State:
        """Let the method compute, unless it pauses."""
        if state.pause > 0 or (state.over and self.frozen):
            return state
        inner = self.inner.meanwhile(state.inner, task, self._view(state, view))
        return state if inner is state.inner else state._replace(inner=inner)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the method's step, or one round of the question."""
        if state.over and self.frozen:
            return state
        if state.pause > 0:
            trust = view.trust if state.pause == 1 else state.trust
            asked = state.asked.updated(inbox, self.reach)
            return self._answered(state._replace(asked=asked, trust=trust, pause=state.pause + 1), task)
        inner = self.inner.step(state.inner, inbox, mix, task, self._view(state, view))
        state = state._replace(x=inner.x, inner=inner, round=state.round + 1, pause=0)
        steps = self._steps(state)
        if steps >= state.question:
            return each(self._asked, state, task, self._view(state, view))
        # The first question has no earlier one whose model it could compare with.
        early = self._by_predictions and state.answer == np.inf and GROWTH * steps <= state.question
        return state._replace(before=inner.x) if early else state

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the method's metrics; in a pause no message is judged."""
        found = self.inner.metrics(state.inner, view)
        paused = state.pause > 1 or state.pause < 0
        return {**found, "trust": np.full(len(view.sources), np.nan), "distance": []} if paused else found

    @property
    def _votes(self) -> bool:
        """Whether the answer is a mean of bounded votes."""
        figure = self.goal.figure
        return self.bounded and (figure == STALLED or (figure == SETTLED and self.noisy))

    @property
    def _by_predictions(self) -> bool:
        return self.goal.predictions and not self.noisy

    @property
    def _limit(self) -> float:
        """That of the goal; models that never rest are judged by losses, which change as the square of predictions."""
        return self.goal.limit**2 if self.goal.predictions and self.noisy else self.goal.limit

    def _first(self, steps: int | None) -> int:
        """Return the steps before the first question."""
        if steps is None:
            return self.first
        return (isinstance(self.inner, Brisk) and self.inner.first_question) or FIRST

    def _steps(self, state: State) -> int:
        taken = self.inner.steps_taken(state.inner)
        return state.round if taken is None else taken

    def _view(self, state: State, view: View) -> View:
        """Return the method's view: the node forgets the trust in a pause, and counts its rounds."""
        return view._replace(round=state.round, trust=state.trust if state.pause < 0 else view.trust)

    def _asked(self, state: State, task: Task, view: View) -> State:
        """Begin a pause with this rank's own figure."""
        value, known = self._figure(state, task, view)
        if self._votes:
            state, value = state._replace(last=value), vote(value, state.last)
        value = value if known or self.shape[0] else np.inf  # a rank that decides alone, and has no such rows
        return self._answered(state._replace(asked=Question.begun(value, known, state.x.dtype), pause=1), task)

    def _answered(self, state: State, task: Task) -> State:
        """End the pause if the answer is known."""
        answer = state.asked.answer(self.reach)
        if answer is None:
            return state
        figure, limit, last = self.goal.figure, self._limit, state.last
        over = answer <= limit
        if self._votes and figure == STALLED:
            over = answer >= 0 and isfinite(state.answer)
        elif self._votes:
            # The first vote has no loss to compare with. It is noted as a change by the whole size.
            over, answer = (abs(answer) <= NOISE * limit, abs(answer)) if isfinite(state.answer) else (False, 1.0)
        elif figure == STALLED:
            over, last = answer >= last, min(answer, last)
        elif figure == SETTLED and self.noisy:
            # From agreed numbers only, because ranks that differ in a bit could decide differently.
            change = abs(answer - last) / max(answer, _TINY) if isfinite(last) else np.inf
            over, last, answer = change <= NOISE * limit, answer, change
        elif figure == SETTLED:
            last = number(task.loss(state.x))
        return state._replace(
            question=self._steps(state) + int(limit) if figure == STALLED else ceil(GROWTH * self._steps(state)),
            before=state.x,
            last=last,
            pause=-1 if state.pause > 1 else 0,
            answer=answer,
            over=state.over or over or 0 < self.most <= state.round,
        )

    def _figure(self, state: State, task: Task, view: View) -> tuple[float, bool]:
        """Return this rank's figure, and whether it has one."""
        figure, x = self.goal.figure, state.x
        if figure == SETTLED:
            if self.noisy:
                return float(task.loss(x)) + START * state.start, True
            if self.goal.predictions:
                apart = partial(_apart, task, state.start, x)
                doubt = self.inner.doubt(state.inner, task, view, apart) if isinstance(self.inner, Brisk) else 0.0
                return max(apart(state.before), doubt), True
            return _change(task, x, state.before, state.last, state.start), True
        if figure == STALLED:
            loss, known = held_out_loss(task, x)
            return loss if known else float(task.loss(x)), True
        found = self.inner.evaluate(state.inner, task)
        return found.get(figure, 0.0), figure in found


def _change(task: Task, x: Vec, before: Vec, last: float, start: float) -> float:
    """Return the relative change of the loss from ``last``, that of the model ``before``; ``start`` was the first."""
    loss = float(task.loss(x))
    # The slope as well, because a loss that swings may be where it was before.
    slope = _SWING * abs(float(task.grad(x) @ (x - before)))
    return max(abs(loss - last), slope) / max(loss + START * start, _TINY)


def _apart(task: Task, start: float, x: Vec, before: Vec) -> float:
    """Return how far the predictions of ``x`` are from those of ``before``, relative to their error."""
    apart = abs(float((task.grad(x) - task.grad(before)) @ (x - before)))
    return float((apart / max(2 * (float(task.loss(x)) + START * start), _TINY)) ** 0.5)


@np.errstate(all="ignore")  # the data of a Byzantine rank may be anything
def steps_alone(task: Smooth, x: Vec, limit: float, most: int) -> int:
    """Return after how many gradient steps of length 1 / L from ``x`` the loss has settled, at most ``most``."""
    start = last = float(task.loss(x))
    steps, question = 0, FIRST
    while question < most and task.smoothness > 0:
        before = x
        for _ in range(question - steps):
            x = x - task.grad(x) / task.smoothness
        if not _change(task, x, before, last, start) > limit:
            return question
        steps, question, last = question, ceil(GROWTH * question), float(task.loss(x))
    return min(question, most)


def asking(question: Question, reach: Reach, shape: tuple[int, int], dtype: np.dtype[Any]) -> tuple[Vec, ...]:
    """Return the message of a pause, in the shape (f, d) of all others."""
    f, d = shape
    return (np.full(d, question.number(reach), dtype, like=question.most.x),) * f


def held_out_loss(task: Task, x: Vec) -> tuple[float, bool]:
    """Return the mean loss on the held-out rows, and whether there are any."""
    losses = task.held_out_losses(x[None])
    return (float(losses.mean()), True) if losses.size else (0.0, False)


def _check_metric(name: str, known: Mapping[str, float], rank: int) -> None:
    """Raise ConfigError for a metric that no rank can have; one without such rows has no say."""
    part = name.rpartition("_")[0]
    if name not in known and any(key.startswith(part) for key in known):
        raise ConfigError(f"--stop {name}: rank {rank} has no such metric. Known: {', '.join(known)}.")
