"""Do methods converge with their default step size, whatever the scale of the tasks?

    python benchmarks/accuracy/default_steps.py [--rounds 4000] [--methods nids gradient-tracking] [--random 0]

Least squares without ridge and bias. 'two rows': two ranks with one row each, (x, y) = (1, 1) and (10, 20). 'one row':
eight ranks with standardised features, of which one has a single row. 'scales': tasks of 1 to 500 rows whose Lipschitz
constants are drawn between 1 and 1000, on five graphs. A figure is the largest distance of a rank's model from the
minimiser of the sum of all losses, relative to that at the start; for methods with a model for each rank ('dmtc',
'resilient-mtl') it is the largest loss, relative to that at the start. 'diffusion' and 'fedavg-gossip' do not reach the
minimiser, since ranks have steps of their own.

``--random`` N draws N more graphs with tasks, and prints how many runs of the exact methods end nearer to it.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path

import networkx as nx
import numpy as np

from dmtl import simulate
from dmtl.core.errors import DivergedError
from dmtl.core.types import Vec
from dmtl.data import Dataset
from dmtl.tasks.least_squares import LeastSquares, LeastSquaresTask

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, table

EXACT = ("gradient-tracking", "exact-diffusion", "nids", "extra", "pg-extra")
BIASED = ("diffusion", "fedavg-gossip")
OWN = ("dmtc", "resilient-mtl")
GRAPHS = {
    "path of 10": nx.path_graph(10),
    "star of 20": nx.star_graph(19),
    "ring of 100": nx.cycle_graph(100),
    "complete, 20": nx.complete_graph(20),
    "complete bipartite, 20 + 20": nx.complete_bipartite_graph(20, 20),
}


def task(x: Sequence[Sequence[float]] | np.ndarray, y: Sequence[float] | np.ndarray) -> LeastSquaresTask:
    """Return plain least squares on these rows."""
    rows, targets = np.asarray(x, float), np.asarray(y, float)
    empty = rows[:0], targets[:0]
    return LeastSquares(l2=0.0, bias=False).build(Dataset(rows, targets, *empty, *empty))


def one_row(d: int = 5) -> list[LeastSquaresTask]:
    """Return eight tasks with standardised features, the first with one row."""
    rng = np.random.default_rng(0)
    truth = rng.standard_normal(d)
    rows = [rng.standard_normal((m, d)) for m in (1, *(60,) * 7)]
    rows[0] *= 3  # far from the mean in every feature
    return [task(x, x @ truth + 0.5 * rng.standard_normal(len(x))) for x in rows]


def scales(ranks: int, seed: int, d: int = 3) -> list[LeastSquaresTask]:
    """Return tasks whose Lipschitz constants are between 1 and 1000, both included if there are several."""
    rng = np.random.default_rng(seed)
    constants = np.exp(rng.uniform(0, np.log(1000), ranks))
    constants[:2] = 1000, 1
    tasks = []
    for constant in constants:
        x = rng.standard_normal((int(np.exp(rng.uniform(0, np.log(500)))), d))
        x *= np.sqrt(constant * len(x)) / np.linalg.norm(x, 2)
        tasks.append(task(x, x @ rng.standard_normal(d) + rng.standard_normal(len(x))))
    return tasks


def minimiser(tasks: Sequence[LeastSquaresTask]) -> Vec:
    """Return the minimiser (d,) of the sum of all losses, by one least-squares problem over all rows."""
    parts = [(part.parts.train.x, part.parts.train.y, len(part.parts.train.y) ** -0.5) for part in tasks]
    x, y = np.concatenate([x * w for x, _, w in parts]), np.concatenate([y * w for _, y, w in parts])
    model: Vec = np.linalg.lstsq(x, y)[0]
    return model


def distance(graph: nx.Graph, tasks: Sequence[LeastSquaresTask], method: str, rounds: int) -> float:
    """Return the figure of a run; infinity if it diverged."""
    try:
        run = simulate(graph, tasks, method, rounds=rounds)
    except DivergedError:
        return np.inf
    if method in OWN:
        return float((run.history["loss"][-1] / run.history["loss"][0]).max())
    best = minimiser(tasks)
    return float(np.linalg.norm(run.models - best, axis=1).max() / np.linalg.norm(best))


def drawn(seed: int) -> nx.Graph:
    """Return a connected random graph of 2 to 20 nodes."""
    rng = np.random.default_rng(seed)
    n = int(rng.integers(2, 21))
    tree = nx.random_labeled_tree(n, seed=seed)
    return nx.compose(tree, nx.gnp_random_graph(n, rng.random(), seed=seed))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--rounds", type=int, default=4000)
    flags.add_argument("--methods", nargs="+", default=[*EXACT, *BIASED, *OWN])
    flags.add_argument("--random", type=int, default=0, help="number of further random graphs")
    args = flags.parse_args()
    cases = {"two rows": (nx.path_graph(2), [task([[1]], [1]), task([[10]], [20])])}
    cases["one row"] = nx.cycle_graph(8), one_row()
    cases |= {f"scales, {name}": (graph, scales(len(graph), 0)) for name, graph in GRAPHS.items()}
    rows = [
        [name, *(f"{distance(graph, tasks, method, args.rounds):.1e}" for method in args.methods)]
        for name, (graph, tasks) in cases.items()
    ]
    print(table(["tasks", *args.methods], rows))
    for method in (method for method in args.methods if method in EXACT and args.random):
        ends = [
            distance(graph := drawn(seed), scales(len(graph), seed), method, args.rounds) for seed in range(args.random)
        ]
        print(f"{method}: nearer in {np.sum(np.array(ends) < 1)} of {args.random}, largest distance {max(ends):.1e}")


if __name__ == "__main__":
    main()
