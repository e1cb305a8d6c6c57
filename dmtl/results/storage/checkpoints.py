"""Checkpoints of a run, and how it resumes from them.

Theory of operation
-------------------
Each rank saves its own state and reads no other rank's. A run resumes from a round that all ranks have saved. Ranks are
in different rounds, however, and exchange no messages about checkpoints. So each rank works out from the graph which
round all ranks must have reached (``make_guaranteed_round``): a rank can end a round only with the messages of its
neighbours, which therefore have reached that round, and so on. All ranks have then saved every checkpoint before that
round, so the last of these checkpoints is kept, and every later one.

After a death the survivors save rounds that the dead rank lacks. A resumed run then counts on from the round that most
ranks have, and each rank takes its newest state, whether that is earlier or later.

A checkpoint holds the state that the next round needs, and nothing of the transport. It also names its run and its rank
(``Origin``), so it is refused if it was copied between folders or renamed. Checkpoints of format 1, the first version
of the file layout, lack the origin; if their round was evaluated, the loss of the model must be the one in the rank's
events. Incomplete or damaged checkpoints are ignored.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from io import BytesIO
from math import isclose, isfinite, nan
from pathlib import Path
from shlex import quote
from typing import Any, NamedTuple, cast

import msgspec
import numpy as np

from dmtl.algorithms import wrappers
from dmtl.core.arrays import is_on_device
from dmtl.core.errors import ResultsError
from dmtl.core.mailbox import Mailbox
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Vec
from dmtl.formats._archives import Place
from dmtl.formats._run_files import ChosenFiles, choose_files
from dmtl.formats.host_files import HostFiles
from dmtl.formats.migration import migrate_settings
from dmtl.formats.numbers import NewerFormatError
from dmtl.formats.settings import map_specs
from dmtl.formats.table import FORMAT
from dmtl.network.weights import compute_eccentricity
from dmtl.planner.plan import Plan
from dmtl.results.storage.files import read_arrays, read_config, read_events, read_first_start, read_logs
from dmtl.results.storage.folder import locate_run_folder, translate_write_errors
from dmtl.settings.config import Config, parse_config, select_result_settings
from dmtl.settings.specs import describe_as_spec, make_from_spec

GuaranteedRound = Callable[[int], int]
"""Maps the round that a rank has reached to the latest round that all ranks must have reached by then."""

_STATE_FILE_NAME = re.compile(r"rank-(\d{4,9})(\.[a-z]+|)(?:\.ckpt-\d{6,12})?\.npz")

_UNREACHABLE_ROUND = 2**40
"""A round beyond the end of any run."""

MAX_STATE_GROWTH = 1000
"""The factor by which a saved state may exceed its initial size, in addition to a fixed allowance of bytes."""


class Checkpoint(NamedTuple):
    """The part of a node's state that has to be saved: the rest is made anew from the configuration."""

    round: int
    trust: Any
    model: Any
    memory: Any
    attack: Any
    received: Any
    """The last round's messages (1 + k, f d) and their ages (k,), which an attack may use, or () on honest ranks."""
    channel: Any = ()
    """The messages in transit, as a ``ChannelState``."""


class Origin(NamedTuple):
    """The run and the rank to which a checkpoint belongs."""

    run: str
    """The value of ``Plan.run_identity``."""
    rank: int


def make_checkpoint(state: NodeState) -> Checkpoint:
    """Return the part of a node's state that has to be saved."""
    view = state.view
    received = (state.inbox.flat, state.inbox.age) if view.colluders else ()
    checkpoint = Checkpoint(view.round, view.trust, state.model, state.memory, state.attack, received, state.channel)
    if is_on_device(getattr(state.model, "x", None)):
        from dmtl.core.device.array import to_host

        checkpoint = to_host(checkpoint)
    return checkpoint


def flatten_to_arrays(state: Any, path: str = "") -> dict[str, Any]:
    """Return a nested tuple of arrays and numbers as arrays by dotted path; None and () add nothing."""
    if not isinstance(state, tuple):
        return {} if state is None else {path: np.asarray(state)}
    arrays: dict[str, Any] = {}
    prefix = f"{path}." if path else ""
    for key, part in zip(getattr(state, "_fields", range(len(state))), state, strict=True):
        if isinstance(part, tuple):
            arrays |= flatten_to_arrays(part, f"{prefix}{key}")
        elif part is not None:
            arrays[f"{prefix}{key}"] = np.asarray(part)
    return arrays


def unflatten_from_arrays(template: Any, arrays: Mapping[str, Any], path: str = "", resizable: bool = False) -> Any:
    """Return the state that ``flatten_to_arrays`` made into ``arrays``, with the structure of ``template``.

    Raises ResultsError if names, types or shapes differ. An axis of length 0 in ``template`` takes any length, because
    some states are empty at the start and grow. So does every axis within the fields that a state lists as
    ``_resizable``. A state whose structure changes during a run returns the stored one from ``match_checkpoint``.
    """
    if template is None:
        return None
    if hasattr(template, "match_checkpoint"):
        template = template.match_checkpoint(lambda key: arrays.get(f"{path}.{key}" if path else key))
    if isinstance(template, tuple):
        keys = list(getattr(template, "_fields", range(len(template))))
        resizable_fields = getattr(template, "_resizable", ())
        parts = [
            unflatten_from_arrays(
                part, arrays, f"{path}.{key}" if path else str(key), resizable or key in resizable_fields
            )
            for key, part in zip(keys, template, strict=True)
        ]
        return type(template)(*parts) if hasattr(template, "_fields") else tuple(parts)
    if path not in arrays:
        raise ResultsError(f"the checkpoint has no {path!r}. It is of another method or version.")
    if hasattr(template, "from_checkpoint"):  # ``flatten_to_arrays`` has converted this object to an array.
        return template.from_checkpoint(arrays[path])
    value = arrays[path]
    prototype = np.asarray(template)
    from dmtl.results.earlier.states import has_matching_layout

    if not has_matching_layout(value, np.empty((0,) * prototype.ndim, prototype.dtype) if resizable else prototype):
        raise ResultsError(
            f"the checkpoint has {path!r} as {value.dtype} of shape {value.shape}, not as {prototype.dtype} of shape "
            f"{prototype.shape}. It is of another method or version."
        )
    return value if isinstance(template, np.ndarray) else value.item()


def pack_npz(arrays: Mapping[str, Any]) -> bytes:
    """Return the content of an uncompressed npz file with these arrays."""
    file = BytesIO()
    np.savez(file, **arrays)
    return file.getvalue()


def pack_state(state: Any, origin: Origin | None = None, **extra_arrays: Any) -> bytes:
    """Return the content of an npz file with the arrays of a state, its origin, and any further arrays by keyword."""
    return pack_npz(
        {
            **flatten_to_arrays(state),
            **flatten_to_arrays(origin, "origin"),
            **extra_arrays,
            "format": np.asarray(FORMAT),
        }
    )


class Checkpointer:
    """Writes the checkpoints of the ranks of one process and deletes those that no resume can need."""

    def __init__(self, files: HostFiles, get_guaranteed_round: GuaranteedRound, run: str = "") -> None:
        """Store ``run``, the ``Plan.run_identity``, in each checkpoint; if it is empty, no origin is stored."""
        self._files = files
        self._run = run
        self._guaranteed = get_guaranteed_round
        self._saved = -1

    def save(self, *states: NodeState, beside: Iterable[tuple[str, bytes]] = ()) -> None:
        """Write the states of one round, and delete the checkpoints that no resumed run can need.

        The last checkpoint before the round that all ranks have reached is kept, and all later ones. ``beside`` has the
        names and contents of further files. These are written first, so that no complete checkpoint lacks them.
        """
        round = states[0].view.round
        with translate_write_errors(self._files.folder):
            if round != self._saved:
                self._files.add_all(beside, round)
                for state in states:
                    rank = state.view.rank
                    content = pack_state(make_checkpoint(state), Origin(self._run, rank) if self._run else None)
                    self._files.add(f"rank-{rank:04d}.ckpt-{round:06d}.npz", content, round)
                self._files.sync()
                self._saved = round
        common_round = self._guaranteed(round)
        with suppress(OSError):  # A checkpoint too many is no reason to end a run.
            self._files.drop(lambda rounds: [saved_round for saved_round in rounds if saved_round < common_round][:-1])


def make_guaranteed_round(plan: Plan, node: Node) -> GuaranteedRound:
    """Return a function from this rank's round to the round that all ranks must have reached; it sends no message."""
    if plan.config.asynchronous:
        return lambda round: round  # Each rank resumes from its own last round.
    if not node.message_shape[0]:
        return lambda round: 0  # Without messages no rank waits for another.
    if plan.changing:
        return lambda round: _find_common_round(plan, node.view.rank, round)
    # On a static graph the lag is the same in every round.
    if any(kind.attack and kind.attack.rushing for kind in plan.byzantine.values()):
        lag = _UNREACHABLE_ROUND - _find_common_round(plan, node.view.rank, _UNREACHABLE_ROUND)
    else:  # Each link is visited once, and not once for each round of the lag.
        lag = compute_eccentricity(plan.topology.mixing.links, [node.view.rank])
    return lambda round: max(0, round - lag)


def _find_common_round(plan: Plan, rank: int, round: int) -> int:
    """Return the latest round that all ranks must have reached when ``rank`` has reached ``round``.

    A rank that has ended a round has received the messages of its neighbours in that round, so these have reached it.
    One exception: a rushing rank uses the last round's messages of other rushing ranks, which may be a round behind.
    """
    topology = plan.topology
    link_schedule = plan.changing
    links = link_schedule.links if link_schedule else topology.mixing.links.pairs
    directed_links = links if topology.directed else np.concatenate((links, links[:, ::-1]))
    source, target = directed_links.T
    is_rushing = np.zeros(topology.size, np.bool_)
    is_rushing[[attacker for attacker, kind in plan.byzantine.items() if kind.attack and kind.attack.rushing]] = True
    is_late = is_rushing[source] & is_rushing[target]
    # Ranks that must have reached ``round``, and those that must have reached the round before it.
    has_reached = np.arange(len(is_rushing)) == rank
    has_reached_previous = np.zeros_like(is_rushing)
    while round > 0 and not has_reached.all():
        round -= 1
        is_active = np.resize(link_schedule.active(round), len(directed_links)) if link_schedule else True
        has_received = has_reached[target]
        has_reached = has_reached | has_reached_previous
        has_reached[source[has_received & is_active & ~is_late]] = True
        has_reached_previous[source[has_received & is_late]] = True
    return round


class Saved:
    """The saved states in a run folder: checkpoints and final states."""

    def __init__(self, folder: Path, infix: str = "", files: ChosenFiles | None = None) -> None:
        """Index the state files that have ``infix`` after the rank in their names.

        The states of the run itself have no infix. Those of its copy without the attack have one. ``files`` defaults
        to the result of ``choose_files``.
        """
        self._folder = folder
        self._members: dict[int, list[Place]] = {}
        for name, member in (files or choose_files(folder)).members.items() if folder.is_dir() else ():
            if (match := _STATE_FILE_NAME.fullmatch(name)) and match[2] == infix:
                self._members.setdefault(int(match[1]), []).append(member)

    def locate_states(self, rank: int) -> dict[int, Place]:
        """Return the location of each complete state of a rank, by round."""
        rounds = ((read_arrays(member, ("round",)).get("round"), member) for member in self._members.get(rank, ()))
        valid_rounds = (
            (int(round), member)
            for round, member in rounds
            if round is not None and round.dtype == int and not round.ndim
        )
        return {round: member for round, member in valid_rounds if 0 <= round < _UNREACHABLE_ROUND}

    def list_rounds(self, rank: int) -> list[int]:
        """Return the rounds from which a rank can resume, the latest first."""
        return sorted(self.locate_states(rank), reverse=True)

    def has_earlier_format(self, rank: int) -> bool:
        """Return whether the latest state of a rank has an earlier format. One of a newer format has not."""
        from dmtl.results.earlier.states import has_earlier_format

        states = self.locate_states(rank)
        with suppress(NewerFormatError):  # ``load`` refuses it, and names its file.
            return bool(states) and has_earlier_format(read_arrays(states[max(states)], ("format",)))
        return False

    def load(self, node: Node, round: int, plan: Plan | None = None, newest: bool = False) -> NodeState:
        """Return a node's state before ``round``, or else its last earlier state, or else its initial state.

        If ``newest`` is true, the rank's latest state is used instead, even if it is from a later round.

        Raises ResultsError for the state of another rank, method, size or precision, of a newer format, or of another
        run than ``plan``.
        """
        initial_state = node.start()
        folder = self._folder
        files = {
            saved_round: member
            for saved_round, member in self.locate_states(node.view.rank).items()
            if newest or saved_round <= round
        }
        if node.channel and node.channel.feedback and round != max(files, default=None):
            raise ResultsError(
                f"{folder}: a compressor with feedback needs the same copies on both ends of a link, and rank "
                f"{node.view.rank} has not saved round {round}, from which the others resume. Start a new run."
            )
        if not files:
            return initial_state._replace(view=node.at_round(initial_state.view._replace(round=round)))
        member = files[max(files)]
        size = sum(array.nbytes for array in flatten_to_arrays(make_checkpoint(initial_state)).values())
        arrays = read_arrays(member, max_bytes=MAX_STATE_GROWTH * size + 2**28)
        try:
            saved_checkpoint = _upgrade_checkpoint(node, initial_state, arrays)
            _check_origin(folder, node, arrays, plan)
        except ResultsError as error:
            raise ResultsError(f"{member}, rank {node.view.rank}, round {max(files)}: {error}") from None
        return _restore_state(node, initial_state, saved_checkpoint, round)


def _upgrade_checkpoint(node: Node, initial_state: NodeState, arrays: Mapping[str, Any]) -> Checkpoint:
    """Return the checkpoint in ``arrays`` of any format; raise ResultsError if it does not fit the node."""
    from dmtl.results.earlier.states import list_upgrades

    def make_initial_arrays(x: Vec | None) -> dict[str, Any]:
        return flatten_to_arrays(make_checkpoint(initial_state if x is None else node.start(x)))

    errors = []
    for upgraded_arrays in list_upgrades(arrays, make_initial_arrays, node):
        try:
            return _unpack_checkpoint(initial_state, upgraded_arrays)
        except ResultsError as error:
            errors.append(error)
    raise errors[0]


def _unpack_checkpoint(initial_state: NodeState, arrays: Mapping[str, Any]) -> Checkpoint:
    """Return the checkpoint in ``arrays``, for a rank whose state before round 0 is ``initial_state``.

    A resumed run has all ranks again. So if a rank had restarted its method without some lost ranks
    (``wrappers.Regrouped``), only its model is of use.
    """
    template = make_checkpoint(initial_state)
    view = initial_state.view
    if "model.census.changed" not in arrays:
        return cast(Checkpoint, unflatten_from_arrays(template, arrays))
    census_state = wrappers.start_census(None, view, initial_state.x)
    if np.shape(arrays.get("model.running.silent", 0)) == (0,):
        running_attempt = wrappers.start_census(initial_state.model, view).kept
        model = unflatten_from_arrays(census_state._replace(kept=None, running=running_attempt), arrays, "model")
        model = model._replace(kept=census_state.kept if "model.kept.rank" in arrays else None)
    else:
        saved_view = view._replace(round=unflatten_from_arrays(0, arrays, "round"))
        model = wrappers.start_census(None, saved_view, unflatten_from_arrays(initial_state.x, arrays, "model.x"))
    return cast(Checkpoint, unflatten_from_arrays(template._replace(model=None), arrays))._replace(model=model)


def _restore_state(node: Node, initial_state: NodeState, saved_checkpoint: Checkpoint, round: int) -> NodeState:
    """Return the node state of a checkpoint; the fields that were not saved come from ``initial_state``."""
    view = node.at_round(initial_state.view._replace(round=round, trust=saved_checkpoint.trust))
    state = initial_state._replace(
        view=view,
        model=saved_checkpoint.model,
        memory=saved_checkpoint.memory,
        attack=saved_checkpoint.attack,
        channel=saved_checkpoint.channel,
    )
    if saved_checkpoint.received:
        messages, age = saved_checkpoint.received
        mailbox = Mailbox(node.view, node.message_shape, node.dtype)
        mailbox.sent[:] = messages[0].reshape(mailbox.sent.shape)
        mailbox.received[:] = messages[1:].reshape(mailbox.received.shape)
        state = state._replace(inbox=mailbox.open(age))
    return state


def choose_resume_round(rounds: Sequence[Sequence[int]], min_round: int = 0) -> int:
    """Return the round that most ranks have saved, the latest one in a tie, or 0 if none is saved.

    ``rounds[r]`` are the saved rounds of rank r. Rounds before ``min_round`` do not count.
    """
    counts = Counter(round for saved_rounds in rounds for round in saved_rounds if round >= min_round)
    return max(counts, key=lambda round: (counts[round], round), default=0)


def find_ranks_out_of_step(rounds: Sequence[Sequence[int]], min_round: int = 0) -> Mapping[int, int]:
    """Map each rank that does not resume from the round of ``choose_resume_round`` to the round of its own state.

    Unless all ranks have that round, each takes its newest state, which may also be a later one.
    """
    common_round = choose_resume_round(rounds, min_round)
    if all(common_round in saved_rounds for saved_rounds in rounds):
        return {}
    newest_rounds = {rank: max(saved_rounds, default=0) for rank, saved_rounds in enumerate(rounds)}
    return {rank: round for rank, round in newest_rounds.items() if round != common_round}


def _check_origin(folder: Path, node: Node, arrays: Mapping[str, Any], plan: Plan | None) -> None:
    """Raise ResultsError if a checkpoint is known to belong to another run or rank."""
    rank = node.view.rank
    if "origin.rank" in arrays:
        if str(arrays["origin.rank"]) != str(rank):
            raise ResultsError(f"it is the state of rank {arrays['origin.rank']}. Bring back the file of rank {rank}.")
        origin = str(arrays.get("origin.run"))
        if not plan or origin == plan.run_identity or origin in (identities := _list_run_identities(folder)):
            return
        if identities and all(identities):  # Otherwise a start has not recorded its hash, and the loss decides.
            raise ResultsError("it is the state of another run. Bring back the file of this one, or start a new run.")
    log = read_logs(choose_files(folder), with_outdated=True).get(rank)
    events = read_events(log)[0] if log else []
    losses = [event.get("loss") for event in events if event.get("round") == arrays.get("round") and "loss" in event]
    if losses and "model.x" in arrays and arrays["model.x"].shape == (node.task.dim,):
        loss = node.task.loss(arrays["model.x"])
        if isfinite(loss) and not isclose(loss, losses[-1] or nan, rel_tol=1e-3):
            raise ResultsError("its model has another loss than this rank had in that round. Bring back its own file.")


def _list_run_identities(folder: Path) -> list[str]:
    """Return the hash that each start of a run has recorded, or an empty string for a start without one."""
    logs = read_logs(choose_files(folder), with_outdated=True).values()
    return [event.get("run", "") for log in logs for event in read_events(log)[0] if event["event"] == "start"]


def read_saved_settings(folder: Path) -> dict[str, Any]:
    """Return the settings of the run in a folder; raise ResultsError if there is none."""
    settings = read_config(folder)  # This comes first, because it tells an unreadable folder from an empty one.
    if not (folder / "config.toml").is_file():
        raise ResultsError(f"{folder}: there is no run in it. Give the folder of a run, with its config.toml.")
    if "rounds" not in settings:
        raise ResultsError(f"{folder}: its config.toml is incomplete. Start a new run.")
    return migrate_settings(settings)


def check_same_settings(folder: Path, plan: Plan) -> None:
    """Raise ResultsError unless ``plan`` has the settings of that folder's run, but for its length and evaluations."""
    config = plan.config
    old_config = _add_later_defaults(parse_config(read_saved_settings(folder)))
    if locate_run_folder(config) != folder:
        raise ResultsError(
            f"--resume {folder}: a run resumes in its own folder, not in {locate_run_folder(config)}. Leave out --out."
        )
    if config.rounds < old_config.rounds:
        raise ResultsError(
            f"--resume {folder}: that run has {old_config.rounds} rounds, and {config.rounds} were given."
        )
    key = _find_changed_setting(config, old_config)
    if key and choose_files(folder).is_of_other_release:  # Today's planner may decide what the run had left open.
        request = _add_later_defaults(plan.request or config)
        if key := _find_changed_setting(request, old_config):
            config = request
        for kind in () if key else ("algorithm", "topology"):
            if (name := getattr(config, kind)["name"]) != (old_name := getattr(old_config, kind)["name"]) != "auto":
                raise ResultsError(f"--resume {folder}: today's rules replace its {kind} {old_name!r} by {name!r}.")
    if key:
        raise ResultsError(
            f"--resume {folder}: that run has {key} = {getattr(old_config, key)!r}, not {getattr(config, key)!r}. "
            f"Leave it out, or start a new run at these models: --start-from {quote(str(folder))}."
        )


def _find_changed_setting(config: Config, old_config: Config) -> str:
    """Return a setting that differs and that a resumed run may not change, or an empty string."""
    new_settings, old_settings = (
        {**select_result_settings(version), "ranks": version.ranks, "rounds": 0, "seconds": 0, "eval_every": 0}
        for version in (config, old_config)
    )
    return next((key for key in old_settings | new_settings if new_settings.get(key) != old_settings.get(key)), "")


def _add_later_defaults(config: Config) -> Config:
    """Return a stored configuration with the defaults of the settings that its components have gained since."""
    settings = {key: value for key, value in msgspec.to_builtins(config).items() if value is not None}
    return parse_config(map_specs(settings, lambda kind, spec: describe_as_spec(kind, make_from_spec(kind, spec))))


def check_same_inputs(folder: Path, plan: Plan, files: ChosenFiles | None = None) -> None:
    """Raise ResultsError if data or graph have changed since the run began.

    All ranks began with the same data and graph, so only the first event of the folder's ``files`` is read. That
    matters because every rank of a resumed run calls this function.
    """
    from dmtl.results.earlier.digests import has_same_data

    files = files or choose_files(folder)
    stored_digest = read_first_start(folder, files).get("identity")
    if stored_digest and not has_same_data(plan, stored_digest, folder):
        advice = "Either its files have changed, or today's rules read them differently."
        raise ResultsError(
            f"--resume {folder}: data or graph are not those of that run. "
            + (advice if files.is_of_other_release else "Bring back the files it read.")
        )
