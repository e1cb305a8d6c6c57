"""Reads a run from the files of its ranks. A missing or incomplete file costs one warning and not the report."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.kinds import Kind
from dmtl._inputs.text import list_some, visible
from dmtl.algorithms.wrappers._search_record import Search
from dmtl.core.errors import ResultsError
from dmtl.core.types import Vec
from dmtl.formats._run_files import COPY_ADVICE
from dmtl.formats.host_files import Place
from dmtl.results._model.class_scores import ClassScores
from dmtl.results._resumed_loops import append_continuations
from dmtl.results._sites import has_died
from dmtl.results.files import Log, open_run, read_arrays, read_events, read_logs, read_settings, run_size

__all__ = ["Column", "RankRun", "Run", "describe_tuning", "read_alone", "read_run", "spec_text"]

Column = NDArray[np.float64]
"""(e,) a number per evaluation, or (e, k) one per evaluation and in-neighbour; NaN where the file has none"""

PER_LINK = ("trust", "distance", "age")
"""columns with an entry per in-neighbour, in the order of ``sources``"""

LARGEST_MODEL = 2**30
"""bytes of a final state above which a report leaves the model out"""
MOST_VALUES = 2**26
"""evaluations times neighbours of one rank; with so many its file is larger than any that is read"""


class Start(msgspec.Struct, frozen=True):
    """What a rank's first event must have."""

    label: str
    byzantine: bool
    sources: tuple[int, ...]
    targets: tuple[int, ...]
    message: tuple[int, int]
    rank: int | None = None

    def fits(self, rank: int, size: int, rows: int) -> bool:
        """Return whether it is of this rank, its neighbours are ranks of the run, and a table of them has a size."""
        neighbours = (self.sources, self.targets)
        distinct = all(len(set(ranks)) == len(ranks) and max(ranks, default=0) < size for ranks in neighbours)
        return self.rank in (None, rank) and distinct and rows * len(self.sources) <= MOST_VALUES


@dataclass(frozen=True, slots=True)
class RankRun:
    """The files of one rank."""

    rank: int
    label: str
    byzantine: bool
    sources: tuple[int, ...]
    targets: tuple[int, ...]
    communicates: bool
    """whether its method sends messages at all"""
    start: Mapping[str, Any]
    """its first event: host, versions, job ..."""
    table: Mapping[str, Column]
    """one column per reported number, one row per evaluation"""
    status: tuple[tuple[str, ...], ...]
    """for each evaluation the status of each in-neighbour's message (``core.message_status.describe``), or ()"""
    ended: bool
    failed: str
    """the error that ended it; empty if there was none"""
    seconds: float
    model: Vec | None
    """(d,) its final model, if it was saved"""
    class_scores: ClassScores | None = None
    """of its final model on its test rows, if that predicts the probabilities of classes"""
    alone: Mapping[str, float] = field(default_factory=dict)
    """the test metrics of its baseline, if the run has recorded them"""
    is_beyond_guarantee: bool = False
    """whether the run has said that its defence does not bound the attack"""
    searches: tuple[Search, ...] = ()
    """what ``--tune`` has tried and chosen"""

    def last(self, key: str) -> float | None:
        """Return the last value of a number; None if it was never reported."""
        column = self.table.get(key)
        return float(column[-1]) if column is not None and len(column) else None

    @property
    def trust(self) -> Column:
        """(k,) trust in each in-neighbour at the last evaluation with any; NaN if there was none."""
        after_start = self.table["round"] > 0 if {"trust", "round"} <= set(self.table) else np.zeros(0, bool)
        used = self.communicates and after_start.any()
        known = [row for row in self.table["trust"][after_start] if np.isfinite(row).any()] if used else []
        last: Column = known[-1] if known else np.full(len(self.sources), np.nan)
        return last

    @property
    def round(self) -> int:
        """Round of its last evaluation; -1 if there is none."""
        last = self.last("round")
        return -1 if last is None else int(last)


@dataclass(frozen=True, slots=True)
class Run:
    """The files of all ranks of a run."""

    folder: Path
    config: Mapping[str, Any]
    """the contents of config.toml"""
    size: int
    """number of ranks that took part"""
    ranks: tuple[RankRun, ...]
    """those whose files could be read, ascending"""
    byzantine: tuple[int, ...]
    """the Byzantine ranks, whether or not their files could be read"""
    warnings: tuple[str, ...]
    dead: frozenset[int] = frozenset()
    """the ranks that did not reach the end of a run which others have finished"""

    @property
    def honest(self) -> tuple[RankRun, ...]:
        """The ranks that means are taken over: honest, not dead, and with readable files."""
        return tuple(rank for rank in self.ranks if rank.rank not in self.byzantine and rank.rank not in self.dead)

    @property
    def algorithm(self) -> str:
        """Name of its method; empty if config.toml is missing."""
        return str(self.config.get("algorithm", {}).get("name", ""))


def describe_tuning(run: Run, name: str) -> list[str]:
    """Return a sentence with the values that ``--tune`` has chosen, if it has."""
    choices = Counter(", ".join(search.chosen for search in rank.searches) for rank in run.honest if rank.searches)
    return [
        f"In {name}, --tune chose {visible(chosen)}{f' on {count} of {choices.total()} ranks' * (len(choices) > 1)}."
        for chosen, count in choices.most_common(1)
    ]


def spec_text(spec: Mapping[str, Any] | None) -> str:
    """Return a component as it is written on the command line: ``name:key=value,...``."""
    if not spec:
        return ""
    given = {key: value for key, value in spec.items() if key != "name"}
    texts = {key: f"({spec_text(value)})" if isinstance(value, Mapping) else str(value) for key, value in given.items()}
    settings = ",".join(f"{key}={text}" for key, text in texts.items())
    return f"{spec['name']}:{settings}" if settings else str(spec["name"])


def read_run(path: str | Path) -> Run:
    """Read a run folder; raise ResultsError if there is none, or no rank in it that can be read."""
    folder = Path(path)
    chosen = open_run(folder)
    files = append_continuations(folder, read_logs(chosen))
    if not files:
        raise ResultsError(f"{folder} has no events of any rank. Give the folder of a run that has begun.")
    config = read_settings(folder)
    warnings = chosen.describe_other_runs()
    if not config:
        warnings.append(f"{folder}: config.toml is missing or incomplete, so the settings of the run are unknown.")
    size = run_size(config, files)
    if outdated := chosen.outdated_ranks:
        warnings.append(
            f"{folder}: the results of {_name_ranks(outdated)} are from before the run last resumed, and are left "
            f"out. If the hosts share no disk, {COPY_ADVICE}."
        )
    states = chosen.results
    readings = (
        _read_rank(states.get(f"rank-{rank:04d}.npz"), size, rank, log, warnings) for rank, log in files.items()
    )
    ranks = tuple(rank for rank in readings if rank)
    if not ranks:
        raise ResultsError(f"{folder}: the first line of every rank's file is unreadable. Run the experiment again.")
    byzantine = {int(rank) for group in config.get("byzantine", []) for rank in group.get("ranks", [])}
    byzantine = {rank for rank in byzantine if rank < size} | {rank.rank for rank in ranks if rank.byzantine}
    unfinished = frozenset(rank.rank for rank in ranks if not rank.ended)
    dead = unfinished if len(unfinished) < len(ranks) else frozenset()
    warnings += _warn_of_incomplete(folder, size, [*files, *outdated], ranks, dead)
    return Run(folder, config, size, ranks, tuple(sorted(byzantine)), tuple(warnings), dead)


def _warn_of_incomplete(
    folder: Path, size: int, files: Iterable[int], ranks: tuple[RankRun, ...], dead: frozenset[int]
) -> list[str]:
    """Return a warning for each kind of incomplete result, with the ranks that it concerns."""
    missing = sorted(set(range(size)) - set(files))
    failed = [rank for rank in ranks if rank.failed]
    running = [rank.rank for rank in ranks if not (rank.failed or rank.ended)]
    without_model = [rank.rank for rank in ranks if rank.ended and rank.model is None]
    warnings = []
    if missing:
        warnings.append(
            f"{folder}: no file of {_name_ranks(missing)}; the results are without them. If the hosts share no disk, "
            f"{COPY_ADVICE}."
        )
    if failed:
        first = failed[0]
        names = _name_ranks([rank.rank for rank in failed])
        warnings.append(
            f"{folder}: {names} failed, rank {first.rank} after the evaluation of round {first.round}: {first.failed}"
        )
    if dead:
        labels = [rank.label for rank in ranks if rank.rank in dead and rank.label != f"rank {rank.rank}"]
        fate = "died" if all(has_died(folder, rank) for rank in dead) else "did not finish"
        tasks = f" ({', '.join(labels[:8])})" if labels else ""
        warnings.append(f"{folder}: {_name_ranks(sorted(dead))}{tasks} {fate}; the means are over the other ranks.")
    elif running:
        warnings.append(
            f"{folder}: {_name_ranks(running)} did not finish; the results are those of the last evaluation."
        )
    if without_model and not any(folder.glob("from-*")):  # The log of a resumed training loop has no model.
        warnings.append(f"{folder}: the final model of {_name_ranks(without_model)} is missing or incomplete.")
    return warnings


def _name_ranks(ranks: list[int]) -> str:
    """Return ranks for a sentence, at most eight of them by number."""
    return f"{'rank' if len(ranks) == 1 else 'ranks'} {list_some(ranks, 8)}"


def _read_rank(state: Place | None, size: int, rank: int, log: Log, warnings: list[str]) -> RankRun | None:
    events, invalid = read_events(log)
    if invalid:
        warnings.append(f"{log.source}, rank {rank}: {invalid} incomplete line{'s' if invalid > 1 else ''} ignored.")
    starts = [number for number, event in enumerate(events) if event["event"] == "start"]
    head: dict[str, Any] = events[starts[-1]] if starts else {}
    since = events[starts[-1] :] if starts else []  # A resumed run has several starts.
    rows = _evaluations(events)
    try:
        start = msgspec.convert(head, Start)
    except msgspec.ValidationError:
        start = None
    if start is None or not start.fits(rank, size, len(rows)):
        warnings.append(f"{log.source}: the first line of rank {rank} cannot be read; it is left out.")
        return None
    end: dict[str, Any] = next((event for event in since if event["event"] == "end"), {})
    k = len(start.sources)
    table = _tabulate(rows, k)
    seconds = end.get("seconds") or (float(table["seconds"][-1]) if "seconds" in table else 0.0)
    return RankRun(
        rank=rank,
        label=visible(start.label),
        byzantine=start.byzantine,
        sources=start.sources,
        targets=start.targets,
        communicates=start.message[0] > 0,
        start=head,
        table=table,
        status=tuple(_read_status(row.get("status"), k) for row in rows),
        ended=bool(end),
        failed=next((str(event.get("error")) for event in since if event["event"] == "failed"), ""),
        seconds=float(seconds),
        model=_read_model(read_arrays(state, ("model.x",), LARGEST_MODEL)),
        class_scores=_read_class_scores(end),
        searches=_read_searches(end),
        alone=read_alone(events[starts[0]]),
        is_beyond_guarantee=bool(
            head.get("beyond_guarantee")
            or (head.get("weakness") and not head.get("powerless"))
            or any(event["event"] == Kind.UNASKED for event in since)
        ),
    )


def read_alone(start: Mapping[str, Any]) -> dict[str, float]:
    """Return the test metrics of a rank's baseline from its first event; none if it lacks them."""
    try:
        return msgspec.convert(start.get("alone", {}), dict[str, float])
    except msgspec.ValidationError:
        return {}


def _read_searches(end: Mapping[str, Any]) -> tuple[Search, ...]:
    try:
        return msgspec.convert(end.get("tuning", ()), tuple[Search, ...])
    except msgspec.ValidationError:
        return ()


def _read_class_scores(end: Mapping[str, Any]) -> ClassScores | None:
    try:
        return msgspec.convert(end["test_classes"], ClassScores) if "test_classes" in end else None
    except msgspec.ValidationError:
        return None


def _evaluations(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the last evaluation of each round, in ascending order."""
    by_round = {event["round"]: event for event in events if event["event"] == "round"}
    return [by_round[number] for number in sorted(by_round)]


def _read_status(statuses: Any, k: int) -> tuple[str, ...]:
    complete = isinstance(statuses, list) and len(statuses) == k
    return tuple(str(status) for status in statuses) if complete else ()


def _tabulate(rows: list[dict[str, Any]], k: int) -> dict[str, Column]:
    """Return evaluations as columns."""
    keys = dict.fromkeys(key for row in rows for key in row if key not in ("event", "status"))
    return {key: _links(rows, key, k) if key in PER_LINK else _numbers(rows, key) for key in keys}


def _numbers(rows: list[dict[str, Any]], key: str) -> Column:
    values = [row.get(key) for row in rows]
    return np.array([value if isinstance(value, int | float) else np.nan for value in values], dtype=np.float64)


def _links(rows: list[dict[str, Any]], key: str, k: int) -> Column:
    table = np.full((len(rows), k), np.nan)
    for number, row in enumerate(rows):
        values = row.get(key) or []
        if len(values) == k:
            table[number] = [np.nan if value is None else value for value in values]
    return table


def _read_model(arrays: Mapping[str, Any]) -> Vec | None:
    """Return the model among the arrays of a final state; None if there is none."""
    model = arrays.get("model.x")
    return model.astype(np.float64) if model is not None and model.ndim == 1 and model.dtype.kind == "f" else None
