"""Give rows or groups secret weights, where several exact sums with different weights would determine them.

The weights follow from the rows themselves, so nobody else can compute them, and a repeated run has the same ones.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._observations import Observations
from dmtl.core.arrays import Vec

WEIGHT_BLUR = 0.05
"""The largest relative change of a row's weight. It moves an effect by about 3 % of its standard error."""


def blur_weights(rows: Observations, model: Vec) -> Observations:
    """Return the rows with secret random changes of their weights, which differ for each ``model``.

    Exact sums at many models are more equations than a small task has cells, and Newton's method solves them.
    """
    return rows._replace(weights=rows.weights * draw_secret_factors(len(rows.y), rows.x, rows.y, model))


def draw_secret_factors(count: int, *secrets: NDArray[Any]) -> Vec:
    """Return so many random factors near 1, which differ whenever one of the ``secrets`` does."""
    return make_secret_rng(*secrets).uniform(1 - WEIGHT_BLUR, 1 + WEIGHT_BLUR, count)


def make_secret_rng(*secrets: NDArray[Any]) -> np.random.Generator:
    """Return a random generator that only somebody who knows all the ``secrets`` can repeat."""
    secret = np.concatenate([array.ravel() for array in secrets]).round(6) + 0.0  # Adding 0 makes -0 and 0 the same.
    return np.random.default_rng(int.from_bytes(sha256(secret.tobytes()).digest()))
