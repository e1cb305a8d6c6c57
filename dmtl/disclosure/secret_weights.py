"""Give rows secret weights, so that the summaries of classes and counts do not determine them."""

from __future__ import annotations

from hashlib import sha256

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Vec

_WEIGHT_BLUR = 0.05
"""The largest relative change of a row's weight. It moves an effect by about 3 % of its standard error."""


def blur_weights(rows: Observations, model: Vec) -> Observations:
    """Return the rows with secret random changes of their weights, which differ for each ``model``.

    Exact sums at many models are more equations than a small task has cells, and Newton's method solves them.
    """
    secret = np.concatenate((rows.x.ravel(), rows.y, model)).round(6) + 0.0  # Adding 0 makes -0 and 0 the same.
    rng = np.random.default_rng(int.from_bytes(sha256(secret.tobytes()).digest()))
    return rows._replace(weights=rows.weights * rng.uniform(1 - _WEIGHT_BLUR, 1 + _WEIGHT_BLUR, len(rows.y)))
