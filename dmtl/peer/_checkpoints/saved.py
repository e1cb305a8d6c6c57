"""Checkpoints of a user's own loop: one folder for each rank, and the choice of the step from which all go on.

Theory of operation
-------------------
A rank writes and deletes in its own folder only, so ranks need no common disk and cannot disturb each other.

*Saving.* All ranks settle first. So the n-th checkpoints of all ranks belong together, however many steps each has
taken or skipped, and a rank that writes one knows that all living ranks have the one before it on their disks. It keeps
these two. Before the first exchange nothing holds the ranks together, and the oldest one stays as well.

*Names.* A file has the user's step for people, and for dmtl the number of the job's start and that of the save. A start
may leave a checkpoint on some ranks only. The next one goes on from the one before, and saves the same step again;
by its number the two are never mixed.

*Restoring.* The ranks tell each other what they have. Among the checkpoints of the rank that came furthest they take
the one that most ranks have, the newest of these. If all have it, the run goes on as if it had never stopped. A rank
that lacks it has died while the others went on: it takes its own last state, and their counters, so that all loops
continue at the same step. A rank that finds its file damaged withdraws it, and all choose again. All decide from the
same answers, so all raise the same error.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import numpy as np

from dmtl.core.errors import ConfigError, DmtlError, ResultsError, TransportError
from dmtl.data.optional import optional_module
from dmtl.formats.numbers import checked
from dmtl.peer._checkpoints import archive
from dmtl.peer._checkpoints.member import Member, begin_anew, gather_values
from dmtl.peer._checkpoints.parts import generators, load_generators, load_state, state_of
from dmtl.runtime.links.failures import listed
from dmtl.runtime.observers import warn

__all__ = ["Checkpoints"]

KEPT = 2
"""checkpoints of each rank: another rank may have died before it wrote the last one"""
_NETWORK, _GENERATORS = "dmtl.network", "dmtl.generators"
"""keys beside those of the user, which are keywords"""
_MOST = 16
"""checkpoints that a rank offers, and counters of each"""

_Key = tuple[int, int]
"""numbers of the start and of the save; of earlier releases 0 and the number of averages"""


class _Head(NamedTuple):
    """What the other ranks learn of a checkpoint."""

    key: _Key
    step: int
    averages: int
    ranks: int
    first: bool
    """whether other ranks may have had no checkpoint at all when it was written"""
    after_loss: bool
    """whether this rank had lost a neighbour"""
    counters: dict[str, int]
    """the whole numbers among the user's values"""


class _Offer(NamedTuple):
    """What a rank has."""

    heads: list[_Head]
    damage: str
    """why the newest file that cannot be read is not among them"""
    error: str
    """why this rank cannot go on"""
    results: bool
    """whether an earlier start has left results"""


class Checkpoints:
    """The checkpoints of one rank."""

    def __init__(self, peer: Member, overwrite: bool = False) -> None:
        """``overwrite``: results without checkpoints may be replaced. Raises ConfigError without a folder."""
        if not peer.folder:
            raise ConfigError("there is no folder to save in. Give join one: out=FOLDER.")
        self._peer, self._overwrite = peer, overwrite
        self._out = Path(peer.folder).expanduser()
        self._own = self._out / f"saved-rank-{peer.rank:04d}"
        self._key: _Key | None = None
        """of this start, and the last save"""
        self._line: list[_Key] = []
        """the checkpoints that this run has come through, the oldest first"""
        self._first = True

    def save(self, parts: Mapping[str, Any], settled: bool) -> None:
        """Write the states of ``parts``, of the network and of the random generators; then delete older ones.

        ``settled``: all living ranks have come to this save.
        """
        peer = self._peer
        start, number = self._key or (1 + max((start for start, _ in self._files()), default=0), 0)
        key = start, number + 1
        counters = _counters(parts)
        step = next((counters[name] for name in ("step", "epoch") if counters.get(name, -1) >= 0), number + 1)
        first = self._first and not (settled and self._line)
        head = _Head(key, step, peer.averages, peer.size, first, bool(peer.lost), counters)
        values = {name: state_of(part) for name, part in parts.items()}
        values |= {_NETWORK: peer.state_dict(), _GENERATORS: generators()}
        archive.write(self._own / f"step-{step:09d}.{start}-{number + 1}.zip", values, head._asdict())
        line = [*self._line, key]
        self._key, self._first = key, first
        self._line = line[-KEPT:] if settled else sorted({line[0], *line[-KEPT:]})
        with suppress(OSError):  # a file too many is no reason to end a run
            self._delete(others=settled or self._line[0][0] != start)

    def _delete(self, others: bool) -> None:
        """Delete the files that no start can need; ``others``: those of earlier starts too."""
        files, oldest, (start, _) = self._files(), self._line[0], self._line[-1]
        if len(self._line) == 1:  # other ranks may not have this one yet
            oldest = max((key for key in files if key < oldest), default=oldest)
        for key, path in files.items():
            own = key[0] == start
            if key not in self._line and (own or (others and key < oldest and not self._is_of_others(key, path))):
                path.unlink()
                if not key[0]:
                    with suppress(OSError):  # other ranks have their files there
                        path.parent.rmdir()
        for torn in self._own.glob(".step-*"):
            torn.unlink()

    def _is_of_others(self, key: _Key, path: Path) -> bool:
        """Return whether a file is of another number of ranks: a script may have been started without mpirun."""
        with suppress(archive.DamagedError):
            return self._ranks(key, path) != self._peer.size
        return False

    def _ranks(self, key: _Key, path: Path) -> int:
        """Return how many ranks have saved with this one; files of earlier releases show it by those beside them."""
        if key[0]:
            return int(archive.read_head(path).get("ranks", 0))
        numbers = (re.fullmatch(r"rank-(\d+)\.pt", file.name) for file in self._out.glob("saved-[0-9]*/rank-*.pt"))
        return max([self._peer.size, *(int(number[1]) + 1 for number in numbers if number)])

    def restore(self, parts: Mapping[str, Any]) -> dict[str, Any]:
        """Give ``parts`` the states of the checkpoint that the ranks agree on, and return all other values.

        Without any checkpoint nothing changes. Raises ResultsError for checkpoints that cannot be used, and ConfigError
        for a part that was not saved.
        """
        peer, files = self._peer, self._files()
        offers, target, own, values = self._agree(files)
        last = max((head.key[0] for offer in offers for head in offer.heads), default=0)
        last = max(numbers[0] for numbers in peer.gather([max([last, *(start for start, _ in files)])]))
        self._key = last + 1, target.key[1] if target else 0
        if target is None:
            self._begin_afresh(offers)
            return {}
        behind = [rank for rank, offer in enumerate(offers) if all(head.key != target.key for head in offer.heads)]
        if behind:
            heads = [head for offer in offers for head in offer.heads if head.key == target.key]
            died = any(head.after_loss for head in heads)
            if died and peer.rank in behind:
                values |= _agreed([head.counters for head in heads])
            self._say(
                f"{self._out} goes on from step {target.step}, which {listed(behind)} did not save. Each such rank "
                f"takes its own last state or its start{', and the counters of the others' if died else ''}."
            )
        if target.ranks > peer.size:
            values.pop(_NETWORK, None)
            self._say(
                f"{self._out} has checkpoints of {target.ranks} ranks. Only the first {peer.size} go on from them."
            )
        self._line, self._first = [own.key] if own else [], False
        peer.load_state_dict(values.pop(_NETWORK, {"averages": target.averages}))
        begin_anew(peer, target.averages)
        states = values.pop(_GENERATORS, None)
        if own:
            _load(parts, values, files[own.key])
        if states:
            load_generators(states)
        return values

    def _agree(self, files: Mapping[_Key, Path]) -> tuple[list[_Offer], _Head | None, _Head | None, dict[str, Any]]:
        """Return what all ranks have, the checkpoint that they go on from, this rank's own one, and its values."""
        heads: dict[_Key, _Head] = {}
        damage = error = ""
        for key in sorted(files)[-_MOST:]:
            try:
                heads[key] = _head(key, files[key], self._ranks(key, files[key]))
            except archive.DamagedError as found:
                damage = str(found)
            except DmtlError as found:
                error = str(found)
        if (same := {key: head for key, head in heads.items() if head.ranks == self._peer.size}) and same != heads:
            if (newest := heads[max(heads)]).key not in same:
                self._say(f"{self._out} has a later checkpoint of {newest.ranks} ranks, which is passed over.")
            heads = same
        results = any(not path.name.startswith("saved-") for path in self._out.glob("*"))
        tried: _Key | None = None
        values: dict[str, Any] = {}
        before = None
        while (offers := self._offers(_Offer([*heads.values()], damage[:500], error[:500], results))) != before:
            before, target = offers, self._chosen(offers)
            own = max((head for head in heads.values() if target and head.key <= target.key), default=None)
            if own and own.key != tried:
                tried = own.key
                try:
                    values = archive.read(files[tried]) if tried[0] else _read_earlier(files[tried])
                except archive.DamagedError as found:
                    damage = str(found)
                    del heads[tried]
                except DmtlError as found:
                    error = str(found)
        for offer in offers:
            if offer.damage and target:
                self._say(f"{offer.damage}. The run goes on from step {target.step}.")
        return offers, target, own, values if own else {}

    def _offers(self, own: _Offer) -> list[_Offer]:
        try:
            return msgspec.convert(gather_values(self._peer, own), list[_Offer])
        except msgspec.ValidationError:
            raise TransportError("not all ranks call restore. Call it on all of them, at the same place.") from None

    def _chosen(self, offers: Sequence[_Offer]) -> _Head | None:
        """Return the checkpoint to go on from; None: the start. Raise ResultsError if there are some, and none fits."""
        afresh = f"or give another out than {self._out} to start afresh"
        heads = [head for offer in offers for head in offer.heads]
        for offer in offers:
            if offer.error:
                raise ResultsError(offer.error)
            if offer.damage and not offer.heads:
                raise ResultsError(f"{offer.damage}. Its rank has no other one. Bring back the file, {afresh}.")
        if other := next((head.ranks for head in heads if head.ranks < len(offers)), 0):
            raise ResultsError(f"the checkpoints are of {other} ranks, not of {len(offers)}. Start {other}, {afresh}.")
        if not heads:
            return None
        holders = Counter(head.key for head in heads)
        furthest = max((offer.heads for offer in offers), key=lambda own: max((h.key for h in own), default=(-1, 0)))
        target = max(furthest, key=lambda head: (holders[head.key], head.key))
        without = [rank for rank, offer in enumerate(offers) if all(head.key > target.key for head in offer.heads)]
        if not without or (target.key[0] and any(head.after_loss for head in heads if head.key == target.key)):
            return target
        if all(head.first for head in heads):
            return None
        raise ResultsError(
            f"{listed(without)} cannot go on from step {target.step}: there is no checkpoint in "
            f"{self._out}/saved-rank-{without[0]:04d}. Bring that folder back, or copy that of another rank, {afresh}."
        )

    def _begin_afresh(self, offers: Sequence[_Offer]) -> None:
        results = any(offer.results for offer in offers) and not self._overwrite
        if results or any(offer.heads for offer in offers):
            self._say(f"{self._out} starts afresh: the last start ended before all ranks had saved once.")
        if results:
            begin_anew(self._peer, 0)

    def _say(self, text: str) -> None:
        if not self._peer.rank:
            warn([text])

    def _files(self) -> dict[_Key, Path]:
        """Return the files of this rank, with those of earlier releases."""
        found = {}
        for path in self._out.glob("saved-[0-9]*"):
            file = path / f"rank-{self._peer.rank:04d}.pt"
            if (name := re.fullmatch(r"saved-(\d{9,})", path.name)) and file.is_file():
                found[0, int(name[1])] = file
        for path in self._own.glob("step-*"):
            if name := re.fullmatch(r"step-\d+\.([1-9]\d{0,8})-(\d{1,12})\.zip", path.name):
                found[int(name[1]), int(name[2])] = path
        return found


def _counters(values: Mapping[str, Any]) -> dict[str, int]:
    whole = [name for name, value in values.items() if type(value) is int or isinstance(value, np.integer)]
    return {name: int(values[name]) for name in [name for name in whole if abs(int(values[name])) < 2**62][:_MOST]}


def _agreed(counters: Sequence[Mapping[str, int]]) -> dict[str, int]:
    """Return the counters in which most of these ranks agree."""
    votes = Counter(pair for own in counters for pair in own.items())
    return {name: value for (name, value), count in votes.items() if 2 * count > len(counters)}


def _load(parts: Mapping[str, Any], values: dict[str, Any], path: Path) -> None:
    """Load the parts in place, and take their states out of ``values``; what cannot be changed stays there."""
    if missing := [name for name in parts if name not in values]:
        raise ConfigError(f"{path} has no {missing[0]!r}. It has: {', '.join(values)}.")
    for name, part in parts.items():
        if load_state(part, values[name], f"{path}: {name}"):
            del values[name]


def _head(key: _Key, path: Path, ranks: int) -> _Head:
    if not key[0]:  # nothing says whether neighbours were lost
        return _Head(key, key[1], key[1], ranks, False, True, _counters(_read_earlier(path)))
    head = archive.read_head(path)
    try:
        return msgspec.convert([key, *(head.get(name) for name in _Head._fields[1:])], _Head)
    except msgspec.ValidationError as error:
        raise archive.DamagedError(f"{path} is no checkpoint of a loop: {error}") from None


def _read_earlier(path: Path) -> dict[str, Any]:
    """Return the values of a file that ``torch.save`` has written."""
    torch = optional_module("restore", "torch", "torch", "torch")
    try:
        values = dict(torch.load(path, map_location="cpu", weights_only=True))  # no code of whoever wrote the file
    except Exception as error:
        why = " ".join(str(error).split())[:200]
        raise archive.DamagedError(f"{path} is no checkpoint, or damaged: {why}") from error
    checked(values.pop("dmtl.format", 2), path)
    return values
