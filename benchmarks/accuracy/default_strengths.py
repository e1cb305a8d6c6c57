"""Relative strengths that predict well on several data sets: from these figures the defaults of the methods are chosen.

    python benchmarks/accuracy/default_strengths.py --data FOLDER [--seeds 2] [--methods trace-norm ...]

FOLDER is that of real_tasks.py. An entry is the squared error on test rows (Landmine: the logistic loss) in percent of
the best entry of its data set, a mean over seeds; 'worst' is the largest of them. Drawn tasks are those of
drawn_tasks.py, 20 tasks with 40 features and 14 or 20 training rows, some with two outliers. Behind a slash stands the
share of the outliers, and of the other tasks, whose second part is not 0. Intercepts are free.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from time import perf_counter
from typing import Any

import numpy as np

from dmtl.algorithms.common.slopes import slopes
from dmtl.algorithms.penalties import norms, spectral, sums
from dmtl.algorithms.penalties.penalty import columns
from dmtl.core.strengths import absolute

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.accuracy.drawn_tasks import INLIERS, D, T, draw
from benchmarks.accuracy.real_tasks import SETS, Penalised, Stacked
from benchmarks.accuracy.real_tasks_data import Rows
from benchmarks.harness import parser, require_data, say, table

RIDGE = 1e-3
"""that of a task by default"""
SHARES = (1, 2, 3, 5, 7, 10, 15, 20, 40)
PAIRS = ((2, 2), (5, 5), (5, 6), (7, 7), (7, 8), (10, 10), (10, 15), (20, 20), (20, 30), (40, 40))
METHODS: dict[str, tuple[Callable[..., Any], tuple[Any, ...]]] = {
    "trace-norm": (spectral.LowRank, SHARES),
    "joint-sparse": (norms.Rows, SHARES),
    "l1inf": (norms.Peaks, SHARES),
    "l1": (norms.Entries, SHARES),
    "columns": (norms.Columns, SHARES),
    "robust-mtl": (sums.Robust, PAIRS),
    "rmtfl": (sums.RobustFeatures, PAIRS),
    "dirty": (sums.Dirty, PAIRS),
}
DRAWN = ("low-rank", "clustered", "joint-sparse", "joint-sparse with outliers")


class Free:
    """A penalty on all parameters but the intercept, the last one of each part."""

    def __init__(self, penalty: Any) -> None:
        self.penalty, self.copies = penalty, penalty.copies

    def prox(self, v: np.ndarray, step: float) -> np.ndarray:
        rows = np.arange(1, len(v) + 1) % (len(v) // self.copies) > 0
        near = v.copy()
        near[rows] = self.penalty.prox(v[rows], step)
        return near


def load(which: str, folder: Any, seed: int) -> tuple[list[Rows], int]:
    """Return the tasks of a real or a drawn data set, and their number of classes."""
    if which in SETS:
        return SETS[which].load(folder, seed, 0.5 if which == "landmine" else SETS[which].shares[0]), SETS[
            which
        ].classes
    made = draw(which, seed)
    tasks = []
    for task, (x, _), truth in zip(made.tasks, made.rows, made.truth.T, strict=True):
        rng = np.random.default_rng([seed, len(tasks)])
        fresh = rng.standard_normal((200, D)) * x.std()
        tasks.append(Rows((task.parts.train.x, task.parts.train.y), (fresh, fresh @ truth)))
    return tasks, 0


def error(models: np.ndarray, tasks: list[Rows], classes: int) -> float:
    """Return the mean loss on the test rows."""
    losses = []
    for (x, y), w in zip((task.test for task in tasks), models.T, strict=True):
        scores = x @ w[:-1] + w[-1]
        losses.append(np.logaddexp(0, -(2 * y - 1) * scores) if classes else (y - scores) ** 2)
    return float(np.mean(np.concatenate(losses)))


def outliers(lower: np.ndarray) -> np.ndarray:
    """Return the share of the outliers, and of the other tasks, with a second part."""
    used = np.abs(lower[:-1]).max(axis=0) > 0
    return np.array([used[INLIERS:].mean(), used[:INLIERS].mean()]) if len(used) == T else np.full(2, used.mean())


def measured(name: str, which: str, folder: Any, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the error of each candidate, and how many tasks have a second part."""
    (kind, shares), (tasks, classes) = METHODS[name], load(which, folder, seed)
    losses, errors, used, warm = Stacked(tasks, classes), [], [], None
    slope = slopes(losses.tasks)
    for share in shares[::-1]:
        each = share if isinstance(share, tuple) else (share,)
        penalty = Free(absolute(kind(*(f"{number}%" for number in each)), slope))
        warm = Penalised(losses, RIDGE, penalty).solve(warm)
        errors.append(error(columns(warm, penalty.copies), tasks, classes))
        used.append(outliers(warm[len(warm) // 2 :]) if penalty.copies == 2 else np.zeros(0))
    return np.array(errors[::-1]), np.array(used[::-1])


def main() -> None:
    flags = parser(__doc__, data=True)
    flags.add_argument("--seeds", type=int, default=2)
    flags.add_argument("--methods", nargs="+", default=list(METHODS), choices=METHODS)
    flags.add_argument("--sets", nargs="+", default=["school", "exam", "landmine", *DRAWN])
    given = flags.parse_args()
    require_data(flags, given)
    start = perf_counter()
    for name in given.methods:
        shares, cells, every = METHODS[name][1], [], []
        for which in given.sets:
            results = [measured(name, which, given.data, seed) for seed in range(given.seeds)]
            errors, used = (np.mean(part, axis=0) for part in zip(*results, strict=True))
            every.append(100 * errors / errors.min())
            second = [f" / {one:.1f} {other:.1f}" for one, other in used] if used.size else [""] * len(errors)
            cells.append([f"{value:.1f}{more}" for value, more in zip(every[-1], second, strict=True)])
            say(f"{name}, {which}: {perf_counter() - start:.0f} s")
        worst = [f"{value:.1f}" for value in np.max(every, axis=0)]
        rows = [[str(share), *row] for share, *row in zip(shares, *cells, worst, strict=True)]
        print(f"\n{name}:\n\n{table(['%', *given.sets, 'worst'], rows)}", flush=True)


if __name__ == "__main__":
    main()
