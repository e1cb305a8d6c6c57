"""Reads from a run which weight each rank got from the honest ones, why, and what became of the attack.

The weights are the ``trust`` that a method or its screen reports. ``_verdict`` judges by them, by the influence on each
honest rank, which ``runtime._silent_twin`` measures, and by the weakness that the plan knows of.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from itertools import repeat
from math import isfinite
from pathlib import Path
from statistics import fmean, median
from typing import Any, NamedTuple

import msgspec

from dmtl._inputs.kinds import Kind, find_kind
from dmtl._inputs.text import visible
from dmtl.core.errors import ResultsError
from dmtl.core.message_status import WORDS
from dmtl.experiment._defence.safeguard import name_defence
from dmtl.experiment.families import name_screen
from dmtl.experiment.plan import Plan
from dmtl.experiment.saved_models import read_models
from dmtl.results._absent_ranks import COPY_ADVICE, describe_absent_ranks, find_absent_ranks
from dmtl.results._defence_table import NEGLIGIBLE_WEIGHT, Defence, Influence, RankWeight, name_tasks
from dmtl.results._model.fit_record import read_fit_record
from dmtl.results._model.summary import FitSummary
from dmtl.results._resumed_loops import append_continuations
from dmtl.results._sites import has_died
from dmtl.results._verdict import Threat, judge_attack
from dmtl.results.files import first_start, list_ranks, read_settings
from dmtl.results.recorder import describe_defence

__all__ = [
    "Event",
    "MessageUse",
    "find_isolated",
    "judge_events",
    "judge_run",
    "list_events",
    "read_defence",
    "read_message_use",
    "read_screen",
    "tally_message_use",
]

_SUMMARY_METHOD = "mixed-model"
"""Only its last fit counts for the weights, and not its messages."""
_MOST = 0.9
"""The share of full weight, or of a typical honest rank's, from which on a weight needs no explanation."""
_ENOUGH_ROUNDS = 5
"""Fewer logged rounds do not show that a rank has learnt alone, unless they are all rounds."""
_REASONS = {
    "invalid": "its messages were not finite, or too large",
    "far": "its messages were far from the others",
    "extreme": "its values were among the most extreme",
    "useless": "its models did not help on the receivers' rows",
    "unchosen": "other messages agreed better with each other",
}


class Event(msgspec.Struct):
    """The few fields that are needed of any event, which are quick to decode."""

    event: str
    label: str = ""
    byzantine: bool = False
    sources: tuple[int, ...] = ()
    weakness: str | None = None
    guarantee: str = ""
    powerless: str = ""
    cut_off: bool = False
    round: int | None = None
    trust: tuple[float | None, ...] | None = None
    status: tuple[str, ...] | None = None
    influence: Influence | None = None


class _Tally(NamedTuple):
    weights: list[float]
    reasons: list[str]


class _Logs(NamedTuple):
    """What the events in a folder say, by rank."""

    starts: dict[int, Event]
    tallies: dict[int, _Tally]
    """How the honest ranks have judged the messages of each rank."""
    ends: dict[int, Event]
    is_evaluated: bool
    """Whether an honest rank has logged a round."""
    is_screen_unasked: bool
    """Whether the method has called its screen on no rank."""
    used: dict[int, set[int]]
    """The neighbours of which each honest rank has used anything, if it has logged enough to tell."""
    absent: Sequence[int] = ()
    """The ranks whose events are missing or outdated."""


class MessageUse(NamedTuple):
    """What the logged rounds of a run show of the messages that honest ranks have used."""

    isolated: int
    """The number of honest ranks that have used no honest message."""
    is_attack_unheard: bool
    """Whether no valid message of a Byzantine rank has reached an honest one."""


def read_screen(config: Mapping[str, Any], start: Mapping[str, Any]) -> str:
    """Return the names of the screens that have run, from the settings and the first event of a rank."""
    names = "+".join(spec["name"] for spec in config.get("screen", []))
    return str(start.get("defence") or name_screen(config.get("algorithm") or {}, names))  # Before format 5.


def read_defence(folder: Path, summary: FitSummary | None = None) -> Defence | None:
    """Return the defence of a run; None if it has no Byzantine rank. A verdict needs the files of all ranks.

    The ``summary`` of a mixed model has the reasons for its weights, and is read unless it is given.
    """
    config = read_settings(folder)
    if not config.get("byzantine"):
        return None
    method = config.get("algorithm", {}).get("name", "")
    logs = _read_logs(folder, config)
    screen = visible(read_screen(config, first_start(folder)))
    if logs.absent:
        return _withhold_verdict(screen, logs)
    if not any(start.byzantine for start in logs.starts.values()):
        return None
    if not logs.is_evaluated:
        sentence = "the fate of the attack is unknown: no honest rank has logged a round here (a loop needs peer.log)"
        return Defence(screen, "unknown", sentence, (), outcome=sentence)
    dead = {rank for rank in logs.starts.keys() - logs.ends.keys() if logs.ends and has_died(folder, rank)}
    if summary is None and method == _SUMMARY_METHOD:
        from dmtl.results._model.summarise import summarise  # Other methods need not load it.

        with suppress(ResultsError):  # The run is unfinished, and its reader says so.
            models = read_models(folder)
            summary = summarise(models, read_fit_record(folder, models))
    return _assess(config["byzantine"], method, screen, logs, summary, dead)


def _withhold_verdict(screen: str, logs: _Logs) -> Defence:
    """Return the defence for a part of a run. It has no weights, because these are means over all receivers."""
    outcome = f"the harm of the attack is unknown: {describe_absent_ranks(logs.absent)}; for a verdict, {COPY_ADVICE}"
    weakness = next((start.weakness for start in logs.starts.values() if start.weakness and not start.powerless), "")
    guarantee = f"its influence was not bounded: {visible(weakness)}" if weakness else ""
    isolation = _describe_isolation(logs)
    sentence = "; ".join(filter(None, (outcome, guarantee, isolation)))
    return Defence(screen, "unknown", sentence, (), outcome=outcome, guarantee=guarantee, isolation=isolation)


def find_isolated(folder: Path) -> str:
    """Return a clause on the ranks of a run that have used no honest message; empty if there are none."""
    return _describe_isolation(_read_logs(folder, read_settings(folder)))


def read_message_use(folder: Path) -> MessageUse:
    """Return the use of messages in a run that has a folder."""
    return _summarise_use(_read_logs(folder, read_settings(folder)))


def tally_message_use(plan: Plan, rounds: Mapping[int, Sequence[Mapping[str, Any]]]) -> MessageUse:
    """Return the use of messages in a run without files; ``rounds`` are those of a TrustLog."""
    events = list_events(plan, rounds, {}, ())
    return _summarise_use(_tally_events(events.items(), plan.config.algorithm["name"], not plan.config.time_varying))


def _summarise_use(logs: _Logs) -> MessageUse:
    attackers = {rank for rank, start in logs.starts.items() if start.byzantine}
    targets = {rank for rank, start in logs.starts.items() if attackers.intersection(start.sources)} - attackers
    is_heard = any(reason != "invalid" for rank in attackers for reason in logs.tallies[rank].reasons)
    is_unheard = bool(attackers and logs.used) and targets <= logs.used.keys() and not is_heard
    return MessageUse(sum(used <= attackers for used in logs.used.values()), is_unheard)


def _read_logs(folder: Path, config: Mapping[str, Any]) -> _Logs:
    files = append_continuations(folder, list_ranks(folder))
    events = ((rank, list(_decode(log.lines))) for rank, log in files.items())
    logs = _tally_events(events, config.get("algorithm", {}).get("name", ""), not config.get("time_varying"))
    return logs._replace(absent=find_absent_ranks(folder, files))


def judge_run(
    plan: Plan,
    rounds: Mapping[int, Sequence[Mapping[str, Any]]],
    influences: Mapping[int, Influence],
    summary: FitSummary | None = None,
    warnings: Sequence[str] = (),
) -> Defence:
    """Return the defence of a finished run with Byzantine ranks and no files; ``rounds`` are those of a TrustLog."""
    return judge_events(plan, list_events(plan, rounds, influences, warnings), summary)


def list_events(
    plan: Plan,
    rounds: Mapping[int, Sequence[Mapping[str, Any]]],
    influences: Mapping[int, Influence],
    warnings: Sequence[str],
) -> dict[int, list[Event]]:
    """Return the events that each rank would have written, as far as this process knows them."""
    notes = describe_defence(plan)
    is_screen_unasked = Kind.UNASKED in map(find_kind, warnings)

    def describe_rank(rank: int) -> Iterator[Event]:
        sources = tuple(plan.topology.sources(rank))
        yield Event("start", plan.label(rank), rank in plan.byzantine, sources, **notes.get(rank, {}))
        for seen in rounds.get(rank, ()):
            trust = tuple(value if isfinite(value) else None for value in seen["trust"].tolist())
            yield Event("round", round=seen["round"], trust=trust, status=tuple(WORDS[code] for code in seen["status"]))
        if is_screen_unasked:
            yield Event(Kind.UNASKED.value)
        yield Event("end", influence=influences.get(rank))

    return {rank: list(describe_rank(rank)) for rank in range(plan.topology.size)}


def judge_events(plan: Plan, events: Mapping[int, Sequence[Event]], summary: FitSummary | None) -> Defence:
    """Return the defence of a finished run from the events of all its ranks."""
    method = plan.config.algorithm["name"]
    logs = _tally_events(events.items(), method, not plan.config.time_varying)
    groups = [msgspec.structs.asdict(group) for group in plan.config.byzantine]
    defence = _assess(groups, method, visible(name_defence(plan)), logs, summary, set())
    return replace(defence, ranks=()) if plan.seat else defence  # One of several processes knows only some reasons.


def _assess(
    groups: Sequence[Mapping[str, Any]],
    method: str,
    screen: str,
    logs: _Logs,
    summary: FitSummary | None,
    dead: set[int],
) -> Defence:
    """Return the table and the verdict; ``groups`` are the settings of the Byzantine ranks."""
    starts, tallies, ends, *_ = logs
    if logs.is_screen_unasked:
        weakness = f"{method.rpartition(':')[2]!r} never asked its screen"
        starts = {rank: msgspec.structs.replace(start, weakness=weakness) for rank, start in starts.items()}
        screen = "none"
    weighs_summaries = method == _SUMMARY_METHOD
    tasks = {task.name: task for task in summary.tasks} if summary and weighs_summaries else {}
    means = {rank: fmean(tally.weights) for rank, tally in tallies.items() if tally.weights}
    typical = median([means[rank] for rank, start in starts.items() if rank in means and not start.byzantine] or [1.0])
    ranks = []
    for rank, start in starts.items():
        task = tasks.get(start.label)
        summary_weight = task.weight if task and not start.powerless else None
        weight = means.get(rank, summary_weight)
        reason = start.powerless or (task.reason if task else "")
        reason = reason or _explain(weight, typical, tallies[rank].reasons, weighs_summaries)
        if start.cut_off:
            reason = "cut off: it reaches the largest group only through Byzantine ranks"
        if ends and rank not in ends:
            reason = "it died" if rank in dead else "it did not finish"
        influence = ends[rank].influence if rank in ends and not start.byzantine else None
        ranks.append(RankWeight(rank, visible(start.label), start.byzantine, weight, visible(reason), influence))
    faults = (group[kind]["name"] for group in groups for kind in ("attack", "poison") if group.get(kind))
    is_silence = all((group.get("attack") or {}).get("name") == "silent" for group in groups)
    attackers = [start for start in starts.values() if start.byzantine]
    threat = Threat(
        name="+".join(dict.fromkeys(name.rpartition(":")[2] for name in faults)),
        weakness=attackers[0].weakness and visible(attackers[0].weakness),
        powerless=visible(attackers[0].powerless) if all(start.powerless for start in attackers) else "",
        guarantee=visible(attackers[0].guarantee),
        is_silence=is_silence,
        sources={rank: start.sources for rank, start in starts.items()},
    )
    defence = judge_attack(threat, screen, tuple(ranks))
    isolation = _describe_isolation(logs)
    clauses = [defence.sentence, isolation]
    if cut_off := sum(start.cut_off for start in starts.values()):
        clauses.append(f"the Byzantine ranks cut off {cut_off:,} of the honest ones")
    return replace(defence, sentence="; ".join(filter(None, clauses)), isolation=isolation)


def _describe_isolation(logs: _Logs) -> str:
    attackers = {rank for rank, start in logs.starts.items() if start.byzantine}
    isolated = sorted(rank for rank, used in logs.used.items() if used <= attackers)
    if not isolated:
        return ""
    who = name_tasks(isolated, {rank: visible(start.label) for rank, start in logs.starts.items()}, 3)
    if not logs.absent and len(isolated) == len(logs.starts) - len(attackers) > 1:
        who = "all honest ranks" if attackers else "all ranks"
    if any(logs.used[rank] for rank in isolated):
        return f"{who} learnt alone or from attackers: no honest message was used in any logged round"
    return f"{who} learnt alone: no message was used in any logged round"


def _find_used(sources: Sequence[int], evaluations: Sequence[Event], has_fixed_links: bool) -> set[int] | None:
    """Return the neighbours of which a rank has used anything; None if its evaluations cannot tell."""
    used: set[int] = set()
    judged = 0
    for event in evaluations:
        if not event.status or None in (event.trust or ()):
            continue
        used.update(source for source, status in zip(sources, event.status, strict=False) if "rejected" not in status)
        if len(used) == len(sources):
            return used
        # On changing links, the logged rounds may be just those in which the rank has no neighbour.
        judged += has_fixed_links or any(status != "rejected: absent" for status in event.status)
    is_complete = all(event.status and event.round == count for count, event in enumerate(evaluations, 1))
    return used if judged >= _ENOUGH_ROUNDS or (evaluations and is_complete) else None


def _tally_events(logs: Iterable[tuple[int, Sequence[Event]]], method: str, has_fixed_links: bool) -> _Logs:
    weighs_summaries = method == _SUMMARY_METHOD
    starts = {}
    tallies: dict[int, _Tally] = defaultdict(lambda: _Tally([], []))
    ends = {}
    is_evaluated = False
    unasked = set()
    used = {}
    for rank, events in logs:
        if not (start := next((event for event in reversed(events) if event.event == "start"), None)):
            continue
        starts[rank] = start
        if [event.event for event in events if event.event in ("start", Kind.UNASKED)][-1] == Kind.UNASKED:
            unasked.add(rank)
        if end := next((event for event in reversed(events) if event.event == "end"), None):
            # What was measured at an end says nothing of the rounds that a later start has added.
            ends[rank] = end if events[-1] is end else Event("end")
        if start.byzantine:
            continue
        evaluations = list({event.round: event for event in events if event.event == "round" and event.round}.values())
        is_evaluated |= bool(evaluations)
        if not weighs_summaries and (heard := _find_used(start.sources, evaluations, has_fixed_links)) is not None:
            used[rank] = heard
        own_tallies = [tallies[source] for source in start.sources]
        for event in evaluations[-1:] if weighs_summaries else evaluations:
            given = _list_reasons(event.status) if event.status and not weighs_summaries else repeat("")
            for (weights, reasons), trust, reason in zip(own_tallies, event.trust or (), given, strict=False):
                if trust is not None and reason != "absent":
                    weights.append(0.0 if reason == "invalid" else trust)
                    reasons.append(reason)
    is_screen_unasked = bool(ends) and all(rank in unasked for rank in ends)
    return _Logs(starts, tallies, ends, is_evaluated, is_screen_unasked, used)


@lru_cache(maxsize=1024)
def _list_reasons(statuses: tuple[str, ...]) -> Iterable[str]:
    return tuple(status.partition(": ")[2] for status in statuses)


def _decode(lines: Sequence[bytes]) -> Iterator[Event]:
    decode = msgspec.json.Decoder(Event).decode
    for line in lines:
        try:
            yield decode(line)
        except (ValueError, RecursionError):  # The reader of the run warns of damaged lines.
            continue


def _explain(weight: float | None, typical: float, reasons: list[str], weighs_summaries: bool) -> str:
    """Return why a rank has its weight. A screen's reasons explain only a weight below the ``typical`` honest one."""
    if weight is None:
        return "no message of it reached an honest rank"
    if weight >= _MOST:
        return "used in full" if weight > 1 - NEGLIGIBLE_WEIGHT else "used almost in full"
    if weight >= max(_MOST * typical, NEGLIGIBLE_WEIGHT):
        return f"used {'more than' if _MOST * weight > typical else 'about as much as'} a typical honest rank"
    if _REASONS.keys() & reasons:
        reason = _REASONS[max(_REASONS, key=reasons.count)]
        return reason.replace("its ", "some ", 1) if weight > typical / 2 >= NEGLIGIBLE_WEIGHT else reason
    if weighs_summaries:
        return "its summary is heavy, or far from the others"
    return f"the receivers {'rejected' if weight < NEGLIGIBLE_WEIGHT else 'used only part of'} its messages"
