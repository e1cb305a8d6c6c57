"""Test errors of the demonstration in ./run_mpi.sh over several seeds, beside one common model and stronger attacks.

    python benchmarks/figures/demonstration.py [--seeds 5]

Runs in the simulator, whose models have the same bits as those of MPI ranks. A cell is the mean test RMSE of the honest
ranks. The seed decides which years are for testing, the graph, and which two ranks are Byzantine.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table
from dmtl.experiment.config import combine, read_file
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks import LeastSquares

SETTINGS = Path(__file__).parents[1] / "suites" / "demonstration.toml"
RUNS = (
    ("local", ""),
    ("auto", ""),
    ("laplacian", "sign-flip:3"),
    ("empirical-bayes", "forge:aim=mislead"),
    *(("auto", f"forge:aim={aim}") for aim in ("mislead", "erase", "pull", "flatten", "echo")),
)
"""(algorithm, attack)"""


def planned(algorithm: str, attack: str, seed: int) -> dmtl.Plan:
    flags = {"algorithm": algorithm, "task": "least-squares:l2=auto", "seed": seed}
    flags["byzantine"] = [{"count": 2, "attack": attack}] if attack else []
    return dmtl.plan(dmtl.load(combine(read_file(str(SETTINGS)), flags)))


def error(job: dmtl.Plan) -> float:
    """Return the mean test RMSE of the honest ranks."""
    nodes = [job.node(rank) for rank in range(job.topology.size)]
    states = run_nodes(nodes, job.config.rounds)
    honest = [rank for rank in range(len(nodes)) if rank not in job.byzantine]
    return float(np.mean([nodes[rank].task.evaluate(states[rank].x)["test_rmse"] for rank in honest]))


def pooled(job: dmtl.Plan) -> float:
    """Return the same for one model that is fitted to the rows of all ranks."""
    rows, settings = [job.dataset(rank) for rank in range(job.topology.size)], LeastSquares(l2="auto")
    x, y = np.concatenate([data.x for data in rows]), np.concatenate([data.y for data in rows])
    model = settings.build(replace(rows[0], x=x, y=y, half=None)).solution
    return float(np.mean([settings.build(data).evaluate(model)["test_rmse"] for data in rows]))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=5)
    seeds = range(flags.parse_args().seeds)
    rows = [["one model for all, on a server", "", *(f"{pooled(planned('auto', '', seed)):.1f}" for seed in seeds)]]
    for algorithm, attack in RUNS:
        cells = [f"{error(planned(algorithm, attack, seed)):.1f}" for seed in seeds]
        rows.append([f"`{algorithm}`", f"`{attack}`" if attack else "", *cells])
    print(table(["method", "two Byzantine ranks", *(f"seed {seed}" for seed in seeds)], rows))


if __name__ == "__main__":
    main()
