"""The training rows of a generalised linear model, as methods that summarise a likelihood read them."""

from __future__ import annotations

from typing import Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mat, Vec

__all__ = ["CLASS_LOSSES", "COUNT_LOSSES", "LINEAR_LOSSES", "NUMBER_LOSSES", "SQUARED_LOSSES", "Family", "Observations"]

Family = Literal["gaussian", "bernoulli", "categorical", "poisson"]
"""Negative binomial counts belong to Poisson's family, with a dispersion."""
COUNT_LOSSES = ("poisson", "negative-binomial")
LINEAR_LOSSES = ("least-squares", "logistic", "softmax", *COUNT_LOSSES)
"""The losses of linear models with a likelihood."""
CLASS_LOSSES = ("softmax", "logistic", "hinge", "cross-entropy")
"""The losses whose targets are classes. Here and below, a loss of the task 'torch' counts by its own name."""
NUMBER_LOSSES = (*COUNT_LOSSES, "mse", "bearing")
"""The losses whose targets are quantities."""
SQUARED_LOSSES = ("least-squares", "gp-features")
"""The losses whose targets are quantities, but which also separate two classes."""


class Observations(NamedTuple):
    """Rows with scores ``x @ w.reshape(q, -1) + offsets``; in double precision, and dense unless asked for."""

    family: Family
    x: Mat
    """(m, q) Features, with the constant 1 last if the model has intercepts."""
    y: Vec
    """(m,) Numbers, counts, or classes from 0 on."""
    weights: Vec
    """(m,) The factor of each row's log-likelihood."""
    offsets: Vec
    """(m,) The logarithm of each row's exposure; zeros for other families than Poisson's."""
    dispersion: float = 0.0
    """Counts with the mean mu have the variance mu + dispersion mu^2."""
    is_dispersion_given: bool = False
    """Otherwise it is the rank's own estimate, or Poisson's 0."""
    groups: NDArray[np.int64] | None = None
    """(m,) The group of each row, if the rows of a group share a random intercept."""
    repeats: float = 1.0
    """The rows for each observation of the target. A group of rows with one target is one observation."""
