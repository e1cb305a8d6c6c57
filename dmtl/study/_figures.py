"""The table of a study as a figure for a paper."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.text import list_some
from dmtl.data.optional import optional_module
from dmtl.results.report._canvas import (
    ALONE_LINE,
    OFF_SCALE,
    PAPER_STYLE,
    WIDTHS,
    add_legend,
    check_suffix,
    draw_rings,
    make_panels,
    new_figure,
    render,
    set_log_scale,
    write_figure,
)
from dmtl.results.report.figures import COLOURS, metric_text
from dmtl.results.report.formatting import number, shorten
from dmtl.results.report.lettering import literal
from dmtl.study._results import Result
from dmtl.study.statistics import ALONE, METHOD, Cell, Row, Table, places
from dmtl.study.tables import BEYOND, PERSONALISED, UNCONVERGED, compares_data, describe_others, describe_shortfall

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

__all__ = ["choose_width", "draw", "has_one_unit", "make_figure"]

_MARKERS = "osD^vPX"
"""Seven markers go with eight colours, so that 56 lines differ, and neighbours differ in grey as well."""
_PERSONALISED = " (personalised)"
_UNIT_SETTINGS = ("data", "target", "targets", "task", "loss")
"""The settings that can change the unit of a metric."""
_CEILING = 100
"""Errors of more than so many times a typical one are off the scale: they would flatten all other lines."""


def draw(table: Table, path: Path, columns: int, results: Sequence[Result] = ()) -> None:
    """Draw the means with their intervals into a PDF, SVG or PNG file, as wide as so many columns of a paper.

    Columns of Byzantine ranks become curves over their share, which the ``results`` know. The caption goes into a
    text file beside the figure.
    """
    check_suffix(path)
    figure = make_figure(table, columns, results)
    from matplotlib import rc_context

    with rc_context(PAPER_STYLE):
        write_figure({path: render(figure, path.suffix)}, _compose_caption(table))


def make_figure(table: Table, columns: int, results: Sequence[Result] = ()) -> Figure:
    """Return the figure that ``draw`` writes."""
    optional_module("report", "matplotlib", "matplotlib", "report")
    from matplotlib import rc_context

    with rc_context(PAPER_STYLE):
        if compares_data(table):
            return _draw_places(table, WIDTHS[columns])
        if table.layout.columns == "byzantine":
            return _draw_curves(table, WIDTHS[columns], results)
        return _draw_points(table, WIDTHS[columns])


def choose_width(table: Table) -> int:
    """Return the columns of a paper that the figure needs: two if it has several panels."""
    panels = {table.layout.group_of(row) for row in table.rows}
    return 2 if table.layout.columns == "byzantine" and len(panels) > 1 else 1


def has_one_unit(metric: str, varied: Iterable[str]) -> bool:
    """Return whether panels that differ in the ``varied`` settings can share their axis. Rates always can."""
    is_rate = metric in ("test_error", "held_out_error", "accuracy", "backdoor_success", "test_auc")
    return is_rate or not any(name.partition(".")[0] in _UNIT_SETTINGS for name in varied)


def _compose_caption(table: Table) -> str:
    layout = table.layout
    settings = ", ".join(filter(None, (*layout.rows, layout.columns)))
    ranks = "Worst honest rank of each run" if layout.worst_rank else "Means over honest ranks"
    ranks += f" (the {table.scored} that are honest in all cells)" * bool(table.scored)
    intervals = f", with 95 % intervals over {table.seeds} seeds" * (table.seeds > 1 and not compares_data(table))
    notes = [f"The {metric_text(layout.metric)} by {settings}.", f"{ranks}{intervals}.", *describe_others(table)]
    if compares_data(table):
        notes.append("A bar joins mean places whose difference may be chance (Nemenyi's test).")
    if any(cell.beyond for cell in table.cells.values()):
        notes.append(f"Ringed: {BEYOND}.")
    names = {position: " ".join(filter(None, (*position[0], position[1]))) for position in table.cells}
    if unconverged := [names[position] for position, cell in table.cells.items() if cell.unconverged]:
        notes.append(
            f"{UNCONVERGED.capitalize()}: {'all' if len(unconverged) == len(names) else ', '.join(unconverged)}."
        )
    if own := [f"{names[key]} [{number(cell.own)}]" for key, cell in table.cells.items() if cell.own is not None]:
        notes.append(f"{PERSONALISED.capitalize()}: {', '.join(own)}.")
    incomplete = [
        f"{names[position]} ({shortfall})"
        for position, cell in table.cells.items()
        if (shortfall := describe_shortfall(cell, table.seeds))
    ]
    if incomplete:
        notes.append(f"Incomplete: {list_some(incomplete, 12)}.")
    return " ".join(notes)


def _draw_curves(table: Table, width: float, results: Sequence[Result]) -> Figure:
    """Draw the error over the share of Byzantine ranks: a line for each method, and a panel for each group of rows."""
    layout = table.layout
    names = layout.group_of(layout.rows)
    panels = [*dict.fromkeys(map(layout.group_of, table.rows))]
    personalised = {_name_line(layout.rows, row) for row in _list_personalised(table)}
    labels = {row: _name_line(layout.rows, row) for row in table.rows}
    labels = {row: label + _PERSONALISED * (label in personalised) for row, label in labels.items()}
    lines = [label for label in dict.fromkeys(labels.values()) if label != ALONE]
    titles = [
        ", ".join(value if name == "topology" else f"{name} {value}" for name, value in zip(names, panel, strict=True))
        for panel in panels
    ]
    figure, grid = make_panels(titles, width, 1.6, 2.3, shares_scale=has_one_unit(layout.metric, names))
    means = np.abs([cell.mean for cell in table.cells.values()])
    ceiling = _find_ceiling(table)
    for axes, panel in zip(grid, panels, strict=True):
        settings = dict(zip(names, panel, strict=True))
        shares = _find_shares(results, settings)
        for row in (row for row in table.rows if layout.group_of(row) == panel):
            cells = {one: table.cells[row, one] for one in shares if (row, one) in table.cells}
            points = [(shares[one], cell.mean, cell.spread, cell.beyond) for one, cell in cells.items()]
            _draw_line(axes, np.array(sorted(points)).reshape(-1, 4), ceiling, labels[row], lines)
        axes.set_xlabel("Byzantine ranks, %")
        axes.spines[["top", "right"]].set_visible(False)
        axes.grid(alpha=0.3, linewidth=0.5)
    shown = means[means < ceiling]
    for axes in figure.axes:
        if layout.against:
            axes.axhline(0, color="black", linewidth=0.8)
        elif len(shown) and 0 < 5 * shown.min() < shown.max():
            set_log_scale(axes, shown.max() / shown.min())
            axes.set_ylim(shown.min() / 1.3, shown.max() * 1.5)  # An interval may reach zero.
        elif len(shown) and not any(cell.mean < 0 for cell in table.cells.values()):
            axes.set_ylim(bottom=max(0, axes.get_ylim()[0]))
        if (position := axes.get_subplotspec()) and position.is_first_col():
            axes.set_ylabel(_name_metric(table))
    add_legend(figure)
    return figure


def _list_personalised(table: Table) -> set[Row]:
    """Return the rows in which all cells with a figure are personalised. The caption names single cells."""
    plain = {row for (row, _), cell in table.cells.items() if cell.own is None and np.isfinite(cell.mean)}
    return {row for (row, _), cell in table.cells.items() if cell.own is not None} - plain


def _find_ceiling(table: Table) -> float:
    """Return the size above which a mean is off the scale."""
    sizes = [abs(cell.mean) for cell in table.cells.values() if 0 < abs(cell.mean) < np.inf]
    return _CEILING * float(np.quantile(sizes, 0.25, method="lower")) if sizes and not table.layout.against else np.inf


def _find_shares(results: Sequence[Result], panel: Mapping[str, str]) -> dict[str, float]:
    """Return the percentage of each column's Byzantine ranks; runs with the attack 'none' have none, and do not say."""
    settings = {(name, value) for name, value in panel.items() if name not in ("attack", "poison")}
    shares: dict[str, float] = {}
    for result in results:
        if result.ranks and settings <= result.settings.items():
            column = result.settings["byzantine"]
            shares[column] = max(100 * result.share, shares.get(column, 0.0))
    return shares


def _name_line(names: Row, row: Row) -> str:
    """Return the algorithm of a row and its screen, if it has one; or all its values if it has neither."""
    method = [value for name, value in zip(names, row, strict=True) if name in METHOD] or row
    return " + ".join(value for value in method if value not in ("", "average")) or "no screen"


def _draw_line(axes: Axes, points: NDArray[np.float64], ceiling: float, label: str, labels: Sequence[str]) -> None:
    """Draw ``points`` (share, mean, spread, ring) of a line; those above the ``ceiling`` become marks at the top."""
    shares, means, spreads, rings = points.T
    if label == ALONE:
        axes.plot(shares, means, **ALONE_LINE)
        axes.fill_between(shares, means - spreads, means + spreads, color="black", alpha=0.08, linewidth=0)
        return
    index = labels.index(label)
    colour = COLOURS[index % len(COLOURS)]
    # The lines are moved apart a little, so that no interval hides another.
    shares = shares + 0.05 * max(shares, default=0) * (index - (len(labels) - 1) / 2) / len(labels)
    beyond = np.isinf(means) | (np.abs(means) > ceiling)
    means = np.where(beyond, np.nan, means)
    marker = _MARKERS[index % len(_MARKERS)]
    axes.plot(shares, means, color=colour, marker=marker, linewidth=1.3, markersize=3.5, label=literal(label))
    axes.vlines(shares, means - spreads, means + spreads, color=colour, linewidth=0.8)
    draw_rings(axes, shares[rings > 0], means[rings > 0], colour)
    if beyond.any():
        edge: dict[str, Any] = {"transform": axes.get_xaxis_transform(), "clip_on": False}
        axes.plot(shares[beyond], np.ones(beyond.sum()), "x", color=colour, markersize=4, **edge)
        draw_rings(axes, shares[beyond & (rings > 0)], np.ones(beyond.sum())[rings[beyond] > 0], colour, **edge)
        axes.plot([], [], "x", color="0.3", markersize=4, label=OFF_SCALE)


def _draw_points(table: Table, width: float) -> Figure:
    """Draw a point with its interval for each cell, and a colour for each column."""
    figure = new_figure(width, 0.55 + len(table.rows) * max(0.18, 0.1 * len(table.columns)))
    axes = figure.add_subplot()
    step = 0.8 / len(table.columns)
    ceiling = _find_ceiling(table)
    for index, column in enumerate(table.columns):
        cells = [table.cells.get((row, column), Cell(np.nan, np.nan)) for row in table.rows]
        means, spreads = np.array([cell[:2] for cell in cells], float).T
        heights = np.arange(len(table.rows)) + step * (index - (len(table.columns) - 1) / 2)
        colour = COLOURS[index % len(COLOURS)]
        is_off = np.isinf(means) | (np.abs(means) > ceiling)
        means[is_off] = np.nan
        look: dict[str, Any] = {"fmt": _MARKERS[index % len(_MARKERS)], "color": colour, "markersize": 3}
        axes.errorbar(means, heights, xerr=np.nan_to_num(spreads), label=literal(column) or None, linewidth=1, **look)
        rings = np.array([cell.beyond for cell in cells])
        draw_rings(axes, means[rings], heights[rings], colour)
        edge: dict[str, Any] = {"transform": axes.get_yaxis_transform(), "color": colour}
        for cell, height, is_hidden in zip(cells, heights, is_off, strict=True):
            value = "diverged" if np.isinf(cell.mean) else f"{number(cell.mean)} →"
            if note := value if is_hidden else describe_shortfall(cell, table.seeds):
                axes.text(0.99, height, note, ha="right", va="center", fontsize=6, **edge)
    shown = [cell.mean for cell in table.cells.values() if abs(cell.mean) < ceiling]
    if shown and 0 < 5 * min(shown) < max(shown):
        set_log_scale(axes, max(shown) / min(shown), "x")
        axes.set_xlim(min(shown) / 1.3, max(shown) * 1.5)
    elif shown and min(shown) >= 0 and not table.layout.against:
        axes.set_xlim(left=max(0, axes.get_xlim()[0]))
    for index in range(0, len(table.rows), 2):
        axes.axhspan(index - 0.5, index + 0.5, color="0.95", zorder=0, linewidth=0)
    personalised = _list_personalised(table)
    labels = [
        shorten(", ".join(filter(None, row)), int(9 * width)) + _PERSONALISED * (row in personalised)
        for row in table.rows
    ]
    axes.set_yticks(range(len(labels)), [*map(literal, labels)])
    axes.set(xlabel=_name_metric(table), ylim=(len(table.rows) - 0.4, -0.6))
    axes.grid(axis="x", alpha=0.3)
    add_legend(figure, table.layout.columns)
    return figure


def _name_metric(table: Table) -> str:
    name = literal(metric_text(table.layout.metric)) + ", worst rank" * table.layout.worst_rank
    return f"difference in {name}" if table.layout.against else name


def _draw_places(table: Table, width: float) -> Figure:
    """Draw the mean places over data sets; a bar joins those whose difference may be chance."""
    ranking = places(table)
    names = list(ranking.mean)
    means = list(ranking.mean.values())
    groups = [
        (first, last)
        for first in range(len(means))
        for last in [max(index for index in range(len(means)) if means[index] - means[first] < ranking.critical)]
        if last > first and (first == 0 or means[last] - means[first - 1] >= ranking.critical)
    ]
    figure = new_figure(width, 0.6 + 0.2 * len(names) + 0.08 * len(groups))
    axes = figure.add_subplot()
    for index, (name, mean) in enumerate(zip(names, means, strict=True)):
        axes.plot([mean, mean], [0, index + 1], color="0.7", linewidth=0.8, zorder=1)
        axes.plot(mean, index + 1, "o", color="black", markersize=3)
        if any(cell.beyond and ", ".join(row) == name for (row, _), cell in table.cells.items()):
            draw_rings(axes, [mean], [index + 1])
        axes.annotate(f" {literal(name)} {mean:.2f}", (mean, index + 1), va="center", fontsize=7)
    for above, (first, last) in enumerate(groups):
        axes.plot([means[first], means[last]], [-0.5 - 0.5 * above] * 2, color="black", linewidth=2.5)
    axes.set(xlabel=f"mean place by {literal(table.layout.metric)}", yticks=[], xlim=(0.8, len(names) + 1.5))
    axes.set_ylim(len(names) + 0.7, -0.7 - 0.5 * len(groups))
    axes.spines[["left", "right", "top"]].set_visible(False)
    return figure
