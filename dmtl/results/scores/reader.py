"""Reads a run from the files of its ranks. A missing or incomplete file causes a warning, and not an error.

A rank's log has a 'start' event for each time that the run began or resumed, a 'round' event for each evaluation, and
an 'end' event. In this module ``rows`` are evaluations, and k is the number of a rank's in-neighbours.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.wrappers._search_record import Search
from dmtl.core.errors import NeverStoredError, ResultsError
from dmtl.core.types import Vec
from dmtl.formats._archives import Place
from dmtl.formats._run_files import COPY_ADVICE
from dmtl.inputs.kinds import Kind
from dmtl.inputs.text import add_nodes, escape_controls, format_ranks
from dmtl.results.scores.class_scores import ClassScores
from dmtl.results.scores.ranking import Ranking, read_ranking
from dmtl.results.storage.files import (
    Log,
    convert_or_default,
    count_run_ranks,
    open_run,
    read_arrays,
    read_events,
    read_logs,
    read_node_names,
    read_settings,
)
from dmtl.results.storage.resumed_loops import append_continuations
from dmtl.results.storage.sites import has_died

Column = NDArray[np.float64]
"""A number per evaluation, (e,), or one per evaluation and in-neighbour, (e, k). It is NaN where the file has none."""

PER_LINK_COLUMNS = ("trust", "distance", "age")
"""The columns that have an entry per in-neighbour, in the order of ``sources``."""

MAX_STATE_BYTES = 2**30
"""A report leaves out the model of a final state that has more bytes than this."""
MAX_LINK_VALUES = 2**26
"""The limit on a rank's evaluations times its neighbours. A file with that many values would be too large to read."""


class Start(msgspec.Struct, frozen=True):
    """The fields that a rank's 'start' event must have."""

    label: str
    byzantine: bool
    sources: tuple[int, ...]
    targets: tuple[int, ...]
    message: tuple[int, int]
    rank: int | None = None

    def is_plausible(self, rank: int, size: int, rows: int) -> bool:
        """Return whether the event is that of ``rank``, and names distinct neighbours among the ``size`` ranks.

        The result is also False if ``rows``, the number of evaluations, times the number of in-neighbours exceeds
        ``MAX_LINK_VALUES``.
        """
        neighbours = (self.sources, self.targets)
        has_valid_neighbours = all(
            len(set(ranks)) == len(ranks) and max(ranks, default=0) < size for ranks in neighbours
        )
        return self.rank in (None, rank) and has_valid_neighbours and rows * len(self.sources) <= MAX_LINK_VALUES


@dataclass(frozen=True, slots=True)
class RankRun:
    """The contents of the files of one rank."""

    rank: int
    label: str
    byzantine: bool
    sources: tuple[int, ...]
    targets: tuple[int, ...]
    communicates: bool
    """Whether the rank's method sends messages at all."""
    start: Mapping[str, Any]
    """The rank's latest 'start' event, with its host, versions, job and so on."""
    table: Mapping[str, Column]
    """The evaluations, with one column per reported number and one row per evaluation."""
    status: tuple[tuple[str, ...], ...]
    """For each evaluation, the status of each in-neighbour's message (``core.message_status.describe_messages``), or
    ().
    """
    ended: bool
    failed: str
    """The error that ended the rank, or an empty string if there was none."""
    seconds: float
    model: Vec | None
    """The final model, with shape (d,), if it was saved."""
    class_scores: ClassScores | None = None
    """The scores of the final model on the rank's test rows, if the model predicts the probabilities of classes."""
    alone: Mapping[str, float] = field(default_factory=dict)
    """The rank's test metrics when it learns alone, if the run has recorded them."""
    is_beyond_guarantee: bool = False
    """Whether the run has recorded that its defence does not bound the attack."""
    searches: tuple[Search, ...] = ()
    """The values that ``--tune`` has tried and chosen."""

    def get_last(self, key: str) -> float | None:
        """Return the last value in the column ``key``, or None if it was never reported."""
        column = self.table.get(key)
        return float(column[-1]) if column is not None and len(column) else None

    ranking: Ranking = field(default_factory=Ranking)
    """The AUC of a classifier that has ended, and the counts of its test classes."""

    @property
    def trust(self) -> Column:
        """The trust in each in-neighbour, (k,), at the last evaluation that has any, or NaN if none has."""
        is_after_start = self.table["round"] > 0 if {"trust", "round"} <= set(self.table) else np.zeros(0, bool)
        has_messages = self.communicates and is_after_start.any()
        finite_rows = (
            [row for row in self.table["trust"][is_after_start] if np.isfinite(row).any()] if has_messages else []
        )
        last_row: Column = finite_rows[-1] if finite_rows else np.full(len(self.sources), np.nan)
        return last_row

    @property
    def round(self) -> int:
        """The round of the rank's last evaluation, or -1 if there is none."""
        last_round = self.get_last("round")
        return -1 if last_round is None else int(last_round)


@dataclass(frozen=True, slots=True)
class Run:
    """The contents of the files of all ranks of a run."""

    folder: Path
    config: Mapping[str, Any]
    """The contents of config.toml."""
    size: int
    """The number of ranks that took part."""
    ranks: tuple[RankRun, ...]
    """The ranks whose files could be read, in ascending order."""
    byzantine: tuple[int, ...]
    """The Byzantine ranks, whether or not their files could be read."""
    warnings: tuple[str, ...]
    dead: frozenset[int] = frozenset()
    """The ranks that did not reach the end of a run which others have finished."""
    unscored: frozenset[int] = frozenset()
    """The honest ranks that a comparison leaves out, because their tasks are not honest in another run."""
    nodes: tuple[str, ...] = ()
    """The name of each rank's node, unless these names are the ranks."""

    def name_rank(self, rank: RankRun) -> str:
        """Return the name of a rank in a figure, which is that of its task, or else its number and its node."""
        return add_nodes(rank.label, self.nodes).removeprefix("rank ")

    @property
    def scored(self) -> tuple[RankRun, ...]:
        """The ranks over which errors and losses are averaged."""
        return tuple(rank for rank in self.honest if rank.rank not in self.unscored)

    @property
    def honest(self) -> tuple[RankRun, ...]:
        """The ranks that are neither Byzantine nor dead, and have readable files."""
        return tuple(rank for rank in self.ranks if rank.rank not in self.byzantine and rank.rank not in self.dead)

    @property
    def algorithm(self) -> str:
        """The name of the run's method, or an empty string if config.toml is missing."""
        return str(self.config.get("algorithm", {}).get("name", ""))


def describe_tuning(run: Run, name: str) -> list[str]:
    """Return a list with one sentence on the most common choice of ``--tune``, or an empty list without tuning."""
    choices = Counter(", ".join(search.chosen for search in rank.searches) for rank in run.honest if rank.searches)
    return [
        f"In {name}, --tune chose "
        f"{escape_controls(choice)}{f' on {count} of {choices.total()} ranks' * (len(choices) > 1)}."
        for choice, count in choices.most_common(1)
    ]


def format_spec(spec: Mapping[str, Any] | None) -> str:
    """Return a component as it is written on the command line: ``name:key=value,...``."""
    if not spec:
        return ""
    arguments = {key: value for key, value in spec.items() if key != "name"}
    texts = {
        key: f"({format_spec(value)})" if isinstance(value, Mapping) else str(value) for key, value in arguments.items()
    }
    settings = ",".join(f"{key}={text}" for key, text in texts.items())
    return f"{spec['name']}:{settings}" if settings else str(spec["name"])


def read_run(path: str | Path) -> Run:
    """Read a run folder; raise ResultsError if there is none, or no rank in it that can be read."""
    folder = Path(path)
    run_files = open_run(folder)
    logs = append_continuations(folder, read_logs(run_files))
    if not logs and run_files.models:
        raise NeverStoredError(f"{folder} has models, but no events. 'dmtl summary' and 'dmtl predict' read it.")
    if not logs:
        raise ResultsError(f"{folder} has no events of any rank. Give the folder of a run that has begun.")
    config = read_settings(folder)
    warnings = run_files.describe_other_runs()
    if not config:
        warnings.append(f"{folder}: config.toml is missing or incomplete, so the settings of the run are unknown.")
    size = count_run_ranks(config, logs)
    if outdated_ranks := run_files.outdated_ranks:
        warnings.append(
            f"{folder}: the results of {format_ranks(outdated_ranks, 8)} are from before the run last resumed, and are "
            f"left out. If the hosts share no disk, {COPY_ADVICE}."
        )
    states = run_files.results
    rank_runs = (
        _read_rank(states.get(f"rank-{rank:04d}.npz"), size, rank, log, warnings) for rank, log in logs.items()
    )
    ranks = tuple(rank for rank in rank_runs if rank)
    if not ranks:
        raise ResultsError(f"{folder}: the first line of every rank's file is unreadable. Run the experiment again.")
    byzantine_ranks = {int(rank) for group in config.get("byzantine", []) for rank in group.get("ranks", [])}
    byzantine_ranks = {rank for rank in byzantine_ranks if rank < size} | {
        rank.rank for rank in ranks if rank.byzantine
    }
    unfinished_ranks = frozenset(rank.rank for rank in ranks if not rank.ended)
    dead_ranks = unfinished_ranks if len(unfinished_ranks) < len(ranks) else frozenset()
    warnings += _list_incompleteness_warnings(folder, size, [*logs, *outdated_ranks], ranks, dead_ranks)
    nodes = read_node_names(folder, config)
    warnings = [add_nodes(warning, nodes) for warning in warnings]
    return Run(folder, config, size, ranks, tuple(sorted(byzantine_ranks)), tuple(warnings), dead_ranks, nodes=nodes)


def _list_incompleteness_warnings(
    folder: Path, size: int, ranks_with_files: Iterable[int], ranks: tuple[RankRun, ...], dead_ranks: frozenset[int]
) -> list[str]:
    """Return a warning for each kind of incomplete result, with the ranks that it concerns."""
    missing_ranks = sorted(set(range(size)) - set(ranks_with_files))
    failures = [rank for rank in ranks if rank.failed]
    running_ranks = [rank.rank for rank in ranks if not (rank.failed or rank.ended)]
    ranks_without_model = [rank.rank for rank in ranks if rank.ended and rank.model is None]
    warnings = []
    if missing_ranks:
        warnings.append(
            f"{folder}: no file of {format_ranks(missing_ranks, 8)}; the results are without them. "
            f"If the hosts share no disk, {COPY_ADVICE}."
        )
    if failures:
        failure = failures[0]
        names = format_ranks([rank.rank for rank in failures], 8)
        warnings.append(
            f"{folder}: {names} failed, rank {failure.rank} after the evaluation of round {failure.round}: "
            f"{failure.failed}"
        )
    if dead_ranks:
        labels = [rank.label for rank in ranks if rank.rank in dead_ranks and rank.label != f"rank {rank.rank}"]
        fate = "died" if all(has_died(folder, rank) for rank in dead_ranks) else "did not finish"
        tasks = f" ({', '.join(labels[:8])})" if labels else ""
        warnings.append(
            f"{folder}: {format_ranks(sorted(dead_ranks), 8)}{tasks} {fate}; the means are over the other ranks."
        )
    elif running_ranks:
        warnings.append(
            f"{folder}: {format_ranks(running_ranks, 8)} did not finish; the results are those of the last evaluation."
        )
    if ranks_without_model and not any(folder.glob("from-*")):  # The log of a resumed training loop has no model.
        warnings.append(
            f"{folder}: the final model of {format_ranks(ranks_without_model, 8)} is missing or incomplete."
        )
    return warnings


def _read_rank(state_location: Place | None, size: int, rank: int, log: Log, warnings: list[str]) -> RankRun | None:
    """Return the contents of a rank's files, or None if its start is unreadable. Problems are added to ``warnings``."""
    events, bad_lines = read_events(log)
    if bad_lines:
        warnings.append(
            f"{log.source}, rank {rank}: {bad_lines} incomplete line{'s' if bad_lines > 1 else ''} ignored."
        )
    starts = [index for index, event in enumerate(events) if event["event"] == "start"]
    start_event: dict[str, Any] = events[starts[-1]] if starts else {}
    latest_events = events[starts[-1] :] if starts else []  # A resumed run has several starts.
    rows = _list_evaluations(events)
    start = convert_or_default(start_event, Start, None)
    if start is None or not start.is_plausible(rank, size, len(rows)):
        warnings.append(f"{log.source}: the first line of rank {rank} cannot be read; it is left out.")
        return None
    end_event: dict[str, Any] = next((event for event in latest_events if event["event"] == "end"), {})
    baseline_start = next((events[index] for index in reversed(starts) if "alone" in events[index]), {})
    k = len(start.sources)
    is_screen_unasked = any(event["event"] == Kind.UNASKED for event in latest_events)
    table = _tabulate_evaluations(rows, k)
    is_unjudged = is_screen_unasked and "trust" in table and (table["trust"] == 1).all()  # Nothing has reported it.
    if is_unjudged:
        table["trust"] = np.full_like(table["trust"], np.nan)
    seconds = end_event.get("seconds") or (float(table["seconds"][-1]) if "seconds" in table else 0.0)
    return RankRun(
        rank=rank,
        label=escape_controls(start.label),
        byzantine=start.byzantine,
        sources=start.sources,
        targets=start.targets,
        communicates=start.message[0] > 0,
        start=start_event,
        table=table,
        status=tuple(() if is_unjudged else _read_status(row.get("status"), k) for row in rows),
        ended=bool(end_event),
        failed=next((str(event.get("error")) for event in latest_events if event["event"] == "failed"), ""),
        seconds=float(seconds),
        model=_read_model(read_arrays(state_location, ("model.x",), MAX_STATE_BYTES).get("model.x")),
        ranking=read_ranking(end_event),
        class_scores=convert_or_default(end_event.get("test_classes"), ClassScores, None),
        searches=convert_or_default(end_event.get("tuning"), tuple[Search, ...], ()),
        alone=choose_baseline_metrics(baseline_start, end_event, rows[-1] if rows else {}),
        is_beyond_guarantee=bool(
            start_event.get("beyond_guarantee")
            or (start_event.get("weakness") and not start_event.get("powerless"))
            or is_screen_unasked
        ),
    )


def read_baseline_metrics(start: Mapping[str, Any]) -> dict[str, float]:
    """Return a rank's test metrics when it learns alone from its 'start' event, or an empty dictionary."""
    return convert_or_default(start.get("alone", {}), dict[str, float], dict[str, float]())


def choose_baseline_metrics(
    start: Mapping[str, Any], end: Mapping[str, Any], last_evaluation: Mapping[str, Any]
) -> dict[str, float]:
    """Return the baseline in a rank's 'end' or 'start' event, unless the rank has since gone further in its stream."""
    baseline = read_baseline_metrics(end) or read_baseline_metrics(start)
    rows = last_evaluation.get("online_rows")
    return {} if isinstance(rows, int | float) and rows > baseline.get("online_rows", rows) else baseline


def _list_evaluations(events: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the last evaluation of each round, in ascending order."""
    by_round = {event["round"]: event for event in events if event["event"] == "round"}
    return [by_round[number] for number in sorted(by_round)]


def _read_status(statuses: Any, k: int) -> tuple[str, ...]:
    """Return the status of each in-neighbour's message in one evaluation, or () unless there are exactly k."""
    is_complete = isinstance(statuses, list) and len(statuses) == k
    return tuple(str(status) for status in statuses) if is_complete else ()


def _tabulate_evaluations(rows: list[dict[str, Any]], k: int) -> dict[str, Column]:
    """Return a column for each key of the evaluations except 'event' and 'status'."""
    keys = dict.fromkeys(key for row in rows for key in row if key not in ("event", "status"))
    return {
        key: _build_link_column(rows, key, k) if key in PER_LINK_COLUMNS else _build_number_column(rows, key)
        for key in keys
    }


def _build_number_column(rows: list[dict[str, Any]], key: str) -> Column:
    """Return the value of ``key`` in each evaluation, (e,), with NaN where it is not a number."""
    values = [row.get(key) for row in rows]
    return np.array([value if isinstance(value, int | float) else np.nan for value in values], dtype=np.float64)


def _build_link_column(rows: list[dict[str, Any]], key: str, k: int) -> Column:
    """Return the k values of ``key`` in each evaluation, (e, k), with NaN where they are missing or not k."""
    table = np.full((len(rows), k), np.nan)
    for index, row in enumerate(rows):
        values = row.get(key) or []
        if len(values) == k:
            table[index] = [np.nan if value is None else value for value in values]
    return table


def read_iterates(folder: Path, ranks: int) -> Iterator[Vec | None]:
    """Yield each rank's model before any last step, or None if it is missing or too large to read in passing."""
    states = open_run(folder).results
    for rank in range(ranks):
        arrays = read_arrays(states.get(f"rank-{rank:04d}.npz"), ("model.x", "model.inner.x"), max_bytes=2**24)
        yield _read_model(arrays.get("model.inner.x", arrays.get("model.x")))


def _read_model(model: NDArray[Any] | None) -> Vec | None:
    """Return a stored array as a model, or None if it is missing or no vector of floats."""
    return model.astype(np.float64) if model is not None and model.ndim == 1 and model.dtype.kind == "f" else None
