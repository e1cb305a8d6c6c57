"""What a job with many rows of classes costs, over reading its table and one Newton fit of each task in numpy.

    python benchmarks/speed/large_classes.py [--rows 20000 200000] [--classes 2] [--methods auto] [--turns 3]

Each side is one whole process with two tasks of 50 features. --python measures the dmtl of another environment.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa
from pyarrow.parquet import ParquetWriter

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness

FEATURES = 50
TASKS = 2
GROUP_ROWS = 20_000
METHODS = ("auto", "empirical-bayes", "laplacian:strength=auto")
FLOOR = Path(__file__).resolve().with_name("large_classes_floor.py")
JOB = "-m dmtl run --data rows.parquet --target y --task site --topology ring --quiet --out run --overwrite"


def write_table(path: Path, rows: int, classes: int) -> None:
    """Write so many rows for each task, in parts, since a process inherits the peak memory of its parent."""
    rng = np.random.default_rng(0)
    slopes = rng.normal(size=(classes, FEATURES)) / 6
    features = {f"x{index}": pa.float64() for index in range(FEATURES)}
    schema = pa.schema(features | {"y": pa.int64(), "site": pa.int64()})
    with ParquetWriter(path, schema, use_dictionary=False) as writer:
        for start in range(0, TASKS * rows, GROUP_ROWS):
            sites = np.arange(start, min(start + GROUP_ROWS, TASKS * rows)) % TASKS
            x = rng.normal(size=(FEATURES, len(sites)))
            y = (slopes @ x + rng.gumbel(size=(classes, len(sites)))).argmax(axis=0)
            writer.write_table(pa.table([*x, y, sites], schema=schema))


def measure_process(command: list[str], folder: str) -> np.ndarray:
    """Return the processor seconds and the peak memory of a command."""
    with subprocess.Popen(command, cwd=folder, env={**os.environ, **harness.ONE_THREAD, "PYTHONPATH": ""}) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        sys.exit(f"{' '.join(command)} failed.")
    return np.array([usage.ru_utime + usage.ru_stime, usage.ru_maxrss])


def main() -> None:
    flags = harness.parser(__doc__)
    flags.add_argument("--rows", type=int, nargs="+", default=[20_000, 200_000], help="the rows of each task")
    flags.add_argument("--classes", type=int, default=2)
    flags.add_argument("--methods", nargs="+", default=METHODS)
    flags.add_argument("--turns", type=int, default=3)
    flags.add_argument("--python", default=sys.executable, help="the interpreter whose dmtl is measured")
    options = flags.parse_args()
    job = [options.python, *JOB.split(), "--loss", "softmax" if options.classes > 2 else "logistic", "--algorithm"]
    commands = [[options.python, str(FLOOR), "rows.parquet"], *([*job, *method.split()] for method in options.methods)]
    lines = []
    for rows in options.rows:
        with TemporaryDirectory() as folder:
            write_table(Path(folder, "rows.parquet"), rows, options.classes)
            turns = [[measure_process(command, folder) for command in commands] for _ in range(options.turns)]
        floor, *jobs = np.transpose(turns, (1, 2, 0))
        for method, costs in zip(options.methods, jobs, strict=True):
            ratios = (harness.spread(values, 1) for values in costs / floor)
            lines.append([f"{rows:,}", f"`{method}`", f"{np.median(floor[0]):.1f}", *ratios])
    print(harness.table(("rows", "method", "numpy's seconds", "time over numpy's", "memory over numpy's"), lines))


if __name__ == "__main__":
    main()
