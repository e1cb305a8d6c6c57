"""How far records that are not sealed, and so may be an echo, can move a model.

Let m be the posterior mean over priors from sealed records. Under that posterior, any model w has the expected error of
m plus |w - m|^2, and learning alone, a, is one such model. So whatever lies nearer to m than a does is no worse than
learning alone.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dmtl.core.types import Vec

__all__ = ["STAKE", "limit_move"]

STAKE = 0.7
"""The share of the gain of the sealed records that a rank risks on what is not sealed."""


def limit_move(sealed: Vec, model: Vec, allowance: float, measure: Callable[[Vec], float]) -> Vec:
    """Return the point on the way from ``sealed`` to ``model`` whose squared distance is at most the ``allowance``."""
    distance = measure(model - sealed)
    if distance <= allowance:
        return model
    shortened: Vec = sealed + np.sqrt(allowance / distance) * (model - sealed)
    return shortened
