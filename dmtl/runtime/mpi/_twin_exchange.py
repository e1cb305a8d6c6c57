"""The messages of the silent twin between neighbouring MPI processes, on a communicator of their own.

A round begins with one byte to each neighbour, and models follow only where both have sent the same. So a process can
leave at any time by sending another byte, without waiting, and no long message stays without a receiver.

A short model needs no such care, and travels with the byte. It is sent as soon as the last round has ended, so it has
usually arrived when the run's round ends, and the twin adds no wait of its own.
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
"""The byte of a process that leaves. Otherwise it is ``has_run_ended``."""
_SHORT = 1000
"""The most bytes of a short model, well below the eager limits of MPI libraries."""


class MpiTwinExchange(TwinExchange):
    """The twin's exchange, beside the connections of the ``run``. Opening it is collective."""

    def __init__(
        self, comm: MPI.Intracomm, group: Group, config: Config, run: Connections, poll: Callable[[], None]
    ) -> None:
        self._view = group.view._replace(round=run.round)
        self._mailbox = group.mailbox()
        self._is_framed = not isinstance(group, SingleRank)
        self._run = run
        self._poll_run = poll
        self._heartbeat_delay = config.patience / 4
        self._waits_since = read_waiting_clock()
        self._wire = MpiWire(
            comm, self._view, config.patience, config.stall_warn, lambda *_: None, self._poll, run.first_rank
        )
        self.sends_early = not self._is_framed and 0 < self._mailbox.sent.nbytes <= _SHORT
        processes = dict.fromkeys((*self._view.sources, *self._view.targets))
        self._rooms = np.zeros((len(processes), 1 + self.sends_early * self._mailbox.sent.nbytes), np.uint8)
        self._heard = dict(zip(processes, self._rooms, strict=True))
        self._outgoing = group.mailbox() if self.sends_early else self._mailbox
        """Early messages stay out of the mailbox, which is a part of the last round's state."""
        self._sent_byte = 0

    def send(self, outbox: Outbox) -> None:
        """Swap the messages of a round; raise TransportError if the run or its twin lacks a neighbour."""
        self._waits_since = read_waiting_clock()
        if not self._run.lost:
            self._wire.play(lambda: self._collect_short(outbox) if self.sends_early else self._swap(outbox))
        if self._run.lost or self._wire.lost or set(self._rooms[:, 0].tolist()) - {self._sent_byte}:
            raise TransportError("the silent twin has lost a neighbour.")

    def send_early(self, outbox: Outbox) -> None:
        """Begin to send the byte and the short model of the next round."""
        self._sent_byte = int(self.has_run_ended)
        byte = bytes([self._sent_byte])
        outgoing = self._outgoing
        if outgoing.post(outbox):
            messages = dict(zip(self._view.targets, outgoing.edges, strict=True))
            for process in self._heard:
                content = messages[process].tobytes() if process in messages else b""
                self._wire.post([process], np.frombuffer(byte + content, np.uint8))
        else:
            self._wire.post([*self._heard], np.frombuffer(byte + outgoing.sent.tobytes(), np.uint8))

    def _collect_short(self, outbox: Outbox) -> None:
        self._mailbox.post(outbox)
        self._wire.collect(self._heard)
        received = self._mailbox.received.reshape(-1, self._mailbox.sent.size).view(np.uint8)
        received[:] = self._rooms[: len(received), 1:]

    def _swap(self, outbox: Outbox) -> None:
        self._sent_byte = int(self.has_run_ended)
        self._wire.post([*self._heard], np.array([self._sent_byte], np.uint8))
        self._wire.collect(self._heard, flush=False)
        for target, message in zip(self._view.targets, self._list_messages(outbox), strict=True):
            if self._agrees(target):
                self._wire.post([target], message)
        rooms = zip(self._view.sources, self._mailbox.received, strict=True)
        self._wire.collect({source: room for source, room in rooms if self._agrees(source)})

    def _list_messages(self, outbox: Outbox) -> Sequence[Block]:
        """Return the message for each target."""
        if self._is_framed:
            assert outbox.edges is not None
            return [*map(trim_message, outbox.edges)]
        per_edge = self._mailbox.post(outbox)
        self._mailbox.clear()
        return [*self._mailbox.edges] if per_edge else [self._mailbox.sent] * len(self._view.targets)

    def _agrees(self, process: int) -> bool:
        return bool(self._heard[process][0] == self._sent_byte)

    def receive(self) -> Inbox:
        """Return the messages that have been swapped."""
        return self._mailbox.open()

    def _poll(self) -> None:
        """Attend to the run during a wait: its neighbours must not take this process for one that hangs."""
        if read_waiting_clock() - self._waits_since > self._heartbeat_delay:
            self._run.idle(0)
        else:
            self._poll_run()
        for process, loss in self._run.lost.items():
            self._wire.give_up(process, loss.why)

    def leave(self) -> None:
        """Tell the neighbours that no more rounds follow, also those that were given up for being late."""
        self._wire.post([*self._heard], np.array([_LEAVES], np.uint8), with_lost=True)

    def close(self) -> None:
        """Receive the last bytes, and free the communicator. All processes must have left."""
        self._waits_since = read_waiting_clock()
        while not self._wire.lost:
            awaited = {process: byte for process, byte in self._heard.items() if byte[0] != _LEAVES}
            self._wire.collect(awaited)
            if not awaited:
                self._wire.close()
                return
