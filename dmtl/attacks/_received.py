"""What rushing attacks share: the honest messages that a Byzantine rank receives, and their senders."""

from __future__ import annotations

from typing import ClassVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Attack, Inbox, Mask, View

__all__ = ["Rushing", "count_colluders", "honest_messages", "honest_ranks", "honest_rows", "honest_targets"]


class Rushing(Attack):
    """An attack that receives the messages of a round before it sends its own."""

    __slots__ = ()

    rushing: ClassVar[bool] = True
    knowledge: ClassVar[str] = "rushing"


def honest_rows(inbox: Inbox, view: View) -> Mask:
    """Return (k_in,) which sources do not collude and sent a valid message."""
    honest = np.array([source not in view.colluders for source in view.sources], dtype=np.bool_)
    return honest & inbox.valid


def honest_messages(inbox: Inbox, view: View) -> NDArray[np.float64]:
    """Return (h, f, d) a copy of the valid messages of honest sources, in double precision."""
    return inbox.messages[honest_rows(inbox, view)].astype(np.float64)


def honest_ranks(inbox: Inbox, view: View) -> tuple[int, ...]:
    """Return the senders of ``honest_messages``, in the same order."""
    return tuple(view.sources[index] for index in honest_rows(inbox, view).nonzero()[0])


def honest_targets(inbox: Inbox, view: View) -> list[tuple[int, int]]:
    """Return the honest targets whose message was received, as (row of the outbox, row of ``honest_messages``)."""
    index_of = {rank: index for index, rank in enumerate(honest_ranks(inbox, view))}
    return [(row, index_of[target]) for row, target in enumerate(view.targets) if target in index_of]


def count_colluders(view: View) -> int:
    """Return the number of Byzantine ranks in the attacker's neighbourhood, itself included."""
    return 1 + sum(source in view.colluders for source in view.sources)
