"""The table of a study as text, Markdown, LaTeX, CSV and as a figure."""

from __future__ import annotations

import csv
from collections.abc import Callable, Mapping, Sequence
from io import StringIO
from math import ceil, isnan
from pathlib import Path
from types import MappingProxyType

from dmtl._inputs import text as texts
from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.results.folder import writing
from dmtl.results.report.formatting import fitting, folded, number, terminal_width
from dmtl.results.report.lettering import lettered, literal
from dmtl.study.statistics import Cell, Table, places

__all__ = ["FORMATS", "aligned", "draw", "formatted", "legend", "markdown"]

WIDTHS = {1: 3.3, 2: 6.9}
"""inches of a figure over one or two columns of a paper"""


def formatted(table: Table, form: str) -> str:
    """Return the table in one of ``FORMATS``."""
    if form not in FORMATS:
        raise ConfigError(f"format is {form!r}. Allowed: {', '.join(FORMATS)}.")
    return FORMATS[form](table)


def legend(table: Table, escaped: Callable[[str], str] = texts.visible) -> str:
    """Return the sentence that a reader of the table needs, with its names ``escaped``."""
    over = ", ".join(f"{count} values of {name}" for name, count in table.averaged.items() if count > 1)
    interval = f" +- 95 % interval over {table.seeds} seeds" if table.seeds > 1 else ""
    mean = f"{escaped(table.metric)}: mean over honest ranks{f' and {over}' if over else ''}{interval}."
    if compares_data(table):
        found = places(table)
        order = ", ".join(f"{escaped(name)} {place:.2f}" for name, place in found.mean.items())
        mean += f" Mean places: {order}; differences below {found.critical:.2f} may be chance (Nemenyi)."
    star = any(cell.best for cell in table.cells.values())
    mean += " Runs that a row of a column lacks are left out of its other rows." * table.partial
    return mean + " *: better than all others in its column (Wilcoxon, paired, Holm; p < 0.05)." * star


def compares_data(table: Table) -> bool:
    """Return whether the columns are data sets on which all rows have results, so that places can be compared."""
    full = all((row, column) in table.cells for row in table.rows for column in table.columns)
    return table.names[1] == "data" and full and len(table.rows) > 1 and len(table.columns) > 1


def markdown(lines: Sequence[Sequence[str]]) -> str:
    """Return a head and rows as a Markdown table."""
    head, *rows = lines
    return "\n".join("| " + " | ".join(line) + " |" for line in (head, ["---"] * len(head), *rows))


def aligned(lines: Sequence[Sequence[str]], names: int = 1) -> str:
    """Return a head and rows as text with aligned columns, the first ``names`` to the left, the others to the right.

    A table that is wider than the terminal becomes several, with the names in each.
    """
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    parts = []
    for chosen in fitting(widths, names, terminal_width(), gap=2):
        head, *rows = [
            "  ".join(
                line[column].ljust(widths[column]) if column < names else line[column].rjust(widths[column])
                for column in chosen
            )
            for line in lines
        ]
        parts.append("\n".join([head, "-" * len(head), *rows]))
    return "\n\n".join(parts)


def _lines(table: Table, cell: Callable[[Cell], str], escaped: Callable[[str], str]) -> list[list[str]]:
    """Return the head and the rows, with their names ``escaped``."""
    head = [escaped(table.names[0]), *(escaped(column or table.metric) for column in table.columns)]
    rows = [
        [
            escaped(row),
            *(cell(table.cells[row, column]) if (row, column) in table.cells else "-" for column in table.columns),
        ]
        for row in table.rows
    ]
    return [head, *rows]


def _plain(cell: Cell, sign: str = "+-") -> str:
    spread = "" if isnan(cell.spread) else f" {sign} {number(cell.spread)}"
    return f"{number(cell.mean)}{spread}"


def _text(table: Table) -> str:
    lines = _lines(table, lambda cell: _plain(cell) + "*" * cell.best, texts.visible)
    return f"{aligned(lines)}\n\n{folded(legend(table))}\n"


def _markdown(table: Table) -> str:
    lines = _lines(table, lambda cell: f"**{_plain(cell)}**" if cell.best else _plain(cell), texts.markdown)
    return f"{markdown(lines)}\n\n{legend(table, texts.markdown)}\n"


def _latex(table: Table) -> str:
    def cell(found: Cell) -> str:
        text = _plain(found, r"\pm")
        return rf"$\mathbf{{{text}}}$" if found.best else f"${text}$"

    head, *rows = _lines(table, cell, texts.latex)
    body = " \\\\\n".join(" & ".join(line) for line in rows)
    return (
        f"% {legend(table, texts.latex)}\n\\begin{{tabular}}{{l{'r' * len(table.columns)}}}\n\\toprule\n"
        f"{' & '.join(head)} \\\\\n\\midrule\n{body} \\\\\n\\bottomrule\n\\end{{tabular}}\n"
    )


def _csv(table: Table) -> str:
    file = StringIO()
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow([*filter(None, table.names), "mean", "spread", "best"])
    for (row, column), cell in table.cells.items():
        names = [row, column] if table.names[1] else [row]
        writer.writerow([*map(texts.csv_cell, names), cell.mean, cell.spread, int(cell.best)])
    return file.getvalue()


FORMATS: Mapping[str, Callable[[Table], str]] = MappingProxyType(
    {"text": _text, "markdown": _markdown, "latex": _latex, "csv": _csv}
)
"""name -> function"""


def draw(table: Table, path: Path, columns: int) -> None:
    """Draw the means with their intervals into a PDF, SVG or PNG file, as wide as so many columns of a paper."""
    optional_module("report", "matplotlib", "matplotlib", "report")
    from matplotlib.figure import Figure

    if path.suffix.lower() not in (".pdf", ".svg", ".png"):
        raise ConfigError(f"{str(path)!r} has an unknown suffix. Allowed: .pdf, .svg, .png.")
    if compares_data(table):
        _draw_places(table, path, WIDTHS[columns])
        return
    legend = 0.3 + 0.16 * ceil(len(table.columns) / 4) if table.names[1] else 0.0
    height = 0.55 + legend + len(table.rows) * max(0.18, 0.1 * len(table.columns))
    figure = Figure((WIDTHS[columns], height), layout="constrained")
    axes = figure.add_subplot()
    step = 0.8 / len(table.columns)
    for place, column in enumerate(table.columns):
        found = [(at, table.cells[row, column]) for at, row in enumerate(table.rows) if (row, column) in table.cells]
        heights = [at + step * (place - (len(table.columns) - 1) / 2) for at, _ in found]
        spreads = [0.0 if isnan(cell.spread) else cell.spread for _, cell in found]
        axes.errorbar(
            [cell.mean for _, cell in found],
            heights,
            xerr=spreads,
            fmt="o",
            markersize=3,
            label=literal(column) or None,
        )
    axes.set_yticks(range(len(table.rows)), [*map(literal, table.rows)])
    axes.tick_params(labelsize=8)
    axes.set_ylim(len(table.rows) - 0.4, -0.6)
    axes.set_xlabel(literal(table.metric.replace("_", " ")), fontsize=8)
    axes.grid(axis="x", alpha=0.3)
    if table.names[1]:
        figure.legend(
            title=table.names[1],
            loc="outside upper center",
            ncols=min(4, len(table.columns)),
            fontsize=7,
            title_fontsize=8,
        )
    with writing(path.parent):
        path.parent.mkdir(parents=True, exist_ok=True)
        lettered(figure).savefig(path, dpi=200)


def _draw_places(table: Table, path: Path, width: float) -> None:
    """Draw the mean places over data sets; a bar joins those whose difference may be chance."""
    from matplotlib.figure import Figure

    found = places(table)
    names, means = list(found.mean), list(found.mean.values())
    groups = [
        (first, last)
        for first in range(len(means))
        for last in [max(place for place in range(len(means)) if means[place] - means[first] < found.critical)]
        if last > first and (first == 0 or means[last] - means[first - 1] >= found.critical)
    ]
    figure = Figure((width, 0.6 + 0.2 * len(names) + 0.08 * len(groups)), layout="constrained")
    axes = figure.add_subplot()
    for place, (name, mean) in enumerate(zip(names, means, strict=True)):
        axes.plot([mean, mean], [0, place + 1], color="0.7", linewidth=0.8, zorder=1)
        axes.plot(mean, place + 1, "o", color="black", markersize=3)
        axes.annotate(f" {literal(name)} {mean:.2f}", (mean, place + 1), va="center", fontsize=7)
    for above, (first, last) in enumerate(groups):
        axes.plot([means[first], means[last]], [-0.5 - 0.5 * above] * 2, color="black", linewidth=2.5)
    axes.set(xlabel=f"mean place by {literal(table.metric)}", yticks=[], xlim=(0.8, len(names) + 1.5))
    axes.set_ylim(len(names) + 0.7, -0.7 - 0.5 * len(groups))
    axes.spines[["left", "right", "top"]].set_visible(False)
    with writing(path.parent):
        path.parent.mkdir(parents=True, exist_ok=True)
        lettered(figure).savefig(path)
