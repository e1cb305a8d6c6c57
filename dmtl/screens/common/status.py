"""Status codes for messages that a screen uses in part or not at all."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from dmtl.core.message_status import Status
from dmtl.core.types import Vec


def make_status_codes(trust: Vec, status: Status) -> NDArray[np.int8]:
    """Return a code (k,) for each neighbour: ``status`` if its ``trust`` is below 1, and otherwise KEPT."""
    return (trust < 1) * np.int8(int(status))  # KEPT is 0, and numpy converts an enum slowly.
