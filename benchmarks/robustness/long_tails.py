"""What false tasks with very large values of a skewed column cost the honest tasks of ``auto``.

    python benchmarks/robustness/long_tails.py [--seeds 41 42 43 44 45]

Forty tasks have six rows of one log-normal column, whose slopes are normal around 2. The false tasks have values 15
times as large and the slope 0, so they decide the common slope. The table has the geometric mean of the honest tasks'
test RMSE over that of learning alone.
"""

from __future__ import annotations

import sys
import warnings
from itertools import product
from pathlib import Path

import numpy as np
import pandas as pd

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser
from dmtl.study.tables import format_markdown_rows

TASKS = 40


def measure_ratio(false_tasks: int, deviation: float, seed: int) -> float:
    """Return the test RMSE of ``auto`` over that of learning alone, if slopes have this standard ``deviation``."""
    rng = np.random.default_rng(seed)
    is_false = np.arange(TASKS) < false_tasks
    slopes = np.where(is_false, 0.0, rng.normal(2, deviation, TASKS))
    levels = rng.normal(size=TASKS)
    site = np.arange(TASKS).repeat(106)
    x = rng.lognormal(0, 1.2, len(site)) * np.where(is_false[site], 15, 1)
    table = pd.DataFrame({"site": site, "x": x, "y": levels[site] + slopes[site] * x + rng.normal(size=len(site))})
    is_training = table.groupby("site").cumcount() < 6
    test = table[~is_training & ~is_false[site]]
    errors = []
    for algorithm in ("auto", "local:best=true"):
        model = dmtl.fit(table[is_training], "y", "site", algorithm=algorithm, folds=0, progress=False)
        errors.append(np.sqrt(np.mean((model.predict(test) - test["y"]) ** 2)))
    return float(errors[0] / errors[1])


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[41, 42, 43, 44, 45])
    seeds = flags.parse_args().seeds
    warnings.simplefilter("ignore")
    lines = [["deviation of the slopes", "false tasks", "`auto` / alone", "worst draw"]]
    for deviation, false_tasks in product((0.3, 1.0), (0, 1, 8)):
        ratios = [measure_ratio(false_tasks, deviation, seed) for seed in seeds]
        lines.append([str(deviation), str(false_tasks), f"{np.exp(np.log(ratios).mean()):.2f}", f"{max(ratios):.2f}"])
    print(format_markdown_rows(lines))


if __name__ == "__main__":
    main()
