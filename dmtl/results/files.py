"""The only reader of the files in a run folder, for report, watch and resume. ``choose_files`` says which they are.

Somebody else may have made the folder, and a crash may have damaged it. So every file is checked before it is believed:
it is a regular file of bounded size; its values have the types that are expected; an array takes no more memory than
its file has bytes; and no number of ranks is much larger than that of the files. What fails is left out, and the caller
reports it as missing or incomplete.
"""

from __future__ import annotations

import json
import math
import re
import tomllib
import zipfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from io import BytesIO
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import msgspec
import numpy as np
from numpy.lib import format as npy

from dmtl._inputs.files import open_regular, read_text
from dmtl.core.errors import ResultsError
from dmtl.formats._run_files import LARGEST_EVENTS, LONGEST_LINE, ChosenFiles, choose_files
from dmtl.formats.events import upgraded_event
from dmtl.formats.host_files import LARGEST, Place
from dmtl.formats.numbers import refuse_newer
from dmtl.formats.settings import completed, format_of, numbered

__all__ = [
    "Log",
    "first_start",
    "list_ranks",
    "open_run",
    "owner",
    "parse_event",
    "read_arrays",
    "read_config",
    "read_events",
    "read_logs",
    "read_settings",
    "run_size",
]

MISSING = 10_000
"""ranks without a file beyond which a number of ranks is not believed"""
LARGEST_CONFIG = 2**20
DEEPEST = 8
"""tables and lists inside each other in a configuration"""
_ZIP_END = 22
"""Bytes of the last record of a zip archive, which has the number of its members."""

_OWNER = re.compile(rb'{"rank": (\d{1,9}), "event": ')
"""how each line of a host's file begins"""
_KINDS_OF_BYTES = re.sub(rb"\d", b"0", re.sub(rb"[^\d.]", b" ", bytes(range(256))))
"""Turns digits into 0, keeps the point, and blanks all else."""
_HUGE_INTEGER = b" " + b"0" * 19

Count = Annotated[int, msgspec.Meta(ge=0, lt=2**53)]
Numbers = list[float | None]


class Event(msgspec.Struct):
    """The types of what an event may have; further values of an evaluation are numbers."""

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
    """A spec; its settings may be anything."""

    name: str


class Group(msgspec.Struct):
    """Byzantine ranks."""

    ranks: list[Count] = []
    attack: NamedSpec | None = None
    poison: NamedSpec | None = None


class Settings(msgspec.Struct):
    """The types of the settings that are shown."""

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


def read_config(folder: Path) -> dict[str, Any]:
    """Return the contents of config.toml; empty if it is missing, incomplete or no configuration.

    Raises NewerFormatError for a run of a later release.
    """
    try:
        config = tomllib.loads(read_text(folder / "config.toml", LARGEST_CONFIG))
    except (OSError, ValueError, RecursionError):
        return {}
    refuse_newer(config.get("format"), folder)
    try:
        msgspec.convert(config, Settings)
    except (ValueError, RecursionError, msgspec.ValidationError):
        return {}
    return config if _is_flat(config, DEEPEST) else {}


def read_settings(folder: Path) -> dict[str, Any]:
    """Return what ``read_config`` does, with the settings that its format did not have: to compare runs."""
    config = read_config(folder)
    return config and completed(numbered(config), format_of(config))


def _is_flat(value: Any, depth: int) -> bool:
    """Return whether at most ``depth`` tables and lists are inside each other."""
    if not isinstance(value, dict | list):
        return True
    parts = value.values() if isinstance(value, dict) else value
    return not parts or (depth > 0 and all(_is_flat(part, depth - 1) for part in parts))


class Log(NamedTuple):
    """The lines of one rank."""

    source: Path
    """file with the first of them"""
    lines: list[bytes]


def open_run(folder: Path) -> ChosenFiles:
    """Return the files of the run in a folder; raise ResultsError if there is no such folder."""
    if not folder.is_dir():
        raise ResultsError(
            f"{folder} is not a run folder. Give the folder that 'dmtl run' named, such as runs/NAME-HASH."
        )
    return choose_files(folder)


def list_ranks(folder: Path) -> dict[int, Log]:
    """Return the lines of each rank of the run's latest start, ascending; raise ResultsError without such a folder."""
    return read_logs(open_run(folder))


def read_logs(files: ChosenFiles, with_outdated: bool = False) -> dict[int, Log]:
    """Return the lines of each rank, ascending. Outdated ranks have only lines from before the run last resumed."""
    logs = dict[int, Log]()
    for path, whose in files.events.items():
        if whose >= 0:
            logs[whose] = Log(path, [])
        for line in _lines(path):
            rank = owner(line) if whose < 0 else whose
            if rank not in logs:
                logs[rank] = Log(path, [])
            logs[rank].lines.append(line)
    outdated = () if with_outdated else set(files.outdated_ranks)
    return {rank: log for rank, log in sorted(logs.items()) if 0 <= rank < len(logs) + MISSING and rank not in outdated}


def first_start(folder: Path) -> dict[str, Any]:
    """Return the first event with which a rank has started, and read no further; empty if there is none."""
    events = (parse_event(line) for path in open_run(folder).events for line in _lines(path))
    return next((event for event in events if event and event["event"] == "start"), {})


def owner(line: bytes) -> int:
    """Return the rank of a line in a host's file; -1 for one that was cut off."""
    match = _OWNER.match(line)
    return int(match[1]) if match else -1


def run_size(config: Mapping[str, Any], files: Collection[int]) -> int:
    """Return the number of ranks, from the configuration and the ranks that have files."""
    claimed = int(config.get("ranks", 0))
    return max(claimed if claimed <= len(files) + MISSING else 0, 1 + max(files, default=-1))


def read_events(log: Log) -> tuple[list[dict[str, Any]], int]:
    """Return the events of a rank, in the order of its starts, and the number of lines that hold none.

    A rank that resumes reads no earlier event and counts the seconds from its new start. Those before are added here.
    """
    parsed = [parse_event(line) for line in log.lines]
    events = [event for event in parsed if event is not None]
    # A rank may have gone on upon another host, whose file may come first.
    starts = [number for number, event in enumerate(events) if event["event"] == "start"]
    parts = [events[first:end] for first, end in pairwise([0, *starts, len(events)])]
    ordered = sorted(parts, key=lambda part: float(part[0].get("time") or 0) if part else 0)
    whole = list[dict[str, Any]]()
    for part in ordered:
        before = _seconds_before(part[0], whole) if part else 0.0
        whole += [{**event, "seconds": event["seconds"] + before} if event.get("seconds") else event for event in part]
    return whole, len(parsed) - len(events)


def _seconds_before(start: Mapping[str, Any], events: Sequence[Mapping[str, Any]]) -> float:
    """Return the seconds that a rank had run for before a start, at the last evaluation up to the resumed round."""
    if start.get("resumed") is None or start.get("seconds") is None:  # A log without them has the total in each event.
        return 0.0
    known = [event for event in events if event["event"] == "round" and event["round"] <= start["resumed"]]
    return float(known[-1].get("seconds") or 0.0) if known else 0.0


def _lines(path: Path) -> Iterator[bytes]:
    """Yield the lines of a file that are not empty; one that is too long in parts, which hold no event."""
    try:
        with open_regular(path, LARGEST_EVENTS) as file:
            while line := file.readline(LONGEST_LINE):
                if line != b"\n":
                    yield line
    except OSError:
        return


def parse_event(line: bytes) -> dict[str, Any] | None:
    """Return the event in a line, with the keys of this version; None if there is none."""
    try:
        parsed = _parse_json(line)
        if not isinstance(parsed, dict):
            return None
        event = upgraded_event(parsed)
        known = msgspec.convert(event, Event)
    except (ValueError, RecursionError, msgspec.ValidationError):
        return None
    return event if known.event != "round" or known.round is not None else None


def _parse_json(line: bytes) -> Any:
    """Parse a line. The slower parser takes those with huge whole numbers, NaN or invalid characters."""
    if _HUGE_INTEGER not in line.translate(_KINDS_OF_BYTES):
        with suppress(ValueError, msgspec.DecodeError):
            return msgspec.json.decode(line)
    return json.loads(line.decode("utf-8", "replace"), parse_int=_parse_integer)


def _parse_integer(digits: str) -> int | float:
    """Return a whole number; one of more than 64 bits as a float, which no later sum can overflow."""
    return int(digits) if len(digits) < 19 else float(digits)


def read_arrays(location: Place | None, names: Collection[str] | None = None, most: int = LARGEST) -> dict[str, Any]:
    """Return the arrays of an npz file, or those with ``names``; none if it is missing, incomplete or damaged.

    One of more than ``most`` bytes counts as damaged, and so does one with compressed arrays: dmtl writes none, and
    they may take a thousand times the memory.
    """
    try:
        if location is None:
            return {}
        content = location.read(most)
        with zipfile.ZipFile(BytesIO(content)) as archive:
            members = archive.infolist()
            # A damaged directory may list too few members, and checksums cover only those that are listed.
            if len(members) != int.from_bytes(content[-_ZIP_END:][10:12], "little"):
                return {}
            if any(member.compress_type != zipfile.ZIP_STORED for member in members):
                return {}
            if sum(member.file_size for member in members) > len(content) or archive.testzip():
                return {}
            keys = {str(member.filename).removesuffix(".npy"): member for member in members}
            if len(keys) < len(members):  # A damaged name may be that of another array.
                return {}
            return {key: _parse_array(archive.read(keys[key])) for key in keys if names is None or key in names}
    except Exception:  # A damaged archive raises many kinds of errors.
        return {}


def _parse_array(content: bytes) -> Any:
    """Return the array in the content of an npy file; raise an error if it is shorter than it says."""
    file = BytesIO(content)
    read_header = npy.read_array_header_1_0 if npy.read_magic(file) == (1, 0) else npy.read_array_header_2_0
    shape, by_columns, dtype = read_header(file)
    if dtype.hasobject:
        raise ValueError("objects are not loaded")
    count = math.prod(shape)
    flat = np.frombuffer(content, dtype, count, file.tell()) if count else np.empty(0, dtype)
    return flat.reshape(shape, order="F" if by_columns else "C").copy(order="K")
