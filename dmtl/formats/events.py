"""The conversion of stored events, which are the lines of a run's JSON logs, to the current file format."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dmtl.formats.numbers import refuse_newer_format

_FORMER_NAMES = {"verdicts": "status", "refused": "rejected"}
"""The current name of each key that evaluations had in format 1."""


def upgrade_event(stored_event: Mapping[str, Any]) -> dict[str, Any]:
    """Return an event with the current keys. Raise NewerFormatError for the start event of a newer format."""
    if stored_event.get("event") == "start":
        refuse_newer_format(stored_event.get("format"), "a file of events")
    event = {key: value for key, value in stored_event.items() if key not in _FORMER_NAMES}
    event = {
        current_key: stored_event[former_key]
        for former_key, current_key in _FORMER_NAMES.items()
        if former_key in stored_event
    } | event
    if "status" not in stored_event and isinstance(event.get("status"), list):
        event["status"] = [str(status).replace("garbage", "invalid") for status in event["status"]]
    if event.get("event") in ("lost", "returned") and "neighbour" not in event:
        event["neighbour"] = event.pop("rank", None)
    return event
