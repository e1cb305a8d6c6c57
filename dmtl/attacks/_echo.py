"""Helpers for attacks that return a target's own message, shifted in proportion to the honest messages' spread.

A target is a rank to which the attacker sends. The outbox (k_out, f, d) holds the attacker's honest message to each.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from dmtl.attacks._received import copy_honest_messages, list_honest_targets
from dmtl.core.types import Block, Inbox, Mat, Vec, View

__all__ = ["Victim", "iterate_victims", "overlay_vector"]


class Victim(NamedTuple):
    """An honest target whose message the attacker has received."""

    row: int
    """The target's row in the attacker's outbox."""
    message: Mat
    """(f, d) The target's message, which has f vectors."""
    others: Block
    """(h, f, d) The other honest messages. The last is the attacker's own honest one to this target, so h >= 1."""

    @property
    def spread(self) -> Mat:
        """The median distance (f, 1) of the other honest messages from the target's, for each vector."""
        distances: Mat = np.median(np.linalg.norm(self.others - self.message, axis=2, keepdims=True), axis=0)
        return distances


def iterate_victims(outbox: Block, inbox: Inbox, view: View) -> Iterator[Victim]:
    """Yield the honest targets whose message was received, or nothing if messages are empty."""
    messages = copy_honest_messages(inbox, view)
    for row, index in list_honest_targets(inbox, view) if outbox.size else ():
        yield Victim(row, messages[index], np.concatenate([messages[:index], messages[index + 1 :], outbox[row][None]]))


def overlay_vector(vector: Vec, template: Vec) -> Vec:
    """Return a copy of ``template`` whose leading entries are replaced by ``vector``, cut off if it is longer.

    This is needed because a vector of a message may be longer or shorter than a model.
    """
    size, message = min(len(vector), len(template)), template.copy()
    message[:size] = vector[:size]
    return message
