"""The base class of methods around another method."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Protocol, TypeVar, cast

from dmtl.core._inference import Caution, Inference
from dmtl.core._joint import GatherHashes
from dmtl.core._needs import Payload
from dmtl.core.types import Algorithm, Block, Mat, ModelState, Needs, Recovery, Task, Vec, View

__all__ = ["Wrapped"]


class Outer(ModelState, Protocol):
    """The state of a method around another one."""

    @property
    def inner(self) -> Any:
        """The other method's state."""


O = TypeVar("O", bound=Outer)  # noqa: E741


class Wrapped(Algorithm[O]):
    """A method around another one, ``inner``, which answers by default.

    It forwards what a node, a screen or an attack asks of a method. The planner asks the method itself about its
    settings. ``tests/algorithms/wrappers/test_wrapped.py`` lists the members that are withheld, with the reasons.
    """

    __slots__ = ()

    inner: Algorithm[Any]

    @property
    def needs(self) -> Needs:
        """The other method's needs."""
        return self.inner.needs

    @property
    def recovery(self) -> Recovery:
        """That of the other method."""
        return self.inner.recovery

    @property
    def consensus(self) -> bool:
        """Whether the other method is a consensus method."""
        return self.inner.consensus

    @property
    def common_step(self) -> bool:  # type: ignore[override]
        """Whether the other method needs one default step size for all ranks."""
        return self.inner.common_step

    @property
    def steepest(self) -> float:  # type: ignore[override]
        """That of the other method."""
        return self.inner.steepest

    @property
    def lowers_gain(self) -> bool:  # type: ignore[override]
        """Whether the other method does."""
        return self.inner.lowers_gain

    @property
    def least_rounds(self) -> int:
        """Those of the other method."""
        return self.inner.least_rounds

    @property
    def restless(self) -> bool:  # type: ignore[override]
        """Whether the other method's models never come to rest."""
        return self.inner.restless

    @property
    def alternates(self) -> bool:
        """Whether the other method sends a different quantity in each round."""
        return self.inner.alternates

    @property
    def divides_rows(self) -> bool:
        """Whether the other method's vectors are models for subsets of the rows."""
        return self.inner.divides_rows

    @property
    def renormalises(self) -> bool:
        """Whether the other method spreads the weight of a silent neighbour over all others."""
        return self.inner.renormalises

    @property
    def _payload(self) -> Payload:
        return self.inner._payload

    def exposure(self) -> str:
        """Describe the harm that a Byzantine rank can do to the other method."""
        return self.inner.exposure()

    def broken_sum(self) -> str:
        """Describe what breaks the other method's invariant."""
        return self.inner.broken_sum()

    def _get_method(self, state: O) -> Algorithm[Any]:
        """Return the method that describes and evaluates ``state.inner``."""
        return self.inner

    def gain(self, task: Task) -> float:
        """That of the wrapped method."""
        return self.inner.gain(task)

    def with_smoothness(self, smoothness: float) -> Algorithm[O]:
        """Return this method around the other one with that default step size."""
        return replace(cast(Any, self), inner=self.inner.with_smoothness(smoothness))  # type: ignore[no-any-return]

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the other method's shape."""
        return self.inner.message_shape(task)

    def _message_folds(self) -> int:
        return self.inner._message_folds()

    def message_votes(self, task: Task) -> int:
        """Return those of the other method."""
        return self.inner.message_votes(task)

    def acceptance(self, state: O, messages: Block) -> Vec:
        """Return the other method's trust."""
        return self.inner.acceptance(state.inner, messages)

    def send(self, state: O, view: View) -> tuple[Any, ...] | Block:
        """Send the other method's message."""
        return self.inner.send(state.inner, view)

    def _encode_models(self, models: Mat, view: View) -> Mat:
        return self.inner._encode_models(models, view)

    def _resume(self, states: Mapping[int, O], gather: GatherHashes) -> None:
        # A rank that had regrouped has saved a state of ``Regrouped``, which wraps this method only later.
        self.inner._resume({rank: state.inner for rank, state in states.items() if hasattr(state, "inner")}, gather)

    def done(self, state: O) -> bool:
        """Return whether the other method has terminated."""
        return self.inner.done(state.inner)

    def ending(self, state: O) -> str:
        """Return how near the other method is to termination."""
        return self.inner.ending(state.inner)

    def metrics(self, state: O, view: View) -> Mapping[str, Any]:
        """Return the other method's metrics."""
        return self._get_method(state).metrics(state.inner, view)

    def steps_taken(self, state: O) -> int | None:
        """Return the other method's steps."""
        return self.inner.steps_taken(state.inner)

    def predictors(self, state: O) -> tuple[Mat, Vec]:
        """Return those of the other method."""
        return self._get_method(state).predictors(state.inner)

    def _inference(self, state: O, task: Task) -> Inference | None:
        return self._get_method(state)._inference(state.inner, task)

    def _get_caution(self, state: O) -> Caution:
        return self._get_method(state)._get_caution(state.inner)

    def evaluate(self, state: O, task: Task) -> Mapping[str, float]:
        """Return the other method's evaluation."""
        return self._get_method(state).evaluate(state.inner, task)

    def message_task(self, state: O, task: Task) -> Task:
        """Return the other method's task for messages."""
        return self.inner.message_task(state.inner, task)

    def judging_tasks(self, state: O, task: Task, view: View) -> Sequence[Task]:
        """Return the tasks on which a screen judges the other method's vectors."""
        return self.inner.judging_tasks(state.inner, task, view)
