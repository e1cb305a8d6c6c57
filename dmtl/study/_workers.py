"""The worker processes of studies and boards, and the time and memory that their runs take."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, wait
from concurrent.futures.process import BrokenProcessPool
from contextlib import contextmanager
from functools import partial
from multiprocessing import get_context
from random import Random
from resource import RUSAGE_CHILDREN, RUSAGE_SELF, getrusage
from time import perf_counter
from typing import Any

from dmtl.core.errors import TransportError
from dmtl.study._single_run import (
    RESTART_ADVICE,
    Done,
    Run,
)

__all__ = ["choose_timed_runs", "compute_runs", "estimate_cost", "start_workers"]

QUEUED_RUNS_PER_WORKER = 3
"""The number of runs that are submitted to each worker at a time."""
_MAX_TIMED_RUNS = 6
_SAFE_PATH = "PYTHONSAFEPATH"


@contextmanager
def start_workers(count: int, initialise: Callable[[], None] | None = None) -> Iterator[ProcessPoolExecutor]:
    """Yield a pool of new processes, which search for modules only where this process does.

    ``multiprocessing`` starts them by ``python -c``, which prefers the files of the working folder to the standard
    library until the parent's search path has arrived. It takes no flags for Python, so a variable prevents this. The
    variable stays set while the pool is open, because workers start on demand.
    """
    user_value = os.environ.get(_SAFE_PATH)
    os.environ[_SAFE_PATH] = "1"
    try:
        with ProcessPoolExecutor(count, get_context("spawn"), _prepare_worker, (user_value, initialise)) as pool:
            yield pool
    finally:
        _restore_variable(user_value)


def _prepare_worker(user_value: str | None, initialise: Callable[[], None] | None) -> None:
    _restore_variable(user_value)  # The user's code may start scripts that import the files beside them.
    if initialise:
        initialise()


def _restore_variable(user_value: str | None) -> None:
    if user_value is None:
        os.environ.pop(_SAFE_PATH, None)
    else:
        os.environ[_SAFE_PATH] = user_value


def compute_runs(pending_runs: Mapping[str, Mapping[str, Any]], jobs: int, run: Run) -> Iterator[Done]:
    """Yield the results of the pending runs as they finish, using worker processes if ``jobs`` exceeds 1."""
    if jobs == 1:
        yield from map(run, pending_runs, pending_runs.values())
        return
    with start_workers(jobs, _initialise_worker) as workers:
        remaining_runs, active_futures = iter(pending_runs.items()), set()
        try:
            while True:
                for key, raw_config in remaining_runs:
                    active_futures.add(workers.submit(_run_unless_orphaned, run, os.getpid(), key, raw_config))
                    if len(active_futures) >= QUEUED_RUNS_PER_WORKER * jobs:
                        break
                if not active_futures:
                    return
                finished_futures, active_futures = wait(active_futures, return_when=FIRST_COMPLETED)
                # Results are yielded before any error is raised.
                for future in sorted(finished_futures, key=lambda future: future.exception() is not None):
                    yield future.result()
        except BrokenProcessPool:
            raise TransportError(
                f"a worker process of the study was killed, perhaps for lack of memory, which fewer --jobs than {jobs} "
                f"would save. {RESTART_ADVICE}"
            ) from None
        except BaseException:  # Do not wait for runs that nobody wants. Without an error, 'with' waits for them.
            workers.shutdown(wait=False, cancel_futures=True)
            raise


def _run_unless_orphaned(run: Run, parent_pid: int, key: str, raw_config: Mapping[str, Any]) -> Done:
    """Compute a run, or end this worker if the study was killed."""
    if os.getppid() != parent_pid:
        os._exit(1)
    return run(key, raw_config)


def _initialise_worker() -> None:
    """Make a worker ignore keyboard interrupts, and spend less time on managing its memory."""
    import signal
    import warnings

    from dmtl.runtime._own_process import prepare_own_process
    from dmtl.runtime.memory import keep_freed_memory

    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent ends the study.
    warnings.filterwarnings("ignore", "invalid value encountered in matmul", RuntimeWarning)
    keep_freed_memory()
    prepare_own_process()


def choose_timed_runs(pending_runs: Mapping[str, Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    """Return a few runs that stand for all, each from another cell."""
    keys = list({repr({**config, "seed": 0}): key for key, config in pending_runs.items()}.values())
    count = min(len(keys), max(_MAX_TIMED_RUNS // 2, len(pending_runs) // 5), _MAX_TIMED_RUNS)
    return {key: pending_runs[key] for key in Random(0).sample(keys, count)}


def estimate_cost(pending_runs: Mapping[str, Mapping[str, Any]], jobs: int, run: Run) -> tuple[float, int]:
    """Estimate the seconds that all runs will take, and a worker's peak memory in bytes, from a sample of the runs."""
    sample = choose_timed_runs(pending_runs)
    workers = min(jobs, max(1, len(sample) // 3))  # The first run of each worker also pays for imports.
    costs = [result.rows[0] for result in compute_runs(sample, workers, partial(_measure_cost, run))]
    seconds = sum(cost["seconds"] for cost in costs) / len(costs) * len(pending_runs) / min(jobs, len(pending_runs))
    return seconds, max(cost["peak"] for cost in costs)


def _measure_cost(run: Run, key: str, raw_config: Mapping[str, Any]) -> Done:
    """Compute a run, and return a result with only its seconds and the peak memory of its process in bytes."""
    start_time = perf_counter()
    run(key, raw_config)
    unit = 1 if sys.platform == "darwin" else 1024
    peak_bytes = max(getrusage(usage_scope).ru_maxrss for usage_scope in (RUSAGE_SELF, RUSAGE_CHILDREN)) * unit
    return Done(key, [{"seconds": perf_counter() - start_time, "peak": peak_bytes}])
