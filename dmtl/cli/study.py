"""``dmtl study`` and the report of its results."""

from __future__ import annotations

import csv
import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from io import TextIOWrapper
from pathlib import Path
from typing import Any

from dmtl._inputs.kinds import Kind, find_kind
from dmtl._inputs.text import csv_cell
from dmtl.cli._console import format_bytes, plural, say
from dmtl.cli._diagnosis import local_ranks
from dmtl.cli._figures import Request
from dmtl.cli.options import check_code, reader
from dmtl.core.errors import CompatibilityError, ConfigError, DmtlError, unknown
from dmtl.experiment._shorthands import SHORTHANDS
from dmtl.experiment.config import Config, load
from dmtl.experiment.plan import plan
from dmtl.experiment.registry import look_up_alias, names
from dmtl.formats.table import FIRST_FORMAT_WITH_MATCHED_CELLS, FIRST_FORMAT_WITH_T_TESTS, FORMAT
from dmtl.results._absent_ranks import COPY_ADVICE
from dmtl.results.folder import replacing, writing
from dmtl.runtime._resources import count_cores, count_threads, limit_processes, measure_resident_memory
from dmtl.runtime.mpi.watchdog import is_first
from dmtl.runtime.mpi.world import launcher
from dmtl.study._common_plans import describe_data, has_common_reference
from dmtl.study._comparison import Outline, keep_varied, list_replacements, outline_config
from dmtl.study._figures import draw
from dmtl.study._former_stars import restore_former_stars
from dmtl.study._plots.sources import arrange_study
from dmtl.study._references import Networks, has_open_bound, make_reference, set_open_bounds, share_rank_order
from dmtl.study._results import GRID, OWN, Grid, Ranks, Result, read_format, read_grid
from dmtl.study._scored_ranks import score_common_ranks
from dmtl.study._shared_scale import TRUTHFUL_SCALES, needs_truthful_scales
from dmtl.study._shared_solver import choose_solvers, describe_solvers, set_solver
from dmtl.study.grid import Study, combinations, name_setting, parse_over, read_study
from dmtl.study.page import write_page
from dmtl.study.runs import FILE, Done, compute, estimate, key_of, known, name_weakness, run_on_mpi, run_once, shown
from dmtl.study.statistics import METHOD, Layout, Table, check_layout, describe_comparison, summarise
from dmtl.study.tables import formatted

__all__ = ["count_runs", "free_cores", "is_study", "print_study", "report_study", "start_study", "study_of"]

NONE = "none"
"""the value that leaves an option out; with the attack 'none' no rank is Byzantine"""
_OPTIONAL = (
    *("attack", "poison", "compressor", "features", "shift", "time_varying", "private", "tune", "stop", "start_from"),
    *("link", "splits", "join", "slow", "assignments"),
)
"""The settings that have no other value for being left out."""
_OPEN_BUDGET = "screens without b or f take the most Byzantine neighbours of an honest rank, if the graph allows."
"""It stands for the sentences of the single runs about their screens."""
_THREATS = ("attack", "poison")
TABLE = "results.csv"
"""a line for each run and rank"""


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
    inferences: list[str] = []
    here = launcher()
    first, count = _parse_part(part)
    if not here.size and here.rank and not part:
        raise ConfigError(f"{here.name} does not say how many processes share the study. Start each with --part K/N.")
    here = here if here.size else here._replace(rank=0, size=1)
    first = first * here.size + here.rank
    count *= here.size
    silent = quiet or here.rank > 0
    unplanned: dict[str, Mapping[str, Any]] | None = {} if count > 1 and not dry else None
    grid, runs, why = _plan_runs(study, number, dry, mpi, inferences, unplanned)
    done = _read_done(path, runs)
    mine = set(list(runs)[first::count])
    todo = {key: raw for key, raw in runs.items() if key in mine and key not in done}
    for raw in {id(raw): raw for key, raw in (unplanned or {}).items() if key in todo}.values():
        _try_plan(raw, inferences)
    _say(f"{len(runs)} runs, {len(done)} of them done", silent)
    for sentence in dict.fromkeys(inferences):
        _say(sentence, silent)
    run = run_on_mpi if mpi else run_once
    workers = jobs or max(1, free_cores() // (max(1, _ranks(runs)) if mpi else 1))
    if dry:
        _say_reasons(why, silent, "will fail")
        if todo:
            seconds, peak = estimate(todo, workers, run)
            memory = format_bytes(peak * min(workers, len(todo)))
            _say(f"they take about {_duration(seconds)} and {memory} of memory, {workers} side by side", silent)
        return
    grid.write(path, number)
    name = f"runs-{first + 1}.jsonl" if count > 1 else FILE
    if unjudged := {key: runs[key] for key in mine & done.keys() if _lacks_weakness(done[key])}:
        # Of two lines for a run the later counts, and this file is read last.
        judged = compute(unjudged, path, 1, name.replace("runs", "runs_judged"), partial(_add_weakness, done))
        done |= {result.key: result for result in judged}
    computed = compute(todo, path, workers, name, partial(run, study=path))
    done |= {result.key: result for result in shown(computed, len(todo), silent)}
    if count > 1:
        done = _read_done(path, runs)
        if len(done) < len(runs):
            _say(f"part {first + 1} of {count} is done; the part that ends last writes the table", silent)
            _say(f"if the parts share no disk, {COPY_ADVICE}, and start the study again there", silent)
            return
    rows = grid.list_rows(done)
    if not rows:
        raise DmtlError(f"no run has results. {next((one.why for one in done.values() if one.why), '')}")
    _write(path / TABLE, rows)
    _say_reasons([one.why for one in done.values()], quiet)
    for clause in grid.describe_following(done):
        _say(clause, quiet)
    _warn(done.values(), quiet)
    _warn_of_unmatched(path, grid, quiet)
    _say(f"results are in {path / TABLE}; see: dmtl report {path}", quiet)
    _conclude(path, grid, grid.list_results(done), quiet)


def _lacks_weakness(run: Done) -> bool:
    """Return whether an earlier release has stored an attacked run without saying whether the attack was bounded."""
    is_open = run.weakness is None or not (run.weakness or run.is_judged_whole)
    return is_open and any(row["byzantine"] for row in run.rows)


def _add_weakness(done: Mapping[str, Done], key: str, raw: Mapping[str, Any]) -> Done:
    try:
        return done[key]._replace(weakness=name_weakness(plan(load(raw))), is_judged_whole=True)
    except CompatibilityError as error:  # This release would refuse the run.
        return done[key]._replace(weakness=str(error))


def _plan_runs(
    study: Study,
    number: int,
    dry: bool,
    mpi: bool,
    inferences: list[str],
    unplanned: dict[str, Mapping[str, Any]] | None = None,
) -> tuple[Grid, dict[str, Mapping[str, Any]], list[str]]:
    """Return the grid, the settings of each run by its key, and for a ``dry`` study why others are impossible.

    A study of defences also has runs in which each rank learns alone. What is made of open settings and
    of names from papers is added to ``inferences``.

    A part of a study passes ``unplanned``. Combinations are then planned only as far as their references need it, and
    for each other run it receives the settings that are still to be checked, which are those of the first seed.
    """
    for transport in study.over.get("transport", [study.fixed.get("transport", "auto")]):
        if transport != "auto" and (transport in ("sync", "async")) != mpi:
            remedy = "Leave out --mpi" if mpi else "Add --mpi"
            raise ConfigError(f"transport is {transport!r}, and a study runs sync and async with --mpi. {remedy}.")
    why = []
    runs: dict[str, Mapping[str, Any]] = {}
    chosen: dict[str, dict[str, Any]] = {}
    references = {}
    over = dict(study.over)
    suffix = "-mpi" if mpi else ""
    planned = None
    first_seed: Mapping[str, Any] = {}
    linear_plans: dict[str, Config] = {}
    has_reference = _needs_reference(study)
    cells = list(_list_settings(study, number, mpi, inferences))
    matched = [raw for values, raw in cells if not values["seed"] and number >= FIRST_FORMAT_WITH_MATCHED_CELLS]
    solvers = choose_solvers(matched)
    scales = {"truthful_scales": True} if needs_truthful_scales(matched) else {}
    notes = describe_solvers(solvers) + [TRUTHFUL_SCALES] * bool(scales)
    asked: dict[str, Outline] = {}
    outline: Outline = {}
    for values, given in cells:
        raw = set_solver(given, solvers) | scales
        outline = outline if values["seed"] else outline_config(load(_settings(study, values)))
        key = key_of(raw) + suffix
        first_seed = first_seed if values["seed"] else raw
        data = describe_data(first_seed)
        if unplanned is not None and (data in linear_plans or not has_reference):
            unplanned[key] = first_seed
            planned = linear_plans.get(data)
        elif dry or not values["seed"] or not planned:
            planned, reason = _try_plan(raw, inferences)
            if dry and reason:
                why.append(reason)
                continue
            if planned and has_common_reference(planned):
                linear_plans[data] = planned
        name = f"{key}#{len(chosen)}" if key in runs else key
        chosen[name] = values
        asked[name] = outline
        runs[key] = raw
        if "byzantine" in over or (has_reference and "screen" not in over):
            # The line of the method needs a name, also if the study has only one.
            values.setdefault("algorithm", over.setdefault("algorithm", [load(raw).algorithm["name"]])[0])
        if has_reference and planned:
            alone = make_reference(raw, planned)
            references[key] = key_of(alone) + suffix
            runs[references[key]] = alone
    return Grid(over, chosen, references, runs, keep_varied(asked), notes), runs, why


def _needs_reference(study: Study) -> bool:
    """Return whether a study compares attacks or defences, and learning alone has to be added to it."""
    has_own = any(method.partition(":")[0] == "local" for method in study.over.get("algorithm", ()))
    return "byzantine" in study.over or (not has_own and not study.over.keys().isdisjoint((*_THREATS, "screen")))


def _list_settings(
    study: Study, number: int, mpi: bool, inferences: list[str]
) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Yield the chosen values of each run, and all its settings in the format ``number``."""
    cells = [(values, _settings(study, values)) for values in combinations(study)]
    for _, given in cells:
        given["format"] = min(given.get("format", number), number)  # Further runs stay comparable with earlier ones.
    rank_order = share_rank_order(given for values, given in cells if not values["seed"])
    if rank_order.get("rank_order") == "tasks":
        inferences.append("numbers of ranks count the tasks of the data, so that they mean the same on every graph.")
    networks = Networks()
    for values, given in cells:
        raw: dict[str, Any] = given | (rank_order if given.get("rank_order", "auto") == "auto" else {})
        raw |= {"transport": "sync"} if mpi and raw.get("transport", "auto") == "auto" else {}
        # Leaving out the seeds on which a screen is overwhelmed would flatter it.
        if raw.get("byzantine") or {"byzantine", *_THREATS} & study.over.keys():
            raw.setdefault("force", True)
        if has_open_bound(raw):
            raw = set_open_bounds(raw, networks.build(raw))
            inferences.append(_OPEN_BUDGET)
        yield values, raw


def _read_done(folder: Path, runs: Mapping[str, Mapping[str, Any]]) -> dict[str, Done]:
    """Return those of the ``runs`` that a folder has, except refusals that --force now overrides.

    Releases up to 0.8.0 stored an MPI job that could not start, with the first line of the launcher's message.
    """
    stored = {key: run for key, run in known(folder).items() if key in runs and not run.why.startswith("-----")}
    return {key: run for key, run in stored.items() if not (runs[key].get("force") and Kind.NEEDS_FORCE in run.kinds)}


def _conclude(folder: Path, grid: Grid, results: Sequence[Result], quiet: bool) -> None:
    """Print the table of a study, and write that of a study of defences for a paper."""
    if quiet and not grid.references:
        return
    try:
        table = _make_table(folder, grid, results, Layout(()))
    except ConfigError as error:  # Its runs have different metrics, and the report lets the user choose.
        _say(f"there is no common table: {error}", quiet)
        for sentence in dict.fromkeys(sentence for one in results for sentence in list_replacements(one.taken)):
            _say(f"warning: {sentence}", quiet)
        return
    if grid.references:
        _write_paper(folder, table, results, quiet)
    if not quiet:
        print(formatted(table, "text"), end="", flush=True)


def _make_table(folder: Path, grid: Grid, results: Sequence[Result], layout: Layout) -> Table:
    if layout.metric == "accuracy":
        results = [one._replace(ranks=_add_accuracy(one.ranks), alone=_add_accuracy(one.alone)) for one in results]
    number = read_format(folder)
    table = summarise(results, grid.over, _choose_layout(grid, layout), number >= FIRST_FORMAT_WITH_MATCHED_CELLS)
    table = table._replace(notes=[*grid.notes, *table.notes])
    return restore_former_stars(table, results) if number < FIRST_FORMAT_WITH_T_TESTS else table


def _warn_of_unmatched(folder: Path, grid: Grid, quiet: bool) -> None:
    """Warn if an earlier release began a study in which one method has several cells."""
    methods = [_split_pair(value)[0] for value in grid.over.get("algorithm", ())]
    has_several = len(set(methods)) < len(methods) or grid.over.keys() - {"algorithm", "data"}
    if has_several and read_format(folder) < FIRST_FORMAT_WITH_MATCHED_CELLS:
        _say(
            "warning: an earlier release began this study, so its cells may differ in their solver, rounds and scored "
            "ranks without saying so. Repeat it with another --out.",
            quiet,
        )


def _write_paper(folder: Path, table: Table, results: Sequence[Result], quiet: bool) -> None:
    """Write a table as CSV and LaTeX, and one over the number of Byzantine ranks also as a figure."""
    for name, form in (("table.csv", "csv"), ("table.tex", "latex")):
        with writing(folder), replacing(folder / name) as file:
            file.write(formatted(table, form).encode())
    _say(f"the table is in {folder / 'table.csv'} and table.tex", quiet)
    if table.layout.columns != "byzantine":
        return
    if find_spec("matplotlib") is None:
        _say("warning: the figure needs matplotlib: pip install 'dmtl[report]', and start the study again", False)
        return
    several = len({table.layout.group_of(row) for row in table.rows}) > 1
    for name in ("figure.png", "figure.pdf"):
        draw(table, folder / name, 2 if several else 1, results)
    _say(f"its figure is in {folder / 'figure.png'} and figure.pdf", quiet)


def count_runs(study: Study) -> int:
    """Return the number of runs of a study, the impossible ones included; raise ConfigError for wrong input."""
    chosen = list(_list_settings(study, FORMAT, mpi=False, inferences=[]))
    for values, raw in chosen:
        if not values["seed"]:
            _try_plan(raw, [])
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
    runs = known(path)
    request = Request(plots, figure, metric, along, width, labels)
    label_of = request.read_labels([value for values in grid.over.values() for value in values])
    grid = grid.relabel(label_of)
    _warn_of_missing_runs(path, grid, runs)
    results = grid.list_results(runs)
    if any(_lacks_weakness(runs[result.key]) for result in results):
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
                opening = _make_table(path, grid, results, layout)
            scored = score_common_ranks(results) if read_format(path) >= FIRST_FORMAT_WITH_MATCHED_CELLS else results
            notes = [*grid.notes, *describe_comparison(results, scored)]
            write_page(scored, grid.over, page, request.write_all(sources, page.parent), opening, notes)
            print(f"page: {page}")
        if has_plot or not figure:
            return
    table = _make_table(path, grid, results, layout)
    print(formatted(table, form), end="")
    done = [runs[key] for key in grid.runs if key in runs]
    _say_reasons([one.why for one in done], False)
    for clause in grid.describe_following(runs):
        _say(clause, False)
    _warn(done, False)
    _warn_of_unmatched(path, grid, False)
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


def _add_accuracy(ranks: Ranks) -> Ranks:
    def derive(metrics: Mapping[str, float | None]) -> dict[str, float]:
        errors = {prefix: metrics.get(f"{prefix}test_error") for prefix in ("", OWN)}
        return {f"{prefix}accuracy": 1 - error for prefix, error in errors.items() if error is not None}

    return {rank: {**metrics, **derive(metrics)} for rank, metrics in ranks.items()}


def _choose_layout(grid: Grid, given: Layout) -> Layout:
    """Fill in the rows and the columns that the user has left open.

    They are the first settings that vary. A study over Byzantine ranks has a column for each number of them, shows the
    worst attack, and has all other settings as rows, so that it averages over none. Another study of defences has a
    column for each attack, and a row for each graph and screen.
    """
    named = (*given.rows, given.columns, given.worst)
    free = [name for name in grid.over if name not in named]
    varied = [name for name in free if len(given.where.get(name, grid.over[name])) > 1]
    if "byzantine" in grid.over and not given.rows and given.columns in ("", "byzantine"):
        worst = given.worst or ("attack" if "attack" in varied else "")
        groups = [name for name in varied if name not in (*METHOD, "byzantine", worst)]
        if rows := (*groups, *(name for name in METHOD if name in free)):
            return given._replace(rows=rows, columns="byzantine", worst=worst)
    threat = next((name for name in _THREATS if name in varied), "")
    if "byzantine" not in grid.over and not given.rows and (grid.references or (threat and len(varied) > 2)):
        groups = [name for name in varied if name not in METHOD]
        columns = given.columns or threat or next(reversed(groups), "")
        if rows := (*(name for name in groups if name != columns), *(name for name in METHOD if name in free)):
            return given._replace(rows=rows, columns=columns)
    rows = given.rows or tuple((varied or free or [*grid.over])[:1])
    columns = given.columns or next((name for name in varied if name not in rows), "")
    return given._replace(rows=rows, columns=columns)


def _settings(study: Study, chosen: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of one run."""
    given = {**study.fixed, **chosen}
    if given.get("attack") == NONE or (given.get("poison") == NONE and "attack" not in given):
        for key in ("byzantine", "poison"):
            given.pop(key, None)
    if isinstance(assignment := chosen.get("assignments"), str):
        given["assignments"] = (*study.fixed.get("assignments", ()), *[assignment] * (assignment != NONE))
    given = {key: value for key, value in given.items() if not (key in _OPTIONAL and value == NONE)}
    method, screen = _split_pair(str(given.get("algorithm", "")))
    alias = look_up_alias("algorithm", method.partition(":")[0])
    if alias and alias.screen and (screen or "screen" in study.over):
        raise ConfigError(f"the algorithm {method!r} includes its screen. Compare screens with {alias.component!r}.")
    if screen:
        if "screen" in given:
            raise ConfigError(f"the algorithm {given['algorithm']!r} names its screen. Leave out the setting 'screen'.")
        given |= {"algorithm": method, "screen": screen}
    allowed = {*Config.__struct_fields__, "attack", "poison", "config", "assignments", *SHORTHANDS}
    if wrong := next((key for key in given if key not in allowed), ""):
        raise unknown("setting", wrong, allowed)
    given = {key: str(value) if key == "byzantine" else value for key, value in given.items()}
    several = {key: (given[key],) for key in ("partition", "splits", "assignments") if isinstance(given.get(key), str)}
    return reader(given | several)()


def _split_pair(text: str) -> tuple[str, str]:
    """Return the method and the screen of METHOD/SCREEN; no screen if each slash belongs to a path or a setting."""
    screens = {"auto", *names("screen"), *names("pre-screen")}
    for slash in re.finditer(r"/(?!t/)", text):  # A step size may be 3/t.
        method = text[: slash.start()]
        screen = text[slash.end() :]
        is_method = ":" in method or (method in names("algorithm") and not Path(text.partition(":")[0]).is_file())
        is_own_screen = is_method and method.count("(") == method.count(")") and re.match(r"[^:,=()]+:[^\W\d]", screen)
        name = re.split("[:+]", screen)[0]
        is_alias = look_up_alias("screen", name) or look_up_alias("pre-screen", name)
        if method and (name in screens or is_alias or is_own_screen):
            return method, screen
    return text, ""


def _ranks(runs: Mapping[str, Mapping[str, Any]]) -> int:
    """Return the most ranks of a run, as far as they are given."""
    return max((int(raw.get("ranks") or 0) for raw in runs.values()), default=1)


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


def _say_reasons(reasons: Iterable[str], quiet: bool, failure: str = "failed") -> None:
    """Print why runs have no results, each kind of reason once."""
    for count, example, reason in _group(filter(None, reasons)):
        if find_kind(reason) == Kind.DIVERGED:
            _say(f"{plural(count, 'run')} diverged{example}: {reason.removeprefix('diverged: ')}", quiet)
        else:
            _say(f"{plural(count, 'run')} {failure}{example}: {reason}", quiet)


def _warn(runs: Collection[Done], quiet: bool) -> None:
    """Print each kind of warning once, with the number of its runs; the file of the runs has all of them."""
    footnotes = {sentence for run in runs for sentence in list_replacements(run.taken)}  # The table has these.
    for count, example, warning in _group(text for run in runs for text in run.warnings if text not in footnotes):
        _say(f"warning: in {plural(count, 'run')}{example}: {warning}", quiet)


def _group(sentences: Iterable[str]) -> Iterator[tuple[int, str, str]]:
    """Yield count, ', for example' if they differ, and the first of the sentences that differ only in numbers."""
    kinds: dict[str, list[str]] = {}
    for sentence in sentences:
        kinds.setdefault(re.sub(r"\d[\d.e+-]*", "", sentence), []).append(sentence)
    for alike in kinds.values():
        yield len(alike), ", for example" if len(set(alike)) > 1 else "", alike[0]


def _try_plan(raw: Mapping[str, Any], inferences: list[str]) -> tuple[Config | None, str]:
    """Return the planned settings, or else why components do not go together. Raises ConfigError for wrong input."""
    try:
        planned = plan(load(raw))
        planned.node(0)
    except CompatibilityError as error:
        return None, str(error)
    inferences += [sentence for sentence in planned.inferences if not sentence.startswith("the screen ")]
    return planned.config, ""


def _write(path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    columns = dict.fromkeys(name for row in rows for name in row)
    with writing(path.parent), replacing(path) as binary, TextIOWrapper(binary, "utf-8", newline="") as file:
        writer = csv.DictWriter(file, columns, lineterminator="\n")
        writer.writeheader()
        writer.writerows({name: csv_cell(value) for name, value in row.items()} for row in rows)


def _say(text: str, quiet: bool) -> None:
    if not quiet:
        say(text)
