"""Settings that the ranks choose together on held-out rows, in one run and without a master."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms.consensus.question import Question, Reach
from dmtl.algorithms.wrappers.until import held_out_loss, make_pause_message
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._batched.task import BatchedTask
from dmtl.core._batched.values import SplitError
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Task, Vec, View

__all__ = ["AS_GOOD", "Choice", "Path", "State", "Tuned"]


AS_GOOD = 1.02
"""ratio of two held-out losses up to which one says no more than the other"""


class Choice(NamedTuple):
    """A method with certain settings, and the task that it learns."""

    algorithm: Algorithm[Any]
    task: Task


class Path(NamedTuple):
    """The values of one setting, in the order in which they are tried."""

    labels: tuple[str, ...]
    first: int
    """index of the value that the setting has while others are chosen before it"""
    before: int = 0
    after: int = 0
    """values at the start and at the end that only count while the best one is next to them"""
    close: bool = False
    """whether a solver may keep its whole state from one value to the next; after a leap it would lag behind"""
    stride: int = 0
    """with folds, the distance between the values that are tried; the others can only be chosen. 0: all are tried"""
    counts: bool = False
    """whether the values are whole numbers, which may change the shape of messages"""
    fades: bool = False
    """whether each weaker value has a fraction of the effect of the one before it, as for a small ridge"""


class State(NamedTuple):
    """The run in progress, and the held-out losses of those before it."""

    x: Vec
    """(d,) the model"""
    inner: Any
    """the state of the method with its present settings"""
    began: int
    """the round in which it started"""
    stage: int
    """number of runs before it"""
    losses: Vec
    """(m,) mean held-out loss of each value; infinite for those to come"""
    asked: Question
    asking: bool
    over: bool

    @property
    def _resizable(self) -> tuple[str, ...]:
        """The fields in which a tuned count may change the shapes of arrays."""
        return ("inner",)


@dataclass(frozen=True, slots=True)
class Tuned(Wrapped[State]):
    """A method that first tries the values of some settings, each from the last one's models, and then learns all rows.

    Each run ends once its models have converged, and then all ranks learn the mean held-out loss of their models. One
    setting is chosen after the other, with the same bits on all ranks: the first value whose loss is within 2 % of the
    lowest. Strong penalties come first, and a few held-out rows tell no more. The last run is that with the chosen
    settings, on the held-out rows as well. Without messages each rank chooses alone.

    One rank with large losses decides such a mean. So this is for ``agreement="trusting"``, and ``Voted`` the default.

    Warm starts along a path: Friedman, Hastie and Tibshirani, J. Statistical Software 33, 2010.
    """

    inner: Algorithm[Any]
    """the method with its settings as they are given"""
    paths: tuple[Path, ...]
    choice: Callable[[tuple[int, ...], bool], Choice] = field(repr=False, compare=False)
    """from the index on each path followed by any fold, and whether to learn all rows, to what this rank runs"""
    shape: tuple[int, int]
    """that of a message; the largest, if it depends on the settings"""
    reach: Reach = field(repr=False)
    is_padded: bool = field(default=False, kw_only=True)
    """whether some settings or solvers send shorter messages than others"""

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start with the first value of the first setting."""
        losses = np.full(sum(len(path.labels) for path in self.paths), np.inf)
        return self._start_run(x0, 0, losses, view)

    def together(self, members: Sequence[Tuned]) -> Tuned:
        """Return the method of a node batch whose nodes have these methods, which differ in their tasks alone."""

        batches: dict[tuple[int, ...], tuple[Task, Task]] = {}  # One for each fold, since each copies the rows.

        @lru_cache(maxsize=2)
        def of_all(indices: tuple[int, ...], last: bool) -> Choice:
            methods, tasks = zip(*[member.choice(indices, last) for member in members], strict=True)
            if methods.count(methods[0]) < len(methods):
                raise SplitError([*map(id, methods)])
            fold = indices[len(self.paths) :]
            if fold not in batches or batches[fold][0] is not tasks[0]:
                batches[fold] = (tasks[0], cast(Task, BatchedTask(tasks)))
            return Choice(methods[0], batches[fold][1])

        return replace(self, choice=lambda indices, last: of_all(tuple(map(int, indices)), bool(last)))

    def done(self, state: State) -> bool:
        """Return whether the last run has ended."""
        return state.over

    def list_labels(self, state: Any) -> list[str]:
        """Return the present value of each setting."""
        return [path.labels[index] for path, index in zip(self.paths, self._get_indices(state), strict=False)]

    def ending(self, state: State) -> str:
        """Return the chosen settings, and how the last run ended."""
        if state.stage < len(state.losses):
            return f"{state.stage} of {len(state.losses)} settings were tried"
        chosen = ", ".join(self.list_labels(state))
        return f"chosen: {chosen}; {self._get_method(state).ending(state.inner)}"

    def send(self, state: State, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message, or the number of the question."""
        if state.asking:
            return make_pause_message(state.asked, self.reach, self.shape, state.x.dtype)
        sent = self._get_method(state).send(state.inner, self._make_inner_view(state, view))
        if (shape := self._get_present_shape(state)) == self.shape:
            return sent
        padding = [(0, largest - own) for largest, own in zip(self.shape, shape, strict=True)]
        return tuple(np.pad(np.stack(sent), padding)) if isinstance(sent, tuple) else np.pad(sent, [(0, 0), *padding])

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape to which the messages of all settings are padded."""
        return self.shape if self.is_padded else self.inner.message_shape(task)

    def _get_present_shape(self, state: Any) -> tuple[int, int]:
        if not self.is_padded:
            return self.shape
        algorithm, own = self._get_choice(state)
        return algorithm.message_shape(own)

    def _trim_inbox(self, state: Any, inbox: Inbox) -> Inbox:
        """Return the messages without their padding."""
        vectors, length = shape = self._get_present_shape(state)
        return inbox if shape == self.shape else inbox._replace(messages=inbox.messages[:, :vectors, :length])

    def _read_models(self, state: State, messages: Block, view: View) -> Mat | None:
        if state.asking or state.over:
            return None
        vectors, length = self._get_present_shape(state)
        messages = messages[:, :vectors, :length]
        return self._get_method(state)._read_models(state.inner, messages, self._make_inner_view(state, view))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the step of the present run, or one round of the question after it."""
        if state.over:
            return state
        if state.asking:
            return self._end_question(state._replace(asked=state.asked.updated(inbox, self.reach)), view)
        algorithm, own = self._get_choice(state)
        inner = algorithm.step(
            state.inner, self._trim_inbox(state, inbox), mix, own, self._make_inner_view(state, view)
        )
        state = state._replace(x=inner.x, inner=inner)
        if not algorithm.done(inner):
            return state
        if state.stage == len(state.losses):
            return state._replace(over=True)
        loss, has_rows = held_out_loss(own, inner.x)
        return self._end_question(
            state._replace(asked=Question.begun(loss, has_rows, inner.x.dtype), asking=True), view
        )

    def _get_method(self, state: State) -> Algorithm[Any]:
        return self._get_choice(state).algorithm

    def message_task(self, state: State, task: Task) -> Task:
        """Return the task for messages of the present run."""
        algorithm, own = self._get_choice(state)
        return algorithm.message_task(state.inner, own)

    def judging_tasks(self, state: State, task: Task, view: View) -> Sequence[Task]:
        """Return those of the present run, padded like its messages, so that a screen has a state for every vector."""
        algorithm, own = self._get_choice(state)
        tasks = algorithm.judging_tasks(state.inner, own, self._make_inner_view(state, view))
        return [*tasks, *[tasks[-1]] * (self.shape[0] - len(tasks))]

    def _end_question(self, state: State, view: View) -> State:
        """Start the next run if the loss of the last one is known."""
        answer = state.asked.answer(self.reach)
        if answer is None:
            return state
        losses = state.losses.copy()
        losses[state.stage] = answer
        return self._start_run(state.x, state.stage + 1, losses, view._replace(round=view.round + 1))

    def _start_run(self, x: Vec, stage: int, losses: Vec, view: View) -> State:
        """Start a run at the model ``x``."""
        nothing = Question.begun(0.0, False, x.dtype)
        state = State(x, None, view.round, stage, losses, nothing, False, False)
        algorithm, own = self._get_choice(state)
        inner = algorithm.init(x, own, self._make_inner_view(state, view))
        return state._replace(x=inner.x, inner=inner)

    def _make_inner_view(self, state: Any, view: View) -> View:
        return view._replace(round=view.round - state.began)

    def _get_choice(self, state: Any) -> Choice:
        return self.choice(self._get_indices(state), state.stage == len(state.losses))

    def _get_indices(self, state: State) -> tuple[int, ...]:
        """Return the index on each path: the best one, the one that is tried, or the one for later settings."""
        indices = list[int]()
        start = 0
        for path in self.paths:
            end = start + len(path.labels)
            if state.stage >= end:
                losses = state.losses[start:end]
                indices.append(int(np.argmax(losses <= AS_GOOD * losses.min())))
            else:
                indices.append(state.stage - start if state.stage >= start else path.first)
            start = end
        return tuple(indices)
