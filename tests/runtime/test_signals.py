"""Signals that stop a loop, and the rounds after which it is saved."""

from __future__ import annotations

import signal

import pytest

from dmtl.core.loop import Stop
from dmtl.runtime.signals import StopSignals, find_next_checkpoint


def test_the_first_signal_lowers_the_stop_round_and_a_second_sigint_interrupts():
    stop, posted = Stop(100), []
    before = signal.getsignal(signal.SIGTERM)
    with StopSignals(stop, lambda: 7, lambda round, _: posted.append(round)) as signals:
        signals.set_stop(50)
        assert (stop.round, signals.number) == (50, 0)
        signal.raise_signal(signal.SIGTERM)
        assert (stop.round, signals.number, signals.name) == (7, signal.SIGTERM, "SIGTERM")
        signals.set_stop(60)
        assert stop.round == 7
        signals.set_stop(5)
        assert stop.round == 5
        signal.raise_signal(signal.SIGUSR1)
        assert signals.name == "SIGTERM"
        with pytest.raises(KeyboardInterrupt):
            signal.raise_signal(signal.SIGINT)
    assert posted == [7]
    assert signal.getsignal(signal.SIGTERM) == before


def test_a_signal_never_raises_the_stop_round():
    stop = Stop(3)
    with StopSignals(stop, lambda: 7):
        signal.raise_signal(signal.SIGUSR1)
        assert stop.round == 3


@pytest.mark.parametrize(
    ("done", "every", "rounds", "expected"),
    [(0, 5, 12, 5), (5, 5, 12, 10), (7, 5, 12, 10), (10, 5, 12, 12), (4, 0, 12, 12)],
)
def test_checkpoints_are_at_multiples_and_at_the_end(done, every, rounds, expected):
    assert find_next_checkpoint(done, every, rounds) == expected
