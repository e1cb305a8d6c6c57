"""The clock of waits leaves out the time in which its process was suspended."""

from __future__ import annotations

import numpy as np

from dmtl.runtime.links import _clock


def test_the_clock_follows_short_gaps_and_cuts_long_ones(monkeypatch):
    gaps = [0.125, 0.25, 3600.0, 0.125, 3600.0]
    monkeypatch.setattr(_clock, "monotonic", iter(np.cumsum(gaps).tolist()).__next__)
    monkeypatch.setattr(_clock, "_last_reading", (0.0, 0.0))
    readings = [_clock.read_waiting_clock() for _ in gaps]
    assert np.diff([0.0, *readings]).tolist() == [0.125, 0.25, _clock.LONGEST_GAP, 0.125, _clock.LONGEST_GAP]


def test_only_a_long_wait_sleeps_and_for_a_small_share_of_its_length(monkeypatch):
    pauses = []
    monkeypatch.setattr(_clock, "sleep", pauses.append)
    for idle_seconds in (-1.0, 0.001, 0.05, 600.0):
        _clock.pause_polling(idle_seconds)
    assert pauses == [0.001, 0.002]
