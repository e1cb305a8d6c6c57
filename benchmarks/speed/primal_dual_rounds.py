"""The rounds that primal-dual methods need with the chosen penalty parameter, the declared default, and the best one.

    dmtl fetch school
    python benchmarks/speed/primal_dual_rounds.py [--methods pdmm] [--sets school] [--ranks 8 32] [--graphs ring]

A run is finished when its models are within 0.1 % of the minimiser, or after 3,000 rounds. The best value is searched
among the chosen one times powers of 2. For 'network-lasso', a run of full length stands in for the minimiser, so
choose data on which it converges. Each run goes to standard error. further-data.md describes the table.
"""

from __future__ import annotations

import sys
import warnings
from contextlib import suppress
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, say, table
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.observers import Observer
from dmtl.runtime.runner import Runner
from dmtl.settings.config import parse_config

SETTINGS = {"pdmm": "rho", "dadmm": "rho", "network-lasso": "sigma"}
MAX_ROUNDS = 3000
TOLERANCE = 1e-3


class Arrival(Observer):
    """Ends a run by StopIteration when its models are near the minimiser, and keeps the last round and models."""

    def __init__(self, minimiser: np.ndarray | None) -> None:
        self.minimiser = minimiser

    def on_evaluation(self, evaluation: Evaluation) -> None:
        self.round = evaluation.round
        self.models = np.array([state.x for state in evaluation.states])
        if self.minimiser is None:
            return
        if np.mean((self.models - self.minimiser) ** 2) < TOLERANCE**2 * np.mean(self.minimiser**2):
            raise StopIteration


def run_method(settings: dict[str, Any], method: str, minimiser: np.ndarray | None, rounds: int) -> Arrival:
    arrival = Arrival(minimiser)
    every = rounds if minimiser is None else 4
    plan = dmtl.plan(parse_config({**settings, "algorithm": method, "rounds": rounds, "eval_every": every}))
    with suppress(StopIteration):
        Runner(plan, observers=[arrival], progress=False).run(judge=False)
    return arrival


def find_common_minimiser(tasks: list[Any]) -> np.ndarray:
    """Minimise the sum of the losses by Newton's method."""
    model = np.zeros(tasks[0].dim)
    for _ in range(20):
        model -= np.linalg.solve(sum(task.curvature(model) for task in tasks), sum(task.grad(model) for task in tasks))
    return model


def count_rounds(settings: dict[str, Any], method: str) -> tuple[int, int, int]:
    """Return the rounds with the chosen value, with the declared default, and with the best value."""
    plan = dmtl.plan(parse_config({**settings, "algorithm": method}))
    tasks = [plan.node(rank).task for rank in plan.held]
    name = SETTINGS[method]
    declared = getattr(type(plan.method)(), name) or max(task.smoothness for task in tasks) / 4
    chosen = getattr(plan.method, name) or declared
    if method == "network-lasso":
        minimiser = run_method(settings, method, None, MAX_ROUNDS).models
    else:
        minimiser = find_common_minimiser(tasks)

    def count(value: float, max_rounds: int) -> int:
        return run_method(settings, f"{method}:{name}={value}", minimiser, max_rounds).round

    chosen_rounds = count(chosen, MAX_ROUNDS)
    declared_rounds = chosen_rounds if chosen == declared else count(declared, MAX_ROUNDS)
    best_rounds = chosen_rounds
    for factor in (0.5, 2):
        value = chosen * factor
        while (rounds := count(value, best_rounds)) < best_rounds:
            best_rounds = rounds
            value *= factor
    say(f"{method} {[*settings.values()]}: {chosen:.2g} {chosen_rounds} {declared_rounds} {best_rounds}")
    return chosen_rounds, declared_rounds, min(best_rounds, declared_rounds)


def main() -> None:
    options = parser(__doc__)
    options.add_argument("--methods", nargs="+", default=["pdmm"], choices=SETTINGS)
    options.add_argument("--sets", nargs="+", default=["synthetic", "school", "exam"])
    options.add_argument("--ranks", nargs="+", type=int, default=[8, 32, 64])
    options.add_argument("--graphs", nargs="+", default=["ring", "torus", "random-regular:d=6", "complete"])
    options.add_argument("--seed", type=int, default=101)
    given = options.parse_args()
    warnings.simplefilter("ignore")
    rows = []
    for method, data in product(given.methods, given.sets):
        counts = []
        for ranks, graph in product(given.ranks, given.graphs):
            size = {"ranks": ranks} if data.startswith("synthetic") else {"tasks": f"0-{ranks - 1}"}
            counts.append(count_rounds({"data": data, **size, "topology": graph, "seed": given.seed}, method))
        chosen, declared, best = np.transpose(counts)
        ratios = (chosen / best, declared / best, chosen / declared)
        rows.append([f"`{method}`", data, *(f"{np.median(ratio):.2f} ({ratio.max():.2f})" for ratio in ratios)])
    print(table(["method", "data", "chosen / best", "declared / best", "chosen / declared"], rows))


if __name__ == "__main__":
    main()
