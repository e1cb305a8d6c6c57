"""Emulated links and slow ranks, and the log of all communication, on a clock of the test's own."""

from __future__ import annotations

import math
from types import SimpleNamespace

import numpy as np
import pytest

import dmtl.runtime.links.pacing as pacing
import dmtl.runtime.links.timing as timing
from dmtl.core.loop import Stop
from dmtl.core.types import Exchange, LostEdge
from dmtl.network.conditions import Conditions, Link
from dmtl.runtime.links.trace import TracedComm, TracedExchange

VIEW = SimpleNamespace(rank=2, sources=(0, 1), targets=(0, 1))


class Clock:
    now = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(pacing, "monotonic", clock.monotonic)
    monkeypatch.setattr(pacing, "sleep", clock.sleep)
    return clock


class Stream:
    """A source with the messages 1, 2, 3 ... of which one is new whenever it is read."""

    def __init__(self, count: int) -> None:
        self.count, self.read_so_far = count, 0

    @property
    def finished(self) -> bool:
        return self.read_so_far == self.count

    def read(self, out) -> bool:
        if self.finished:
            return False
        self.read_so_far += 1
        out[...] = self.read_so_far
        return True

    def describe_failure(self) -> str:
        return "died"


def test_messages_arrive_after_their_delay_unless_a_newer_one_overtakes_them_or_they_are_lost(clock):
    delays = [3.5, math.inf, 0.5, 9.0, math.inf]
    source = pacing.DelayedSource(Stream(5), delays.__getitem__)
    seen = []
    for _ in range(15):
        out = np.zeros(1)
        seen.append(int(out[0]) if source.read(out) else 0)
        assert source.describe_failure() == ("" if source._in_flight else "died")
        clock.now += 1
    # 3 overtakes 1; 5, the last, is never lost and overtakes 4.
    assert seen == [0, 0, 0, 3, 5, *[0] * 10]
    assert source.finished


class Recorded(Exchange):
    """An exchange that notes which of its members were used."""

    lost = {5: LostEdge(1, "died")}  # noqa: RUF012

    def __init__(self, stale: bool = False) -> None:
        self.stale, self.used = stale, []

    def send(self, outbox) -> None:
        self.used.append("send")

    def receive(self):
        self.used.append("receive")
        return "messages"

    def drain(self) -> None:
        self.used.append("drain")

    def leave(self) -> None:
        self.used.append("leave")

    def close(self) -> None:
        self.used.append("close")


@pytest.mark.parametrize("stale", [False, True])
def test_a_slow_rank_stretches_its_rounds_and_synchronous_messages_take_their_time(clock, stale):
    conditions, stop = Conditions(slow={2: 3.0}, pace=1.0, link=Link(delay=0.5)), Stop(100)
    exchange = pacing.PacedExchange(Recorded(stale), VIEW, conditions, stop, seconds=20.0)
    clock.now += 2.0  # computing
    exchange.send(None)
    assert clock.now == 6.0
    assert exchange.receive() == "messages"
    assert clock.now == (6.0 if stale else 6.5)
    before = clock.now
    exchange.send(None)  # no computing: the pace counts
    assert clock.now == before + 3.0
    assert stop.round == 100
    clock.now = 20.1
    exchange.receive()
    assert stop.round == 0


def test_the_sleep_of_a_slow_rank_counts_as_learning_and_a_delay_as_waiting(clock, monkeypatch):
    monkeypatch.setattr(timing, "perf_counter", clock.monotonic)
    conditions = Conditions(slow={2: 3.0}, pace=1.0, link=Link(delay=0.5))
    times = timing.Timing([])
    exchange = timing.TimedExchange(pacing.PacedExchange(Recorded(), VIEW, conditions, Stop(9)), times)
    for _ in range(2):
        exchange.send(None)
        exchange.receive()
    assert times.to_event()["sums"] == {"learn": 6.0, "send": 0.0, "wait": 1.0}


def test_a_wrapped_exchange_has_every_member_of_the_one_inside(clock):
    inner, lines = Recorded(), []
    traced = TracedExchange(inner, VIEW, 40, lambda event, **values: lines.append((event, *values.values())))
    exchange = pacing.PacedExchange(traced, VIEW, Conditions(), Stop(9))
    assert exchange.lost == inner.lost
    for name in ("send", "receive", "drain", "leave", "close"):
        getattr(exchange, name)(*[None] * (name == "send"))
    assert inner.used == ["send", "receive", "drain", "leave", "close"]
    assert lines == [("loop", "begins"), ("message", 0, 2, 0, 40), ("message", 0, 2, 1, 40), ("loop", "ends")]


def test_every_call_on_a_traced_communicator_and_its_copies_is_logged():
    lines = []
    inner = SimpleNamespace(rank=3, Iprobe=lambda source: source == 1)
    comm = TracedComm(SimpleNamespace(rank=3, Dup=lambda: inner), lambda event, name: lines.append((event, name)))
    copy = comm.Dup()
    assert (comm.rank, copy.rank, copy.Iprobe(1)) == (3, 3, True)
    assert lines == [("call", "Dup"), ("call", "Iprobe")]
