"""Online errors on streams of related tasks, with relations learnt online by 'drom' and without.

    python benchmarks/accuracy/online_streams.py [--jobs 2] [--seeds 5] [--tune 2]
        [--methods "drom exact" "no cooperation"]

24 ranks with one task each: two classes, 40 features and a bias, w_t = U v_t of rank 3 ('synthetic', low-rank, no
noise), hinge loss, and one row per round for 400 rounds; with clean labels, and with a fifth of all labels flipped. A
figure is the share in percent of rows whose label the model predicted wrongly before it learnt from them, flipped
labels included: mean and standard deviation over seeds, and in brackets the worst task, averaged over seeds. Other
seeds (--tune) select the settings of each line by the mean error.
"""

from __future__ import annotations

import sys
from concurrent.futures import ProcessPoolExecutor
from itertools import product
from pathlib import Path
from typing import NamedTuple

import numpy as np

from dmtl.core.errors import DivergedError
from dmtl.runtime.simulated import run_nodes

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, planned

RANKS, FEATURES, RANK, ROUNDS = 24, 40, 3, 400
TEST = 0.1
ROWS = round(ROUNDS / (1 - TEST))
TUNING, FIRST = 2000, 100
"""first seed for the selection of settings, and first reported seed; neither was used while the method was developed"""
FLIPS = (0.0, 0.2)
STEPS = ("0.03/sqrt(t)", "0.1/sqrt(t)", "0.2/sqrt(t)")
RANDOM = "erdos-renyi:p=0.3"
GRAPHS = {"no cooperation": ("complete",), "laplacian": ("complete", "ring"), "exact": ("complete", "ring")}
"""part of a method's name -> its graphs; gossip omits the complete graph, on which it is exact; others have all"""


class Cell(NamedTuple):
    """One method on one graph."""

    method: str
    graph: str
    flips: float


class Run(NamedTuple):
    """One specification on one seed."""

    spec: str
    graph: str
    flips: float
    seed: int


def grid(method: str) -> list[str]:
    """Return the specifications to choose from."""
    if method == "no cooperation":
        return [f"local:step_size={step}" for step in (*STEPS, "0.5/sqrt(t)", "1/sqrt(t)")]
    if method == "no cooperation, dual averaging":
        return [f"drom:step_size={step},g=0" for step in STEPS]
    if method == "laplacian":
        return [f"laplacian:step_size={s},strength={c}" for s, c in product(("0.2/sqrt(t)", "0.5/sqrt(t)"), (0.1, 1))]
    _, sums, *capped = method.split()
    more = {"exact": "", "local": ",sums=local"}.get(sums, f",sums=gossip,rounds={sums.removeprefix('J=')}")
    strengths = (0.005, 0.02) if sums in ("exact", "local", "J=1") else (0.01, 0.04)
    caps = (",cap=1.5", ",cap=3") if capped else ("",)
    return [f"drom:step_size={s},g={g}{more}{cap}" for s, g, cap in product(STEPS, strengths, caps)]


def errors(run: Run) -> np.ndarray:
    """Return the error (ranks,) of each task on its stream; NaN if the run diverged."""
    settings = {
        "data": f"synthetic:shape=low-rank,features={FEATURES},rank={RANK},classes=2,rows={ROWS},noise=0"
        + (f",flips={run.flips}" if run.flips else ""),
        "task": "hinge",
        "stream": 1,
        "standardise": "own",
        "test": TEST,
        "algorithm": run.spec,
        "topology": run.graph,
        "ranks": RANKS,
        "seed": run.seed,
    }
    _, nodes = planned(settings)
    try:
        states = run_nodes(nodes, ROUNDS)
    except DivergedError:
        return np.full(RANKS, np.nan)
    return np.array([state.model.online.wrong / state.model.online.rows for state in states])


def cells(methods: list[str]) -> list[Cell]:
    """Return all cells of these methods, by default of all."""
    known = ["no cooperation", "no cooperation, dual averaging", "laplacian", "drom exact", "drom exact capped"]
    known += ["drom J=1", "drom J=4", "drom J=8", "drom J=8 capped", "drom local", "drom local capped"]
    chosen = []
    for method, flips in product(methods or known, FLIPS):
        others = (RANDOM, "ring") if "J=" in method else ("complete", RANDOM, "ring")
        graphs = next((graphs for part, graphs in GRAPHS.items() if part in method), others)
        chosen += [Cell(method, graph, flips) for graph in graphs]
    return chosen


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--jobs", type=int, default=1)
    flags.add_argument("--seeds", type=int, default=5)
    flags.add_argument("--tune", type=int, default=2, help="seeds that select the settings")
    flags.add_argument("--methods", nargs="*", default=[])
    given = flags.parse_args()
    with ProcessPoolExecutor(given.jobs) as pool:
        for cell in cells(given.methods):
            specs = grid(cell.method)
            runs = [Run(s, cell.graph, cell.flips, TUNING + seed) for s in specs for seed in range(given.tune)]
            means = np.array(list(pool.map(errors, runs))).reshape(len(specs), -1).mean(axis=1)
            best = specs[int(np.nanargmin(means))]
            last = [Run(best, cell.graph, cell.flips, FIRST + seed) for seed in range(given.seeds)]
            run_errors = np.array(list(pool.map(errors, last)))
            mean, worst = 100 * run_errors.mean(), 100 * run_errors.max(axis=1).mean()
            spread = 100 * run_errors.mean(axis=1).std()
            name = f"{cell.method:30} {cell.graph:18} flips {cell.flips:3}"
            print(f"{name}  {mean:5.1f} +- {spread:3.1f}  ({worst:4.1f})  {best}", flush=True)


if __name__ == "__main__":
    main()
