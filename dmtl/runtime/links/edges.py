"""The TCP edges of one rank: sending and receiving the messages of a round, with time-outs.

A rank may wait for a neighbour that itself waits for another, and so on. The ranks further along this chain are said to
be behind it, and their number is the ``chain_length`` in its heartbeats.

Theory of operation
-------------------
A rank in an MPI job has such edges to neighbours that have returned or joined from outside the job, beside its MPI
edges; a rank outside of any job has no others. ``send`` hands this round's messages to the sockets, ``receive`` waits
for those of the neighbours and copies them into the mailbox. ``admit_neighbours`` makes missing edges, between two
rounds. A rank outside of any job also answers callers while it waits, for it may be waiting for a rank that waits for
them.

Time-outs and heartbeats work as in ``mpi.requests``: a neighbour is given up after ``patience`` seconds without any
data from it, or after a multiple of that time if it sends only heartbeats. ``idle`` is called during a wait, so that
the MPI neighbours of this rank get heartbeats too. A rank that catches up after a partition sends heartbeats to the
neighbours that are in a later round.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Container, Iterable
from time import sleep

import numpy as np

from dmtl.core.mailbox import Mailbox
from dmtl.core.types import LostEdge, View
from dmtl.inputs.kinds import Kind, tag_sentence
from dmtl.runtime._frames import trim_message
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.links._connector import Connector
from dmtl.runtime.links.failures import PATIENCE_WITH_HEARTBEATS, OnLoss, describe_silence, log_stall
from dmtl.runtime.links.link import Link

LEFT = tag_sentence(Kind.LEFT, "has left")
"""The reason for the loss of a neighbour that has ended or stopped in an orderly way."""

_PAUSE = 0.02
"""The seconds between two checks of the clock and of signals during a wait."""
_SHORT_PAUSE = 1e-3
"""The seconds between two checks for the answer to a call."""


class Edges:
    """The TCP links of a rank to those neighbours that it does not reach through MPI."""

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
        """``on_return`` is called with each newly admitted neighbour and the first round of its edge.

        ``idle`` is called every 0.02 s during a wait, with the number of waiting ranks behind this one. ``calls`` is
        true if this rank has only TCP edges and itself calls the neighbours that it has lost.
        """
        self.first_rounds: dict[int, int] = {}
        """The first round in which the link to each neighbour is used."""
        self.links: dict[int, Link] = {}
        self.lost: dict[int, LostEdge] = {}
        """The neighbours whose link was given up."""
        self._view = view
        self._mailbox = mailbox
        self._connector = connector
        self._neighbours = {*view.sources, *view.targets}
        self._calls_lost_neighbours = calls
        self._per_edge = False
        """Whether the mailbox has a separate message for each target."""
        self._next_heartbeat = 0.0
        self._latest_first_round = 0
        self._patience = patience
        self.stall_warning = 0.0
        """The seconds after which a wait is logged once, or 0 for never."""
        self.is_framed = False
        """Whether messages begin with their length, so that only the part in use is sent."""
        self._on_loss = on_loss
        self._on_return = on_return
        self._idle = idle
        self._rows = {source: row for row, source in enumerate(view.sources)}
        self._target_index = {target: index for index, target in enumerate(view.targets)}

    def add(self, rank: int, link: Link, first_round: int) -> None:
        """Register the link to a neighbour, which is used from round ``first_round`` on."""
        self.links[rank] = link
        self.first_rounds[rank] = first_round
        self._latest_first_round = max(self._latest_first_round, first_round)
        self.lost.pop(rank, None)

    def admit_neighbours(self, absent_neighbours: Iterable[int], round: int, per_edge: bool) -> None:
        """Establish an edge to each absent neighbour that can be reached, from ``round`` on at the earliest.

        This blocks only for the answer of a neighbour that a call has just reached.
        """
        self._per_edge = per_edge
        missing_neighbours = {rank for rank in absent_neighbours if rank not in self.links}
        if missing_neighbours and self._calls_lost_neighbours:
            self._connector.call_lost_neighbours(missing_neighbours, round)
        self._add_new_links(missing_neighbours, round)
        while self._connector.has_open_offers:
            self.progress()
            self.send_heartbeats_if_due(0)
            if self._idle:
                self._idle(0)
            sleep(_SHORT_PAUSE)
            self._add_new_links(missing_neighbours - self.links.keys(), round)
        if round < self._latest_first_round:
            self.send_heartbeats_if_due(0)

    def send(self, targets: Iterable[int], round: int, per_edge: bool) -> None:
        """Send the mailbox's messages to those of ``targets`` whose link is in use in ``round``.

        ``per_edge`` says whether the mailbox has a separate message for each target.
        """
        self._per_edge = per_edge
        for rank in targets:
            if rank in self.links and round >= self.first_rounds[rank]:
                self.links[rank].send(self._encode_message(rank))

    def receive(self, sources: Iterable[int], round: int, lagging_sources: Container[int] = ()) -> None:
        """Wait for the messages of those of ``sources`` that have a link, and copy them into the mailbox.

        From the ranks in ``lagging_sources``, the message of the previous round is received. The call also waits until
        this rank's own messages have been sent, and gives up a link that fails or times out while it is needed.
        """
        pending_sources = {
            rank
            for rank in sources
            if rank in self.links and round >= self.first_rounds[rank] + (rank in lagging_sources)
        }
        start_time = read_waiting_clock()
        stall_seconds = self.stall_warning
        while True:
            for rank in list(pending_sources):
                link = self.links[rank]
                message = link.receive()
                if message is not None:
                    row = self._mailbox.received[self._rows[rank]]
                    row[...] = np.frombuffer(message, row.dtype).reshape(row.shape)
                    pending_sources.discard(rank)
            now = read_waiting_clock()
            for rank, link in list(self.links.items()):
                if rank not in self._rows:
                    link.receive()  # This neighbour sends only heartbeats and its final frame.
                elif not link.is_flushed:
                    link.progress()
                # A neighbour that has answered is not checked: if it fails now, it is silent from the next round on.
                is_watched = rank in pending_sources or not link.is_flushed or (rank not in self._rows and link.failure)
                if is_watched and (reason := self._find_fault(link, start_time, now, rank in pending_sources)):
                    self._give_up(rank, round, reason)
                    pending_sources.discard(rank)
            unflushed_links = [link for link in self.links.values() if not link.is_flushed]
            if not (pending_sources or unflushed_links):
                return
            chain_length = 1 + max((self.links[rank].chain_length for rank in pending_sources), default=-1)
            if now - start_time > self._patience / 4:
                self.send_heartbeats_if_due(chain_length)
            if self._calls_lost_neighbours and len(self.links) < len(self._neighbours):
                self._add_new_links(self._neighbours - self.links.keys(), round + 1)
            if 0 < stall_seconds < now - start_time:
                stall_seconds = 0.0
                log_stall(self._view.rank, now - start_time, sorted(pending_sources), round)
            if self._idle:
                self._idle(chain_length)
            _wait_for_links([self.links[rank] for rank in pending_sources], unflushed_links)

    def progress(self) -> None:
        """Send and receive pending bytes on all links without blocking. Other waits of this rank call this."""
        for link in self.links.values():
            link.progress()

    def send_heartbeats(self, chain_length: int) -> None:
        """Send a heartbeat to all linked neighbours, with the number of waiting ranks behind this one."""
        for link in self.links.values():
            link.send_heartbeat(chain_length)

    def leave(self) -> None:
        """Send the remaining bytes, wait until the neighbours have finished too, and close all links."""
        self._connector.close()  # This comes first, or a caller would wait for an answer.
        for link in self.links.values():
            link.finish()
        start_time = read_waiting_clock()
        while open_links := [
            link for link in self.links.values() if not (link.failure or (link.finished and link.is_flushed))
        ]:
            if self._patience and read_waiting_clock() - start_time > PATIENCE_WITH_HEARTBEATS * self._patience:
                break
            _wait_for_links(open_links, [link for link in open_links if not link.is_flushed])
            for link in open_links:
                link.receive()
        for link in self.links.values():
            link.close()

    def _add_new_links(self, missing_neighbours: set[int], round: int) -> None:
        """Add a link for each new connection to a missing neighbour."""
        for rank, connection, first_round, is_returning in self._connector.collect_connections(
            missing_neighbours, round
        ):
            link = Link(connection, self._mailbox.sent.nbytes)
            if is_returning:
                link.send(self._encode_message(rank))
            self.add(rank, link, first_round)
            if self._on_return:
                self._on_return(rank, first_round)

    def send_heartbeats_if_due(self, chain_length: int) -> None:
        """Send heartbeats at most four times per ``patience``, and never if there is no time-out."""
        if self._patience and (now := read_waiting_clock()) > self._next_heartbeat:
            self._next_heartbeat = now + self._patience / 4
            self.send_heartbeats(chain_length)

    def _encode_message(self, rank: int) -> bytes:
        """Return the bytes of the mailbox's message for a neighbour: its separate one, or else the common one."""
        is_separate = self._per_edge and rank in self._target_index
        message = (
            self._mailbox.edges[self._target_index[rank]] if is_separate else self._mailbox.choose_common_message()
        )
        return (trim_message(message) if self.is_framed else message).tobytes()

    def _find_fault(self, link: Link, start_time: float, now: float, is_awaited: bool) -> str:
        """Return the reason to give up a link, or an empty string if there is none.

        ``start_time`` is the time at which the wait began. ``is_awaited`` is true if the link's message of this round
        is missing.
        """
        if link.finished and not is_awaited and link.failure:
            return ""  # The neighbour has finished, and needs no further message.
        if link.failure or (link.finished and is_awaited):
            return link.failure or LEFT
        silent_seconds = now - max(start_time, link.last_arrival_time)
        max_wait = (PATIENCE_WITH_HEARTBEATS + link.chain_length) * self._patience
        is_late = self._patience and (silent_seconds > self._patience or now - start_time > max_wait)
        return describe_silence(now - start_time) if is_late else ""

    def _give_up(self, rank: int, round: int, reason: str) -> None:
        """Close the link to a neighbour, record it as lost in ``round``, and call ``on_loss``."""
        self.links.pop(rank).drop()
        self.lost[rank] = LostEdge(round, reason)
        if self._on_loss:
            self._on_loss(rank, self.lost[rank])


def _wait_for_links(links_to_read: list[Link], links_to_write: list[Link]) -> None:
    """Wait until one of the links can be read or written, for at most ``_PAUSE`` seconds."""
    poller = select.poll()  # ``select.select`` refuses descriptors above 1023
    events = dict.fromkeys(links_to_read, select.POLLIN)
    for link in links_to_write:
        events[link] = events.get(link, 0) | select.POLLOUT
    for link, event in events.items():
        poller.register(link, event)
    poller.poll(_PAUSE * 1000)
