"""Checkpoints of a run, and how it resumes from them.

Theory of operation
-------------------
Each rank saves its own state and reads no other rank's. A run resumes from a round that all ranks have saved. Ranks are
in different rounds, however, and exchange no messages about checkpoints. So each rank works out from the graph which
round all ranks must have reached (``guaranteed_round``): it has ended a round only with the messages of its neighbours,
which therefore have reached that round, and so on. All ranks have then saved every round before it, so the last of
these is kept, and every later one.

After a death the survivors save rounds that the dead rank lacks. A resumed run then counts on from the round that most
ranks have, and each rank takes its newest state, whether that is earlier or later.

A checkpoint holds what the next round needs and nothing of the transport, and the run and the rank that it is of
(``Origin``): copied between folders or renamed, it is refused. Those of format 1 lack this; if their round was
evaluated, the loss of the model must be the one in the rank's events. What is incomplete or damaged is ignored.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from math import isclose, isfinite, nan
from pathlib import Path
from typing import Any, NamedTuple, cast

import msgspec
import numpy as np

from dmtl.algorithms import wrappers
from dmtl.core.errors import ResultsError
from dmtl.core.mailbox import Mailbox
from dmtl.core.node import Node, NodeState
from dmtl.experiment.config import Config, identity, load
from dmtl.experiment.plan import Plan
from dmtl.experiment.specs import describe, make
from dmtl.formats._run_files import choose_files, loss_marker
from dmtl.formats.host_files import HostFiles, Place
from dmtl.formats.settings import map_specs, numbered
from dmtl.formats.table import FIRST_FORMAT_WITH_SHARED_ROWS, FORMAT
from dmtl.network.weights import eccentricity
from dmtl.results.files import first_start, read_arrays, read_config, read_events, read_logs
from dmtl.results.folder import run_folder, writing
from dmtl.results.npz import npz_bytes

__all__ = [
    "Checkpoint",
    "Checkpointer",
    "GuaranteedRound",
    "Origin",
    "Saved",
    "check_identity",
    "check_same",
    "checkpoint",
    "flatten",
    "guaranteed_round",
    "loss_marker",
    "pack_state",
    "ranks_behind",
    "resume_round",
    "saved_settings",
    "unflatten",
]

GuaranteedRound = Callable[[int], int]
"""round that a rank has reached -> latest round that all ranks must have reached by then"""

_STATE = re.compile(r"rank-(\d{4,9})(\.[a-z]+|)(?:\.ckpt-\d{6,12})?\.npz")

_NEVER = 2**40
"""A round beyond the end of any run."""

GROWTH = 1000
"""how many times as large as at its start a state may become, beside some that is always allowed"""


class Checkpoint(NamedTuple):
    """The part of a node's state that has to be saved: the rest is made anew from the configuration."""

    round: int
    trust: Any
    model: Any
    memory: Any
    attack: Any
    received: Any
    """the messages of the last round (1 + k, f d) and their ages (k,), which an attack may use; () on honest ranks"""
    channel: Any = ()
    """messages in transit, a ``ChannelState``"""


class Origin(NamedTuple):
    """The run and the rank that a checkpoint is of."""

    run: str
    """``Plan.run_identity``"""
    rank: int


def checkpoint(state: NodeState) -> Checkpoint:
    """Return the part of a node's state that has to be saved."""
    view = state.view
    received = (state.inbox.flat, state.inbox.age) if view.colluders else ()
    return Checkpoint(view.round, view.trust, state.model, state.memory, state.attack, received, state.channel)


def flatten(state: Any, path: str = "") -> dict[str, Any]:
    """Return a nested tuple of arrays and numbers as arrays by dotted path; None and () add nothing."""
    if not isinstance(state, tuple):
        return {} if state is None else {path: np.asarray(state)}
    arrays: dict[str, Any] = {}
    prefix = f"{path}." if path else ""
    for key, part in zip(getattr(state, "_fields", range(len(state))), state, strict=True):
        if isinstance(part, tuple):
            arrays |= flatten(part, f"{prefix}{key}")
        elif part is not None:
            arrays[f"{prefix}{key}"] = np.asarray(part)
    return arrays


def unflatten(like: Any, arrays: Mapping[str, Any], path: str = "", resizable: bool = False) -> Any:
    """Return the state that ``flatten`` made into ``arrays``, with the structure of ``like``.

    Raises ResultsError if names, types or shapes differ. An axis of length 0 in ``like`` takes any length, because
    some states are empty at the start and grow. So does every axis within the fields that a state lists as
    ``_resizable``. A state whose structure changes during a run returns the stored one from ``match_checkpoint``.
    """
    if like is None:
        return None
    if hasattr(like, "match_checkpoint"):
        like = like.match_checkpoint(lambda key: arrays.get(f"{path}.{key}" if path else key))
    if isinstance(like, tuple):
        keys = list(getattr(like, "_fields", range(len(like))))
        resized = getattr(like, "_resizable", ())
        parts = [
            unflatten(part, arrays, f"{path}.{key}" if path else str(key), resizable or key in resized)
            for key, part in zip(keys, like, strict=True)
        ]
        return type(like)(*parts) if hasattr(like, "_fields") else tuple(parts)
    if path not in arrays:
        raise ResultsError(f"the checkpoint has no {path!r}. It is of another method or version.")
    if hasattr(like, "from_checkpoint"):  # ``flatten`` has converted this object to an array.
        return like.from_checkpoint(arrays[path])
    value = arrays[path]
    expected = np.asarray(like)
    from dmtl.results.earlier.states import fits

    if not fits(value, np.empty((0,) * expected.ndim, expected.dtype) if resizable else expected):
        raise ResultsError(
            f"the checkpoint has {path!r} as {value.dtype} of shape {value.shape}, not as {expected.dtype} of shape "
            f"{expected.shape}. It is of another method or version."
        )
    return value if isinstance(like, np.ndarray) else value.item()


def pack_state(state: Any, origin: Origin | None = None, **more: Any) -> bytes:
    """Return the arrays of a state, and ``more``, as the content of an npz file."""
    return npz_bytes({**flatten(state), **flatten(origin, "origin"), **more, "format": np.asarray(FORMAT)})


class Checkpointer:
    """Writes the checkpoints of the ranks of one process and deletes those that no resume can need."""

    def __init__(self, files: HostFiles, guaranteed: GuaranteedRound, run: str = "") -> None:
        """``run``: its ``Plan.run_identity``; empty: the checkpoints do not say which run they are of."""
        self._files = files
        self._run = run
        self._guaranteed = guaranteed
        self._saved = -1

    def save(self, *states: NodeState, beside: Iterable[tuple[str, bytes]] = ()) -> None:
        """Write the states of one round, and keep the last one before the round that all ranks have reached.

        The files ``beside`` them are written first, so that no complete checkpoint lacks them.
        """
        round = states[0].view.round
        with writing(self._files.folder):
            if round != self._saved:
                self._files.add_all(beside, round)
                for state in states:
                    rank = state.view.rank
                    content = pack_state(checkpoint(state), Origin(self._run, rank) if self._run else None)
                    self._files.add(f"rank-{rank:04d}.ckpt-{round:06d}.npz", content, round)
                self._files.sync()
                self._saved = round
        reached = self._guaranteed(round)
        with suppress(OSError):  # A checkpoint too many is no reason to end a run.
            self._files.drop(lambda rounds: [known for known in rounds if known < reached][:-1])


def guaranteed_round(plan: Plan, node: Node) -> GuaranteedRound:
    """Return how a rank finds out which round all ranks must have reached, without asking them."""
    if plan.config.asynchronous:
        return lambda round: round  # Each rank resumes from its own last round.
    if not node.message_shape[0]:
        return lambda round: 0  # Without messages no rank waits for another.
    if plan.changing:
        return lambda round: _find_common_round(plan, node.view.rank, round)
    # On a static graph the lag is the same in every round.
    if any(kind.attack and kind.attack.rushing for kind in plan.byzantine.values()):
        lag = _NEVER - _find_common_round(plan, node.view.rank, _NEVER)
    else:  # Each link is visited once, and not once for each round of the lag.
        lag = eccentricity(plan.topology.mixing.links, [node.view.rank])
    return lambda round: max(0, round - lag)


def _find_common_round(plan: Plan, rank: int, round: int) -> int:
    """Return the latest round that all ranks must have reached when ``rank`` has reached ``round``.

    A rank that has ended a round has received the messages of its neighbours in that round, so these have reached it.
    One exception: a rushing rank uses the last round's messages of other rushing ranks, which may be a round behind.
    """
    topology = plan.topology
    changing = plan.changing
    links = changing.links if changing else topology.mixing.links.pairs
    both_ways = links if topology.directed else np.concatenate((links, links[:, ::-1]))
    source, target = both_ways.T
    rushing = np.zeros(topology.size, np.bool_)
    rushing[[one for one, kind in plan.byzantine.items() if kind.attack and kind.attack.rushing]] = True
    late = rushing[source] & rushing[target]
    # Ranks that must have reached ``round``, and those that must have reached the round before it.
    reached = np.arange(len(rushing)) == rank
    reached_before = np.zeros_like(rushing)
    while round > 0 and not reached.all():
        round -= 1
        active = np.resize(changing.active(round), len(both_ways)) if changing else True
        received = reached[target]
        reached = reached | reached_before
        reached[source[received & active & ~late]] = True
        reached_before[source[received & late]] = True
    return round


class Saved:
    """The states that a folder has: checkpoints, and final states."""

    def __init__(self, folder: Path, infix: str = "") -> None:
        """With an ``infix`` they are those whose names have it after the rank, such as the silent twin's."""
        self._folder = folder
        self._members: dict[int, list[Place]] = {}
        for name, member in choose_files(folder).members.items() if folder.is_dir() else ():
            if (match := _STATE.fullmatch(name)) and match[2] == infix:
                self._members.setdefault(int(match[1]), []).append(member)

    def places(self, rank: int) -> dict[int, Place]:
        """Return the complete states of a rank, by round."""
        rounds = ((read_arrays(member, ("round",)).get("round"), member) for member in self._members.get(rank, ()))
        known = (
            (int(round), member)
            for round, member in rounds
            if round is not None and round.dtype == int and not round.ndim
        )
        return {round: member for round, member in known if 0 <= round < _NEVER}

    def rounds(self, rank: int) -> list[int]:
        """Return the rounds from which a rank can resume, the latest first."""
        return sorted(self.places(rank), reverse=True)

    def load(self, node: Node, round: int, plan: Plan | None = None, newest: bool = False) -> NodeState:
        """Return the state before ``round``; on a rank that lacks it, its last state before that, or its start.

        ``newest``: its last state takes the place of that before ``round``, even if it is a later one.

        Raises ResultsError for the state of another rank, method, size or precision, of a newer format, or of another
        run than ``plan``.
        """
        start = node.start()
        folder = self._folder
        files = {known: member for known, member in self.places(node.view.rank).items() if newest or known <= round}
        if node.channel and node.channel.feedback and round != max(files, default=None):
            raise ResultsError(
                f"{folder}: a compressor with feedback needs the same copies on both ends of a link, and rank "
                f"{node.view.rank} has not saved round {round}, from which the others resume. Start a new run."
            )
        if not files:
            return start._replace(view=node.at_round(start.view._replace(round=round)))
        member = files[max(files)]
        size = sum(array.nbytes for array in flatten(checkpoint(start)).values())
        arrays = read_arrays(member, most=GROWTH * size + 2**28)
        from dmtl.results.earlier.states import upgrade_state

        try:
            today = upgrade_state(
                arrays, lambda x: flatten(checkpoint(start if x is None else node.start(x))), plan, node
            )
            _check_origin(folder, node, arrays, plan)
            saved = _unpack(start, today)
        except ResultsError as error:
            raise ResultsError(f"{member}, rank {node.view.rank}, round {max(files)}: {error}") from None
        return _restore(node, start, saved, round)


def _unpack(start: NodeState, arrays: Mapping[str, Any]) -> Checkpoint:
    """Return the checkpoint in ``arrays``, of a rank whose state before round 0 is ``start``.

    A resumed run has all ranks. So of a rank that had regrouped without some of them only the model is of use.
    """
    like = checkpoint(start)
    view = start.view
    if "model.census.changed" not in arrays:
        return cast(Checkpoint, unflatten(like, arrays))
    bare = wrappers.call_census(None, view, start.x)
    if np.shape(arrays.get("model.running.silent", 0)) == (0,):
        running = wrappers.call_census(start.model, view).kept
        model = unflatten(bare._replace(kept=None, running=running), arrays, "model")
        model = model._replace(kept=bare.kept if "model.kept.rank" in arrays else None)
    else:
        before = view._replace(round=unflatten(0, arrays, "round"))
        model = wrappers.call_census(None, before, unflatten(start.x, arrays, "model.x"))
    return cast(Checkpoint, unflatten(like._replace(model=None), arrays))._replace(model=model)


def _restore(node: Node, start: NodeState, saved: Checkpoint, round: int) -> NodeState:
    """Return the state of a checkpoint; ``start`` has what was not saved."""
    view = node.at_round(start.view._replace(round=round, trust=saved.trust))
    state = start._replace(
        view=view, model=saved.model, memory=saved.memory, attack=saved.attack, channel=saved.channel
    )
    if saved.received:
        flat, age = saved.received
        box = Mailbox(node.view, node.message_shape, node.dtype)
        box.sent[:] = flat[0].reshape(box.sent.shape)
        box.received[:] = flat[1:].reshape(box.received.shape)
        state = state._replace(inbox=box.open(age))
    return state


def resume_round(rounds: Sequence[Sequence[int]], since: int = 0) -> int:
    """Return the latest round that all ranks have saved; else the one that most have saved, else 0.

    ``rounds[r]`` are those of rank r; those before ``since`` do not count.
    """
    counts = Counter(round for saved in rounds for round in saved if round >= since)
    return max(counts, key=lambda round: (counts[round], round), default=0)


def ranks_behind(rounds: Sequence[Sequence[int]], since: int = 0) -> Mapping[int, int]:
    """Return the ranks that resume from another state than that of ``resume_round``, with the round of that state.

    Unless all ranks have that round, each takes its newest state, which may also be a later one.
    """
    start = resume_round(rounds, since)
    if all(start in saved for saved in rounds):
        return {}
    last = {rank: max(saved, default=0) for rank, saved in enumerate(rounds)}
    return {rank: round for rank, round in last.items() if round != start}


def _check_origin(folder: Path, node: Node, arrays: Mapping[str, Any], plan: Plan | None) -> None:
    """Raise ResultsError if a checkpoint is known to be of another run or rank."""
    rank = node.view.rank
    if "origin.rank" in arrays:
        if str(arrays["origin.rank"]) != str(rank):
            raise ResultsError(f"it is the state of rank {arrays['origin.rank']}. Bring back the file of rank {rank}.")
        if plan and str(arrays.get("origin.run")) not in _identities(folder, plan):
            raise ResultsError("it is the state of another run. Bring back the file of this one, or start a new run.")
        return
    log = read_logs(choose_files(folder), with_outdated=True).get(rank)
    events = read_events(log)[0] if log else []
    losses = [event.get("loss") for event in events if event.get("round") == arrays.get("round") and "loss" in event]
    if losses and "model.x" in arrays and arrays["model.x"].shape == (node.task.dim,):
        loss = node.task.loss(arrays["model.x"])
        if isfinite(loss) and not isclose(loss, losses[-1] or nan, rel_tol=1e-3):
            raise ResultsError("its model has another loss than this rank had in that round. Bring back its own file.")


def _identities(folder: Path, plan: Plan) -> Iterator[str]:
    """Yield the digests under which a run has saved its states: a component may have gained a setting since."""
    yield plan.run_identity
    settings = saved_settings(folder)
    from dmtl.results.earlier.digests import has_data, run_identity_as_stored

    yield run_identity_as_stored(plan, settings, plan.exact_identity)
    for log in read_logs(choose_files(folder), with_outdated=True).values():
        for start in (event for event in read_events(log)[0] if event["event"] == "start"):
            if "run" in start:
                yield start["run"]
            elif has_data(plan, inputs := str(start.get("identity")), folder):  # Another processor has hashed them.
                yield run_identity_as_stored(plan, settings, inputs)


def saved_settings(folder: Path) -> dict[str, Any]:
    """Return the settings of the run in a folder; raise ResultsError if there is none."""
    if not (folder / "config.toml").is_file():
        raise ResultsError(f"{folder}: there is no run in it. Give the folder of a run, with its config.toml.")
    settings = read_config(folder)
    if "rounds" not in settings:
        raise ResultsError(f"{folder}: its config.toml is incomplete. Start a new run.")
    settings = numbered(settings, folder / "config.toml")
    # A run whose tasks divide their common rows together has stored that.
    return {"shared_rows": "apart", **settings} if settings["format"] >= FIRST_FORMAT_WITH_SHARED_ROWS else settings


def check_same(folder: Path, plan: Plan) -> None:
    """Raise ResultsError if ``plan`` is not the run in that folder; it may have more rounds and not fewer."""
    config = plan.config
    before = _add_later_defaults(load(saved_settings(folder)))
    if run_folder(config) != folder:
        raise ResultsError(
            f"--resume {folder}: a run resumes in its own folder, not in {run_folder(config)}. Leave out --out."
        )
    if config.rounds < before.rounds:
        raise ResultsError(f"--resume {folder}: that run has {before.rounds} rounds, and {config.rounds} were given.")
    now, was = ({**identity(each), "ranks": each.ranks, "rounds": 0} for each in (config, before))
    for key in {**was, **now}:
        if now.get(key) != was.get(key):
            raise ResultsError(
                f"--resume {folder}: that run has {key} = {getattr(before, key)!r}, not {getattr(config, key)!r}. "
                f"Leave it out, or start a new run at these models: --start-from {folder}."
            )


def _add_later_defaults(config: Config) -> Config:
    """Return a stored configuration with the defaults of the settings that its components have gained since."""
    given = {key: value for key, value in msgspec.to_builtins(config).items() if value is not None}
    return load(map_specs(given, lambda kind, spec: describe(kind, make(kind, spec))) | {"format": FORMAT})


def check_identity(folder: Path, plan: Plan) -> None:
    """Raise ResultsError if data or graph have changed since the run began.

    All ranks began with the same, so the first of their events is enough: each rank of a resumed run comes here.
    """
    from dmtl.results.earlier.digests import has_data

    if (stored := first_start(folder).get("identity")) and not has_data(plan, stored, folder):
        raise ResultsError(f"--resume {folder}: data or graph are not those of that run. Bring back the files it read.")
