"""How much of a server's gain `--algorithm auto` keeps, without an attack and with four Byzantine ranks of twenty.

    python benchmarks/robustness/kept_gain.py [--data FOLDER] [--parts server auto others] [--seeds 13]

dmtl/study/kept.py has the rules. The parts `server`, `auto` and `others` measure errors and write them into
dmtl/study/kept.csv, from which the tables are printed; without --parts nothing is measured.
Without --data only sets that need no file are measured.
"""

from __future__ import annotations

import os
import sys
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import product
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser
from benchmarks.robustness.server import Server
from dmtl.study.board import NONE, Board
from dmtl.study.kept import (
    ALONE,
    BARBELL,
    BLIND,
    BOARD_SEEDS,
    CENTRAL,
    FORGERIES,
    KEPT,
    RING,
    WRONG_ROWS,
    built,
    error_of,
    measured,
)
from dmtl.study.related import SETS, related
from dmtl.study.statistics import paired_ratio
from dmtl.study.tables import markdown

AUTO = "auto"
ATTACKS = (*BLIND, *WRONG_ROWS)
CUTTING = ("sign-flip", *FORGERIES)
"""Relays that drop summaries cut a ring or a barbell. Ranks with wrong rows relay honestly on any graph."""
SLOW_SEEDS = BOARD_SEEDS
"""WISDM has only the seeds of the board, since a run takes thirty times as long."""
OTHERS = ("empirical-bayes", "network-lasso", "laplacian", "laplacian/gate-cap-anchor")


def on_a_server(name: str, folder: str, seed: int) -> tuple[float, float]:
    """Return the errors of learning alone and of the central reference; strengths suit the test rows."""
    rows = related(name, seed, folder)
    tasks = [built(data) for data in rows]
    server = Server(rows)

    def best(*grids) -> float:
        return min(error_of(tasks, models.reshape(len(tasks), -1)) for grid in grids for models in grid)

    alone = error_of(tasks, [task.solution for task in tasks])
    return alone, best(server.mean_regularised(), server.trace_norm())


def describe_share(share: float, low: float, high: float) -> str:
    """Return a share with its interval, which has no ends if the server's own gain may be chance."""
    ends = f"{low:.0f} to {high:.0f}" if np.isfinite(low) else "unbounded"
    return f"{share:.0f} ({ends})"


def tables(errors) -> None:
    """Print the shares that are kept, and the errors against learning alone, on the seeds after those of the board."""

    def select(place) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
        measured_errors = errors[place]
        references = KEPT.references(place[1]).values()
        first = BOARD_SEEDS if len(measured_errors) > SLOW_SEEDS else 0
        alone, central = (np.array(row[first : len(measured_errors)]) for row in references)
        return np.array(measured_errors[first:]), alone, central

    def find_worst(setting: str, attacks) -> str:
        return max(attacks, key=lambda attack: select((AUTO, setting, attack))[0].mean())

    def keep(setting: str, attacks) -> tuple[float, float, float]:
        ours, alone, central = select((AUTO, setting, find_worst(setting, attacks)))
        return paired_ratio(100 * (alone - ours), alone - central)

    def compare_with_alone(setting: str, attacks) -> str:
        ours, alone, _ = select((AUTO, setting, find_worst(setting, attacks)))
        return f"{ours.mean() / alone.mean():.2f}, lower in {(ours < alone).sum()} of {len(ours)}"

    columns = {
        "no attack": ("", [NONE]),
        "bad ranks silent": ("", ["sign-flip"]),
        "worst attack": ("", ATTACKS),
        "ring, silent": (RING, ["sign-flip"]),
        "ring, worst attack": (RING, CUTTING),
        "barbell, worst attack": (BARBELL, CUTTING),
    }
    shares = {name: [keep(name + graph, attacks) for graph, attacks in columns.values()] for name in SETS}
    lines = [["kept, %", *columns, "the worst attack", "worst over alone", "on the ring"]]
    for name, row in shares.items():
        cells = [describe_share(*share) for share in row]
        ratios = [compare_with_alone(name, ATTACKS), compare_with_alone(name + RING, CUTTING)]
        lines.append([name, *cells, f"`{find_worst(name, ATTACKS)}`", *ratios])
    means = np.mean([[share[0] for share in row] for name, row in shares.items() if name != "parkinsons"], axis=0)
    lines.append(["mean without parkinsons", *(f"{mean:.0f}" for mean in means), "", "", ""])
    print(markdown(lines))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--data", default="", metavar="FOLDER")
    flags.add_argument("--parts", nargs="+", default=[], choices=["server", "auto", "others"])
    flags.add_argument("--sets", nargs="+", default=list(SETS), choices=list(SETS))
    flags.add_argument("--seeds", type=int, default=len(KEPT.seeds))
    flags.add_argument("--jobs", type=int, default=os.cpu_count())
    given = flags.parse_args()
    os.environ["OMP_NUM_THREADS"] = os.environ["OPENBLAS_NUM_THREADS"] = "1"
    names = [name for name in given.sets if given.data or not SETS[name].in_file]
    seeds = KEPT.seeds[: given.seeds]

    def keep(errors) -> None:
        KEPT.write(Board.published(KEPT) | errors, KEPT.file)

    for name in names if "server" in given.parts else ():
        with ProcessPoolExecutor(given.jobs) as pool:
            references = zip(*pool.map(partial(on_a_server, name, given.data), seeds), strict=True)
            keep(dict(zip(product((ALONE, CENTRAL), [name], [NONE]), references, strict=True)))
    if "auto" in given.parts:
        for name in names:
            places = [*product([AUTO], [name], (NONE, *ATTACKS))]
            places += product([AUTO], [name + RING, name + BARBELL], CUTTING)
            keep(*measured(places, seeds[:SLOW_SEEDS] if name == "wisdm" else seeds, given.data, given.jobs))
    if "others" in given.parts:
        places = [*product(OTHERS, filter(KEPT.has_gain, names), (NONE, *BLIND))]
        for errors in measured(places, seeds[:BOARD_SEEDS], given.data, given.jobs):
            keep(errors)
    tables(Board.published(KEPT))


if __name__ == "__main__":
    main()
