"""What ranks tell each other before round 0: each process knows its own tasks, and may have no other rows.

Theory of operation
-------------------
A process that plans a run needs a few facts about the data of the others: the names of the columns, the classes, the
scale of the features, one Lipschitz constant. It asks for them by topic. All processes ask the same questions in the
same order; an answer is kept, so that a later question with the same topic costs nothing. An answer that depends on no
open question is sent ahead with another one, because all processes wait for each other in every exchange.

A ``Collective`` connects processes, and a backend provides it. ``OwnRanks`` asks through it for one answer of each
rank, however the ranks are divided among the processes. A rank that returns to a running network has nobody to ask, so
``Recalled`` gives it the answers of the start.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError, ResultsError
from dmtl.core.types import Vec

__all__ = ["ROWS", "Collective", "OwnRanks", "Recalled"]

T = TypeVar("T")

ROWS = "rows"
"""topic of the hashes of the rows"""
_SAME = "Start all ranks with the same command."
if TYPE_CHECKING:
    _VIEW = bytes
else:
    _VIEW = memoryview  # It is decoded without a copy, so the answers of thousands of ranks are in memory only once.


class Collective(ABC):
    """The place of one process among all that plan the same run."""

    delivers = False
    """Whether ``deliver`` works: processes reach each other directly, and no launcher sees their messages."""

    def __init__(self, rank: int, size: int) -> None:
        """``rank`` is the number of this process, and ``size`` that of all."""
        self.rank, self.size = rank, size
        self._known: dict[str, list[bytes]] = {}
        self.listings: dict[tuple[str, str], Any] = {}
        """What this process has found under a path with some settings. A second plan need not read it again."""
        self.empty_tasks = frozenset[str]()
        """The tasks whose rows an earlier plan has all left out. The next plan gives them no rank."""

    @abstractmethod
    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        """Return the facts of all processes; collective."""

    def exchange_all(self, facts: Mapping[str, bytes]) -> dict[str, list[bytes]]:
        """Return the facts of all processes on several topics, from one exchange."""
        topics = ", ".join(facts)
        if len(facts) == 1:
            return {topics: self.exchange(topics, facts[topics])}
        answers = _decode_answers(topics, self.exchange(topics, msgspec.msgpack.encode(facts)), dict[str, _VIEW])
        return {topic: [answer.get(topic, b"") for answer in answers] for topic in facts}

    def ask(self, topic: str, fact: Callable[[], T], kind: type[T]) -> list[T]:
        """Return what all processes answer; raise ConfigError for an answer of another kind.

        ``fact`` is called for the first question with that topic only.
        """
        if topic not in self._known:
            self._known[topic] = self.exchange(topic, msgspec.msgpack.encode(fact()))
        return _decode_answers(topic, self._known[topic], kind)

    def broadcast(self, topic: str, what: str, fact: Callable[[], T], silent: T, kind: type[T]) -> T:
        """Return what two processes have worked out for all, so that no other loads the libraries for it.

        The others answer ``silent``. Raises ConfigError if the two have different things, which ``what`` names: a
        Byzantine rank alone could invent anything.
        """
        other = self.size // 2
        answers = self.ask(topic, lambda: fact() if self.rank in (0, other) else silent, kind)
        if answers[other] != answers[0]:
            raise ConfigError(f"ranks 0 and {other} have different {what}. {_SAME}")
        return answers[0]

    def ask_anew(self, topic: str, fact: T, kind: Any) -> list[T]:
        """Return what all processes answer, without keeping it."""
        return _decode_answers(topic, self.exchange(topic, msgspec.msgpack.encode(fact)), kind)

    def deliver(self, topic: str, messages: Sequence[bytes]) -> Sequence[bytes | bytearray]:
        """Send each process its message, and return those of all processes for this one; collective."""
        raise NotImplementedError


class OwnRanks:
    """The ranks for which this process answers, among all of a run."""

    def __init__(self, collective: Collective, process: NDArray[np.int64] | None = None) -> None:
        """``process`` (n,) has the process of each rank; None: each process is the rank of its number."""
        self._collective = collective
        self.listings = collective.listings
        self.process = np.arange(collective.size) if process is None else process
        self.size = len(self.process)
        self.ranks: tuple[int, ...] = tuple(np.flatnonzero(self.process == collective.rank).tolist())
        self.one_each = np.array_equal(self.process, np.arange(collective.size))
        """whether each process is the rank of its number"""
        self.has_whole_table = False
        """whether the reader has found that every process can read the rows of all tasks"""
        self._known: dict[str, list[bytes]] = {}
        self._unsent: dict[str, bytes] = {}

    def send_ahead(self, topic: str, fact: Callable[[int], object]) -> None:
        """Let the answers to a later ``ask`` travel with the next exchange. All processes call it alike."""
        if topic not in self._known and topic not in self._unsent:
            self._unsent[topic] = msgspec.msgpack.encode([msgspec.msgpack.encode(fact(rank)) for rank in self.ranks])

    def ask(self, topic: str, fact: Callable[[int], T], kind: type[T]) -> list[T]:
        """Return the answers of all ranks, ``fact(rank)`` being that of an own one; collective.

        ``fact`` is called for the first question with that topic only.
        Raises ConfigError for an answer of another kind.
        """
        if topic not in self._known:
            self.send_ahead(topic, fact)
            facts = {topic: self._unsent[topic]} | self._unsent  # An error names the first topic.
            self._unsent = {}
            for name, answers in self._collective.exchange_all(facts).items():
                self._known[name] = self._order_by_rank(_decode_answers(name, answers, list[_VIEW]))
        return _decode_answers(topic, self._known[topic], kind)

    def _order_by_rank(self, by_process: Sequence[Sequence[bytes]]) -> list[bytes]:
        if [len(answers) for answers in by_process] != np.bincount(self.process).tolist():
            raise ConfigError(f"the processes differ in the number of ranks. {_SAME}")
        waiting = [iter(answers) for answers in by_process]
        return [next(waiting[process]) for process in self.process.tolist()]

    def send_numbers_ahead(self, topic: str, fact: Callable[[int], Sequence[Vec]]) -> None:
        """Do what ``send_ahead`` does, for a later ``ask_numbers``."""
        self.send_ahead(topic, lambda rank: _encode_numbers(fact(rank)))

    def ask_numbers(self, topic: str, fact: Callable[[int], Sequence[Vec]]) -> list[list[Vec]]:
        """Return read-only arrays of all ranks, as many and as long on each; raise ConfigError for others."""
        answers = self.ask(topic, lambda rank: _encode_numbers(fact(rank)), list[_VIEW])
        own = self.ranks[0]
        lengths = [[len(part) for part in answer] for answer in answers]
        for other, their_lengths in enumerate(lengths):
            if their_lengths != lengths[own]:
                raise ConfigError(
                    f"ranks {other} and {own} differ in the size of their {topic.partition(',')[0]}. Give all ranks "
                    f"data with the same columns and classes."
                )
        return [[np.frombuffer(part, np.float64) for part in answer] for answer in answers]

    @property
    def collective(self) -> Collective:
        """The processes that hold the ranks."""
        return self._collective

    def has_answers(self, topic: str) -> bool:
        """Return whether ``ask`` would answer without an exchange."""
        return topic in self._known

    def assume(self, topic: str, fact: object) -> None:
        """Note an answer that all ranks are known to give, so that asking for it costs nothing."""
        self._known[topic] = [msgspec.msgpack.encode(fact)] * self.size

    def single(self) -> Collective:
        """Return the collective of a process that has one rank, whose answers are kept here."""
        return _Single(self)

    def answers(self) -> bytes:
        """Return all answers so far, for ``Recalled``."""
        return msgspec.msgpack.encode((self.size, self._known))


class _Single(Collective):
    def __init__(self, own: OwnRanks) -> None:
        super().__init__(own.ranks[0], own.size)
        self._own = own

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        return self._own.ask(topic, lambda _: fact, bytes)


class Recalled(Collective):
    """One rank that gets the answers which all ranks gave at the start of their run."""

    def __init__(self, answers: bytes, rank: int) -> None:
        """``answers`` are those of ``OwnRanks``; raise ResultsError if they are damaged."""
        try:
            size, self._answers = msgspec.msgpack.decode(answers, type=tuple[int, dict[str, list[bytes]]])
        except msgspec.DecodeError as error:
            raise ResultsError(f"what the ranks agreed on is damaged: {error}. Resume the run as a whole.") from None
        if not 0 <= rank < size:
            raise ConfigError(f"rank is {rank}. The run has ranks 0 .. {size - 1}.")
        super().__init__(rank, size)

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        """Return the answers of the start; raise ConfigError if this rank has other rows or settings now."""
        answers = [msgspec.msgpack.encode([answer]) for answer in self._answers.get(topic, ())]
        # Only the hash must be the same: computed numbers may differ in their last bits on another machine.
        if len(answers) != self.size or (topic == ROWS and answers[self.rank] != fact):
            raise ConfigError(
                f"rank {self.rank} has other data or settings than at the start of the run. Bring back the files that "
                f"it read, or start a new run."
            )
        return answers

    def exchange_all(self, facts: Mapping[str, bytes]) -> dict[str, list[bytes]]:
        """Return the answers of the start, which are kept by topic."""
        return {topic: self.exchange(topic, fact) for topic, fact in facts.items()}

    def broadcast(self, topic: str, what: str, fact: Callable[[], T], silent: T, kind: type[T]) -> T:
        """Work it out here."""
        return fact()


def _encode_numbers(arrays: Sequence[Vec]) -> list[bytes]:
    return [np.asarray(array, np.float64).tobytes() for array in arrays]


def _decode_answers(topic: str, answers: Sequence[bytes], kind: type[T]) -> list[T]:
    decoder = msgspec.msgpack.Decoder(kind)
    decoded = list[T]()
    for rank, content in enumerate(answers):
        try:
            decoded.append(decoder.decode(content))
        except msgspec.DecodeError as error:
            raise ConfigError(f"rank {rank} says nothing intelligible about its {topic}: {error}.") from None
    return decoded
