"""The table of a study as a figure for a paper."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from math import ceil
from pathlib import Path
from textwrap import fill
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import ArrayLike, NDArray

from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.results.folder import writing
from dmtl.results.report.figures import COLOURS, metric_text, new_figure
from dmtl.results.report.formatting import shorten
from dmtl.results.report.lettering import add_fallback_fonts, literal
from dmtl.study._results import Result
from dmtl.study.statistics import ALONE, METHOD, Row, Table, places
from dmtl.study.tables import BEYOND, compares_data, describe_others

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

__all__ = ["STYLE", "WIDTHS", "add_legend", "add_notes", "check_suffix", "draw", "draw_rings", "make_panels"]

WIDTHS = {1: 3.3, 2: 6.9}
"""The inches of a figure over one or two columns of a paper."""
STYLE: Any = {"font.size": 8, "pdf.fonttype": 42}
"""Publishers refuse the fonts of type 3, which are matplotlib's default."""
_MARKERS = "osD^vPX"
"""Seven markers go with eight colours, so that 56 lines differ, and neighbours differ in grey as well."""
_BEYOND = "diverged or off the scale"
_CEILING = 100
"""Errors of more than so many times a typical one are off the scale: they would flatten all other lines."""


def draw(table: Table, path: Path, columns: int, results: Sequence[Result] = ()) -> None:
    """Draw the means with their intervals into a PDF, SVG or PNG file, as wide as so many columns of a paper.

    Columns of Byzantine ranks become curves over their share, which the ``results`` know.
    """
    optional_module("report", "matplotlib", "matplotlib", "report")
    from matplotlib import rc_context

    check_suffix(path)
    with rc_context(STYLE), writing(path.parent):
        if compares_data(table):
            figure = _draw_places(table, WIDTHS[columns])
        elif table.layout.columns == "byzantine":
            figure = _draw_curves(table, WIDTHS[columns], results)
        else:
            figure = _draw_points(table, WIDTHS[columns])
        notes = describe_others(table)
        if table.seeds > 1 and not compares_data(table):
            ranks = "Worst honest rank of each run" if table.layout.worst_rank else "Means over honest ranks"
            notes.insert(0, f"{ranks}, with 95 % intervals over {table.seeds} seeds.")
        if any(cell.beyond for cell in table.cells.values()):
            notes.append(f"Ringed: {BEYOND}.")
        add_notes(figure, notes)
        path.parent.mkdir(parents=True, exist_ok=True)
        add_fallback_fonts(figure).savefig(path, dpi=200)


def check_suffix(path: Path) -> None:
    """Raise ConfigError unless a figure can have that name."""
    if path.suffix.lower() not in (".pdf", ".svg", ".png"):
        raise ConfigError(f"{str(path)!r} has an unknown suffix. Allowed: .pdf, .svg, .png.")


def add_notes(figure: Figure, notes: Sequence[str]) -> None:
    """Write sentences below a figure, which grows by their height."""
    if notes:
        text = fill(literal(" ".join(notes)), int(18 * figure.get_figwidth()), break_on_hyphens=False)
        figure.supxlabel(text, fontsize=6.5, color="0.3")
        figure.set_figheight(figure.get_figheight() + 0.12 * len(text.splitlines()))


def make_panels(
    titles: Sequence[str], width: float, least_width: float, height: float, shares_scale: bool = False
) -> tuple[Figure, list[Axes]]:
    """Return a figure of that ``width`` with a panel for each title; the other sizes are a panel's, in inches."""
    rows = ceil(len(titles) / int(width / least_width))
    across = ceil(len(titles) / rows)
    figure = new_figure(width, height * rows)
    for axes in figure.subplots(rows, across, squeeze=False, sharey=shares_scale).flat[len(titles) :]:
        axes.remove()
    for axes, title in zip(figure.axes, titles, strict=True):
        axes.set_title(fill(literal(title), int(13 * width / across)), fontsize=8)
    return figure, figure.axes


def _draw_curves(table: Table, width: float, results: Sequence[Result]) -> Figure:
    """Draw the error over the share of Byzantine ranks: a line for each method, and a panel for each group of rows."""
    layout = table.layout
    names = layout.group_of(layout.rows)
    panels = [*dict.fromkeys(map(layout.group_of, table.rows))]
    labels = {row: _name_line(layout.rows, row) for row in table.rows}
    lines = [label for label in dict.fromkeys(labels.values()) if label != ALONE]
    titles = [
        ", ".join(value if name == "topology" else f"{name} {value}" for name, value in zip(names, panel, strict=True))
        for panel in panels
    ]
    # Graphs share their scale, so that they can be compared by eye. Other settings may change the units.
    figure, grid = make_panels(titles, width, 1.6, 2.3, shares_scale=names == ("topology",))
    means = np.abs([cell.mean for cell in table.cells.values()])
    ceiling = _CEILING * np.quantile(means, 0.25, method="lower") if not layout.against else np.inf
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
            _scale_logarithmically(axes, shown.min(), shown.max())
        elif len(shown) and min(cell.mean for cell in table.cells.values()) >= 0:
            axes.set_ylim(bottom=max(0, axes.get_ylim()[0]))
        if (position := axes.get_subplotspec()) and position.is_first_col():
            axes.set_ylabel(_name_metric(table))
    add_legend(figure, "")
    return figure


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
        axes.plot(shares, means, "k--", linewidth=1.1, label="learning alone")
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
        axes.plot([], [], "x", color="0.3", markersize=4, label=_BEYOND)


def draw_rings(axes: Axes, across: ArrayLike, up: ArrayLike, colour: Any = "black", **look: Any) -> None:
    """Mark the points of cells that are beyond a guarantee."""
    if np.size(across):
        axes.scatter(across, up, s=60, facecolors="none", edgecolors=[colour], linewidths=0.7, zorder=3, **look)


def _scale_logarithmically(axes: Axes, lowest: float, highest: float) -> None:
    """Give the axes a logarithmic scale with plain numbers. Its limits follow the means: an interval may reach zero."""
    axes.set(yscale="log", ylim=(lowest / 1.3, highest * 1.5))
    ticks = np.outer(10.0 ** np.arange(np.floor(np.log10(lowest)) - 1, np.log10(highest) + 1), (1, 2, 5)).ravel()
    ticks = ticks[(ticks >= lowest / 1.3) & (ticks <= highest * 1.5)]
    axes.set_yticks(ticks, [f"{tick:g}" for tick in ticks])
    axes.minorticks_off()


def _draw_points(table: Table, width: float) -> Figure:
    """Draw a point with its interval for each cell, and a colour for each column."""
    figure = new_figure(width, 0.55 + len(table.rows) * max(0.18, 0.1 * len(table.columns)))
    axes = figure.add_subplot()
    step = 0.8 / len(table.columns)
    for index, column in enumerate(table.columns):
        cells = [table.cells.get((row, column), (np.nan, np.nan))[:2] for row in table.rows]
        means, spreads = np.array(cells, float).T
        heights = np.arange(len(table.rows)) + step * (index - (len(table.columns) - 1) / 2)
        label = literal(column) or None
        bars = axes.errorbar(means, heights, xerr=np.nan_to_num(spreads), fmt="o", markersize=3, label=label)
        rings = np.array([(row, column) in table.cells and table.cells[row, column].beyond for row in table.rows])
        draw_rings(axes, means[rings], heights[rings])
        for height in heights[np.isinf(means)]:
            edge: dict[str, Any] = {"transform": axes.get_yaxis_transform(), "color": bars[0].get_color()}
            axes.text(0.99, height, "diverged", ha="right", va="center", fontsize=6, **edge)
    labels = [shorten(", ".join(filter(None, row)), int(9 * width)) for row in table.rows]
    axes.set_yticks(range(len(labels)), [*map(literal, labels)])
    axes.set(xlabel=_name_metric(table), ylim=(len(table.rows) - 0.4, -0.6))
    axes.grid(axis="x", alpha=0.3)
    if table.layout.columns:
        add_legend(figure, table.layout.columns)
    return figure


def _name_metric(table: Table) -> str:
    name = literal(metric_text(table.layout.metric)) + ", worst rank" * table.layout.worst_rank
    return f"difference in {name}" if table.layout.against else name


def add_legend(figure: Figure, title: str) -> None:
    """Add a legend with as many columns as fit into the figure, which grows by its height."""
    handles = {}
    for axes in figure.axes:
        for handle, label in zip(*axes.get_legend_handles_labels(), strict=True):
            handles[fill(label, int(14 * figure.get_figwidth()))] = handle
    handles = dict(sorted(handles.items(), key=lambda item: item[0] == _BEYOND))
    look: dict[str, Any] = {"loc": "outside upper center", "title": title or None, "fontsize": 7, "frameon": False}
    for rows in range(1, len(handles) + 1):
        columns = ceil(len(handles) / rows)
        legend = figure.legend(handles.values(), handles.keys(), ncols=columns, **look)
        box = legend.get_window_extent()
        if columns == 1 or box.width < 0.97 * figure.bbox.width:
            figure.set_figheight(figure.get_figheight() + box.height / figure.dpi)
            return
        legend.remove()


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
