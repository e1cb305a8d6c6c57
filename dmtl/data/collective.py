"""The exchange of facts about the data before round 0, when each process may hold only the rows of its own tasks.

Theory of operation
-------------------
A process that plans a run needs a few facts about the data of the others: the names of the columns, the classes, the
scale of the features, one Lipschitz constant. It gathers them in exchanges that are named by a topic, and a process's
contribution to an exchange is called its fact or its answer. All processes gather the same topics in the same order.
The answers are cached, so that gathering a topic again costs nothing. An answer that depends on no pending exchange is
sent early together with another one, because every exchange makes all processes wait for each other.

A ``Collective`` connects processes, and a backend provides it. ``OwnRanks`` uses it to gather one answer from each
rank, however the ranks are divided among the processes. A rank that rejoins a running job cannot start an exchange, so
``Recalled`` replays the answers that were recorded at the start of the run.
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

T = TypeVar("T")

_OPTIONAL_TOPIC = "trials of a simulated attacker"
"""Jobs up to release 0.13.0 have not stored these lists. Given empty ones, an attacker makes its own trials."""
ROWS = "rows"
"""The topic under which the ranks exchange the hashes of their rows."""
_SAME_COMMAND_ADVICE = "Start all ranks with the same command."
if TYPE_CHECKING:
    _VIEW = bytes
else:
    _VIEW = memoryview  # It is decoded without a copy, so the answers of thousands of ranks are in memory only once.


class Collective(ABC):
    """One process's communicator for collective exchanges among all processes that plan the same run."""

    delivers = False
    """Whether ``deliver`` works, because processes reach each other directly and no launcher sees the messages."""
    survives_deaths = True
    """Whether the job goes on after one of its processes has died."""
    has_epsilon = False
    """Whether the run that is being planned promises differential privacy for the user's data."""

    def __init__(self, rank: int, size: int) -> None:
        """Store the index ``rank`` of this process and the number ``size`` of all processes."""
        self.rank, self.size = rank, size
        self._cached_answers: dict[str, list[bytes]] = {}
        self.listings: dict[tuple[str, str], Any] = {}
        """This process's listings of data, cached by path and settings so that a second plan can reuse them."""
        self.empty_tasks = frozenset[str]()
        """The tasks that had no rows left in an earlier plan. The next plan gives them no rank."""

    @abstractmethod
    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        """Send ``fact`` to all processes and return the facts of all, in their order. All processes must call it."""

    def exchange_all(self, facts: Mapping[str, bytes]) -> dict[str, list[bytes]]:
        """Return the facts of all processes for each of several topics, using a single exchange."""
        topics = ", ".join(facts)
        if len(facts) == 1:
            return {topics: self.exchange(topics, facts[topics])}
        answers = _decode_answers(topics, self.exchange(topics, msgspec.msgpack.encode(facts)), dict[str, _VIEW])
        return {topic: [answer.get(topic, b"") for answer in answers] for topic in facts}

    def ask(self, topic: str, fact: Callable[[], T], kind: type[T]) -> list[T]:
        """Gather ``fact()`` from all processes, and return the answers in the order of the processes.

        The answers are cached by topic, so ``fact`` is called only the first time. Raises ConfigError if an answer does
        not have the type ``kind``.
        """
        if topic not in self._cached_answers:
            self._cached_answers[topic] = self.exchange(topic, msgspec.msgpack.encode(fact()))
        return _decode_answers(topic, self._cached_answers[topic], kind)

    def broadcast(self, topic: str, what: str, fact: Callable[[], T], silent: T, kind: type[T]) -> T:
        """Return ``fact()``, which only two processes compute, so that the others need not load its libraries.

        The other processes send the placeholder ``silent``. Two processes compute the value because a single Byzantine
        rank could invent anything. If their results differ, a ConfigError is raised, in which ``what`` names the value.
        """
        second_rank = self.size // 2
        answers = self.ask(topic, lambda: fact() if self.rank in (0, second_rank) else silent, kind)
        if answers[second_rank] != answers[0]:
            raise ConfigError(f"ranks 0 and {second_rank} have different {what}. {_SAME_COMMAND_ADVICE}")
        return answers[0]

    def ask_anew(self, topic: str, fact: T, kind: Any) -> list[T]:
        """Gather ``fact`` from all processes like ``ask``, but without using or filling the cache."""
        return _decode_answers(topic, self.exchange(topic, msgspec.msgpack.encode(fact)), kind)

    def deliver(self, topic: str, messages: Sequence[bytes]) -> Sequence[bytes | bytearray]:
        """Send ``messages[i]`` to process i, and return one message from each process. All processes must call it."""
        raise NotImplementedError


class OwnRanks:
    """The ranks that this process holds, with collective exchanges that gather one answer from each rank of the run."""

    def __init__(self, collective: Collective, process: NDArray[np.int64] | None = None) -> None:
        """``process`` (n,) holds the process of each rank. If it is None, process i holds rank i alone."""
        self._collective = collective
        self.listings = collective.listings
        self.process = np.arange(collective.size) if process is None else process
        self.size = len(self.process)
        self.ranks: tuple[int, ...] = tuple(np.flatnonzero(self.process == collective.rank).tolist())
        self.one_each = np.array_equal(self.process, np.arange(collective.size))
        """Whether process i holds rank i alone, for every i."""
        self.has_whole_table = False
        """Whether the reader has found that every process can read the rows of all tasks."""
        self._cached_answers: dict[str, list[bytes]] = {}
        self._earlier_answers: dict[str, list[bytes]] = {}
        self._unsent: dict[str, bytes] = {}

    @property
    def is_private(self) -> bool:
        """Whether these ranks may send no exact statistic or hash of their rows, because the run has an epsilon."""
        return self.collective.has_epsilon and not self.has_whole_table

    def send_ahead(self, topic: str, fact: Callable[[int], object]) -> None:
        """Queue the answers for a later ``ask``, to be sent with the next exchange. All processes must call it."""
        if topic not in self._cached_answers and topic not in self._unsent:
            self._unsent[topic] = msgspec.msgpack.encode([msgspec.msgpack.encode(fact(rank)) for rank in self.ranks])

    def ask(self, topic: str, fact: Callable[[int], T], kind: type[T]) -> list[T]:
        """Gather ``fact(rank)`` from all ranks, and return the answers in rank order. All processes must call it.

        The answers are cached by topic, so ``fact`` is called only the first time, and only for the ranks of this
        process. Raises ConfigError if an answer does not have the type ``kind``.
        """
        if topic not in self._cached_answers:
            self.send_ahead(topic, fact)
            facts = {topic: self._unsent[topic]} | self._unsent  # An error names the first topic.
            self._unsent = {}
            for sent_topic, answers in self._collective.exchange_all(facts).items():
                self._cached_answers[sent_topic] = self._order_by_rank(
                    _decode_answers(sent_topic, answers, list[_VIEW])
                )
        return _decode_answers(topic, self._cached_answers[topic], kind)

    def _order_by_rank(self, answers_by_process: Sequence[Sequence[bytes]]) -> list[bytes]:
        """Rearrange each process's list of answers into one list in rank order."""
        if [len(answers) for answers in answers_by_process] != np.bincount(self.process).tolist():
            raise ConfigError(f"the processes differ in the number of ranks. {_SAME_COMMAND_ADVICE}")
        iterators = [iter(answers) for answers in answers_by_process]
        return [next(iterators[process]) for process in self.process.tolist()]

    def send_numbers_ahead(self, topic: str, fact: Callable[[int], Sequence[Vec]]) -> None:
        """Queue the arrays for a later ``ask_numbers``, to be sent with the next exchange."""
        self.send_ahead(topic, lambda rank: _encode_numbers(fact(rank)))

    def ask_numbers(self, topic: str, fact: Callable[[int], Sequence[Vec]]) -> list[list[Vec]]:
        """Gather a list of read-only arrays from each rank; raise ConfigError if their numbers or lengths differ."""
        answers = self.ask(topic, lambda rank: _encode_numbers(fact(rank)), list[_VIEW])
        local_rank = self.ranks[0]
        lengths = [[len(part) for part in answer] for answer in answers]
        for other_rank, rank_lengths in enumerate(lengths):
            if rank_lengths != lengths[local_rank]:
                raise ConfigError(
                    f"ranks {other_rank} and {local_rank} differ in the size of their {topic.partition(',')[0]}. "
                    f"Give all ranks data with the same columns and classes."
                )
        return [[np.frombuffer(part, np.float64) for part in answer] for answer in answers]

    @property
    def collective(self) -> Collective:
        """The communicator of the processes that hold the ranks."""
        return self._collective

    def has_answers(self, topic: str) -> bool:
        """Return whether the answers for a topic are cached, so that ``ask`` needs no exchange."""
        return topic in self._cached_answers

    def assume(self, topic: str, fact: object) -> None:
        """Cache ``fact`` as every rank's answer for a topic, so that ``ask`` needs no exchange."""
        self._cached_answers[topic] = [msgspec.msgpack.encode(fact)] * self.size

    def keep_answers(self, earlier: OwnRanks) -> None:
        """Add the exchanges of an ``earlier`` reading of the rows to ``answers``, since a rejoining rank repeats it."""
        self._earlier_answers = earlier._cached_answers

    def answers(self) -> bytes:
        """Return all cached answers in the serialised form that ``Recalled`` reads."""
        return msgspec.msgpack.encode((self.size, self._earlier_answers | self._cached_answers))


class Recalled(Collective):
    """A ``Collective`` for a rejoining rank, which replays the answers that all ranks gave at the start of the run."""

    def __init__(self, answers: bytes, rank: int) -> None:
        """Decode the result of ``OwnRanks.answers``; raise ResultsError if it is damaged."""
        try:
            size, self._answers = msgspec.msgpack.decode(answers, type=tuple[int, dict[str, list[bytes]]])
        except msgspec.DecodeError as error:
            raise ResultsError(f"what the ranks agreed on is damaged: {error}. Resume the run as a whole.") from None
        if not 0 <= rank < size:
            raise ConfigError(f"rank is {rank}. The run has ranks 0 .. {size - 1}.")
        super().__init__(rank, size)

    def exchange(self, topic: str, fact: bytes) -> list[bytes]:
        """Return the recorded answers for a topic.

        Raise ConfigError if the topic was not recorded for all ranks, or if it is ``ROWS`` and this rank's hash has
        changed.
        """
        if topic.startswith(_OPTIONAL_TOPIC):
            self._answers.setdefault(topic, [msgspec.msgpack.encode([])] * self.size)
        answers = [msgspec.msgpack.encode([answer]) for answer in self._answers.get(topic, ())]
        # Only the hash must be the same: computed numbers may differ in their last bits on another machine.
        if len(answers) != self.size or (topic == ROWS and answers[self.rank] != fact):
            raise ConfigError(
                f"rank {self.rank} has other data or settings than at the start of the run. Bring back the files that "
                f"it read, or start a new run."
            )
        return answers

    def exchange_all(self, facts: Mapping[str, bytes]) -> dict[str, list[bytes]]:
        """Return the recorded answers for each topic."""
        return {topic: self.exchange(topic, fact) for topic, fact in facts.items()}

    def broadcast(self, topic: str, what: str, fact: Callable[[], T], silent: T, kind: type[T]) -> T:
        """Return ``fact()``, computed in this process."""
        return fact()


def _encode_numbers(arrays: Sequence[Vec]) -> list[bytes]:
    return [np.asarray(array, np.float64).tobytes() for array in arrays]


def _decode_answers(topic: str, answers: Sequence[bytes], kind: type[T]) -> list[T]:
    """Decode each answer from MessagePack as the type ``kind``; raise ConfigError if one does not have that type."""
    decoder = msgspec.msgpack.Decoder(kind)
    values = list[T]()
    for rank, content in enumerate(answers):
        try:
            values.append(decoder.decode(content))
        except msgspec.DecodeError as error:
            raise ConfigError(f"rank {rank} says nothing intelligible about its {topic}: {error}.") from None
    return values
