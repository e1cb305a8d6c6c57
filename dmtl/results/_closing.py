"""The last lines of a run, on the command line and in Python: its figures and what happened.

The lines have a fixed order. Each is printed whole, unless it has nothing to say.
Scripts read the lines "mean test ..." and "learning alone: ...", so no other line may contain these words.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from statistics import fmean

from dmtl.results._advice import advise_on_network
from dmtl.results._defence import find_isolated
from dmtl.results._defence_table import Defence, name_tasks
from dmtl.results._harm import average_influences
from dmtl.results.ending import Ending
from dmtl.results.files import read_settings
from dmtl.results.report.formatting import number

__all__ = ["list_closing_lines"]


def list_closing_lines(folder: Path, ending: Ending, defence: Defence | None) -> list[str]:
    """Return the last lines of the run in a folder, not yet folded."""
    isolation = defence.isolation if defence else ""
    if not defence and ending.may_be_isolated:
        isolation = find_isolated(folder)
    warning = ending.risen or ending.unconverged
    way_out = advise_on_network(read_settings(folder)) if _may_be_ruined(defence) else ""
    texts = [
        *ending.list_figures(),
        *(_describe_defence(defence) if defence else ()),
        ending.following or isolation,
        f"warning: {warning}" if warning else "",
        ending.advice,
        "" if way_out in ending.advice else way_out,
    ]
    return [text for text in texts if text]


def _may_be_ruined(defence: Defence | None) -> bool:
    """Return whether an attack has done harm, or is not bounded and was not measured."""
    if defence is None:
        return False
    is_unbounded = defence.verdict in ("not bounded", "undefended")
    return defence.harm == "harmful" or (is_unbounded and defence.harm == "unknown")


def _describe_defence(defence: Defence) -> Iterator[str]:
    influences = {one.rank: one.influence.as_reported() for one in defence.ranks if one.influence}
    worst = None if defence.worst_rank is None else influences[defence.worst_rank]
    labels = {one.rank: one.task for one in defence.ranks}
    if worst:
        mean = average_influences(influences.values())
        own = f"mean training loss: {number(mean.error)}; " if mean.metric == "loss" else ""
        yield f"{own}with the attackers silent: {number(mean.silent_error)}"
    if attackers := [one.rank for one in defence.ranks if one.byzantine]:
        yield f"attacked by {name_tasks(attackers, labels)}"
    yield defence.outcome
    if defence.worst_rank is not None and worst and worst.rise > 0 and defence.verdict != "stopped":
        site = name_tasks([defence.worst_rank], labels)
        yield f"largest rise: {site}, from {number(worst.silent_error)} to {number(worst.error)}"
    if defence.guarantee:
        yield _describe_shares(defence)
        yield defence.guarantee


def _describe_shares(defence: Defence) -> str:
    shares = []
    for kind, is_byzantine in (("honest", False), ("Byzantine", True)):
        if weights := [one.weight for one in defence.ranks if one.byzantine == is_byzantine and one.weight is not None]:
            percent = 100 * fmean(weights)
            shares.append(f"{kind} under 1 %" if 0 < percent < 1 else f"{kind} {percent:.0f} %")
    return f"messages used: {', '.join(shares)}" if shares else ""
