"""What the relation of 'drom' gains on streams of ten linear tasks, with and without its test against noise.

    python benchmarks/accuracy/online_relation.py [--seeds 8]

A cell is the squared distance of the final models from the true ones, averaged over tasks and seeds.
"""

from __future__ import annotations

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from dmtl.runtime.simulated import run_nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, planned, table

TASKS, ROWS, FEATURES = 10, 200, 5
FIRST_SEED = 100
STREAMS = {
    "nearly equal tasks, much noise": (0.3, 0.02, 2.0),
    "nearly equal tasks, little noise": (0.3, 0.02, 0.3),
    "weak common effects, much noise": (0.1, 0.02, 2.0),
    "unrelated tasks": (0.0, 0.3, 1.0),
}
"""The standard deviations of the common effects, of each task's own effects, and of the noise."""
METHODS = ("drom:g=0", "drom:significance=0", "drom")
SETTINGS = {"test": 0.0, "standardise": False, "stream": 1, "topology": "complete", "rounds": ROWS, "ranks": TASKS}


def measure_distances(path: Path, seed: int, common: float, own: float, noise: float) -> list[float]:
    """Draw streams into a file, and return the squared distance of each method."""
    rng = np.random.default_rng(seed)
    truth = common * rng.normal(size=FEATURES) + own * rng.normal(size=(TASKS, FEATURES))
    x = rng.normal(size=(TASKS, ROWS, FEATURES))
    y = np.einsum("tnd,td->tn", x, truth) + noise * rng.normal(size=(TASKS, ROWS))
    np.savez(path, x=x.reshape(-1, FEATURES), y=y.ravel(), task=np.repeat(range(TASKS), ROWS))
    distances = []
    for method in METHODS:
        _, nodes = planned(
            {**SETTINGS, "data": str(path), "task": "least-squares:l2=0,bias=false", "algorithm": method}
        )
        models = np.array([state.x for state in run_nodes(nodes, ROWS)])
        distances.append(float(((models - truth) ** 2).sum(axis=1).mean()))
    return distances


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=8, help="draws of each kind of streams")
    seeds = range(FIRST_SEED, FIRST_SEED + flags.parse_args().seeds)
    rows = []
    with TemporaryDirectory() as folder:
        for number, (name, sizes) in enumerate(STREAMS.items()):
            distances = [measure_distances(Path(folder, f"{number}-{seed}.npz"), seed, *sizes) for seed in seeds]
            rows.append([name, *(f"{mean:.3f}" for mean in np.mean(distances, axis=0))])
    print(table(["streams", *(f"`{method}`" for method in METHODS)], rows))


if __name__ == "__main__":
    main()
