"""Mixing weights for sites that state how much they count."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import View

__all__ = ["LIMIT", "check_weight", "reweight"]

LIMIT = 3.0
"""default limit with the plain average; with a screen it is 1"""


def check_weight(weight: float | None) -> float:
    """Return a weight as a number, 0 for none; raise ConfigError for one that is not above 0."""
    if weight is None:
        return 0.0
    if not hasattr(weight, "__float__") or not 0 < float(weight) < inf:
        raise ConfigError(f"weight is {weight!r}. Give a finite number above 0, such as the rows of this site.")
    return float(weight)


def reweight(view: View, own: float, claims: Sequence[float], limit: float) -> View:
    """Return a view whose mixing weights are in proportion to what this rank and its sources claim; 0: no claim.

    No neighbour counts for more than ``limit`` times the own weight or the median of all claims, whichever is larger.
    So a minority of liars cannot raise that bound above honest claims. A rank without a claim has the median.
    """
    stated = np.array([own, *claims])
    median = np.sort(stated[stated > 0])[(np.count_nonzero(stated) - 1) // 2]
    stated[stated == 0] = median
    capped = np.minimum(stated, limit * max(float(stated[0]), float(median)))
    if (capped == capped[0]).all():
        return view
    capped /= capped.max()
    capped /= max(capped @ view.weights, 1e-30)
    return view._replace(weights=(capped * view.weights).astype(view.weights.dtype))
