"""The table of a study as text, Markdown, LaTeX, CSV and JSON."""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Callable, Mapping, Sequence
from html import escape
from io import StringIO
from itertools import product
from math import isinf, isnan, nan
from textwrap import wrap
from types import MappingProxyType

from dmtl._inputs import text as texts
from dmtl.core.errors import ConfigError
from dmtl.results.folder import json_value
from dmtl.results.report.formatting import describe_test_sets, divide_columns, fold_to_terminal, number, terminal_width
from dmtl.study.statistics import ALONE, Cell, Table, places

__all__ = [
    "BEYOND",
    "FORMATS",
    "PERSONALISED",
    "UNCONVERGED",
    "aligned",
    "compares_data",
    "describe_others",
    "describe_shortfall",
    "format_html",
    "formatted",
    "legend",
    "markdown",
]

BEYOND = "beyond the guarantee of the screen or method"
"""What the mark of a cell means."""
UNCONVERGED = "not converged in at least one of the runs"
PERSONALISED = "personalised by a last step; in brackets, the method's own models"
_FOOTNOTE_WIDTH = 64
"""The letters in a line of a footnote in LaTeX, which then fits into a column of a paper."""
_CELL_WIDTH = 18
"""The letters that each column of a wider table allows."""


def formatted(table: Table, form: str) -> str:
    """Return the table in one of ``FORMATS``."""
    if form not in FORMATS:
        raise ConfigError(f"format is {form!r}. Allowed: {', '.join(FORMATS)}.")
    return FORMATS[form](table)


def legend(table: Table, escaped: Callable[[str], str] = texts.visible) -> str:
    """Return the sentences that a reader of the table needs, with its names ``escaped``."""
    layout = table.layout
    interval = f" +- 95 % interval over {table.seeds} seeds" if table.seeds > 1 else ""
    ranks = "worst honest rank of each run" if layout.worst_rank else "mean over honest ranks"
    sentences = [f"{escaped(layout.metric)}: {ranks}{interval}."]
    if layout.columns:
        sentences.append(f"Columns: {escaped(layout.columns)}.")
    sentences += map(escaped, describe_others(table))
    if any(ALONE in row for row in table.rows):
        sentences.append(f"{ALONE}: the same ranks, each without the others.")
    if compares_data(table):
        ranking = places(table)
        order = ", ".join(f"{escaped(name)} {mean_rank:.2f}" for name, mean_rank in ranking.mean.items())
        sentences.append(f"Mean places: {order}; differences below {ranking.critical:.2f} may be chance (Nemenyi).")
    if table.partial:
        sentences.append("Runs that a row of a column lacks are left out of its other rows.")
    if any(isinf(cell.mean) for cell in table.cells.values()):
        sentences.append("diverged: in at least one of the runs.")
    if any(cell.failed for cell in table.cells.values()):
        sentences.append("failed: runs that were refused or ended with an error. A mean of the others may flatter.")
    if any(cell.beyond for cell in table.cells.values()):
        sentences.append(f"(!): {BEYOND} in at least one of the runs.")
    if any(cell.unconverged for cell in table.cells.values()):
        sentences.append(f"(u): {UNCONVERGED}.")
    if any(cell.own is not None for cell in table.cells.values()):
        sentences.append(escaped(f"[ ]: {PERSONALISED}."))
    if any(cell.best for cell in table.cells.values()):
        shared = " and ".join(layout.group_of(layout.rows))
        rivals = f" with the same {escaped(shared)}" if shared else ""
        test = "Wilcoxon's test over ranks" if table.has_former_stars else "paired t-test over seeds"
        sentences.append(f"*: better than all others in its column{rivals} ({test}, Holm; p < 0.05).")
        if table.has_former_stars:
            sentences.append("That test of an earlier release takes ranks as independent, and gives too many stars.")
    return " ".join(sentences)


def describe_others(table: Table) -> list[str]:
    """Return sentences on the settings that make neither rows nor columns, and on all else that is not shown."""
    layout = table.layout
    is_tested = "test_" in layout.metric or layout.metric in ("accuracy", "backdoor_success")
    sentences = [describe_test_sets(table.test_sets)] if is_tested and table.test_sets else []
    if layout.against:
        partner = ", ".join(f"{name}={value}" for name, value in layout.against.items())
        sentences.append(f"Differences from {partner} on the same seeds and ranks.")
    for name, values in table.others.items():
        if name in table.averaged:
            sentences.append(f"Averaged over {name}: {'; '.join(values)}.")
        elif len(values) > 1:
            sentences.append(f"Each value is that of the worst {name} of: {'; '.join(values)}.")
        elif name in layout.where or name == layout.worst:
            sentences.append(f"Only {name}={values[0]}.")
    if table.variants:
        sentences.append(f"Screened variant of the penalty, not its paper's estimator: {'; '.join(table.variants)}.")
    if table.untested:
        sentences.append(f"The attack had no way to act on {', '.join(table.untested)}, and tested no defence.")
    return [*sentences, *table.notes]


def describe_shortfall(cell: Cell, seeds: int) -> str:
    """Return how far a cell falls short of the ``seeds`` of its table; empty if it has all its runs."""
    if cell.failed:
        return f"{cell.failed} of {cell.runs} failed"
    return f"{cell.seeds} of {seeds} seeds" if 0 < cell.seeds < seeds else ""


def compares_data(table: Table) -> bool:
    """Return whether the columns are data sets on which all rows have results, so that places can be compared."""
    full = all((row, column) in table.cells for row in table.rows for column in table.columns)
    full = full and not any(cell.failed for cell in table.cells.values())
    return table.layout.columns == "data" and full and len(table.rows) > 1 and len(table.columns) > 1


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
    for chosen in divide_columns(widths, names, terminal_width(), gap=2):
        head, *rows = texts.align([[line[column] for column in chosen] for line in lines], names)
        parts.append("\n".join([head, "-" * len(head), *rows]))
    return "\n\n".join(parts)


def _lines(
    table: Table, cell: Callable[[Cell], str], escaped: Callable[[str], str], marks: tuple[str, str] = (" (!)", " (u)")
) -> list[list[str]]:
    """Return the head and the rows, with their names ``escaped``.

    The ``marks`` are those of cells beyond a guarantee and of cells that have not converged.
    """

    def show(value: Cell | None) -> str:
        if value is None:
            return "-"
        if value.failed and not value.seeds:
            return "failed"
        text = "diverged" if isinf(value.mean) else cell(value)
        if value.own is not None and not isinf(value.mean):
            text += f" [{cell(Cell(value.own, nan))}]"
        shortfall = describe_shortfall(value, table.seeds)
        return text + f" ({shortfall})" * bool(shortfall) + marks[0] * value.beyond + marks[1] * value.unconverged

    head = [*table.layout.rows, *(column or table.layout.metric for column in table.columns)]
    rows = [[*map(escaped, row), *(show(table.cells.get((row, one))) for one in table.columns)] for row in table.rows]
    return [[*map(escaped, head)], *rows]


def _plain(cell: Cell, sign: str = "+-") -> str:
    values = [cell.mean] if isnan(cell.spread) else [cell.mean, cell.spread]
    # One digit would not tell counts of bytes apart.
    return f" {sign} ".join(f"{value:.3g}" if abs(value) >= 1e5 else number(value) for value in values)


def _text(table: Table) -> str:
    lines = _lines(table, lambda cell: f"{_plain(cell)}*" if cell.best else _plain(cell), texts.visible)
    return f"{aligned(lines, len(table.layout.rows))}\n\n{fold_to_terminal(legend(table))}\n"


def _markdown(table: Table) -> str:
    lines = _lines(table, lambda cell: f"**{_plain(cell)}**" if cell.best else _plain(cell), texts.markdown)
    return f"{markdown(lines)}\n\n{legend(table, texts.markdown)}\n"


def format_html(table: Table) -> str:
    """Return the table and its legend for a page."""
    head, *rows = _lines(table, lambda cell: _plain(cell, "±") + "*" * cell.best, escape)
    names = len(table.layout.rows)
    lines = ["".join(f'<th scope="col">{text}</th>' for text in head)]
    for row in rows:
        labels = "".join(f'<th scope="row">{text}</th>' for text in row[:names])
        lines.append(labels + "".join(f"<td>{text}</td>" for text in row[names:]))
    body = "\n".join(f"<tr>{line}</tr>" for line in lines)
    return f'<table class="summary">\n{body}\n</table>\n<p>{legend(table, escape)}</p>'


def _latex(table: Table) -> str:
    def cell(entry: Cell) -> str:
        text = re.sub(r"e([+-]\d+)", lambda match: rf" \cdot 10^{{{int(match[1])}}}", _plain(entry, r"\pm"))
        return rf"$\mathbf{{{text}}}$" if entry.best else f"${text}$"

    head, *rows = _lines(table, cell, texts.latex, (r"\,\dag{}", r"\,\ddag{}"))
    columns = "l" * len(table.layout.rows) + "r" * len(table.columns)
    body = " \\\\\n".join(" & ".join(line) for line in rows)
    # The legend is a comment, which no reader sees.
    width = max(_FOOTNOTE_WIDTH, _CELL_WIDTH * len(columns))
    footnotes = [
        texts.latex(line)
        for text in describe_others(table)
        for line in wrap(text, width, break_long_words=False, break_on_hyphens=False)
    ]
    footnotes += [f"\\dag{{}} {BEYOND}"] * any(entry.beyond for entry in table.cells.values())
    footnotes += [f"\\ddag{{}} {UNCONVERGED}"] * any(entry.unconverged for entry in table.cells.values())
    footnotes += [f"[\\,] {PERSONALISED}"] * any(entry.own is not None for entry in table.cells.values())
    note = "".join(f"\\multicolumn{{{len(columns)}}}{{l}}{{\\footnotesize {text}}} \\\\\n" for text in footnotes)
    return (
        f"% {legend(table, texts.latex)}\n\\begin{{tabular}}{{{columns}}}\n\\toprule\n"
        f"{' & '.join(head)} \\\\\n\\midrule\n{body} \\\\\n\\bottomrule\n{note}\\end{{tabular}}\n"
    )


def _list_cells(table: Table) -> list[dict[str, str | float]]:
    """Return the settings and the figures of each cell."""
    layout = table.layout
    has_marks = any(cell.beyond for cell in table.cells.values())
    has_gaps = any(describe_shortfall(cell, table.seeds) for cell in table.cells.values())
    has_unconverged = any(cell.unconverged for cell in table.cells.values())
    has_personalised = any(cell.own is not None for cell in table.cells.values())
    records = []
    for row, column in product(table.rows, table.columns):
        if cell := table.cells.get((row, column)):
            record: dict[str, str | float] = dict(zip(layout.rows, row, strict=True))
            record |= {layout.columns: column} if layout.columns else {}
            record |= {"mean": cell.mean, "spread": cell.spread, "best": int(cell.best)}
            record |= {f"worst_{layout.worst}": cell.worst} if layout.worst else {}
            record |= {"beyond_guarantee": int(cell.beyond)} if has_marks else {}
            record |= {"seeds": cell.seeds, "failed": cell.failed} if has_gaps else {}
            record |= {"unconverged": int(cell.unconverged)} if has_unconverged else {}
            if has_personalised:
                own = cell.mean if cell.own is None else cell.own
                record |= {"personalised": int(cell.own is not None), "method_mean": own}
            records.append(record)
    return records


def _csv(table: Table) -> str:
    # Programs read the CSV of earlier releases, so the test set that those used adds no note.
    sentences = [one for one in describe_others(table) if one != describe_test_sets(["own"])]
    notes = " ".join(["Worst honest rank of each run."] * table.layout.worst_rank + sentences)
    records = [record | {"note": notes} if notes else record for record in _list_cells(table)]
    file = StringIO()
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(records[0])
    writer.writerows(map(texts.csv_cell, record.values()) for record in records)
    return file.getvalue()


def _json(table: Table) -> str:
    cells = [{**record, "diverged": int(isinf(float(record["mean"])))} for record in _list_cells(table)]
    content = {"metric": table.layout.metric, "seeds": table.seeds, "cells": cells, "legend": legend(table)}
    return json.dumps(json_value(content), indent=1) + "\n"


FORMATS: Mapping[str, Callable[[Table], str]] = MappingProxyType(
    {"text": _text, "markdown": _markdown, "latex": _latex, "csv": _csv, "json": _json}
)
"""name -> function"""
