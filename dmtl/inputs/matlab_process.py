"""Reads a MATLAB file up to version 7.2 by SciPy, in a process of its own.

SciPy's reader trusts the types and sizes in a file, so one wrong byte can end its process by a segmentation fault.
This file imports nothing of dmtl.
"""

from __future__ import annotations

import pickle
import subprocess
import sys
from math import prod
from pathlib import Path
from typing import Any


def load_matlab(path: Path, max_bytes: int) -> dict[str, Any] | int:
    """Return the variables of a file, or the bytes that its cell arrays declare if these exceed ``max_bytes``.

    Raises ValueError if the file cannot be read.
    """
    command = [sys.executable, "-P", __file__, str(path), str(max_bytes)]
    process = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if process.returncode < 0:
        raise ValueError("it is damaged")
    if process.returncode:
        raise ValueError(process.stderr.decode(errors="replace").strip().rpartition("\n")[2])
    result: dict[str, Any] | int = pickle.loads(process.stdout)
    return result


def _read_variables(path: str, max_bytes: int) -> dict[str, Any] | int:
    """Return the result of ``load_matlab`` within this process."""
    from scipy.io import loadmat, whosmat

    with open(path, "rb") as file:
        container_bytes = sum(prod(shape) * 8 for _, shape, kind in whosmat(file) if kind in ("cell", "struct"))
        if container_bytes > max_bytes:
            return container_bytes
        variables = {name: value for name, value in loadmat(file).items() if not name.startswith("__")}
    return {name: list(value.ravel("F")) if value.dtype.kind == "O" else value for name, value in variables.items()}


if __name__ == "__main__":
    try:
        pickle.dump(_read_variables(sys.argv[1], int(sys.argv[2])), sys.stdout.buffer, protocol=5)
    except Exception as error:  # SciPy raises errors of many types.
        sys.exit(str(error) or type(error).__name__)
