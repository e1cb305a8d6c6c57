"""Converts the stored state of a ``Learner`` to the current format. Its paths begin with the number of a part."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np


def upgrade_learner(stored_arrays: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the state of a ``Learner`` with all its six parts. Up to format 21 it had the first three.

    The model that it sends then starts as the stored one, which it has sent before, and no row is waiting.
    """
    if "4" in stored_arrays or "2" not in stored_arrays:
        return stored_arrays
    sender = {f"3{path[1:]}": array for path, array in stored_arrays.items() if path.startswith("0.")}
    release = {"5.message": (stored_arrays["0.alone"] + stored_arrays["0.change"]).ravel(), "5.held_sizes": np.zeros(0)}
    return {**stored_arrays, **sender, "4": np.zeros((0, stored_arrays["2"].shape[1] + 1)), **release}
