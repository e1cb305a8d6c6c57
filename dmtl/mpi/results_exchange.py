"""Lets the processes of ``dmtl.fit`` send each other their results after the last round.

A collective call would fail or hang if any one process did, so each process sends to every other, and every wait has a
time-out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import numpy as np
from mpi4py import MPI

from dmtl.core.types import View
from dmtl.mpi.collective import MAX_TOTAL_BYTES
from dmtl.mpi.wire import MpiWire
from dmtl.runtime.links.failures import DIED
from dmtl.settings.config import Config


class ResultsExchange:
    """Point-to-point edges to all other processes, for sharing results. Creating this object is collective."""

    def __init__(self, comm: MPI.Intracomm, view: View, config: Config, list_gone: Callable[[], Iterable[int]]) -> None:
        """``list_gone`` returns the processes that will send nothing."""
        self._other_processes = tuple(process for process in range(comm.size) if process != comm.rank)

        def poll() -> None:
            for process in list_gone():
                self._wire.give_up(process, DIED)

        view = view._replace(sources=self._other_processes, targets=self._other_processes, round=config.rounds)
        self._wire = MpiWire(comm, view, config.patience, config.stall_warn, lambda *_: None, poll)

    def swap_results(self, content: bytes) -> dict[int, bytes]:
        """Send ``content`` to all other processes, and return the content of each that answers. Call this only once."""
        wire = self._wire
        lengths = {process: np.zeros(1, np.uint32) for process in self._other_processes}
        wire.post(self._other_processes, np.array([len(content)], np.uint32))
        buffers = {
            process: np.zeros(min(lengths[process][0], MAX_TOTAL_BYTES), np.uint8) for process in wire.collect(lengths)
        }
        wire.post(self._other_processes, np.frombuffer(content, np.uint8))
        contents = {process: buffers[process][:length].tobytes() for process, length in wire.collect(buffers).items()}
        # MPI may drop the messages of a process that ends, so each waits for the acknowledgements of the others.
        wire.post(self._other_processes, np.zeros(0))
        wire.collect(lengths)
        if not wire.lost:
            wire.close()
        return contents
