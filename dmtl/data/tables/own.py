"""Loading only the rows of the local ranks.

A process opens no file of another rank and keeps no row of another task. Either all ranks find the same source of
several tasks, or each is a site with a file of its own. The pool is the resulting data set, and the ``Gate`` limits
what a site discloses about its rows.
"""

from __future__ import annotations

import hashlib
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import NamedTuple

import msgspec
import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Pool
from dmtl.data.tables._advice import explain_missing_task_column
from dmtl.data.tables._labels.cells import make_task_order
from dmtl.data.tables._same_rows import check_same_files, hash_sample
from dmtl.data.tables._shares import Share, read_share
from dmtl.data.tables._sources import RankSources
from dmtl.data.tables.formats import find_task_files, read_file_tables, read_task
from dmtl.data.tables.pooling import build_pool
from dmtl.data.tables.streams import strip_suffixes
from dmtl.data.tables.table import NONE, ReadOptions, Table
from dmtl.data.tables.targets import Asked
from dmtl.disclosure.gate import MIN_COUNT, Gate, TableError, mark_private
from dmtl.inputs.advice import advise
from dmtl.inputs.text import escape_controls, make_name_key


class _Tasks(msgspec.Struct, frozen=True, array_like=True):
    """The report of a rank on the tasks that it finds.

    If there are several tasks, their names may be those of patients, so only a hash of them is sent.
    """

    count: int
    """The number of tasks, or -1 if the rank cannot read its path."""
    name: str = ""
    """The name of the only task."""
    digest: str = ""
    """A hash of all names."""
    sample: str = ""
    """The result of ``hash_sample`` for a table of several tasks."""
    depends_on_rank: bool = False
    """Whether the rank's process would read other paths in a run with more ranks."""


class _Listing(NamedTuple):
    """The files and tasks that a process finds under a path."""

    files: dict[str, Path]
    """The file of each task. It is empty if one source has all rows."""
    tasks: tuple[str, ...]
    notes: list[str]
    answer: _Tasks


@dataclass
class _Findings:
    """The findings about a source that a process caches in case the run is planned again with more ranks."""

    share: Share | None
    is_common: bool
    """Whether all processes are known to find the same tasks and rows."""
    depends_on_rank: bool
    listings: dict[Path, _Listing]


def load_own_pool(
    path: str,
    get_path: Callable[[int], Path],
    own_ranks: OwnRanks,
    arrange_tasks: Callable[[tuple[str, ...]], list[str]],
    options: ReadOptions,
    target_options: Asked,
    min_count: int = 0,
) -> Pool:
    """Return the pool of the local ranks, in which each task has the number of its rank.

    ``get_path`` fills in the template ``path`` for a rank, and ``arrange_tasks`` selects and orders the tasks for the
    ranks. ``min_count`` is the setting of ``File``, where 0 means that it depends on whether all ranks find the same
    files.
    """
    key = (path, repr(options))
    if key not in own_ranks.listings:
        share = read_share(own_ranks.collective, None if "{" in path else get_path(0), options)
        own_ranks.listings[key] = _Findings(share, share is not None, "{rank}" in path, {})
    findings: _Findings = own_ranks.listings[key]
    listings, answers = _gather_listings(own_ranks, get_path, findings, options, Gate(min_count or MIN_COUNT))
    first_listing = listings[own_ranks.ranks[0]]
    names = _compare_tasks(answers, repr(path))
    if names is None:
        if len({answer.sample for answer in answers}) > 1:
            check_same_files(own_ranks, get_path, options, repr(path))
        elif not any(answer.depends_on_rank for answer in answers):
            findings.is_common = True
        gate = Gate(max(min_count, 1) if first_listing.files else 1)
        own_ranks.has_whole_table = not gate.is_active
        labels = arrange_tasks(first_listing.tasks)
        # A run in one process takes its categories and classes from all tasks, even from unselected ones.
        unselected_tasks = sorted({*first_listing.tasks} - {*labels}) if options.rules.reads_unchosen_tasks else []
        rank_by_task = {label: rank for rank, label in enumerate(labels)} | dict.fromkeys(unselected_tasks, 0)
        process_by_task = {name: int(own_ranks.process[rank]) for name, rank in rank_by_task.items()}
        ranks = {
            name: rank for name, rank in rank_by_task.items() if process_by_task[name] == own_ranks.collective.rank
        }

        def read_tables(read_options: ReadOptions) -> list[Table]:
            delivered_tables = findings.share.deliver(process_by_task) if findings.share else []
            tables = [table._replace(rank=own_ranks.ranks[0]) for table in delivered_tables]
            return tables or _read_shared_source(ranks, get_path, listings, read_options)
    else:
        gate = Gate(min_count or (MIN_COUNT if own_ranks.size > 1 else 1))
        files = {rank: next(iter(listing.files.values()), get_path(rank)) for rank, listing in listings.items()}
        labels = _choose_site_names(names, files, own_ranks)
        _check_separate_files(path, names, files, own_ranks, options)

        def read_tables(read_options: ReadOptions) -> list[Table]:
            return [
                read_task(labels[rank], rank, files[rank], read_options)._replace(rank=rank) for rank in own_ranks.ranks
            ]

    sources = RankSources(read_tables, labels, own_ranks, gate)
    pool = build_rank_pool(
        sources, own_ranks, labels, options, target_options, first_listing.tasks if names is None else ()
    )
    if pool.schema and len(pool.schema.targets) > 1:
        raise ConfigError(f"{path!r} has several targets, so no rank has rows of its own. Save it as .npz or a table.")
    notes = [*map(gate.redact, first_listing.notes)]
    if names and names[0] and len(set(names)) == 1 < own_ranks.size and "{" not in path:
        notes.append(
            f"all {own_ranks.size} ranks find the one task {names[0]!r}, and each counts as a task of its own; if they "
            "read "
            "the same rows, start one rank" + advise("partition", "iid", ", or divide the rows with {}")
        )
    return replace(pool, notes=(*notes, *pool.notes))


def build_rank_pool(
    sources: RankSources,
    own_ranks: OwnRanks,
    labels: Sequence[str],
    options: ReadOptions,
    target_options: Asked,
    all_tasks: Sequence[str],
) -> Pool:
    """Return the pool of the local ranks, with each row's rank as its task.

    ``all_tasks`` names all tasks of a source that the ranks share.
    """
    rank = own_ranks.ranks[0]
    site = f"rank {rank} ({labels[rank]!r})" if len(own_ranks.ranks) == 1 else f"the process of rank {rank}"
    with sources.gate.keep_errors_private(site):
        pool = build_pool(sources, options, target_options, tasks=all_tasks)
    if empty_tasks := sorted({labels[rank] for rank in own_ranks.ranks}.difference(pool.labels)):
        raise ConfigError(
            f"{target_options.place}: no row of the task {empty_tasks[0]!r} has one. Leave it out with "
            + advise("tasks")
            + "."
        )
    rank_by_task = {label: rank for rank, label in enumerate(labels)}
    task = np.array([rank_by_task.get(label, -1) for label in pool.labels])[pool.task]
    pool = replace(pool, task=task, labels=tuple(labels))
    return pool if (task >= 0).all() else pool.take_rows(np.flatnonzero(task >= 0))


def gather_task_names(
    own_ranks: OwnRanks, get_tasks: Callable[[int], tuple[str, ...]], source: str
) -> list[str] | None:
    """Return the name of each rank's only task, or None if all ranks find the same set of several tasks.

    A rank without a task has an empty name. Raise ConfigError if a rank finds several tasks and another rank finds
    different ones.
    """
    describe = cache(_describe_tasks)
    return _compare_tasks(own_ranks.ask("tasks", lambda rank: describe(get_tasks(rank)), _Tasks), source)


def _describe_tasks(tasks: tuple[str, ...], table: Path | None = None) -> _Tasks:
    """Return the report on some tasks: their number, and the name of a single one or a hash of several names.

    For several tasks, it also has the ``hash_sample`` of ``table`` if that is given.
    """
    if len(tasks) <= 1:
        return _Tasks(len(tasks), "".join(tasks))
    digest = hashlib.sha256(msgspec.msgpack.encode(tasks)).hexdigest()
    return _Tasks(len(tasks), digest=digest, sample=hash_sample(table) if table else "")


def _compare_tasks(answers: Sequence[_Tasks], source: str) -> list[str] | None:
    """Return each rank's only task, or None if all find the same set of several tasks; otherwise raise ConfigError."""
    if all(tasks.count <= 1 for tasks in answers):
        return [tasks.name for tasks in answers]
    rank = next(rank for rank, tasks in enumerate(answers) if tasks.count > 1)
    for other_rank, tasks in enumerate(answers):
        if (tasks.count, tasks.digest) != (answers[rank].count, answers[rank].digest):
            raise ConfigError(
                f"rank {rank} finds other tasks in {source} than rank {other_rank}: {answers[rank].count} against "
                f"{tasks.count}. Give all ranks the same, or each the rows of one task."
            )
    return None


def number_equal_names(names: Sequence[str]) -> list[str]:
    """Return the names of the ranks' tasks, with the rank appended to each name that occurs more than once."""
    counts = Counter(names)
    return [escape_controls(name if counts[name] == 1 else f"{name} ({rank})") for rank, name in enumerate(names)]


def _list_path(path: Path, findings: _Findings, options: ReadOptions) -> _Listing:
    """Return the files and tasks under a path, cached in ``findings``."""
    if path not in findings.listings:
        files, notes = find_task_files(path, options)
        names = findings.share.tasks if findings.share else files
        tasks = tuple(sorted(names, key=make_name_key) or _list_tasks(path, options))
        answer = _describe_tasks(tasks, None if files else path)
        answer = msgspec.structs.replace(answer, depends_on_rank=findings.depends_on_rank)
        findings.listings[path] = _Listing(files, tasks, notes, answer)
    return findings.listings[path]


def _gather_listings(
    own_ranks: OwnRanks, get_path: Callable[[int], Path], findings: _Findings, options: ReadOptions, gate: Gate
) -> tuple[dict[int, _Listing], list[_Tasks]]:
    """Return the listing of each local rank and the reports of all ranks; raise ConfigError if a path is unreadable.

    It is not yet known whether the ranks have files of their own. So under disclosure control the text of an error is
    withheld from other ranks, unless all ranks have the same error.
    """
    listings: dict[int, _Listing] = {}
    errors: dict[int, ConfigError] = {}
    for rank in own_ranks.ranks:
        if errors and get_path(rank) == get_path(min(errors)):
            errors[rank] = errors[min(errors)]
            continue
        try:
            listings[rank] = _list_path(get_path(rank), findings, options)
        except ConfigError as error:
            errors[rank] = error if get_path(rank).exists() else TableError(str(error))
    if findings.is_common:
        own_ranks.assume("tasks", listings[own_ranks.ranks[0]].answer)
    answers = own_ranks.ask("tasks", lambda rank: _Tasks(-1) if rank in errors else listings[rank].answer, _Tasks)
    failed_ranks = [rank for rank, answer in enumerate(answers) if answer.count < 0]
    is_common_error = len(failed_ranks) == own_ranks.size and _is_equal_on_all_ranks(
        own_ranks, "kinds of faults", errors.get
    )
    if errors:
        rank = min(errors)
        if gate.is_active and not is_common_error:
            mark_private(errors[rank], f"rank {rank}")
        raise errors[rank]
    if failed_ranks:
        own_ranks.ask(
            "faults", errors.__contains__, bool
        )  # A rank that has failed ends this exchange with its own error.
        raise ConfigError(f"rank {failed_ranks[0]} cannot read its data, and gives no reason. Run 'dmtl check' there.")
    return listings, answers


def _is_equal_on_all_ranks(own_ranks: OwnRanks, topic: str, get_value: Callable[[int], object]) -> bool:
    """Return whether a value has the same text on all ranks, which exchange only its hash."""
    return (
        len({*own_ranks.ask(topic, lambda rank: hashlib.sha256(str(get_value(rank)).encode()).hexdigest(), str)}) == 1
    )


def _read_shared_source(
    ranks: dict[str, int], get_path: Callable[[int], Path], listings: dict[int, _Listing], options: ReadOptions
) -> list[Table]:
    """Return the tables of some tasks from a source that holds all tasks. ``ranks`` maps each task to its rank."""
    tasks_by_path: dict[Path, dict[str, int]] = {}
    for name, rank in ranks.items():
        tasks_by_path.setdefault(get_path(rank), {})[name] = rank
    tables = []
    for path, tasks in tasks_by_path.items():
        first_rank = min(tasks.values())
        files, all_tasks, *_ = listings[first_rank]
        if files:
            numbers = {name: number for number, name in enumerate(all_tasks)}
            tables += [
                read_task(name, numbers[name], files[name], options)._replace(rank=tasks[name]) for name in tasks
            ]
        else:
            task_tables = read_file_tables(path, options._replace(keep={"", *tasks}.__contains__))
            tables += [table._replace(rank=first_rank) for table in task_tables]
    return tables


def _list_tasks(path: Path, options: ReadOptions) -> list[str]:
    """Return the sorted names of the tasks in a file without keeping any row, or an empty list if it names none."""
    names: set[str] = set()

    def record_name(name: str) -> bool:
        names.add(name)
        return False

    tables = read_file_tables(path, options._replace(keep=record_name, only=(options.task,)))
    return sorted(names - {""}, key=make_task_order(tables, options.task))


def _choose_site_names(names: list[str], files: dict[int, Path], own_ranks: OwnRanks) -> list[str]:
    """Return a distinct name for each rank that has only its own rows, taken from its task, its file or its host."""
    if not all(names):
        names = own_ranks.ask("name of file", lambda rank: strip_suffixes(files[rank]), str)
        hosts = own_ranks.ask("host", lambda rank: socket.gethostname(), str)
        names = hosts if len(set(names)) < len(names) == len(set(hosts)) else names
    return number_equal_names(names)


def _check_separate_files(
    path: str, names: Sequence[str], files: dict[int, Path], own_ranks: OwnRanks, options: ReadOptions
) -> None:
    """Raise ConfigError unless each rank can have a file of its own.

    It cannot if all ranks find the same file without a task column, or if the path lacks {rank} and process i does not
    hold rank i alone.
    """
    if not any(names) and "{" not in path and own_ranks.size > 1 and _is_same_file_everywhere(files, own_ranks):
        table = read_file_tables(files[own_ranks.ranks[0]], options)[0]
        if options.task not in ("task", NONE):
            table.get(options.task, "task")
        if own_ranks.is_private:
            raise ConfigError(
                f"{path!r} has the same size at all sites, which with an epsilon cannot compare their files. Add a "
                "column 'task' that names each row's site, or put {rank} into the path if each has a file of its own."
            )
        raise ConfigError(explain_missing_task_column(table, options))
    if not (own_ranks.one_each or "{rank}" in path):
        raise ConfigError(
            f"each process finds a single task in {path!r}, so it must be the rank of its number. Start "
            f"{own_ranks.size} processes without --place, or put {{rank}} into the path."
        )


def _is_same_file_everywhere(files: dict[int, Path], own_ranks: OwnRanks) -> bool:
    """Return whether the files of all ranks have the same size and content, or with an epsilon the same size."""

    @cache
    def hash_path(path: Path) -> str:
        if path.is_dir():
            return hash_sample(path)
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    # A small file could be guessed from its hash, so hashes are exchanged only if all sizes are equal.
    sizes = own_ranks.ask("size of file", lambda rank: files[rank].stat().st_size, int)
    if len({*sizes}) > 1:
        return False
    return own_ranks.is_private or _is_equal_on_all_ranks(own_ranks, "content", lambda rank: hash_path(files[rank]))
