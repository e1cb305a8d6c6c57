"""An attack that sends no message."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np

from dmtl.core.mailbox import make_silence_marker
from dmtl.core.types import Attack, Block, Inbox, Task, View


@dataclass(frozen=True, slots=True)
class Silent(Attack):
    """Silence: no message to any target, as if the rank were dead.

    z is the mark that every transport reads as 'no message'. It knows nothing.

    Ours.
    """

    _falsifies_first_model = False
    runs_on_device = True

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        return np.full_like(outbox, make_silence_marker(outbox.dtype)), ()
