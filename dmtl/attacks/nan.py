"""Messages of NaN."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.core.types import Attack, Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class NaN(Attack):
    """Not a number: a message of NaN, which spoils every sum that contains it.

    z = (NaN, .., NaN). It knows nothing. Honest ranks reject such a message, and its weight goes to the local vector.

    Ours.
    """

    _falsifies_first_model = False
    runs_on_device = True

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        return np.full_like(outbox, np.nan), ()
