"""One common start for ranks that have drawn different ones, without a master.

Theory of operation
-------------------
Neighbours tell each other the hash of their start. A rank that has the start of at least half of its neighbours is
*firm*: it keeps that start whatever is offered, so no minority replaces a pretrained model. Every other rank takes the
best offer nearby and passes it on: a firm start before a lone one, and then the smaller hash. After as many rounds as
the longest path has edges all have the same. Equal starts cost those few bytes and nothing else.

An offer is taken only if it has the hash that was announced, and if each tensor could have been drawn as the own one
was: equal where that is constant, else with about its mean and deviation. Within these bounds a Byzantine rank can
choose the start of ranks that are not firm. Ranks that must exclude this seed alike.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from math import prod, sqrt

import numpy as np

from dmtl.core.types import Vec
from dmtl.peer._exchange.backend import Wire
from dmtl.peer._exchange.channels import cuts
from dmtl.peer._exchange.handshake import Edges
from dmtl.peer._exchange.scheduler import Part, key_of
from dmtl.peer._tensors.arrays import Model
from dmtl.peer.pieces import Subject

__all__ = ["Start"]

_FIRM, _LONE, _KEPT = b"\0", b"\1", b"\2"
"""first byte of an offer; the last for a rank whose model is trained"""
_HASH = 16
_FACTOR, _FEW = 2.0, 32
"""by which the deviation of a tensor may differ from the own one, where it has at least so many numbers"""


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
        self.apart: list[int] = []
        """the neighbours that have another one in the end"""

    def exchange(self, edges: Edges | None) -> None:
        """Take the best start, unless this rank is firm."""
        if edges is None:
            return
        edges.open()
        wire, ranks, refused = edges.greeter.wire, edges.ranks, set[int]()
        own = _LONE + _hashed(self._pieces()) if self._moves else _KEPT + bytes(_HASH)
        offers = _offers(wire, ranks, own)
        firm = self._moves and 2 * sum(offer[1:] == own[1:] for offer in offers.values()) >= max(len(offers), 1)
        own = _FIRM + own[1:] if firm else own
        for _ in range(edges.greeter.hops + 1):  # one more, for a rank that has refused an offer
            offers = _offers(wire, ranks, own)
            own = min([own, *(offer for offer in offers.values() if offer[1:] == own[1:])])
            better = [rank for rank in offers if offers[rank] < own and rank not in refused]
            # A rank asks one neighbour, or it would need room for the tensors of all.
            best = min(better, key=offers.__getitem__, default=None) if self._moves and not firm else None
            for rank in ranks:
                wire.post([rank], np.array([rank == best], np.uint8))
            rooms = {rank: np.zeros(1, np.uint8) for rank in ranks}
            asking = [rank for rank in sorted(wire.collect(rooms)) if rooms[rank][0]]
            found = self._swapped(wire, asking, best) if asking or best is not None else None
            if found is None or best is None:
                continue
            if _hashed([found]) == offers[best][1:] and self._plausible(found):
                own, self.changed = offers[best], True
                self._model.write(found)
            else:
                refused.update(rank for rank in offers if offers[rank] == offers[best])
        others = _offers(wire, ranks, own).items()
        self.apart = [rank for rank, offer in others if self._moves and offer[1:] != own[1:]]

    def warning(self, rank: int) -> list[str]:
        """Return what the user has to know of the starts that still differ."""
        text = f"rank {rank} keeps its start, which is not that of rank {min(self.apart, default=0)}."
        return [f"{text} Seed or load the shared layers alike on all ranks."] * bool(self.apart)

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
        """Return whether each tensor of an offer could have been drawn as this rank's own was."""
        first, largest = 0, max(float(abs(piece).max()) for piece in self._pieces())
        for _, shape in self.signature:
            other = found[first : first + prod(shape)]
            own, first = self._model.read(np.empty_like(other), first), first + len(other)
            if len(own) > 1 and (own == own[0]).all():
                fits = (other == own[0]).all()
            elif len(own) < _FEW:
                fits = (abs(other) <= 2 * _FACTOR * largest).all()
            else:
                deviation = own.std()
                fits = abs(other.mean() - own.mean()) <= deviation * 6 / sqrt(len(own))
                fits &= deviation / _FACTOR <= other.std() <= deviation * _FACTOR
                fits &= abs(other).max() <= 2 * _FACTOR * abs(own).max()
            if not fits:
                return False
        return True


def _offers(wire: Wire, ranks: Sequence[int], own: bytes) -> dict[int, bytes]:
    """Tell the neighbours of the own start, and return what those say whose models are not trained."""
    rooms = {rank: np.empty(len(own), np.uint8) for rank in ranks}
    wire.post(ranks, np.frombuffer(own, np.uint8))
    said = {rank: rooms[rank].tobytes() for rank, size in sorted(wire.collect(rooms).items()) if size == len(own)}
    return {rank: offer for rank, offer in said.items() if offer[:1] < _KEPT}


def _hashed(pieces: Iterable[Vec]) -> bytes:
    found = hashlib.sha256()
    for piece in pieces:
        found.update(piece.data)
    return found.digest()[:_HASH]
