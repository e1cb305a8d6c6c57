"""Measure the errors that `dmtl leaderboard --tasks` shows, and write them into dmtl/study/kept.csv.

    python benchmarks/robustness/kept_gain.py [--data FOLDER] [--parts alone server auto others] [--sets exam groups]

dmtl/study/kept.py has the rules. Without --data it measures the sets that are fetched or need no file.
"""

from __future__ import annotations

import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import product
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import ONE_THREAD, parser
from benchmarks.robustness.server import Server
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.data._published import is_fetched
from dmtl.study.board import NONE, Board, Errors
from dmtl.study.kept import (
    ALONE,
    BLIND,
    BOARD_SEEDS,
    CENTRAL,
    KEPT,
    build_linear_task,
    compute_test_error,
    measure_errors,
)
from dmtl.study.related import SETS, load_related_tasks

METHODS = {
    "auto": ("auto",),
    "others": ("empirical-bayes", "network-lasso", "laplacian", "laplacian/gate-cap-anchor"),
}


def measure_alone(name: str, folder: str, seed: int) -> float:
    """Return the error of local:best=true."""
    tasks = [build_linear_task(data) for data in load_related_tasks(name, seed, folder)]
    return compute_test_error(tasks, fit_baseline_models(tasks))


def measure_server(name: str, folder: str, seed: int) -> float:
    """Return the error of the central reference, whose strengths suit the test rows."""
    rows = load_related_tasks(name, seed, folder)
    tasks = [build_linear_task(data) for data in rows]
    server = Server(rows)
    grids = server.mean_regularised(), server.trace_norm()
    return min(compute_test_error(tasks, models.reshape(len(tasks), -1)) for grid in grids for models in grid)


def store(errors: Errors) -> None:
    """Replace these errors in the file of the board."""
    KEPT.write(Board.read_published_errors(KEPT) | errors, KEPT.file)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--data", default="", metavar="FOLDER")
    flags.add_argument("--parts", nargs="+", default=["auto"], choices=["alone", "server", *METHODS])
    flags.add_argument("--sets", nargs="+", default=list(SETS), choices=list(SETS))
    flags.add_argument("--jobs", type=int, default=os.cpu_count())
    given = flags.parse_args()
    os.environ.update(ONE_THREAD)
    names = [name for name in given.sets if given.data or not SETS[name].in_file or is_fetched(name)]
    for part, row, measure in (("alone", ALONE, measure_alone), ("server", CENTRAL, measure_server)):
        for name in names if part in given.parts else ():
            with ProcessPoolExecutor(given.jobs) as pool:
                store({(row, name, NONE): tuple(pool.map(partial(measure, name, given.data), KEPT.seeds))})
    methods = [method for part in given.parts for method in METHODS.get(part, ())]
    places = [*product(methods, filter(KEPT.has_gain, names), (NONE, *BLIND))]
    for errors in measure_errors(places, KEPT.seeds[:BOARD_SEEDS], given.data, given.jobs):
        store(errors)


if __name__ == "__main__":
    main()
