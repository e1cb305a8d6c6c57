"""Limits the BLAS threads of a user's program, which has loaded numpy before dmtl could set any variable."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from dmtl.inputs.variables import read_thread_count
from dmtl.mpi.launchers import detect_launcher


@contextmanager
def limit_threads() -> Iterator[None]:
    """Compute with one BLAS thread, or with the number that the user has stated, and restore the numbers afterwards.

    scipy has an OpenBLAS of its own. If the block loads it, it is limited as well, and afterwards gets numpy's number.
    """
    former_text = os.environ.get("OPENBLAS_NUM_THREADS", "")
    if os.environ.get("OMP_NUM_THREADS") and not read_thread_count(default=0):
        yield  # Every library follows this variable, unless the user has set the library's own.
        return
    import numpy  # noqa: F401  (Its library must be loaded before its number is read.)
    from threadpoolctl import ThreadpoolController

    text = former_text or os.environ.get("MKL_NUM_THREADS", "")
    count = read_thread_count(default=max(1, int(text)) if text.isdecimal() else 1)
    libraries = ThreadpoolController().select(user_api="blas")
    former_counts = {library["filepath"]: library["num_threads"] for library in libraries.info()}
    os.environ["OPENBLAS_NUM_THREADS"] = str(count)
    try:
        with libraries.limit(limits=count):
            yield
    finally:
        os.environ["OPENBLAS_NUM_THREADS"] = former_text
        if not former_text:
            del os.environ["OPENBLAS_NUM_THREADS"]
        for library in ThreadpoolController().select(internal_api="openblas").lib_controllers:
            if library.filepath not in former_counts:
                library.set_num_threads(max(former_counts.values(), default=count))


@contextmanager
def limit_threads_of_rank() -> Iterator[None]:
    """Apply ``limit_threads`` if a launcher has started this process. A process that runs alone keeps its threads."""
    with limit_threads() if detect_launcher().is_parallel else nullcontext():
        yield
