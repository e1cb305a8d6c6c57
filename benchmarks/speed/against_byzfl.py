"""Processor time and peak memory of an attacked run of MLPs on MNIST, beside the same run in ByzFL.

    python benchmarks/speed/against_byzfl.py --data FOLDER [--turns 2]

FOLDER holds mnist.npz, with the arrays X, y and is_test. The script needs Linux, and ByzFL, which 'make build/byzfl'
installs. further-data.md explains the table.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness

BYZFL = harness.ROOT / "build/byzfl"
RIVAL = [str(Path(__file__).with_name("against_byzfl_rival.py")), str(BYZFL), "mnist.npz"]
RUN = (
    "-m dmtl run --data mnist.npz --loss mlp:hidden=100,batch=32 --algorithm diffusion --lr 0.1 --ranks 10 --quiet "
    "--rounds 100 --topology complete --screen trimmed-mean:b=2 --byzantine 2 --attack sign-flip:of=mean"
)
PROGRAMS = {
    "ByzFL, each honest rank screens": [*RIVAL, "each"],
    "ByzFL, one trimmed mean for all ranks": [*RIVAL, "once"],
    "dmtl": RUN.split(),
    "dmtl with `--no-twin --no-baseline`": [*RUN.split(), "--no-twin", "--no-baseline"],
}
"""The arguments of Python for each row. The first row is the reference of the ratios."""


def measure_process(arguments: Sequence[str], mnist: Path) -> tuple[float, float]:
    """Run Python with one thread in a new folder, and return its processor seconds and its peak megabytes."""
    with TemporaryDirectory() as folder:
        Path(folder, "mnist.npz").symlink_to(mnist.absolute())
        environment = os.environ | harness.ONE_THREAD
        process = subprocess.Popen([sys.executable, *arguments], cwd=folder, env=environment, stdout=sys.stderr)
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise SystemExit(f"python {' '.join(arguments)} has failed.")
    return usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6


def main() -> None:
    flags = harness.parser(__doc__, data=True)
    flags.add_argument("--turns", type=int, default=2)
    options = flags.parse_args()
    harness.require_data(flags, options)
    if not BYZFL.exists():
        flags.error(f"ByzFL is not in {BYZFL}. Install it with 'make build/byzfl'.")
    costs: dict[str, list[tuple[float, float]]] = {name: [] for name in PROGRAMS}
    for turn in range(options.turns):
        for name in reversed(PROGRAMS) if turn % 2 else PROGRAMS:
            costs[name].append(measure_process(PROGRAMS[name], harness.mnist(options.data)))
    reference_costs = next(iter(costs.values()))
    rows = []
    for name, turns in costs.items():
        seconds, megabytes = map(median, zip(*turns, strict=True))
        ratios = [cost[0] / reference[0] for cost, reference in zip(turns, reference_costs, strict=True)]
        rows.append([name, f"{seconds:.1f}", harness.spread(ratios), f"{megabytes:.0f}"])
    print(harness.table(("program", "processor seconds", "ratio to the first row", "peak MB"), rows))


if __name__ == "__main__":
    main()
