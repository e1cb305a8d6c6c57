"""Helpers for attacks that return a target's own message, shifted in proportion to the honest messages' spread.

A target is a rank to which the attacker sends. The outbox (k_out, f, d) holds the attacker's honest message to each.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, partial
from typing import NamedTuple

import numpy as np

from dmtl.attacks.common.received import copy_honest_messages, list_honest_targets
from dmtl.core.types import Block, Inbox, Mat, Vec, View
from dmtl.stats.linear.numerics import compute_median


class Victim(NamedTuple):
    """An honest target whose message the attacker has received."""

    row: int
    """The target's row in the attacker's outbox."""
    message: Mat
    """(f, d) The target's message, which has f vectors."""
    blocks: tuple[Block, Block, Block]
    """The honest messages before the target's, those after it, and the attacker's own one to this target."""
    get_spreads: Callable[[], Block]
    """A function that returns the ``spread`` of all the attacker's victims."""
    position: int
    """The target's index among them."""

    @property
    def others(self) -> Block:
        """The other honest messages (h, f, d). The last is the attacker's own honest one to this target, so h >= 1."""
        return np.concatenate(self.blocks)

    @property
    def spread(self) -> Mat:
        """The median distance (f, 1) of the other honest messages from the target's, for each vector."""
        spread: Mat = self.get_spreads()[self.position]
        return spread


def measure_spread(others: Block, message: Mat) -> Mat:
    """Return the median distance (f, 1) of the ``others`` (h, f, d) from a ``message`` (f, d), for each vector."""
    spread: Mat = np.median(np.linalg.norm(others - message, axis=2, keepdims=True), axis=0)
    return spread


def _measure_spreads(outbox: Block, messages: Block, targets: list[tuple[int, int]]) -> Block:
    """Return the spreads (t, f, 1) of the ``targets``, a result of ``list_honest_targets``, among the ``messages``."""
    rows, indices = (np.array(column, like=messages) for column in zip(*targets, strict=True))
    vectors = (messages - messages[0]).swapaxes(0, 1)  # Around an honest message, the squares hardly cancel.
    products = vectors @ vectors.mT.copy()
    norms = np.vecdot(vectors, vectors)
    squares = (norms[:, :, None] + norms[:, None] - 2 * products).swapaxes(0, 1)[indices]
    own_differences = outbox[rows] - messages[indices]
    is_target = indices[:, None, None] == np.arange(len(messages))
    squares = np.where(is_target, np.vecdot(own_differences, own_differences)[..., None], np.maximum(squares, 0))
    return compute_median(np.sqrt(squares).swapaxes(0, 2)).mT[..., None]


def iterate_victims(outbox: Block, inbox: Inbox, view: View) -> Iterator[Victim]:
    """Yield the honest targets whose message was received, or nothing if messages are empty."""
    messages = copy_honest_messages(inbox, view)
    targets = list_honest_targets(inbox, view) if outbox.size else []
    get_spreads = cache(partial(_measure_spreads, outbox, messages, targets))
    for position, (row, index) in enumerate(targets):
        blocks = messages[:index], messages[index + 1 :], outbox[row][None]
        yield Victim(row, messages[index], blocks, get_spreads, position)


def overlay_vector(vector: Vec, template: Vec) -> Vec:
    """Return a copy of ``template`` whose leading entries are replaced by ``vector``, cut off if it is longer.

    This is needed because a vector of a message may be longer or shorter than a model.
    """
    size, message = min(len(vector), len(template)), template.copy()
    message[:size] = vector[:size]
    return message
