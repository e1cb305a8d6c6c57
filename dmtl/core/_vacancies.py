"""The slots of missing messages, which a rank fills with its own vector so that its screen does not become weaker.

A slot is the row that one neighbour has in the screen's input. A rank cannot tell why a message is missing. If it came
from an honest neighbour, the attackers have a larger share of the remaining ones: the median of a rank's own vector and
one malicious message is their mean. The own vector is certainly honest, so a screen that gets it in place of a missing
message keeps the bound that it has on perfect links.

Each copy also holds the rank back. So only as many slots are filled as the screen needs to withstand as many attackers
as it does with all neighbours. A screen that bounds any number of attackers needs no copies. An invalid message counts
as a missing one, because an attacker would stay silent if sending it were a disadvantage.

On a time-varying graph the neighbours of a round are those whose links were drawn. No attacker can influence the draw,
so the other links carry no missing messages. There are two exceptions. A screen with a budget always has the slots
that its budget needs. And a method that screens stored messages of undrawn links has a slot for every link.
"""

from __future__ import annotations

import numpy as np

from dmtl.core._batched.ragged import Layout
from dmtl.core.arrays import Mask, Vec, find_unique
from dmtl.core.screen import Screen

__all__ = ["Vacancies"]


class Vacancies:
    """The choice of slots to fill for one screen. They are the first slots without a valid message.

    With ``follows_draws``, a link whose mixing weight is 0 was not drawn in this round.
    """

    __slots__ = ("_copies", "_follows_draws", "_least", "_screen")

    def __init__(self, screen: Screen, follows_draws: bool = False) -> None:
        self._screen = screen
        self._follows_draws = follows_draws
        self._least = screen.least_neighbours() if isinstance(screen, Screen) else 0
        self._copies: dict[tuple[int, int], int] = {}

    def count_slots(self, active_links: int, links: int) -> int:
        """Return the number of slots of a rank in a round in which ``active_links`` of its ``links`` were drawn.

        That is ``active_links``, raised to the screen's least number of neighbours, but at most ``links``.
        """
        return min(max(active_links, self._least), links)

    def count_copies(self, neighbours: int, message_count: int) -> int:
        """Count the copies of the rank's own vector that the screen needs beside ``message_count`` valid messages.

        Without any valid message the count is 0.
        """
        key = neighbours, message_count
        if key not in self._copies:
            # A screen without the base class states nothing, so all its slots are filled.
            sizes = range(message_count, neighbours) if isinstance(self._screen, Screen) else ()
            sufficient_sizes = (rows for rows in sizes if self._screen._holds_with(rows, neighbours, message_count))
            self._copies[key] = next(sufficient_sizes, neighbours) - message_count if message_count else 0
        return self._copies[key]

    def choose_slots(self, valid: Mask, weights: Vec) -> Mask | None:
        """Return a mask (k,) of the slots that one rank fills, or None if it fills none.

        ``weights`` are the round's mixing weights.
        """
        slots = len(valid)
        if self._follows_draws:
            is_drawn = weights[1:] != 0
            if not (valid & ~is_drawn).any():
                slots = self.count_slots(int(np.count_nonzero(is_drawn)), slots)
        copies = self.count_copies(slots, int(np.count_nonzero(valid)))
        if not copies:
            return None
        is_vacant = ~valid
        is_filled: Mask = is_vacant & (is_vacant.cumsum() <= copies)
        return is_filled

    def choose_slots_in_batch(self, valid: Mask, weights: Vec, links: Layout) -> Mask | None:
        """Return a mask of the slots that a batch of ranks fills, or None if it fills none.

        The mask and ``valid`` are flat, with the links of one rank after those of the other, as ``links`` lays them
        out.
        """
        vacant_slots = np.flatnonzero(~valid)
        if not len(vacant_slots):
            return None
        owners = links.owners[vacant_slots]
        missing_counts = np.bincount(owners, minlength=len(links.lengths))
        slots = links.lengths
        if self._follows_draws:
            is_drawn = links.flatten(weights[1:]) != 0
            drawn_counts = np.bincount(links.owners[is_drawn], minlength=len(slots))
            has_stored = np.bincount(links.owners[valid & ~is_drawn], minlength=len(slots)) > 0
            slots = np.where(has_stored, slots, np.minimum(np.maximum(drawn_counts, self._least), slots))
        # Few ranks differ in their numbers of neighbours and of messages, so the screen is asked once for each pair.
        base = int(links.lengths.max()) + 1
        pairs = slots * base + links.lengths - missing_counts
        distinct_pairs = find_unique(pairs)
        copies = np.array([self.count_copies(*divmod(pair, base)) for pair in distinct_pairs.tolist()])
        if not copies.any():
            return None
        ends = missing_counts.cumsum() - missing_counts + copies[distinct_pairs.searchsorted(pairs)]
        is_filled = np.zeros(len(valid), bool)
        is_filled[vacant_slots] = np.arange(len(vacant_slots)) < ends[owners]
        return is_filled
