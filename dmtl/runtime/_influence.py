"""Compares the honest models of an attacked run with those of its silent twin, for the nodes of one process."""

from __future__ import annotations

from collections.abc import Sequence
from math import isnan, pi, sqrt
from typing import Any
from weakref import WeakKeyDictionary

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.functions import rows_of
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Mat, Vec
from dmtl.results._defence_table import Influence
from dmtl.runtime._node_batches import NodeBatch, States
from dmtl.runtime.evaluation import Evaluation
from dmtl.tasks.rows import RowTask

__all__ = ["Shifts", "measure_influences"]

_METRICS = ("test_deviance", "test_rmse", "test_loss", "loss")
"""The share of wrong classes is recorded beside these, because a single test row can double it."""
_LARGEST = 1e30
"""Stands for infinity and NaN, which JSON lacks."""


class Shifts:
    """For each node, the largest distance of its two models, over the distance that the silent one had covered."""

    def __init__(self, starts: Sequence[NodeState]) -> None:
        self._shape = len(starts), max(len(state.x) for state in starts)
        self._rows = WeakKeyDictionary[NodeBatch, NDArray[np.intp]]()
        self._starts = self._stack_models(starts)
        self.travelled: Vec = np.zeros(len(starts))
        self.largest: Vec = np.zeros(len(starts))

    def update(self, attacked: Sequence[NodeState], silent: Sequence[NodeState]) -> None:
        """Compare the models of one round."""
        moves = self._stack_models(silent)
        gaps = self._stack_models(attacked)
        gaps -= moves
        moves -= self._starts
        distances = np.sqrt(np.vecdot(gaps, gaps))
        self.travelled = np.maximum(self.travelled, np.sqrt(np.vecdot(moves, moves)))
        self.largest = np.maximum(self.largest, np.where(distances == 0, 0, distances / self.travelled))

    def _stack_models(self, states: Sequence[NodeState]) -> Mat:
        """Return the models as rows. Private layers may differ in size, so short ones are filled with zeros."""
        models = np.zeros(self._shape)
        if not isinstance(states, States):
            states = States({row: row for row in range(len(states))}, dict(enumerate(states)), (), 0)
        for rank, state in states.single.items():
            models[states.indices[rank], : len(state.x)] = state.x
        for part in states.batched:
            if part.batch not in self._rows:
                self._rows[part.batch] = np.array([states.indices[node.view.rank] for node in part.batch.nodes])
            rows = self._rows[part.batch]
            block = rows_of(part.together.x, len(rows)) if part.together else np.array([one.x for one in part.separate])
            models[rows, : block.shape[1]] = block
        return models


def measure_influences(attacked: Evaluation, silent: Evaluation, shifts: Vec) -> list[Influence]:
    """Return the influence on each node: on its test error, or on its training loss if it has no test rows."""
    influences = []
    row_losses = attacked.of_all(_list_test_losses), silent.of_all(_list_test_losses)
    for shift, numbers, silent_numbers, losses, silent_losses in zip(
        shifts.tolist(), attacked.numbers, silent.numbers, *row_losses, strict=True
    ):
        metric = next(name for name in _METRICS if name in numbers)
        errors = _make_finite(numbers[metric]), _make_finite(silent_numbers[metric])
        # The logarithm of a root is half that of the mean square.
        uncertainty = _estimate_uncertainty(losses, silent_losses) / (2 if metric == "test_rmse" else 1)
        rates = None
        if "test_error" in numbers and metric != "test_deviance":
            rates = _make_finite(numbers["test_error"]), _make_finite(silent_numbers["test_error"])
        influences.append(Influence(_make_finite(shift), metric, *errors, uncertainty, len(losses), rates))
    return influences


def _list_test_losses(node: Node, state: NodeState) -> Any:
    task = node.task
    return task.test_losses(state.x) if isinstance(task, RowTask) else ()


def _estimate_uncertainty(losses: Sequence[float], silent_losses: Sequence[float]) -> float:
    """Return the standard error of the log ratio of two mean losses on the same rows, by the jackknife."""
    pairs = np.array([losses, silent_losses], np.float64)
    count = len(losses)
    if count < 2:  # With one row, all of the ratio may be chance.
        spread = np.abs(np.log(pairs[0] / pairs[1])).sum()
    else:
        others = pairs.sum(axis=1, keepdims=True) - pairs
        ratios = np.log(others[0] / others[1])
        ratios -= ratios.sum() / count
        spread = sqrt(ratios.dot(ratios) * (count - 1) / count)
    # Pi is the spread for a single row with independent normal residuals. NaN comes from losses of 0 or infinity.
    return 0.0 if isnan(spread) else min(float(spread), pi)


def _make_finite(number: float) -> float:
    return float(number) if abs(number) < _LARGEST else _LARGEST
