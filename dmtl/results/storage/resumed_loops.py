"""Joins the logs of a user's training loop that was resumed, so that they read as one run.

A loop that resumes after N exchanges logs into the subfolder ``from-N`` of its run folder (``from-N-2`` and so on for
further attempts), and counts rounds, bytes and seconds from 0 again. A loop may go back to an earlier checkpoint, so N
does not order the subfolders. Their starts are numbered across all of them instead.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from dmtl.formats._run_files import compute_start_key
from dmtl.formats.host_files import find_last_run_number
from dmtl.formats.migration import has_numbered_loops
from dmtl.inputs.files import read_text
from dmtl.results.storage.files import Log, read_events, read_rank_logs

_END_FILE = "finished-rank-{:04d}"
_SUBFOLDER = re.compile(r"from-(\d{1,15})(?:-\d+)?")


def find_last_loop_start(log_folder: Path) -> int:
    """Return the number of the last start in the other subfolders of a resumed loop, or 0 for any other folder."""
    siblings = log_folder.parent.glob("from-*") if _SUBFOLDER.fullmatch(log_folder.name) else ()
    return max((find_last_run_number(path) for path in siblings if path != log_folder and path.is_dir()), default=0)


def mark_finished(run_folder: str, log_folder: str, rank: int) -> None:
    """Record the end of a resumed loop that had nothing left to exchange, and so has no log of its own."""
    root = Path(run_folder).expanduser()
    folder = Path(log_folder).expanduser()
    if run_folder and folder.parent == root and (root / "config.toml").exists():
        with suppress(OSError):  # The training is complete even without this marker.
            folder.mkdir(exist_ok=True)
            (folder / _END_FILE.format(rank)).write_text(str(find_last_loop_start(folder)), "utf-8")


def append_continuations(folder: Path, logs: Mapping[int, Log]) -> dict[int, Log]:
    """Return the log of each rank in a run folder, continued by those of all later starts of its loop."""
    continuations = []
    for path in folder.glob("from-*"):
        if (match := _SUBFOLDER.fullmatch(path.name)) and path.is_dir():
            continuations.append((path, int(match[1]), read_rank_logs(path)))
    if not continuations:
        return dict(logs)
    joined_logs = {}
    for rank, log in logs.items():
        starts = []
        for path, first_round, later_logs in continuations:
            events = read_events(later_logs[rank])[0] if rank in later_logs else _read_end_marker(path, rank)
            if events:
                position = _get_start_number(events[0]) if rank in later_logs else _read_end_position(path, rank)
                starts.append(((position, _get_number(events[0], "time")), first_round, events))
        events = read_events(log)[0]
        for _, first_round, later_events in sorted(starts, key=lambda start: start[:2]):
            events = _join_events(events, later_events, first_round)
        joined_logs[rank] = Log(log.source, [json.dumps(event).encode() for event in events])
    return joined_logs


def _get_start_number(start: Mapping[str, Any]) -> int:
    """Return the number of a 'start' event among those of all subfolders, or 0 if only its time tells its order."""
    return compute_start_key(start)[0] if has_numbered_loops(_get_number(start, "format")) else 0


def _read_end_position(folder: Path, rank: int) -> float:
    """Return a number between those of the starts before and after ``mark_finished``, or 0 if its file has none."""
    try:
        return int(read_text(folder / _END_FILE.format(rank), 20)) + 0.5
    except (OSError, ValueError):
        return 0


def _read_end_marker(folder: Path, rank: int) -> list[dict[str, Any]]:
    """Return a list with an 'end' event if ``mark_finished`` has marked this rank, or else an empty list."""
    path = folder / _END_FILE.format(rank)
    return [{"event": "end", "time": path.stat().st_mtime}] if path.is_file() else []


def _join_events(
    earlier_events: list[dict[str, Any]], later_events: list[dict[str, Any]], first_round: int
) -> list[dict[str, Any]]:
    """Return the earlier starts and evaluations up to ``first_round``, followed by the later events.

    The later events lose their 'start' event and their evaluation of round 0, and their rounds, bytes and seconds are
    counted on from the earlier ones.
    """
    events = [event for event in earlier_events if event["event"] == "start"]
    evaluations = [event for event in earlier_events if event["event"] == "round" and event["round"] <= first_round]
    events += evaluations
    last_evaluation = evaluations[-1] if evaluations else {}
    offsets = {
        "round": first_round,
        "bytes": _get_number(last_evaluation, "bytes"),
        "seconds": _get_number(last_evaluation, "seconds"),
    }
    for event in later_events:
        if event["event"] != "start" and not (event["event"] == "round" and event["round"] == 0):
            events.append(event | {key: _get_number(event, key) + offset for key, offset in offsets.items()})
    return events


def _get_number(event: Mapping[str, Any], key: str) -> float:
    """Return the number that an event has under ``key``, or 0 if it has none."""
    value = event.get(key)
    return value if isinstance(value, int | float) else 0
