"""The TCP edges of one rank: what it sends and receives on them in a round, and what bounds the wait.

Theory of operation
-------------------
A rank in an MPI job has such edges to neighbours that came (back) from outside of it, beside its MPI edges; a rank
outside of any job has no others. ``send`` hands this round's messages to the sockets, ``receive`` waits for those of
the neighbours and copies them into the mailbox. ``admit`` makes missing edges, between two rounds.
A rank outside of any job also answers callers while it waits, for it may be waiting for a rank that waits for them.

Patience and heartbeats are those of ``mpi.requests``: a neighbour is given up after ``patience`` seconds without any
sign, or some multiple of that with heartbeats only. ``idle`` is called during a wait, so that the MPI neighbours of
this rank get heartbeats too. A rank that catches up after a partition sends heartbeats to those that are ahead.
"""

from __future__ import annotations

import logging
import select
from collections.abc import Callable, Container, Iterable
from time import sleep

import numpy as np

from dmtl._inputs.kinds import Kind, mark
from dmtl.core.mailbox import Mailbox
from dmtl.core.types import LostEdge, View
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links._connector import Connector
from dmtl.runtime.links.failures import OnLoss, describe_silence, log_stall
from dmtl.runtime.links.link import Link

__all__ = ["LEFT", "Edges"]

LEFT = mark(Kind.LEFT, "has left")
"""why a neighbour is lost that has ended or stopped in an orderly way"""

PATIENCE_WITH_HEARTBEATS = 8
"""Longest wait for a neighbour that sends heartbeats, in multiples of the patience, for a chain of length 0."""
_PAUSE = 0.02
"""Seconds between two looks at clock and signals during a wait."""
_SHORT_PAUSE = 1e-3
"""Seconds between two looks for the answer to a call."""


class Edges:
    """Links to neighbours outside of this rank's MPI job."""

    def __init__(
        self,
        view: View,
        mailbox: Mailbox,
        connector: Connector,
        patience: float,
        on_loss: OnLoss | None = None,
        on_return: Callable[[int, int], None] | None = None,
        idle: Callable[[int], None] | None = None,
        calls: bool = False,
    ) -> None:
        """``on_return`` is called with a neighbour that is taken in and its first round.

        ``idle`` is called every 0.02 s during a wait, with the number of waiting ranks behind this one. ``calls``:
        this rank has no other edges, and calls the neighbours that it has lost.
        """
        self.first: dict[int, int] = {}
        """neighbour -> the first round of its link"""
        self.links: dict[int, Link] = {}
        self.lost: dict[int, LostEdge] = {}
        """neighbours whose link was given up"""
        self._view = view
        self._mailbox = mailbox
        self._connector = connector
        self._neighbours = {*view.sources, *view.targets}
        self._calls = calls
        self._per_edge = False
        """whether the mailbox has a message for each target"""
        self._next_heartbeat = 0.0
        self._latest_first = 0
        self._warned: set[int] = set()
        """neighbours that were reported to run an earlier release"""
        self._patience = patience
        self.stall_warning = 0.0
        """seconds after which a wait is logged, once; 0: never"""
        self._on_loss = on_loss
        self._on_return = on_return
        self._idle = idle
        self._rows = {source: row for row, source in enumerate(view.sources)}
        self._target_index = {target: index for index, target in enumerate(view.targets)}

    def add(self, rank: int, link: Link, first: int) -> None:
        """Use a link from round ``first`` on."""
        self.links[rank] = link
        self.first[rank] = first
        self._latest_first = max(self._latest_first, first)
        self.lost.pop(rank, None)

    def admit(self, absent: Iterable[int], round: int, per_edge: bool) -> None:
        """Make the edges to those ``absent`` neighbours that can be reached, from ``round`` on at the earliest.

        It waits only for the answer of a neighbour that a call has just reached.
        """
        self._per_edge = per_edge
        missing = {rank for rank in absent if rank not in self.links}
        if missing and self._calls:
            self._connector.call_again(missing, round)
        self._collect(missing, round)
        while self._connector.asking:
            self.progress()
            self._heartbeat_if_due(0)
            if self._idle:
                self._idle(0)
            sleep(_SHORT_PAUSE)
            self._collect(missing - self.links.keys(), round)
        if round < self._latest_first:
            self._heartbeat_if_due(0)

    def send(self, targets: Iterable[int], round: int, per_edge: bool) -> None:
        """Send the mailbox's messages to those of ``targets`` that have a link."""
        self._per_edge = per_edge
        for rank in targets:
            if rank in self.links and round >= self.first[rank]:
                self.links[rank].send(self._message(rank))

    def receive(self, sources: Iterable[int], round: int, late: Container[int] = ()) -> None:
        """Wait for the messages of those of ``sources`` that have a link, and copy them into the mailbox.

        Of the ranks in ``late`` it takes the message of the round before.
        """
        waiting = {rank for rank in sources if rank in self.links and round >= self.first[rank] + (rank in late)}
        began = read_waiting_clock()
        stall = self.stall_warning
        while True:
            for rank in list(waiting):
                link = self.links[rank]
                message = link.receive()
                if message is not None:
                    row = self._mailbox.received[self._rows[rank]]
                    row[...] = np.frombuffer(message, row.dtype).reshape(row.shape)
                    waiting.discard(rank)
            now = read_waiting_clock()
            for rank, link in list(self.links.items()):
                if rank not in self._rows:
                    link.receive()  # It sends no messages, but heartbeats and its end.
                # A neighbour that has answered is not looked at: if it fails now, it is silent from the next round on.
                watched = rank in waiting or not link.flushed or (rank not in self._rows and link.failure)
                if watched and (why := self._fault(link, began, now, rank in waiting)):
                    self._give_up(rank, round, why)
                    waiting.discard(rank)
            unsent = [link for link in self.links.values() if not link.flushed]
            if not (waiting or unsent):
                return
            chain = 1 + max((self.links[rank].chain for rank in waiting), default=-1)
            if now - began > self._patience / 4:
                self._heartbeat_if_due(chain)
            if self._calls and len(self.links) < len(self._neighbours):
                self._collect(self._neighbours - self.links.keys(), round + 1)
            if 0 < stall < now - began:
                stall = 0.0
                log_stall(self._view.rank, now - began, sorted(waiting), round)
            if self._idle:
                self._idle(chain)
            _wait_for([self.links[rank] for rank in waiting], unsent)

    def progress(self) -> None:
        """Pass on what the sockets would not take at once; for other waits of this rank."""
        for link in self.links.values():
            link.progress()

    def heartbeat(self, chain: int) -> None:
        """Tell all linked neighbours that this rank waits."""
        for link in self.links.values():
            link.heartbeat(chain)

    def leave(self) -> None:
        """Send what is left, wait until the neighbours have finished too, and close all links."""
        self._connector.close()  # This comes first, or a caller would wait for an answer.
        for link in self.links.values():
            link.finish()
        began = read_waiting_clock()
        while open := [link for link in self.links.values() if not (link.failure or (link.finished and link.flushed))]:
            if self._patience and read_waiting_clock() - began > PATIENCE_WITH_HEARTBEATS * self._patience:
                break
            _wait_for(open, [link for link in open if not link.flushed])
            for link in open:
                link.receive()
        for link in self.links.values():
            link.close()

    def _collect(self, missing: set[int], round: int) -> None:
        """Use the new connections to ``missing`` neighbours."""
        for rank, connection, first, returns in self._connector.collect(missing, round):
            link = Link(connection, self._mailbox.sent.nbytes)
            if returns:
                link.send(self._message(rank))
            self.add(rank, link, first)
            if self._on_return:
                self._on_return(rank, first)
        for rank, error in self._connector.arrivals.outdated.copy().items():
            if rank not in self._warned:
                self._warned.add(rank)
                logging.getLogger("dmtl").warning("dmtl: %s", error)

    def _heartbeat_if_due(self, chain: int) -> None:
        if self._patience and (now := read_waiting_clock()) > self._next_heartbeat:
            self._next_heartbeat = now + self._patience / 4
            self.heartbeat(chain)

    def _message(self, rank: int) -> bytes:
        is_own = self._per_edge and rank in self._target_index
        message: bytes = (self._mailbox.edges[self._target_index[rank]] if is_own else self._mailbox.sent).tobytes()
        return message

    def _fault(self, link: Link, began: float, now: float, awaited: bool) -> str:
        """Return why a link is given up, empty if it is not; ``awaited``: its message of this round is missing."""
        if link.finished and not awaited and link.failure:
            return ""  # It has had all that it needed.
        if link.failure or (link.finished and awaited):
            return link.failure or LEFT
        quiet = now - max(began, link.last_sign)
        longest = (PATIENCE_WITH_HEARTBEATS + link.chain) * self._patience
        late = self._patience and (quiet > self._patience or now - began > longest)
        return describe_silence(now - began) if late else ""

    def _give_up(self, rank: int, round: int, why: str) -> None:
        self.links.pop(rank).drop()
        self.lost[rank] = LostEdge(round, why)
        if self._on_loss:
            self._on_loss(rank, self.lost[rank])


def _wait_for(readable: list[Link], writable: list[Link]) -> None:
    """Wait until one of the links can go on, for a short while at most."""
    sockets = select.poll()  # ``select.select`` refuses descriptors above 1023
    events = dict.fromkeys(readable, select.POLLIN)
    for link in writable:
        events[link] = events.get(link, 0) | select.POLLOUT
    for link, event in events.items():
        sockets.register(link, event)
    sockets.poll(_PAUSE * 1000)
