"""Settings that the ranks choose together on held-out rows, in one run and without a master.

A path is the list of values of one setting. Each value gets a run of the wrapped method, and a final run uses the
chosen values.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.consensus.question import Question, Reach
from dmtl.algorithms.wrappers.until import compute_held_out_loss, make_pause_message
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._batched.task import BatchedTask
from dmtl.core._batched.values import SplitError
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Task, Vec, View

TUNING_ROUNDS = "tuning_rounds"
"""The metric of a tuned run with the round in which its final run began. The trials do not report it."""
LOSS_TIE_RATIO = 1.02
"""The ratio up to which two held-out losses count as equally good."""


class Choice(NamedTuple):
    """A method with certain settings, and the task that it learns."""

    algorithm: Algorithm[Any]
    task: Task


class Path(NamedTuple):
    """The values of one setting, in the order in which they are tried."""

    labels: tuple[str, ...]
    """Each value as it is written on the command line."""
    first: int
    """The index of the value that the setting has while earlier settings are being tuned."""
    before: int = 0
    """The number of extra values before the initial grid. They only count while the best value is next to them."""
    after: int = 0
    """The number of extra values after the initial grid. They only count while the best value is next to them."""
    close: bool = False
    """Whether successive values are so close that a solver may keep its whole state. After a leap it would lag."""
    stride: int = 0
    """With folds, the distance between tried indices, or 0 to try all. The values in between can still be chosen."""
    counts: bool = False
    """Whether the values are whole numbers, which may change the shape of messages."""
    fades: bool = False
    """Whether each weaker value has only a fraction of the effect of the previous one, as for a small ridge."""
    prefers_first: bool = False
    """Whether the value nearest to ``first`` wins among those that are almost equally good, and not the earliest."""


class State(NamedTuple):
    """The run in progress, and the held-out losses of those before it."""

    x: Vec
    """(d,) The model."""
    inner: Any
    """The state of the method with its current settings."""
    began: int
    """The round in which the current run started."""
    stage: int
    """The number of runs before the current one."""
    losses: Vec
    """(m,) The mean held-out loss of each value. It is infinite for the values that are not tried yet."""
    asked: Question
    """The state of the reduction that gives all ranks the mean held-out loss."""
    asking: bool
    """Whether the reduction of the held-out losses is in progress."""
    over: bool
    """Whether the final run has ended."""

    @property
    def _resizable(self) -> tuple[str, ...]:
        """The fields in which a tuned count may change the shapes of arrays."""
        return ("inner",)


@dataclass(frozen=True, slots=True)
class Tuned(Wrapped[State]):
    """A wrapper that tries the values of some settings with warm starts, and then learns all rows with the best.

    Each run ends once its models have converged, and then all ranks learn the mean held-out loss of their models. One
    setting is chosen after the other, with a bitwise equal result on all ranks: the first value whose loss is within 2
    % of the lowest. Strong penalties come first, and a few held-out rows cannot resolve smaller differences. The final
    run has the chosen settings, and trains on the held-out rows as well. Without messages each rank chooses alone.

    One rank with large losses decides such a mean. So this is for ``agreement="trusting"``, and ``Voted`` is the
    default.

    Warm starts along a path: Friedman, Hastie and Tibshirani, J. Statistical Software 33, 2010.
    """

    inner: Algorithm[Any]
    """The method with the settings that the user has given."""
    paths: tuple[Path, ...]
    choice: Callable[[tuple[int, ...], bool], Choice] = field(repr=False, compare=False)
    """A function that returns this rank's method and task.

    It takes the index on each path, followed by the fold if there is one, and whether to learn all rows.
    """
    shape: tuple[int, int]
    """The shape (f, d) of a message, or the largest shape if it depends on the settings."""
    reach: Reach = field(repr=False)
    is_padded: bool = field(default=False, kw_only=True)
    """Whether some settings or solvers send shorter messages than others."""

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start with the first value of the first setting."""
        losses = np.full(sum(len(path.labels) for path in self.paths), np.inf)
        return self._start_run(x0, 0, losses, view)

    def together(self, members: Sequence[Tuned]) -> Tuned:
        """Return one method that computes several ranks at once, from their own methods ``members``.

        The members differ only in their tasks. If they choose different methods later, SplitError is raised then.
        """

        batches: dict[tuple[int, ...], tuple[Task, Task]] = {}  # One for each fold, since each copies the rows.

        @lru_cache(maxsize=2)
        def get_batch_choice(indices: tuple[int, ...], is_final: bool) -> Choice:
            methods, tasks = zip(*[member.choice(indices, is_final) for member in members], strict=True)
            if methods.count(methods[0]) < len(methods):
                raise SplitError([*map(id, methods)])
            fold = indices[len(self.paths) :]
            if fold not in batches or batches[fold][0] is not tasks[0]:
                batches[fold] = (tasks[0], cast(Task, BatchedTask(tasks)))
            return Choice(methods[0], batches[fold][1])

        return replace(
            self, choice=lambda indices, is_final: get_batch_choice(tuple(map(int, indices)), bool(is_final))
        )

    def done(self, state: State) -> bool:
        """Return whether the final run has ended."""
        return state.over

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the current run's metrics, and in the final run also the rounds that came before it."""
        metrics = Wrapped.metrics(self, state, view)
        return {**metrics, TUNING_ROUNDS: state.began} if state.stage == len(state.losses) else metrics

    def list_labels(self, state: Any) -> list[str]:
        """Return the label of the current value of each setting."""
        return [path.labels[index] for path, index in zip(self.paths, self._get_indices(state), strict=False)]

    def ending(self, state: State) -> str:
        """Describe the chosen settings and how the final run ended or, before that run, how many values were tried."""
        if state.stage < len(state.losses):
            return f"{state.stage} of {len(state.losses)} settings were tried"
        labels = ", ".join(self.list_labels(state))
        return f"chosen: {labels}; {self._get_method(state).ending(state.inner)}"

    def send(self, state: State, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message or, between two runs, this rank's number in the reduction of the losses."""
        if state.asking:
            return make_pause_message(state.asked, self.reach, self.shape, state.x.dtype)
        messages = self._get_method(state).send(state.inner, self._make_inner_view(state, view))
        if (shape := self._get_current_shape(state)) == self.shape:
            return messages
        padding = [(0, padded_size - size) for padded_size, size in zip(self.shape, shape, strict=True)]
        return (
            tuple(np.pad(np.stack(messages), padding))
            if isinstance(messages, tuple)
            else np.pad(messages, [(0, 0), *padding])
        )

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape to which the messages of all settings are padded."""
        return self.shape if self.is_padded else self.inner.message_shape(task)

    def _get_current_shape(self, state: Any) -> tuple[int, int]:
        """Return the shape (f, d) of the current run's messages without their padding."""
        if not self.is_padded:
            return self.shape
        algorithm, trial_task = self._get_choice(state)
        return algorithm.message_shape(trial_task)

    def _trim_inbox(self, state: Any, inbox: Inbox) -> Inbox:
        """Return the messages without their padding."""
        vectors, length = shape = self._get_current_shape(state)
        return inbox if shape == self.shape else inbox._replace(messages=inbox.messages[:, :vectors, :length])

    def _read_models(self, state: State, messages: Block, view: View) -> Mat | None:
        """Return the neighbours' models in the current run's messages, or None between runs and after the last."""
        if state.asking or state.over:
            return None
        vectors, length = self._get_current_shape(state)
        messages = messages[:, :vectors, :length]
        return self._get_method(state)._read_models(state.inner, messages, self._make_inner_view(state, view))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a step of the current run, or one round of the reduction of the held-out losses after it."""
        if state.over:
            return state
        if state.asking:
            return self._start_next_run_if_ready(state._replace(asked=state.asked.advance(inbox, self.reach)), view)
        algorithm, trial_task = self._get_choice(state)
        inner = algorithm.step(
            state.inner, self._trim_inbox(state, inbox), mix, trial_task, self._make_inner_view(state, view)
        )
        state = state._replace(x=inner.x, inner=inner)
        if not algorithm.done(inner):
            return state
        if state.stage == len(state.losses):
            return state._replace(over=True)
        loss, has_rows = compute_held_out_loss(trial_task, inner.x)
        return self._start_next_run_if_ready(
            state._replace(asked=Question.begin(loss, has_rows, inner.x.dtype), asking=True), view
        )

    def _get_method(self, state: State) -> Algorithm[Any]:
        return self._get_choice(state).algorithm

    def message_task(self, state: State, task: Task) -> Task:
        """Return the task on whose parameters the current run's messages are defined."""
        algorithm, trial_task = self._get_choice(state)
        return algorithm.message_task(state.inner, trial_task)

    def judging_tasks(self, state: State, task: Task, view: View) -> Sequence[Task]:
        """Return the tasks on which a screen judges the current run's vectors.

        The list is padded like the messages, so that a screen has a state for every vector.
        """
        algorithm, trial_task = self._get_choice(state)
        tasks = algorithm.judging_tasks(state.inner, trial_task, self._make_inner_view(state, view))
        return [*tasks, *[tasks[-1]] * (self.shape[0] - len(tasks))]

    def _start_next_run_if_ready(self, state: State, view: View) -> State:
        """Start the next run if the ranks have agreed on the mean loss of the previous one."""
        mean_loss = state.asked.get_answer(self.reach)
        if mean_loss is None:
            return state
        losses = state.losses.copy()
        losses[state.stage] = mean_loss
        return self._start_run(state.x, state.stage + 1, losses, view._replace(round=view.round + 1))

    def _start_run(self, x: Vec, stage: int, losses: Vec, view: View) -> State:
        """Return the initial state of run number ``stage`` at the model ``x``, with the ``losses`` of earlier runs."""
        empty_question = Question.begin(0.0, False, x.dtype)
        state = State(x, None, view.round, stage, losses, empty_question, False, False)
        algorithm, trial_task = self._get_choice(state)
        inner = algorithm.init(x, trial_task, self._make_inner_view(state, view))
        return state._replace(x=inner.x, inner=inner)

    def _make_inner_view(self, state: Any, view: View) -> View:
        """Return the view for the wrapped method, whose rounds count from the start of the current run."""
        return view._replace(round=view.round - state.began)

    def _get_choice(self, state: Any) -> Choice:
        """Return the method and the task of the current run."""
        return self.choice(self._get_indices(state), state.stage == len(state.losses))

    def _get_indices(self, state: State) -> tuple[int, ...]:
        """Return the current index on each path.

        It is the chosen index on a finished path, the tried index on the current path, and ``first`` on a later path.
        """
        indices = list[int]()
        start = 0
        for path in self.paths:
            end = start + len(path.labels)
            if state.stage >= end:
                losses = state.losses[start:end]
                indices.append(int(np.argmax(losses <= LOSS_TIE_RATIO * losses.min())))
            else:
                indices.append(state.stage - start if state.stage >= start else path.first)
            start = end
        return tuple(indices)
