"""Messages of any length between MPI neighbours, for a loop of the user's own, whose models travel in chunks.

Theory of operation
-------------------
All messages have one tag, so those on an edge arrive in the order in which they were sent, and the caller knows what is
next. Each is matched before it is received, and received only if it fits. The wait for them is that of ``requests``,
with its patience, heartbeats and deaths; an edge that is given up carries nothing more.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import islice, product
from typing import Any

import numpy as np
from mpi4py import MPI
from numpy.typing import NDArray

from dmtl.core.mailbox import Mailbox
from dmtl.core.types import Exchange, Inbox, LostEdge, Outbox, ProtocolAttack, View
from dmtl.runtime.links.failures import DIED, TOO_LONG, OnLoss
from dmtl.runtime.mpi.malformed import MOST_ASIDE, MOST_SENDS
from dmtl.runtime.mpi.notices import side_channels
from dmtl.runtime.mpi.requests import Batch, Connections, batch_of, has_ended
from dmtl.runtime.mpi.shutdown import collective_setup, revocable
from dmtl.runtime.mpi.world import guard

__all__ = ["MpiWire"]

_TAG = 0


class _Rooms(Connections):
    """Connections whose next messages go wherever the caller has room for them."""

    rooms: Mapping[int, NDArray[Any]]
    lengths: dict[int, int]
    _status = MPI.Status()

    def _match_arrivals(self, batch: Batch) -> bool:
        for source in list(batch.unmatched):
            try:
                message = self._comm.Improbe(source, _TAG, self._status)
            except MPI.Exception as error:
                if error.Get_error_class() != MPI.ERR_PROC_FAILED:
                    raise
                del batch.unmatched[source]
                self.give_up(source, DIED)
                continue
            if message is not None:
                del batch.unmatched[source]
                self.lengths[source] = length = self._status.Get_elements(MPI.BYTE)
                if length > self.rooms[source].nbytes:
                    self.give_up(source, TOO_LONG)
                else:
                    batch.add(source, message.Irecv([self.rooms[source], MPI.BYTE]))
        # Sends to a rank that was given up just now would never end.
        for index in reversed(range(len(batch.peers))) if self.lost else ():
            if batch.peers[index] in self.lost:
                batch.requests[index] = MPI.REQUEST_NULL
        return not batch.unmatched


class MpiWire(Exchange):
    """The edges of one rank. As an exchange, which others may pace, trace and time, a round is one ``play``."""

    def __init__(
        self,
        comm: MPI.Intracomm,
        view: View,
        patience: float,
        stall_warning: float,
        on_loss: OnLoss,
        poll: Callable[[], None],
        first_rank: Callable[[int], int] = lambda process: process,
    ) -> None:
        """Collective over ``comm``, which is duplicated; the rest as for ``sync.connect``."""
        guard()
        with collective_setup(comm):
            self._comm = comm.Dup()
            comm.Barrier()  # A communicator may be revoked only once all ranks have it.
        revocable(self._comm)
        around = tuple(sorted({*view.sources, *view.targets}))
        both = view._replace(sources=around, targets=around)
        empty = Mailbox(both, (0, 0))
        self._connections = _Rooms(
            *(self._comm, both, empty, view.round),
            patience=patience,
            stall_warning=stall_warning,
            on_loss=on_loss,
            poll=poll,
        )
        self._connections.first_rank = first_rank
        self.lost: dict[int, LostEdge] = self._connections.lost
        self.outer: Exchange = self
        """the outermost exchange around this one"""
        self._inbox = Mailbox(view, (0, 0)).open()
        self._work: Callable[[], None] = lambda: None
        self._sends: list[tuple[int, MPI.Request]] = []
        self._adrift: list[tuple[MPI.Request, Any]] = []
        """requests that nobody waits for, and the memory that MPI may still use for them"""

    @property
    def round(self) -> int:
        """The number of times that it has played."""
        return self._connections.round

    def post(self, targets: Sequence[int], message: NDArray[Any], with_lost: bool = False) -> None:
        """Begin to send a message; ``with_lost`` also over edges that were given up."""
        for target in targets:
            if with_lost or target not in self.lost:
                try:
                    self._sends.append((target, self._comm.Isend([message, MPI.BYTE], target, _TAG)))
                except MPI.Exception:  # It is dead, which the next receive will report.
                    continue

    def collect(self, rooms: Mapping[int, NDArray[Any]], flush: bool = True) -> dict[int, int]:
        """Wait for one message of each source, and with ``flush`` for all sends; return the bytes of each."""
        connections = self._connections
        lost = self.lost
        before = len(self.lost)
        connections.rooms = rooms
        connections.lengths = {}
        sends, self._sends = (self._sends, []) if flush else ([], self._sends)
        awaited = [(target, request) for target, request in sends if target not in lost] if lost else sends
        connections.wait(batch_of((), awaited, {source: _TAG for source in rooms if source not in lost}))
        if not lost:
            return connections.lengths
        self._adrift += [(request, None) for target, request in sends if target in lost and request]
        if len(lost) > before:
            self._adrift.append((MPI.REQUEST_NULL, rooms))
        return {source: length for source, length in connections.lengths.items() if source not in lost}

    def violate(self, target: int, message: NDArray[Any], attack: ProtocolAttack) -> None:
        """Send what an attack on the transport makes of a message, without waiting for it."""
        if target in self.lost:
            return
        self._adrift = [(request, kept) for request, kept in self._adrift if not (request and has_ended(request))]
        ways = [(self._comm, target)]
        if attack.aside:
            self.post([target], np.zeros(0))
            ways = list(product(side_channels, [target])) if len(self._adrift) < MOST_ASIDE else []
        for buffer, (comm, rank) in product(islice(attack.transmit(message.copy()), MOST_SENDS), ways):
            with suppress(MPI.Exception):  # That rank is dead.
                self._adrift.append((comm.Isend(buffer, rank, _TAG), buffer))
        if attack.breaks_off:  # It is not reported as a loss, because the attacker wants it.
            self.lost[target] = LostEdge(self.round, "is no longer received from")

    def play(self, work: Callable[[], None]) -> None:
        """Do the work of one exchange."""
        self._work = work
        self.outer.send(Outbox(()))
        self.outer.receive()

    def send(self, outbox: Outbox) -> None:
        """Do nothing: the work sends."""

    def receive(self) -> Inbox:
        """Do the work, and return an inbox without messages."""
        self._work()
        if self._sends:
            self.collect({})
        self._connections.round += 1
        self._connections.check()
        return self._inbox

    def give_up(self, rank: int, why: str) -> None:
        """Give up the edge to a neighbour."""
        self._connections.give_up(rank, why)

    def drain(self) -> None:
        """Discard what lost neighbours still send."""
        self._connections.discard_from_lost()

    def close(self) -> None:
        """Free the communicator."""
        self._connections.close()
