"""The outcome for each neighbour's message, which is kept, clipped or rejected, and its reason."""

from __future__ import annotations

from enum import IntEnum

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mask, Vec


class Status(IntEnum):
    """The reason why a message was not used in full. A screen reports one of the last five for each of its rows."""

    KEPT = 0
    ABSENT = 1
    """The message was not received: the sender is silent or dead, the message was lost, or the link is inactive."""
    INVALID = 2
    """The message is not finite, or larger than any model."""
    SCREENED = 3
    """The screen gives no reason."""
    FAR = 4
    """The message is too far from the local vector, or from the other messages."""
    EXTREME = 5
    """The message's coordinates are among the largest or smallest."""
    USELESS = 6
    """The message is no improvement on the local data."""
    UNCHOSEN = 7
    """Other messages agreed better with each other."""


def describe_messages(age: NDArray[np.int64], valid: Mask, trust: Vec, status: NDArray[np.int8] | None) -> list[str]:
    """Describe the outcome for each neighbour's message, as 'kept', 'clipped: far', 'rejected: absent' and so on.

    ``age`` and ``valid`` are those of the inbox, and ``trust`` is the fraction of each message that was used.
    ``status`` has the screen's codes for the rows that reached it, or is None.
    """
    return [DESCRIPTIONS[index] for index in find_description_indices(age, valid, trust, status).tolist()]


def find_description_indices(
    age: NDArray[np.int64], valid: Mask, trust: Vec, status: NDArray[np.int8] | None
) -> NDArray[np.intp]:
    """Return the index into ``DESCRIPTIONS`` of each message's description; see ``describe_messages``."""
    if status is None and valid.all() and (trust >= 1).all():  # This is the usual case.
        return np.zeros(len(trust), np.intp)
    codes = np.where(valid, int(Status.SCREENED), np.where(age < 0, int(Status.ABSENT), int(Status.INVALID)))
    # Further codes are those of the first vacant slots, which the mixer has filled. If there are too few, the method
    # has left out messages, and it is not known to which neighbours the codes belong.
    copies = -1 if status is None or len(status) > len(valid) else len(status) - int(valid.sum())
    if status is not None and copies >= 0:
        codes[valid] = status[valid[valid | ((~valid).cumsum() <= copies)]] if copies else status
    indices: NDArray[np.intp] = 3 * codes + np.where(trust >= 1, 0, np.where(trust > 0, 1, 2))
    return indices


def _describe_outcome(share: float, status: Status) -> str:
    """Return 'kept', or 'clipped' or 'rejected' with any reason, for a message of which ``share`` was used."""
    if status in (Status.ABSENT, Status.INVALID):
        share = 0.0  # A method that calls no screen reports full trust in all neighbours.
    if share >= 1:
        return "kept"
    reason = "" if status in (Status.KEPT, Status.SCREENED) else f": {status.name.lower()}"
    return f"{'clipped' if share > 0 else 'rejected'}{reason}"


DESCRIPTIONS = tuple(_describe_outcome(share, status) for status in Status for share in (1.0, 0.5, 0.0))
"""Three descriptions for each status: of a message that is used in full, in part, and not at all."""


_CODES = {status: np.int8(status) for status in Status}


def make_status_codes(trust: Vec, status: Status) -> NDArray[np.int8]:
    """Return a code (k,) for each neighbour: ``status`` if its ``trust`` is below 1, and otherwise KEPT."""
    return (trust < 1) * _CODES[status]  # KEPT is 0, and numpy converts an enum slowly.
