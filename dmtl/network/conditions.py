"""Conditions of a network: late and lost messages, splits of the network, ranks that join later or are slow.

All of it is a pure function of (seed, round, source, target), so it is the same on MPI and in the simulator, and after
a resume.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mask
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, draw_first_numbers, stream

__all__ = ["ANY_TIME", "Conditions", "Link", "Split", "parse_joins", "parse_link", "parse_slow", "parse_split"]

Ranks = NDArray[np.int64]

TICK = 1e-3
"""virtual seconds of a round where no pace is given"""
_EDGES = 2**20
"""more than there are ranks: round and target make one number for the random stream of a message"""
ANY_TIME = "any"
"""in place of the round in which a rank joins"""
_MOST = 10**9
"""largest number allowed in the texts below"""


@dataclass(frozen=True, slots=True)
class Link:
    """Delay and loss of messages, the same on every link."""

    delay: float = 0.0
    """seconds from sending to arrival"""
    jitter: float = 0.0
    """largest additional delay in seconds, drawn uniformly for each message"""
    drop: float = 0.0
    """probability that a message is lost"""
    age: int = 0
    """largest delay in rounds, drawn uniformly from 0 .. age; the newest message that has arrived is used again"""


@dataclass(frozen=True, slots=True)
class Split:
    """A network that is split into groups for some rounds; links within a group stay."""

    group: Mapping[int, int]
    """rank -> its group"""
    first: int
    """first round of the split"""
    end: int
    """first round after it"""

    def cuts(self, round: int, source: int, target: int) -> bool:
        """Return whether the split cuts a link in a round."""
        return self.first <= round < self.end and self.group[source] != self.group[target]


@dataclass(frozen=True, slots=True)
class Conditions:
    """All conditions of a run; the defaults are a perfect network."""

    seed: int = 0
    link: Link = Link()
    splits: tuple[Split, ...] = ()
    joins: Mapping[int, int] = field(default_factory=dict)
    """rank -> the round in which it joins; the others take part from the start"""
    slow: Mapping[int, float] = field(default_factory=dict)
    """rank -> factor by which its rounds take longer"""
    pace: float = 0.0
    """least duration in seconds of a round, on a rank that is not slow"""
    later: frozenset[int] = frozenset()
    """the last ranks, if they have no process at the start and join whenever one is started"""

    @property
    def timed(self) -> bool:
        """Whether any condition is in seconds."""
        return bool(self.pace or self.slow or self.link.delay or self.link.jitter)

    @property
    def reach(self) -> int:
        """Number of past rounds among which the newest message that has arrived is looked for."""
        return 3 * self.link.age

    @property
    def unreliable(self) -> bool:
        """Whether a message may be missing or late, counted in rounds."""
        return bool(self.splits or self.joins or self.link.drop or self.link.age)

    @property
    def incomplete(self) -> bool:
        """Whether a message may be missing, or a rank not be there yet."""
        return self.unreliable or bool(self.later)

    def age(self, round: int, source: int, target: int) -> int:
        """Return the age in rounds of the message that ``target`` has of ``source`` in a round; -1: none.

        Where messages may be late, this is the newest that has arrived; where they are only lost, there is no older one
        in place of a lost one. A message sent over a link that was not connected never arrives.
        """
        link, cut = self.link, bool(self.splits or self.joins)
        if cut and not self.connected(round, source, target):
            return -1
        if not (link.drop or link.age):
            return 0
        for age in range(min(3 * link.age, round) + 1):
            lost, share = stream(self.seed, Purpose.LINK, source, (round - age) * _EDGES + target).random(2).tolist()
            arrived = lost >= link.drop and int(share * (link.age + 1)) <= age
            if arrived and (not cut or self.connected(round - age, source, target)):
                return age
        return -1

    def find_ages(self, round: int, sources: Ranks, targets: Ranks) -> NDArray[np.int64]:
        """Return the ``age`` of many links at once."""
        ages = self._find_arrived(round, 0, sources, targets).astype(np.int64) - 1
        for age in range(1, min(self.reach, round) + 1):
            waiting = np.flatnonzero(ages < 0)
            waiting = waiting[self._find_connected(round, sources[waiting], targets[waiting])]
            if not len(waiting):
                break
            ages[waiting[self._find_arrived(round - age, age, sources[waiting], targets[waiting])]] = age
        return ages

    def _find_arrived(self, round: int, age: int, sources: Ranks, targets: Ranks) -> Mask:
        """Return on which links the message of a round has arrived ``age`` rounds later."""
        link = self.link
        has_arrived = self._find_connected(round, sources, targets)
        if link.drop or link.age:
            draws = draw_first_numbers(self.seed, Purpose.LINK, sources, round * _EDGES + targets, 2 if link.age else 1)
            has_arrived &= draws[0] >= link.drop
        if link.age:
            has_arrived &= draws[1] * (link.age + 1) < age + 1
        return has_arrived

    def _find_connected(self, round: int, sources: Ranks, targets: Ranks) -> Mask:
        is_split = any(split.first <= round < split.end for split in self.splits)
        if not is_split and round >= max(self.joins.values(), default=0):
            return np.ones(len(sources), bool)
        links = zip(sources.tolist(), targets.tolist(), strict=True)
        return np.array([self.connected(round, source, target) for source, target in links], bool)

    def connected(self, round: int, source: int, target: int) -> bool:
        """Return whether a link works in a round: both ranks have joined, and no split cuts it."""
        joined = max(self.joins.get(source, 0), self.joins.get(target, 0))
        return round >= joined and not any(split.cuts(round, source, target) for split in self.splits)

    def wait(self, round: int, source: int, target: int) -> float:
        """Return the delay of a message in seconds, were it not lost."""
        link = self.link
        return link.delay + (link.jitter * self._draw(round, source, target)[1] if link.jitter else 0.0)

    def delay(self, round: int, source: int, target: int) -> float:
        """Return the delay of a message in seconds; infinite if it is lost."""
        lost = self.link.drop and self._draw(round, source, target)[0] < self.link.drop
        return float("inf") if lost else self.wait(round, source, target)

    def cost(self, rank: int, round: int) -> float:
        """Return the duration in seconds of a round of this rank, on a virtual clock."""
        return (self.pace or TICK) * self.slow.get(rank, 1.0)

    def _draw(self, round: int, source: int, target: int) -> tuple[float, float]:
        """Return two numbers in [0, 1) for a message: one decides whether it is lost, one how late it is."""
        lost, share = stream(self.seed, Purpose.LINK, source, round * _EDGES + target).random(2).tolist()
        return lost, share


def parse_link(text: str) -> Link:
    """Parse ``delay=0.05,jitter=0.02,drop=0.01,age=20``; every part may be left out."""
    values: dict[str, float] = {}
    for part in text.split(",") if text else ():
        key, _, value = (side.strip() for side in part.partition("="))
        number = _number(value)
        allowed = 0 <= number <= _MOST and (key != "age" or number.is_integer())
        if key not in ("delay", "jitter", "drop", "age") or key in values or not allowed:
            raise ConfigError(
                f"link is {text!r}: {part!r} is not understood. Write delay=SECONDS, jitter=SECONDS, "
                f"drop=PROBABILITY or age=ROUNDS, each once and joined by commas."
            )
        values[key] = number
    if values.get("drop", 0) >= 1:
        raise ConfigError(f"link has drop={values['drop']:g}. It is a probability, at least 0 and below 1.")
    return Link(values.get("delay", 0.0), values.get("jitter", 0.0), values.get("drop", 0.0), int(values.get("age", 0)))


def parse_slow(text: str, ranks: int) -> dict[int, float]:
    """Parse ``3:10x,5:2x``: rank -> factor by which its rounds take longer."""
    slow: dict[int, float] = {}
    for part in text.split(",") if text else ():
        rank, _, times = part.partition(":")
        factor = _number(times.strip().removesuffix("x"))
        if not 1 <= factor <= _MOST:
            raise ConfigError(f"slow is {text!r}: {part!r} is not RANK:TIMESx, such as 3:10x, with TIMES at least 1.")
        slow[_rank(rank, ranks, f"slow is {text!r}", slow)] = factor
    return slow


def parse_joins(text: str, ranks: int) -> dict[int, int | None]:
    """Parse ``3@100,5@any``: rank -> the round in which it joins; None: whenever its process is started."""
    joins: dict[int, int | None] = {}
    for part in text.split(",") if text else ():
        rank, _, round = part.partition("@")
        joined = None if round.strip() == ANY_TIME else _whole(round)
        if joined is not None and joined < 0:
            raise ConfigError(f"join is {text!r}: {part!r} is not RANK@ROUND, such as 3@100, or RANK@any.")
        joins[_rank(rank, ranks, f"join is {text!r}", joins)] = joined
    later = sorted(rank for rank, joined in joins.items() if joined is None)
    # MPI numbers its processes from 0, so the others must come first.
    if later and later != list(range(ranks - len(later), ranks)):
        raise ConfigError(
            f"join is {text!r}. Ranks that join at any time are the last ones: {ranks - len(later)} and up."
        )
    return joins


def parse_split(text: str, ranks: int) -> Split:
    """Parse ``0-4|5-9@100-200``: groups of ranks, the first round of the split and the first round after it."""
    where = f"split is {text!r}"
    groups, _, rounds = text.partition("@")
    first, _, end = rounds.partition("-")
    if not 0 <= _whole(first) < _whole(end):
        raise ConfigError(f"{where}: the rounds are missing or wrong. Write GROUP|GROUP@FIRST-END, 0-4|5-9@100-200.")
    group: dict[int, int] = {}
    for number, part in enumerate(groups.split("|")):
        for span in part.split(","):
            low, dash, high = span.partition("-")
            bottom = _rank(low, ranks, where, group)
            top = _rank(high, ranks, where) if dash else bottom
            if top < bottom:
                raise ConfigError(f"{where}: {span.strip()!r} runs backwards. Write the lower rank first.")
            for rank in range(bottom, top + 1):
                group[_rank(str(rank), ranks, where, group)] = number
    left_out = sorted(set(range(ranks)) - set(group))
    if left_out or len(set(group.values())) < 2:
        what = f"rank {left_out[0]} is in no group" if left_out else "all ranks are in one group"
        raise ConfigError(f"{where}: {what}. Name every rank in one of at least two groups.")
    return Split(group, _whole(first), _whole(end))


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return float("nan")


def _whole(text: str) -> int:
    """Return a whole number from 0 to a billion, or -1 if ``text`` is none."""
    number = _number(text)
    return int(number) if text.strip().isdecimal() and number <= _MOST else -1


def _rank(text: str, ranks: int, where: str, named: Collection[int] = ()) -> int:
    rank = _whole(text)
    if not 0 <= rank < ranks:
        raise ConfigError(f"{where}: {text.strip()!r} is no rank. A rank is 0 .. {ranks - 1}.")
    if rank in named:
        raise ConfigError(f"{where}: rank {rank} is named twice. Name it once.")
    return rank
