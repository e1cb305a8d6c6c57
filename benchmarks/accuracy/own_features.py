"""What the recommended methods lose if each task depends strongly on a feature of its own.

    python benchmarks/accuracy/own_features.py [--seeds 1 2 3]

Twelve tasks with six neighbours have 30 training rows of 20 features. Each has the slope 3 for its own feature and for
a common one, and noise of variance 1. The table has the mean test RMSE over that of learning alone.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser
from dmtl.study.tables import format_markdown_rows

METHODS = ("auto", "empirical-bayes", "laplacian:strength=auto")


def measure_error(algorithm: str, seed: int) -> float:
    """Return the tasks' mean test RMSE in one draw."""
    rng = np.random.default_rng(seed)
    features = rng.normal(size=(12, 300, 20))
    arrays = [(x, 3 * (x[:, task] + x[:, -1]) + rng.normal(size=len(x))) for task, x in enumerate(features)]
    result = dmtl.simulate("random-regular:d=6", arrays, algorithm, loss="least-squares", test=0.9, seed=seed)
    return float(result.summary()["test_rmse"].mean())


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    seeds = flags.parse_args().seeds
    warnings.simplefilter("ignore")
    alone = np.array([measure_error("local:best=true", seed) for seed in seeds])
    lines = [["method", "error / alone", "worst draw"]]
    for method in METHODS:
        ratios = np.array([measure_error(method, seed) for seed in seeds]) / alone
        lines.append([f"`{method}`", f"{ratios.mean():.2f}", f"{ratios.max():.2f}"])
    print(format_markdown_rows(lines))


if __name__ == "__main__":
    main()
