"""The table of a study as text, Markdown, LaTeX, CSV and JSON.

The legend is the lines below a table. A mark is a sign in a cell, such as "(!)", and a star marks the best cell. A
spread is half the width of a confidence interval.

A table averages over the settings that are neither its rows nor its columns. If a run fails on one seed, the other
cells still use that seed. If a combination of the averaged settings fails on all seeds for one row, the rows that are
compared with it leave that combination out too. A cell that lacks seeds also shows learning alone on those that it has,
which is ``alone_mean`` in CSV.

The mark (!) means that at least one run has no guarantee, and (u) that at least one has not converged. In LaTeX see
``_paper_notes``; in CSV they are the columns ``beyond_guarantee`` and ``unconverged``. A number in brackets
is the error before personalising, which is ``method_mean`` in CSV. The number after "all:" is ``all_honest_mean``.
"""

from __future__ import annotations

import csv
import json
import re
from collections.abc import Callable, Mapping, Sequence
from html import escape
from io import StringIO
from itertools import product
from math import isinf, isnan, nan
from types import MappingProxyType
from typing import NamedTuple

from dmtl.core.errors import ConfigError
from dmtl.inputs import text as texts
from dmtl.results.scores.caveats import name_online_unit
from dmtl.results.scores.formatting import (
    describe_test_sets,
    divide_columns,
    format_number,
    get_terminal_width,
    join_names,
    name_metric,
    wrap_to_terminal,
)
from dmtl.results.scores.metric import BACKDOOR_SUCCESS, TWIN_BACKDOOR_SUCCESS
from dmtl.results.storage.folder import to_json_value
from dmtl.study._comparison import Note
from dmtl.study._paper_notes import choose_marks, select_sentences
from dmtl.study._scored_ranks import get_metric_sign
from dmtl.study.statistics import ALONE, METHOD_SETTINGS, STUDY, Cell, Table, compute_mean_places, is_alone

BEYOND_GUARANTEE_TEXT = "beyond the guarantee of the screen or method"
"""The meaning of the mark "(!)" in a cell."""
UNCONVERGED_TEXT = "not converged in at least one of the runs"
PERSONALISED_TEXT = "personalised by a last step; in brackets, the method's own models"
RUINED_TEXT = "the mean over all honest ranks, since one that is not scored is ruined"
BACKDOOR_TEXT = "the success rate of the trigger under attack / without attack"
_MARKS = {
    "beyond": ("(!)", f"{BEYOND_GUARANTEE_TEXT} in at least one of the runs"),
    "unconverged": ("(u)", UNCONVERGED_TEXT),
}
"""The sign and the meaning of each mark, by its field of ``Cell``."""


def format_table(table: Table, format_name: str) -> str:
    """Return the table in one of ``FORMATS``."""
    if format_name not in FORMATS:
        raise ConfigError(f"format is {format_name!r}. Allowed: {', '.join(FORMATS)}.")
    return FORMATS[format_name](table)


def format_legend(table: Table, escaped: Callable[[str], str] = texts.escape_controls) -> str:
    """Return the whole legend as one paragraph, for programs and pages, with ``escaped`` applied to each line."""
    return " ".join(map(escaped, list_legend(table._replace(notes_file=""))))


def list_legend(table: Table) -> list[str]:
    """Return the lines below a table as plain text."""
    return [f"{sign}: {text}" if sign else text for sign, text in _list_legend_entries(table)]


def _list_legend_entries(table: Table) -> list[tuple[str, str]]:
    """Return the sentences below a table, each with the sign that it explains, if any."""
    layout = table.layout
    cells = table.cells.values()
    ranks = f"the {table.scored} ranks that are honest in all cells" if table.scored else "honest ranks"
    summary = f"mean over {ranks}"
    if layout.worst_rank:
        summary = f"worst of {ranks}" if table.scored else "worst honest rank of each run"
    interval = f" +- 95 % interval over {table.name_seeds()}" if table.seeds > 1 else ""
    columns = f" by {layout.columns}" if layout.columns else ""
    entries = [("", f"{layout.metric}{columns}: {summary}{interval}.")]
    if any(map(is_alone, table.rows)):
        entries.append((ALONE, "the same ranks, each without the others."))
    if any(isinf(cell.mean) for cell in cells):
        entries.append(("diverged", "in at least one of the runs."))
    if any(cell.failed for cell in cells):
        entries.append(("failed", "runs that were refused or ended with an error. A mean of the others may flatter."))
    if any(cell.missing for cell in cells):
        entries.append(("missing", "runs that are still to come, before which no competing cell gets a star."))
    for field, (sign, meaning) in _MARKS.items():
        if _is_mark_common(table, field):
            entries.append(
                ("", f"Every cell{' but learning alone' if any(map(is_alone, table.rows)) else ''} is {meaning}.")
            )
        elif any(getattr(cell, field) for cell in cells):
            entries.append((sign, f"{meaning}."))
    if any(cell.own is not None for cell in cells):
        entries.append(("[ ]", f"{PERSONALISED_TEXT}."))
    if any(cell.backdoor for cell in cells):
        entries.append(("backdoor", f"{BACKDOOR_TEXT}."))
    for (row, column), ruined_cell in table.cells.items():
        if ruined_cell.all_honest is not None:
            name = " ".join(filter(None, (*row, column and _name_column(table, column))))
            example = f"{_format_number(ruined_cell.all_honest)} for {name}"
            entries.append(("all", f"{RUINED_TEXT}, such as {example}. These cells get no star."))
            break
    if any(cell.best for cell in cells):
        group_settings = " and ".join(layout.get_conditions(layout.rows))
        rivals_text = f" with the same {group_settings}" if group_settings else ""
        if set(METHOD_SETTINGS).isdisjoint(layout.rows) and any(map(is_alone, table.rows)):
            rivals_text += f", not counting {ALONE}"
        entries.append(("*", f"best in its column{rivals_text} (paired t-test, Holm; p < 0.05)."))
    online_errors = [
        f"{' '.join(filter(None, (*row, column)))} {format_number(cell.online[0])}"
        + ("" if isnan(cell.online[1]) else f" ({ALONE} {format_number(cell.online[1])})")
        for row, column in product(table.rows, table.columns)
        if (cell := table.cells.get((row, column))) and cell.online
    ]
    sentences = []
    if online_errors:
        unit = name_online_unit({}, [table.layout.metric])
        sentences.append(
            f"Online error ({unit}): {texts.join_first_items(online_errors, 12)}. See --metric online_error."
        )
    if can_rank_over_data_sets(table):
        ranking = compute_mean_places(table)
        order = ", ".join(f"{name} {mean_rank:.2f}" for name, mean_rank in ranking.mean.items())
        sentences.append(f"Mean places: {order}; differences below {ranking.critical:.2f} may be chance (Nemenyi).")
    if table.partial:
        sentences.append("Runs that a row of a column lacks are left out of its other rows.")
    return [*entries, *(("", sentence) for sentence in (*sentences, *list_table_notes(table)))]


def _is_mark_common(table: Table, field: str) -> bool:
    """Return whether several cells have a mark, and all others show learning alone. One note then replaces it."""
    marks = [getattr(cell, field) for (row, _), cell in table.cells.items() if not is_alone(row)]
    return len(marks) > 1 and all(marks)


def _name_column(table: Table, column: str) -> str:
    """Return the heading of a column. A numeric value is prefixed with the name of its setting."""
    if not column:
        return "mean" if table.parts else table.layout.metric
    if (part := table.get_part(column)) is not table:
        return f"{column} ({part.layout.metric})"
    return f"{table.layout.columns}={column}" if column[0].isdigit() else column


def list_table_notes(table: Table) -> list[str]:
    """Return the notes on what the cells do not show, such as the settings over which they are averaged.

    If the table has a ``notes_file``, the notes that are not essential are condensed into at most one sentence.
    """
    notes = collect_notes(table)
    return condense_notes(notes) if table.notes_file else [note.text for note in notes]


def collect_notes(table: Table) -> list[Note]:
    """Return the notes on the layout of a table, followed by those on its runs."""
    layout = table.layout
    notes = []
    if table.test_sets and ("test_" in layout.metric or layout.metric in ("accuracy", "backdoor_success")):
        notes.append(Note(describe_test_sets(table.test_sets), is_essential=set(table.test_sets) != {"own"}))
    if layout.against:
        partner = ", ".join(f"{name}={value}" for name, value in layout.against.items())
        notes.append(Note(f"Differences from {partner} on the same seeds and ranks."))
    for name, values in table.others.items():
        if name in table.averaged:
            notes.append(Note(f"Averaged over {name}: {'; '.join(values)}."))
        elif len(values) > 1 and table.names_worst:
            text = f"The worst attack is chosen by its mean over the seeds, from: {'; '.join(values)}."
            notes.append(Note(text, paper=f"In brackets is the worst of {len(values)} attacks."))
        elif len(values) > 1:
            text = f"Each value is that of the worst {name} of: {'; '.join(values)}."
            notes.append(Note(text, paper=f"Worst {name} of: {'; '.join(values)}."))
        elif name in layout.where or name == layout.worst:
            notes.append(Note(f"Only {name}={values[0]}."))
    if variants := "; ".join(table.variants):
        notes.append(Note(f"Screened variant of the penalty, not its paper's estimator: {variants}."))
    return [*notes, *table.notes]


def condense_notes(notes: Sequence[Note]) -> list[str]:
    """Return the essential notes, and one sentence that lists the settings in which cells differ by the other notes."""
    settings = dict.fromkeys(note.setting.replace("_", " ") for note in notes if note.setting and not note.is_essential)
    differences = [f"Cells also differ in {join_names([*settings], len(settings))}."] if settings else []
    return [*(note.text for note in notes if note.is_essential), *differences]


def describe_shortfall(cell: Cell, seeds: int) -> str:
    """Return a text such as "2 of 5 failed" or "3 of 5 seeds" for an incomplete cell, and otherwise an empty string."""
    if cell.missing:
        return f"{cell.failed} failed, " * bool(cell.failed) + f"{cell.missing} run{'s' * (cell.missing > 1)} missing"
    if cell.failed:
        return f"{cell.failed} of {cell.runs} failed"
    return f"{cell.seeds} of {seeds} seeds" if 0 < cell.seeds < seeds else ""


def describe_backdoor(rates: tuple[float, float] | None) -> str:
    """Return a text such as "backdoor 65% / 3%" for the two success rates of a backdoor, or an empty string."""
    return "backdoor " + " / ".join("unknown" if isnan(rate) else f"{rate:.0%}" for rate in rates) if rates else ""


def can_rank_over_data_sets(table: Table) -> bool:
    """Return whether the table has several rows, several data sets as columns, and no missing cell or failed run."""
    is_complete = all((row, column) in table.cells for row in table.rows for column in table.columns)
    is_complete = is_complete and not any(cell.failed or cell.missing for cell in table.cells.values())
    return table.layout.columns == "data" and is_complete and len(table.rows) > 1 and len(table.columns) > 1


def format_markdown_rows(lines: Sequence[Sequence[str]]) -> str:
    """Return a header and rows as a Markdown table."""
    head, *rows = lines
    return "\n".join("| " + " | ".join(line) + " |" for line in (head, ["---"] * len(head), *rows))


def format_aligned_rows(lines: Sequence[Sequence[str]], label_count: int = 1) -> str:
    """Return a header and rows as text. The first ``label_count`` columns are aligned left, and the others right.

    A table that is wider than the terminal is split into several, each of which repeats the left-aligned columns.
    """
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    parts = []
    for column_indices in divide_columns(widths, label_count, get_terminal_width(), gap=2):
        head, *rows = texts.align_table([[line[column] for column in column_indices] for line in lines], label_count)
        parts.append("\n".join([head, "-" * len(head), *rows]))
    return "\n\n".join(parts)


class _CellText(NamedTuple):
    """The parts of a cell as plain text. ``own`` is the mean of the method's own models before personalising."""

    mean: str
    spread: str = ""
    is_best: bool = False
    own: str = ""
    shortfall: str = ""
    marks: tuple[str, ...] = ()
    alone: str = ""
    worst: str = ""
    all_honest: str = ""
    backdoor: str = ""
    method: str = ""

    def join(self, sign: str = "+-") -> str:
        """Return the mean with its interval."""
        return f"{self.mean} {sign} {self.spread}" if self.spread else self.mean

    def list_remarks(self, escape_text: Callable[[str], str] = texts.escape_controls) -> list[str]:
        """Return the texts after the interval: the unpersonalised mean, the missing runs and the marks, if any."""
        remarks = self.method, self.all_honest, escape_text(self.worst), self.backdoor, self.shortfall, self.alone
        gaps = [f"({text})" for text in remarks if text]
        return [*[f"[{self.own}]"] * bool(self.own), *gaps, *self.marks]


def _format_cells(table: Table) -> list[list[_CellText]]:
    """Return the texts of the cells of each row."""
    shown_baselines = {cell.mean for (row, _), cell in table.cells.items() if is_alone(row)}

    signs = {field: sign for field, (sign, _) in _MARKS.items() if not _is_mark_common(table, field)}

    def format_cell(cell: Cell | None, seeds: int) -> _CellText:
        if cell is None or (cell.failed and not cell.seeds):
            return _CellText("failed" if cell else "-")
        marks = tuple(sign for field, sign in signs.items() if getattr(cell, field))
        shortfall = describe_shortfall(cell, seeds)
        worst = cell.worst if table.names_worst and cell.is_worst_distinct else ""
        if isinf(cell.mean):
            return _CellText("diverged", shortfall=shortfall, marks=marks, worst=worst)
        mean = _format_number(cell.mean)
        unpersonalised_mean = "" if cell.own is None else _format_number(cell.own)
        has_own_baseline = shortfall and not isnan(cell.alone) and cell.alone not in shown_baselines
        alone = f"{ALONE}: {_format_number(cell.alone)}" if has_own_baseline else ""
        all_honest = "" if cell.all_honest is None else f"all: {_format_number(cell.all_honest)}"
        spread = _format_spread(cell.spread, mean)
        text = _CellText(mean, spread, cell.best, unpersonalised_mean, shortfall, marks, alone, worst, all_honest)
        return text._replace(backdoor=describe_backdoor(cell.backdoor), method=cell.method)

    seeds = {
        column: (table.get_part(column) if table.layout.columns == STUDY else table).seeds for column in table.columns
    }
    return [[format_cell(table.cells.get((row, column)), seeds[column]) for column in seeds] for row in table.rows]


def _format_number(value: float) -> str:
    return f"{value:.3g}" if abs(value) >= 1e5 else format_number(value)  # One digit is too coarse for counts of bytes.


def _format_spread(spread: float, mean: str) -> str:
    """Return half an interval with the decimals of its mean, unless these would show it as zero."""
    if isnan(spread):
        return ""
    rounded = f"{spread:.{len(mean.partition('.')[2])}f}"
    return rounded if float(rounded) and "e" not in mean and spread < 1e5 else _format_number(spread)


def _list_lines(
    table: Table, format_mean: Callable[[_CellText], str], escape_text: Callable[[str], str]
) -> list[list[str]]:
    """Return the header and the rows as lists of texts, with escaped labels and formatted means."""
    head = [*table.layout.rows, *(_name_column(table, column) for column in table.columns)]
    rows = [
        [*map(escape_text, row), *(" ".join([format_mean(cell), *cell.list_remarks(escape_text)]) for cell in cells)]
        for row, cells in zip(table.rows, _format_cells(table), strict=True)
    ]
    return [[*map(escape_text, head)], *rows]


def _format_text(table: Table) -> str:
    """Return the table in the first arrangement that fits the terminal, or else in several parts.

    To save width, the conditions under which methods compete become headings, and then intervals move to a second line.
    Counts of Byzantine ranks that still do not fit become the rows, if that is shorter.
    """
    table = name_methods(table)
    body = _fit_body(table)
    lines = list_legend(table) + [f"All notes are in {table.notes_file}."] * bool(table.notes_file)
    if (
        table.may_transpose
        and "\n\n" in body
        and (turned := _fit_body(_transpose(table))).count("\n") < body.count("\n")
    ):
        body = turned
        lines = [line.replace("*: best in its column", "*: best in its row") for line in lines]
    notes = "".join(f"{wrap_to_terminal(texts.escape_controls(line), '  ')}\n" for line in lines)
    return f"{body}\n\n{notes}"


def _fit_body(table: Table) -> str:
    arrangements = [
        _arrange_body(table, has_headings, is_stacked) for is_stacked, has_headings in product((False, True), repeat=2)
    ]
    fitting_bodies = (
        body for body in arrangements if "\n\n" not in body and _measure_width(body) <= get_terminal_width()
    )
    return next(fitting_bodies, arrangements[-1])


def _transpose(table: Table) -> Table:
    """Return the table with a column for each competitor. Learning alone is a row if it is equal for all counts."""
    table = _drop_common_method(table)
    layout = table.layout
    groups = layout.get_group(layout.rows)
    names = {
        row: " ".join(label for name, label in zip(layout.rows, row, strict=True) if label and name not in groups)
        for row in table.rows
    }
    cells = {((*layout.get_group(row), count), names[row]): cell for (row, count), cell in table.cells.items()}
    columns = dict.fromkeys(names.values())
    baselines = {(row[:-1], cell.mean): cell for (row, name), cell in cells.items() if name == ALONE}
    if len(baselines) == len({group for group, _ in baselines}):
        columns.pop(ALONE, None)
        cells |= {((*group, ALONE), name): cell for (group, _), cell in baselines.items() for name in columns}
    rows = [
        (*group, count)
        for group in dict.fromkeys(map(layout.get_group, table.rows))
        for count in (*table.columns, ALONE)
    ]
    return table._replace(
        layout=layout._replace(rows=(*groups, layout.columns), columns=layout.rows[-1]),
        rows=tuple(row for row in rows if any((row, name) in cells for name in columns)),
        columns=tuple(columns),
        cells=cells,
    )


def _measure_width(text: str) -> int:
    return max(map(len, text.splitlines()))


def _arrange_body(table: Table, has_headings: bool, is_stacked: bool) -> str:
    """Return the body of a table as text, in which the means of a column stand below each other.

    With ``has_headings``, the leading settings that are no part of the method become headings above groups of rows.
    With ``is_stacked``, each interval stands on a second line.
    """
    settings = table.layout.rows
    groups = table.layout.get_group(settings)
    heading_setting_count = len(groups) if has_headings and settings[: len(groups)] == groups else 0
    columns = [_align_column(cells, is_stacked) for cells in zip(*_format_cells(table), strict=True)]
    heads = [_name_column(table, column) for column in table.columns]
    widths = [max(len(head), len(column[0][0])) for head, column in zip(heads, columns, strict=True)]
    lines = [[*settings[heading_setting_count:], *map(str.ljust, heads, widths)]]
    headings = {}
    for index, row in enumerate(table.rows):
        if heading_setting_count and (
            index == 0 or row[:heading_setting_count] != table.rows[index - 1][:heading_setting_count]
        ):
            headings[len(lines)] = ", ".join(map(" ".join, zip(settings, row[:heading_setting_count], strict=False)))
        names = ["  " * bool(heading_setting_count) + row[heading_setting_count], *row[heading_setting_count + 1 :]]
        means, spreads = zip(*(column[index] for column in columns), strict=True)
        lines.append([*names, *map(str.ljust, means, widths)])
        if "".join(spreads).strip():
            lines.append([""] * len(names) + [*map(str.ljust, spreads, widths)])
    parts = []
    for part in format_aligned_rows(
        [[*map(texts.escape_controls, line)] for line in lines], len(settings) - heading_setting_count
    ).split("\n\n"):
        head, rule, *rows = part.splitlines()
        for position, heading in reversed(headings.items()):
            rows.insert(position - 1, texts.escape_controls(heading))
        parts.append("\n".join(line.rstrip() for line in (head, rule, *rows)))
    return "\n\n".join(parts)


def _align_column(cells: Sequence[_CellText], is_stacked: bool) -> list[tuple[str, str]]:
    """Return two lines of equal width for each cell. The second is blank, or has the interval if ``is_stacked``."""
    mean_width = max(len(cell.mean) * (cell.mean != "diverged") for cell in cells)
    pairs = []
    for cell in cells:
        spread = f"+- {cell.spread}" * bool(cell.spread)
        figure = " ".join(filter(None, [cell.mean.rjust(mean_width), spread * (not is_stacked)])) + "*" * cell.is_best
        pairs.append((" ".join([figure, *cell.list_remarks()]), spread * is_stacked))
    width = max(len(line) for pair in pairs for line in pair)
    return [(first_line.ljust(width), second_line.ljust(width)) for first_line, second_line in pairs]


def _format_markdown(table: Table) -> str:
    """Return the table in Markdown, with the best cells in bold and the legend as a list."""
    table = name_methods(table)
    lines = _list_lines(
        table, lambda cell: f"**{cell.join()}**" if cell.is_best else cell.join(), texts.escape_markdown
    )
    notes = [re.sub(r"^\*:", "Bold:", line) for line in list_legend(table)]
    notes += [f"All notes are in {table.notes_file}."] * bool(table.notes_file)
    return f"{format_markdown_rows(lines)}\n\n" + "".join(f"* {texts.escape_markdown(note)}\n" for note in notes)


def format_html(table: Table) -> str:
    """Return the table and its legend for a page."""
    table = name_methods(table)
    head, *rows = _list_lines(table, lambda cell: cell.join("±") + "*" * cell.is_best, escape)
    label_count = len(table.layout.rows)
    lines = ["".join(f'<th scope="col">{text}</th>' for text in head)]
    for row in rows:
        labels = "".join(f'<th scope="row">{text}</th>' for text in row[:label_count])
        lines.append(labels + "".join(f"<td>{text}</td>" for text in row[label_count:]))
    body = "\n".join(f"<tr>{line}</tr>" for line in lines)
    essential_notes = list_legend(table._replace(notes_file="page"))
    further_notes = [line for line in list_legend(table._replace(notes_file="")) if line not in essential_notes]
    notes = f"<p>{'<br>'.join(map(escape, essential_notes))}</p>"
    notes += f"<details><summary>Further notes</summary><p>{escape(' '.join(further_notes))}</p></details>" * bool(
        further_notes
    )
    return f'<table class="summary">\n{body}\n</table>\n{notes}'


def _format_latex(table: Table) -> str:
    """Return a tabular for booktabs, with the notes for the reader of a paper in a paragraph below it."""
    table = name_methods(_drop_common_method(table))
    sentences, left_over = select_sentences(table, collect_notes(table))
    signs, _ = choose_marks(table)
    layout = table.layout
    label_count = len(layout.rows)
    column_count = label_count + len(table.columns)
    lines = [
        "% " + " ".join(["Needs the package booktabs.", *(["Left out below:", *left_over] if left_over else [])]),
        rf"\begin{{tabular}}{{@{{}}{'l' * column_count}@{{}}}}",
        r"\toprule",
    ]
    if layout.columns not in ("", STUDY):
        lines.append(
            "& " * label_count
            + rf"\multicolumn{{{len(table.columns)}}}{{c}}{{{texts.escape_latex(layout.columns)}}} \\"
        )
        lines.append(rf"\cmidrule(l){{{label_count + 1}-{column_count}}}")
    head = [*layout.rows, *(_name_latex_column(table, column) for column in table.columns)]
    lines += [" & ".join(map(texts.escape_latex, head)) + r" \\", r"\midrule"]
    for index, (row, cells) in enumerate(zip(table.rows, _format_cells(table), strict=True)):
        group = layout.get_group(row)
        is_continued = index > 0 and group == layout.get_group(table.rows[index - 1])
        lines += [r"\addlinespace"] * (index > 0 and not is_continued)
        repeated_settings = layout.get_group(layout.rows) if is_continued else ()
        labels = [
            "" if name in repeated_settings else texts.escape_latex(value)
            for name, value in zip(layout.rows, row, strict=True)
        ]
        marked_cells = (
            cell._replace(marks=(*signs[row, column],)) for cell, column in zip(cells, table.columns, strict=True)
        )
        lines.append(" & ".join([*labels, *map(_format_latex_cell, marked_cells)]) + r" \\")
    lines += [r"\bottomrule", r"\end{tabular}", r"\par\smallskip\noindent"]
    lines.append(r"\parbox{\linewidth}{\footnotesize\raggedright")
    for sentence in sentences:
        note = sentence.replace("--", "-{}-")
        lines.append(re.sub(r"(?<!\\)([,/])(?=\S)", r"\1\\allowbreak{}", note))  # A spec or a path is one long word.
    return "\n".join([*lines, "}", ""])


def name_methods(table: Table) -> Table:
    """Return the table with the methods that dmtl has chosen in a note or in the labels of rows, where they fit.

    A cell keeps its own method only if that differs within its row.
    """
    cells = {position: cell for position, cell in table.cells.items() if not is_alone(position[0]) and cell.seeds}
    methods = {cell.method for cell in cells.values()}
    labels = {row: row for row in table.rows}
    notes = table.notes
    if not any(methods):
        return table
    if "algorithm" in table.layout.rows:
        index = table.layout.rows.index("algorithm")
        for name in {row[index] for row, _ in cells}:
            method, *other_methods = {cell.method for (row, _), cell in cells.items() if row[index] == name}
            if method and not other_methods:
                rows = [row for row in table.rows if row[index] == name]
                labels |= {row: (*row[:index], f"{name} ({method})", *row[index + 1 :]) for row in rows}
    elif len(methods) == 1:
        notes = [*notes, Note(f"The method that ran is {min(methods)}.")]
    return table._replace(
        rows=tuple(labels.values()),
        cells={
            (labels[row], column): cell if labels[row] == row and notes is table.notes else cell._replace(method="")
            for (row, column), cell in table.cells.items()
        },
        notes=notes,
    )


def _drop_common_method(table: Table) -> Table:
    """Return a table of screens without the column that repeats their one method, if a note names that method."""
    if table.layout.rows[-2:] != METHOD_SETTINGS:
        return table
    methods = {row[-2] for row in table.rows} - {ALONE}
    if len(methods) != 1 or not any(f"Method: {min(methods)}" in note.text for note in table.notes):
        return table
    rows = {row: (*row[:-2], row[-1] or row[-2]) for row in (table.layout.rows, *table.rows)}
    return table._replace(
        layout=table.layout._replace(rows=rows[table.layout.rows]),
        rows=tuple(rows[row] for row in table.rows),
        cells={(rows[row], column): cell for (row, column), cell in table.cells.items()},
    )


def _name_latex_column(table: Table, column: str) -> str:
    if (part := table.get_part(column)) is not table:
        direction = ", higher is better" if get_metric_sign(part.layout.metric) < 0 else ""
        return f"{column} ({name_metric(part.layout.metric)}{direction})"
    return column or name_metric(_name_column(table, column))


def _format_latex_cell(cell: _CellText) -> str:
    def typeset_exponents(text: str) -> str:
        return re.sub(r"e([+-]\d+)", lambda match: rf" \cdot 10^{{{int(match[1])}}}", text)

    figure = typeset_exponents(cell.join(r"\pm"))
    if cell.mean in ("-", "failed", "diverged"):
        text = cell.mean
    else:
        text = rf"$\mathbf{{{figure}}}$" if cell.is_best else f"${figure}$"
    text += f" [${typeset_exponents(cell.own)}$]" * bool(cell.own)
    remarks = (
        cell.method,
        cell.all_honest,
        *map(texts.escape_latex, (cell.worst, cell.backdoor)),
        cell.shortfall,
        cell.alone,
    )
    text += "".join(f" ({remark})" for remark in remarks if remark)
    return text + "".join(rf"\,{sign}" for sign in cell.marks)


def list_cells(table: Table) -> list[dict[str, str | float]]:
    """Return a dictionary for each cell, with its settings and its statistics.

    Flags and counts of failed runs are included only if some cell of the table needs them.
    """
    table = table.long_form or table
    layout = table.layout
    has_marks = any(cell.beyond for cell in table.cells.values())
    has_gaps = any(describe_shortfall(cell, table.seeds) for cell in table.cells.values())
    has_missing = any(cell.missing for cell in table.cells.values())
    has_unconverged = any(cell.unconverged for cell in table.cells.values())
    has_personalised = any(cell.own is not None for cell in table.cells.values())
    has_baselines = any(cell.pairs for cell in table.cells.values())
    has_streams = any(cell.online for cell in table.cells.values())
    has_ruin = any(cell.all_honest is not None for cell in table.cells.values())
    has_backdoor = any(cell.backdoor for cell in table.cells.values())
    has_methods = any(cell.method for cell in table.cells.values())
    records = []
    for row, column in product(table.rows, table.columns):
        if cell := table.cells.get((row, column)):
            record: dict[str, str | float] = dict(zip(layout.rows, row, strict=True))
            record |= {layout.columns: column} if layout.columns else {}
            record |= {"metric": table.get_metric(row, column)} if table.parts else {}
            record |= {"mean": cell.mean, "spread": cell.spread, "best": int(cell.best)}
            record |= {f"worst_{layout.worst}": cell.worst} if layout.worst else {}
            record |= {"beyond_guarantee": int(cell.beyond)} if has_marks else {}
            record |= {"seeds": cell.seeds, "failed": cell.failed} if has_gaps else {}
            record |= {"missing": cell.missing} if has_missing else {}
            record |= {"unconverged": int(cell.unconverged)} if has_unconverged else {}
            if has_personalised:
                unpersonalised_mean = cell.mean if cell.own is None else cell.own
                record |= {"personalised": int(cell.own is not None), "method_mean": unpersonalised_mean}
            if has_gaps and has_baselines:
                record["alone_mean"] = cell.mean if is_alone(row) else cell.alone
            if has_streams:
                record["online_error"], record["alone_online_error"] = cell.online or (nan, nan)
            record |= {"all_honest_mean": nan if cell.all_honest is None else cell.all_honest} if has_ruin else {}
            record |= {"chosen_method": cell.method} if has_methods else {}
            if has_backdoor:
                record[BACKDOOR_SUCCESS], record[TWIN_BACKDOOR_SUCCESS] = cell.backdoor or (nan, nan)
            records.append(record)
    return records


def _format_csv(table: Table) -> str:
    """Return the table as CSV with a line for each cell. If there are notes, every line repeats them."""
    # The default test set gets no note, since a note is repeated in every line.
    sentences = [
        sentence
        for sentence in list_table_notes(table._replace(notes_file=""))
        if sentence != describe_test_sets(["own"])
    ]
    notes = " ".join(["Worst honest rank of each run."] * table.layout.worst_rank + sentences)
    records = [record | {"note": notes} if notes else record for record in list_cells(table)]
    file = StringIO()
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(records[0])
    writer.writerows(map(texts.escape_csv_cell, record.values()) for record in records)
    return file.getvalue()


def _format_json(table: Table) -> str:
    cells = [{**record, "diverged": int(isinf(float(record["mean"])))} for record in list_cells(table)]
    content = {"metric": table.layout.metric, "seeds": table.seeds, "cells": cells, "legend": format_legend(table)}
    return json.dumps(to_json_value(content), indent=1) + "\n"


FORMATS: Mapping[str, Callable[[Table], str]] = MappingProxyType(
    {
        "text": _format_text,
        "markdown": _format_markdown,
        "latex": _format_latex,
        "csv": _format_csv,
        "json": _format_json,
    }
)
"""The function that formats a table, for the name of each format."""
