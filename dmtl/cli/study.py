"""``dmtl study`` and the report of its results."""

from __future__ import annotations

import csv
import json
import os
import re
import sys
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from io import TextIOWrapper
from pathlib import Path
from typing import Any

from dmtl._inputs.text import csv_cell
from dmtl.cli._console import format_bytes, plural
from dmtl.cli._diagnosis import local_ranks
from dmtl.cli.check import cores
from dmtl.cli.options import check_code, reader
from dmtl.core.errors import CompatibilityError, ConfigError, DmtlError, ResultsError, unknown
from dmtl.experiment.config import Config
from dmtl.formats.numbers import checked
from dmtl.formats.table import FORMAT
from dmtl.results.folder import replacing, writing
from dmtl.runtime.mpi.watchdog import is_first
from dmtl.runtime.mpi.world import launcher
from dmtl.study.grid import Study, combinations, parse_over, read_study
from dmtl.study.page import write_page
from dmtl.study.runs import DIVERGED, FILE, Done, compute, estimate, key_of, known, run_on_mpi, run_once, shown
from dmtl.study.statistics import summarise
from dmtl.study.tables import draw, formatted

__all__ = ["count_runs", "free_cores", "is_study", "print_study", "report_study", "start_study", "study_of"]

NONE = "none"
"""an attack that is none: no rank is Byzantine"""
GRID = "study.json"
"""what the study compares"""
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
    if file:  # as for settings files: somebody else's may name code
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
            print(f"dmtl: error: {error}", file=sys.stderr, flush=True)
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
    why = Counter[str]()
    place, runs, chosen = Path(folder), dict[str, Mapping[str, Any]](), dict[str, dict[str, Any]]()
    number = _format(place)
    for values in combinations(study):
        raw = _settings(study, values)
        raw["format"] = min(raw.get("format", number), number)  # further runs are comparable with those it has
        raw |= {"transport": "sync"} if mpi and raw.get("transport", "auto") == "auto" else {}
        if dry or not values["seed"]:
            reason = _impossible(raw)
            if dry and reason:
                why[reason] += 1
                continue
        key = key_of(raw) + "-mpi" * mpi
        runs[key], chosen[key] = raw, values
    done = {key: found for key, found in known(place).items() if key in runs}
    here, (first, count) = launcher(), _part(part)
    if not here.size and here.rank and not part:
        raise ConfigError(f"{here.name} does not say how many processes share the study. Start each with --part K/N.")
    here = here if here.size else here._replace(rank=0, size=1)
    first, count = first * here.size + here.rank, count * here.size
    silent = quiet or here.rank > 0
    mine = set(list(runs)[first::count])
    todo = {key: raw for key, raw in runs.items() if key in mine and key not in done}
    _say(f"{len(runs)} runs, {len(done)} of them done", silent)
    run = run_on_mpi if mpi else run_once
    workers = jobs or max(1, free_cores() // (max(1, _ranks(runs)) if mpi else 1))
    if dry:
        _list(why, silent)
        if todo:
            seconds, peak = estimate(todo, workers, run)
            memory = format_bytes(peak * min(workers, len(todo)))
            _say(f"they take about {_duration(seconds)} and {memory} of memory, {workers} side by side", silent)
        return
    with writing(place):
        place.mkdir(parents=True, exist_ok=True)
        with replacing(place / GRID) as file:
            file.write(json.dumps({"format": number, "over": study.over, "runs": chosen}).encode())
    name = f"runs-{first + 1}.jsonl" if count > 1 else FILE
    for found in shown(compute(todo, place, workers, name, run), len(todo), silent):
        done[found.key] = found
    if count > 1:
        done = {key: found for key, found in known(place).items() if key in runs}
        if len(done) < len(runs):
            _say(f"part {first + 1} of {count} is done; the part that ends last writes the table", silent)
            return
    rows = _rows(chosen, done)
    if not rows:
        raise DmtlError(f"no run has results. {next((one.why for one in done.values() if one.why), '')}")
    _write(place / TABLE, rows)
    _list(Counter(one.why for one in done.values() if one.why), quiet)
    _warn(done.values(), quiet)
    _say(f"results are in {place / TABLE}; see: dmtl report {place}", quiet)


def count_runs(study: Study) -> int:
    """Return the number of runs of a study, the impossible ones included; raise ConfigError for wrong input."""
    chosen = list(combinations(study))
    for values in chosen:
        if not values["seed"]:
            _impossible(_settings(study, values))
    return len(chosen)


def report_study(
    folder: str, html: bool, out: str | None, rows: str, columns: str, form: str, metric: str, figure: str, width: int
) -> None:
    """Print a table of a study's results, and draw it into a file; with ``html`` write the page instead."""
    place = Path(folder)
    _format(place)
    try:
        grid = json.loads((place / GRID).read_text(encoding="utf-8"))
        over, chosen = grid["over"], grid["runs"]
    except (OSError, ValueError, KeyError) as error:
        raise ResultsError(f"{folder} has no readable {GRID}. Start the study again; what is done stays.") from error
    runs = known(place)
    found, done = _rows(chosen, runs), [runs[key] for key in chosen if key in runs]
    if html:
        page = Path(out or place) / "study.html"
        write_page(found, over, page)
        print(f"page: {page}")
        return
    varied = [name for name, values in over.items() if len(values) > 1] or list(over)
    first = rows or next((name for name in varied if name != columns), varied[0])
    second = columns or next((name for name in varied if name != first), "")
    table = summarise(found, over, (first, second), metric)
    print(formatted(table, form), end="")
    _list(Counter(one.why for one in done if one.why.startswith(DIVERGED)), False)
    _warn(done, False)
    if figure:
        draw(table, Path(figure), width)


def _format(place: Path) -> int:
    """Return the format in which the study in a folder began; raise ResultsError for a newer one."""
    try:
        grid = json.loads((place / GRID).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return FORMAT
    return checked(grid.get("format", 2), place) if isinstance(grid, dict) else FORMAT


def _settings(study: Study, chosen: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of one run."""
    given = {**study.fixed, **chosen}
    if given.get("attack") == NONE:
        for key in ("attack", "byzantine", "poison"):
            given.pop(key, None)
    allowed = {*Config.__struct_fields__, "attack", "poison", "config"}
    if wrong := next((key for key in given if key not in allowed), ""):
        raise unknown("setting", wrong, allowed)
    given = {key: str(value) if key == "byzantine" else value for key, value in given.items()}
    several = {key: (given[key],) for key in ("partition", "splits") if isinstance(given.get(key), str)}
    return reader(given | several)()


def _ranks(runs: Mapping[str, Mapping[str, Any]]) -> int:
    """Return the most ranks of a run, as far as they are given."""
    return max((int(raw.get("ranks") or 0) for raw in runs.values()), default=1)


def _duration(seconds: float) -> str:
    """Return a duration in the largest unit of which there are two."""
    for unit, length in (("day", 86400), ("hour", 3600), ("minute", 60)):
        if seconds >= 2 * length:
            return plural(round(seconds / length), unit)
    return plural(max(1, round(seconds)), "second")


def _part(text: str) -> tuple[int, int]:
    """Return K - 1 and N of a text such as 3/16; empty: all in one."""
    found = re.fullmatch(r"([1-9]\d{0,5})/([1-9]\d{0,5})", text or "1/1")
    if not found or int(found[1]) > int(found[2]):
        raise ConfigError(f"--part is {text!r}. Write K/N, the K-th of N jobs, such as 3/16.")
    return int(found[1]) - 1, int(found[2])


def free_cores() -> int:
    """Return the number of cores for this process: those that it may use, shared with the other ranks here."""
    return max(1, cores() // local_ranks(os.environ))


def _list(reasons: Mapping[str, int], quiet: bool) -> None:
    """Print why runs are left out, each reason once."""
    for reason, count in reasons.items():
        _say(f"left out {count}: {reason}", quiet)


def _warn(runs: Collection[Done], quiet: bool) -> None:
    """Print each kind of warning once, with the number of its runs; the file of the runs has all of them."""
    kinds: dict[str, list[str]] = {}
    for warning in (warning for run in runs for warning in run.warnings):
        kinds.setdefault(re.sub(r"\d[\d.e+-]*", "", warning), []).append(warning)
    for first, *others in kinds.values():
        example = ", for example" * any(other != first for other in others)
        _say(f"warning: in {plural(1 + len(others), 'run')}{example}: {first}", quiet)


def _impossible(raw: Mapping[str, Any]) -> str:
    """Return why pieces do not go together; empty if they do. Raises ConfigError for wrong input."""
    from dmtl.experiment.config import load
    from dmtl.experiment.plan import plan

    try:
        job = plan(load(raw))
        job.node(0)
    except CompatibilityError as error:
        return str(error)
    return ""


def _rows(chosen: Mapping[str, Mapping[str, Any]], done: Mapping[str, Done]) -> list[dict[str, Any]]:
    """Return a row for each run and rank, in the order of the study."""
    return [{**values, **row} for key, values in chosen.items() if key in done for row in done[key].rows]


def _write(path: Path, rows: Sequence[Mapping[str, Any]]) -> None:
    names = dict.fromkeys(name for row in rows for name in row)
    with writing(path.parent), replacing(path) as binary, TextIOWrapper(binary, "utf-8", newline="") as file:
        writer = csv.DictWriter(file, names, lineterminator="\n")
        writer.writeheader()
        writer.writerows({name: csv_cell(value) for name, value in row.items()} for row in rows)


def _say(text: str, quiet: bool) -> None:
    if not quiet:
        print(f"dmtl: {text}", file=sys.stderr, flush=True)
