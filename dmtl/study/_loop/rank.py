"""One MPI rank of a script. Its argument is a private folder, in which it finds its order and leaves its outcome."""

from __future__ import annotations

import os
import pickle
import runpy
import sys
import traceback
from pathlib import Path

from dmtl.core.errors import TransportError
from dmtl.mpi.launchers import detect_launcher
from dmtl.runtime.backend import AgreedError
from dmtl.study._loop.order import Order, explain_error
from dmtl.study._single_run import Done

PROGRAM = f"from {__name__} import main; main()"
"""The code that starts a rank. As the module ``__main__`` its frames would pass for the user's in a traceback."""
ORDER_FILE = "order"
"""The pickled order, with the words of the script."""
BEGUN_FILE = "begun"
RESULT_FILE = "result-{}"
ERROR_FILE = "error-{}"
"""A rank's pickled reason, after a flag that says whether it may just follow from the error of another rank."""


def _run_script(order: Order, rank: int) -> Done:
    with order.carry_out():
        try:
            runpy.run_path(sys.argv[0], run_name="__main__")
        except SystemExit as error:
            if isinstance(error.__context__, AgreedError):
                error.__context__.raise_public_error()
            if error.code:
                raise
        return order.describe_rank(rank)


def _write(path: Path, content: object) -> None:
    """Store an object, so that a rank which is killed meanwhile leaves no part of it."""
    partial_file = path.with_name(f".{path.name}")
    partial_file.write_bytes(pickle.dumps(content))
    partial_file.replace(path)


def main() -> None:
    """Run the script, and store its results or its error."""
    folder = Path(sys.argv[1])
    rank = detect_launcher().rank
    order, sys.argv = pickle.loads((folder / ORDER_FILE).read_bytes())  # The user's own study wrote it.
    order.process_rank = rank
    sys.path.insert(0, os.path.dirname(os.path.realpath(sys.argv[0])))
    (folder / BEGUN_FILE).touch()
    try:
        _write(folder / RESULT_FILE.format(rank), _run_script(order, rank))
    except BaseException as error:
        _write(folder / ERROR_FILE.format(rank), (isinstance(error, TransportError), explain_error(error)))
        traceback.print_exc()
        sys.stdout.flush()
        os._exit(1)  # An orderly exit would wait for the other ranks, whereas now mpirun ends them.
