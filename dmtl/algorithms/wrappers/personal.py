"""Private layers: a method learns the shared part of a model, and each rank keeps the rest to itself."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.wrappers.wrapped import Wrapped
from dmtl.core._inference import Inference
from dmtl.core.arrays import make_empty, stack_rows
from dmtl.core.random import Purpose, make_rng
from dmtl.core.schedules import evaluate_schedule
from dmtl.core.task import Halving, Layer
from dmtl.core.types import Algorithm, Inbox, Mat, Method, Mix, Task, Vec, View


class Cut(NamedTuple):
    """The slices of shared and private parameters in a model."""

    dim: int
    shared: tuple[slice, ...]
    private: tuple[slice, ...]

    @classmethod
    def from_task(cls, task: Task, private: tuple[str, ...]) -> Cut:
        """Return the slices for a task with named layers, given the names of the ``private`` layers."""
        private_spans = tuple(layer.where for name, layer in task.layers.items() if name in private)
        return cls(
            task.dim, tuple(layer.where for name, layer in task.layers.items() if name not in private), private_spans
        )

    def assemble_model(self, shared: Vec, private: Vec) -> Vec:
        """Return the full model (d,) that consists of the ``shared`` and the ``private`` parameters."""
        w: Vec = make_empty(self.dim, shared)
        for part, spans in ((shared, self.shared), (private, self.private)):
            offset = 0
            for span in spans:
                size = span.stop - span.start
                w[span] = part[offset : offset + size]
                offset += size
        return w


def select_parameters(w: Vec, spans: tuple[slice, ...]) -> Vec:
    """Return the parameters of ``w`` (d,) at ``spans``, one after the other."""
    return np.concatenate([w[span] for span in spans])


class Shared(Halving):
    """A task as a function of the shared parameters, with given values of the private ones.

    With a ``rate`` each call of ``grad`` also takes a step on the private parameters, with their part of the same
    gradient, so that both parts take the same number of steps in a round. The object lives for one round, after which
    its private parameters are stored in the state.
    """

    __slots__ = ("cut", "names", "private", "rate", "task")

    def __init__(self, task: Task, names: tuple[str, ...], private: Vec, rate: float = 0.0) -> None:
        self.task = task
        self.names = names
        self.private = private
        self.rate = rate
        self.cut = Cut.from_task(task, names)

    @property
    def dim(self) -> int:
        """The number of shared parameters."""
        return sum(span.stop - span.start for span in self.cut.shared)

    @property
    def layers(self) -> Mapping[str, Layer]:
        """The shared layers, with their slices of the shared vector."""
        layers = {}
        offset = 0
        for name, layer in self.task.layers.items():
            if name not in self.names:
                size = layer.where.stop - layer.where.start
                layers[name] = Layer(slice(offset, offset + size), layer.shape)
                offset += size
        return layers

    def _list_tensor_shapes(self, layer: str) -> list[tuple[int, ...]]:
        return self.task._list_tensor_shapes(layer)

    def loss(self, w: Vec, rng: np.random.Generator | None = None) -> float:
        """Return the loss of the whole model."""
        return self.task.loss(self.cut.assemble_model(w, self.private), rng)

    def grad(self, w: Vec, rng: np.random.Generator | None = None) -> Vec:
        """Return the gradient with respect to the shared parameters. With a ``rate``, also move the private ones."""
        gradient = self.task.grad(self.cut.assemble_model(w, self.private), rng)
        if self.rate:
            self.private = self.private - self.rate * select_parameters(gradient, self.cut.private)
        return select_parameters(gradient, self.cut.shared)

    def evaluate(self, w: Vec) -> Mapping[str, float]:
        """Return the metrics of the whole model."""
        return self.task.evaluate(self.cut.assemble_model(w, self.private))

    @property
    def batches(self) -> int:
        """The number of mini-batches in an epoch."""
        return self.task.batches

    @property
    def held_out_rows(self) -> int:
        """The number of held-out rows."""
        return self.task.held_out_rows

    def held_out_losses(self, models: Mat) -> Mat:
        """Return the losses (m, rows) of the shared parts ``models`` (m, q) with the local private part."""
        return self.task.held_out_losses(self._assemble_models(models))

    def half_grads(self, pair: Mat, rng: np.random.Generator | None = None) -> Mat:
        """Return the gradients (2, q) on both halves of the rows, or zeros if the task has no halves."""
        if not isinstance(self.task, Halving):
            return np.zeros_like(pair)
        return np.array(
            [select_parameters(row, self.cut.shared) for row in self.task.half_grads(self._assemble_models(pair), rng)]
        )

    def half_losses(self, models: Mat, which: int) -> Mat:
        """Return the losses (m, rows) of ``models`` (m, q) on half ``which`` of the rows, or (m, 0) without halves."""
        if not isinstance(self.task, Halving):
            return np.zeros((len(models), 0))
        return self.task.half_losses(self._assemble_models(models), which)

    def _assemble_models(self, models: Mat) -> Mat:
        """Return the full models (m, d) that combine the shared parts ``models`` (m, q) with the private part."""
        return stack_rows([self.cut.assemble_model(row, self.private) for row in models]).reshape(
            len(models), self.cut.dim
        )


def make_initial_shared_task(task: Task, names: tuple[str, ...], seed: int) -> Shared:
    """Return the shared part of a task, with private layers as they are at the start of a run with that seed."""
    return Shared(
        task, names, select_parameters(task.start(make_rng(seed, Purpose.START)), Cut.from_task(task, names).private)
    )


class State(NamedTuple):
    """The whole model, the method's state, and the private parameters."""

    x: Vec
    """(d,) The whole model."""
    inner: Any
    """The method's state, which covers only the shared part."""
    private: Vec
    """(p,) The private parameters."""


@dataclass(frozen=True, slots=True)
class Personal(Wrapped[State]):
    """A wrapper that runs a method on a part of the model. The other layers are private, and are never sent.

    Problem: min over the shared u and all private v_i of sum_i f_i(u_i, v_i), with the method's own coupling of the
    u_i. Each gradient that the method takes at u also moves v: v_i+ = v_i - mu grad_v f_i(u, v_i), mu the method's own
    step, on the same rows. Screens and attacks see shared parts only; a screen judges the models of neighbours with the
    local private part.

    A shared representation with private heads: Collins, Hassani, Mokhtari and Shakkottai, "Exploiting shared
    representations for personalized federated learning", ICML 2021. Differences from the paper: both parts move at the
    same time instead of in turn.
    """

    inner: Algorithm[Any]
    private: tuple[str, ...]
    """The names of the private layers."""

    runs_on_device = True

    def _unwrap(self) -> Method:
        return self.inner._unwrap()

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the method's shape for the shared part."""
        return self.inner.message_shape(Shared(task, self.private, np.zeros(0)))

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the method at the shared part of ``x0``."""
        shared_task = self._make_shared_task(
            task, select_parameters(x0, Cut.from_task(task, self.private).private), view
        )
        inner = self.inner.init(select_parameters(x0, shared_task.cut.shared), shared_task, view)
        return State(shared_task.cut.assemble_model(inner.x, shared_task.private), inner, shared_task.private)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the method's step, which also moves the private part."""
        shared_task = self._make_shared_task(task, state.private, view)
        inner = self.inner.step(state.inner, inbox, mix, shared_task, view)
        return State(shared_task.cut.assemble_model(inner.x, shared_task.private), inner, shared_task.private)

    def predictors(self, state: State) -> tuple[Mat, Vec]:
        """Return the whole model."""
        return state.x[None], np.ones(1)

    def _inference(self, state: State, task: Task) -> Inference | None:
        return None  # Inference on the shared part would not describe the whole model.

    def evaluate(self, state: State, task: Task) -> Mapping[str, float]:
        """Return the method's evaluation of the whole model."""
        return self.inner.evaluate(state.inner, self.message_task(state, task))

    def message_task(self, state: State, task: Task) -> Shared:
        """Return the task as a function of the shared parameters, with the current private ones held fixed."""
        return Shared(task, self.private, state.private)

    def judging_tasks(self, state: State, task: Task, view: View) -> Sequence[Task]:
        """Return the tasks on which a screen judges the method's vectors, restricted to the shared part."""
        return self.inner.judging_tasks(state.inner, self.message_task(state, task), view)

    def _make_shared_task(self, task: Task, private: Vec, view: View) -> Shared:
        """Return the task of the shared part, whose gradients also move the ``private`` parameters in this round."""
        step = self.inner.step_size
        assert step is not None  # The plan has checked this.
        return Shared(task, self.private, private, evaluate_schedule(step, view.round))
