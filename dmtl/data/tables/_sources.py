"""The tables of this process, and the way to ask a question of the tables of all ranks."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from dmtl.data._disclosure import Gate
from dmtl.data.collective import OwnRanks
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

    def _answer_by_rank(self, tables: Sequence[Table], fact: Callable[[Table], Any]) -> Callable[[int], list[Any]]:
        tables_of: dict[int, list[Table]] = {rank: [] for rank in self._own.ranks}
        for table in tables:
            tables_of[table.rank].append(table)
        return lambda rank: [(table.number, fact(table)) for table in tables_of[rank]]
