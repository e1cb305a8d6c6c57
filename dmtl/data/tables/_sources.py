"""The tables of this process, and the way to ask a question of the tables of all ranks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from dmtl._inputs.advice import advise
from dmtl.data._disclosure import Gate, SharedError, TableError
from dmtl.data.collective import OwnRanks
from dmtl.data.partition import MoreTasksError
from dmtl.data.tables.table import Reading, Table

__all__ = ["RankSources", "Sources"]

T = TypeVar("T")


class Sources:
    """The tables of a process that has all of them."""

    def __init__(
        self, read: Callable[[Reading], list[Table]], labels: Sequence[str] = (), gate: Gate | None = None
    ) -> None:
        """``labels`` are the tasks of the ranks, and the ``gate`` says what a table may tell; by default all."""
        self.read = read
        self.gate = gate or Gate()
        self._labels = labels

    def ask(self, topic: str, tables: Sequence[Table], fact: Callable[[Table], T], kind: Any) -> list[T]:
        """Return the answer of each table of the run, in order."""
        return [fact(table) for table in tables]

    def ask_later(
        self, topic: str, tables: Sequence[Table], fact: Callable[[Table], T], kind: Any
    ) -> Callable[[], list[T]]:
        """Return a function that does ``ask``. Between processes, the answers travel with the next question."""
        self._send_ahead(topic, tables, fact)
        return lambda: self.ask(topic, tables, fact, kind)

    def _send_ahead(self, topic: str, tables: Sequence[Table], fact: Callable[[Table], object]) -> None:
        pass

    def check_tasks_remain(self, tables: Sequence[Table], how: Reading) -> None:
        """Raise ConfigError if the rows that were left out leave the run, or one of its ranks, without any."""
        if not any(len(table.columns[how.targets[0]]) for table in tables):
            raise TableError(
                f"{tables[0].place} has no rows with a target{' and a weight' if how.row_weights else ''}."
            )

    def who(self, table: Table) -> str:
        """Return a table for a message that all ranks print."""
        return table.place if table.rank < 0 else f"rank {table.rank} ({self._labels[table.rank]!r}) in {table.place}"


class RankSources(Sources):
    """The tables of some ranks; the others answer through their processes."""

    def __init__(
        self, read: Callable[[Reading], list[Table]], labels: Sequence[str], own: OwnRanks, gate: Gate | None = None
    ) -> None:
        super().__init__(read, labels, gate)
        self._own = own

    def ask(self, topic: str, tables: Sequence[Table], fact: Callable[[Table], T], kind: Any) -> list[T]:
        by_rank = self._own.ask(topic, self._answer_by_rank(tables, fact), list[tuple[int, kind]])
        numbered = [pair for pairs in by_rank for pair in pairs]
        return [answer for _, answer in sorted(numbered, key=lambda pair: pair[0])]

    def _send_ahead(self, topic: str, tables: Sequence[Table], fact: Callable[[Table], object]) -> None:
        self._own.send_ahead(topic, self._answer_by_rank(tables, fact))

    def check_tasks_remain(self, tables: Sequence[Table], how: Reading) -> None:
        """Note the tasks without rows, and ask for a plan without them: each has been given a rank by now."""
        own = self._own
        tasks = {name for table in tables for name in table.sites(how).values}
        answers = own.ask("task without rows", lambda rank: self._labels[rank] not in tasks, bool)
        if empty := [label for label, is_empty in zip(self._labels, answers, strict=True) if is_empty]:
            message = f"all rows of the task {empty[0]!r} are left out, as for lack of a target. Leave it out"
            message += advise("tasks", None, " with {}") + "."
            if own.size - len(empty) < own.collective.size or own.collective.empty_tasks:
                raise SharedError(message)
            own.collective.empty_tasks = frozenset(empty)
            raise MoreTasksError(message, own.size - len(empty))

    def _answer_by_rank(self, tables: Sequence[Table], fact: Callable[[Table], Any]) -> Callable[[int], list[Any]]:
        tables_of: dict[int, list[Table]] = {rank: [] for rank in self._own.ranks}
        for table in tables:
            tables_of[table.rank].append(table)
        return lambda rank: [(table.number, fact(table)) for table in tables_of[rank]]
