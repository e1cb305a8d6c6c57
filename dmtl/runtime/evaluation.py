"""The models of one round, with their losses and metrics."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from operator import is_
from typing import TypeVar

from dmtl.core.node import Node, NodeState
from dmtl.runtime._node_batches import list_model_arrays, of_all, round_of

__all__ = ["Evaluation"]

T = TypeVar("T")


class Evaluation:
    """What observers get: all nodes of a process at once, or one of them where ranks do not wait for each other.

    Numbers are computed when they are first read, because some callers need the losses only.
    """

    def __init__(self, nodes: Sequence[Node], states: Sequence[NodeState], clocks: Sequence[float] = ()) -> None:
        """``clocks`` are the virtual times of the nodes; empty: the run has none."""
        self.nodes = nodes
        self.states = states
        self.clocks = clocks
        self.round = round_of(states)

    def reuse(self, earlier: Evaluation | None) -> None:
        """Take the numbers that an earlier evaluation has computed, if it had the very same nodes and models."""
        self._models = list_model_arrays(self.states)  # A driver may change its list of states later.
        if earlier and self.nodes is earlier.nodes and all(map(is_, self._models, earlier._models)):
            vars(self).update({name: vars(earlier)[name] for name in ("losses", "numbers") if name in vars(earlier)})

    def of_all(self, function: Callable[[Node, NodeState], T]) -> list[T]:
        """Return a pure function of each node and its state; see ``_node_batches.of_all``."""
        return of_all(function, self.nodes, self.states)

    @cached_property
    def losses(self) -> list[float]:
        """The training loss of each node."""
        return self.of_all(lambda node, state: node.task.loss(node.algorithm._get_iterate(state.model)))

    @cached_property
    def numbers(self) -> list[dict[str, float]]:
        """The loss and the metrics of each node."""
        metrics = self.of_all(lambda node, state: node.algorithm.evaluate(state.model, node.task))
        return [{"loss": loss, **own} for loss, own in zip(self.losses, metrics, strict=True)]
