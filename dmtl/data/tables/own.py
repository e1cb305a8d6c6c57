"""The rows of some ranks alone. A process opens no file of another rank, and keeps no row of another task."""

from __future__ import annotations

import hashlib
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, TypeVar

import numpy as np

from dmtl._inputs.text import name_order, visible
from dmtl.core.errors import ConfigError
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Pool
from dmtl.data.tables.formats import files_of, read, read_task
from dmtl.data.tables.pooling import pooled, undivided
from dmtl.data.tables.streams import stem
from dmtl.data.tables.survey import Sources
from dmtl.data.tables.table import NONE, Reading, Table
from dmtl.data.tables.targets import Asked

__all__ = ["own_pool"]

T = TypeVar("T")


class _Asking(Sources):
    def __init__(self, read: Callable[[Reading], list[Table]], labels: Sequence[str], own: OwnRanks) -> None:
        super().__init__(read, labels)
        self._own = own

    def ask(self, topic: str, tables: Sequence[Table], fact: Callable[[Table], T], kind: Any) -> list[T]:
        having: dict[int, list[Table]] = {rank: [] for rank in self._own.ranks}
        for table in tables:
            having[table.rank].append(table)

        def answer(rank: int) -> list[tuple[int, T]]:
            return [(table.number, fact(table)) for table in having[rank]]

        answers = self._own.ask(topic, answer, list[tuple[int, kind]])
        return [found for _, found in sorted((pair for one in answers for pair in one), key=lambda pair: pair[0])]


def own_pool(
    path: str,
    place: Callable[[int], Path],
    own: OwnRanks,
    arranged: Callable[[tuple[str, ...]], list[str]],
    how: Reading,
    asked: Asked,
) -> Pool:
    """Return the pool of some ranks, whose tasks are numbered as the ranks; ``place`` is the ``path`` of a rank."""

    @cache
    def listed(at: Path) -> tuple[dict[str, Path], tuple[str, ...], list[str]]:
        files, notes = files_of(at, how)
        return files, tuple(sorted(files or _tasks_in(at, how), key=name_order)), notes

    seen = own.ask("tasks", lambda rank: listed(place(rank))[1], tuple[str, ...])
    shared = all(other == seen[0] for other in seen) and len(seen[0]) > 1
    if not shared and any(len(other) > 1 for other in seen):
        rank = next(rank for rank, other in enumerate(seen) if other != seen[0])
        found, first = (visible(", ".join(seen[one][:5])) or "none" for one in (rank, 0))
        raise ConfigError(
            f"rank {rank} finds other tasks in {path!r} than rank 0: {found} against {first}. Give all ranks the same, "
            f"or each the rows of one task."
        )
    files = {rank: next(iter(listed(place(rank))[0].values()), place(rank)) for rank in own.ranks}
    order = arranged(seen[0]) if shared else _distinct([other[0] if other else "" for other in seen], files, own)
    if not any(seen) and "{" not in path and own.size > 1:
        _check_different(files, own, how)
    if not (shared or own.one_each or "{rank}" in path):
        raise ConfigError(
            f"each process finds a single task in {path!r}, so it must be the rank of its number. Start {own.size} "
            f"processes without --place, or put {{rank}} into the path."
        )
    # One process takes its categories and classes from all tasks, also from those that are not chosen.
    spare = {*seen[0]} - {*order} if shared and 0 in own.ranks and not how.former else set()
    numbers = {name: number for number, name in enumerate(seen[0])}

    def tables(how: Reading) -> list[Table]:
        if not shared:
            return [read_task(order[rank], rank, files[rank], how)._replace(rank=rank) for rank in own.ranks]
        wanted = dict[Path, dict[str, int]]()
        for name, rank in [*((order[rank], rank) for rank in own.ranks), *((name, 0) for name in sorted(spare))]:
            wanted.setdefault(place(rank), {})[name] = rank
        found = list[Table]()
        for at, ranks in wanted.items():
            if named := listed(at)[0]:
                found += [
                    read_task(name, numbers[name], named[name], how)._replace(rank=one) for name, one in ranks.items()
                ]
            else:
                kept = read(at, how._replace(keep={"", *ranks}.__contains__))
                found += [table._replace(rank=min(ranks.values())) for table in kept]
        return found

    pool = pooled(_Asking(tables, order, own), how, asked, tasks=seen[0] if shared else ())
    if pool.schema and len(pool.schema.targets) > 1:
        raise ConfigError(f"{path!r} has several targets, so no rank has rows of its own. Save it as .npz or a table.")
    ranks, having = {name: rank for rank, name in enumerate(order)}, {*pool.labels}
    if lacking := next((order[rank] for rank in own.ranks if order[rank] not in having), ""):
        raise ConfigError(f"{path!r} has no rows with a target for the task {lacking!r}. Leave it out with --tasks.")
    task = np.array([ranks.get(label, -1) for label in pool.labels])[pool.task]
    pool = replace(pool, task=task, labels=tuple(order), notes=(*listed(place(own.ranks[0]))[2], *pool.notes))
    return pool.take_rows(np.flatnonzero(task >= 0)) if spare else pool


def _tasks_in(path: Path, how: Reading) -> set[str]:
    """Return the names of the tasks in a file, without keeping a row; none if nothing names them."""
    found = set[str]()

    def note(name: str) -> bool:
        found.add(name)
        return False

    read(path, how._replace(keep=note, only=(how.task,)))
    return found - {""}


def _distinct(names: list[str], files: dict[int, Path], own: OwnRanks) -> list[str]:
    """Return a name for the task of each rank that has only its own rows: of its task, its file or its host."""
    if not all(names):
        names = own.ask("name of file", lambda rank: stem(files[rank]), str)
        hosts = own.ask("host", lambda rank: socket.gethostname(), str)
        names = hosts if len(set(names)) < len(names) == len(set(hosts)) else names
    counts = Counter(names)
    return [visible(name if counts[name] == 1 else f"{name} ({rank})") for rank, name in enumerate(names)]


def _check_different(files: dict[int, Path], own: OwnRanks, how: Reading) -> None:
    """Raise ConfigError where all ranks read the same file, which has no column that names the tasks."""

    @cache
    def digest(path: Path) -> str:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    if len(set(own.ask("content", lambda rank: digest(files[rank]), str))) == 1:
        table = read(files[own.ranks[0]], how)[0]
        if how.task not in ("task", NONE):
            table.get(how.task, "task")
        raise ConfigError(undivided(table, how))
