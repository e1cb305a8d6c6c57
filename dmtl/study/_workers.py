"""Starts the worker processes of studies and boards."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from multiprocessing import get_context

__all__ = ["start_workers"]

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
