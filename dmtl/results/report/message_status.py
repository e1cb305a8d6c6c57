"""Counts the status of messages: how many a screen kept, clipped or rejected, and why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from dmtl.results.report.reader import Run
from dmtl.results.report.summary import RunReport, StatusCounts

__all__ = ["StatusShares", "count_status", "status_shares"]


class StatusShares(NamedTuple):
    """Status of the messages of one kind of neighbours in one run: a row of a table."""

    run: str
    neighbours: str
    """honest or Byzantine"""
    received: int
    """number of messages"""
    kept: float
    """share of those received"""
    clipped: float
    rejected: float
    wrong: float
    """share rejected of honest messages, share used of Byzantine ones"""
    reasons: str
    """why, the most frequent first"""
    absent: int
    """number of messages that were not received"""


def count_status(run: Run) -> StatusCounts | None:
    """Return the number of messages to honest ranks by status; None if the files have none."""
    honest = Counter[str]()
    byzantine = Counter[str]()
    for rank in run.honest:
        if rank.communicates:
            for evaluation in rank.status:
                for source, status in zip(rank.sources, evaluation, strict=False):
                    (byzantine if source in run.byzantine else honest)[status] += 1
    if not (honest or byzantine):
        return None
    unused = _share(byzantine, "rejected")
    return StatusCounts(
        dict(honest.most_common()),
        dict(byzantine.most_common()),
        _share(honest, "rejected"),
        None if unused is None else 1.0 - unused,
    )


def status_shares(summaries: Sequence[RunReport]) -> list[StatusShares]:
    """Return a row per run and kind of neighbours; none for a run without Byzantine ranks that kept every message."""
    rows = []
    for summary in summaries:
        status = summary.message_status
        if status and (status.byzantine or set(status.honest) != {"kept"}):
            kinds = {"honest": status.honest, "Byzantine": status.byzantine}
            rows += [_make_row(summary.name, kind, counts) for kind, counts in kinds.items() if counts]
    return rows


def _without_absent(counts: Mapping[str, int]) -> dict[str, int]:
    return {status: number for status, number in counts.items() if not status.endswith(": absent")}


def _share(counts: Mapping[str, int], begin: str) -> float | None:
    """Return the share of the received messages whose status begins with ``begin``."""
    received = _without_absent(counts)
    total = sum(received.values())
    return sum(number for status, number in received.items() if status.startswith(begin)) / total if total else None


def _make_row(run: str, kind: str, counts: Mapping[str, int]) -> StatusShares:
    received = _without_absent(counts)
    kept, clipped, rejected = (_share(counts, status) or 0.0 for status in ("kept", "clipped", "rejected"))
    reasons: Counter[str] = Counter()
    for status, number in received.items():
        if reason := status.partition(": ")[2]:
            reasons[reason] += number
    total = sum(received.values())
    text = ", ".join(f"{reason} {100 * number / total:.0f} %" for reason, number in reasons.most_common())
    wrong = rejected if kind == "honest" else kept + clipped
    return StatusShares(run, kind, total, kept, clipped, rejected, wrong, text, sum(counts.values()) - total)
