"""``dmtl watch``: shows the progress of a run, read from the files of its ranks.

Each look reads only what was appended since the last one.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from math import isnan, nan
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from dmtl._inputs.files import open_regular
from dmtl._inputs.text import visible
from dmtl.cli._columns import Column, in_lines, tables
from dmtl.experiment.config import OPEN_END
from dmtl.formats._run_files import LARGEST_EVENTS, LONGEST_LINE
from dmtl.results.files import open_run, owner, parse_event, read_config, run_size
from dmtl.results.report.formatting import console, fold_to_terminal, number
from dmtl.results.report.metrics import METRICS

if TYPE_CHECKING:
    from rich.console import Group

__all__ = ["RankState", "Watcher", "latest", "watch_run"]

MANY = 40
"""ranks above which only a selection is shown"""
FEW = 8
"""number of slowest, worst and failed ranks in the selection"""
INTERVAL = 1.0
"""seconds between two looks"""


class RankState(NamedTuple):
    """The progress of one rank."""

    rank: int
    label: str
    byzantine: bool
    round: int
    """of its last evaluation; -1 before the first"""
    loss: float
    error: float
    """the first of METRICS that it reports; NaN if there is none"""
    least_trusted: tuple[int, float] | None
    """the neighbour that it trusts least, and its trust; None if it trusts all fully"""
    rejected: int
    """absent or invalid messages in the evaluated rounds"""
    silence: float
    """seconds since its last event"""
    state: str
    """waiting, running, late, ended, stopped or failed"""


_LAST_EVENTS = {"end": "ended", "failed": "failed", "stopped": "stopped"}
_OVER = ("ended", "failed")


@dataclass(slots=True)
class _Tail:
    """A file to which events are appended, and how far it was read."""

    path: Path
    rank: int = -1
    """whose file it is; -1: all ranks of a host"""
    offset: int = 0
    rest: bytes = b""
    """the beginning of an incomplete line"""

    def look(self) -> tuple[list[bytes], bool]:
        """Return the lines that were appended, and whether a shorter file has replaced this one."""
        replaced = False
        try:
            with open_regular(self.path, LARGEST_EVENTS) as file:
                if file.seek(0, 2) < self.offset:
                    self.offset = 0
                    self.rest = b""
                    replaced = True
                file.seek(self.offset)
                new = file.read()
        except OSError:  # Network file systems fail now and then. The next look reads the same bytes.
            return [], False
        self.offset += len(new)
        *lines, self.rest = (self.rest + new).split(b"\n")
        if len(self.rest) > LONGEST_LINE:  # It holds no event, and would only grow.
            self.rest = b""
        return lines, replaced


@dataclass(slots=True)
class _Progress:
    """The events of one rank so far."""

    start: dict[str, Any] = field(default_factory=dict)
    last: dict[str, Any] = field(default_factory=dict)
    state: str = "running"
    rejected: int = 0
    changed: float = 0.0
    """time of its last event"""

    source: Path | None = None
    """the file with its last start"""

    def add(self, line: bytes, path: Path, changed: float) -> None:
        value = parse_event(line)
        if value is None:  # The line was interrupted.
            return
        event = value["event"]
        # A rank that has resumed on another host has its earlier events in another file.
        if path != self.source and (value.get("time") or changed) < (self.start.get("time") or 0):
            return
        self.changed = value.get("time") or changed
        if event == "start":
            self.start = value
            self.source = path
            self.state = "running"
        elif event == "round":
            self.last = value
            self.rejected += self.last.get("rejected") or 0
        elif event in _LAST_EVENTS:
            self.state = _LAST_EVENTS[event]


class Watcher:
    """The progress of all ranks of a run."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.config: dict[str, Any] = {}
        self._tails: dict[Path, _Tail] = {}
        self._ranks: dict[int, _Progress] = {}
        self._outdated: set[int] = set()
        self.warnings: list[str] = []

    def look(self) -> list[RankState]:
        """Return the present state of all ranks, ascending; an empty list before the first event.

        Raises ResultsError if there is no such folder.
        """
        chosen = open_run(self.folder)
        files = chosen.events
        if not self._tails.keys() <= files.keys():  # Another run has begun here.
            self._tails = {}
            self._ranks = {}
            self.config = {}
        has_new_start = False
        for path, rank in files.items():
            tail = self._tails.setdefault(path, _Tail(path, rank))
            lines, replaced = tail.look()
            if replaced:
                self._ranks.pop(rank, None)
            changed = _read_change_time(path)
            for line in lines:
                whose = owner(line) if rank < 0 else rank
                if whose >= 0:
                    self._ranks.setdefault(whose, _Progress()).add(line, path, changed)
                    has_new_start |= b'"event": "start"' in line
        if has_new_start:  # These read whole files.
            self._outdated = set(chosen.outdated_ranks)
            self.warnings = chosen.describe_other_runs()
        if not files:
            return []
        self.config = self.config or read_config(self.folder)
        furthest = max((_round(one.last) for one in self._ranks.values()), default=-1)
        return [self._state(rank, furthest) for rank in range(run_size(self.config, self._ranks))]

    def _state(self, rank: int, furthest: int) -> RankState:
        progress = self._ranks.get(rank)
        if progress is None or not progress.start or rank in self._outdated:
            return RankState(rank, f"rank {rank}", False, -1, nan, nan, None, 0, nan, "waiting")
        last = progress.last
        reached = _round(last)
        late = progress.state == "running" and furthest - reached > (
            int(self.config.get("eval_every", 1)) or furthest / 5
        )
        return RankState(
            rank=rank,
            label=visible(str(progress.start.get("label", rank))),
            byzantine=bool(progress.start.get("byzantine")),
            round=reached,
            loss=_float(last.get("loss")),
            error=_float(next((last[name] for name in METRICS if name in last), None)),
            least_trusted=_find_least_trusted(progress.start.get("sources", []), last.get("trust") or [], reached),
            rejected=progress.rejected,
            silence=max(0.0, time.time() - progress.changed),
            state="late" if late else progress.state,
        )


def latest(folder: str | Path) -> list[RankState]:
    """Return the present state of all ranks of a run; an empty list before the first event."""
    return Watcher(Path(folder)).look()


def watch_run(folder: str, once: bool) -> None:
    """Show a table every second until all ranks have ended or failed, or until Ctrl-C; or show it ``once``.

    If standard output is no terminal, the table is printed at the end only.
    """
    output = console()
    watcher = Watcher(Path(folder))
    if once or not output.is_terminal:
        if not once:
            _follow(watcher, lambda _: None)
        output.print(_render(watcher, watcher.look(), output.width))
        return
    from rich.live import Live

    with Live(console=output, auto_refresh=False) as live:
        _follow(watcher, lambda states: live.update(_render(watcher, states, output.width), refresh=True))


def _follow(watcher: Watcher, show: Callable[[list[RankState]], None]) -> None:
    """Look and show until all ranks are over."""
    try:
        while True:
            states = watcher.look()
            show(states)
            if states and all(state.state in _OVER for state in states):
                return
            time.sleep(INTERVAL)
    except KeyboardInterrupt:
        return


def _read_change_time(path: Path) -> float:
    """Return when a file was written last; now, if nobody knows."""
    try:
        return path.stat().st_mtime
    except OSError:
        return time.time()


def _round(evaluation: Mapping[str, Any]) -> int:
    return int(evaluation.get("round", -1) or 0)


def _float(value: Any) -> float:
    return float(value) if isinstance(value, int | float) else nan


def _find_least_trusted(
    sources: Sequence[int], trust: Sequence[float | None], reached: int
) -> tuple[int, float] | None:
    """Return the neighbour with the least trust; None before the first round and if all are trusted fully."""
    if reached <= 0 or len(trust) != len(sources):
        return None
    known = [(float(value), source) for source, value in zip(sources, trust, strict=True) if value is not None]
    value, source = min(known, default=(1.0, -1))
    return (source, value) if value < 1 else None


def _select_ranks(states: Sequence[RankState]) -> list[RankState]:
    """Return all ranks; of many, the slowest, the honest ones with the highest error, and failed ones."""
    if len(states) <= MANY:
        return list(states)
    running = sorted((one for one in states if one.state not in _OVER), key=lambda one: one.round)
    worst = sorted((one for one in states if not one.byzantine and not isnan(one.error)), key=lambda one: -one.error)
    failed = [one for one in states if one.state == "failed"]
    return sorted({*running[:FEW], *worst[:FEW], *failed[:FEW]}, key=lambda one: one.rank)


def _caption(watcher: Watcher, states: Sequence[RankState], shown: int) -> str:
    count = Counter(state.state for state in states)
    counts = ", ".join(f"{count[name]} {name}" for name in sorted(count))
    errors = [state.error for state in states if not state.byzantine and not isnan(state.error)]
    mean = f"; mean error of honest ranks {number(sum(errors) / len(errors))}" if errors else ""
    selection = "" if shown == len(states) else f"; shown are {shown}: slowest, highest errors, failed"
    return f"{watcher.folder}: {len(states)} ranks, {counts}{mean}{selection}"


def _render(watcher: Watcher, states: Sequence[RankState], most: int) -> Group | str:
    from rich.console import Group

    if not states:
        return f"{watcher.folder}: no rank has written an event yet"
    selected = _select_ranks(states)
    byzantine = {state.rank for state in states if state.byzantine}
    cells = zip(*(_cells(watcher, one, byzantine) for one in selected), strict=True)
    heads = ("task", "rank", "state", "round", "loss", "error", "least trusted", "rejected", "silent")
    columns = [Column(head, list(column), head in ("task", "state")) for head, column in zip(heads, cells, strict=True)]
    colours = {"failed": "red", "late": "yellow", "ended": "green"}
    styles = [colours.get(one.state, "") for one in selected]
    captions = [_caption(watcher, states, len(selected)), *watcher.warnings]
    return Group(*tables(columns, most, 1, styles), *(fold_to_terminal(caption, "  ") for caption in captions))


def _cells(watcher: Watcher, one: RankState, byzantine: set[int]) -> list[str]:
    least = ""
    rounds = watcher.config.get("rounds", "?")
    if one.least_trusted:
        rank, trust = one.least_trusted
        least = f"{rank}{' Byzantine' if rank in byzantine else ''}: {trust:.2f}"
    return [
        in_lines(one.label + (" (Byzantine)" if one.byzantine else "")),
        str(one.rank),
        one.state,
        str(max(one.round, 0)) + (f"/{rounds}" if rounds != OPEN_END else ""),
        *("" if isnan(value) else number(value) for value in (one.loss, one.error)),
        least,
        str(one.rejected or ""),
        f"{one.silence:.0f} s" if one.state in ("running", "late") else "",
    ]
