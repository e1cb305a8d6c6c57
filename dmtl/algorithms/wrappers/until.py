"""Termination without a server: all ranks find out together that their models have converged or are good enough.

Theory of operation
-------------------
The method runs as always. After some of its steps it pauses for a check, in which the ranks answer one question
together: how much have the losses changed, or what is their mean error? During a check a message holds one number in
all its entries. So messages keep their shape, no screen is involved, and the method goes on as if there had been no
pause: its models are those of a run with a fixed number of rounds, bit for bit.

After as many rounds as the diameter of the graph, every rank holds a bitwise equal maximum of these numbers, so
all ranks decide alike in the same round. If the question is about a mean, an exact average comes first. The mean may be
one of votes, each the clipped log ratio of a rank's loss to its loss at the last check.

Checks are scheduled by steps and not by rounds, because one step of 'mgda' may take a hundred rounds in which its model
does not change.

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
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.consensus.question import Question, Reach, compute_vote
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._batched.values import each, number
from dmtl.core.errors import ConfigError
from dmtl.core.task import Dual, Smooth
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Task, Vec, View

SETTLED = "settled"
"""The goal that the models converge, by its name in ``--stop``."""
STALLED = "stalled"
"""The goal that the mean loss stops falling."""
MIN_STEPS_BEFORE_CHECK = 20
"""The ranks take at least this many steps before their first check."""
GROWTH = 1.5
"""The length of the run at a check, relative to its length at the previous one."""
NOISE_FACTOR = 100
"""The factor by which the limit is relaxed for a noisy loss, which never becomes constant."""
_MIN_OSCILLATION_ROUNDS = 1000
"""Before this round, a model that oscillates must come to rest like any other."""
_MAX_NET_SHARE = 0.25
"""A model oscillates if its move since the last check is at most this share of what steps like its last would cover."""
_FIRST_ORDER_WEIGHT = 0.1
"""The weight of the first-order change. It detects moves of coupled tasks that hardly show in their losses."""
INITIAL_LOSS_SHARE = 0.01
"""This share of the initial loss is added to a loss, because beside a loss near 0 no change would be small enough."""
_TINY = 1e-300
"""The least divisor, for losses that are exactly 0."""
_RISING_METRICS = ("r2", "accuracy", "auc")
"""The last words in the names of metrics for which higher is better."""
_UNMEASURED = -np.inf
"""The result of a check in which no rank had the metric."""


class Goal(NamedTuple):
    """The criterion by which a run ends."""

    figure: str
    """The kind of goal, which is ``settled``, ``stalled`` or the name of a metric."""
    limit: float
    """The largest relative change (``settled``), the rounds without improvement (``stalled``), or the metric's target.
    """
    predictions: bool = False
    """Whether ``settled`` is judged by the predictions, and not by the losses."""
    scores: bool = False
    """Whether a change of the predictions is relative to their own size. The slope of a loss with a kink says little.
    """


class State(NamedTuple):
    """The method's state, and the check in progress."""

    x: Vec
    """(d,) The model."""
    inner: Any
    """The method's state."""
    round: int
    """The number of rounds of the method so far, without the pauses."""
    question: int
    """The step count at which the ranks pause for the next check."""
    before: Vec
    """(d,) The model at the last check."""
    start: float
    """The loss at the start of the run."""
    last: float
    """The loss at the last check. For ``stalled`` without bounded votes, it is the lowest mean loss so far."""
    asked: Question
    """The state of the reduction over all ranks in the current or last check."""
    trust: Vec
    """(k,) The screen's trust before the pause."""
    pause: int
    """The round of the current pause, counted from 1. It is -1 just after a pause, and otherwise 0."""
    answer: float
    """The result of the last check, which is infinite before the first check."""
    over: bool
    """Whether the goal or the limit of rounds is reached."""


class _Verdict(NamedTuple):
    """The result of a check."""

    reached: bool
    """Whether the goal is reached."""
    answer: float
    """The figure that is reported to the user."""
    loss: float
    """The loss with which the next check compares."""


@dataclass(frozen=True, slots=True)
class Until(Wrapped[State]):
    """A wrapper that ends a method once a goal is reached, on all ranks in the same round.

    The goal ``settled`` means that no rank's loss has changed by more than the limit in the last third of the run, and
    none by more than ten times the limit to first order. Where models never come to rest, on mini-batches or with
    random choices, the mean loss may change by 100 times the limit. If it is judged by predictions, (grad f(x) - grad
    f(x')) (x - x'), x' the model at two thirds of the run, is at most 2 f(x) times the square of the limit on every
    rank. For least squares that compares the root mean square of the change of the predictions with that of the
    residuals; for classes it is the divergence of the predicted probabilities. The goal ``stalled`` means that the mean
    loss on held-out rows, or on training rows where nothing is held out, is not lower than it was ``limit`` rounds
    before. A metric as the goal means that its mean over all ranks that have it is at most the limit, or at
    least the limit if higher is better. A metric that no rank has is never reached.

    With ``bounded`` votes a mean loss is not compared with the last one. Each rank compares its own, and the mean is
    that of these changes, each of at most a quarter. So a rank with huge losses has no more say than any other.

    A screen can keep models oscillating for ever. With ``info``, a check after 1,000 rounds leaves out the ranks that
    oscillate. If all others have settled, a second reduction ends the run unless the ranks' losses have on average
    fallen by more than the limit, or risen by 100 times the limit.

    The wrapper needs every message, and trusts every rank to follow the protocol.

    Ours, with the extrema of Cortes, Automatica 44, 2008, and the averages of Kibangou, CDC 2011.
    """

    inner: Algorithm[Any]
    goal: Goal
    shape: tuple[int, int]
    """The shape (f, d) of a message."""
    reach: Reach = field(default=Reach(), repr=False)
    first: int = MIN_STEPS_BEFORE_CHECK
    """The number of rounds before the first check, for a method that takes one step in each round."""
    noisy: bool = False
    """Whether the models keep fluctuating, as with mini-batches."""
    most: int = 0
    """The number of rounds after which the next check ends the run, whatever its result, or 0 for no limit."""
    frozen: bool = True
    """Whether a rank stops once it has reached the goal. If not, it goes on because other ranks need its steps."""
    bounded: bool = False
    """Whether the ranks judge the change of the mean loss by bounded votes."""
    info: GraphInfo | None = field(default=None, repr=False)
    """The graph, if oscillating models count as settled. Its exact average is only worked out when it is needed."""

    runs_on_device = True

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the method; raise ConfigError for a metric that the task does not have."""
        return self.wrap_state(self.inner.init(x0, task, view), task, view)

    def _count_trial_rounds(self, task: Task, is_warm: bool) -> int:
        return self.inner._count_trial_rounds(task, is_warm)

    def wrap_state(self, inner: Any, task: Task, view: View) -> State:
        """Return this wrapper's initial state around the method's state ``inner``, and schedule the first check.

        Raise ConfigError if the task cannot measure the goal.
        """
        figure, limit, *_ = self.goal
        if self.goal.scores and not isinstance(task, Dual):
            raise ConfigError("--stop scores needs a linear model with one score for each row. Use --stop steady=0.5%.")
        if figure not in (SETTLED, STALLED):
            _check_metric(figure, self.inner.evaluate(inner, task), view.rank)
        initial_loss = number(task.loss(inner.x))
        steps = self.inner.steps_taken(inner)
        if figure == STALLED:
            steps_to_check = int(limit)
        elif steps is None:
            steps_to_check = self.first
        elif isinstance(self.inner, Accelerated):
            steps_to_check = self.inner.first_question or MIN_STEPS_BEFORE_CHECK
        else:
            steps_to_check = MIN_STEPS_BEFORE_CHECK
        return State(
            x=inner.x,
            inner=inner,
            round=view.round,
            question=(view.round if steps is None else steps) + steps_to_check,
            before=inner.x,
            start=initial_loss,
            last=np.inf if figure == STALLED or self.noisy else initial_loss,
            asked=Question.begin(0.0, False, inner.x.dtype),
            trust=view.trust,
            pause=0,
            answer=np.inf,
            over=False,
        )

    def done(self, state: State) -> bool:
        """Return whether the goal or the limit of rounds is reached, or the method has terminated by itself."""
        return self.inner.done(state.inner) or state.over

    def ending(self, state: State) -> str:
        """Describe the result of the last check, followed by the method's own description of its ending."""
        inner_ending = self.inner.ending(state.inner)
        description = self._describe_answer(state)
        return f"{description}; {inner_ending}" if inner_ending else description

    def _describe_answer(self, state: State) -> str:
        """Return in words how near the last check came to the goal."""
        figure = self.goal.figure
        limit = self._limit
        answer = state.answer
        if answer == _UNMEASURED:
            return f"{'no rank has' if self.shape[0] else 'a rank lacks'} the metric {figure}"
        if not isfinite(answer):
            return "too few to tell whether models have converged"
        if self._uses_predictions:
            unit = "size" if self.goal.scores else "error"
            if answer <= limit:
                return f"no rank's predictions changed by more than {limit:.2g} of their {unit} in the last third"
            return f"a rank's predictions may still change by {answer:.2g} of their {unit}"
        if state.over and self._tolerates_oscillation(state):
            return "the models rest or oscillate, and their losses no longer fall on average"
        if figure == SETTLED:
            return f"{self._describe_change(state)} of its size in the last third"
        if figure == STALLED and self.bounded:
            return f"losses {'no longer' if state.over else 'still'} fell within {limit:g} rounds"
        if figure == STALLED:
            description = f"the mean loss was {state.last:.4g}"
            return f"{description} and no lower {limit:g} rounds later" if state.over else description
        return f"the mean {figure} is {answer:.4g}"

    def _describe_change(self, state: State) -> str:
        """Return in words by how much the losses changed before the last check."""
        if not state.over:
            subject = "the mean loss" if self.noisy else "a loss"
            bound = "at least " if self._tolerates_oscillation(state) else ""
            return f"{subject} still changed by {bound}{state.answer:.2g}"
        if self.noisy:
            return f"the mean loss changed by less than {NOISE_FACTOR * self._limit:.2g}"
        return f"no loss changed by more than {self._limit:.2g}"

    def send(self, state: State, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message or, during a check, a message with one number in all its entries."""
        if state.pause <= 0:
            return self.inner.send(state.inner, self._make_inner_view(state, view))
        return make_pause_message(state.asked, self._choose_reach(state, state.pause), self.shape, state.x.dtype)

    def meanwhile(self, state: State, task: Task, view: View) -> State:
        """Let the method compute while its messages are in transit, unless it is paused or has stopped."""
        if state.pause > 0 or (state.over and self.frozen):
            return state
        inner = self.inner.meanwhile(state.inner, task, self._make_inner_view(state, view))
        return state if inner is state.inner else state._replace(inner=inner)

    def _read_models(self, state: State, messages: Block, view: View) -> Mat | None:
        """Return the neighbours' models in the method's messages, or None during a check and once the run is over."""
        if state.pause > 0 or state.over:
            return None
        return self.inner._read_models(state.inner, messages, self._make_inner_view(state, view))

    def judging_tasks(self, state: State, task: Task, view: View) -> Sequence[Task]:
        """Return the tasks on which a screen judges the method's vectors. The method's round excludes the pauses."""
        return self.inner.judging_tasks(state.inner, task, self._make_inner_view(state, view))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the method's step and begin a check if one is due, or take one round of the check in progress."""
        if state.over and self.frozen:
            return state
        if state.pause > 0:
            trust = view.trust if state.pause == 1 else state.trust
            question = state.asked.advance(inbox, self._choose_reach(state, state.pause))
            return self._end_check_if_ready(state._replace(asked=question, trust=trust, pause=state.pause + 1), task)
        inner_view = self._make_inner_view(state, view)
        mix._set_view(inner_view)
        inner = self.inner.step(state.inner, inbox, mix, task, inner_view)
        previous_model = state.x
        state = state._replace(x=inner.x, inner=inner, round=state.round + 1, pause=0)
        steps = self._count_steps(state)
        if steps >= state.question:
            # A check leaves the method's state alone, whose arrays may differ in length between the nodes of a batch.
            arguments = (state, task, self._make_inner_view(state, view), previous_model)
            return each(lambda *own: self._begin_check(*own)._replace(inner=None), *arguments)._replace(inner=inner)
        # The first check has no earlier one, so it compares with the model at two thirds of its steps.
        is_early = self._uses_predictions and state.answer == np.inf and GROWTH * steps <= state.question
        return state._replace(before=inner.x) if is_early else state

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the method's metrics. During a pause the trust is NaN, because no message is screened."""
        metrics = self.inner.metrics(state.inner, view)
        if state.pause > 1 or state.pause < 0:
            return {**metrics, "trust": np.full(len(view.sources), np.nan), "distance": []}
        return metrics

    @property
    def _uses_votes(self) -> bool:
        """Whether a check averages the ranks' votes in place of their losses."""
        return self.bounded and (self.goal.figure == STALLED or (self.goal.figure == SETTLED and self.noisy))

    @property
    def _uses_predictions(self) -> bool:
        """Whether convergence is judged by the predictions. Noisy models are judged by their losses instead."""
        return self.goal.predictions and not self.noisy

    @property
    def _limit(self) -> float:
        """The goal's limit. It is squared if noisy models are judged by their losses in place of their predictions.

        Losses change as the square of predictions.
        """
        return self.goal.limit**2 if self.goal.predictions and self.noisy else self.goal.limit

    @property
    def _sign(self) -> int:
        """The factor, 1 or -1, that turns the goal's metric into one for which lower is better."""
        return -1 if self.goal.figure.rpartition("_")[2] in _RISING_METRICS else 1

    def _count_steps(self, state: State) -> int:
        """Return the steps of the method so far; unless it counts them itself, each round is one."""
        steps = self.inner.steps_taken(state.inner)
        return state.round if steps is None else steps

    def _make_inner_view(self, state: State, view: View) -> View:
        """Return the view for the wrapped method, with its own round count and the trust from before a pause.

        The node itself counts the rounds of a pause too, and forgets the trust during it.
        """
        return view._replace(round=state.round, trust=state.trust if state.pause < 0 else view.trust)

    def _tolerates_oscillation(self, state: State) -> bool:
        """Return whether the check is late enough for that. The first check of a continued run spans too few rounds."""
        return self.info is not None and state.round >= _MIN_OSCILLATION_ROUNDS and isfinite(state.answer)

    def _choose_reach(self, state: State, pause: int) -> Reach:
        """Return the parameters of the reduction in this round of a pause: the maximum, and after it perhaps a mean."""
        if self.info and pause > self.reach.diameter and self._tolerates_oscillation(state):
            return Reach(self.reach.diameter, self.info.roots)
        return self.reach

    def _begin_check(self, state: State, task: Task, view: View, previous_model: Vec) -> State:
        """Begin a check, to which this rank contributes its own measurement."""
        value, has_value = self._measure_progress(state, task, view)
        if self._tolerates_oscillation(state):
            path = self._count_steps(state) * (1 - 1 / GROWTH) * np.linalg.norm(state.x - previous_model)
            value = 0.0 if np.linalg.norm(state.x - state.before) <= _MAX_NET_SHARE * path else value
        if self._uses_votes:
            previous_loss = state.last
            state = state._replace(last=value)
            value = compute_vote(value, previous_loss)
        question = Question.begin(value, has_value, state.x.dtype)
        return self._end_check_if_ready(state._replace(asked=question, pause=1), task)

    def _end_check_if_ready(self, state: State, task: Task) -> State:
        """End the pause if the answer is known: judge the answer, and schedule the next check.

        The run is over if the goal or the limit ``most`` of rounds is reached.
        """
        reach = self._choose_reach(state, state.pause - 1)
        answer = state.asked.get_answer(reach)
        if answer is None:
            return state
        verdict = self._judge_answer(answer, state, task)
        if reach is not self.reach:
            verdict = verdict._replace(
                reached=verdict.reached and -answer <= NOISE_FACTOR * self._limit, answer=abs(answer)
            )
        elif verdict.reached and self._tolerates_oscillation(state):
            return state._replace(asked=each(_begin_mean_fall, task, state.x, state.last, state.start))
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

    def _judge_answer(self, answer: float, state: State, task: Task) -> _Verdict:
        """Return whether ``answer`` reaches the goal, the figure to report, and the loss for the next check."""
        figure = self.goal.figure
        if self._uses_votes and figure == STALLED:
            return _Verdict(answer >= 0 and isfinite(state.answer), answer, state.last)
        if self._uses_votes and not isfinite(state.answer):
            # The first vote has no loss to compare with. It is recorded as a relative change of 1.
            return _Verdict(False, 1.0, state.last)
        if self._uses_votes:
            return _Verdict(abs(answer) <= NOISE_FACTOR * self._limit, abs(answer), state.last)
        if figure == STALLED:
            return _Verdict(answer >= state.last, answer, min(answer, state.last))
        if figure == SETTLED and self.noisy:
            # Only agreed numbers enter the change, because ranks that differ in a bit could decide differently.
            change = abs(answer - state.last) / max(answer, _TINY) if isfinite(state.last) else np.inf
            return _Verdict(change <= NOISE_FACTOR * self._limit, change, answer)
        if figure == SETTLED:
            return _Verdict(answer <= self._limit, answer, number(task.loss(state.x)))
        if number(state.asked.known.x[0]) == 0:  # An average of zeros is exactly 0 on all ranks.
            return _Verdict(False, _UNMEASURED, state.last)
        return _Verdict(answer <= self._sign * self._limit, self._sign * answer, state.last)

    def _measure_progress(self, state: State, task: Task, view: View) -> tuple[float, bool]:
        """Return the number that this rank contributes to a check, and whether it has such a number.

        For ``stalled`` it is the held-out loss, or else the training loss. For a metric it is the signed value. For
        ``settled`` it is the loss if models are noisy, and otherwise the relative change since the last check, which
        for predictions is at least the solver's residual.
        """
        figure = self.goal.figure
        x = state.x
        if figure == STALLED:
            loss, has_rows = compute_held_out_loss(task, x)
            return loss if has_rows else float(task.loss(x)), True
        if figure != SETTLED:
            metrics = self.inner.evaluate(state.inner, task)
            return self._sign * metrics.get(figure, 0.0), figure in metrics
        if self.noisy:
            return float(task.loss(x)) + INITIAL_LOSS_SHARE * state.start, True
        if not self.goal.predictions:
            return _measure_change(task, x, state.before, state.last, state.start), True
        distance = partial(_measure_prediction_change, task, state.start, x)
        if self.goal.scores:
            distance = partial(_measure_score_change, cast(Dual, task), x)
        residual = 0.0
        if isinstance(self.inner, Accelerated):
            residual = self.inner.doubt(state.inner, task, view, distance)
        if self.most and residual == 1:  # A trial does not wait for a solver without an estimate; see ``start_fold``.
            residual = 0.0
        return max(distance(state.before), residual), True


def _measure_change(task: Task, x: Vec, previous_model: Vec, previous_loss: float, initial_loss: float) -> float:
    """Return the relative change of the loss between ``previous_model``, which had ``previous_loss``, and ``x``.

    The change counts as at least a tenth of its first-order estimate from the gradient at ``x``.
    """
    loss = float(task.loss(x))
    # The slope counts as well, because an oscillating loss may have returned to its previous value.
    slope = _FIRST_ORDER_WEIGHT * abs(float(task.grad(x) @ (x - previous_model)))
    return max(abs(loss - previous_loss), slope) / max(loss + INITIAL_LOSS_SHARE * initial_loss, _TINY)


def _begin_mean_fall(task: Task, x: Vec, previous_loss: float, initial_loss: float) -> Question:
    """Return the reduction that averages the relative falls of the ranks' losses since the last check."""
    loss = float(task.loss(x))
    return Question.begin((previous_loss - loss) / max(loss + INITIAL_LOSS_SHARE * initial_loss, _TINY), True, x.dtype)


def _measure_prediction_change(task: Task, initial_loss: float, x: Vec, previous_model: Vec) -> float:
    """Return the distance between the predictions of ``x`` and of ``previous_model``, relative to their error."""
    divergence = abs(float((task.grad(x) - task.grad(previous_model)) @ (x - previous_model)))
    return float((divergence / max(2 * (float(task.loss(x)) + INITIAL_LOSS_SHARE * initial_loss), _TINY)) ** 0.5)


def _measure_score_change(task: Dual, x: Vec, previous_model: Vec) -> float:
    """Return the distance between the scores of ``x`` and of ``previous_model``, relative to their size."""
    return float(np.linalg.norm(task.rows @ (x - previous_model))) / max(float(np.linalg.norm(task.rows @ x)), _TINY)


@np.errstate(all="ignore")  # The data of a Byzantine rank may be anything.
def count_local_steps_to_converge(task: Smooth, x: Vec, limit: float, max_steps: int) -> int:
    """Return the number of gradient steps of size 1 / L from ``x`` until the loss converges, at most ``max_steps``."""
    initial_loss = previous_loss = float(task.loss(x))
    steps = 0
    next_check = MIN_STEPS_BEFORE_CHECK
    while next_check < max_steps and task.smoothness > 0:
        previous_model = x
        for _ in range(next_check - steps):
            x = x - task.grad(x) / task.smoothness
        if not _measure_change(task, x, previous_model, previous_loss, initial_loss) > limit:
            return next_check
        steps = next_check
        next_check = ceil(GROWTH * steps)
        previous_loss = float(task.loss(x))
    return min(next_check, max_steps)


def make_pause_message(
    question: Question, reach: Reach, shape: tuple[int, int], dtype: np.dtype[Any]
) -> tuple[Vec, ...]:
    """Return the message of a check, which repeats one number to fill the method's message ``shape`` (f, d)."""
    f, d = shape
    return (np.full(d, question.get_number_to_send(reach), dtype, like=question.most.x),) * f


def compute_held_out_loss(task: Task, x: Vec) -> tuple[float, bool]:
    """Return the mean loss on the held-out rows, and whether there are any."""
    losses = task.held_out_losses(x[None])
    return (float(losses.mean()), True) if losses.size else (0.0, False)


def _check_metric(name: str, metrics: Mapping[str, float], rank: int) -> None:
    """Raise ConfigError if the metric ``name`` is unknown.

    A rank that lacks the rows for the metric, such as test rows, raises nothing, and abstains from the checks. So does
    one whose targets are constant, and therefore have no R2.
    """
    prefix, _, last_word = name.rpartition("_")
    if last_word == "r2" and f"{prefix}_rmse" in metrics:
        return
    if name not in metrics and any(key.startswith(prefix) for key in metrics):
        raise ConfigError(f"--stop {name}: rank {rank} has no such metric. Known: {', '.join(metrics)}.")
