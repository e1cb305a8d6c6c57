"""One common start for ranks that have drawn different ones, without a master.

Theory of operation
-------------------
The start with the smallest hash wins. Neighbours tell each other the hash of what they have, and one that has a smaller
hash than its neighbour sends its tensors; after as many rounds as the longest path has edges all have the same. Equal
starts cost those few bytes and nothing else. What arrives is taken only if it has the hash that was announced and about
the norm of the own start. A Byzantine rank can still offer a start of its choice within these bounds: ranks that must
exclude that load one file, or seed alike, and give ``start="own"``.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import numpy as np

from dmtl.core.types import Vec
from dmtl.peer.arrays import Model
from dmtl.peer.greetings import Edges
from dmtl.peer.lanes import cuts
from dmtl.peer.meetings import Part, key_of
from dmtl.peer.pieces import Subject
from dmtl.peer.turns import Wire

__all__ = ["Start"]

_NONE = bytes([255] * 16)
"""in place of the hash of a rank that keeps its start"""
_FACTOR, _FEW = 4.0, 64
"""by which the norm of another start may exceed the own one, where that has at least so many numbers"""


class Start(Part):
    """The agreement on the values of some tensors."""

    counts, essential = False, True

    def __init__(self, model: Model, subject: Subject, moves: bool, tag: str = "") -> None:
        """``moves``: whether this rank takes part; it compares its list in any case."""
        self._model, self._moves, self.subject = model, moves, subject
        self.signature, self.dtype = model.signature, model.dtype
        self.key = key_of("start", tag, model.signature, model.dtype.char, model.narrow)
        self.changed = False
        """whether the rank has taken another start"""

    def exchange(self, edges: Edges | None) -> None:
        """Take the start with the smallest hash."""
        if edges is None:
            return
        edges.open()
        wire, model, ranks = edges.greeter.wire, self._model, edges.ranks
        own = _hashed(self._pieces()) if self._moves else _NONE
        for _ in range(edges.greeter.hops):
            rooms = {rank: np.empty(len(own), np.uint8) for rank in ranks}
            wire.post(ranks, np.frombuffer(own, np.uint8))
            said = {rank: rooms[rank].tobytes() for rank, size in wire.collect(rooms).items() if size == len(own)}
            offers = {rank: offer for rank, offer in sorted(said.items()) if _NONE not in (own, offer) and offer != own}
            # A rank asks one neighbour, or it would need room for the tensors of all.
            best = min((rank for rank in offers if offers[rank] < own), key=offers.__getitem__, default=None)
            for rank in ranks:
                wire.post([rank], np.array([rank == best], np.uint8))
            rooms = {rank: np.zeros(1, np.uint8) for rank in ranks}
            asking = [rank for rank in sorted(wire.collect(rooms)) if rooms[rank][0]]
            found = self._swapped(wire, asking, best) if asking or best is not None else None
            if found is not None and best is not None:
                if _hashed([found]) == offers[best] and self._plausible(found):
                    own, self.changed = offers[best], True
                    model.write(found)
                else:
                    wire.give_up(best, "offers a start that is not what it announced, or far larger than this rank's")

    def _pieces(self) -> Iterable[Vec]:
        return (self._model.read(np.empty(length, self.dtype), first) for first, length in cuts(self._model.size))

    def _swapped(self, wire: Wire, asking: list[int], best: int | None) -> Vec | None:
        """Send the tensors to those that ask, and return those of the ``best`` neighbour."""
        found = np.zeros(0 if best is None else self._model.size, self.dtype)
        for (first, length), piece in zip(cuts(self._model.size), self._pieces(), strict=True):
            wire.post(asking, piece if self._moves else piece[:0])
            wire.collect({} if best is None else {best: found[first : first + length]})
        return None if best is None else found

    def _plausible(self, found: Vec) -> bool:
        norm, own = float(np.linalg.norm(found)), self._model.norm()
        return bool(np.isfinite(norm)) and (len(found) < _FEW or not own or norm <= _FACTOR * own)


def _hashed(pieces: Iterable[Vec]) -> bytes:
    found = hashlib.sha256()
    for piece in pieces:
        found.update(piece.data)
    return found.digest()[: len(_NONE)]
