"""Keys that JSON output had in an earlier release. They are written beside their successors, without a warning."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

__all__ = ["add_former_check_keys", "add_former_doctor_key", "add_former_report_keys", "make_former_round_keys"]

_RUN = {
    "liars": "byzantine",
    "alone": "baseline",
    "gained": "improved",
    "lost": "worsened",
    "consensus": "consensus_error",
    "trust_liars": "trust_byzantine",
    "refused": "rejected",
}
"""The present key for each former key of a run. The tables below have the same form."""
_ONLINE = {"regret_own": "regret_local", "lack": "no_regret"}
_GRID = {"alone": "baseline", "price": "cost_without_attack"}
_SCREEN = {"liars": "byzantine_ranks", "holds": "bounded", "holds_wherever_they_sit": "capacity"}
_NEIGHBOURS = {"liars": "byzantine", "holds": "bounded"}
_MEMORY = {"own_data": "local_data", "together": "total"}
_ESTIMATE = "(estimate, without Python and its libraries)"


def make_former_round_keys(event: Mapping[str, Any]) -> dict[str, Any]:
    """Return the statuses of messages and the rejections of an evaluation event, under their former keys."""
    return {"verdicts": [_to_former_status(status) for status in event["status"]], "refused": event["rejected"]}


def add_former_report_keys(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document of ``dmtl report --json`` with its former keys added."""
    runs = [
        {
            **_add_former_keys(run, _RUN),
            "online": _add_former_keys(run["online"], _ONLINE),
            "verdicts": _to_former_status_counts(run["message_status"]),
        }
        for run in document["runs"]
    ]
    return {**document, "runs": runs, "grid": _add_former_keys(document["grid"], _GRID)}


def add_former_check_keys(document: dict[str, Any]) -> dict[str, Any]:
    """Return the document of ``dmtl check --json`` with its former keys added."""
    screen = _add_former_keys(document["screen and Byzantine ranks"], _SCREEN)
    if "byzantine_neighbours" in screen:
        screen["liars_among_neighbours"] = [
            _add_former_keys(rank, _NEIGHBOURS) for rank in screen["byzantine_neighbours"]
        ]
    screens = document["agreement, screen by screen"]
    if screens:
        unproven_screens = screens["not_proven"]
        screens = {
            **screens,
            "nothing_proven": [name for name in unproven_screens if screens[name]["bounded"]],
            "and_no_bound": [name for name in unproven_screens if not screens[name]["bounded"]],
        }
    return {
        **document,
        "agreement, screen by screen": screens,
        "traffic": _add_former_keys(document["traffic"], {"per_edge_and_round": "per_link_and_round"}),
        "screen against liars": screen,
        f"memory of a rank {_ESTIMATE}": _add_former_keys(document[f"memory per rank {_ESTIMATE}"], _MEMORY),
    }


def add_former_doctor_key(check: dict[str, Any]) -> dict[str, Any]:
    """Return one check of ``dmtl doctor --json`` with its former key."""
    return {**check, "cure": check["advice"]}


def _add_former_keys(table: Any, successors: Mapping[str, str]) -> Any:
    """Return a copy of ``table`` in which each renamed entry also has its former key. None is returned unchanged."""
    return table and {**table, **{former_key: table[key] for former_key, key in successors.items() if key in table}}


def _to_former_status(status: str) -> str:
    return "rejected: garbage" if status == "rejected: invalid" else status


def _to_former_status_counts(counts: Mapping[str, Any] | None) -> dict[str, Any] | None:
    """Return the counts of messages by status under their former keys, or None if there are no counts."""
    if counts is None:
        return None
    return {
        "honest": {_to_former_status(status): count for status, count in counts["honest"].items()},
        "liars": {_to_former_status(status): count for status, count in counts["byzantine"].items()},
        "false_rejects": counts["false_rejections"],
        "false_accepts": counts["false_acceptances"],
    }
