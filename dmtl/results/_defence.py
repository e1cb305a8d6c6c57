"""Reads from a run which weight each rank got from the honest ones, why, and what became of the attack.

It needs only the ``trust`` that a method or its screen reports for each neighbour, so it works for every method.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

import msgspec

from dmtl._inputs.text import visible
from dmtl.experiment.families import name_screen
from dmtl.results._defence_table import Defence, RankWeight, format_mean
from dmtl.results._model.flagged import read_model_summary
from dmtl.results._model.summary import FitSummary
from dmtl.results._resumed_loops import append_continuations
from dmtl.results._sites import has_died
from dmtl.results.files import first_start, list_ranks, read_settings

__all__ = ["read_defence", "read_screen"]

_ZERO = 0.005
"""A weight below this is printed as 0.00."""
_REASONS = {
    "invalid": "its messages were not finite, or too large",
    "far": "its messages were far from the others",
    "extreme": "its values were among the largest or smallest",
    "useless": "its models did not help on the receivers' rows",
    "unchosen": "other messages agreed better with each other",
}


class _Event(msgspec.Struct):
    """The few fields that are needed of any event, which are quick to decode."""

    event: str
    label: str = ""
    byzantine: bool = False
    sources: tuple[int, ...] = ()
    weakness: str | None = None
    powerless: str = ""
    cut_off: bool = False
    round: int | None = None
    trust: tuple[float | None, ...] | None = None
    status: tuple[str, ...] | None = None


class _Tally(NamedTuple):
    weights: list[float]
    reasons: Counter[str]


class _Logs(NamedTuple):
    """What the events in a folder say, by rank."""

    starts: dict[int, _Event]
    tallies: dict[int, _Tally]
    """How the honest ranks have judged the messages of each rank."""
    finished: set[int]
    is_evaluated: bool
    """Whether an honest rank has logged a round."""


def read_screen(config: Mapping[str, Any], start: Mapping[str, Any]) -> str:
    """Return the names of the screens that have run, from the settings and the first event of a rank."""
    names = "+".join(spec["name"] for spec in config.get("screen", []))
    return str(start.get("defence") or name_screen(config.get("algorithm") or {}, names))  # Before format 5.


def read_defence(folder: Path, summary: FitSummary | None = None) -> Defence | None:
    """Return the defence of a run; None if it has no Byzantine rank with events in this folder.

    The ``summary`` of a mixed model has the reasons for its weights, and is read unless it is given.
    """
    config = read_settings(folder)
    if not config.get("byzantine"):
        return None
    method = config.get("algorithm", {}).get("name", "")
    weighs_summaries = method == "mixed-model"  # Only its last fit counts, and not its messages.
    starts, tallies, finished, is_evaluated = _read_logs(folder, weighs_summaries)
    attackers = [start for start in starts.values() if start.byzantine]
    if not attackers:
        return None
    screen = visible(read_screen(config, first_start(folder)))
    if not is_evaluated:
        sentence = "the fate of the attack is unknown: no honest rank has logged a round here (a loop needs peer.log)"
        return Defence(screen, "unknown", sentence, ())
    summary = summary or read_model_summary(folder, method)
    tasks = {task.name: task for task in summary.tasks} if summary and weighs_summaries else {}
    ranks = []
    for rank, start in starts.items():
        task = tasks.get(start.label)
        weights, reasons = tallies[rank]
        summary_weight = task.weight if task and not start.powerless else None
        weight = fmean(weights) if weights else summary_weight
        reason = start.powerless or (task.reason if task else "") or _explain(weight, reasons, weighs_summaries)
        if start.cut_off:
            reason = "cut off: it reaches the largest group only through Byzantine ranks"
        if finished and rank not in finished:
            reason = "it died" if has_died(folder, rank) else "it did not finish"
        ranks.append(RankWeight(rank, visible(start.label), start.byzantine, weight, visible(reason)))
    faults = (group[kind]["name"] for group in config["byzantine"] for kind in ("attack", "poison") if group.get(kind))
    attack = f"the attack {'+'.join(dict.fromkeys(name.rpartition(':')[2] for name in faults))!r}"
    verdict, sentence = _judge(attack, attackers, ranks, screen)
    if cut_off := sum(start.cut_off for start in starts.values()):
        sentence += f"; the Byzantine ranks cut off {cut_off:,} of the honest ones"
    return Defence(screen, verdict, visible(sentence), tuple(ranks))


def _read_logs(folder: Path, weighs_summaries: bool) -> _Logs:
    starts = {}
    tallies: dict[int, _Tally] = defaultdict(lambda: _Tally([], Counter()))
    finished = set()
    is_evaluated = False
    for rank, log in append_continuations(folder, list_ranks(folder)).items():
        events = list(_decode(log.lines))
        if not (start := next((event for event in reversed(events) if event.event == "start"), None)):
            continue
        starts[rank] = start
        if any(event.event == "end" for event in events):
            finished.add(rank)
        if start.byzantine:
            continue
        evaluations = list({event.round: event for event in events if event.event == "round" and event.round}.values())
        for event in evaluations[-1:] if weighs_summaries else evaluations:
            is_evaluated = True
            statuses = event.status if event.status and not weighs_summaries else ("",) * len(start.sources)
            for source, trust, status in zip(start.sources, event.trust or (), statuses, strict=False):
                reason = status.partition(": ")[2]
                if trust is not None and reason != "absent":
                    tallies[source].weights.append(0.0 if reason == "invalid" else trust)
                    tallies[source].reasons[reason] += 1
    return _Logs(starts, tallies, finished, is_evaluated)


def _decode(lines: Sequence[bytes]) -> Iterator[_Event]:
    for line in lines:
        with suppress(ValueError, RecursionError):  # The reader of the run warns of damaged lines.
            yield msgspec.json.decode(line, type=_Event)


def _explain(weight: float | None, reasons: Counter[str], weighs_summaries: bool) -> str:
    if weight is None:
        return "no message of it reached an honest rank"
    if weight > 1 - _ZERO:
        return "used in full"
    if reasons.keys() & _REASONS:
        return _REASONS[max(_REASONS, key=reasons.__getitem__)]
    if weighs_summaries:
        return "its summary is heavy, or far from the others"
    return "the receivers rejected its messages" if weight < _ZERO else "the receivers used only part of its messages"


def _judge(attack: str, attackers: Sequence[_Event], ranks: Sequence[RankWeight], screen: str) -> tuple[str, str]:
    """Return the verdict and its sentence. Only weights prove that an attack was stopped, and only the plan a bound."""
    byzantine = [one for one in ranks if one.byzantine]
    weights = [one.weight for one in byzantine if one.weight is not None]
    if all(start.powerless for start in attackers) or not weights:
        reason = attackers[0].powerless or "no message of a Byzantine rank reached an honest one"
        return "no way to act", f"{attack} had no way to act, and tested no defence: {reason}"
    honest = [one for one in ranks if not one.byzantine]
    figures = f"weight {format_mean(byzantine)} for Byzantine ranks, {format_mean(honest)} for honest ones"
    is_unscreened = screen in ("average", "none")
    defence = "the check of messages" if is_unscreened else f"the {screen} screen"
    weakness = attackers[0].weakness
    if max(weights) < _ZERO:
        return "stopped", f"{attack} was stopped: it could not get past {defence} ({figures})"
    if weakness is None:
        return "unknown", f"{attack} got through, and this earlier run does not record a bound ({figures})"
    if not weakness:
        return "bounded", f"{attack} was bounded: it got through, but {defence} limits its influence ({figures})"
    if is_unscreened and min(weights) > 1 - _ZERO:
        return "undefended", f"nothing held {attack} back: {weakness}"
    return "not bounded", f"{attack} was not bounded: {weakness} ({figures})"
