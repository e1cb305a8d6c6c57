"""Several runs as one table: a row per screen, a column per attack, the mean error of the honest ranks in each cell."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from math import isfinite
from typing import Any

from dmtl.experiment._defence.safeguard import BUILT_IN
from dmtl.results.folder import json_value
from dmtl.results.report.formatting import number, short
from dmtl.results.report.summary import RunReport, difference, mean

__all__ = ["NO_ATTACK", "Grid", "grid"]

NO_ATTACK = "no attack"
"""the column of runs without Byzantine ranks"""


@dataclass(frozen=True, slots=True)
class Grid:
    """Errors by screen and attack; one key per field in the JSON."""

    metric: str
    """what the errors are"""
    rows: tuple[str, ...]
    """screens, with settings or method where two rows would else have the same name"""
    columns: tuple[str, ...]
    """attacks; runs without Byzantine ranks come first"""
    errors: tuple[tuple[float | None, ...], ...]
    """mean error of the honest ranks, a tuple per screen; None without a run, not finite where one diverged"""
    runs: tuple[tuple[int, ...], ...]
    """number of runs in each mean"""
    baseline: tuple[float | None, ...]
    """mean error of the local baseline over the ranks that are honest in a column; None without a baseline"""
    cost_without_attack: tuple[float | None, ...]
    """error of each screen - error of the plain average with the same method, both without Byzantine ranks"""
    unpersonalised: tuple[tuple[float | None, ...], ...] = ()
    """``errors`` before personalising, or None; empty if no run has personalised"""

    def format_cell(self, row: int, column: int) -> str:
        """Return an error, and in brackets that before personalising."""
        before = self.unpersonalised[row][column] if self.unpersonalised else None
        return number(self.errors[row][column]) + ("" if before is None else f" ({number(before)})")

    def explain_brackets(self) -> str:
        """Return what the brackets mean, if there are any."""
        return "In brackets: the error of the screen alone, before personalising." if self.unpersonalised else ""

    def plain(self) -> dict[str, Any]:
        """Return it as JSON can hold it."""
        plain: dict[str, Any] = json_value(asdict(self))
        return plain


def grid(summaries: Sequence[RunReport]) -> Grid | None:
    """Return the table of all runs with messages; None if no two of them share a screen or an attack."""
    runs = [summary for summary in summaries if short(summary.algorithm) != "local"]
    methods = _name_methods(runs)
    screens = _name_briefly([run.screen for run in runs])
    is_personalised = [run.unpersonalised_error is not None for run in runs]
    screens = [f"{name}, personalised" if flag else name for name, flag in zip(screens, is_personalised, strict=True)]
    rows = list(zip(methods, screens, strict=True))
    columns = _name_attacks(runs)
    cells: dict[tuple[tuple[str, str], str], list[RunReport]] = {}
    for run, row, column in zip(runs, rows, columns, strict=True):
        cells.setdefault((row, column), []).append(run)
    by_row = Counter(row for row, _ in cells)
    by_column = Counter(column for _, column in cells)
    if max([*by_row.values(), *by_column.values()], default=0) < 2:
        return None
    down = list(dict.fromkeys(rows))
    across = sorted(dict.fromkeys(columns), key=lambda name: name != NO_ATTACK)
    errors = [[mean(run.error for run in cells.get((row, column), ())) for column in across] for row in down]
    unattacked = {row: mean(run.error for run in cells.get((row, NO_ATTACK), ())) for row in down}
    unpersonalised = tuple(
        tuple(mean(run.unpersonalised_error for run in cells.get((row, column), ())) for column in across)
        for row in down
    )
    return Grid(
        metric=", ".join(dict.fromkeys(run.metric for run in runs if run.metric)),
        rows=tuple(screen if len(set(methods)) == 1 else f"{method}, {screen}" for method, screen in down),
        columns=tuple(across),
        errors=tuple(map(tuple, errors)),
        unpersonalised=unpersonalised if any(is_personalised) else (),
        runs=tuple(tuple(len(cells.get((row, column), ())) for column in across) for row in down),
        baseline=tuple(
            _mean_baseline([run for run, name in zip(runs, columns, strict=True) if name == column])
            for column in across
        ),
        cost_without_attack=tuple(
            difference(unattacked[row], unattacked.get((row[0], "average"), unattacked.get((row[0], BUILT_IN))))
            for row in down
        ),
    )


def _name_methods(runs: Sequence[RunReport]) -> list[str]:
    """Return the algorithms, with their maps of features."""
    maps = _name_briefly([run.features or "" for run in runs])
    named = zip(_name_by_differences([run.algorithm for run in runs]), runs, maps, strict=True)
    return [f"{algorithm} on {features}" if run.features else algorithm for algorithm, run, features in named]


def _name_attacks(runs: Sequence[RunReport]) -> list[str]:
    """Return the attacks, with the number of Byzantine ranks if that differs between runs."""
    attacks = _name_briefly([run.attack.replace(" ", "+") for run in runs])
    several = len({run.byzantine for run in runs if run.byzantine}) > 1
    named = [f"{run.byzantine} {attack}" if several else attack for run, attack in zip(runs, attacks, strict=True)]
    return [name if run.byzantine else NO_ATTACK for run, name in zip(runs, named, strict=True)]


def _name_briefly(specs: Sequence[str]) -> list[str]:
    """Return names without settings where these are unique, else whole specs."""
    specs_of: dict[str, set[str]] = {}
    for spec in specs:
        specs_of.setdefault(short(spec), set()).add(spec)
    return [short(spec) if len(specs_of[short(spec)]) == 1 else spec for spec in specs]


def _name_by_differences(specs: Sequence[str]) -> list[str]:
    """Return methods with only the settings that tell them apart. A shared default would read as a choice."""
    settings = {spec: re.findall(r"[^,:()]+=(?:\([^)]*\)+|\[[^]]*]+|[^,])*", spec) for spec in specs}
    names = {}
    for spec, own in settings.items():
        namesakes = [theirs for other, theirs in settings.items() if short(other) == short(spec)]
        differing = ",".join(setting for setting in own if any(setting not in theirs for theirs in namesakes))
        names[spec] = f"{short(spec)}:{differing}" if differing else short(spec)
    return [names[spec] for spec in specs] if len({*names.values()}) == len(names) else _name_briefly(specs)


def _mean_baseline(runs: Sequence[RunReport]) -> float | None:
    """Return the mean baseline error: error + gain, each a mean over the same honest ranks."""
    errors = [run.error + run.gain for run in runs if run.error is not None and run.gain is not None]
    return mean(value for value in errors if isfinite(value))
