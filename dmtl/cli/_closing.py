"""The last lines of ``dmtl run`` and ``dmtl launch``: its figures, what happened, and where to look next.

The lines have a fixed order. Each is printed whole, folded to 100 columns, unless it has nothing to say.
Scripts read the lines "mean test ..." and "learning alone: ...", so no other line may contain these words.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from statistics import fmean
from textwrap import wrap

from dmtl.cli._console import say
from dmtl.results._defence import find_isolated, read_defence
from dmtl.results._defence_table import Defence
from dmtl.results._harm import average_influences
from dmtl.results._model.flagged import describe_flagged, read_model_summary
from dmtl.results.ending import Ending, describe_folder
from dmtl.results.report.formatting import number

__all__ = ["format_closing", "say_closing"]

_MOST_COLUMNS = 100
_INDENT = " " * len("dmtl: ")


def say_closing(folder: Path, method: str, ending: Ending, quiet: bool) -> None:
    """Print the warnings on single sites and tasks, which even a quiet run must not hide, and then the last lines."""
    summary = read_model_summary(folder, method)
    for warning in (*ending.sites, *describe_flagged(summary)):
        say(warning, warning=True)
    if quiet:
        return
    defence = read_defence(folder, summary)
    isolation = defence.isolation if defence else ""
    if not defence and ending.may_be_isolated:
        isolation = find_isolated(folder)
    for text in format_closing(folder, ending, defence, isolation):
        say(text)


def format_closing(folder: Path, ending: Ending, defence: Defence | None, isolation: str) -> list[str]:
    """Return the last lines of a run, each to be printed after the name of the program."""
    warning = ending.risen or ending.unconverged
    texts = [
        *ending.list_figures(),
        *(_describe_defence(defence) if defence else ()),
        ending.following or isolation,
        f"warning: {warning}" if warning else "",
        ending.advice,
    ]
    location = describe_folder(folder)
    width = _MOST_COLUMNS - len(_INDENT)
    if len(location) > width:  # The command stays in one piece.
        location = location.replace("; see: ", f";\n{_INDENT}see: ")
    folded = (wrap(text, width, break_long_words=False, break_on_hyphens=False) for text in texts if text)
    return [*(f"\n{_INDENT}".join(parts) for parts in folded), location]


def _describe_defence(defence: Defence) -> Iterator[str]:
    influences = {one.rank: one.influence.as_reported() for one in defence.ranks if one.influence}
    worst = None if defence.worst_rank is None else influences[defence.worst_rank]
    if worst:
        mean = average_influences(influences.values())
        own = f"mean training loss: {number(mean.error)}; " if mean.metric == "loss" else ""
        yield f"{own}with the attackers silent: {number(mean.silent_error)}"
    yield defence.outcome
    if worst and worst.rise > 0 and defence.verdict != "stopped":
        yield f"largest rise: rank {defence.worst_rank}, from {number(worst.silent_error)} to {number(worst.error)}"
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
