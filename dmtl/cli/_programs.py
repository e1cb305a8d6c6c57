"""Runs other programs for their version texts, with a time limit; a missing program is no error."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

from dmtl.cli._diagnosis import implementation

__all__ = ["LIMIT", "ompi_info", "output", "run_program"]

LIMIT = 60.0
"""seconds that another program may take"""


def ompi_info(mpirun: str, version: str) -> str:
    """Return all that the ``ompi_info`` beside an Open MPI ``mpirun`` prints; ``version`` is the text of the latter."""
    if implementation(version).name != "Open MPI":
        return ""
    return output([str(Path(mpirun).with_name("ompi_info")), "--all"])


def output(command: Sequence[str]) -> str:
    """Return what a program prints to both streams; empty if it cannot be run."""
    try:
        done = run_program(command, LIMIT)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout + done.stderr


def run_program(command: Sequence[str], limit: float) -> subprocess.CompletedProcess[str]:
    """Run a program to its end; raise OSError if there is none and TimeoutExpired after ``limit`` seconds."""
    return subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=limit, errors="replace", check=False
    )
