"""Common parts of the three studies of Li, Abbas and Koutsoukos (NeurIPS 2020)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from dmtl.core.node import Node, NodeState
from dmtl.core.types import Vec
from dmtl.experiment.plan import Plan

__all__ = ["METHOD", "PAPER", "accuracies", "rules"]

PAPER = (
    "Li, Abbas and Koutsoukos, Byzantine resilient distributed multi-task learning, NeurIPS 2020 (read off its plots)"
)
METHOD = "The method is a reconstruction from its authors' code: dmtl show resilient-mtl."
_PUBLISHED = {"name": "resilient-mtl", "warm_up": 0, "worst": 0.0, "guard": 0.0}
"""the method as in the paper, which has no guards"""


def rules(**paper: float) -> dict[str, dict[str, Any]]:
    """Return the compared rules by their names, with the gamma, start and step size of the paper.

    All but the rule by losses compute no losses. With next-batch scores their local and received models are of the same
    round.
    """
    compared = {"none": "next-batch", "loss": "paper", "average": "next-batch", "distance": "next-batch"}
    return {rule: {**_PUBLISHED, **paper, "rule": rule, "score": score} for rule, score in compared.items()}


def accuracies(plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState]) -> Vec:
    """Return the test accuracy (n,) in percent of the combined model, as the paper does; NaN for Byzantine ranks."""
    percent = np.full(len(nodes), np.nan)
    for rank, (node, state) in enumerate(zip(nodes, states, strict=True)):
        if rank not in plan.byzantine:
            percent[rank] = 100 * (1 - node.task.evaluate(state.model.w)["test_error"])
    return percent
