"""Makes the missing edges of a rank, in whichever direction is open: at the start, at a return, after a partition.

Theory of operation
-------------------
Both ends of a missing edge call each other again and again, each in a thread, until one gets through. That thread only
takes the first half of the handshake (``arrivals``), which commits nobody. The second half is taken between two
rounds: the caller names the first round that it has not begun, the other end answers with its own, and the edge is
used from the later one. The caller may not begin its round while it is ``asking``. The end that is ahead then waits
until the other has caught up, so no message is ever used in another round than its own.

If both ends ask at the same time, the call of the higher rank counts: the lower one answers it and drops its own.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from concurrent.futures import Future
from contextlib import suppress
from math import inf
from threading import Thread
from time import monotonic
from typing import NamedTuple

from dmtl.runtime.links.arrivals import RETURNING, Arrivals, EarlierReleaseError, Reached, reach
from dmtl.runtime.links.link import Keyed

__all__ = ["Connection", "Connector"]

MOST_CALLS = 64
"""Neighbours that a rank calls at a time."""
SHORTEST_PAUSE = 0.25
LONGEST_PAUSE = 4.0
"""Seconds between two calls to a neighbour; the pause doubles with each call that fails."""


class Connection(NamedTuple):
    """A connection on which the handshake is complete."""

    neighbour: int
    socket: Keyed
    first: int
    """the round from which on it is used"""
    returns: bool
    """whether the neighbour is a new process, which needs the last message of this rank"""


class Connector:
    """The open port of a rank, and its own calls. No method waits."""

    def __init__(self, arrivals: Arrivals, patience: float, may_begin: Callable[[int], bool] | None = None) -> None:
        """A neighbour must answer within ``patience`` seconds, 0: without limit.

        ``may_begin`` says whether an edge between two running ranks may begin in a round; by default in any.
        """
        self.arrivals = arrivals
        self.failures: dict[int, int] = {}
        """neighbour -> the number of calls that have failed since the last edge"""
        self._patience = patience
        self._may_begin = may_begin or (lambda _: True)
        self._calls: dict[int, Future[Reached | None]] = {}
        self._asked: dict[int, tuple[Reached, float]] = {}
        """neighbour -> the connection on which its answer is due, and by when"""
        self._next_call: dict[int, float] = {}

    @property
    def asking(self) -> bool:
        """Whether a neighbour has been promised a round, and has not answered yet."""
        return bool(self._asked)

    def has_tried(self, neighbour: int) -> bool:
        """Return whether a call to a neighbour has got through or has failed."""
        return neighbour in self.failures or (neighbour in self._calls and self._calls[neighbour].done())

    def refuse_outdated(self) -> None:
        """Raise EarlierReleaseError if a neighbour does not encrypt; for a rank that has not begun its rounds."""
        if outdated := self.arrivals.outdated.copy():  # The threads of the calls add to it.
            raise outdated[min(outdated)]

    def call(self, neighbours: Collection[int]) -> None:
        """Call those of the ``neighbours`` whose turn it is."""
        now = monotonic()
        for neighbour, call in list(self._calls.items()):
            if call.done() and call.result() is None:
                self._fail(neighbour)
        under_way = sum(not call.done() for call in self._calls.values())
        # Those that have waited longest come first, or neighbours that never answer could keep out the others.
        for neighbour in sorted(neighbours, key=lambda neighbour: self._next_call.get(neighbour, 0.0)):
            busy = neighbour in self._calls or neighbour in self._asked
            if not busy and under_way < MOST_CALLS and now >= self._next_call.get(neighbour, 0.0):
                under_way += 1
                self._calls[neighbour] = call = Future()
                Thread(target=self._reach, args=(neighbour, call), daemon=True).start()

    def call_again(self, lost: Collection[int], round: int) -> None:
        """Call the ``lost`` neighbours of a running rank and ask those that are reached, between two rounds."""
        if not self._may_begin(round):
            self.hang_up()
            return
        contacts = self.arrivals.book.contacts
        self.call([rank for rank in lost if rank in contacts and not contacts[rank][0].in_mpi_job])
        self.ask(round)

    def ask(self, round: int) -> None:
        """Offer an edge from ``round`` on to each neighbour that a call has reached."""
        for neighbour, call in list(self._calls.items()):
            if call.done() and (reached := call.result()):
                del self._calls[neighbour]
                self._asked[neighbour] = reached, monotonic() + (self._patience or inf)
                reached.ask(round, self.arrivals.port)

    def collect(self, missing: Collection[int], round: int) -> list[Connection]:
        """Return the new connections to ``missing`` neighbours; ``round`` is the first that this rank has not begun."""
        connections = self._collect_answers(round)
        expected = set(missing) - {one.neighbour for one in connections}
        expected -= {neighbour for neighbour in self._asked if neighbour < self.arrivals.book.rank}
        for arrival in self.arrivals.proven(expected):
            if self._fits(round, arrival.round):
                self._forget(arrival.rank)
                self.arrivals.welcome(arrival, round)
                first = max(round, arrival.round)
                connections.append(Connection(arrival.rank, arrival.connection, first, arrival.round == RETURNING))
            else:
                arrival.connection.close()
        return connections

    def hang_up(self) -> None:
        """End all calls."""
        for neighbour in {*self._calls, *self._asked}:
            self._forget(neighbour)

    def close(self) -> None:
        """End all calls and close the port."""
        self.hang_up()
        self.arrivals.close()

    def _collect_answers(self, round: int) -> list[Connection]:
        connections = []
        for neighbour, (reached, deadline) in list(self._asked.items()):
            with suppress(OSError):
                answer = reached.answer()
                if answer is None and monotonic() < deadline:
                    continue
                if answer is not None and self._fits(round, answer):
                    del self._asked[neighbour]
                    self._forget(neighbour)
                    first = max(round, answer)
                    connections.append(Connection(neighbour, reached.connection, first, answer == RETURNING))
                    continue
            self._fail(neighbour)
        return connections

    def _fits(self, own_round: int, other_round: int) -> bool:
        """Return whether ranks that name these rounds get an edge; both ends find the same."""
        if RETURNING in (own_round, other_round):
            return own_round != other_round  # A returning rank needs one that knows the round.
        return self._may_begin(max(own_round, other_round))

    def _reach(self, neighbour: int, call: Future[Reached | None]) -> None:
        book = self.arrivals.book
        reached = None
        try:
            for contact in book.contacts[neighbour]:
                key = book.keys[neighbour]
                if reached := reach(contact, key, book.rank, neighbour, self.arrivals.identity, self._patience):
                    break
        except EarlierReleaseError as error:
            self.arrivals.outdated[neighbour] = error
        finally:
            call.set_result(reached)

    def _fail(self, neighbour: int) -> None:
        failures = self.failures.get(neighbour, 0)
        self._forget(neighbour)
        self.failures[neighbour] = failures + 1
        self._next_call[neighbour] = monotonic() + min(SHORTEST_PAUSE * 2 ** min(failures, 8), LONGEST_PAUSE)

    def _forget(self, neighbour: int) -> None:
        """End the call to a neighbour, at whichever step it is."""
        self.failures.pop(neighbour, None)
        if neighbour in self._asked:
            self._asked.pop(neighbour)[0].connection.close()
        if neighbour in self._calls:
            self._calls.pop(neighbour).add_done_callback(_close)


def _close(call: Future[Reached | None]) -> None:
    if reached := call.result():
        reached.connection.close()
