"""Reads from a run the weight that the honest ranks gave each rank, the reason, and the outcome of the attack.

The weights are the ``trust`` values that a method or its screen reports. The module ``verdict.verdict`` judges the
attack by these weights, by any weakness of the defence that the plan records, and by the influence on each honest rank,
which ``runtime._twin`` measures.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from itertools import repeat
from math import isfinite
from pathlib import Path
from statistics import fmean, median
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgspec

from dmtl.core.message_status import DESCRIPTIONS
from dmtl.formats._reading import decode_event, skip_if_incomplete
from dmtl.formats._run_files import COPY_ADVICE
from dmtl.formats.migration import had_silent_twin
from dmtl.inputs.kinds import Kind, find_kind
from dmtl.inputs.text import add_nodes, escape_controls
from dmtl.network.conditions import parse_joins
from dmtl.network.generators.common import name_nodes
from dmtl.planner.common.saved_models import read_models
from dmtl.planner.defence.safeguard import name_defence
from dmtl.planner.screening.powerless import find_first_attack_round
from dmtl.results.models.fit_record import read_fit_record
from dmtl.results.models.summary import FitSummary
from dmtl.results.scores.defence_table import NEGLIGIBLE_WEIGHT, UNSCREENED, Defence, Influence, RankWeight, name_ranks
from dmtl.results.scores.ranking import read_ranking, select_deciding_aucs
from dmtl.results.storage.files import read_first_start, read_node_names, read_rank_logs, read_settings
from dmtl.results.storage.resumed_loops import append_continuations
from dmtl.results.storage.sites import describe_absent_ranks, find_absent_ranks, has_died
from dmtl.results.verdict.verdict import Threat, judge_attack
from dmtl.settings.families import format_screen_name

if TYPE_CHECKING:
    from dmtl.planner.plan import Plan

CUT_OFF_REASON = "cut off: it reaches the largest group only through Byzantine ranks"
SLOW_TWIN = "the run without attack keeps a slower solver than an honest run takes"
_USER_SOURCES = ("arrays", "file", "frame", "images", "samples", "tasks")
"""The data sources whose rows come from the user, besides those that are named by an import path."""
_SUMMARY_METHOD = "mixed-model"
"""The method whose weights come from its last fit, and not from the messages of all rounds."""
_NO_TRUST_REASON = "the screen reports no trust"
_NEARLY_FULL_WEIGHT = 0.9
"""A weight needs no explanation if it reaches this share of the full weight, or of a typical honest rank's weight."""
_MIN_LOGGED_ROUNDS = 5
"""The number of logged rounds that is needed to conclude that a rank has learnt alone, unless every round is logged."""
_REASONS = {
    "invalid": "its messages were not finite, or too large",
    "far": "its messages were far from the others",
    "extreme": "its values were among the most extreme",
    "useless": "its models did not help on the receivers' rows",
    "unchosen": "other messages agreed better with each other",
}


class Event(msgspec.Struct):
    """The few fields of a logged event that this module needs; decoding only these is fast."""

    event: str
    label: str = ""
    byzantine: bool = False
    sources: tuple[int, ...] = ()
    weakness: str | None = None
    guarantee: str = ""
    powerless: str = ""
    cut_off: bool = False
    slow_twin: bool = False
    round: int | None = None
    trust: tuple[float | None, ...] | None = None
    status: tuple[str, ...] | None = None
    influence: Influence | None = None
    alone: Any = None
    """The metrics of learning alone in a 'start' event. A user's method may log anything under this name."""
    test_ranking: Any = None
    online_rows: Any = None
    """The rows that a stream has learnt so far."""


class _Tally(NamedTuple):
    """The weights that the messages of one rank were given, and the reason for each weight."""

    weights: list[float]
    reasons: list[str]


class _Logs(NamedTuple):
    """A digest of the events of a run, by rank."""

    starts: dict[int, Event]
    tallies: dict[int, _Tally]
    """For each rank, the weights that the honest ranks gave its messages, with the reasons."""
    ends: dict[int, Event]
    is_evaluated: bool
    """Whether an honest rank has logged a round."""
    is_screen_unasked: bool
    """Whether the method never used its screen on any rank."""
    used: dict[int, set[int]]
    """For each honest rank that has logged enough rounds, the neighbours whose messages it has used."""
    last_round: int
    """The largest number of rounds that a rank has logged."""
    has_unknown_trust: bool
    streamed_rows: dict[int, int]
    """For each honest rank that has learnt from a stream, the number of its rows."""
    absent: Sequence[int] = ()
    """The ranks whose events are missing or outdated."""


class MessageUse(NamedTuple):
    """A summary of the honest ranks' use of messages in the logged rounds of a run."""

    isolated: int
    """The number of honest ranks that have used no honest message."""
    is_attack_unheard: bool
    """Whether no valid message of a Byzantine rank has reached an honest one."""


def read_screen(config: Mapping[str, Any], start: Mapping[str, Any]) -> str:
    """Return the names of the screens that have run, from the settings and the first event of a rank."""
    names = "+".join(spec["name"] for spec in config.get("screen", []))
    return str(start.get("defence") or format_screen_name(config.get("algorithm") or {}, names))  # Before format 5.


def read_defence(folder: Path, summary: FitSummary | None = None) -> Defence | None:
    """Return the outcome of the attack on a run, or None if it has no Byzantine rank.

    The verdict is 'unknown' if the files of some ranks are missing, or no honest rank has logged a round.

    The ``summary`` of a mixed model has the reasons for its weights, and is read unless it is given.
    """
    config = read_settings(folder)
    if not config.get("byzantine"):
        return None
    method = config.get("algorithm", {}).get("name", "")
    logs = _read_logs(folder, config)
    screen = escape_controls(read_screen(config, read_first_start(folder)))
    if logs.absent:
        return _withhold_verdict(screen, logs)
    if not any(start.byzantine for start in logs.starts.values()):
        return None
    if not logs.is_evaluated:
        sentence = "the fate of the attack is unknown: no honest rank has logged a round here (a loop needs peer.log)"
        return Defence(screen, "unknown", sentence, (), outcome=sentence)
    dead_ranks = {rank for rank in logs.starts.keys() - logs.ends.keys() if logs.ends and has_died(folder, rank)}
    if summary is None and method == _SUMMARY_METHOD:
        from dmtl.results.models.summarise import summarise_models  # Other methods do not need this import.

        with skip_if_incomplete():  # The run is unfinished, which the reader of the run reports.
            models = read_models(folder)
            summary = summarise_models(models, read_fit_record(folder, models))
    defence = _assess_defence(config, screen, logs, summary, dead_ranks)
    return _add_nodes(defence, read_node_names(folder, config))


def _add_nodes(defence: Defence, nodes: tuple[str, ...]) -> Defence:
    clauses = {
        key: add_nodes(getattr(defence, key), nodes) for key in ("sentence", "outcome", "guarantee", "isolation")
    }
    return replace(defence, nodes=nodes, **cast(Any, clauses))


def _withhold_verdict(screen: str, logs: _Logs) -> Defence:
    """Return a defence with the verdict 'unknown', for a folder that lacks the files of some ranks.

    The result has no weights, because a weight is a mean over all receivers.
    """
    outcome = f"the harm of the attack is unknown: {describe_absent_ranks(logs.absent)}; for a verdict, {COPY_ADVICE}"
    weakness = next((start.weakness for start in logs.starts.values() if start.weakness and not start.powerless), "")
    guarantee = f"its influence was not bounded: {escape_controls(weakness)}" if weakness else ""
    isolation = _describe_isolation(logs)
    sentence = "; ".join(filter(None, (outcome, guarantee, isolation)))
    return Defence(screen, "unknown", sentence, (), outcome=outcome, guarantee=guarantee, isolation=isolation)


def describe_isolated_ranks(folder: Path) -> str:
    """Return a clause on the ranks that have used no honest message, or '' if a cut graph accounts for them all."""
    logs = _read_logs(folder, read_settings(folder))
    connected = {rank: sources for rank, sources in logs.used.items() if not logs.starts[rank].cut_off}
    return _describe_isolation(logs._replace(used=connected)) and _describe_isolation(logs)


def read_message_use(folder: Path) -> MessageUse:
    """Return a summary of the honest ranks' use of messages, from the events in a run folder."""
    return _summarise_message_use(_read_logs(folder, read_settings(folder)))


def tally_message_use(plan: Plan, rounds: Mapping[int, Sequence[Mapping[str, Any]]]) -> MessageUse:
    """Return a summary of the use of messages in a run without files, from the ``rounds`` of a ``TrustLog``."""
    events = list_events(plan, rounds, {}, ())
    return _summarise_message_use(
        _tally_events(events.items(), plan.config.algorithm["name"], not plan.config.time_varying)
    )


def _summarise_message_use(logs: _Logs) -> MessageUse:
    """Return the number of isolated honest ranks, and whether the logs show that no valid attack message arrived."""
    attackers = {rank for rank, start in logs.starts.items() if start.byzantine}
    targets = {rank for rank, start in logs.starts.items() if attackers.intersection(start.sources)} - attackers
    is_attack_received = any(reason != "invalid" for rank in attackers for reason in logs.tallies[rank].reasons)
    is_attack_unheard = bool(attackers and logs.used) and targets <= logs.used.keys() and not is_attack_received
    return MessageUse(sum(used_sources <= attackers for used_sources in logs.used.values()), is_attack_unheard)


def _read_logs(folder: Path, config: Mapping[str, Any]) -> _Logs:
    """Return the digest of the events in a run folder and its continuations, with the ranks whose files are absent."""
    rank_logs = append_continuations(folder, read_rank_logs(folder))
    events = (
        (rank, [event for line in log.lines if (event := decode_event(line, Event))]) for rank, log in rank_logs.items()
    )
    logs = _tally_events(events, config.get("algorithm", {}).get("name", ""), not config.get("time_varying"))
    return logs._replace(absent=find_absent_ranks(folder, rank_logs))


def judge_run(
    plan: Plan,
    rounds: Mapping[int, Sequence[Mapping[str, Any]]],
    influences: Mapping[int, Influence],
    warnings: Sequence[str] = (),
    baselines: Mapping[int, Mapping[str, float]] | None = None,
) -> Defence:
    """Return the defence of a finished run with Byzantine ranks and no files, from the ``rounds`` of a ``TrustLog``."""
    events = list_events(plan, rounds, influences, warnings)
    for rank, baseline in (baselines or {}).items():
        events[rank][0].alone = baseline
    return judge_events(plan, events, None)


def list_events(
    plan: Plan,
    rounds: Mapping[int, Sequence[Mapping[str, Any]]],
    influences: Mapping[int, Influence],
    warnings: Sequence[str],
) -> dict[int, list[Event]]:
    """Return the events that each rank would have written, as far as this process knows them."""
    from dmtl.results.recorder import describe_defence

    notes = describe_defence(plan)
    is_screen_unused = Kind.UNASKED in map(find_kind, warnings)

    def generate_events(rank: int) -> Iterator[Event]:
        sources = tuple(plan.topology.sources(rank))
        yield Event("start", plan.label(rank), rank in plan.byzantine, sources, **notes.get(rank, {}))
        for observation in rounds.get(rank, ()):
            trust = tuple(value if isfinite(value) else None for value in observation["trust"].tolist())
            yield Event(
                "round",
                round=observation["round"],
                trust=trust,
                status=tuple(DESCRIPTIONS[code] for code in observation["status"]),
                online_rows=observation.get("online_rows"),
            )
        if is_screen_unused:
            yield Event(Kind.UNASKED.value)
        yield Event("end", influence=influences.get(rank))

    return {rank: list(generate_events(rank)) for rank in range(plan.topology.size)}


def judge_events(plan: Plan, events: Mapping[int, Sequence[Event]], summary: FitSummary | None) -> Defence:
    """Return the defence of a finished run from the events of all its ranks."""
    method = plan.config.algorithm["name"]
    logs = _tally_events(events.items(), method, not plan.config.time_varying)
    config = msgspec.structs.asdict(plan.config) | {"byzantine": [*map(msgspec.structs.asdict, plan.config.byzantine)]}
    defence = _assess_defence(config, escape_controls(name_defence(plan)), logs, summary, set())
    defence = _add_nodes(defence, name_nodes(plan.topology.given))
    return replace(defence, ranks=()) if plan.seat else defence  # One of several processes knows only some reasons.


def _assess_defence(
    config: Mapping[str, Any], screen: str, logs: _Logs, summary: FitSummary | None, dead_ranks: set[int]
) -> Defence:
    """Return the weights of the ranks and the verdict; ``config`` holds the settings of the run."""
    starts, tallies, ends, *_ = logs
    groups = config["byzantine"]
    algorithm = config.get("algorithm", {})
    method = algorithm.get("name", "")
    if logs.is_screen_unasked:
        weakness = f"{method.rpartition(':')[2]!r} never asked its screen"
        starts = {rank: msgspec.structs.replace(start, weakness=weakness) for rank, start in starts.items()}
        screen = "none"
    weighs_summaries = method == _SUMMARY_METHOD
    tasks = {task.name: task for task in summary.tasks} if summary and weighs_summaries else {}
    mean_weights = {rank: fmean(tally.weights) for rank, tally in tallies.items() if tally.weights}
    typical_weight = median(
        [mean_weights[rank] for rank, start in starts.items() if rank in mean_weights and not start.byzantine] or [1.0]
    )
    is_unjudged = logs.has_unknown_trust and not (mean_weights or weighs_summaries)
    if logs.is_screen_unasked and set(mean_weights.values()) == {1.0}:  # Nothing has reported any other trust.
        mean_weights = {}
        is_unjudged = True
    rank_weights = []
    for rank, start in starts.items():
        task = tasks.get(start.label)
        summary_weight = task.weight if task and not start.powerless else None
        weight = mean_weights.get(rank, summary_weight)
        reason = start.powerless or (task.reason if task else "")
        if weight is None and summary and summary.sampled_tasks:
            reason = reason or "it is not in the sample of tasks"
        if is_unjudged:
            reason = reason or ("unknown: the method reports no trust" if screen in UNSCREENED else _NO_TRUST_REASON)
        reason = reason or _explain_weight(weight, typical_weight, tallies[rank].reasons, weighs_summaries)
        if start.cut_off:
            reason = CUT_OFF_REASON
        if ends and rank not in ends:
            reason = "it died" if rank in dead_ranks else "it did not finish"
        influence = ends[rank].influence if rank in ends and not start.byzantine else None
        rank_weights.append(
            RankWeight(rank, escape_controls(start.label), start.byzantine, weight, escape_controls(reason), influence)
        )
    attack_names = (group[kind]["name"] for group in groups for kind in ("attack", "poison") if group.get(kind))
    is_silence = all((group.get("attack") or {}).get("name") == "silent" for group in groups)
    attackers = [start for start in starts.values() if start.byzantine]
    first_round = min(0 if group.get("poison") else find_first_attack_round(group.get("attack")) for group in groups)
    threat = Threat(
        name="+".join(dict.fromkeys(name.rpartition(":")[2] for name in attack_names)),
        weakness=attackers[0].weakness and escape_controls(attackers[0].weakness),
        powerless=escape_controls(attackers[0].powerless) if all(start.powerless for start in attackers) else "",
        guarantee=escape_controls(attackers[0].guarantee),
        is_silence=is_silence,
        sources={rank: start.sources for rank, start in starts.items()},
        is_late=bool(ends) and 0 < logs.last_round <= first_round,
        follows_streams=bool(ends) and _have_streams_ended(config, logs.streamed_rows, first_round),
        is_relayed=bool(algorithm.get("sealed") or algorithm.get("screened")),
        is_unjudged=is_unjudged,
        has_valid_messages=any(
            reason != "invalid" for rank in starts if starts[rank].byzantine for reason in tallies[rank].reasons
        ),
        has_few_logs=not weighs_summaries and len(logs.used) + len(attackers) < len(starts),
        has_poison=any(group.get("poison") for group in groups),
        has_silent_twin=had_silent_twin(config),
        is_twin_off=config.get("twin") is False,
    )
    baselines = {rank: start.alone for rank, start in starts.items() if isinstance(start.alone, Mapping)}
    rankings = {rank: read_ranking(msgspec.structs.asdict(ends[rank])) for rank in ends if not starts[rank].byzantine}
    defence = judge_attack(threat, screen, tuple(rank_weights), baselines, select_deciding_aucs(rankings))
    isolation = _describe_isolation(logs)
    clauses = [defence.sentence, isolation]
    if cut_off_count := sum(start.cut_off for start in starts.values()):
        clauses.append(f"the Byzantine ranks cut off {cut_off_count:,} of the honest ones")
    caveats = tuple(_list_twin_caveats(config, attackers[0].slow_twin) if defence.twin == "honest" else ())
    sentence = "; ".join(filter(None, (*clauses, *caveats)))
    return replace(defence, sentence=sentence, isolation=isolation, caveats=caveats)


def _list_twin_caveats(config: Mapping[str, Any], is_slow: bool) -> Iterator[str]:
    """Yield a clause for each way in which an honest twin may not be the run without attack that the user expects."""
    if is_slow:
        yield SLOW_TWIN
    shares_scale = not {config.get("standardise"), config.get("targets")} <= {"none", "own"}
    if shares_scale and not config.get("truthful_scales") and any(group.get("attack") for group in config["byzantine"]):
        yield "the comparison includes the attackers' false scales"
    source = config.get("data", {}).get("name", "")
    if source in _USER_SOURCES or ":" in source:
        yield 'the run without attack uses the attackers\' rows as given; if you poisoned them, set twin="silent"'


def _describe_isolation(logs: _Logs) -> str:
    """Return a clause on the honest ranks that have used no honest message, or an empty string if there are none."""
    attackers = {rank for rank, start in logs.starts.items() if start.byzantine}
    isolated_ranks = sorted(rank for rank, used_sources in logs.used.items() if used_sources <= attackers)
    if not isolated_ranks:
        return ""
    subject = name_ranks(isolated_ranks, {rank: escape_controls(start.label) for rank, start in logs.starts.items()}, 3)
    if not logs.absent and len(isolated_ranks) == len(logs.starts) - len(attackers) > 1:
        subject = "all honest ranks" if attackers else "all ranks"
    if any(logs.used[rank] for rank in isolated_ranks):
        return f"{subject} learnt alone or from attackers: no honest message was used in any logged round"
    return f"{subject} learnt alone: no message was used in any logged round"


def _find_used_sources(sources: Sequence[int], evaluations: Sequence[Event], has_fixed_links: bool) -> set[int] | None:
    """Return the in-neighbours whose messages a rank has used, or None if it has logged too few rounds to know."""
    used_sources: set[int] = set()
    informative_rounds = 0
    for event in evaluations:
        if not event.status or None in (event.trust or ()):
            continue
        used_sources.update(
            source for source, status in zip(sources, event.status, strict=False) if "rejected" not in status
        )
        if len(used_sources) == len(sources):
            return used_sources
        # On changing links, the logged rounds may be just those in which the rank has no neighbour.
        informative_rounds += has_fixed_links or any(status != "rejected: absent" for status in event.status)
    is_every_round_logged = all(event.status and event.round == count for count, event in enumerate(evaluations, 1))
    return used_sources if informative_rounds >= _MIN_LOGGED_ROUNDS or (evaluations and is_every_round_logged) else None


def _have_streams_ended(config: Mapping[str, Any], streamed_rows: Mapping[int, int], round: int) -> bool:
    """Return whether all these ranks had learnt their rows before a round. Asynchronous ranks have no common rounds."""
    if not (config.get("stream") and streamed_rows) or "async" in config.get("transport", ""):
        return False
    joins = parse_joins(config.get("join", ""), config["ranks"])
    return all(rows <= (round - (joins.get(rank) or 0)) * config["stream"] for rank, rows in streamed_rows.items())


def _tally_events(logs: Iterable[tuple[int, Sequence[Event]]], method: str, has_fixed_links: bool) -> _Logs:
    """Return a digest of each rank's events: its start and end, the weights that it got, and the sources it used."""
    weighs_summaries = method == _SUMMARY_METHOD
    starts = {}
    tallies: dict[int, _Tally] = defaultdict(lambda: _Tally([], []))
    ends = {}
    is_evaluated = False
    has_unknown_trust = False
    last_round = 0
    streamed_rows = {}
    ranks_without_screening = set()
    sources_by_rank = {}
    for rank, events in logs:
        if not (start := next((event for event in reversed(events) if event.event == "start"), None)):
            continue
        # A resumed run does not choose its solver again, and only a stream scores learning alone again.
        first = events[0]
        starts[rank] = msgspec.structs.replace(start, alone=start.alone or first.alone, slow_twin=first.slow_twin)
        last_round = max(last_round, *(event.round or 0 for event in events))
        if [event.event for event in events if event.event in ("start", Kind.UNASKED)][-1] == Kind.UNASKED:
            ranks_without_screening.add(rank)
        if end := next((event for event in reversed(events) if event.event == "end"), None):
            # The measurements of an 'end' event do not cover the rounds that a later start has added.
            is_current = next(event for event in reversed(events) if event.event in ("start", "end")) is end
            ends[rank] = end if is_current else Event("end")
        if start.byzantine:
            continue
        evaluations = list({event.round: event for event in events if event.event == "round" and event.round}.values())
        is_evaluated |= bool(evaluations)
        if evaluations and isinstance(evaluations[-1].online_rows, int) and evaluations[-1].online_rows:
            streamed_rows[rank] = evaluations[-1].online_rows
        has_unknown_trust |= any(None in (event.trust or ()) for event in evaluations[-1:])
        if (
            not weighs_summaries
            and (used_sources := _find_used_sources(start.sources, evaluations, has_fixed_links)) is not None
        ):
            sources_by_rank[rank] = used_sources
        source_tallies = [tallies[source] for source in start.sources]
        for event in evaluations[-1:] if weighs_summaries else evaluations:
            event_reasons = _list_reasons(event.status) if event.status and not weighs_summaries else repeat("")
            for (weights, reasons), trust, reason in zip(
                source_tallies, event.trust or (), event_reasons, strict=False
            ):
                if trust is not None and reason != "absent":
                    weights.append(0.0 if reason == "invalid" else trust)
                    reasons.append(reason)
    is_screen_unused = bool(ends) and all(rank in ranks_without_screening for rank in ends)
    return _Logs(
        starts,
        tallies,
        ends,
        is_evaluated,
        is_screen_unused,
        sources_by_rank,
        last_round,
        has_unknown_trust,
        streamed_rows,
    )


@lru_cache(maxsize=1024)
def _list_reasons(statuses: tuple[str, ...]) -> Iterable[str]:
    """Return the reason in each message status, such as 'far' in 'rejected: far', or an empty string if it has none."""
    return tuple(status.partition(": ")[2] for status in statuses)


def _explain_weight(weight: float | None, typical_weight: float, reasons: list[str], weighs_summaries: bool) -> str:
    """Return the explanation of a rank's weight.

    The ``reasons`` of a screen are cited only for a weight below the ``typical_weight`` of an honest rank.
    """
    if weight is None:
        return "no message of it reached an honest rank"
    if weight >= _NEARLY_FULL_WEIGHT:
        return "used in full" if weight > 1 - NEGLIGIBLE_WEIGHT else "used almost in full"
    if weight >= max(_NEARLY_FULL_WEIGHT * typical_weight, NEGLIGIBLE_WEIGHT):
        return (
            f"used {'more than' if _NEARLY_FULL_WEIGHT * weight > typical_weight else 'about as much as'} a typical "
            f"honest rank"
        )
    if _REASONS.keys() & reasons:
        reason = _REASONS[max(_REASONS, key=reasons.count)]
        return reason.replace("its ", "some ", 1) if weight > typical_weight / 2 >= NEGLIGIBLE_WEIGHT else reason
    if weighs_summaries:
        return "its summary is heavy, or far from the others"
    return f"the receivers {'rejected' if weight < NEGLIGIBLE_WEIGHT else 'used only part of'} its messages"
