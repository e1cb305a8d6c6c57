"""How the terminal tables and the page write numbers and names of components."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from shutil import get_terminal_size
from textwrap import fill
from typing import TYPE_CHECKING

import numpy as np

from dmtl.experiment.families import is_variant, name_method
from dmtl.results.report.summary import RunReport

if TYPE_CHECKING:
    from rich.console import Console

__all__ = [
    "MANY_RANKS",
    "MANY_RUNS",
    "WIDTH",
    "console",
    "describe_test_sets",
    "divide_columns",
    "fold_to_terminal",
    "held_out_note",
    "join_names",
    "name_metric",
    "number",
    "quartiles",
    "short",
    "shorten",
    "significant",
    "terminal_width",
]

WIDTH = 80
"""columns of output where nobody says how wide it is: in a batch log or a pipe"""
MANY_RANKS = 20
"""ranks above which quartiles replace the errors of single ranks"""
MANY_RUNS = 24
"""runs above which only the table of screens and attacks is shown, if there is one"""


def console() -> Console:
    """Return standard output, plain if it is not a terminal."""
    from rich.console import Console

    return Console(markup=False, highlight=False, emoji=False, width=terminal_width())


def terminal_width() -> int:
    """Return the columns of the terminal, or those that the variable COLUMNS says."""
    return get_terminal_size((WIDTH, 0)).columns


def fold_to_terminal(text: str, indent: str = "") -> str:
    """Return a sentence in lines that fit the terminal; words are never broken, and later lines are indented."""
    return fill(text, terminal_width(), subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def divide_columns(widths: Sequence[int], keys: int, most: int, gap: int) -> list[list[int]]:
    """Divide the columns of a table that is too wide among several that are at most ``most`` wide, if they can be.

    The first ``keys`` columns name the rows and are in all of them; ``gap`` is the space between two columns.
    """
    tables = [list(range(keys))]
    for column in range(keys, len(widths)):
        if len(tables[-1]) > keys and sum(widths[each] + gap for each in (*tables[-1], column)) - gap > most:
            tables.append(list(range(keys)))
        tables[-1].append(column)
    return tables


def number(value: float | None, sign: bool = False) -> str:
    """Return about three digits of a number, at most seven characters; '-' for None."""
    if value is None:
        return "-"
    size = abs(value)
    if value == 0:
        form = ".0f"
    elif not 1e-3 <= size < 1e5:
        form = ".0e"
    else:
        decimals = sum(size < power for power in (1, 10, 100))
        form = f".{decimals}f"
    return f"{value:+{form}}" if sign else f"{value:{form}}"


def name_metric(metric: str) -> str:
    """Return the name of a metric in a sentence or on an axis."""
    return (
        "training loss" if metric == "loss" else metric.replace("_", " ").replace("rmse", "RMSE").replace("auc", "AUC")
    )


def significant(value: float | None) -> str:
    """Return four significant digits of an estimate, whatever its units; '-' for None."""
    if value is None:
        return "-"
    return f"{value:,.0f}" if 1e3 <= abs(value) < 1e9 else f"{value:.4g}"


def shorten(name: str, most: int = 28) -> str:
    """Return a name of at most ``most`` characters for a figure; its end is kept, where names often differ."""
    return name if len(name) <= most else f"{name[: most // 2]}…{name[most // 2 + 1 - most :]}"


def short(spec: str) -> str:
    """Return the names of components joined by +, without their settings; of the user's own code that of the class."""
    if is_variant(method := {"name": spec.partition(":")[0], "screened": "screened=True" in spec}):
        return name_method(method)
    parts = [part.split(":") for part in spec.split("+")]
    return "+".join(part[1] if "." in part[0] and part[1:] else part[0] for part in parts) or "-"


def join_names(names: Sequence[str], most: int = 4) -> str:
    """Return names for a sentence, at most ``most`` of them."""
    shown = list(names) if len(names) <= most else [*names[: most - 1], f"{len(names) - most + 1} other runs"]
    return f"{', '.join(shown[:-1])} and {shown[-1]}" if len(shown) > 1 else shown[0]


def held_out_note(summaries: Sequence[RunReport]) -> str:
    """Return a sentence on the runs that learnt from fewer rows than others; empty if there are none."""
    names: dict[float, list[str]] = {}
    for summary in summaries:
        names.setdefault(summary.held_out or 0.0, []).append(summary.name)
    if len(names) < 2:
        return ""
    parts = "; ".join(
        f"{100 * share:.3g} % in {join_names(names[share])}" for share in sorted(names, reverse=True) if share
    )
    return f"training rows held out: {parts}. Test rows do not depend on that."


def describe_test_sets(test_sets: Iterable[str]) -> str:
    """Return the sentence that says on which rows runs with these values of ``test_set`` are scored."""
    kinds = set(test_sets)
    if len(kinds) > 1:
        return "Test set: each rank's own in some runs, and the common one in others."
    return "All ranks are scored on the common test set." if kinds == {"common"} else "Test set: each rank's own."


def quartiles(summary: RunReport) -> list[float | None]:
    """Return the lowest, lower quartile, median, upper quartile and highest error of the honest ranks."""
    errors = [outcome.error for outcome in summary.outcomes if not outcome.byzantine and outcome.error is not None]
    if not errors:
        return [None] * 5
    return [float(value) for value in np.quantile(errors, [0, 0.25, 0.5, 0.75, 1])]
