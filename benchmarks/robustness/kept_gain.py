"""How much of a server's gain `--algorithm auto` keeps, without an attack and beside four Byzantine ranks of twenty.

    python benchmarks/robustness/kept_gain.py [--data FOLDER] [--parts server auto others schools] [--seeds 10]

dmtl/study/kept.py has the rules. The parts `server`, `auto` and `others` measure errors and write them into
dmtl/study/kept.csv, from which the tables are printed; without --parts nothing is measured. `schools` compares methods
on all 139 schools without attackers, and needs statsmodels. Without --data only sets that need no file are measured.
"""

from __future__ import annotations

import os
import sys
import warnings
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import product
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser
from benchmarks.robustness.server import Server
from dmtl.data import Dataset
from dmtl.study.board import NONE, Board
from dmtl.study.kept import ALONE, BLIND, BOARD_SEEDS, CENTRAL, KEPT, RING, built, error_of, measured
from dmtl.study.related import SETS, on_common_scale, related, rows_of
from dmtl.study.statistics import interval
from dmtl.study.tables import markdown

AUTO, ARMUL = "auto", "armul"
KNOWING = ("hug", "push")
AIMED = ("mirror", "forge:aim=erase", "forge:aim=mislead")
"""the attacks on a ring: the others do less harm with six neighbours"""
OTHERS = ("network-lasso", "laplacian", "laplacian/gate-cap-anchor")


def on_a_server(name: str, folder: str, seed: int) -> tuple[float, float, float]:
    """Return the errors of learning alone, of the central reference and of ARMUL; strengths suit the test rows."""
    rows = related(name, seed, folder)
    tasks, server = [built(data) for data in rows], Server(rows)

    def best(*grids) -> float:
        return min(error_of(tasks, models.reshape(len(tasks), -1)) for grid in grids for models in grid)

    alone = error_of(tasks, [task.solution for task in tasks])
    return alone, best(server.mean_regularised(), server.trace_norm()), best(server.armul())


def all_schools(folder: str, seed: int) -> dict[str, float]:
    """Return the test RMSE over the pupils of all schools, three quarters of whom are for training."""
    from statsmodels.regression.mixed_linear_model import MixedLM

    (x, y, task), rng, rows = rows_of("school", folder), np.random.default_rng(seed), []
    for number in np.unique(task):
        own = rng.permutation(np.flatnonzero(task == number))
        train, test = np.split(own, [round(0.75 * len(own))])
        rows.append(Dataset(x[train], y[train], x[:0], y[:0], x[test], y[test]))
    rows = on_common_scale(rows)
    tasks, server = [built(data) for data in rows], Server(rows)

    def rmse(models) -> float:
        squares = [task.evaluate(model.ravel())["test_rmse"] ** 2 for task, model in zip(tasks, models, strict=True)]
        return float(np.sqrt(np.average(squares, weights=[len(data.test_y) for data in rows])))

    # One-hot columns add up to the constant, and a mixed model needs independent ones.
    design = np.concatenate([np.column_stack((data.x, np.ones(len(data.y)))) for data in rows])
    _, sizes, axes = np.linalg.svd(design, full_matrices=False)
    axes = axes[sizes > 1e-8 * sizes[0]]
    groups = np.repeat(np.arange(len(rows)), [len(data.y) for data in rows])
    with warnings.catch_warnings(action="ignore"):
        fit = MixedLM(np.concatenate([data.y for data in rows]), design @ axes.T, groups).fit()
    mixed = np.tile(fit.fe_params @ axes, (len(rows), 1))
    mixed[:, -1] += [float(fit.random_effects[number].iloc[0]) for number in range(len(rows))]
    found = {
        "alone": rmse([task.solution for task in tasks]),
        "server: mean-regularised": min(map(rmse, server.mean_regularised())),
        "server: trace-norm": min(map(rmse, server.trace_norm())),
        "server: ARMUL": min(map(rmse, server.armul())),
        "server: `MixedLM`, random intercepts": rmse(mixed),
    }
    for label, graph in (("six neighbours", "random-regular:d=6"), ("ring", "ring")):
        found[f"`auto`, {label}"] = rmse(dmtl.simulate(graph, tasks, AUTO, curves=False, seed=seed).models)
    return found


def tables(errors) -> None:
    """Print the shares that are kept, and the errors against learning alone."""

    def kept(setting: str, attacks) -> np.ndarray:
        return min((100 * np.array(KEPT.figures(errors, (AUTO, setting, one))) for one in attacks), key=np.mean)

    def against_alone(setting: str, attacks) -> str:
        worst = max(np.mean(errors[AUTO, setting, one]) for one in attacks)
        return f"{worst / np.mean(KEPT.references(setting)[ALONE]):.2f}"

    columns = {
        "no attack": ("", [NONE]),
        "worst attack": ("", BLIND),
        "worst but `forge`": ("", [attack for attack in BLIND if not attack.startswith("forge")]),
        "ring, no attack": (RING, [NONE]),
        "ring, worst attack": (RING, AIMED),
    }
    gaining = [name for name in SETS if KEPT.has_gain(name)]
    shares = {name: [kept(name + end, attacks) for end, attacks in columns.values()] for name in gaining}
    for label, names in (("mean", gaining), ("mean without parkinsons", set(gaining) - {"parkinsons"})):
        shares[label] = list(np.mean([shares[name] for name in sorted(names)], axis=0))
    cells = {
        name: ["{0.mean:.0f} +- {0.spread:.0f}".format(interval(list(one))) for one in row]
        for name, row in shares.items()
    }
    print(
        markdown([["kept, %", *columns], *([name, *row] for name, row in cells.items())]),
        end="\n\n",
    )
    lines = [["error over alone", "alone", "central", "ARMUL", "no attack", "worst attack", "ring, worst attack"]]
    for name in SETS:
        alone, central = map(np.mean, KEPT.references(name).values())
        server = [f"{error / alone:.2f}" for error in (central, np.mean(errors[ARMUL, name, NONE]))]
        ratios = (name, [NONE]), (name, BLIND + KNOWING), (name + RING, AIMED + KNOWING[:1])
        lines.append([name, f"{alone:.3g}", *server, *(against_alone(*each) for each in ratios)])
    print(markdown(lines))


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--data", default="", metavar="FOLDER")
    flags.add_argument("--parts", nargs="+", default=[], choices=["server", "auto", "others", "schools"])
    flags.add_argument("--seeds", type=int, default=len(KEPT.seeds))
    flags.add_argument("--jobs", type=int, default=os.cpu_count())
    given = flags.parse_args()
    os.environ["OMP_NUM_THREADS"] = os.environ["OPENBLAS_NUM_THREADS"] = "1"
    names, seeds = [name for name in SETS if given.data or not SETS[name].in_file], KEPT.seeds[: given.seeds]

    def keep(found) -> None:
        KEPT.write(Board.published(KEPT) | found, KEPT.file)

    for name in names if "server" in given.parts else ():
        with ProcessPoolExecutor(given.jobs) as pool:
            found = zip(*pool.map(partial(on_a_server, name, given.data), seeds), strict=True)
            keep(dict(zip(product((ALONE, CENTRAL, ARMUL), [name], [NONE]), found, strict=True)))
    if "auto" in given.parts:
        places = [*product([AUTO], names, (NONE, *BLIND, *KNOWING))]
        places += product([AUTO], [name + RING for name in names], (NONE, *AIMED, KNOWING[0]))
        for found in measured(places, seeds, given.data, given.jobs):
            keep(found)
    if "others" in given.parts:
        places = [*product(OTHERS, filter(KEPT.has_gain, names), (NONE, *BLIND))]
        for found in measured(places, seeds[:BOARD_SEEDS], given.data, given.jobs):
            keep(found)
    if "schools" in given.parts:
        with ProcessPoolExecutor(given.jobs) as pool:
            splits = list(pool.map(partial(all_schools, given.data), seeds))
        rows = [[name, f"{np.mean([split[name] for split in splits]):.3f}"] for name in splits[0]]
        print(markdown([["139 schools", "test RMSE"], *rows]), end="\n\n")
    tables(Board.published(KEPT))


if __name__ == "__main__":
    main()
