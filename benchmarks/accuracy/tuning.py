"""Measure --tune against the best strength in hindsight, and the features that screened penalties select.

    python benchmarks/accuracy/tuning.py [--seeds 30 31] [--slow]

It needs 'dmtl fetch school computer-survey'. further.md explains the tables.
"""

from __future__ import annotations

import sys
import warnings
from functools import cache
from pathlib import Path
from time import process_time
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import numpy as np

import dmtl
from benchmarks.harness import parser
from benchmarks.robustness.screened import BYZANTINE, GRAPHS, HONEST, RANKS, RECORD_ATTACKS, draw_rows, run
from dmtl.data import Dataset
from dmtl.experiment.specs import make
from dmtl.experiment.tuning import candidates
from dmtl.tasks import LeastSquares

PAIRS = (
    *(("joint-sparse", "sparse"), ("rmtfl", "sparse"), ("trace-norm", "low rank"), ("robust-mtl", "low rank")),
    *(("relationship", "low rank"), ("clustered", "clusters"), ("mean-regularised", "one cluster")),
    *(("laplacian", "one cluster"), ("trace-norm", "survey"), ("clustered", "survey"), ("joint-sparse", "School")),
    *(("joint-sparse", "sparse classes"), ("laplacian", "one cluster classes"), ("smtl", "low rank")),
    *((method, "one cluster") for method in ("hierarchical", "dmtrl", "dinuzzo")),
)
SLOW_PAIRS = (
    *((method, "one cluster") for method in ("network-lasso", "mocha", "pmtl")),
    *(("frank-wolfe", "low rank"), ("dirty", "sparse")),
)
SAME_MINIMISER = {"smtl": "trace-norm", "mocha": "dmtrl", "pmtl": "dmtrl"}
"""A faster method for the search in hindsight."""


def draw_tasks(name: str, seed: int) -> Any:
    """Return the rows of ``draw_rows``. Classes are the signs of its targets."""
    x, y, count = draw_rows(name.removesuffix(" classes"), seed, RANKS)
    return x, 1 * (y > 0) if name.endswith("classes") else y, count


def measure_tuning(method: str, rows: Any) -> list[float]:
    """Return the errors alone, by default, tuned and in hindsight, and the seconds by default and tuned."""
    loss = "logistic" if rows[1].dtype.kind == "i" else "least-squares"
    reference = SAME_MINIMISER.get(method, method)

    @cache
    def fit(algorithm: str, **settings: Any) -> tuple[float, float]:
        began = process_time()
        errors = run(rows, GRAPHS["complete"], algorithm, task=loss, **settings)
        return float(np.mean([*errors.values()])), process_time() - began

    (path,) = candidates("strength", make("algorithm", {"name": reference}), LeastSquares(), fine=True).paths
    methods = [f"{reference}:{label}" for label in path.labels]
    methods[path.first] = reference
    best = path.first
    for step in (-2, 2, -1, 1):
        while 0 <= best + step < len(methods) and fit(methods[best + step])[0] < fit(methods[best])[0]:
            best += step
    default, seconds = fit(method)
    tuned, tuned_seconds = fit(method, tune="auto")
    return [fit("local:best=true", rounds=1)[0], default, tuned, fit(methods[best])[0], seconds, tuned_seconds]


def measure_selection(method: str, rows: Any, attack: str) -> float:
    """Return the mean F1 of the honest tasks' features, of which the first four are true."""
    features, targets, count = rows
    data = [Dataset(x[:count], y[:count], x[:0], y[:0], x[:0], y[:0]) for x, y in zip(features, targets, strict=True)]
    tasks = [*map(LeastSquares().build, data)]
    result = dmtl.simulate(
        "complete", tasks, method, screen="auto", byzantine=dict.fromkeys(BYZANTINE, attack), curves=False
    )
    used = np.array(result.models)[HONEST, :-1] != 0
    return float(np.mean(2 * used[:, :4].sum(axis=1) / (4 + used.sum(axis=1))))


def print_selection(draws: list[Any]) -> None:
    """Print the table of selected features."""
    print("| method | mean F1 | worst attack and draw |\n|---|---|---|")
    for method in ("joint-sparse", "rmtfl", "dsml"):
        scores = [measure_selection(method, rows, attack) for rows in draws for attack in RECORD_ATTACKS]
        print(f"| `{method}` | {np.mean(scores):.2f} | {min(scores):.2f} |", flush=True)


def main() -> None:
    """Print the tables."""
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[30, 31])
    flags.add_argument("--slow", action="store_true", help="tune the five methods with slow solvers instead")
    flags.add_argument("--methods", nargs="+", help="tune only these of the methods")
    given = flags.parse_args()
    warnings.simplefilter("ignore")

    def draw(name: str) -> list[Any]:
        return [draw_tasks(name, seed) for seed in given.seeds]

    if not given.slow:
        print_selection(draw("sparse"))
    print(
        "\n| method | tasks | alone | default | tuned | best | tuned / best | worst draw | time |\n" + "|---" * 9 + "|"
    )
    for method, name in SLOW_PAIRS if given.slow else PAIRS:
        if given.methods and method not in given.methods:
            continue
        draws = np.array([measure_tuning(method, rows) for rows in draw(name)])
        means = draws.mean(axis=0)
        cells = " | ".join(
            f"{value:.3f}" for value in (*means[:4], means[2] / means[3], max(draws[:, 2] / draws[:, 3]))
        )
        print(f"| `{method}` | {name} | {cells} | {means[5] / means[4]:.0f} |", flush=True)


if __name__ == "__main__":
    main()
