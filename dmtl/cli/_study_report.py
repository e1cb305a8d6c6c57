"""``dmtl report`` for one study, or for several."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from dmtl.cli._console import print_notice
from dmtl.cli._figures import Request
from dmtl.core.errors import ConfigError
from dmtl.formats._run_files import COPY_ADVICE
from dmtl.formats.releases import is_other_release, name_release
from dmtl.formats.studies import ALL_RANKS
from dmtl.study._comparison import Note
from dmtl.study._figures import choose_width, write_table_figure
from dmtl.study._folder import PAGE_FILE
from dmtl.study._generations import read_reuse
from dmtl.study._joint_table import join_studies
from dmtl.study._loop.definition import list_own_names
from dmtl.study._outputs import (
    NOTES_FILE,
    advise_on_study,
    describe_failures,
    find_notes_file,
    list_warnings,
    make_table,
)
from dmtl.study._plots._charts import Sweep
from dmtl.study._plots.sources import arrange_study
from dmtl.study._results import Grid, read_grid
from dmtl.study._scored_ranks import restrict_to_common_ranks
from dmtl.study._setup import describe_setup
from dmtl.study._single_run import Done
from dmtl.study.grid import name_varied, parse_over
from dmtl.study.page import write_page
from dmtl.study.runs import read_stored_runs
from dmtl.study.statistics import Layout, check_layout, describe_comparison
from dmtl.study.tables import format_table


def report_study(
    folder: str,
    html: bool,
    out: str | None,
    rows: str,
    columns: str,
    form: str,
    metric: str,
    figure: str,
    width: int,
    where: Sequence[str] = (),
    against: Sequence[str] = (),
    worst: str = "",
    plots: Sequence[str] = (),
    along: str = "",
    labels: Sequence[str] = (),
    no_baseline: bool = False,
) -> None:
    """Print the table of a study's results, and draw it into the file ``figure`` if one is given.

    With ``plots`` or ``html``, write those figures or the HTML page, and print no table in the form "text". The
    parameters are the options of ``dmtl report``.
    """
    path = Path(folder)
    grid = read_grid(path)._replace(has_baseline=False) if no_baseline else read_grid(path)
    runs = read_stored_runs(path)
    request = Request(plots, figure, metric, along, width, labels)
    label_of = _read_labels(request, [grid])
    grid = grid.relabel(label_of)
    origin = []
    if is_other_release(grid.release):
        release = name_release(grid.release)
        origin = [f"{release} computed this study, so today's figures may differ; the changelog says what has changed."]
        print_notice(origin[0], warning=True)
    _warn_of_missing_runs(path, grid, runs)
    results = grid.list_results(runs)
    layout = _read_layout(
        label_of, list_own_names(grid.settings.values()), rows, columns, metric, where, against, worst
    )
    has_plot = bool(plots or along or metric in ("gap", "objective", "disagreement"))
    if has_plot and (against or worst):
        raise ConfigError("--against and --worst are for the table of a study. Leave them out, or leave out --plot.")
    if has_plot or html:
        check_layout(layout, grid.over, with_reference=True)
        sources = arrange_study(path, grid, results, layout)
        request = request._replace(sweep=Sweep(grid, results, layout, path))
        if has_plot:
            request.write(sources, Path(out or path))
        if html:
            page = Path(out or path) / PAGE_FILE
            origin = [sentence.capitalize() for sentence in origin]
            initial_table = None
            with suppress(ConfigError):  # Without a common metric the page lets its reader choose.
                initial_table = make_table(grid, results, layout)
                initial_table = initial_table._replace(notes=[*map(Note, origin), *initial_table.notes])
            scored_results = results if ALL_RANKS in grid.traits else restrict_to_common_ranks(results)
            comparison = [*describe_setup(results, grid.over), *describe_comparison(results, scored_results)]
            notes = [*origin, *grid.notes, *(note.text for note in comparison)]
            if grid.list_missing(results):
                notes.append("The study is unfinished, so cells may lack runs.")
            pictures = request.draw_study_pictures(initial_table, results, sources)
            write_page(scored_results, grid.over, page, pictures, initial_table, notes, results)
            (print if form == "text" else print_notice)(f"page: {page}")
        if form == "text" and (has_plot or not figure):
            return
    if metric in ("gap", "objective"):
        print_notice(f"only figures show the {metric}, so the table has the study's default metric.")
        layout = layout._replace(metric="")
    table = make_table(grid, results, layout)._replace(notes_file=find_notes_file(path))
    print(format_table(table, form), end="")
    finished_runs = {key: runs[key] for key in grid.runs if key in runs}
    print_run_notes(grid, finished_runs, list_warnings(finished_runs.values(), is_complete=not table.notes_file))
    for sentence in advise_on_study([*filter(layout.includes, results)]):
        print_notice(sentence, warning=True)
    if figure and not has_plot:
        write_table_figure(table, Path(figure), width or 1, results)


def report_studies(
    folders: Sequence[str], form: str, figure: str, width: int, labels: Sequence[str], **options: Any
) -> None:
    """Print one table with a column for each study, and draw it into the file ``figure`` if one is given."""
    paths = [*map(Path, folders)]
    if len({path.resolve() for path in paths}) < len(paths):
        raise ConfigError("a study is named twice. Give each folder once.")
    names = [Path(os.path.abspath(path)).name for path in paths]
    names = names if len({*names}) == len(names) else [*map(str, paths)]
    grids = [*map(read_grid, paths)]
    label_of = _read_labels(Request(labels=labels), grids, names)
    studies = {}
    for path, name, grid in zip(paths, names, grids, strict=True):
        if is_other_release(grid.release):
            print_notice(f"{name_release(grid.release)} computed {path}, so today's figures may differ.", warning=True)
        runs = read_stored_runs(path)
        _warn_of_missing_runs(path, grid, runs)
        finished_runs = [runs[key] for key in grid.runs if key in runs]
        for sentence in (*describe_failures(run.why for run in finished_runs), *list_warnings(finished_runs)):
            print_notice(f"{path}: {sentence}", warning=True)
        labelled_grid = grid.relabel(label_of)
        studies[label_of[name]] = labelled_grid, labelled_grid.list_results(runs)
    layout_options = (options[name] for name in ("rows", "columns", "metric", "where", "against", "worst"))
    own_names = list_own_names(settings for grid in grids for settings in grid.settings.values())
    table = join_studies(studies, _read_layout(label_of, own_names, *layout_options))
    table = table._replace(notes_file=f"each study's {NOTES_FILE}" if all(map(find_notes_file, paths)) else "")
    print(format_table(table, form), end="")
    if figure:
        write_table_figure(table, Path(figure), width or choose_width(table))


def _read_layout(
    label_of: Mapping[str, str],
    own_names: Collection[str],
    rows: str,
    columns: str,
    metric: str,
    where: Sequence[str],
    against: Sequence[str],
    worst: str,
) -> Layout:
    """Return the layout that these options of ``dmtl report`` ask for, with each value replaced by its label."""
    baseline_values = parse_over(against, "--against", own_names)
    if any(len(values) > 1 for values in baseline_values.values()):
        raise ConfigError("--against takes one value of each setting. Write --against algorithm=local.")
    row_settings = tuple(name_varied(name, own_names) for name in rows.split(",") if name.strip())
    baseline = {name: label_of.get(values[0], values[0]) for name, values in baseline_values.items()}
    worst_settings = [name_varied(name, own_names) for name in worst.split(",")]
    worst_setting = ",".join(name for name in worst_settings if name != "rank")
    filters = parse_over(where, "--where", own_names)
    restrictions = {name: [label_of.get(value, value) for value in values] for name, values in filters.items()}
    return Layout(
        row_settings,
        name_varied(columns, own_names),
        metric,
        restrictions,
        baseline,
        worst_setting,
        "rank" in worst_settings,
    )


def _read_labels(request: Request, grids: Sequence[Grid], study_names: Sequence[str] = ()) -> dict[str, str]:
    """Return the label of each study and value. The only method may also be named without its settings."""
    values = [*study_names, *(value for grid in grids for values in grid.over.values() for value in values)]
    methods = [*dict.fromkeys(method for grid in grids for method in grid.over.get("algorithm", ()))]
    if len(methods) != 1 or (name := methods[0].partition(":")[0]) in values:
        return request.read_labels(values)
    texts = [methods[0] + text.removeprefix(name) if text.startswith(f"{name}=") else text for text in request.labels]
    labels = request._replace(labels=texts).read_labels(values)
    return labels | {name: labels[methods[0]]}


def _warn_of_missing_runs(folder: Path, grid: Grid, results: Mapping[str, Done]) -> None:
    """Print a warning if ``results`` lacks any of the study's runs or reference runs."""
    keys = {name.partition("#")[0] for name in grid.runs}.union(grid.references.values())
    if outdated_keys := keys & (results.keys() - read_reuse(folder).select_current(results).keys()):
        print_notice(
            f"{len(outdated_keys):,} runs of your code in {folder} are from before the study's latest start, which has "
            "not repeated them yet. Wait for it, or start it again with --resume.",
            warning=True,
        )
    if gaps := keys - results.keys():
        remedy = (
            "let the release that began the study finish it"
            if is_other_release(grid.release)
            else "start the study again"
        )
        print_notice(
            f"{folder} lacks {len(gaps):,} of the study's {len(keys):,} runs, and the report leaves them out. If "
            f"the parts share no disk, {COPY_ADVICE}. Otherwise wait for them, or {remedy}.",
            warning=True,
        )


def print_run_notes(grid: Grid, results: Mapping[str, Done], warnings: Iterable[str]) -> None:
    """Print the reasons of failed runs, how far neural networks have followed their neighbours, and the warnings."""
    for sentence in (*describe_failures(run.why for run in results.values()), *grid.describe_following(results)):
        print_notice(sentence)
    for warning in warnings:
        print_notice(warning, warning=True)
