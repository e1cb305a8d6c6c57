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
    "laplacian/auto": ("push", "hug", IMPOSTORS),
    "empirical-bayes": ("push", "forge:aim=pull", LEAD),
}
"""Each method, with its screen after a slash, and the attacks that it meets."""
LENGTHS = (2, 5, 10, 30)
HEAD = ("seed", "method", "topology", "share", "attack", "rounds", "ratio", "before personalising")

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


def list_runs() -> Iterator[tuple[str, str, int, str, int]]:
    """Yield the method, topology, Byzantine percentage, attack and rounds of each run."""
    for method, attacks in METHODS.items():
        for share, attack in [(0, "none"), *product(SHARES, attacks)]:
            yield from ((method, topology, share, attack, ROUNDS) for topology in TOPOLOGIES)
            if share <= SHARES[0]:
                yield from ((method, "six neighbours", share, attack, rounds) for rounds in LENGTHS)


def measure_errors(settings: Settings, attackers: list[int]) -> np.ndarray:
    """Return the mean test RMSE of the honest ranks, after and before personalising."""
    try:
        ranks = evaluate(settings, attackers)
    except dmtl.DivergedError:
        return np.full(2, math.inf)
    return np.mean([(rank["test_rmse"], rank.get("method_test_rmse", rank["test_rmse"])) for rank in ranks], axis=0)


def measure_draw(data: Settings) -> Iterator[list[str]]:
    """Yield the row of each run on one draw of the tasks."""
    order = np.random.default_rng(data["seed"]).permutation(RANKS).tolist()
    local_errors = [rank["test_rmse"] for rank in evaluate(data | {"algorithm": "local:best=true"}, ())]
    for method, topology, share, attack, rounds in list_runs():
        attackers = sorted(order[: RANKS * share // 100])
        algorithm, _, screen = method.partition("/")
        settings = data | {"algorithm": algorithm, "topology": TOPOLOGIES[topology], "rounds": rounds}
        if screen:
            settings["screen"] = screen
        if attackers:
            settings["byzantine"] = [{"ranks": attackers, "attack": attack}]
        alone = np.delete(local_errors, attackers).mean()
        ratios = measure_errors(settings, attackers) / alone
        label = {IMPOSTORS: "impostors", LEAD: "lead"}.get(attack, attack)
        yield [*map(str, (data["seed"], method, topology, share, label, rounds)), *(f"{one:.4g}" for one in ratios)]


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
