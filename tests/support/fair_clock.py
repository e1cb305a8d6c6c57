"""A clock for the ranks of one machine that stands still while any of them gets no processor.

Tests of time-outs use it, so that a busy machine cannot make an honest rank look silent. Each rank counts the signals
of a timer, which Python handles only while its main thread runs, and no rank counts ahead of the slowest.
"""

from __future__ import annotations

import atexit
import mmap
import os
import signal
import time
from pathlib import Path

import numpy as np

TICK = 0.01


class FairClock:
    """Runs while the main threads of all ranks are in Python."""

    def start(self, folder: str, comm) -> None:
        """Start the clock in this rank, and let it measure the patience of dmtl's exchanges."""
        from dmtl.mpi import asynchronous, requests

        descriptor = os.open(Path(folder, "clock"), os.O_RDWR | os.O_CREAT)
        os.ftruncate(descriptor, 8 * comm.size)
        self._ticks = np.frombuffer(mmap.mmap(descriptor, 8 * comm.size), np.int64)
        self._rank = comm.rank
        os.close(descriptor)
        requests.read_waiting_clock = asynchronous.read_waiting_clock = self.now
        atexit.register(self.stop)
        signal.signal(signal.SIGALRM, self._tick)
        signal.siginterrupt(signal.SIGALRM, False)
        signal.setitimer(signal.ITIMER_REAL, TICK, TICK)

    def _tick(self, *_: object) -> None:
        self._ticks[self._rank] = self._ticks.min() + 1

    def now(self) -> float:
        return min(self._ticks.tolist()) * TICK

    def sleep(self, seconds: float) -> None:
        end = self.now() + seconds
        while self.now() < end:
            time.sleep(TICK)

    def stop(self) -> None:
        """Stop the timer, whose signal would kill a Python that is shutting down."""
        signal.setitimer(signal.ITIMER_REAL, 0)
