"""The tables that summarise the single runs of ``robustness/five_sets.py`` and ``screens/ranking.py``."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import pandas as pd

from benchmarks.runner.catalogue import FIVE_SETS, MOMENTUM, RANKINGS
from benchmarks.runner.results import Table, read_result

ALONE = "local:best=true"
OUTSIDE = "scikit-learn"
"""The runs of its models have this name before a slash."""
SETS = {
    "school": "School",
    "computer-survey": "Survey",
    "landmine": "Landmine",
    "parkinsons": "Parkinsons",
    "wisdm": "WISDM",
}
ENGLISH = {
    OUTSIDE: "scikit-learn's best linear model, each task alone",
    "one model": "one model for all",
    "server": "a server with all rows",
    "gossip": "`adaptive-gossip`",
    "attacked": "… with 20 % Byzantine",
}
CHINESE = {
    "method": "方法",
    "worst draw": "最差抽样",
    OUTSIDE: "各任务单独训练的 scikit-learn 最佳线性模型",
    "one model": "所有任务共用一个模型",
    "server": "拥有全部样本的服务器",
    "gossip": "`adaptive-gossip`",
    "attacked": "… 有 20 % 拜占庭节点",
}


def name_method(method: str) -> str:
    """Return a method and its screen as on the command line."""
    return method.replace("/", " --screen ")


def label_method(method: str, words: dict[str, str] = ENGLISH) -> str:
    return words.get(method, f"`{name_method(method)}`")


def format_ratio(ratio: float) -> str:
    return f"{ratio:.2f}" if ratio < 10 else f"{ratio:.3g}"


def format_draws(ratios: pd.Series) -> str:
    """Return the mean over the draws, and in brackets the worst one."""
    return f"{format_ratio(ratios.mean())} ({format_ratio(ratios.max())})"


def find_worst(runs: pd.DataFrame, **selection: object) -> pd.Series:
    """Return the ratio of each draw under its worst attack. A run without a ratio counts as infinitely bad."""
    for key, value in selection.items():
        runs = runs[runs[key] == value]
    return runs["ratio"].fillna(float("inf")).groupby([runs["set"], runs["seed"]]).max()


def format_cell(runs: pd.DataFrame, **selection: object) -> str:
    return format_draws(find_worst(runs, **selection))


def read_five_sets(root: Path) -> pd.DataFrame:
    """Return a row for each stored run of the five sets, with its error over that of learning alone.

    Of scikit-learn's models, each set keeps the one with the lowest mean ratio. That choice has seen the test rows.
    """
    head, *rows = read_result(root, FIVE_SETS).tables[0]
    runs = pd.DataFrame(rows, columns=head).astype({"error": float})
    is_alone = runs["method"] == ALONE
    errors_alone = runs["error"].where(is_alone).groupby([runs["set"], runs["seed"]]).transform("first")
    runs = runs.assign(ratio=runs["error"] / errors_alone)[~is_alone]
    for _, outside_runs in runs[runs["method"].str.startswith(OUTSIDE)].groupby("set"):
        is_best = outside_runs["method"] == outside_runs.groupby("method")["ratio"].mean().idxmin()
        runs = runs.drop(outside_runs.index[~is_best])
        runs.loc[outside_runs.index[is_best], "method"] = OUTSIDE
    return runs


def tabulate_headline(root: Path, words: dict[str, str] = ENGLISH) -> Table:
    """Return the mean ratio of each method on each set, without an attack and under the worst one."""
    runs = read_five_sets(root)
    rows = [[words.get(title, title) for title in ("method", *SETS.values(), "worst draw")]]
    for (method, is_attacked), group in runs.groupby([runs["method"], runs["attack"] != "none"], sort=False):
        ratios = find_worst(group)
        cells = [*(ratios[name].mean() for name in SETS), ratios.max()]
        rows.append([words["attacked"] if is_attacked else label_method(method, words), *map(format_ratio, cells)])
    return rows


def tabulate_attacks(root: Path) -> Table:
    """Return each method's ratios without an attack, and under the attack with the largest mean on each set."""
    rows = [["method", *SETS.values()]]
    for method, runs in read_five_sets(root).groupby("method", sort=False):
        attacked_runs = runs[runs["attack"] != "none"].fillna({"ratio": float("inf")})
        if len(attacked_runs):
            means = attacked_runs.groupby(["set", "attack"])["ratio"].mean()
            worst_attacks = {name: means[name].idxmax() for name in SETS}
            rows.append([label_method(method), *(format_cell(runs, set=name, attack="none") for name in SETS)])
            cells = (
                f"`{attack}` {format_cell(runs, set=name, attack=attack)}" for name, attack in worst_attacks.items()
            )
            rows.append(["", *cells])
    return rows


def tabulate_sites(root: Path) -> Table:
    """Return the shares of single sites that gain or lose much without an attack, and the use of attacks."""
    rows = [["method", "sites that gain", "sites that lose over a quarter", "use"]]
    for method, runs in read_five_sets(root).groupby("method", sort=False):
        is_attacked = runs["attack"] != "none"
        if is_attacked.any():
            counts = runs.loc[~is_attacked, ["sites", "gain", "lose a quarter"]].astype(int)
            shares = [f"{100 * (counts[name] / counts['sites']).mean():.0f} %" for name in ("gain", "lose a quarter")]
            byzantine, honest = (pd.to_numeric(runs[column]).mean() for column in ("Byzantine used", "honest used"))
            rows.append([label_method(method), *shares, f"{byzantine / honest:.1f}"])
    return rows


def summarise_screens(table: Table) -> pd.DataFrame:
    """Return each screen's mean error without attack, and under the worst of the attacks that ran on all seeds."""
    runs = pd.DataFrame(table[1:], columns=table[0]).astype({"error": float})
    means = runs.pivot(index=["screen", "attack"], columns="seed", values="error").mean(axis=1, skipna=False).unstack()
    honest_errors = means.pop("none")
    return pd.DataFrame({"no attack": honest_errors, "worst attack": means.max(axis=1).fillna(honest_errors)})


def describe_screens(root: Path, name: str) -> pd.DataFrame:
    """Return the cell and the worst error of each screen in one setting."""
    summary = summarise_screens(read_result(root, name).tables[0]).round(3)
    rows = {}
    for spec, honest, attacked in summary.itertuples():
        screen, _, tuned = spec.partition(":")
        mark = "**" if attacked == summary["worst attack"].min() else ""
        cell = f"{honest:.3f}; {mark}{attacked:.3f}{mark}"
        rows["learning alone" if screen == "alone" else f"`{screen}`"] = (
            f"{cell} ({tuned})" if tuned else cell,
            attacked,
        )
    return pd.DataFrame(rows.values(), index=[*rows], columns=["cell", "error"])


def tabulate_screens(root: Path) -> Table:
    """Return the errors of each screen in all settings, sorted by its mean place under the worst attack."""
    columns = [describe_screens(root, name) for name in RANKINGS]
    places = pd.concat([column["error"] for column in columns], axis=1).rank().mean(axis=1).sort_values(kind="stable")
    rows = [[screen, *(column["cell"].get(screen, "") for column in columns)] for screen in places.index]
    return [["screen", *RANKINGS.values()], *rows]


def tabulate_momentum(root: Path) -> Table:
    """Return the errors with momentum, sorted by the worst one, and how much momentum changes that error."""
    plain_errors = describe_screens(root, "screens-mini-batches")["error"]
    screens = describe_screens(root, MOMENTUM).drop("learning alone", errors="ignore")
    rows = [
        [screen, cell, format_ratio(error / plain_errors[screen]) if screen in plain_errors else ""]
        for screen, cell, error in screens.sort_values("error", kind="stable").itertuples()
    ]
    return [["screen", "with momentum", "worst error over that without momentum"], *rows]


SUMMARIES: dict[str, tuple[Iterable[str], Callable[[Path], Table]]] = {
    "headline": ([FIVE_SETS], tabulate_headline),
    "headline-zh": ([FIVE_SETS], partial(tabulate_headline, words=CHINESE)),
    "by-attack": ([FIVE_SETS], tabulate_attacks),
    "by-site": ([FIVE_SETS], tabulate_sites),
    "ranking": (RANKINGS, tabulate_screens),
    "momentum": (["screens-mini-batches", MOMENTUM], tabulate_momentum),
}
"""For each summary, the measurements that it reads and the function that makes it."""
