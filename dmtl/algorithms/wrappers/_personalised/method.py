"""The wrapper that remembers the neighbours' models, and personalises the rank's model when the run ends."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.algorithms._alone import LocalFit, LocalFits, fit_once
from dmtl.algorithms.wrappers._personalised.last_step import personalise
from dmtl.algorithms.wrappers._personalised.limiting_step import limit_model
from dmtl.algorithms.wrappers._personalised.nearest_step import GroupStep, personalise_by_groups
from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._batched.values import count_nodes, each, from_batch
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Algorithm, Inbox, Mask, Mat, Mix, Task, Vec, View

__all__ = ["Personalised", "State", "watch_last_steps"]

_MOST_SHARED = 2**23
"""The most pairs of features, over all tasks of a process, whose matrices are kept for the silent twin."""

_Watch = Callable[[], AbstractContextManager[None]]
_watch: ContextVar[_Watch] = ContextVar("watch", default=nullcontext)


@contextmanager
def watch_last_steps(watch: _Watch) -> Iterator[None]:
    """Take each last step of this block inside ``watch()``, by which a runner shows progress; methods have no clock."""
    token = _watch.set(watch)
    try:
        yield
    finally:
        _watch.reset(token)


class State(NamedTuple):
    """The method's state, and the last model of each neighbour."""

    x: Vec
    """(d,) The method's model, and at the end the personalised one."""
    inner: Any
    models: Mat
    """(k, d)"""
    is_heard: Mask
    """(k,) Whether a model of that neighbour has ever arrived."""
    sends_models: bool = False
    """Whether the messages of some round were models."""
    is_finished: bool = False
    first_models: Mat | None = None
    """(k, d) The first model that has arrived of each neighbour, in a run whose ranks start alone."""


@dataclass(frozen=True, slots=True, repr=False)
class Personalised(Wrapped[State]):
    """A method with a last step on the rank's own rows; see ``nearest_step`` and ``last_step``.

    The method never sees the personalised model. So from the same start its messages and states have the same bits as
    without this wrapper, and a finished run can go on as if it had not ended.
    """

    inner: Algorithm[Any]
    rounds: int
    """The length of the run, unless the method terminates earlier."""
    ranks: int
    local_fits: LocalFits = field(compare=False)
    starts_alone: bool = False
    """Whether every rank starts at its model of learning alone."""
    has_twin: bool = False
    """Whether a silent twin may take the last step on the same rows again."""
    skips_last_step: bool = False
    """Whether the rank ends with the method's model."""
    reads_models: bool = True
    """Whether the messages stand for models. Otherwise the last step has only the method's own model."""
    group_step: GroupStep = personalise_by_groups
    """The last step if the ranks start alone."""
    keeps_model: bool = False
    """Whether the method has weighed its model against learning alone, so that the last step need only limit it."""

    def __repr__(self) -> str:
        return repr(self.inner)

    def _prepare(self, tasks: Sequence[Task]) -> None:
        if self.starts_alone:  # Least squares is fitted faster for many tasks at once.
            fit_once(tasks, self.local_fits)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the method."""
        if self.starts_alone:
            (local,) = fit_once([task], self.local_fits)
            x0 = local.model.astype(x0.dtype)
        return self.around(self.inner.init(x0, task, view), task, view)

    def around(self, inner: Any, task: Task, view: View) -> State:
        """Return the state around one of the method, before any neighbour is heard."""
        neighbours = len(view.sources)
        models = np.zeros((neighbours, task.dim), inner.x.dtype)
        first_models = models if self.starts_alone else None
        return State(inner.x, inner, models, np.zeros(neighbours, np.bool_), first_models=first_models)

    def meanwhile(self, state: State, task: Task, view: View) -> State:
        """Let the method compute."""
        inner = self.inner.meanwhile(state.inner, task, view)
        return state if inner is state.inner else state._replace(inner=inner)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Note the models that have arrived, take the method's step, and after its last one personalise."""
        received = self.inner._read_models(state.inner, inbox.messages, view) if self.reads_models else None
        x, _, models, is_heard, sends_models, is_finished, first_models = state
        if received is not None:
            sends_models = True
            valid = inbox.valid
            # For a single node, lists tell faster than numpy that a round is as usual.
            flags = valid.tolist() if type(valid) is np.ndarray else None
            replaces_all = flags and all(flags) and received.dtype == models.dtype
            models = received.copy() if replaces_all else np.where(valid[:, None], received, models)
            if not flags or type(is_heard) is not np.ndarray or flags != is_heard.tolist():
                if first_models is not None:
                    first_models = np.where(is_heard[:, None], first_models, models)
                is_heard = is_heard | valid
        inner = self.inner.step(state.inner, inbox, mix, task, view)
        if inner is not state.inner:
            x = inner.x
            is_finished = False
        state = State(x, inner, models, is_heard, sends_models, is_finished, first_models)
        return self._finish(state, task) if view.round + 1 >= self.rounds or self.inner.done(inner) else state

    def _finish(self, state: State, task: Task) -> State:
        if state.is_finished:
            return state
        if self.skips_last_step:
            return state._replace(is_finished=True)
        if nodes := count_nodes((task,)):  # Least squares is fitted faster for many tasks at once.
            fit_once(from_batch(task, nodes), self.local_fits)
        return state._replace(x=each(self._take_last_step, state._replace(inner=None), task), is_finished=True)

    def _take_last_step(self, state: State, task: Likelihood) -> Vec:
        with _watch.get()():
            return self._personalise(state, task)

    def _fit_alone(self, task: Task) -> LocalFit:
        """Return the local fit, with room for what the twin would otherwise derive from it again."""
        (local,) = fit_once([task], self.local_fits)
        features = task.dim // max(task.intercepts, 1)
        if self.has_twin and local.examined is None and len(self.local_fits) * features**2 <= _MOST_SHARED:
            local = local._replace(examined=[])
            self.local_fits[id(task)] = (task, local)
        return local

    def _personalise(self, state: State, task: Likelihood) -> Vec:
        local = self._fit_alone(task)
        first = None if state.first_models is None else state.first_models[state.is_heard].astype(np.float64)
        last = state.models[state.is_heard].astype(np.float64)
        if self.keeps_model:
            model = limit_model(task._train_on_all(), local, state.x.astype(np.float64), first, last, self.ranks)
            return model.astype(state.x.dtype)
        if state.sends_models and first is not None:
            return self.group_step(task._train_on_all(), local, first, last, self.ranks).astype(state.x.dtype)
        # Without models of others, that of the method takes their place. It gets the small stake of a ring.
        models = state.models[state.is_heard] if state.sends_models else np.array([state.x, state.x])
        return personalise(task._train_on_all(), local, models.astype(np.float64), self.ranks).astype(state.x.dtype)

    def _get_iterate(self, state: State) -> Vec:
        return cast(Vec, state.inner.x)

    def predictors(self, state: State) -> tuple[Mat, Vec]:
        """Return the personalised model, or before the end those of the method."""
        return (state.x[None], np.ones(1)) if state.is_finished else self.inner.predictors(state.inner)

    def evaluate(self, state: State, task: Task) -> Mapping[str, float]:
        """Return the method's metrics, and at the end the test metrics of both models.

        Those on held-out rows stay the method's, because the personalised model has learnt from these rows.
        """
        metrics = dict(self.inner.evaluate(state.inner, task))
        if state.is_finished:
            metrics |= {f"method_{name}": value for name, value in metrics.items() if name.startswith("test_")}
            metrics |= {name: value for name, value in task.evaluate(state.x).items() if name.startswith("test_")}
        return metrics
