"""The exchanges of one rank, in their order: its own ones, and those that it serves while it waits for the others.

Theory of operation
-------------------
A ``Part`` is something that a loop shares: a model, the parameters of an optimiser, some vectors. Its key is a hash of
the names and shapes of its tensors, so only equal lists ever meet. The first lists of all ranks are compared before the
first exchange, and a difference is an error on all of them. Later a rank knows of its neighbours only, and must not let
one of them end its run: it goes on without a neighbour whose list differs, and raises an error where most do.

A rank whose loop has ended *settles*: it serves the exchanges of the others until all have ended. It settles too before
it exchanges anything that it could not serve, while others may still be at the steps of an optimiser.
"""

from __future__ import annotations

import zlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from functools import lru_cache
from typing import Any, cast

import numpy as np

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import Algorithm
from dmtl.peer._exchange.backend import Opened, Turns, Wire
from dmtl.peer._exchange.channels import Lane
from dmtl.peer._exchange.handshake import MOST_KEYS, PAUSE, Edges, Greeter, Greeting
from dmtl.peer._exchange.records import Heard
from dmtl.peer._tensors.arrays import Signature
from dmtl.peer.pieces import Loop, Subject
from dmtl.runtime.observers import warn

__all__ = ["Meetings", "Part", "key_of"]

STAYS, STAYS_AT_LEAST = 100, 10_000
"""A rank serves so many times its own exchanges, and at least so many: a Byzantine rank may never end."""


@lru_cache(maxsize=64)
def key_of(*facts: Any) -> int:
    """Return a number above 0 that ranks with other facts are unlikely to have."""
    return zlib.crc32(repr(facts).encode()) or 1


class Part(ABC):
    """Something that a loop shares."""

    key = 0
    """of its list; 0: it cannot be exchanged now"""
    signature: Signature = ()
    subject: Subject
    dtype: np.dtype[Any]
    weight = 0.0
    standing = False
    """whether the rank serves it at any time, and not only while it settles"""
    counts = True
    """whether its exchange is one of ``Peer.averages``"""
    essential = False
    """whether the loop cannot go on if most neighbours have ended without it"""

    def refresh(self) -> None:  # noqa: B027  # most lists are known when the loop last used them
        """Look at the list again, before the rank settles."""

    @abstractmethod
    def exchange(self, edges: Edges | None) -> Lane | None:
        """Do the exchange that the loop has asked for; return its lane. ``edges`` None: ranks do not greet."""

    def serve(self, edges: Edges) -> Lane | None:
        """Do an exchange that a neighbour has asked for."""
        return self.exchange(edges)


class Meetings:
    """One rank's side of all exchanges."""

    def __init__(self, turns: Turns, loop: Loop, weight_limit: float | None) -> None:
        self.turns, self.loop, self._limit = turns, loop, weight_limit
        self.parts: list[Part] = []
        """those that it serves"""
        self.averages = 0
        self.heard: Heard | None = None
        self.opened: Opened | None = None
        self.on_open: Callable[[], None] = lambda: None
        self.left = False
        self.lanes: dict[int, Lane] = {}
        self.saved: dict[int, Mapping[str, Any]] = {}
        """key -> the state of a lane that has not been used since it was loaded"""
        self._greeter: Greeter | None = None
        self._under_way: Future[None] | None = None
        self._noted = self._own = self._resumed = self._behind = 0
        self._warned: set[int] = set()
        self._last, self._ahead = 0, False

    @property
    def greets(self) -> bool:
        """Whether ranks take turns together; known once the network is open."""
        return self._greeter is not None

    @property
    def lost(self) -> frozenset[int]:
        """The neighbours whose edges were given up."""
        return frozenset(self.opened.wire.lost if self.opened else ())

    def lane(self, part: Part, vectors: int = 1, narrow: str = "", algorithm: Algorithm[Any] | None = None) -> Lane:
        """Return the lane of a part's present list."""
        if part.key not in self.lanes:
            assert self.opened is not None
            if self.lanes and not self.greets:
                raise CompatibilityError("with transport='async' a loop exchanges one list of tensors. Use 'sync'.")
            self.loop.subject = part.subject
            lane = Lane(self.opened, self.loop, vectors, part.dtype, narrow, algorithm, self._limit)
            saved = self.saved.pop(part.key, {"round": 0})
            lane.load_state_dict({**saved, "round": saved["round"] + self._behind * (not self.lanes)})
            self.lanes[part.key] = lane
        return self.lanes[part.key]

    def forget(self, key: int) -> None:
        """Free the lane of a list that has changed."""
        if self.greets and all(part.key != key for part in self.parts):
            self.lanes.pop(key, None)

    def open(self, part: Part) -> None:
        """Connect, unless that has been done, for a first exchange of this part; all ranks call it."""
        if self.left:
            raise ConfigError(f"rank {self.turns.rank} has left the network. Average inside the with block.")
        if self.opened or self.turns.size == 1:
            return
        self.on_open()
        # The plan calls the task once. Zeros that nobody reads take no memory, and a copy of the model would.
        dim = part.subject.dim
        self.loop.subject = Subject(dim, lambda: np.zeros(dim, part.dtype), rows=part.subject.rows)
        self.opened = opened = self.turns.open(part.dtype.name, lambda: self._compare(part))
        view = opened.node.view
        if not opened.job.config.asynchronous:
            self._greeter = Greeter(cast(Wire, opened.wire), view.sources, view.targets, opened.hops)
        self._noted = self._resumed = self.averages

    def meet(self, part: Part, ahead: bool = False) -> None:
        """Exchange a part; ``ahead``: return while its messages travel, until ``wait``."""
        self.open(part)
        self.wait()
        if not part.standing and not ahead and any(other.standing for other in self.parts):
            self.settle()
        self._own += 1
        if self.opened and self.opened.job.changing and part.counts:
            if part.key in self.lanes and part.key != self._last:
                raise CompatibilityError(
                    "on a graph that changes a loop exchanges one list of tensors, and this one has several in turn. "
                    "Put them into one dictionary or one optimiser, or use a fixed graph."
                )
            self._last = part.key
        if ahead:
            self._ahead = True
            self._under_way = self.turns.ahead(lambda: self._play(lambda: self._turn(part, alone=True)))
        else:
            self._play(lambda: self._turn(part))
            self._note()

    def wait(self) -> None:
        """Wait for the exchange that is under way, if there is one."""
        under_way, self._under_way = self._under_way, None
        if under_way:
            under_way.result()
        if self._ahead:
            self._ahead = False
            self._note()

    def settle(self, ends: bool = False) -> None:
        """Serve the exchanges of the other ranks until all of them settle; if this one ``ends``, until all end."""
        self.wait()
        self._note(ends)
        if not self._greeter:
            return
        for part in self.parts:
            part.refresh()
        going = [True]

        def turn() -> None:
            going[0] = bool(self._turn(None, pauses=not ends) - {0 if ends else PAUSE})

        for _ in range(most := max(STAYS * self._own, STAYS_AT_LEAST)):
            self._play(turn)
            self._note(ends)
            if not going[0]:
                return
        warn([f"rank {self.turns.rank} has served {most:,} exchanges of other ranks, and waits for them no longer."])

    def _play(self, work: Callable[[], Any]) -> None:
        with np.errstate(over="ignore", invalid="ignore"):  # malicious messages may hold anything
            self._greeter.wire.play(work) if self._greeter else work()

    def _turn(self, part: Part | None, alone: bool = False, pauses: bool = False) -> set[int]:
        """Take one turn for a part, or as a rank that waits; return the keys that ranks are known to have wanted."""
        greeter = self._greeter
        if greeter is None:
            assert part is not None
            self._done(part, part.exchange(None))
            return {part.key}
        others = () if alone else self.parts[-(MOST_KEYS - 2) :]
        served = {one.key: one for one in others if one.key and (one.standing or part is None)}
        if part:
            served[part.key] = part
        own = Greeting(part.key if part else 0, tuple(served), part.weight if part else self._weight(served))
        if part and len(served) == 1:
            edges = Edges(greeter, own)
            self._done(part, part.exchange(edges))
            self._check(part, edges)
            return {part.key}
        heard = greeter.greet(own)
        carried, wanted = greeter.carried(own, heard, pauses)
        for key in sorted({*carried, own.key} - {0}):
            edges = Edges(greeter, own).take(heard, carried.get(key, ()))
            if part and key == part.key:
                self._check(part, edges)
            self._done(served[key], served[key].exchange(edges) if key == own.key else served[key].serve(edges))
        return wanted

    @staticmethod
    def _weight(served: Mapping[int, Part]) -> float:
        return max((part.weight for part in served.values()), default=0.0)

    def _done(self, part: Part, lane: Lane | None) -> None:
        if part.counts:
            self.averages += 1
            self.heard = lane.heard if lane else None

    def _note(self, always: bool = False) -> None:
        """Tell the files of the last exchange, if the loop has logged something before it."""
        if (always or self.loop.has_news) and self.opened and self.heard and self._noted < self.averages:
            self._noted = self.averages
            self.turns.note(self.heard.state(self.opened.node.view, self.averages - self._resumed))

    def _check(self, part: Part, edges: Edges) -> None:
        """Warn of neighbours that have another list; raise ConfigError where most have."""
        if len(edges.ranks) == len(edges.heard):
            return
        apart = [rank for rank in edges.heard if rank not in edges.ranks]
        against = [rank for rank in apart if edges.heard[rank].key or part.essential]
        rank, own = self.turns.rank, f"{len(part.signature)} tensors with {part.subject.dim} numbers"
        way_out = "Add, unfreeze and average the same layers on all ranks, at the same point of the loop."
        if 2 * len(against) > len(edges.heard):
            raise ConfigError(
                f"rank {rank} shares {own} after {self.averages} averages, and rank {against[0]} something else. "
                f"{way_out}"
            )
        new = sorted(set(apart) - self._warned)
        self._warned.update(new)
        warn(f"rank {rank} averages its {own} without rank {other}, which has no such list. {way_out}" for other in new)

    def _compare(self, part: Part) -> None:
        """Raise ConfigError unless all ranks have the list of rank 0; all ranks call it."""
        found = self.turns.common([part.key, self.averages])
        self._behind = max(averages for _, averages in found) - self.averages
        if len({averages for _, averages in found}) > 1:  # the copies on both ends of an edge would differ
            self.saved = {
                key: {name: value for name, value in saved.items() if not name.startswith("channel")}
                for key, saved in self.saved.items()
            }
        other = next((rank for rank, (key, _) in enumerate(found) if key != found[0][0]), 0)
        if not other:
            return
        own, theirs = [key_of(entry) for entry in part.signature], set[int]()
        longest = max(length for (length,) in self.turns.common([len(own)]))
        other = other if found[self.turns.rank][0] == found[0][0] else 0
        for first in range(0, longest, 256):
            theirs.update(self.turns.common(own[first : first + 256])[other])
        entry = next((entry for entry, key in zip(part.signature, own, strict=True) if key not in theirs), None)
        what = "other tensors, another precision or another method"
        what = f"no tensor {entry[0] and f'{entry[0]!r} '}of shape {entry[1]}" if entry else what
        raise ConfigError(
            f"rank {other} shares {what}, unlike rank {self.turns.rank}. Give all ranks the same names and shapes, or "
            f"name the layers that differ in private=."
        )
