"""Notifies the other ranks when this rank leaves a run by an exception while its process lives on.

Theory of operation
-------------------
An exception that nobody catches ends the job (``world.install_abort_hook``). But SystemExit passes no hook, a script
may catch the exception, and a framework may have a hook of its own. The other ranks must not wait for such a rank, and
must not be killed either: all of them may be about to leave in the same way, after they have saved.

Where the exception leaves the run, it is not known yet which of these it will be. So the rank notifies the others after
``DELAY`` seconds, at the end of the process, or before it joins the next run, whichever comes first; an uncaught
exception has ended the job by then.
"""

from __future__ import annotations

import atexit
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import Event, Lock, Timer

from dmtl.core.errors import DmtlError
from dmtl.mpi.stalls import is_thread_safe

DELAY = 1.0
"""The seconds within which an uncaught exception reaches the top of a program."""

has_peer_left = Event()
"""This is set once another rank has left before round 0. Such a rank may never finalise MPI."""

_pending_notices: list[Callable[[], object]] = []
_exit_hooks: list[Callable[[], None]] = []
_lock = Lock()


def schedule_notice(tell: Callable[[], object], wait: Callable[[], object] | None = None) -> None:
    """Schedule ``tell``, which notifies the other ranks, and ``wait``, which is called at the exit of the process.

    ``tell`` is called once: after ``DELAY`` seconds if MPI is thread-safe, and at the latest before ``wait``.
    """
    _pending_notices.append(tell)
    schedule_wait(wait)
    if is_thread_safe():
        timer = Timer(DELAY, send_pending_notices)
        timer.daemon = True
        timer.start()


def schedule_wait(wait: Callable[[], object] | None) -> None:
    """Schedule ``wait`` for the exit of the process, after all notices have been sent."""
    pid = os.getpid()

    def at_exit() -> None:
        if os.getpid() == pid:  # A forked copy of the process is no rank.
            send_pending_notices()
            if wait:
                with suppress(DmtlError, RuntimeError):
                    wait()

    _exit_hooks.append(at_exit)
    atexit.register(at_exit)


@contextmanager
def run_new_waits() -> Iterator[None]:
    """Run the waits that an exit handler schedules in this context. Python calls no handler that is added so late."""
    earlier_count = len(_exit_hooks)
    yield
    while len(_exit_hooks) > earlier_count:
        hook = _exit_hooks.pop()
        atexit.unregister(hook)
        hook()


def send_pending_notices() -> None:
    """Send the scheduled notices of departure to the other ranks now."""
    with _lock:
        while _pending_notices:
            with suppress(DmtlError, RuntimeError):  # MPI fails if the job has ended, whose reason is printed.
                _pending_notices.pop()()


def cancel_notices() -> None:
    """Cancel all scheduled notices and waits, because the whole job ends."""
    _pending_notices.clear()
    while _exit_hooks:
        atexit.unregister(_exit_hooks.pop())
