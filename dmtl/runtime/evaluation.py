"""The models of one round, with their losses and metrics."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cached_property
from operator import is_
from typing import TypeVar

from dmtl.core.node import Node, NodeState
from dmtl.runtime._node_batches import get_round, list_model_arrays, map_nodes

T = TypeVar("T")


class Evaluation:
    """The nodes and states of one round, as they are passed to the observers.

    It holds all nodes of a process, or a single node if the ranks do not wait for each other. Losses and metrics are
    computed when they are first read, because some callers need only the losses.
    """

    def __init__(self, nodes: Sequence[Node], states: Sequence[NodeState], clocks: Sequence[float] = ()) -> None:
        """Create the evaluation. ``clocks`` are the virtual times of the nodes, if the run has a virtual clock."""
        self.nodes = nodes
        self.states = states
        self.clocks = clocks
        self.round = get_round(states)

    def reuse_metrics(self, earlier_evaluation: Evaluation | None) -> None:
        """Copy the losses and metrics that an earlier evaluation has computed, if it had the same nodes and models."""
        self._models = list_model_arrays(self.states)  # A driver may change its list of states later.
        if (
            earlier_evaluation
            and self.nodes is earlier_evaluation.nodes
            and all(map(is_, self._models, earlier_evaluation._models))
        ):
            vars(self).update(
                {
                    name: vars(earlier_evaluation)[name]
                    for name in ("losses", "numbers")
                    if name in vars(earlier_evaluation)
                }
            )

    def select_nodes(self, indices: Sequence[int]) -> Evaluation:
        """Return a new evaluation of some of the nodes."""
        return Evaluation([self.nodes[index] for index in indices], [self.states[index] for index in indices])

    def map_nodes(self, function: Callable[[Node, NodeState], T]) -> list[T]:
        """Apply a pure function to each node and its state, with one call for all members of a batch.

        Arrays in the function's result may be returned as lists.
        """
        return map_nodes(function, self.nodes, self.states)

    @cached_property
    def sent_bytes(self) -> list[int]:
        """The bytes that each node has sent so far."""
        whole_bytes = [node.bytes_sent(self.round) for node in self.nodes]
        if not any(node.channel and node.channel.optional_words for node in self.nodes):
            return whole_bytes
        omitted_bytes = self.map_nodes(lambda node, state: state.channel.omitted_bytes)
        return [whole - (omitted or 0) for whole, omitted in zip(whole_bytes, omitted_bytes, strict=True)]

    @cached_property
    def losses(self) -> list[float]:
        """The training loss of each node."""
        return self.map_nodes(lambda node, state: node.task.loss(node.algorithm._get_iterate(state.model)))

    @cached_property
    def numbers(self) -> list[dict[str, float]]:
        """The loss and the metrics of each node."""
        metrics = self.map_nodes(lambda node, state: node.algorithm.evaluate(state.model, node.task))
        return [{"loss": loss, **node_metrics} for loss, node_metrics in zip(self.losses, metrics, strict=True)]
