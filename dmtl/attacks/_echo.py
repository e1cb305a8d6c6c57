"""A target's own message, moved by a length that follows the honest messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from dmtl.attacks._received import honest_messages, honest_targets
from dmtl.core.types import Block, Inbox, Mat, Vec, View

__all__ = ["Victim", "resized", "victims"]


class Victim(NamedTuple):
    """An honest target whose message the attacker has received."""

    row: int
    """of the outbox"""
    message: Mat
    """(f, d) its message"""
    others: Block
    """(h, f, d) the other honest messages, h at least 1: the attacker's own honest one to this target is the last"""

    @property
    def spread(self) -> Mat:
        """(f, 1) for each vector, the median distance of the other messages from the target's."""
        distances: Mat = np.median(np.linalg.norm(self.others - self.message, axis=2, keepdims=True), axis=0)
        return distances


def victims(outbox: Block, inbox: Inbox, view: View) -> Iterator[Victim]:
    """Yield the honest targets whose message was received; none where a message has no vector."""
    honest = honest_messages(inbox, view)
    for row, index in honest_targets(inbox, view) if outbox.size else ():
        yield Victim(row, honest[index], np.concatenate([honest[:index], honest[index + 1 :], outbox[row][None]]))


def resized(vector: Vec, onto: Vec) -> Vec:
    """Return a copy of ``onto`` that begins with ``vector``: a message may have more numbers than a model, or fewer."""
    size, message = min(len(vector), len(onto)), onto.copy()
    message[:size] = vector[:size]
    return message
