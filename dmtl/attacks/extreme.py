"""Numbers at the ends of the floating-point range."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from dmtl.core.mailbox import MAX_NORM
from dmtl.core.types import Attack, Block, Inbox, Task, View

_HUGE = {4: 3.4e38, 8: 1e308}
_DENORMAL = {4: 1e-45, 8: 1e-310}
"""A subnormal number for each floating-point type, keyed by the type's size in bytes."""


@dataclass(frozen=True, slots=True)
class Extreme(Attack):
    """Extreme numbers: infinities, the largest and the smallest floating-point numbers, and minus zero.

    z = (v, .., v) with v by ``kind``: 'inf', 'minus-inf'; 'huge', 1e308 or in single precision 3.4e38, whose sum is
    infinite; 'cap', a message just short enough to be accepted; 'denormal', 1e-310 or 1e-45, whose square is 0 and
    which slows processors down; 'minus-zero'. 'mixed' takes all of them and their opposites in turn, coordinate by
    coordinate, beginning with another one in each round and for each target. It knows nothing.

    Ours.
    """

    kind: Literal["mixed", "inf", "minus-inf", "huge", "cap", "denormal", "minus-zero"] = "mixed"
    """which extreme numbers are sent"""

    runs_on_device = True

    @property
    def _falsifies_first_model(self) -> bool:
        return self.kind in ("cap", "denormal", "minus-zero")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = np.empty_like(outbox)
        size = malicious[:1].size
        numbers = self._list_values(malicious.dtype.itemsize, size)
        for index in range(len(malicious)):
            offset = view.round + index
            malicious[index] = numbers[(offset + np.arange(size)) % len(numbers)].reshape(malicious.shape[1:])
        return malicious, ()

    def _list_values(self, itemsize: int, size: int) -> NDArray[np.float64]:
        """Return the extreme values for the setting ``kind``, for messages of ``size`` entries."""
        value_by_kind = {
            "inf": np.inf,
            "minus-inf": -np.inf,
            "huge": _HUGE[itemsize],
            "cap": 0.99 * MAX_NORM[itemsize] / max(size, 1) ** 0.5,
            "denormal": _DENORMAL[itemsize],
            "minus-zero": -0.0,
        }
        all_values = [
            *value_by_kind.values(),
            -value_by_kind["huge"],
            -value_by_kind["cap"],
            -value_by_kind["denormal"],
        ]
        return np.array(all_values if self.kind == "mixed" else [value_by_kind[self.kind]])
