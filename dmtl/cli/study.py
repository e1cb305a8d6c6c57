"""``dmtl study`` and the report of its results."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from dmtl.cli._console import format_bytes, plural, say
from dmtl.cli._diagnosis import local_ranks
from dmtl.cli._figures import Request
from dmtl.cli.options import check_code, reader
from dmtl.core.errors import ConfigError, DmtlError
from dmtl.formats.table import FIRST_FORMAT_WITH_MATCHED_CELLS, FORMAT
from dmtl.results._absent_ranks import COPY_ADVICE
from dmtl.runtime._resources import count_cores, count_threads, limit_processes, measure_resident_memory
from dmtl.runtime.mpi.watchdog import is_first
from dmtl.runtime.mpi.world import launcher
from dmtl.study._figures import draw
from dmtl.study._outputs import RESULTS, describe_failures, find_notes, list_warnings, make_table, write_outputs
from dmtl.study._planning import judge_earlier_runs, lacks_weakness, list_settings, plan_study, read_done, try_plan
from dmtl.study._plots.sources import arrange_study
from dmtl.study._results import GRID, Grid, read_format, read_grid
from dmtl.study._scored_ranks import score_common_ranks
from dmtl.study.grid import Study, name_setting, parse_over, read_study
from dmtl.study.page import write_page
from dmtl.study.runs import FILE, Done, compute, estimate, known, run_on_mpi, run_once, shown
from dmtl.study.statistics import Layout, check_layout, describe_comparison
from dmtl.study.tables import formatted

__all__ = ["count_runs", "free_cores", "is_study", "print_study", "report_study", "start_study", "study_of"]


def is_study(folder: str) -> bool:
    """Return whether a folder has the results of a study."""
    return Path(folder, GRID).is_file()


def study_of(file: str, over: Sequence[str], seeds: int | None, **flags: Any) -> tuple[Study, str]:
    """Return the study that the options of ``dmtl study`` describe, and its folder."""
    out = flags.pop("out", None) or f"runs/{file.rpartition('/')[2].removesuffix('.toml') or 'study'}"
    granted = flags.pop("trust_code", False)
    given = {key: value for key, value in flags.items() if value is not None and value != ()}
    if file:  # Somebody else's file may name code.
        check_code([Path(file)], [*map(str, given.values()), *over], granted)
    return read_study(file, given, parse_over(over), seeds), out


def start_study(jobs: int, dry_run: bool, quiet: bool, part: str, mpi: bool, **options: Any) -> int:
    """Compute the study that the ``options`` describe, as ``print_study`` does, and return the exit code."""
    try:
        print_study(*study_of(**options), jobs, dry_run, quiet, part, mpi)
    except DmtlError as error:
        if launcher().size == 1:
            raise
        # These processes are no MPI ranks: one that fails must not ask the others, which may have ended.
        if is_first("study"):
            say(f"error: {error}")
        return error.exit_code
    return 0


def print_study(
    study: Study, folder: str, jobs: int, dry: bool, quiet: bool, part: str = "", mpi: bool = False
) -> None:
    """Compute what the folder does not have yet, and write the table of all runs.

    ``part`` is K/N for the K-th of N jobs that share the runs. Processes that a launcher has started together share
    those of their job. Each writes a file of its own, and the one that ends last finds all runs done and writes the
    table. With ``mpi`` each run is a job of MPI ranks.
    """
    path = Path(folder)
    number = read_format(path)
    here = launcher()
    first, count = _parse_part(part)
    if not here.size and here.rank and not part:
        raise ConfigError(f"{here.name} does not say how many processes share the study. Start each with --part K/N.")
    here = here if here.size else here._replace(rank=0, size=1)
    first = first * here.size + here.rank
    count *= here.size
    silent = quiet or here.rank > 0
    planned = plan_study(study, number, _read_options, is_dry=dry, is_part=count > 1 and not dry, mpi=mpi)
    grid = planned.grid
    runs = grid.settings
    done = read_done(path, runs)
    mine = set(list(runs)[first::count])
    todo = {key: raw for key, raw in runs.items() if key in mine and key not in done}
    for raw in {id(raw): raw for key, raw in planned.unplanned.items() if key in todo}.values():
        try_plan(raw, planned.inferences)
    _say(f"{len(runs)} runs, {len(done)} of them done", silent)
    for sentence in dict.fromkeys(planned.inferences):
        _say(sentence, silent)
    run = run_on_mpi if mpi else run_once
    ranks = max([planned.most_ranks, *(int(raw.get("ranks") or 0) for raw in runs.values())])
    workers = jobs or max(1, free_cores() // (ranks if mpi else 1))
    if dry:
        for sentence in describe_failures(planned.refusals, "will fail"):
            _say(sentence, silent)
        if todo:
            seconds, peak = estimate(todo, workers, run)
            memory = format_bytes(peak * min(workers, len(todo)))
            _say(f"they take about {_duration(seconds)} and {memory} of memory, {workers} side by side", silent)
        return
    grid.write(path, number)
    name = f"runs-{first + 1}.jsonl" if count > 1 else FILE
    done |= judge_earlier_runs(path, grid, done, mine, name)
    computed = compute(todo, path, workers, name, partial(run, study=path))
    done |= {result.key: result for result in shown(computed, len(todo), silent)}
    if count > 1:
        done = read_done(path, runs)
        if len(done) < len(runs):
            _say(f"part {first + 1} of {count} is done; the part that ends last writes the table", silent)
            _say(f"if the parts share no disk, {COPY_ADVICE}, and start the study again there", silent)
            return
    table, warnings = write_outputs(path, grid, done)
    if quiet:
        return
    _report_runs(grid, done, warnings)
    say(f"results are in {path / RESULTS}; see: dmtl report {path}")
    if table and grid.references:
        say(f"the table is in {path / 'table.csv'} and table.tex")
        if table.layout.columns == "byzantine" and (path / "figure.pdf").exists():
            say(f"its figure is in {path / 'figure.png'} and figure.pdf")
    if table:
        print(formatted(table, "text"), end="", flush=True)


def _read_options(options: dict[str, Any]) -> dict[str, Any]:
    return reader(options)()


def _report_runs(grid: Grid, done: Mapping[str, Done], warnings: Iterable[str]) -> None:
    """Print why runs have failed, how far networks have followed their neighbours, and the warnings."""
    for sentence in (*describe_failures(run.why for run in done.values()), *grid.describe_following(done)):
        say(sentence)
    for warning in warnings:
        say(warning, warning=True)


def count_runs(study: Study) -> int:
    """Return the number of runs of a study, the impossible ones included; raise ConfigError for wrong input."""
    chosen = list(list_settings(study, FORMAT, _read_options, mpi=False, inferences=[]))
    for values, raw in chosen:
        if not values["seed"]:
            try_plan(raw, [])
    return len(chosen)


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
) -> None:
    """Print a table of a study's results, and draw it into a file; or write ``plots``, or with ``html`` the page."""
    path = Path(folder)
    grid = read_grid(path)
    number = read_format(path)
    runs = known(path)
    request = Request(plots, figure, metric, along, width, labels)
    label_of = request.read_labels([value for values in grid.over.values() for value in values])
    grid = grid.relabel(label_of)
    _warn_of_missing_runs(path, grid, runs)
    results = grid.list_results(runs)
    if any(lacks_weakness(runs[result.key]) for result in results):
        say("an earlier release may not have marked all runs beyond a guarantee. Start the study again.", warning=True)
    partner = parse_over(against, "--against")
    if any(len(values) > 1 for values in partner.values()):
        raise ConfigError("--against takes one value of each setting. Write --against algorithm=local.")
    row_settings = tuple(name_setting(name) for name in rows.split(",") if name.strip())
    single = {name: label_of.get(values[0], values[0]) for name, values in partner.items()}
    worst_of = [name_setting(name) for name in worst.split(",")]
    worst_setting = ",".join(name for name in worst_of if name != "rank")
    chosen = parse_over(where, "--where")
    restrictions = {name: [label_of.get(value, value) for value in values] for name, values in chosen.items()}
    layout = Layout(
        row_settings, name_setting(columns), metric, restrictions, single, worst_setting, "rank" in worst_of
    )
    has_plot = bool(plots or along or metric in ("gap", "objective", "disagreement"))
    if has_plot and (against or worst):
        raise ConfigError("--against and --worst are for the table of a study. Leave them out, or leave out --plot.")
    if has_plot or html:
        check_layout(layout, grid.over, with_reference=True)
        sources = arrange_study(path, grid, results, layout)
        if has_plot:
            request.write(sources, Path(out or path))
        if html:
            page = Path(out or path) / "study.html"
            opening = None
            with suppress(ConfigError):  # Without a common metric the page lets its reader choose.
                opening = make_table(grid, results, layout, number)
            scored = score_common_ranks(results) if number >= FIRST_FORMAT_WITH_MATCHED_CELLS else results
            notes = [*grid.notes, *(note.text for note in describe_comparison(results, scored))]
            write_page(scored, grid.over, page, request.write_all(sources, page.parent), opening, notes)
            print(f"page: {page}")
        if has_plot or not figure:
            return
    table = make_table(grid, results, layout, number)._replace(notes_file=find_notes(path))
    print(formatted(table, form), end="")
    done = {key: runs[key] for key in grid.runs if key in runs}
    _report_runs(grid, done, list_warnings(grid, done.values(), number, is_complete=not table.notes_file))
    if figure:
        draw(table, Path(figure), width or 1, results)


def _warn_of_missing_runs(folder: Path, grid: Grid, done: Mapping[str, Done]) -> None:
    keys = {name.partition("#")[0] for name in grid.runs}.union(grid.references.values())
    if missing := keys - done.keys():
        say(
            f"{folder} lacks {len(missing):,} of the study's {len(keys):,} runs, and the report leaves them out. If "
            f"the parts share no disk, {COPY_ADVICE}. Otherwise wait for them, or start the study again.",
            warning=True,
        )


def _duration(seconds: float) -> str:
    """Return a duration in the largest unit of which there are two."""
    for unit, length in (("day", 86400), ("hour", 3600), ("minute", 60)):
        if seconds >= 2 * length:
            return plural(round(seconds / length), unit)
    return plural(max(1, round(seconds)), "second")


def _parse_part(text: str) -> tuple[int, int]:
    """Return K - 1 and N of a text such as 3/16; empty: all in one."""
    match = re.fullmatch(r"([1-9]\d{0,5})/([1-9]\d{0,5})", text or "1/1")
    if not match or int(match[1]) > int(match[2]):
        raise ConfigError(f"--part is {text!r}. Write K/N, the K-th of N jobs, such as 3/16.")
    return int(match[1]) - 1, int(match[2])


def free_cores() -> int:
    """Return how many workers fit on this process's share of the machine, if each becomes as large as it is."""
    workers = limit_processes(count_cores() // count_threads(), files_each=3, bytes_each=measure_resident_memory())
    return max(1, workers // local_ranks(os.environ))


def _say(text: str, quiet: bool) -> None:
    if not quiet:
        say(text)
