"""``dmtl`` for asynchronous MPI ranks of one machine that keep their relative speeds.

On a busy machine a rank could do all its rounds while another gets no processor, and would then end with a model that
has heard too little. Here each rank counts its paces in a file, and waits while it is far ahead of the last one.
"""

from __future__ import annotations

import mmap
import os
import time
from unittest.mock import patch

import numpy as np

from dmtl.mpi.launchers import detect_launcher
from dmtl.runtime.links.pacing import PacedExchange
from tests.support.commands import Done, dmtl

LEAD = 50
"""Paces by which a rank may be ahead."""


def run_command(path: str, *arguments: str) -> Done:
    _, rank, size = detect_launcher()
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT)
    os.ftruncate(descriptor, 8 * size)
    paces = np.frombuffer(mmap.mmap(descriptor, 8 * size))
    os.close(descriptor)
    send = PacedExchange.send
    leave = PacedExchange.leave

    def send_and_wait(exchange, outbox) -> None:
        send(exchange, outbox)
        paces[rank] += exchange._slowdown
        while paces[rank] > paces.min() + LEAD:
            time.sleep(1e-3)

    def leave_the_count(exchange) -> None:
        paces[rank] = np.inf
        leave(exchange)

    with patch.multiple(PacedExchange, send=send_and_wait, leave=leave_the_count):
        return dmtl(*arguments)
