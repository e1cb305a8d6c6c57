"""One table of several studies, with a column for each. Every study keeps its metric, stars and scored ranks."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from dmtl.core.errors import ConfigError
from dmtl.study._comparison import Note, name_source
from dmtl.study._outputs import make_table
from dmtl.study._results import Grid, Result
from dmtl.study.statistics import METHOD_SETTINGS, STUDY, Layout, Row, Table, is_alone
from dmtl.study.tables import collect_notes


def join_studies(studies: Mapping[str, tuple[Grid, Sequence[Result]]], layout: Layout) -> Table:
    """Return the table of the studies, by their names. Raise ConfigError if they have no row in common."""
    if layout.columns:
        raise ConfigError(f"the columns of this table are the studies. Give {layout.columns} to --rows instead.")
    grids = [grid for grid, _ in studies.values()]
    for setting, values in layout.where.items():
        allowed_values = dict.fromkeys(value for grid in grids for value in grid.over.get(setting, ()))
        if unknown_values := [value for value in values if value not in allowed_values]:
            remedy = f"Their values are: {'; '.join(allowed_values)}." if allowed_values else "None varies it."
            raise ConfigError(f"no study has {setting}={unknown_values[0]}. {remedy}")
    layout = spell_out_rows(grids, layout)
    parts = {}
    for name, (grid, results) in studies.items():
        try:
            parts[name] = _tabulate_study(grid, results, layout)
        except ConfigError as error:
            raise ConfigError(f"{name}: {error}") from None
    first, *others = parts.values()
    common_rows = {row for row in first.rows if not is_alone(row)}.intersection(*(part.rows for part in others))
    if not common_rows or any(part.layout.rows != first.layout.rows for part in others):
        examples = "; ".join(f"{name} has {_name_row(part, part.rows[0])}" for name, part in parts.items())
        raise ConfigError(f"the studies have no rows in common: {examples}. Report each by itself.")
    rows = dict.fromkeys(row for part in parts.values() for row in part.rows)
    groups = [*dict.fromkeys(map(first.layout.get_group, rows))]
    metrics = {name: part.layout.metric for name, part in parts.items()}
    return Table(
        Layout(
            first.layout.rows,
            STUDY,
            ", ".join(dict.fromkeys(metrics.values())),
            worst=layout.worst,
            worst_rank=layout.worst_rank,
        ),
        tuple(sorted(rows, key=lambda row: (groups.index(first.layout.get_group(row)), is_alone(row)))),
        tuple(parts),
        {(row, name): cell for name, part in parts.items() for (row, _), cell in part.cells.items()},
        {},
        max(part.seeds for part in parts.values()),
        any(part.partial for part in parts.values()),
        notes=_merge_notes(parts),
        parts=parts,
        names_worst=any(part.names_worst for part in parts.values()),
        allows_ratios=False,
    )


def spell_out_rows(grids: Collection[Grid], layout: Layout) -> Layout:
    """Return the layout with all varied settings and the method in its rows, so that the table averages over none.

    As in the default table, a study over Byzantine ranks or with a suite shows its worst attack.
    """
    names = dict.fromkeys(name for grid in grids for name in grid.over)
    varied = [name for name in names if any(len(layout.where.get(name, grid.over.get(name, ()))) > 1 for grid in grids)]
    has_worst = "attack" in varied and ("byzantine" in names or any(grid.has_suite for grid in grids))
    if has_worst and not layout.worst and "attack" not in (*layout.rows, layout.columns, *layout.against):
        layout = layout._replace(worst="attack")
    methods = [name for name in METHOD_SETTINGS if name in varied or all(name in grid.over for grid in grids)]
    used_settings = (*layout.rows, layout.columns, layout.worst)
    conditions = [name for name in varied if name not in (*used_settings, *methods)]
    return layout._replace(rows=(*conditions, *layout.rows, *(name for name in methods if name not in used_settings)))


def _tabulate_study(grid: Grid, results: Sequence[Result], layout: Layout) -> Table:
    """Return the column of one study. It needs only some of the values of ``where``, and may have one fixed."""
    if missing_settings := [name for name in layout.rows if name not in grid.over]:
        raise ConfigError(
            f"it does not vary {missing_settings[0]!r}, so the studies have no rows in common. Choose its value by "
            f"--where {missing_settings[0]}=VALUE, or report each study by itself."
        )
    where = {}
    for name, values in layout.where.items():
        if name in grid.over:
            where[name] = [value for value in values if value in grid.over[name]] or [*values]
        elif any(run.setup.get(name, "0" if name == "byzantine" else "none") not in values for run in results):
            raise ConfigError(f"it does not state {name}={','.join(values)}. Leave out this study, or --where.")
    worst = "" if layout.worst == "attack" and "attack" not in grid.over else layout.worst
    table = make_table(grid._replace(has_baseline=False), results, layout._replace(where=where, worst=worst))
    if table.parts:
        raise ConfigError("its data sets differ in their metric. Choose one by --where data=NAME.")
    return table


def _name_row(table: Table, row: Row) -> str:
    return ", ".join(f"{name}={value}" for name, value in zip(table.layout.rows, row, strict=True) if value)


def _merge_notes(parts: Mapping[str, Table]) -> list[Note]:
    """Return the notes of all studies. Each begins with the names of its studies, unless all have it."""
    names_by_note: dict[Note, list[str]] = {}
    for name, part in parts.items():
        notes = collect_notes(part)
        if part.scored:
            text = f"The {part.scored} ranks that are honest in all cells are scored."
            notes.insert(0, Note(text, paper=f"Only the {part.scored} ranks that are always honest count."))
        for note in dict.fromkeys(notes):
            names_by_note.setdefault(note, []).append(name)
    paper_counts = Counter(paper for part in parts.values() for paper in {note.paper for note in collect_notes(part)})
    merged_notes = []
    for note, names in names_by_note.items():
        merged_note = note if len(names) == len(parts) else name_source(note, ", ".join(names))
        is_paper_common = note.paper and paper_counts[note.paper] == len(parts)
        merged_notes.append(merged_note._replace(paper=note.paper) if is_paper_common else merged_note)
    return merged_notes
