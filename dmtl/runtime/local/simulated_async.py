"""Asynchronous ranks in one process, on a virtual clock.

A round of rank r costs ``Timing.cost`` seconds of virtual time, a message is in flight for ``Timing.delay`` seconds.
The same timing gives the same run, so the gain over synchronous ranks is computed and does not depend on the machine.
"""

from __future__ import annotations

import math
import sys
from collections import deque
from collections.abc import Callable, Sequence
from heapq import heapify, heappop, heappush
from typing import NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray

from dmtl.core.loop import Stop, due, run
from dmtl.core.mailbox import silence
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Exchange, Inbox, Mat, Outbox, View

__all__ = ["RecordAt", "Timing", "simulate_async", "synchronous_times"]

RecordAt = Callable[[int, NodeState, float], None]
"""Called with a rank, its state after a round and the virtual time."""


class Timing(Protocol):
    """How long everything takes, in seconds of virtual time: pure functions, the same answer each time."""

    def cost(self, rank: int, round: int) -> float:
        """Return what a round of a rank takes, at least 0; it sends at its end. Infinity: the rank has died."""

    def delay(self, round: int, source: int, target: int) -> float:
        """Return how long the message of ``source``'s own ``round`` is in flight, at least 0; infinity: it is lost."""


@np.errstate(over="ignore", invalid="ignore")  # The reason is that of ``simulated.run_nodes``.
def simulate_async(
    nodes: Sequence[Node],
    rounds: int,
    timing: Timing,
    max_age: int = 0,
    record: RecordAt | None = None,
    every: int = 1,
    until: float = math.inf,
    stop: Stop | None = None,
) -> list[NodeState]:
    """Let every rank do ``rounds`` rounds at its own pace, or as many as end by virtual time ``until``.

    At the end of each of its rounds a rank sends, receives what has arrived, and steps; it never waits. Of each
    neighbour it receives the newest message that has arrived; an older one that arrives later is dropped. The age of a
    message counts the rank's own rounds since it was received first: 0 is new, and beyond ``max_age`` (0: no limit) it
    is missing, -1. The last message of a rank that has done all its rounds stays at age 0. Simultaneous events happen
    in the order of the ranks. ``record`` is called at time 0, after every ``every`` rounds of a rank and after its
    last. A ``stop`` round of 0 stops all ranks at once. Raises DivergedError as ``loop.run`` does.
    """
    links = {(node.view.rank, target): _Link() for node in nodes for target in node.view.targets}
    exchanges = [_VirtualExchange(node, links, timing, rounds - 1, max_age) for node in nodes]
    states = [node.start() for node in nodes]
    if record:
        for rank, state in enumerate(states):
            record(rank, state, 0.0)
    limit = min(until, sys.float_info.max)  # An event at infinity never happens.
    events = [(end, rank) for rank in range(len(nodes)) if rounds and (end := timing.cost(rank, 0)) <= limit]
    heapify(events)
    stop = stop or Stop(rounds)
    while events and stop.round:
        now, rank = heappop(events)
        done = states[rank].view.round + 1
        exchanges[rank].now = now
        exchanges[rank].round = done - 1
        # One round at a time, so that ranks take turns in the order of virtual time.
        states[rank] = run(nodes[rank], exchanges[rank], done, state=states[rank])
        end = now + timing.cost(rank, done) if done < rounds else math.inf
        if end <= limit:
            heappush(events, (end, rank))
        if record and (end > limit or due(done, every, rounds)):
            record(rank, states[rank], now)
    return states


class _Message(NamedTuple):
    """One message in flight."""

    arrival: float
    round: int
    """the sender's"""
    vectors: Mat
    """(f, d)"""


class _Link:
    """One directed edge: the messages in flight that may still be received, in the order of arrival."""

    __slots__ = ("in_flight",)

    def __init__(self) -> None:
        self.in_flight: deque[_Message] = deque()

    def send(self, message: _Message, now: float) -> None:
        """Put a message in flight, and drop those that a newer one overtakes."""
        while self.in_flight and self.in_flight[-1].arrival >= message.arrival:
            self.in_flight.pop()
        self.in_flight.append(message)
        # Of two messages that have arrived only the newer one can still be received.
        while len(self.in_flight) > 1 and self.in_flight[1].arrival <= now:
            self.in_flight.popleft()

    def receive(self, now: float) -> _Message | None:
        """Return the newest message that has arrived since the last call."""
        newest = None
        while self.in_flight and self.in_flight[0].arrival <= now:
            newest = self.in_flight.popleft()
        return newest


class _VirtualExchange(Exchange):
    """The exchange of one rank in virtual time."""

    stale = True

    def __init__(
        self, node: Node, links: dict[tuple[int, int], _Link], timing: Timing, last: int, max_age: int
    ) -> None:
        """``last`` is the number of the last round, the same for all ranks."""
        self.rank = node.view.rank
        self.timing = timing
        self.last = last
        self.max_age = max_age
        self.mailbox = node.mailbox()
        self.mailbox.clear()
        self.now = 0.0
        self.round = 0
        self.incoming = [links[source, self.rank] for source in node.view.sources]
        self.outgoing = [(target, links[self.rank, target]) for target in node.view.targets]
        self.since = np.zeros(len(self.incoming), dtype=np.int64)
        """the round in which each row was new"""
        self.final = np.zeros(len(self.incoming), dtype=np.bool_)
        """rows with the last message of a rank that has finished"""

    def send(self, outbox: Outbox) -> None:
        """Put this round's messages in flight."""
        mailbox = self.mailbox
        # One copy for all targets, unless each gets a message of its own.
        per_edge = mailbox.post(outbox)
        messages = mailbox.edges.copy() if per_edge else np.broadcast_to(mailbox.sent.copy(), mailbox.edges.shape)
        for (target, link), vectors in zip(self.outgoing, messages, strict=True):
            arrival = self.now + self.timing.delay(self.round, self.rank, target)
            if arrival < math.inf:
                link.send(_Message(arrival, self.round, vectors), self.now)

    def receive(self) -> Inbox:
        """Return the newest messages that have arrived."""
        for row, link in enumerate(self.incoming):
            message = link.receive(self.now)
            if message:
                self.mailbox.received[row] = message.vectors
                self.since[row] = self.round
                self.final[row] = message.round == self.last
        age = np.where(self.final, 0, self.round - self.since)
        if self.max_age:
            self.mailbox.received[age > self.max_age] = silence(self.mailbox.received.dtype)
        return self.mailbox.open(age if age.any() else None)

    def close(self) -> None:
        """Do nothing: there is nothing to free."""


def synchronous_times(views: Sequence[View], rounds: int, timing: Timing) -> NDArray[np.float64]:
    """Return (rounds + 1, n): when each rank has done so many rounds, if all wait for all their in-neighbours.

    T_r(t+1) = max(E_r(t), max over sources s of E_s(t) + delay(t, s, r)) with E_r(t) = T_r(t) + cost(r, t), T_r(0) = 0.
    A lost message makes it infinite.
    """
    times = np.zeros((rounds + 1, len(views)))
    for t in range(rounds):
        ends = [times[t, view.rank] + timing.cost(view.rank, t) for view in views]
        for view in views:
            arrivals = [ends[source] + timing.delay(t, source, view.rank) for source in view.sources]
            times[t + 1, view.rank] = max([ends[view.rank], *arrivals])
    return times
