"""Parse the number and placement of Byzantine ranks, written as ``2``, ``20%``, ``20%@hubs`` or ``Birr,Dublin``."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from dmtl.core.errors import ConfigError
from dmtl.inputs.text import normalise_name, quote_names

_COUNT_PATTERN = re.compile(
    r"\s*(?:(?P<number>\d{1,18})|(?P<percent>\d*\.?\d+)\s*%|(?P<share>0?\.\d+))\s*(?:@(?P<place>.*))?"
)
_PLACEMENTS = ("random", "hubs", "cut")


class ByzantineCount(NamedTuple):
    """A number of ranks or a share of them, and how they are placed in the graph."""

    number: int
    share: float
    placement: str

    def resolve(self, rank_count: int) -> int:
        """Return the number of Byzantine ranks. A share is rounded to the nearest integer, but to at least 1."""
        return max(int(round(self.share * rank_count, 9) + 0.5), 1) if self.share else self.number


def is_task_name(member: int | str) -> bool:
    """Return whether a member of a Byzantine group is the name of a task, which means any text but an integer."""
    return isinstance(member, str) and not re.fullmatch(r"\s*[-+]?\d{1,18}\s*", member)


def find_ranks(members: Sequence[int | str], labels: Sequence[str]) -> list[int]:
    """Return the ranks of a Byzantine group, given the names of all tasks. Raises ConfigError for an unknown name.

    A number means a rank. It can mean the task of that name only if no task's name is a valid rank, so it is never
    ambiguous.
    """
    rank_by_name = {normalise_name(label): rank for rank, label in enumerate(labels)}
    rank_by_number = {int(label): rank for label, rank in rank_by_name.items() if not is_task_name(label)}
    if any(0 <= number < len(labels) for number in rank_by_number):
        rank_by_number = {}
    for name in (member for member in members if isinstance(member, str)):
        misspelling = re.fullmatch(
            rf"({'|'.join(_PLACEMENTS)})\W(\d[\d.]*%?)|(\d[\d.]*%?)\W({'|'.join(_PLACEMENTS)})", name
        )
        if misspelling and normalise_name(name) not in rank_by_name:
            count, placement = sorted(filter(None, misspelling.groups()))  # Digits sort before letters.
            raise ConfigError(
                f"--byzantine is {name!r}. Write the number, an @ and the placement: {count}@{placement}."
            )
        if not labels:
            raise ConfigError(
                f"--byzantine is {name!r}, and the ranks of this run have no names. Give a number of ranks, 2, a "
                "share, 20%, or a list, 3,7 (one rank: 3,)."
            )
        if normalise_name(name) not in rank_by_name:
            raise ConfigError(
                f"--byzantine names {name!r}, which is no task here. Give ranks, or some of {quote_names(labels)}."
            )
    return [
        rank_by_name[normalise_name(member)] if isinstance(member, str) else rank_by_number.get(member, member)
        for member in members
    ]


def parse_count(count: int | str) -> ByzantineCount:
    """Parse the ``count`` of a group of Byzantine ranks. Raises ConfigError if it is malformed."""
    if isinstance(count, int):
        return ByzantineCount(count, 0.0, "random")
    match = _COUNT_PATTERN.fullmatch(count)
    if not match or float(match["percent"] or 0) > 100:
        raise ConfigError(
            f"--byzantine is {count!r}. Give a number of ranks, 2, a share of at most 100%, 20%, or a list, 3,7 "
            f"(one rank: 3,), which may have the names of tasks."
        )
    placement = "random" if match["place"] is None else match["place"].strip()
    if placement not in _PLACEMENTS:
        raise ConfigError(f"--byzantine is {count!r}. After the @ write random, hubs or cut, as in 20%@hubs.")
    return ByzantineCount(
        int(match["number"] or 0), float(match["share"] or float(match["percent"] or 0) / 100), placement
    )
