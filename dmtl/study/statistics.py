"""What the runs of a study say: means with intervals over seeds, and which value is best beyond chance."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.results.report.metrics import METRICS

__all__ = ["LEVEL", "Cell", "Places", "Table", "interval", "measured", "paired_ratio", "places", "summarise"]

LEVEL = 0.95
"""of the intervals; 1 - LEVEL is that of the tests"""
_FACTS = ("rank", "task", "byzantine", "rounds", "bytes", "seconds", "seed")


class Cell(NamedTuple):
    """The mean of a metric over the honest ranks of some runs."""

    mean: float
    spread: float
    """half the width of the 95 % interval over seeds, by Student's t; NaN for one seed"""
    best: bool = False
    """whether it is better than every other cell of its column, by Wilcoxon's test with Holm's correction"""


class Table(NamedTuple):
    """Cells by the values of two settings."""

    metric: str
    rows: tuple[str, ...]
    columns: tuple[str, ...]
    names: tuple[str, str]
    """the two settings; the second may be empty"""
    cells: Mapping[tuple[str, str], Cell]
    averaged: Mapping[str, int]
    """settings over which the means go, with their numbers of values"""
    seeds: int
    partial: bool = False
    """whether some runs are missing, so that each column has only what all its rows have"""


def summarise(
    rows: Sequence[Mapping[str, Any]], over: Mapping[str, Sequence[str]], names: tuple[str, str], metric: str = ""
) -> Table:
    """Return the table of ``rows``, one for each run and rank, by the settings ``names``.

    Raises ConfigError for a setting that does not vary, or a metric that some runs lack.
    """
    for name in filter(None, names):
        if name not in over:
            raise ConfigError(f"the study does not vary {name!r}. It varies: {', '.join(over)}.")
    honest = [row for row in rows if not row["byzantine"]]
    metric = metric or next((name for name in METRICS if any(name in row for row in honest)), "loss")
    lacking = next((row for row in honest if metric not in row), None)
    if lacking is not None:
        where = ", ".join(f"{key}={lacking[key]}" for key in over)
        known = ", ".join(sorted(measured(honest, over)))
        raise ConfigError(f"runs with {where} have no {metric!r}. The study has: {known}.")
    found: dict[tuple[str, str], dict[tuple[Any, ...], float]] = {}
    others = [name for name in over if name not in names]
    for row in honest:
        place = str(row[names[0]]), str(row[names[1]]) if names[1] else ""
        pair = (row["seed"], *(row[name] for name in others), row["rank"])
        value = row[metric]
        found.setdefault(place, {})[pair] = np.nan if value is None else float(value)
    columns, dropped = tuple(over[names[1]]) if names[1] else ("",), 0
    for column in columns:  # where a run is missing, the others of its column are compared without their part
        places = [place for place in found if place[1] == column]
        runs = [{pair[:-1] for pair in found[place]} for place in places]
        common = set.intersection(*runs) if runs else set()
        for place, mine in zip(places, runs, strict=True) if common else ():
            dropped += len(mine) - len(common)
            found[place] = {pair: value for pair, value in found[place].items() if pair[:-1] in common}
    cells = {place: _cell(values) for place, values in found.items()}
    for column in columns:
        if best := _best({place: values for place, values in found.items() if place[1] == column}, cells, metric):
            cells[best] = cells[best]._replace(best=True)
    averaged = {name: len({row[name] for row in honest}) for name in others}
    seeds = len({row["seed"] for row in honest})
    return Table(metric, tuple(over[names[0]]), columns, names, cells, averaged, seeds, dropped > 0)


class Places(NamedTuple):
    """The mean place of each row over the columns."""

    mean: Mapping[str, float]
    """row -> mean place, 1 for the best, in that order"""
    critical: float
    """least difference of two mean places that is none of chance at the 5 % level"""


def places(table: Table) -> Places:
    """Return the mean places of the rows, for columns that are data sets.

    The critical difference is that of Nemenyi's test: Demsar, "Statistical comparisons of classifiers over multiple
    data sets", JMLR 7, 2006. All cells must be there.
    """
    from scipy.stats import rankdata, studentized_range

    if missing := next(
        ((row, column) for row in table.rows for column in table.columns if (row, column) not in table.cells), None
    ):
        raise ConfigError(f"{missing[0]!r} has no results on {missing[1]!r}, so places cannot be compared.")
    sign = -1 if table.metric.endswith("r2") else 1
    means = np.array([[sign * table.cells[row, column].mean for column in table.columns] for row in table.rows])
    found = rankdata(means, axis=0).mean(axis=1)
    count, sets = means.shape
    critical = float(
        studentized_range.ppf(LEVEL, count, np.inf) / np.sqrt(2) * np.sqrt(count * (count + 1) / (6 * sets))
    )
    order = np.argsort(found, kind="stable")
    return Places({table.rows[row]: float(found[row]) for row in order}, critical)


def measured(rows: Sequence[Mapping[str, Any]], over: Mapping[str, Sequence[str]]) -> set[str]:
    """Return the names of all metrics."""
    return {key for row in rows for key in row} - {*over, *_FACTS}


def interval(values: Sequence[float]) -> Cell:
    """Return the mean of the seeds' values with its interval."""
    from scipy.stats import t

    means = np.array(values)
    if len(means) < 2 or not np.isfinite(means).all():
        return Cell(float(means.mean()), np.nan)
    spread = t.ppf((1 + LEVEL) / 2, len(means) - 1) * means.std(ddof=1) / np.sqrt(len(means))
    return Cell(float(means.mean()), float(spread))


def paired_ratio(above: NDArray[np.float64], below: NDArray[np.float64]) -> tuple[float, float, float]:
    """Return the ratio of two means over the same seeds, with the lower and upper end of its interval.

    This is Fieller's interval: all r for which the paired t-test finds no mean in ``above - r * below``. What makes a
    seed easy or hard for both thus cancels. The ends are infinite if the mean of ``below`` may be zero.
    """
    from scipy.stats import t

    ratio = float(above.mean() / below.mean())
    count = len(above)
    if count < 2 or not np.isfinite(ratio):
        return ratio, -np.inf, np.inf
    means = np.array([above.mean(), below.mean()])
    quadratic = np.outer(means, means) - t.ppf((1 + LEVEL) / 2, count - 1) ** 2 * np.cov(above, below) / count
    if quadratic[1, 1] <= 0:
        return ratio, -np.inf, np.inf
    root = np.sqrt(max(0.0, quadratic[0, 1] ** 2 - quadratic[0, 0] * quadratic[1, 1]))
    low, high = (quadratic[0, 1] + np.array([-root, root])) / quadratic[1, 1]
    return ratio, float(low), float(high)


def _cell(values: Mapping[tuple[Any, ...], float]) -> Cell:
    """Return the mean over seeds, in each of which all runs count alike, and in each run all ranks."""
    runs: dict[tuple[Any, ...], list[float]] = {}
    for pair, value in values.items():
        runs.setdefault(pair[:-1], []).append(value)
    seeds: dict[Any, list[float]] = {}
    for (seed, *_), ranks in runs.items():
        seeds.setdefault(seed, []).append(float(np.mean(ranks)))
    return interval([float(np.mean(found)) for found in seeds.values()])


def _best(
    found: Mapping[tuple[str, str], Mapping[tuple[Any, ...], float]], cells: Mapping[tuple[str, str], Cell], metric: str
) -> tuple[str, str] | None:
    """Return the place of the best cell, if it is better than each other one beyond chance."""
    from scipy.stats import wilcoxon

    sign = -1 if metric.endswith("r2") else 1
    known = [place for place in found if np.isfinite(cells[place].mean)]
    if len(known) < 2:
        return None
    best = min(known, key=lambda place: sign * cells[place].mean)
    chances = []
    for place in known:
        if place != best:
            pairs = sorted(found[best].keys() & found[place].keys(), key=repr)
            difference = np.array([sign * (found[place][pair] - found[best][pair]) for pair in pairs])
            if not difference.any():
                return None
            chances.append(float(wilcoxon(difference, alternative="greater").pvalue))
    corrected = [chance * (len(chances) - number) for number, chance in enumerate(sorted(chances))]
    return best if max(corrected) < 1 - LEVEL else None
