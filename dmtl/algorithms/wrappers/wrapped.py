"""The base class of methods that wrap another method.

Each member forwards to the wrapped method. ``core/algorithm.py`` and ``core/_method.py`` say in full what it means.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Protocol, TypeVar, cast

from dmtl.core._inference import Caution, Inference
from dmtl.core._joint import GatherHashes
from dmtl.core._needs import Payload
from dmtl.core.types import Algorithm, Block, Compressor, Mat, ModelState, Needs, Recovery, Task, Vec, View


class Outer(ModelState, Protocol):
    """The state of a method that wraps another method."""

    @property
    def inner(self) -> Any:
        """The wrapped method's state."""


O = TypeVar("O", bound=Outer)  # noqa: E741


class Wrapped(Algorithm[O]):
    """A method that wraps another method, ``inner``, and delegates to it by default.

    It forwards the members that nodes, screens and attacks use. The planner reads the settings from the wrapped method
    directly. ``tests/algorithms/wrappers/test_wrapped.py`` lists the members that are not forwarded, with the reasons.
    """

    __slots__ = ()

    inner: Algorithm[Any]

    @property
    def needs(self) -> Needs:
        """The wrapped method's needs."""
        return self.inner.needs

    @property
    def recovery(self) -> Recovery:
        """The wrapped method's reaction to a lost rank."""
        return self.inner.recovery

    @property
    def consensus(self) -> bool:
        """Whether the wrapped method is a consensus method."""
        return self.inner.consensus

    @property
    def common_step(self) -> bool:  # type: ignore[override]
        """Whether the wrapped method needs one default step size for all ranks."""
        return self.inner.common_step

    @property
    def steepest(self) -> float:  # type: ignore[override]
        """The wrapped method's cap on the shared Lipschitz constant, in multiples of the median of the ranks."""
        return self.inner.steepest

    @property
    def lowers_gain(self) -> bool:  # type: ignore[override]
        """Whether a rank of the wrapped method with high curvature scales down its gradient and not its step size."""
        return self.inner.lowers_gain

    @property
    def least_rounds(self) -> int:
        """The minimum number of rounds that the wrapped method needs."""
        return self.inner.least_rounds

    @property
    def restless(self) -> bool:  # type: ignore[override]
        """Whether the wrapped method's models never come to rest."""
        return self.inner.restless

    @property
    def alternates(self) -> bool:
        """Whether the wrapped method sends a different quantity in each round."""
        return self.inner.alternates

    @property
    def divides_rows(self) -> bool:
        """Whether each model that the wrapped method sends is fitted to a subset of the training rows."""
        return self.inner.divides_rows

    @property
    def renormalises(self) -> bool:
        """Whether the wrapped method spreads the weight of a silent neighbour over all others."""
        return self.inner.renormalises

    @property
    def _payload(self) -> Payload:
        """Whether the wrapped method's messages hold models, other vectors, or both."""
        return self.inner._payload

    def _list_parts(self) -> tuple[Any, ...]:
        return (self.inner,)

    def exposure(self) -> str:
        """Describe the harm that a Byzantine rank can do to the wrapped method."""
        return self.inner.exposure()

    def broken_sum(self) -> str:
        """Describe how a sum over all ranks that the wrapped method conserves can break, or return an empty string."""
        return self.inner.broken_sum()

    def _get_method(self, state: O) -> Algorithm[Any]:
        """Return the method that describes and evaluates ``state.inner``."""
        return self.inner

    def gain(self, task: Task) -> float:
        """Return the largest factor by which the wrapped method multiplies the task's gradient."""
        return self.inner.gain(task)

    def with_smoothness(self, smoothness: float) -> Algorithm[O]:
        """Return a copy whose wrapped method takes its default step size from the Lipschitz constant ``smoothness``."""
        return replace(cast(Any, self), inner=self.inner.with_smoothness(smoothness))  # type: ignore[no-any-return]

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of the wrapped method's messages."""
        return self.inner.message_shape(task)

    def _choose_encoding(self, task: Task) -> Compressor | None:
        """Return the method's encoding, unless the wrapper's messages have another shape."""
        encoding = self.inner._choose_encoding(task)
        return encoding if encoding and self.message_shape(task) == self.inner.message_shape(task) else None

    def _limits_work(self, neighbours: int) -> bool:
        return self.inner._limits_work(neighbours)

    def _message_folds(self) -> int:
        """Return the number of cross-validation folds that a message of the wrapped method holds."""
        return self.inner._message_folds()

    def message_votes(self, task: Task) -> int:
        """Return the number of vectors at the end of the wrapped method's message that are not in a model's units."""
        return self.inner.message_votes(task)

    def acceptance(self, state: O, messages: Block) -> Vec:
        """Return the wrapped method's trust (k,) in each of the ``messages``."""
        return self._get_method(state).acceptance(state.inner, messages)

    def send(self, state: O, view: View) -> tuple[Any, ...] | Block:
        """Send the wrapped method's message."""
        return self.inner.send(state.inner, view)

    def _encode_models(self, models: Mat, view: View) -> Mat:
        """Return the vectors that the wrapped method would send for these ``models``, for use by attacks."""
        return self.inner._encode_models(models, view)

    def _resume(self, states: Mapping[int, O], gather: GatherHashes) -> list[int]:
        """Pass the states from a checkpoint to the wrapped method before the run resumes. The call is collective."""
        # A rank that had regrouped has saved a state of ``Regrouped``, which wraps this method only later.
        return self.inner._resume(
            {rank: state.inner for rank, state in states.items() if hasattr(state, "inner")}, gather
        )

    def done(self, state: O) -> bool:
        """Return whether the wrapped method has terminated."""
        return self.inner.done(state.inner)

    def ending(self, state: O) -> str:
        """Return how near the wrapped method is to termination."""
        return self.inner.ending(state.inner)

    def metrics(self, state: O, view: View) -> Mapping[str, Any]:
        """Return the wrapped method's metrics."""
        return self._get_method(state).metrics(state.inner, view)

    def steps_taken(self, state: O) -> int | None:
        """Return the number of steps that the wrapped method has taken, or None if it does not count them."""
        return self.inner.steps_taken(state.inner)

    def predictors(self, state: O) -> tuple[Mat, Vec]:
        """Return the models with which the wrapped method predicts, and their weights."""
        return self._get_method(state).predictors(state.inner)

    def _inference(self, state: O, task: Task) -> Inference | None:
        """Return the wrapped method's population coefficients with their uncertainties, or None."""
        return self._get_method(state)._inference(state.inner, task)

    def _get_caution(self, state: O) -> Caution:
        """Return the reason why the wrapped method has limited a rank's move towards the other tasks."""
        return self._get_method(state)._get_caution(state.inner)

    def evaluate(self, state: O, task: Task) -> Mapping[str, float]:
        """Return the wrapped method's evaluation."""
        return self._get_method(state).evaluate(state.inner, task)

    def message_task(self, state: O, task: Task) -> Task:
        """Return the task of which the vectors in the wrapped method's messages are models."""
        return self.inner.message_task(state.inner, task)

    def judging_tasks(self, state: O, task: Task, view: View) -> Sequence[Task]:
        """Return the tasks on which a screen judges the wrapped method's vectors."""
        return self.inner.judging_tasks(state.inner, task, view)
