"""The warnings that a loop's screen has returned NaN, and that ranks which average gradients drift apart."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dmtl.core.node import Node
from dmtl.experiment.plan import Plan
from dmtl.peer.pieces import Loop
from dmtl.runtime.observers import issue_warnings

__all__ = ["ScreenWarnings"]

_MIN_RECOMPUTED_ROUNDS = 10
"""The number of consecutive exchanges after which arrays that do not continue their average are taken for gradients."""
_DRIFT = (
    "the averaged arrays look like gradients, and the ranks may get different averages. If they are gradients, the "
    "models drift apart for good: average the model after its step instead, or use peer.optimizer."
)


class ScreenWarnings:
    """The warnings of one group of tensors."""

    def __init__(self, plan: Plan, node: Node, loop: Loop) -> None:
        self._node = node
        self._loop = loop
        size = plan.topology.size
        is_complete = all(len(plan.topology.sources(rank)) == size - 1 for rank in range(size))
        self._has_equal_rows = is_complete and not (node.channel or plan.byzantine or plan.config.asynchronous)
        self._is_first = node.view.rank == next((rank for rank in range(size) if rank not in plan.byzantine), 0)

    def check(self, memory: Sequence[Any]) -> None:
        """Issue the warnings that are due after an exchange, from the screen's state for each vector."""
        guard = self._node.rule.guard
        if guard and guard.complaint:
            self._warn_once(guard.describe_failures(self._node.view.rank))
        has_gradients = len(memory) == 1 and getattr(memory[0], "recomputed_rounds", 0) >= _MIN_RECOMPUTED_ROUNDS
        has_gradients &= self._node.message_shape[1] >= self._loop.max_dim  # Shorter vectors may be metrics.
        if has_gradients and (memory[0].is_drifting if self._has_equal_rows else self._is_first):
            self._warn_once(_DRIFT)

    def _warn_once(self, text: str) -> None:
        if text not in self._loop.warnings:
            self._loop.warnings.add(text)
            issue_warnings([text])
