"""Carries the messages of the silent twin between neighbouring MPI processes, on a separate communicator.

The silent twin is a copy of an attacked run in which the attackers send nothing.

A round begins with one status byte to each neighbour, and models follow only on edges whose two ends have sent the same
byte. So a process can leave at any time by sending another byte, without waiting, and no long message stays without a
receiver.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np
from mpi4py import MPI

from dmtl.core.errors import TransportError
from dmtl.core.types import Block, Inbox, Outbox
from dmtl.experiment.config import Config
from dmtl.runtime._frames import trim_message
from dmtl.runtime.groups import Group, SingleRank, TwinExchange
from dmtl.runtime.links._clock import read_waiting_clock
from dmtl.runtime.mpi.requests import Connections
from dmtl.runtime.mpi.wire import MpiWire

__all__ = ["MpiTwinExchange"]

_LEAVES = 2
"""The status byte of a process that leaves. Any other process sends the value of ``has_run_ended``."""


class MpiTwinExchange(TwinExchange):
    """The exchange of the silent twin, beside the connections of the real ``run``. Creating it is collective."""

    def __init__(
        self, comm: MPI.Intracomm, group: Group, config: Config, run: Connections, poll: Callable[[], None]
    ) -> None:
        self._view = group.view._replace(round=run.round)
        self._mailbox = group.mailbox()
        self._is_framed = not isinstance(group, SingleRank)
        self._run_connections = run
        self._poll_run = poll
        self._heartbeat_delay = config.patience / 4
        self._wait_start_time = read_waiting_clock()
        self._wire = MpiWire(
            comm, self._view, config.patience, config.stall_warn, lambda *_: None, self._poll, run.first_rank
        )
        self._status_bytes = {process: np.zeros(1, np.uint8) for process in (*self._view.sources, *self._view.targets)}

    def send(self, outbox: Outbox) -> None:
        """Send and receive the messages of a round.

        Raises TransportError if the run or its twin has lost a neighbour, or if a neighbour's status byte differs.
        """
        self._wait_start_time = read_waiting_clock()
        if not self._run_connections.lost:
            self._wire.run_round(lambda: self._swap_messages(outbox))
        if self._run_connections.lost or self._wire.lost or not all(map(self._has_same_status, self._status_bytes)):
            raise TransportError("the silent twin has lost a neighbour.")

    def _swap_messages(self, outbox: Outbox) -> None:
        """Swap status bytes with all neighbours, and then messages with each neighbour whose status is the same."""
        self._wire.post([*self._status_bytes], np.array([self.has_run_ended], np.uint8))
        self._wire.collect(self._status_bytes, flush=False)
        for target, message in zip(self._view.targets, self._list_messages(outbox), strict=True):
            if self._has_same_status(target):
                self._wire.post([target], message)
        buffers = zip(self._view.sources, self._mailbox.received, strict=True)
        self._wire.collect({source: buffer for source, buffer in buffers if self._has_same_status(source)})

    def _list_messages(self, outbox: Outbox) -> Sequence[Block]:
        """Return the message for each target."""
        if self._is_framed:
            assert outbox.edges is not None
            return [*map(trim_message, outbox.edges)]
        per_edge = self._mailbox.post(outbox)
        self._mailbox.clear()
        return [*self._mailbox.edges] if per_edge else [self._mailbox.sent] * len(self._view.targets)

    def _has_same_status(self, process: int) -> bool:
        return bool(self._status_bytes[process][0] == self.has_run_ended)

    def receive(self) -> Inbox:
        """Return the messages that have been swapped."""
        return self._mailbox.open()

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
        """Receive the last status bytes, and free the communicator unless a neighbour is lost.

        All processes must have called ``leave``.
        """
        self._wait_start_time = read_waiting_clock()
        while not self._wire.lost:
            pending_buffers = {process: byte for process, byte in self._status_bytes.items() if byte[0] != _LEAVES}
            self._wire.collect(pending_buffers)
            if not pending_buffers:
                self._wire.close()
                return
