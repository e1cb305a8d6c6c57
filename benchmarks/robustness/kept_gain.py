"""Measure the errors that `dmtl leaderboard --tasks` shows, and write them into dmtl/study/kept.csv.

    python benchmarks/robustness/kept_gain.py [--data FOLDER] [--parts server auto others] [--sets exam groups]

dmtl/study/kept.py has the rules. Without --data only sets that need no file are measured.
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
from dmtl.study.board import NONE, Board, Errors
from dmtl.study.kept import ALONE, BLIND, BOARD_SEEDS, CENTRAL, KEPT, built, error_of, measured
from dmtl.study.related import SETS, related

METHODS = {
    "auto": ("auto",),
    "others": ("empirical-bayes", "network-lasso", "laplacian", "laplacian/gate-cap-anchor"),
}


def on_a_server(name: str, folder: str, seed: int) -> tuple[float, float]:
    """Return the errors of learning alone and of the central reference; strengths suit the test rows."""
    rows = related(name, seed, folder)
    tasks = [built(data) for data in rows]
    server = Server(rows)

    def best(*grids) -> float:
        return min(error_of(tasks, models.reshape(len(tasks), -1)) for grid in grids for models in grid)

    alone = error_of(tasks, [task.solution for task in tasks])
    return alone, best(server.mean_regularised(), server.trace_norm())


def store(errors: Errors) -> None:
    """Replace these errors in the file of the board."""
    KEPT.write(Board.published(KEPT) | errors, KEPT.file)


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--data", default="", metavar="FOLDER")
    flags.add_argument("--parts", nargs="+", default=["auto"], choices=["server", *METHODS])
    flags.add_argument("--sets", nargs="+", default=list(SETS), choices=list(SETS))
    flags.add_argument("--jobs", type=int, default=os.cpu_count())
    given = flags.parse_args()
    os.environ.update(ONE_THREAD)
    names = [name for name in given.sets if given.data or not SETS[name].in_file]
    for name in names if "server" in given.parts else ():
        with ProcessPoolExecutor(given.jobs) as pool:
            references = zip(*pool.map(partial(on_a_server, name, given.data), KEPT.seeds), strict=True)
            store(dict(zip(product((ALONE, CENTRAL), [name], [NONE]), references, strict=True)))
    methods = [method for part in given.parts for method in METHODS.get(part, ())]
    places = [*product(methods, filter(KEPT.has_gain, names), (NONE, *BLIND))]
    for errors in measured(places, KEPT.seeds[:BOARD_SEEDS], given.data, given.jobs):
        store(errors)


if __name__ == "__main__":
    main()
