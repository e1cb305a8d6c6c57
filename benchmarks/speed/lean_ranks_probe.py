"""Run ``dmtl`` as one MPI rank and write what that costs: a process of ``lean_ranks.py`` and others.

    mpirun -n 10 python benchmarks/speed/lean_ranks_probe.py FOLDER run ...

Times are processor seconds without the waits for other ranks, because a waiting rank spins.
"""

from __future__ import annotations

import gc
import json
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import process_time
from typing import Any


class Stopwatch:
    """The processor time of this process outside its waits, and that of each call of some functions."""

    def __init__(self) -> None:
        self.calls: dict[str, list[float]] = defaultdict(list)
        self._waited = 0.0

    def read(self) -> float:
        """Return the seconds since the start of the process."""
        return process_time() - self._waited

    def exclude(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function whose time counts as a wait."""

        def call(*arguments: Any, **options: Any) -> Any:
            began = self.read()
            try:
                return function(*arguments, **options)
            finally:
                self._waited = process_time() - began

        return call

    def exclude_block(self, manager: Callable[..., Any]) -> Callable[..., Any]:
        """Return a context manager whose block counts as a wait."""

        @contextmanager
        def enter(*arguments: Any) -> Iterator[None]:
            began = self.read()
            with manager(*arguments):
                yield
            self._waited = process_time() - began

        return enter

    def record(self, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
        """Return a function whose calls are timed."""

        def call(*arguments: Any) -> Any:
            began = self.read()
            result = function(*arguments)
            self.calls[name].append(self.read() - began)
            return result

        return call

    def find_median(self, name: str) -> float:
        """Return the seconds of the median call."""
        return sorted(self.calls[name])[len(self.calls[name]) // 2]


def main(folder: Path) -> None:
    """Run the command with the stopwatch in place."""
    watch = Stopwatch()
    gc.disable()  # The command would import in the same way.
    from dmtl.__main__ import main as run_command
    from dmtl.cli import start
    from dmtl.mpi import stalls
    from dmtl.mpi.world import start_mpi
    from dmtl.runtime import connected
    from dmtl.runtime._twin import Twin

    gc.freeze()
    gc.enable()
    began = process_time()
    rank = watch.exclude(start_mpi)(True).rank
    mpi_seconds = process_time() - began
    from dmtl.mpi.notices import Notices
    from dmtl.mpi.requests import Connections

    stalls.watch_for_stall = watch.exclude_block(stalls.watch_for_stall)
    for owner, name in ((Connections, "wait"), (Notices, "wait"), (Notices, "wait_at_barrier")):
        setattr(owner, name, watch.exclude(getattr(owner, name)))
    connected.run_round = watch.record("round", connected.run_round)
    Twin._follow_run = watch.record("twin", Twin._follow_run)
    start.Runner._evaluate = watch.record("evaluation", start.Runner._evaluate)
    end_job = start.MpiBackend.exit

    def write_and_end(backend: Any, code: int) -> None:
        costs = {"job": watch.read(), "modules": sum(name.partition(".")[0] == "dmtl" for name in sys.modules)}
        costs["start of MPI"] = mpi_seconds
        if watch.calls["twin"]:  # Other runs play their rounds in a loop that is not timed.
            evaluations = len(watch.calls["evaluation"]) / len(watch.calls["round"])
            extras = watch.find_median("twin") + evaluations * watch.find_median("evaluation")
            costs["round"] = watch.find_median("round")
            # The last round also personalises.
            costs["mean round"] = sum(watch.calls["round"][:-1]) / (len(watch.calls["round"]) - 1)
            costs["whole round"] = costs["round"] + extras
        (folder / f"dmtl-{rank}.json").write_text(json.dumps(costs))
        end_job(backend, code)

    start.MpiBackend.exit = write_and_end
    run_command()


if __name__ == "__main__":
    main(Path(sys.argv.pop(1)))
