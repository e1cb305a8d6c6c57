"""The graph's edge weights in methods whose screen averages the neighbours with mixing weights."""

from __future__ import annotations

import numpy as np

from dmtl.core._batched.ragged import find_layout
from dmtl.core._batched.values import count_nodes, number
from dmtl.core.types import Inbox, Mix, View

__all__ = ["largest", "use_couplings"]

_NONE = (1.0,)
"""the edge weights of a rank without neighbours; ``max`` takes twice as long with a default"""


def largest(view: View) -> float:
    """Return c, the largest edge weight of this rank, 1 if it has no neighbours."""
    return _find_range(view)[1]


def _find_range(view: View) -> tuple[float, float]:
    """Return the smallest and the largest edge weight."""
    couplings = view.couplings
    if type(couplings) is not np.ndarray:
        entries = find_layout(couplings, count_nodes(couplings)).flatten(couplings)
        if len(entries) and entries.min() < entries.max():
            return number(couplings.min()), number(couplings.max())
        couplings = entries[:1]  # All ranks of a batch have the same, as in most graphs.
    weights = couplings.tolist() or _NONE
    return min(weights), max(weights)


def use_couplings(mix: Mix, inbox: Inbox, view: View) -> float:
    """Multiply the mixing weights w by the edge weights a, and return c: then c (x - mix()) = sum_l w_l a_l (x - x_l).

    The weights are w a / c. None is larger than before, so ``mix`` stays an average that every screen can take.
    """
    least, c = _find_range(view)
    if least < c:  # equal ones leave the average as it is
        others = view.weights[1:] * (view.couplings / c)
        mix.use(inbox.messages, inbox.valid, np.concatenate(([1 - others.sum()], others)))
    return c
