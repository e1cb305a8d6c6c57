"""Processor time, peak memory and folder of an attacked run of ``empirical-bayes``, over those of another version.

    python benchmarks/speed/dense_bayes.py PYTHON [--ranks 1000] [--degree 20] [--data synthetic] [--seed 0]

PYTHON is the interpreter of an environment with the other version. Each version runs once, in one process.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ONE_THREAD, parser, table


def measure_run(python: str, options: list[str]) -> tuple[float, float, float]:
    """Return the processor seconds of a run, and the megabytes of its peak memory and of its folder."""
    with TemporaryDirectory() as folder:
        environment = os.environ | ONE_THREAD | {"PYTHONPATH": ""}  # Each environment must use its own version.
        command = [python, "-m", "dmtl", "run", *options, "--out=out"]
        with subprocess.Popen(command, cwd=folder, env=environment) as process:
            _, status, usage = os.wait4(process.pid, 0)
        if status:
            raise SystemExit(f"The run with {python} failed.")
        folder_bytes = sum(path.stat().st_size for path in Path(folder, "out").iterdir())
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6, folder_bytes / 1e6


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("python")
    flags.add_argument("--ranks", default="1000")
    flags.add_argument("--degree", default="20")
    flags.add_argument("--data", default="synthetic")
    flags.add_argument("--seed", default="0")
    arguments = flags.parse_args()
    options = [f"--{name}={getattr(arguments, name)}" for name in ("ranks", "data", "seed")]
    options += ["--algorithm=empirical-bayes", f"--topology=random-regular:d={arguments.degree}", "--byzantine=20%"]
    costs = [measure_run(python, options) for python in (sys.executable, str(Path(arguments.python).absolute()))]
    rows = [
        [name, f"{own:.0f}", f"{other:.0f}", f"{own / other:.2f}"]
        for name, own, other in zip(("processor seconds", "peak memory, MB", "folder, MB"), *costs, strict=True)
    ]
    print(table(("cost", "this version", "other version", "ratio"), rows))


if __name__ == "__main__":
    main()
