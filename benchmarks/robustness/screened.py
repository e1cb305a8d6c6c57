"""Measure penalties with --screen auto, beside a Byzantine fifth.

    python benchmarks/robustness/screened.py [--methods trace-norm dmtrl]

It needs 'dmtl fetch school computer-survey'. further.md explains the table.
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from pathlib import Path
from time import process_time
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import networkx as nx
import numpy as np

import dmtl
from benchmarks.harness import parser, say, table
from dmtl.data import ComputerSurvey, School
from dmtl.runtime.local.backend import Local
from dmtl.runtime.runner import Runner

RANKS = 20
BYZANTINE = (2, 7, 9, 15)
HONEST = [rank for rank in range(RANKS) if rank not in BYZANTINE]
GRAPHS = {
    "complete": nx.complete_graph(RANKS),
    "six neighbours": nx.random_regular_graph(6, RANKS, seed=0),
    "ring": nx.cycle_graph(RANKS),
}
PENALTIES = {
    **dict.fromkeys(("trace-norm", "relationship", "robust-mtl", "smtl"), "low rank"),
    **dict.fromkeys(("joint-sparse", "rmtfl", "dsml"), "sparse"),
    "clustered": "clusters",
    **dict.fromkeys(("hierarchical", "mean-regularised", "dmtrl"), "one cluster"),
}
"""The generated tasks that suit each method."""
RECORD_ATTACKS = tuple(f"forge:aim={aim}" for aim in ("erase", "mislead", "flatten", "pull", "echo"))
ERASE = RECORD_ATTACKS[0]
"""The attack that also acts on a penalty without a screen."""
ROUNDS = 100
"""Of attacked penalties without a screen."""
LEAST_GAIN = 0.05


def draw_rows(name: str, seed: int, tasks: int) -> tuple[Any, Any, int]:
    """Return features (tasks, rows, p), targets (tasks, rows), and how many of the rows are for training."""
    rng = np.random.default_rng(seed)
    if name == "School":
        pool = School().load(0, 0)
        task = pool.task
        schools = rng.choice(np.flatnonzero(np.bincount(task) >= 100), tasks, replace=False)
        rows = np.array([rng.choice(np.flatnonzero(task == school), 100, replace=False) for school in schools])
        return standardise(pool.x[:, :27])[rows], standardise(pool.y)[rows], 20
    if name == "survey":
        pool = ComputerSurvey().load(0, 0)
        ratings = rng.permutation(standardise(pool.y).reshape(-1, 20))[:tasks]
        rows = rng.random(ratings.shape).argsort(axis=1)
        return pool.x[rows, 1:], np.take_along_axis(ratings, rows, 1), 10
    noise = rng.normal(size=(tasks, 30))
    centres = rng.normal(size=(3, 30))
    models = {
        "low rank": noise[:, :3] @ centres / np.sqrt(90),
        "sparse": noise * (np.arange(30) < 4) / 2,
        "clusters": (centres[np.arange(tasks) % 2] + 0.3 * noise) / np.sqrt(30),
        "one cluster": (centres[0] + 0.3 * noise) / np.sqrt(30),
    }[name]
    x = rng.normal(size=(tasks, 125, 30))
    return x, np.vecdot(x, models[:, None]) + rng.normal(0, 0.5, x.shape[:2]), 25


def standardise(values: Any) -> Any:
    """Return columns with mean 0 and deviation 1."""
    values = values.astype(float)
    return (values - values.mean(axis=0)) / values.std(axis=0)


def run(rows: tuple[Any, Any, int], graph: nx.Graph, method: str, **settings: Any) -> dict[int, float]:
    """Return the squared test error or the error rate of each node of the graph, as ``dmtl run`` reaches it."""
    ranks = sorted(graph)
    x, y, training = rows
    task, row = np.indices(y[ranks].shape).reshape(2, -1)
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "rows.npz"
        np.savez(path, X=np.vstack(x[ranks]), y=y[ranks].ravel(), task=task, test=row >= training)
        topology = nx.convert_node_labels_to_integers(graph, ordering="sorted")
        settings = {"task": "least-squares", "standardise": "none", "targets": "none", "force": True, **settings}
        settings |= {"baseline": False, "twin": False}
        settings |= {"data": str(path), "partition": "natural", "topology": topology, "eval_every": 10**6}
        plan = dmtl.plan(dmtl.load({"algorithm": method, **settings}))
        nodes = [plan.node(rank) for rank in plan.held]
        try:
            states = Runner(plan, Local(nodes), [], progress=False).run().states
        except dmtl.DivergedError:
            return dict.fromkeys(ranks, np.inf)
    scores = [node.algorithm.evaluate(state.model, node.task) for node, state in zip(nodes, states, strict=True)]
    errors = [score["test_rmse"] ** 2 if "test_rmse" in score else score["test_error"] for score in scores]
    return dict(zip(ranks, errors, strict=True))


def measure(method: str, rows: tuple[Any, Any, int], graph: nx.Graph) -> dict[str, float]:
    """Return the honest ranks' error over that of learning alone, for each way to run the method."""
    errors = {
        "alone": run(rows, graph, "local:best=true", rounds=1),
        "screened": run(rows, graph, method, screen="auto"),
    }
    if nx.is_connected(graph.subgraph(HONEST)):
        # Exact sums reach the same minimiser on every graph, and soonest on the complete one.
        links = GRAPHS["complete"] if method != "dmtrl" else graph
        errors["honest"] = run(rows, links.subgraph(HONEST), method)
        errors["unscreened"] = run(rows, links, method)
    for attack in RECORD_ATTACKS:
        byzantine = [{"ranks": list(BYZANTINE), "attack": attack}]
        errors[attack] = run(rows, graph, method, screen="auto", byzantine=byzantine)
        if attack == ERASE:
            errors[f"unscreened {attack}"] = run(rows, graph, method, byzantine=byzantine, rounds=ROUNDS)
    sums = {name: sum(of_ranks[rank] for rank in HONEST) for name, of_ranks in errors.items()}
    return {name: total / sums["alone"] for name, total in sums.items()}


def summarise(method: str, name: str) -> list[str]:
    """Return the cells of one method on one set."""
    graphs = []
    attacked = []
    for seed, graph in enumerate(GRAPHS.values()):
        errors = measure(method, draw_rows(name, seed, RANKS), graph)
        errors["worst"] = max(errors[attack] for attack in RECORD_ATTACKS)
        graphs.append(errors)
        attacked.append(f"{errors['worst']:.2f}")
    uncut = {key: np.mean([errors[key] for errors in graphs if "honest" in errors]) for key in graphs[0]}
    kept = [
        f"{(1 - uncut[key]) / (1 - uncut[reference]):.0%}" if uncut[reference] < 1 - LEAST_GAIN else "-"
        for key, reference in (("screened", "unscreened"), ("worst", "honest"))
    ]
    over_unscreened = max(errors[ERASE] / errors[f"unscreened {ERASE}"] for errors in graphs)
    return [f"{uncut['unscreened']:.2f}", f"{uncut['screened']:.2f}", *attacked, f"{over_unscreened:.2f}", *kept]


def compare_times(method: str, name: str) -> str:
    """Return the processor seconds with and without the screen, for 100 honest tasks."""
    rows = draw_rows(name, 0, 100)
    graph = nx.random_regular_graph(6, 100, seed=0)
    seconds = []
    for screen in ("auto", "average"):
        start = process_time()
        run(rows, graph, method, screen=screen)
        seconds.append(process_time() - start)
    return f"{seconds[0]:.1f} / {seconds[1]:.1f}"


def main() -> None:
    """Print the table."""
    flags = parser(__doc__)
    flags.add_argument("--methods", nargs="+", choices=PENALTIES, default=list(PENALTIES))
    given = flags.parse_args()
    warnings.simplefilter("ignore")
    lines = []
    for method in given.methods:
        for name in (PENALTIES[method], "School", "survey"):
            cells = summarise(method, name)
            seconds = compare_times(method, name) if name == PENALTIES.get(method) else ""
            lines.append([f"`{method}`", name, *cells, seconds])
            say(" ".join(lines[-1]))
    head = ["method", "set", "no screen", "screened", *(f"attacked: {name}" for name in GRAPHS), "over no screen"]
    print(table([*head, "gain kept", "kept under attack", "seconds"], lines))


if __name__ == "__main__":
    main()
