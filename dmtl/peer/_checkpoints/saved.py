"""Checkpoints of a user's own loop: one folder for each rank, and the choice of the step from which all go on.

Theory of operation
-------------------
A rank writes and deletes in its own folder only, so ranks need no common disk and cannot disturb each other.

*Saving.* Ranks wait for each other. So their n-th checkpoints belong together, however many steps each has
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
from dmtl.peer._checkpoints.member import CheckpointPeer, allgather_values, choose_log_folder
from dmtl.peer._checkpoints.parts import extract_state, get_generator_states, load_state, set_generator_states
from dmtl.peer._exchange.states import is_of_earlier_auto
from dmtl.runtime.links.failures import name_ranks
from dmtl.runtime.observers import warn

__all__ = ["Checkpoints"]

KEPT = 2
"""checkpoints of each rank: another rank may have died before it wrote the last one"""
# The user's names are keywords, and so cannot collide with these.
_NETWORK = "dmtl.network"
_GENERATORS = "dmtl.generators"
_MAX_OFFERED = 16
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
    """The checkpoints that a rank has."""

    heads: list[_Head]
    damage: str
    """why the newest file that cannot be read is not among them"""
    error: str
    """why this rank cannot go on"""
    results: bool
    """whether an earlier start has left results"""


class Checkpoints:
    """The checkpoints of one rank."""

    def __init__(self, peer: CheckpointPeer, overwrite: bool = False) -> None:
        """``overwrite``: results without checkpoints may be replaced. Raises ConfigError without a folder."""
        if not peer.folder:
            raise ConfigError("there is no folder to save in. Give join one: out=FOLDER.")
        self._peer = peer
        self._overwrite = overwrite
        self._out = Path(peer.folder).expanduser()
        self._own_folder = self._out / f"saved-rank-{peer.rank:04d}"
        self._key: _Key | None = None
        """the numbers of this start and of its last save"""
        self._history: list[_Key] = []
        """the checkpoints that this run has restored or written, the oldest first"""
        self._first = True

    def save(self, parts: Mapping[str, Any], synchronised: bool) -> None:
        """Write the states of ``parts``, of the network and of the random generators; then delete older ones.

        ``synchronised`` says that all living ranks have reached this save.
        """
        peer = self._peer
        start, number = self._key or (1 + max((start for start, _ in self._list_files()), default=0), 0)
        key = start, number + 1
        counters = _select_counters(parts)
        step = next((counters[name] for name in ("step", "epoch") if counters.get(name, -1) >= 0), number + 1)
        first = self._first and not (synchronised and self._history)
        head = _Head(key, step, peer.averages, peer.size, first, bool(peer.lost), counters)
        values = {name: extract_state(part) for name, part in parts.items()}
        values |= {_NETWORK: peer.state_dict(), _GENERATORS: get_generator_states()}
        archive.write(self._own_folder / f"step-{step:09d}.{start}-{number + 1}.zip", values, head._asdict())
        history = [*self._history, key]
        self._key = key
        self._first = first
        self._history = history[-KEPT:] if synchronised else sorted({history[0], *history[-KEPT:]})
        with suppress(OSError):  # a file too many is no reason to end a run
            self._delete(others=synchronised or self._history[0][0] != start)

    def _delete(self, others: bool) -> None:
        """Delete the files that no start can need; ``others``: those of earlier starts too."""
        files = self._list_files()
        oldest = self._history[0]
        start, _ = self._history[-1]
        if len(self._history) == 1:  # other ranks may not have this one yet
            oldest = max((key for key in files if key < oldest), default=oldest)
        for key, path in files.items():
            own = key[0] == start
            if key not in self._history and (own or (others and key < oldest and not self._has_other_size(key, path))):
                path.unlink()
                if not key[0]:
                    with suppress(OSError):  # other ranks have their files there
                        path.parent.rmdir()
        for partial_file in self._own_folder.glob(".step-*"):
            partial_file.unlink()

    def _has_other_size(self, key: _Key, path: Path) -> bool:
        """Return whether a file is of another number of ranks: a script may have been started without mpirun."""
        with suppress(archive.DamagedError):
            return self._count_ranks(key, path) != self._peer.size
        return False

    def _count_ranks(self, key: _Key, path: Path) -> int:
        """Return the number of ranks of a checkpoint; for those of earlier releases, count the files of all ranks."""
        if key[0]:
            return int(archive.read_head(path).get("ranks", 0))
        numbers = (re.fullmatch(r"rank-(\d+)\.pt", file.name) for file in self._out.glob("saved-[0-9]*/rank-*.pt"))
        return max([self._peer.size, *(int(number[1]) + 1 for number in numbers if number)])

    def restore(self, parts: Mapping[str, Any]) -> dict[str, Any]:
        """Give ``parts`` the states of the checkpoint that the ranks agree on, and return all other values.

        Without any checkpoint nothing changes. Raises ResultsError for checkpoints that cannot be used, and ConfigError
        for a part that was not saved.
        """
        peer = self._peer
        files = self._list_files()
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
                values |= _majority_counters([head.counters for head in heads])
            self._warn_on_rank_0(
                f"{self._out} goes on from step {target.step}, which {name_ranks(behind)} did not save. Each such rank "
                f"takes its own last state or its start{', and the counters of the others' if died else ''}."
            )
        if target.ranks > peer.size:
            values.pop(_NETWORK, None)
            self._warn_on_rank_0(
                f"{self._out} has checkpoints of {target.ranks} ranks. Only the first {peer.size} go on from them."
            )
        self._history = [own.key] if own else []
        self._first = False
        network = values.pop(_NETWORK, {"averages": target.averages})
        # A rank without a checkpoint needs the method of the others.
        is_earlier = any(flag for (flag,) in peer.gather([int(is_of_earlier_auto(network))]))
        peer.load_state_dict({"earlier_auto": is_earlier, **network})
        choose_log_folder(peer, target.averages)
        states = values.pop(_GENERATORS, None)
        if own:
            _load(parts, values, files[own.key])
        if states:
            set_generator_states(states)
        return values

    def _agree(self, files: Mapping[_Key, Path]) -> tuple[list[_Offer], _Head | None, _Head | None, dict[str, Any]]:
        """Return what all ranks have, the checkpoint that they go on from, this rank's own one, and its values."""
        heads: dict[_Key, _Head] = {}
        damage = error = ""
        for key in sorted(files)[-_MAX_OFFERED:]:
            try:
                heads[key] = _read_head(key, files[key], self._count_ranks(key, files[key]))
            except archive.DamagedError as raised:
                damage = str(raised)
            except DmtlError as raised:
                error = str(raised)
        if (
            same_size := {key: head for key, head in heads.items() if head.ranks == self._peer.size}
        ) and same_size != heads:
            if (newest := heads[max(heads)]).key not in same_size:
                self._warn_on_rank_0(
                    f"{self._out} has a later checkpoint of {newest.ranks} ranks, which is passed over."
                )
            heads = same_size
        results = any(not path.name.startswith("saved-") for path in self._out.glob("*"))
        loaded_key: _Key | None = None
        values: dict[str, Any] = {}
        previous_offers = None
        while (
            offers := self._gather_offers(_Offer([*heads.values()], damage[:500], error[:500], results))
        ) != previous_offers:
            previous_offers = offers
            target = self._choose(offers)
            own = max((head for head in heads.values() if target and head.key <= target.key), default=None)
            if own and own.key != loaded_key:
                loaded_key = own.key
                try:
                    values = archive.read(files[loaded_key]) if loaded_key[0] else _read_earlier(files[loaded_key])
                except archive.DamagedError as raised:
                    damage = str(raised)
                    del heads[loaded_key]
                except DmtlError as raised:
                    error = str(raised)
        for offer in offers:
            if offer.damage and target:
                self._warn_on_rank_0(f"{offer.damage}. The run goes on from step {target.step}.")
        return offers, target, own, values if own else {}

    def _gather_offers(self, own: _Offer) -> list[_Offer]:
        try:
            return msgspec.convert(allgather_values(self._peer, own), list[_Offer])
        except msgspec.ValidationError:
            raise TransportError("not all ranks call restore. Call it on all of them, at the same place.") from None

    def _choose(self, offers: Sequence[_Offer]) -> _Head | None:
        """Return the checkpoint to go on from; None: the start. Raise ResultsError if there are some, and none fits."""
        advice = f"or give another out than {self._out} to start afresh"
        heads = [head for offer in offers for head in offer.heads]
        for offer in offers:
            if offer.error:
                raise ResultsError(offer.error)
            if offer.damage and not offer.heads:
                raise ResultsError(f"{offer.damage}. Its rank has no other one. Bring back the file, {advice}.")
        if other := next((head.ranks for head in heads if head.ranks < len(offers)), 0):
            raise ResultsError(f"the checkpoints are of {other} ranks, not of {len(offers)}. Start {other}, {advice}.")
        if not heads:
            return None
        holders = Counter(head.key for head in heads)
        furthest = max((offer.heads for offer in offers), key=lambda own: max((h.key for h in own), default=(-1, 0)))
        target = max(furthest, key=lambda head: (holders[head.key], head.key))
        lacking = [rank for rank, offer in enumerate(offers) if all(head.key > target.key for head in offer.heads)]
        if not lacking or (target.key[0] and any(head.after_loss for head in heads if head.key == target.key)):
            return target
        if all(head.first for head in heads):
            return None
        raise ResultsError(
            f"{name_ranks(lacking)} cannot go on from step {target.step}: there is no checkpoint in "
            f"{self._out}/saved-rank-{lacking[0]:04d}. Bring that folder back, or copy that of another rank, {advice}."
        )

    def _begin_afresh(self, offers: Sequence[_Offer]) -> None:
        results = any(offer.results for offer in offers) and not self._overwrite
        if results or any(offer.heads for offer in offers):
            self._warn_on_rank_0(f"{self._out} starts afresh: the last start ended before all ranks had saved once.")
        if results:
            choose_log_folder(self._peer, 0)

    def _warn_on_rank_0(self, text: str) -> None:
        if not self._peer.rank:
            warn([text])

    def _list_files(self) -> dict[_Key, Path]:
        """Return the files of this rank, with those of earlier releases."""
        files = {}
        for path in self._out.glob("saved-[0-9]*"):
            file = path / f"rank-{self._peer.rank:04d}.pt"
            if (match := re.fullmatch(r"saved-(\d{9,})", path.name)) and file.is_file():
                files[0, int(match[1])] = file
        for path in self._own_folder.glob("step-*"):
            if match := re.fullmatch(r"step-\d+\.([1-9]\d{0,8})-(\d{1,12})\.zip", path.name):
                files[int(match[1]), int(match[2])] = path
        return files


def _select_counters(values: Mapping[str, Any]) -> dict[str, int]:
    integer_names = [name for name, value in values.items() if type(value) is int or isinstance(value, np.integer)]
    return {
        name: int(values[name])
        for name in [name for name in integer_names if abs(int(values[name])) < 2**62][:_MAX_OFFERED]
    }


def _majority_counters(counters: Sequence[Mapping[str, int]]) -> dict[str, int]:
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


def _read_head(key: _Key, path: Path, ranks: int) -> _Head:
    if not key[0]:  # nothing says whether neighbours were lost
        return _Head(key, key[1], key[1], ranks, False, True, _select_counters(_read_earlier(path)))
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
