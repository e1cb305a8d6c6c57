"""Formats numbers and names of components for the terminal tables and the HTML page."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from shutil import get_terminal_size
from textwrap import fill
from typing import TYPE_CHECKING

import numpy as np

from dmtl.results.scores.logged import GAIN
from dmtl.results.scores.summary import RunReport
from dmtl.settings.families import format_method_name, is_screened_variant

if TYPE_CHECKING:
    from rich.console import Console

DEFAULT_WIDTH = 80
"""The width of the output in characters if it is unknown, as in a batch log or a pipe."""
MANY_RANKS = 20
"""Above this number of ranks, quartiles replace the errors of single ranks."""
MANY_RUNS = 24
"""Above this number of runs, only the table of screens and attacks is shown, if there is one."""


def make_console() -> Console:
    """Return a console for standard output, which prints plain text if the output is not a terminal."""
    from rich.console import Console

    return Console(markup=False, highlight=False, emoji=False, width=get_terminal_width())


def get_terminal_width() -> int:
    """Return the width of the terminal in characters, or the value of the environment variable COLUMNS."""
    return get_terminal_size((DEFAULT_WIDTH, 0)).columns


def wrap_to_terminal(text: str, indent: str = "") -> str:
    """Return a sentence in lines that fit the terminal; words are never broken, and later lines are indented."""
    return fill(text, get_terminal_width(), subsequent_indent=indent, break_long_words=False, break_on_hyphens=False)


def divide_columns(widths: Sequence[int], key_columns: int, max_width: int, gap: int) -> list[list[int]]:
    """Return the column indices of several tables that are at most ``max_width`` wide, as far as that is possible.

    The first ``key_columns`` columns name the rows and are repeated in every table. ``gap`` is the space between two
    columns.
    """
    tables = [list(range(key_columns))]
    for column in range(key_columns, len(widths)):
        if (
            len(tables[-1]) > key_columns
            and sum(widths[index] + gap for index in (*tables[-1], column)) - gap > max_width
        ):
            tables.append(list(range(key_columns)))
        tables[-1].append(column)
    return tables


def format_number(value: float | None, sign: bool = False) -> str:
    """Return a number with about three digits and at most seven characters, or '-' for None."""
    if value is None:
        return "-"
    magnitude = abs(value)
    if value == 0:
        format_code = ".0f"
    elif not 1e-3 <= magnitude < 1e5:
        format_code = ".0e"
    else:
        decimals = sum(magnitude < power for power in (1, 10, 100))
        format_code = f".{decimals}f"
    return f"{value:+{format_code}}" if sign else f"{value:{format_code}}"


def name_metric(metric: str) -> str:
    """Return the name of a metric in a sentence or on an axis."""
    if metric == GAIN:
        return "gain over learning alone in %"
    return (
        "training loss" if metric == "loss" else metric.replace("_", " ").replace("rmse", "RMSE").replace("auc", "AUC")
    )


def format_significant(value: float | None) -> str:
    """Return an estimate with four significant digits, whatever its units, or '-' for None."""
    if value is None:
        return "-"
    return f"{value:,.0f}" if 1e3 <= abs(value) < 1e9 else f"{value:.4g}"


def shorten_name(name: str, max_length: int = 28) -> str:
    """Return a name cut to ``max_length`` characters for a figure. Its end, where names often differ, is kept."""
    return name if len(name) <= max_length else f"{name[: max_length // 2]}…{name[max_length // 2 + 1 - max_length :]}"


def abbreviate_spec(spec: str) -> str:
    """Return the names in a spec joined by +, without their settings. User code is named by its class."""
    if is_screened_variant(method := {"name": spec.partition(":")[0], "screened": "screened=True" in spec}):
        return format_method_name(method)
    parts = [part.split(":") for part in spec.split("+")]
    return "+".join(part[1] if "." in part[0] and part[1:] else part[0] for part in parts) or "-"


def join_names(names: Sequence[str], max_names: int = 4) -> str:
    """Return the names of runs as a list for a sentence, with at most ``max_names`` items."""
    items = (
        list(names)
        if len(names) <= max_names
        else [*names[: max_names - 1], f"{len(names) - max_names + 1} other runs"]
    )
    return f"{', '.join(items[:-1])} and {items[-1]}" if len(items) > 1 else items[0]


def describe_held_out_rows(summaries: Sequence[RunReport]) -> str:
    """Return a sentence on the share of training rows that each run held out, or an empty string if all are equal."""
    names: dict[float, list[str]] = {}
    for summary in summaries:
        names.setdefault(summary.held_out or 0.0, []).append(summary.name)
    if len(names) < 2:
        return ""
    parts = "; ".join(
        f"{100 * share:.3g} % in {join_names(names[share])}" for share in sorted(names, reverse=True) if share
    )
    return f"training rows held out: {parts}. Test rows do not depend on that."


def describe_left_out_ranks(summaries: Sequence[RunReport]) -> str:
    """Return a sentence on the ranks that are scored, or an empty string if no honest rank is left out."""
    narrowed_runs = [summary for summary in summaries if any(outcome.left_out for outcome in summary.outcomes)]
    counts = " or ".join(dict.fromkeys(f"{len(run.scored_outcomes)} of {run.ranks}" for run in narrowed_runs))
    return counts and f"Runs with the same test rows are scored on the {counts} ranks that are honest in all of them."


def describe_test_sets(test_sets: Iterable[str]) -> str:
    """Return the sentence that says on which rows runs with these values of ``test_set`` are scored."""
    kinds = set(test_sets)
    if len(kinds) > 1:
        return "Test set: each rank's own in some runs, and the common one in others."
    return "All ranks are scored on the common test set." if kinds == {"common"} else "Test set: each rank's own."


def compute_error_quartiles(summary: RunReport) -> list[float | None]:
    """Return the lowest, lower quartile, median, upper quartile and highest error of the honest ranks, or Nones."""
    errors = [outcome.error for outcome in summary.scored_outcomes if outcome.error is not None]
    if not errors:
        return [None] * 5
    return [float(value) for value in np.quantile(errors, [0, 0.25, 0.5, 0.75, 1])]
