"""The processor time of ``auto`` in one process with a Byzantine fifth, over that without, in turns.

    python benchmarks/speed/attacked_auto.py [--tasks 30 300] [--turns 1]

benchmarks/speed.md explains the table.
"""

from __future__ import annotations

import math
import sys
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import alternated, parser, table
from benchmarks.speed.many_tasks import PROBLEMS, make_settings
from benchmarks.speed.scaling_jobs import measure_command


def time_run(settings: dict[str, str]) -> float:
    with TemporaryDirectory() as folder:
        out = Path(folder, "out")
        options = [f"--{key}={value}" for key, value in settings.items()]
        return measure_command("auto", ["run", *options, "--quiet", f"--out={out}"], 1, out, math.inf).work_seconds


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--tasks", nargs="+", default=["30", "300"])
    flags.add_argument("--turns", type=int, default=1)
    given = flags.parse_args()
    rows = []
    for problem, tasks in product(PROBLEMS, given.tasks):
        honest_run = make_settings(problem, "auto") | {"ranks": tasks}
        attacked_run = honest_run | {"byzantine": "20%", "attack": "forge"}
        pairs = alternated(given.turns, partial(time_run, honest_run), partial(time_run, attacked_run))
        rows.append([problem, tasks, f"{median(attacked / honest for honest, attacked in pairs):.1f}"])
    print(table(("problem", "tasks", "time under attack, over that without"), rows))


if __name__ == "__main__":
    main()
