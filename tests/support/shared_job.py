"""An MPI job that runs the functions of many tests, because starting its processes costs more than most functions do.

It suits functions that succeed, and that undo what they patch. A test of how a job starts, fails or ends needs a job of
its own, from ``mpirun``.
"""

from __future__ import annotations

import os
import pickle
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

from tests.support.waiting import TIMEOUT, wait_until


class SharedJob:
    """Processes that each wait at a named pipe for the next function, and end when it is closed."""

    def __init__(self, mpirun, processes: int, folder: Path) -> None:
        self._request = folder / "request"
        self._answers = [folder / f"{rank}.answer" for rank in range(processes)]
        self._pipes = []
        for rank in range(processes):
            os.mkfifo(folder / str(rank))
            self._pipes.append(os.open(folder / str(rank), os.O_RDWR))
        self._process = mpirun(processes, "-m", __name__, str(folder), wait=False)

    def call(self, function: Callable[..., Any], *arguments: Any) -> list[Any]:
        """Call a function of a module in all processes, in the current folder, and return the result of each."""
        self._request.write_bytes(pickle.dumps((os.getcwd(), function, arguments)))
        for answer, pipe in zip(self._answers, self._pipes, strict=True):
            answer.unlink(missing_ok=True)
            os.write(pipe, b"\n")
        wait_until(lambda: all(answer.exists() for answer in self._answers), self._process)
        return [pickle.loads(answer.read_bytes()) for answer in self._answers]

    def close(self) -> None:
        for pipe in self._pipes:
            os.close(pipe)
        self._process.terminate()
        self._process.communicate(timeout=TIMEOUT)


def serve(folder: Path) -> None:
    from dmtl.mpi import watchdog
    from dmtl.mpi.world import start_mpi

    rank = start_mpi().rank
    with (
        (folder / str(rank)).open() as pipe,
        patch("dmtl.mpi.shutdown.finalize", lambda *_: watchdog.disarm()),
    ):
        for _ in pipe:
            directory, function, arguments = pickle.loads((folder / "request").read_bytes())
            os.chdir(directory)
            answer = folder / f"{rank}.part"
            answer.write_bytes(pickle.dumps(function(*arguments)))
            answer.rename(answer.with_suffix(".answer"))


if __name__ == "__main__":
    serve(Path(sys.argv[1]))
