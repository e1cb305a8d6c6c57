"""The tables that summarise the single runs of ``robustness/real_tables.py``."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pandas as pd

from benchmarks.runner.catalogue import REAL_TABLES
from benchmarks.runner.results import Table, read_result

SIX = "six neighbours"
METHODS = {
    "laplacian": "laplacian",
    "laplacian/median": "laplacian --screen median",
    "laplacian/auto": "laplacian --screen auto",
    "empirical-bayes": "empirical-bayes",
}
"""The name of a method in the results, and on the command line."""
ENGLISH = ("method", "no attack", "20 % Byzantine", "40 % Byzantine")
CHINESE = ("方法", "无攻击", "20 % 拜占庭节点", "40 % 拜占庭节点")


def read_runs(root: Path) -> pd.DataFrame:
    """Return a row for each stored run."""
    frames = []
    for name, table in REAL_TABLES.items():
        head, *rows = read_result(root, name).tables[0]
        frames.append(pd.DataFrame(rows, columns=head).assign(table=table))
    types = {"share": int, "rounds": int, "ratio": float, "before personalising": float}
    return pd.concat(frames, ignore_index=True).astype(types)


def find_worst(runs: pd.DataFrame, column: str = "ratio", **selection: object) -> pd.Series:
    """Return the ratio of each draw under its worst attack, by default in the longest runs with six neighbours."""
    for key, value in ({"topology": SIX, "rounds": runs["rounds"].max()} | selection).items():
        runs = runs[runs[key] == value]
    return runs.fillna(float("inf")).groupby(["table", "seed"])[column].max()


def format_cell(runs: pd.DataFrame, column: str = "ratio", **selection: object) -> str:
    """Return the mean over the draws, and in brackets the worst one."""
    ratios = find_worst(runs, column, **selection)
    mean, worst = (f"{ratio:.2f}" if ratio < 10 else f"{ratio:.3g}" for ratio in (ratios.mean(), ratios.max()))
    return f"{mean} ({worst})"


def list_methods(runs: pd.DataFrame, **selection: object) -> Table:
    """Return a row for each method, with a cell for each Byzantine share."""
    return [
        [f"`{label}`", *(format_cell(runs, method=method, share=share, **selection) for share in (0, 20, 40))]
        for method, label in METHODS.items()
    ]


def tabulate_headline(runs: pd.DataFrame, head: tuple[str, ...] = ENGLISH) -> Table:
    return [list(head), *list_methods(runs)]


def tabulate_by(runs: pd.DataFrame, key: str) -> Table:
    rows = [[value, *row] for value in runs[key].unique() for row in list_methods(runs, **{key: value})]
    return [[key, *ENGLISH], *rows]


def tabulate_rounds(runs: pd.DataFrame) -> Table:
    lengths = sorted(runs["rounds"].unique())
    lines = [(f"`{label}`", method, "ratio") for method, label in METHODS.items()]
    lines.insert(3, ("the same before personalising", "laplacian/auto", "before personalising"))
    rows = [["Byzantine", "method", *(f"{rounds} rounds" for rounds in lengths)]]
    for share in (0, 20):
        for label, method, column in lines:
            cells = (format_cell(runs, column, method=method, share=share, rounds=rounds) for rounds in lengths)
            rows.append([f"{share} %", label, *cells])
    return rows


SUMMARIES = {
    "headline": tabulate_headline,
    "headline-zh": partial(tabulate_headline, head=CHINESE),
    "by-topology": partial(tabulate_by, key="topology"),
    "by-table": partial(tabulate_by, key="table"),
    "by-round": tabulate_rounds,
}
