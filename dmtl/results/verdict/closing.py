"""The closing lines of a run, on the command line and in Python: its errors and its notable events.

The lines have a fixed order: the errors, the findings, a warning, and advice. Empty ones are left out. Scripts
parse the lines "mean test ..." and "learning alone: ...", so no other line may contain these words. With the line on
its folder a run has at most eight, so its guarantee and the evidence for its verdict are left to the report.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from statistics import fmean

from dmtl.inputs.kinds import drop_remedy
from dmtl.results.scores.defence_table import Defence, Influence
from dmtl.results.scores.formatting import format_number
from dmtl.results.storage.files import read_settings
from dmtl.results.verdict.advice import ATTACK_AS_CAUSE, SHORTER_STEPS, advise_on_growth, advise_on_neural_network
from dmtl.results.verdict.defence import describe_isolated_ranks
from dmtl.results.verdict.ending import Ending
from dmtl.results.verdict.harm import average_backdoor_rates, average_deciding_aucs, average_influences
from dmtl.results.verdict.verdict import NO_MESSAGE_USED, list_influences

_MAX_LINES = 7
"""The largest number of closing lines before the one that names the folder."""


def list_closing_lines(folder: Path, ending: Ending, defence: Defence | None, has_advised: bool = False) -> list[str]:
    """Return the closing lines of the run in a folder, not yet wrapped to the width of the terminal."""
    is_isolated = defence.isolation and NO_MESSAGE_USED not in defence.outcome if defence else ending.may_be_isolated
    isolation = describe_isolated_ranks(folder) if is_isolated else ""
    warning = ending.risen or ending.unconverged
    advice = [ending.advice]
    neural_network_advice = advise_on_neural_network(read_settings(folder)) if _is_harm_suspected(defence) else ""
    if defence and (has_advised or neural_network_advice):
        advice = [ending.advice and ending.falling, "" if has_advised else neural_network_advice]
    if defence and ending.risen and _are_messages_innocent(defence):
        warning = drop_remedy(ending.risen) + f" {SHORTER_STEPS}" * (defence.harm == "none")
        advice = []
    elif (
        defence and ending.risen
    ):  # This warning has a remedy of its own, which is all that it adds to a measured harm.
        remedy = neural_network_advice or advise_on_growth(read_settings(folder)).removeprefix(f"{ATTACK_AS_CAUSE} ")
        warning = "" if remedy and defence.harm == "harmful" else warning
        advice = [] if warning or has_advised else [remedy]
    influences = list_influences(defence.ranks).values() if defence else ()
    twin_errors = [influence.online.as_reported().silent_error for influence in influences if influence.online]
    twin = "with silent attackers" if defence and defence.twin == "silent" else "without attack"
    if ending.auc and (aucs := average_deciding_aucs(influences)):
        ending = ending._replace(auc=f"{ending.auc}; {format_number(aucs[1])} {twin}")
    if ending.online and twin_errors:
        ending = ending._replace(online=f"{ending.online}; {format_number(fmean(twin_errors))} {twin}")
    notes = [
        ending.gains,
        *((defence.outcome, *defence.caveats) if defence else ()),
        ending.absent,
        ending.disagreement,
        ending.following,
        isolation if defence or not ending.following else "",
    ]
    remedies = [f"warning: {warning}" if warning else "", *advice]
    twin_line = _describe_twin_error(influences, defence)
    return _limit_lines(ending, twin_line, [*filter(None, notes)], [*filter(None, remedies)])


def _limit_lines(ending: Ending, twin_line: str, notes: list[str], remedies: list[str]) -> list[str]:
    """Return the errors, notes and remedies in at most ``_MAX_LINES`` lines.

    If they are too many, notes share a line, and then remedies do. After that the log loss is left to the report.
    """
    errors = ending.list_error_lines(twin_line)
    while len(errors) + len(notes) + len(remedies) > _MAX_LINES:
        if len(notes) > 1:
            notes = [*notes[:-2], f"{notes[-2].removesuffix('.')}; {notes[-1]}"]
        elif len(remedies) > 1:
            remedies = [" ".join(remedies)]
        else:
            errors = ending._replace(log_loss="").list_error_lines(twin_line)
            break
    return [*errors, *notes, *remedies]


def _are_messages_innocent(defence: Defence) -> bool:
    """Return whether no false message was used, or the run is no worse than without attack."""
    return defence.twin == "honest" and (defence.harm == "none" or defence.rejected)


def _is_harm_suspected(defence: Defence | None) -> bool:
    """Return whether false messages have done harm, or have neither a bound on their influence nor a measured harm."""
    if defence is None or _are_messages_innocent(defence):
        return False
    is_unbounded = defence.verdict in ("not bounded", "undefended")
    return defence.harm == "harmful" or (is_unbounded and defence.harm == "unknown")


def _describe_twin_error(influences: Collection[Influence], defence: Defence | None) -> str:
    """Return the line with the mean error of the twin, or an empty string if it was not measured."""
    if not (influences and defence):
        return ""
    mean = average_influences([influence.as_reported() for influence in influences])
    training_loss_text = f"mean training loss: {format_number(mean.error)}; " if mean.metric == "loss" else ""
    twin = "with the attackers silent" if defence.twin == "silent" else "without attack"
    backdoor_text = (
        f"; success of the backdoor: {rates[1]:.1%}" if (rates := average_backdoor_rates(influences)) else ""
    )
    return f"{training_loss_text}{twin}: {format_number(mean.silent_error)}{backdoor_text}"
