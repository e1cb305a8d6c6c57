"""Bounds what a computation on somebody else's settings may cost."""

from __future__ import annotations

import resource
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

__all__ = ["limit_resources"]


@contextmanager
def limit_resources(memory: int, seconds: float) -> Iterator[None]:
    """Raise MemoryError beyond so many further bytes, and TimeoutError after so many seconds.

    The system reports its memory on Linux only, and signals reach the main thread only; elsewhere there is no limit.
    """

    def expire(*_: object) -> NoReturn:
        raise TimeoutError(f"it takes more than {seconds:.0f} seconds")

    in_time = threading.current_thread() is threading.main_thread()
    soft, hard = resource.getrlimit(resource.RLIMIT_AS)
    try:
        now = int(Path("/proc/self/statm").read_text("utf-8").split()[0]) * resource.getpagesize()
        most = now + memory if soft == resource.RLIM_INFINITY else min(soft, now + memory)
        resource.setrlimit(resource.RLIMIT_AS, (most, hard))
    except (OSError, ValueError):
        pass
    if in_time:
        before = signal.signal(signal.SIGALRM, expire)
        signal.setitimer(signal.ITIMER_REAL, seconds, 1)  # It repeats, because the computation may catch the error.
    try:
        yield
    finally:
        if in_time:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)
        resource.setrlimit(resource.RLIMIT_AS, (soft, hard))
