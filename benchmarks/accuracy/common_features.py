"""The default test of 'dsml': how often it keeps a feature without effect, and which share of the others it finds.

    python benchmarks/accuracy/common_features.py [--runs 200]

Eight tasks on a complete graph, rows and noise standard normal. All tasks use the same 5 features or none, with
coefficients drawn from 0 to 1. Columns: rows of each task, features, runs in which any feature without effect was kept
while no feature had one; the same with 5 that have; the share of these that was found.
"""

from __future__ import annotations

import sys
from pathlib import Path

import networkx as nx
import numpy as np

from dmtl.algorithms.consensus.graph_info import graph_info
from dmtl.algorithms.regularised.dsml import DSML
from dmtl.core.node import Node
from dmtl.core.task import Task
from dmtl.data.pool import Dataset
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.tasks.least_squares import LeastSquares

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import metropolis, parser, table

SIZES = {
    "12, 7 x 400": [12, *[400] * 7],
    "4 x 12, 4 x 400": [12] * 4 + [400] * 4,
    "8 x 50": [50] * 8,
    "8 x 400": [400] * 8,
}
COMMON = 5


def kept(sizes: list[int], features: int, common: int, seed: int) -> np.ndarray:
    """Return which features are kept (features,); the first ``common`` ones have an effect."""
    rng, graph, tasks = np.random.default_rng(seed), nx.complete_graph(len(sizes)), list[Task]()
    for n in sizes:
        x, w = rng.standard_normal((n, features)), np.zeros(features)
        w[:common] = rng.uniform(0, 1, common)
        none = (np.zeros((0, features)), np.zeros(0))
        data = Dataset(x, x @ w + rng.standard_normal(n), *none, *none)
        tasks.append(LeastSquares(l2=0.0, bias=False).build(data))
    method, topology = DSML().on_graph(graph_info(graph)), metropolis(graph)
    nodes = [Node(topology.view(rank), task, method, Average()) for rank, task in enumerate(tasks)]
    return run_nodes(nodes, 1)[0].x != 0


def main() -> None:
    """Print the table."""
    arguments = parser(__doc__)
    arguments.add_argument("--runs", type=int, default=200)
    runs, rows = arguments.parse_args().runs, []
    for name, sizes in SIZES.items():
        for features in (10, 30, 100):
            bare = [kept(sizes, features, 0, seed).any() for seed in range(runs)]
            is_kept = np.array([kept(sizes, features, COMMON, seed) for seed in range(runs)])
            false = is_kept[:, COMMON:].any(axis=1).mean()
            shares = (np.mean(bare), false, is_kept[:, :COMMON].mean())
            rows.append([name, str(features), *(f"{share:.1%}" for share in shares)])
    print(table(["rows", "features", "false, none has an effect", "false, 5 have", "found of the 5"], rows))


if __name__ == "__main__":
    main()
