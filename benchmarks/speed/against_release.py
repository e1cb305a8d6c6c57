"""Times of this version over those of another, in turns.

    python benchmarks/speed/against_release.py PYTHON [--turns 7]

PYTHON is the interpreter of an environment with the other version. It needs 'dmtl fetch school' and an idle machine.
"""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import alternated, mpi_job, parser, spread, table
from benchmarks.speed.distant_hosts import read_curves

ATTACK = "--algorithm laplacian:strength=auto --screen median --byzantine 20% --attack ipm"
JOBS = {
    "attacked gossip on School, one process": (1, f"--data school --test 0.8 --topology random-regular:d=6 {ATTACK}"),
    "gossip with a learnt strength, two ranks": (
        2,
        "--data synthetic --algorithm laplacian:strength=auto --topology ring --rounds 3000 --eval-every 1000",
    ),
    "diffusion, two ranks": (2, "--data synthetic --algorithm diffusion --rounds 20000 --eval-every 2000"),
    "the same with 100,000 parameters": (
        2,
        "--data synthetic:rows=5,features=100000 --algorithm diffusion --rounds 800 --eval-every 400 --no-baseline",
    ),
}


def time_rounds(python: str, processes: int, options: str) -> float:
    """Return the seconds from the first evaluation of a run to its last."""
    with TemporaryDirectory() as folder:
        arguments = ["-m", "dmtl", "run", *options.split(), "--force", "--quiet", "--out", "out"]
        job = mpi_job(processes, python, arguments)
        command = job if processes > 1 else ["taskset", "-c", str(max(os.sched_getaffinity(0))), python, *arguments]
        environment = os.environ | {"PYTHONPATH": ""}  # Each environment must use its own version.
        subprocess.run(command, cwd=folder, env=environment, capture_output=True, check=True, timeout=600)
        return float(np.ptp(read_curves(Path(folder))[0]))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("python")
    flags.add_argument("--turns", type=int, default=7)
    given = flags.parse_args()
    rows = []
    for name, job in JOBS.items():
        sides = (partial(time_rounds, python, *job) for python in (sys.executable, str(Path(given.python).absolute())))
        rows.append([name, spread([own / other for own, other in alternated(given.turns, *sides)])])
    print(table(("job", "time of the rounds over that of the other version"), rows))


if __name__ == "__main__":
    main()
