"""A schedule of links from a file."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Annotated, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.files import TEXT, read_text
from dmtl._inputs.text import list_some
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, TimeVarying

__all__ = ["File"]

LARGE = 10**9
"""upper bound of ranks and rounds in a file"""


class Schedule(NamedTuple):
    """The content of a file, links in the order of their rounds."""

    rounds: int
    """one more than the last round named"""
    round: NDArray[np.int64]
    """(e,) ascending"""
    link: NDArray[np.int64]
    """(e, 2)"""
    line: NDArray[np.int64]
    """(e,) its place in the file: the line, from 1 on, or in JSON the round"""


@dataclass(frozen=True)  # without slots, which have no room for a cached property
class File(TimeVarying):
    """A schedule from a file: the active links of each round.

    A text file has one round per line, ``ROUND: u-v u-v ...``. Rounds count from 0 and may come in any order; in a
    round that is left out no link is active. A # starts a comment. On an undirected base graph u-v and v-u are the
    same; on a directed one u-v is the link u -> v. A .json file is a list with an entry per round, each a list of
    links: ``[[[0, 1], [2, 3]], [], [[1, 2]]]``. The base graph must have every link that is named; the whole file is
    checked in round 0. A measured contact network, binned into rounds, is a schedule of this kind.

    Holme and Saramäki, "Temporal networks", Physics Reports 519(3), 2012, for graphs that are given by their contacts.
    """

    path: str
    """path of the file"""
    repeat: bool = True
    """start again after the last round named; otherwise no link is active from then on"""

    @cached_property
    def schedule(self) -> Schedule:
        """The content of the file; raises ConfigError with the number of every line that cannot be read."""
        try:
            TEXT.check(self.path, Path(self.path).stat().st_size)
            text = read_text(self.path, TEXT.most)
        except (OSError, UnicodeDecodeError) as error:
            raise ConfigError(f"'file:{self.path}' cannot be read: {error}. Give the path of a schedule.") from None
        parsed = _json(text, self.path) if self.path.lower().endswith(".json") else _text(text, self.path)
        if not parsed:
            raise ConfigError(f"'file:{self.path}' has no rounds. Write lines such as 0: 0-1 2-3.")
        entries = [(round, line, u, v) for round, (line, links) in sorted(parsed.items()) for u, v in links]
        table = np.array(entries, np.int64).reshape(-1, 4)
        return Schedule(max(parsed) + 1, table[:, 0], table[:, 2:], table[:, 1])

    def active(self, links: NDArray[np.int64], ranks: int, round: int, seed: int) -> Mask:
        """Return the links that the file names for this round."""
        schedule = self.schedule
        known = links[:, 0] * ranks + links[:, 1]
        # Undirected links have u < v; a strongly connected directed graph has a link from a higher to a lower rank.
        undirected = not (links[:, 0] > links[:, 1]).any()
        if round == 0:
            self._check(_keys(schedule.link, ranks, undirected), known)
        row = round % schedule.rounds if self.repeat else round
        start, stop = np.searchsorted(schedule.round, [row, row + 1])
        return np.isin(known, _keys(schedule.link[start:stop], ranks, undirected))

    def _check(self, keys: NDArray[np.int64], known: NDArray[np.int64]) -> None:
        """Raise ConfigError if the base graph lacks a link of the file."""
        stray = np.flatnonzero(~np.isin(keys, known))
        if len(stray):
            line, link = self.schedule.line[stray], self.schedule.link[stray]
            bad = [f"{number} ({u}-{v})" for number, (u, v) in zip(line.tolist(), link.tolist(), strict=True)]
            unit = "rounds" if self.path.endswith(".json") else "lines"
            raise ConfigError(
                f"'file:{self.path}' names links that the base graph lacks, in {unit} {list_some(bad, 8)}. "
                f"Add them to the topology or remove them from the file."
            )


def _keys(links: NDArray[np.int64], ranks: int, undirected: bool) -> NDArray[np.int64]:
    """Return (e,) one number per link, -1 where one of its nodes is no rank."""
    ends = np.sort(links, axis=1) if undirected else links
    return np.where((ends < ranks).all(axis=1), ends[:, 0] * ranks + ends[:, 1], -1)


Parsed = dict[int, tuple[int, list[tuple[int, int]]]]
"""round -> line and links"""


def _text(text: str, path: str) -> Parsed:
    by_round: Parsed = {}
    bad = []
    for number, round, links in _lines(text):
        if links is None or round in by_round:
            bad.append(f"{number} ({'not understood' if links is None else f'round {round} again'})")
        else:
            by_round[round] = number, links
    if bad:
        raise ConfigError(
            f"'file:{path}' has bad lines: {list_some(bad, 8)}. A line is ROUND: u-v u-v ..., each round once."
        )
    return by_round


def _lines(text: str) -> Iterator[tuple[int, int, list[tuple[int, int]] | None]]:
    """Yield number, round and links of each line that is not empty; None for links if it cannot be read."""
    for number, line in enumerate(text.splitlines(), 1):
        line = line.partition("#")[0].strip()
        if not line:
            continue
        head, _, tail = line.partition(":")
        links = [re.fullmatch(r"([0-9]{1,9})-([0-9]{1,9})", link) for link in tail.split()]
        if ":" in line and re.fullmatch(r"[0-9]{1,9}", head.strip()) and all(links):
            yield number, int(head), [(int(link[1]), int(link[2])) for link in links if link]
        else:
            yield number, -1, None


def _json(text: str, path: str) -> Parsed:
    import msgspec  # here, because few schedules are in JSON

    rank = Annotated[int, msgspec.Meta(ge=0, lt=LARGE)]
    try:
        rounds = msgspec.json.decode(text, type=list[list[tuple[rank, rank]]])
    except msgspec.DecodeError as error:
        reason = str(error).replace("`", "")
        raise ConfigError(f"'file:{path}': {reason}. A schedule is a list of lists of links [u, v].") from None
    return {round: (round, links) for round, links in enumerate(rounds)}
