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
