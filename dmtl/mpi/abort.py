"""Ends a job by MPI_Abort, without losing the error message that was printed before.

The launcher of MPICH exits as soon as it learns of an abort, and drops the output that it has not read yet. It forwards
the output that it has read before it handles the abort, so a rank only has to wait until its pipes are empty.
"""

from __future__ import annotations

import fcntl
import os
import stat
import sys
import termios
import time
from contextlib import suppress

from mpi4py import MPI

LONGEST_WAIT = 5.0
"""The seconds that the launcher is given to read the output. The job ends even if the output is never read."""
_PAUSE = 0.01
_OUTPUT_DESCRIPTORS = (1, 2)


def abort_job(code: int) -> None:
    """Abort all ranks with this exit code, once the launcher has read this rank's output or after ``LONGEST_WAIT``."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        with suppress(OSError, ValueError):  # The user's program may have closed it.
            stream.flush()
    for _ in range(round(LONGEST_WAIT / _PAUSE)):
        if not any(map(_has_unread_bytes, _OUTPUT_DESCRIPTORS)):
            break
        time.sleep(_PAUSE)
    MPI.COMM_WORLD.Abort(code)


def _has_unread_bytes(descriptor: int) -> bool:
    """Return whether a file descriptor is a pipe that still holds bytes for its reader."""
    try:
        return stat.S_ISFIFO(os.fstat(descriptor).st_mode) and any(fcntl.ioctl(descriptor, termios.FIONREAD, bytes(4)))
    except OSError:
        return False
