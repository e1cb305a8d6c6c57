"""The places of missing messages, which a rank fills with its own vector so that its screen does not become weaker.

A rank cannot tell why a message is missing. If it came from an honest neighbour, the attackers have a larger share of
the remaining ones: the median of a rank's own vector and one malicious message is their mean. The own vector is
certainly honest, so a screen that gets it in place of a missing message keeps the bound that it has on perfect links.

Each copy also holds the rank back. So only as many places are filled as the screen needs to withstand as many attackers
as it does with all neighbours. A screen that bounds any number of them needs none. An invalid message counts as a
missing one, because an attacker that lost by sending it would stay silent instead.

On a time-varying graph the neighbours of a round are those whose links were drawn. No attacker can influence the draw,
so the other links carry no missing messages. There are two exceptions. A screen with a budget always has the places
that its budget needs. And a method that screens stored messages of undrawn links has a place for every link.
"""

from __future__ import annotations

import numpy as np

from dmtl.core._batched.ragged import Layout
from dmtl.core.arrays import Mask, Vec, distinct
from dmtl.core.screen import Screen

__all__ = ["Vacancies"]


class Vacancies:
    """Chooses the places that are filled for one screen. They are the first ones without a valid message.

    With ``follows_draws``, a link whose mixing weight is 0 was not drawn in this round.
    """

    __slots__ = ("_copies", "_follows_draws", "_least", "_screen")

    def __init__(self, screen: Screen, follows_draws: bool = False) -> None:
        self._screen = screen
        self._follows_draws = follows_draws
        self._least = screen.least_neighbours() if isinstance(screen, Screen) else 0
        self._copies: dict[tuple[int, int], int] = {}

    def count_places(self, drawn: int, links: int) -> int:
        """Count the places of a rank in a round in which so many of its links were drawn."""
        return min(max(drawn, self._least), links)

    def count_copies(self, neighbours: int, received: int) -> int:
        """Count the copies of the own vector that the screen needs beside the ``received`` messages."""
        key = neighbours, received
        if key not in self._copies:
            # A screen without the base class states nothing, so all its places are filled.
            sizes = range(received, neighbours) if isinstance(self._screen, Screen) else ()
            sufficient = (rows for rows in sizes if self._screen._holds_with(rows, neighbours, received))
            self._copies[key] = next(sufficient, neighbours) - received if received else 0
        return self._copies[key]

    def choose(self, valid: Mask, weights: Vec) -> Mask | None:
        """Return the places (k,) that one rank fills, or None if it fills none. ``weights`` are those of the round."""
        places = len(valid)
        if self._follows_draws:
            is_drawn = weights[1:] != 0
            if not (valid & ~is_drawn).any():
                places = self.count_places(int(np.count_nonzero(is_drawn)), places)
        copies = self.count_copies(places, int(np.count_nonzero(valid)))
        if not copies:
            return None
        is_vacant = ~valid
        is_filled: Mask = is_vacant & (is_vacant.cumsum() <= copies)
        return is_filled

    def choose_in_batch(self, valid: Mask, weights: Vec, links: Layout) -> Mask | None:
        """Return the same for a batch of ranks, whose links follow each other in ``valid``."""
        vacant = np.flatnonzero(~valid)
        if not len(vacant):
            return None
        owners = links.owners[vacant]
        missing = np.bincount(owners, minlength=len(links.lengths))
        places = links.lengths
        if self._follows_draws:
            is_drawn = links.flatten(weights[1:]) != 0
            drawn = np.bincount(links.owners[is_drawn], minlength=len(places))
            has_stored = np.bincount(links.owners[valid & ~is_drawn], minlength=len(places)) > 0
            places = np.where(has_stored, places, np.minimum(np.maximum(drawn, self._least), places))
        # Few ranks differ in their numbers of neighbours and of messages, so the screen is asked once for each pair.
        base = int(links.lengths.max()) + 1
        pairs = places * base + links.lengths - missing
        distinct_pairs = distinct(pairs)
        copies = np.array([self.count_copies(*divmod(pair, base)) for pair in distinct_pairs.tolist()])
        if not copies.any():
            return None
        ends = missing.cumsum() - missing + copies[distinct_pairs.searchsorted(pairs)]
        is_filled = np.zeros(len(valid), bool)
        is_filled[vacant] = np.arange(len(vacant)) < ends[owners]
        return is_filled
