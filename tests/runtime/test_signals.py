"""Signals that stop a loop, and the rounds after which it is saved."""

from __future__ import annotations

import faulthandler
import signal

import pytest

from dmtl.core.loop import Stop
from dmtl.runtime.signals import StopSignals, find_next_checkpoint


@pytest.fixture(params=[signal.SIGUSR2, signal.SIGXCPU], ids=["USR2", "XCPU"])
def limit_signal(request):
    """A signal that warns of a limit, with its default action."""
    before = signal.signal(request.param, signal.SIG_DFL)
    yield request.param
    signal.signal(request.param, before)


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


def test_the_warning_of_a_limit_stops_the_loop_and_the_kernel_may_repeat_it(limit_signal):
    stop = Stop(100)
    with StopSignals(stop, lambda: 7) as signals:
        assert callable(signal.getsignal(limit_signal))
        signal.raise_signal(limit_signal)
    assert (stop.round, signals.number) == (7, limit_signal)
    assert signal.getsignal(limit_signal) == (signal.SIG_IGN if limit_signal == signal.SIGXCPU else signal.SIG_DFL)


@pytest.mark.parametrize("use", ["function", "ignored", "faulthandler"])
def test_a_program_keeps_its_own_use_of_such_a_signal(limit_signal, tmp_path, use):
    stop = Stop(100)
    with open(tmp_path / "log", "w", buffering=1) as log:
        if use == "faulthandler":
            faulthandler.register(limit_signal, log)
        else:
            signal.signal(limit_signal, signal.SIG_IGN if use == "ignored" else lambda *_: print("called", file=log))
        with StopSignals(stop, lambda: 7):
            signal.raise_signal(limit_signal)
        faulthandler.unregister(limit_signal)
    assert (stop.round, bool((tmp_path / "log").read_text())) == (100, use != "ignored")


def test_sigxcpu_stops_a_rank_to_which_the_launcher_of_a_batch_job_has_passed_it_as_ignored(limit_signal, monkeypatch):
    monkeypatch.setenv("DMTL_EXPERIMENT", "0")
    signal.signal(limit_signal, signal.SIG_IGN)
    stop = Stop(100)
    with StopSignals(stop, lambda: 7):
        signal.raise_signal(limit_signal)
    assert stop.round == (7 if limit_signal == signal.SIGXCPU else 100)


def test_faulthandler_keeps_a_signal_that_a_batch_job_has_passed_as_ignored(limit_signal, monkeypatch, tmp_path):
    monkeypatch.setenv("DMTL_EXPERIMENT", "0")
    signal.signal(limit_signal, signal.SIG_IGN)
    stop = Stop(100)
    with open(tmp_path / "log", "w") as log:
        faulthandler.register(limit_signal, log)
        try:
            with StopSignals(stop, lambda: 7):
                signal.raise_signal(limit_signal)
        finally:
            faulthandler.unregister(limit_signal)
    assert stop.round == 100
    assert "most recent call first" in (tmp_path / "log").read_text()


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
