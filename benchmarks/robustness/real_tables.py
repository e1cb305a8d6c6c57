"""Test errors on a real table over those of learning alone, by method, topology, Byzantine share and attack.

    python benchmarks/robustness/real_tables.py TABLE [--seeds 41 42]

The script prints a row for each run. benchmarks/defence.md describes the runs and has their summaries.
"""

from __future__ import annotations

import math
import sys
import warnings
from collections.abc import Iterator
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np
import pandas as pd

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.accuracy.grouped_sets import build
from benchmarks.harness import parser, table
from benchmarks.robustness.personalised import evaluate
from benchmarks.robustness.tuned_server import fit_all_tasks, measure_test_errors, read_tasks

RANKS = 10
ROUNDS = 100
TABLES = {
    "Produc": ("states", 6),
    "Cigar": ("cigarettes", 10),
    "prison": ("prisons", 6),
    "USSeatBelts": ("belts", 6),
    "Hsb82": ("pupils", 15),
    "egsingle": ("egsingle", 20),
}
"""The key of each table in ``grouped_sets.py``, and the training rows of a task."""
TOPOLOGIES = {"ring": "ring", "six neighbours": "random-regular:d=6", "complete": "complete"}
SHARES = (20, 40)
IMPOSTORS = "benchmarks.robustness.personalised_attack:Impostors"
LEAD = "benchmarks.robustness.empirical_bayes:Lead"
METHODS = {
    "laplacian": ("push", "hug", "sign-flip"),
    "laplacian/median": ("push", "hug", "sign-flip"),
    "laplacian:strength=auto/median": ("push", "hug", "sign-flip"),
    "laplacian/auto": ("push", "hug", IMPOSTORS),
    "empirical-bayes": ("push", "forge:aim=pull", LEAD),
}
"""Each method, with its screen after a slash, and the attacks that it meets."""
HEAD = ("seed", "method", "topology", "share", "attack", "ratio")

Settings = dict[str, Any]


def draw_tasks(name: str, seed: int, path: Path) -> Settings:
    """Write random sites that have at least as many test rows as training rows; return the settings that read them."""
    key, training_rows = TABLES[name]
    rng = np.random.default_rng(seed)
    rows = build(key, seed)[0]
    sizes = rows.groupby("site").size()
    sites = rng.choice(sizes.index[sizes >= 2 * training_rows], RANKS, replace=False)
    rows = rows[rows["site"].isin(sites)].sample(frac=1, random_state=rng)
    is_test = (rows.groupby("site").cumcount() >= training_rows).to_numpy()
    features = pd.get_dummies(rows.drop(columns=["site", "y"]), drop_first=True).to_numpy(float)
    features = features[:, np.ptp(features[~is_test], axis=0) > 0]
    np.savez(
        path, X=features, y=rows["y"].to_numpy(float), task=pd.Index(sites).get_indexer(rows["site"]), test=is_test
    )
    return {"data": str(path), "partition": "natural", "task": "least-squares", "seed": seed}


def list_runs() -> Iterator[tuple[str, str, int, str]]:
    """Yield the method, topology, Byzantine percentage and attack of each run."""
    for method, attacks in METHODS.items():
        for share, attack in [(0, "none"), *product(SHARES, attacks)]:
            yield from ((method, topology, share, attack) for topology in TOPOLOGIES)


def measure_error(settings: Settings, attackers: list[int]) -> float:
    """Return the mean test RMSE of the honest ranks."""
    try:
        return float(np.mean([rank["test_rmse"] for rank in evaluate(settings, attackers)]))
    except dmtl.DivergedError:
        return math.inf


def measure_draw(data: Settings) -> Iterator[list[str]]:
    """Yield the rows of the server and of each run on one draw of the tasks."""
    order = np.random.default_rng(data["seed"]).permutation(RANKS).tolist()
    local_errors = [rank["test_rmse"] for rank in evaluate(data | {"algorithm": "local:best=true"}, ())]
    tasks = read_tasks(data, "common")
    ratio = measure_test_errors(tasks, fit_all_tasks(tasks)).mean() / np.mean(local_errors)
    yield [str(data["seed"]), "server", "none", "0", "none", f"{ratio:.4g}"]
    for method, topology, share, attack in list_runs():
        attackers = sorted(order[: RANKS * share // 100])
        algorithm, _, screen = method.partition("/")
        settings = data | {"algorithm": algorithm, "topology": TOPOLOGIES[topology], "rounds": ROUNDS}
        if screen:
            settings["screen"] = screen
        if attackers:
            settings |= {"byzantine": [{"ranks": attackers, "attack": attack}], "truthful_scales": False}
        ratio = measure_error(settings, attackers) / np.delete(local_errors, attackers).mean()
        label = {IMPOSTORS: "impostors", LEAD: "lead"}.get(attack, attack)
        yield [str(data["seed"]), method, topology, str(share), label, f"{ratio:.4g}"]


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("table", choices=TABLES)
    flags.add_argument("--seeds", type=int, nargs="+", default=[41, 42])
    given = flags.parse_args()
    warnings.simplefilter("ignore")  # Many of these runs are meant to fail.
    rows = []
    with TemporaryDirectory() as folder:
        for seed in given.seeds:
            rows += measure_draw(draw_tasks(given.table, seed, Path(folder, f"{seed}.npz")))
    print(table(HEAD, rows))


if __name__ == "__main__":
    main()
