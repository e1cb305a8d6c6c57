"""Emulated conditions in real time: messages that are delayed or lost, and ranks that are slow."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from time import monotonic, sleep
from typing import Protocol

from dmtl.core.loop import Stop
from dmtl.core.types import Exchange, Inbox, LostEdge, Mat, Outbox, View
from dmtl.network.conditions import Conditions

__all__ = ["Delay", "DelayedSource", "ExchangeWrapper", "PacedExchange", "Source"]

Delay = Callable[[int, int], float]
"""(source, number of its message as received here) -> seconds in flight; infinity: lost"""


class Source(Protocol):
    """This rank's end of an edge from an in-neighbour. No method waits, none raises."""

    @property
    def finished(self) -> bool:
        """Whether the message that was read last was its sender's last."""

    def read(self, out: Mat) -> bool:
        """Copy the newest message to ``out`` (f, d); return False, and leave ``out`` as it is, if there is none."""

    def failure(self) -> str:
        """Return why no message will come any more; empty while one may."""


class DelayedSource:
    """A source whose messages are held back for a while, or lost."""

    def __init__(self, source: Source, delay: Callable[[int], float]) -> None:
        self._source = source
        self._delay = delay
        self._count = 0
        self._in_flight: deque[tuple[float, Mat]] = deque()
        """(when it arrives, message), in the order of arrival; messages that a newer one overtakes are dropped"""

    @property
    def finished(self) -> bool:
        """Whether the last message has arrived."""
        return self._source.finished and not self._in_flight

    def read(self, out: Mat) -> bool:
        """Copy the newest message that has arrived to ``out`` (f, d), and delay what its sender has sent since."""
        now = monotonic()
        fresh = out.copy()  # ``out`` must stay as it is until the message arrives
        if self._source.read(fresh):
            # A last message is never lost: in place of a sender that would repeat it until it arrived.
            seconds = self._delay(self._count)
            arrival = now + (0.0 if self._source.finished and seconds == float("inf") else seconds)
            self._count += 1
            if arrival < float("inf"):
                # Of two messages only the newer one counts, even if the older one arrives last.
                while self._in_flight and self._in_flight[-1][0] >= arrival:
                    self._in_flight.pop()
                self._in_flight.append((arrival, fresh))
        new = False
        while self._in_flight and self._in_flight[0][0] <= now:
            out[...] = self._in_flight.popleft()[1]
            new = True
        return new

    def failure(self) -> str:
        """Return why no message will come any more; empty while one may, or is in flight."""
        return "" if self._in_flight else self._source.failure()


class ExchangeWrapper(Exchange):
    """An exchange around another one. It forwards everything but ``send`` and ``receive``."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self.stale = exchange.stale

    @property
    def lost(self) -> Mapping[int, LostEdge]:
        """Neighbours whose edges were given up."""
        return self._exchange.lost

    def give_up(self, rank: int, why: str) -> None:
        """Give up the edge to a neighbour."""
        self._exchange.give_up(rank, why)

    def drain(self) -> None:
        """Discard what lost neighbours still send."""
        self._exchange.drain()

    def leave(self) -> None:
        """Finish the exchange without collective calls."""
        self._exchange.leave()

    def close(self) -> None:
        """Close the exchange."""
        self._exchange.close()


class PacedExchange(ExchangeWrapper):
    """An exchange that makes a rank slow and synchronous messages late, and stops a run after some time."""

    def __init__(
        self, exchange: Exchange, view: View, conditions: Conditions, stop: Stop, seconds: float = 0.0
    ) -> None:
        """``seconds``: when to set ``stop`` to 0, 0: never."""
        super().__init__(exchange)
        self._view = view
        self._conditions = conditions
        self._stop = stop
        self._factor = conditions.slow.get(view.rank, 1.0)
        self._end = monotonic() + seconds if seconds else float("inf")
        self._round = 0
        self._began = monotonic()

    def send(self, outbox: Outbox) -> None:
        """Sleep for as long as a slower rank would still compute, then send."""
        # The time since the last receive is what this rank has computed for.
        took = monotonic() - self._began
        sleep(max(0.0, self._factor * max(took, self._conditions.pace) - took))
        self._exchange.send(outbox)

    def exclude(self, seconds: float) -> None:
        """Leave time that was spent on something else out of this round's computation."""
        self._began += seconds

    def receive(self) -> Inbox:
        """Receive; on a synchronous exchange sleep for as long as the slowest message is in flight."""
        inbox = self._exchange.receive()
        if not self.stale:
            delays = (self._conditions.wait(self._round, source, self._view.rank) for source in self._view.sources)
            sleep(max(delays, default=0.0))
        self._round += 1
        self._began = monotonic()
        # Asynchronous ranks stop at different rounds, and synchronous ones are refused a limit in seconds.
        if self._began > self._end:
            self._stop.round = 0
        return inbox
