"""The processor time of a whole attacked job on six MPI ranks, over that of a plain loop in numpy and mpi4py.

    python benchmarks/speed/attacked_job.py [--turns 3] [--python PYTHON]

Both learn the 8 x 8 digits by gossip on the complete graph, under sign-flip and the trimmed mean. dmtl also runs the
twin, evaluates 51 times, writes files, and lets each linear task learn alone. Times are sums over the ranks, with the
start of Python and MPI, and without the waits for other ranks.
"""

from __future__ import annotations

import json
import sys
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import numpy as np
from sklearn.datasets import load_digits

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness
from benchmarks.speed.lean_ranks import HERE, run

RANKS = 6
ROUNDS = 300
HIDDEN_UNITS = {"linear": 0, "perceptron 64-512-10": 512}
JOB = (
    "run --data rows.npz --partition iid --test 0.3 --algorithm diffusion:step_size=0.1 --topology complete "
    f"--byzantine 0, --attack sign-flip --screen trimmed-mean:b=1 --rounds {ROUNDS} --quiet --out run --overwrite"
)


def time_job(python: str, folder: Path, side: str, arguments: list[str]) -> float:
    """Run the ranks of one side, and return the sum of their seconds."""
    run(harness.mpi_job(RANKS, python, arguments), folder)
    ranks = [json.loads((folder / f"{side}-{rank}.json").read_text()) for rank in range(RANKS)]
    return sum(costs["job"] + costs.get("start of MPI", 0.0) for costs in ranks)


def measure_model(name: str, python: str, turns: int, folder: Path) -> tuple[str, ...]:
    """Run dmtl and the plain loop in turns, and return the row of a model."""
    hidden = HIDDEN_UNITS[name]
    loss = f"mlp:hidden={hidden},batch=32" if hidden else "softmax:batch=32"
    probe = [str(HERE / "lean_ranks_probe.py"), ".", *JOB.split(), "--loss", loss]
    floor = [str(HERE / "attacked_job_floor.py"), ".", str(hidden), str(ROUNDS)]
    time_side = partial(time_job, python, folder)
    pairs = harness.alternated(turns, partial(time_side, "dmtl", probe), partial(time_side, "floor", floor))
    seconds = [f"{median(side):.1f}" for side in zip(*pairs, strict=True)]
    return name, *seconds, harness.spread([ours / plain for ours, plain in pairs], 1)


def main() -> None:
    """Print the table."""
    parser = harness.parser(__doc__)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose dmtl is measured")
    options = parser.parse_args()
    load = harness.load()
    digits = load_digits()
    with TemporaryDirectory() as name:
        folder = Path(name)
        np.savez(folder / "rows.npz", x=digits.data / 16, y=digits.target)
        rows = [measure_model(model, options.python, options.turns, folder) for model in HIDDEN_UNITS]
    print(harness.table(("model", "dmtl, seconds", "plain loop, seconds", "ratio"), rows))
    print(f"\n{harness.computer(load)}")


if __name__ == "__main__":
    main()
