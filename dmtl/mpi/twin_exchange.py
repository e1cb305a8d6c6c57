"""Carries the messages of the twin between neighbouring MPI processes, on a separate communicator.

The twin is a copy of an attacked run in which the attackers are honest.

In a round a process sends one status byte to each neighbour, and then its messages, without waiting in between. It
leaves by sending another byte, which no message follows. A long message is complete only once it is received, so a
process waits for its own sends only if all neighbours have its status. ``close`` receives what is left over.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence

import numpy as np
from mpi4py import MPI

from dmtl.core.errors import TransportError
from dmtl.core.types import Block, Inbox, Outbox
from dmtl.mpi.requests import Connections
from dmtl.mpi.wire import MpiWire
from dmtl.runtime._frames import trim_message
from dmtl.runtime.groups import Group, SingleRank, TwinExchange
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.settings.config import Config

_LEAVES = 2
"""The status byte of a process that leaves. Any other process sends the value of ``has_run_ended``."""


class MpiTwinExchange(TwinExchange):
    """The exchange of the twin, beside the connections of the real ``run``. Creating it is collective."""

    def __init__(
        self,
        comm: MPI.Intracomm,
        group: Group,
        config: Config,
        run: Connections,
        poll: Callable[[], None],
        unlinked: Container[int],
    ) -> None:
        """The ``unlinked`` processes get no messages, and count as silent."""
        self._view = group.view._replace(round=run.round)
        self._mailbox = group.mailbox()
        for row, source in enumerate(group.view.sources):
            if source in unlinked:
                self._mailbox.forget(row)
        self._is_framed = not isinstance(group, SingleRank)
        self._run_connections = run
        self._poll_run = poll
        self._heartbeat_delay = config.patience / 4
        self._wait_start_time = read_waiting_clock()
        self._wire = MpiWire(
            comm, self._view, config.patience, config.stall_warn, lambda *_: None, self._poll, run.first_rank
        )
        neighbours = (*self._view.sources, *self._view.targets)
        self._status_bytes = {process: np.zeros(1, np.uint8) for process in neighbours if process not in unlinked}

    def send(self, outbox: Outbox) -> None:
        """Start to send the status byte and the messages of a round."""
        messages = self._list_messages(outbox)
        self._wire.post([*self._status_bytes], np.array([self.has_run_ended], np.uint8))
        for target, message in zip(self._view.targets, messages, strict=True):
            if target in self._status_bytes:
                self._wire.post([target], message)

    def _list_messages(self, outbox: Outbox) -> Sequence[Block]:
        """Return the message for each target."""
        if self._is_framed:
            assert outbox.edges is not None
            return [*map(trim_message, outbox.edges)]
        per_edge = self._mailbox.post(outbox)
        return [*self._mailbox.edges] if per_edge else [self._mailbox.sent] * len(self._view.targets)

    def receive(self) -> Inbox:
        """Wait for the messages of a round, and return them.

        Raises TransportError if the run or its twin has lost a neighbour, or if a neighbour's status byte differs.
        """
        self._wait_start_time = read_waiting_clock()
        if self.has_run_ended:  # Attackers wait until this process has finished.
            self._run_connections.keep_alive(0)
        if not self._is_framed:
            self._mailbox.clear()
        self._wire.run_round(self._receive_round)
        return self._mailbox.open()

    def _receive_round(self) -> None:
        """Receive from all neighbours, even after a loss, because the others wait until their messages are received."""
        self._receive_next()
        has_other_status = any(byte[0] != self.has_run_ended for byte in self._status_bytes.values())
        if self._run_connections.lost or self._wire.lost or has_other_status:
            raise TransportError("the twin has lost a neighbour.")

    def _receive_next(self) -> None:
        """Receive the next status byte of each neighbour that has not left, and the message that follows it, if any."""
        status_bytes = {process: byte for process, byte in self._status_bytes.items() if not self._has_left(process)}
        self._wire.collect(status_bytes, flush=False)
        rows = zip(self._view.sources, self._mailbox.received, strict=True)
        self._wire.collect({source: row for source, row in rows if not self._has_left(source)}, flush=False)

    def _has_left(self, process: int) -> bool:
        return process not in self._status_bytes or bool(self._status_bytes[process][0] == _LEAVES)

    def _poll(self) -> None:
        """Keep the real run alive during a wait, so that its neighbours do not take this process for one that hangs."""
        if read_waiting_clock() - self._wait_start_time > self._heartbeat_delay:
            self._run_connections.keep_alive(0)
        else:
            self._poll_run()
        for process, loss in self._run_connections.lost.items():
            self._wire.give_up(process, loss.why)

    def leave(self) -> None:
        """Notify all neighbours that no more rounds follow, including those that were given up for being late."""
        self._wire.post([*self._status_bytes], np.array([_LEAVES], np.uint8), with_lost=True)

    def close(self) -> None:
        """Receive what the neighbours sent before they left, and free the communicator unless a neighbour is lost.

        All processes must have called ``leave``.
        """
        self._wait_start_time = read_waiting_clock()
        while not (self._wire.lost or all(map(self._has_left, self._status_bytes))):
            self._receive_next()
        if not self._wire.lost:
            self._wire.collect({})
            self._wire.close()
