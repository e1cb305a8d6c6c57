"""The only reader of the files in a run folder, for report, watch and resume. ``choose_files`` selects the files.

An event is a line of JSON in a rank's log. A rank logs a 'start' event whenever the run begins or resumes, and an
evaluation, which is a 'round' event, for some rounds. The ranks of a host may share one file of events.

Somebody else may have made the folder, and a crash may have damaged it. So every file is checked before it is used: it
is a regular file of bounded size; its values have the expected types; an array takes no more memory than its file has
bytes; and no number of ranks is much larger than the number of files. Anything that fails a check is left out, and the
caller reports it as missing or incomplete.
"""

from __future__ import annotations

import json
import math
import re
import tomllib
import zipfile
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from io import BytesIO
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeVar

import msgspec
import numpy as np
from numpy.lib import format as npy

from dmtl.core.errors import ResultsError
from dmtl.formats._archives import MAX_ARCHIVE_BYTES, Place
from dmtl.formats._reading import decode_event, read_event_lines, skip_if_absent
from dmtl.formats._run_files import ChosenFiles, choose_files, compute_start_key
from dmtl.formats.events import upgrade_event
from dmtl.formats.migration import complete_settings
from dmtl.formats.numbers import refuse_newer_format
from dmtl.inputs.files import read_text
from dmtl.inputs.text import select_node_names
from dmtl.planner.choices.rank_order import can_name_nodes

MAX_MISSING_RANKS = 10_000
"""A stored number of ranks is ignored if it implies more ranks without a file than this."""
MAX_CONFIG_BYTES = 2**20
MAX_CONFIG_DEPTH = 8
"""The largest depth to which tables and lists may be nested in a configuration."""
_ZIP_END_BYTES = 22
"""The size of the last record of a zip archive, which has the number of its members."""

_RANK_PREFIX = re.compile(rb'{"rank": (\d{1,9}), "event": ')
"""The beginning of each line in a host's event file, which names the rank even if the rest is damaged."""

T = TypeVar("T")
D = TypeVar("D")
Count = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
Numbers = list[float | None]


class Heading(msgspec.Struct):
    """The fields by which readers select events. The name is empty for a damaged line."""

    event: str
    round: int | None = None


class Event(msgspec.Struct):
    """The expected types of an event's fields. Any further values of an evaluation are numbers."""

    event: str
    rank: Count | None = None
    label: str = ""
    byzantine: bool = False
    sources: list[Count] = []
    targets: list[Count] = []
    message: tuple[Count, Count] | None = None
    identity: str = ""
    run: str = ""
    versions: dict[str, str | None] = {}
    job: dict[str, str | None] = {}
    threads: dict[str, str | None] = {}
    round: Count | None = None
    resumed: Count | None = None
    trust: Numbers | None = None
    distance: Numbers | None = None
    age: Numbers | None = None
    status: list[str] | None = None
    rejected: Count | None = None
    seconds: float | None = None
    time: float | None = None
    loss: float | None = None


class NamedSpec(msgspec.Struct):
    """The stored spec of a component, of which only the name is checked."""

    name: str


class Group(msgspec.Struct):
    """The stored settings of a group of Byzantine ranks."""

    ranks: list[Count] = []
    attack: NamedSpec | None = None
    poison: NamedSpec | None = None


class _Planning(msgspec.Struct, frozen=True):
    stated_defaults: tuple[str, ...] = ()


class Settings(msgspec.Struct):
    """The expected types of the settings that reports show."""

    format: Annotated[int, msgspec.Meta(ge=1)] = 1
    name: str = ""
    ranks: Count = 0
    rounds: Count = 0
    eval_every: Count = 0
    algorithm: NamedSpec | None = None
    features: NamedSpec | None = None
    topology: NamedSpec | None = None
    task: NamedSpec | None = None
    screen: list[NamedSpec] = []
    byzantine: list[Group] = []
    planning: _Planning = _Planning()


def read_config(folder: Path) -> dict[str, Any]:
    """Return the contents of config.toml, or an empty dictionary if it is missing, incomplete or invalid.

    Raises NewerFormatError for a run of a later release, and UnreadableError.
    """
    config: dict[str, Any] = {}
    with suppress(ValueError, RecursionError), skip_if_absent(folder / "config.toml"):
        config = tomllib.loads(read_text(folder / "config.toml", MAX_CONFIG_BYTES))
    refuse_newer_format(config.get("format"), folder)
    try:
        msgspec.convert(config, Settings)
    except (ValueError, RecursionError, msgspec.ValidationError):
        return {}
    return config if _is_within_depth(config, MAX_CONFIG_DEPTH) else {}


def read_settings(folder: Path) -> dict[str, Any]:
    """Return ``read_config(folder)`` with defaults for the settings that its format lacked, so runs can be compared."""
    config = read_config(folder)
    return config and complete_settings(config)


def _is_within_depth(value: Any, depth: int) -> bool:
    """Return whether tables and lists are nested at most ``depth`` levels deep in ``value``."""
    if not isinstance(value, dict | list):
        return True
    parts = value.values() if isinstance(value, dict) else value
    return not parts or (depth > 0 and all(_is_within_depth(part, depth - 1) for part in parts))


class Log(NamedTuple):
    """The unparsed event lines of one rank."""

    source: Path
    """The file that has the first of the lines."""
    lines: list[bytes]


def open_run(folder: Path) -> ChosenFiles:
    """Return the files of the run in a folder; raise ResultsError if there is no such folder."""
    if not folder.is_dir():
        raise ResultsError(
            f"{folder} is not a run folder. Give the folder that 'dmtl run' named, such as runs/NAME-HASH."
        )
    return choose_files(folder)


def read_rank_logs(folder: Path) -> dict[int, Log]:
    """Return the log of each rank that took part in the run's latest start, in ascending order of rank.

    Raises ResultsError if there is no such folder.
    """
    return read_logs(open_run(folder))


def read_logs(files: ChosenFiles, with_outdated: bool = False) -> dict[int, Log]:
    """Return each rank's log, in ascending order of rank. Its lines are in the order of the rank's starts.

    Ranks that have only lines from before the run last resumed are left out unless ``with_outdated`` is true.
    """
    logs = dict[int, Log]()
    for path, file_rank in files.events.items():
        if file_rank >= 0:
            logs[file_rank] = Log(path, [])
        for line in read_event_lines(path):
            rank = parse_line_rank(line) if file_rank < 0 else file_rank
            if rank not in logs:
                logs[rank] = Log(path, [])
            logs[rank].lines.append(line)
    outdated_ranks = () if with_outdated else set(files.outdated_ranks)
    return {
        rank: Log(log.source, _sort_by_start(log.lines))
        for rank, log in sorted(logs.items())
        if 0 <= rank < len(logs) + MAX_MISSING_RANKS and rank not in outdated_ranks
    }


def _sort_by_start(lines: list[bytes]) -> list[bytes]:
    """Return a rank's lines in the order in which it wrote them. It may have gone back and forth between hosts."""
    indices = [index for index, line in enumerate(lines) if parse_heading(line).event == "start"]
    if len(indices) < 2:
        return lines
    keys = {index: compute_start_key(start) for index in indices if (start := parse_event(lines[index]))}
    spans = sorted(pairwise([*keys, len(lines)]), key=lambda span: keys[span[0]])
    return lines[: min(keys, default=len(lines))] + [line for first, end in spans for line in lines[first:end]]


def read_first_start(folder: Path, files: ChosenFiles | None = None) -> dict[str, Any]:
    """Return a 'start' event of the earliest start in a folder's ``files``, or else an empty dictionary."""
    events = (parse_event(line) for path in (files or open_run(folder)).events for line in read_event_lines(path))
    return next((event for event in events if event and event["event"] == "start"), {})


def has_recorded_weakness(folder: Path) -> bool:
    """Return whether a 'start' event at the top of a file says that an attacker can act, and is not bounded."""
    for path in open_run(folder).events:
        for event in filter(None, map(parse_event, read_event_lines(path))):
            if event["event"] == "round":
                break
            if event.get("weakness") and not event.get("powerless"):
                return True
    return False


def parse_line_rank(line: bytes) -> int:
    """Return the rank that wrote a line of a host's file, or -1 if the line is truncated."""
    match = _RANK_PREFIX.match(line)
    return int(match[1]) if match else -1


def count_run_ranks(config: Mapping[str, Any], ranks_with_files: Collection[int]) -> int:
    """Return the stored number of ranks if it is plausible, but at least 1 plus the highest rank that has files."""
    stored_count = int(config.get("ranks", 0))
    return max(
        stored_count if stored_count <= len(ranks_with_files) + MAX_MISSING_RANKS else 0,
        1 + max(ranks_with_files, default=-1),
    )


def read_events(log: Log) -> tuple[list[dict[str, Any]], int]:
    """Return the events of a rank, and the number of lines that hold no event.

    A rank that resumes reads no earlier event, and counts the seconds from its new start. This function adds the
    seconds of the earlier starts, and leaves out the evaluations that a later start has repeated.
    """
    parsed_lines = [parse_event(line) for line in log.lines]
    events = [event for event in parsed_lines if event is not None]
    starts = [index for index, event in enumerate(events) if event["event"] == "start"]
    segments = [events[first:end] for first, end in pairwise([0, *starts, len(events)]) if first < end]
    all_events = list[dict[str, Any]]()
    for segment in segments:
        earlier_seconds = _find_seconds_before(segment[0], all_events)
        if rounds := {event["round"] for event in segment if event["event"] == "round"}:
            all_events = [
                _undo_personalising(event)
                for event in all_events
                if event["event"] != "round" or event["round"] not in rounds
            ]
        all_events += [
            {**event, "seconds": event["seconds"] + earlier_seconds} if event.get("seconds") else event
            for event in segment
        ]
    return all_events, len(parsed_lines) - len(events)


def _undo_personalising(event: dict[str, Any]) -> dict[str, Any]:
    """Return an event with the test metrics of the method's own model, from which an extended run has gone on."""
    metrics = {key.removeprefix("method_"): value for key, value in event.items() if key.startswith("method_test_")}
    return {key: value for key, value in event.items() if not key.startswith("method_test_")} | metrics


def _find_seconds_before(start: Mapping[str, Any], events: Sequence[Mapping[str, Any]]) -> float:
    """Return the seconds of the last evaluation up to the round from which the event ``start`` resumes.

    The result is 0 for a new run, and for an earlier release whose events have the total seconds already.
    """
    if start.get("resumed") is None or start.get("seconds") is None:  # Otherwise each event has the total already.
        return 0.0
    evaluations = [event for event in events if event["event"] == "round" and event["round"] <= start["resumed"]]
    return float(evaluations[-1].get("seconds") or 0.0) if evaluations else 0.0


def convert_or_default(value: object, kind: type[T], default: D) -> T | D:
    """Return a stored value as ``kind``, or ``default`` if it is malformed."""
    try:
        return msgspec.convert(value, kind)
    except msgspec.ValidationError:
        return default


def parse_heading(line: bytes) -> Heading:
    """Return the name and the round of the event in a line, much faster than ``parse_event``."""
    return decode_event(line, Heading) or Heading("")


def parse_event(line: bytes) -> dict[str, Any] | None:
    """Return the event in a line, with the keys of this version, or None if the line holds no valid event."""
    try:
        event = upgrade_event(_convert_huge_integers(decode_event(line, dict) or {}))
        typed_event = msgspec.convert(event, Event)
    except (ValueError, OverflowError, RecursionError, msgspec.ValidationError):
        return None
    return event if typed_event.event != "round" or typed_event.round is not None else None


def _convert_huge_integers(value: Any) -> Any:
    """Return a value with floats for the integers that may need more than 64 bits, so that no later sum overflows."""
    if isinstance(value, dict):
        return {key: _convert_huge_integers(part) for key, part in value.items()}
    if isinstance(value, list):
        return [*map(_convert_huge_integers, value)]
    return float(value) if isinstance(value, int) and abs(value) >= 10**18 else value


def read_arrays(
    location: Place | None, names: Collection[str] | None = None, max_bytes: int = MAX_ARCHIVE_BYTES
) -> dict[str, Any]:
    """Return the arrays of an npz file, or only those with the given ``names``.

    The result is empty if the file is missing, incomplete or damaged. A file of more than ``max_bytes`` bytes counts as
    damaged. So does a file with compressed arrays, because dmtl writes none, and they may take a thousand times the
    memory. Raises UnreadableError if the system fails to read the file, or lacks the memory for it.
    """
    if location is not None:
        with skip_if_absent(location.path):
            return _parse_arrays(location.read(max_bytes), names)
    return {}


def _parse_arrays(content: bytes, names: Collection[str] | None) -> dict[str, Any]:
    """Return the arrays in the content of an npz file, as ``read_arrays`` describes."""
    try:
        with zipfile.ZipFile(BytesIO(content)) as archive:
            members = archive.infolist()
            # A damaged directory may list too few members, and checksums cover only those that are listed.
            if len(members) != int.from_bytes(content[-_ZIP_END_BYTES:][10:12], "little"):
                return {}
            if any(member.compress_type != zipfile.ZIP_STORED for member in members):
                return {}
            if sum(member.file_size for member in members) > len(content) or archive.testzip():
                return {}
            members_by_key = {str(member.filename).removesuffix(".npy"): member for member in members}
            if len(members_by_key) < len(members):  # A damaged name may be that of another array.
                return {}
            return {
                key: _parse_array(archive.read(members_by_key[key]))
                for key in members_by_key
                if names is None or key in names
            }
    except MemoryError:
        raise
    except Exception:  # A damaged archive raises many kinds of errors.
        return {}


def _parse_array(content: bytes) -> Any:
    """Return the array in the content of an npy file; raise an error if the content is shorter than its header says."""
    file = BytesIO(content)
    read_header = npy.read_array_header_1_0 if npy.read_magic(file) == (1, 0) else npy.read_array_header_2_0
    shape, is_fortran_order, dtype = read_header(file)
    if dtype.hasobject:
        raise ValueError("objects are not loaded")
    count = math.prod(shape)
    values = np.frombuffer(content, dtype, count, file.tell()) if count else np.empty(0, dtype)
    return values.reshape(shape, order="F" if is_fortran_order else "C").copy(order="K")


def read_node_names(folder: Path, config: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the name of each rank's node, or nothing if these names are the ranks or the stored graph is damaged."""
    with suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError, OSError):
        if can_name_nodes(config["topology"]):
            labels = {
                node["id"]: node.get("label", node["id"])
                for node in json.loads(read_text(folder / "graph.json"))["nodes"]
            }
            return select_node_names([labels[rank] for rank in range(config["ranks"])])
    return ()
