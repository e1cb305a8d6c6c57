"""Describes the sites of a run that were cut off or whose files are missing, for its closing lines and report.

A site is a rank, seen as one participant of the run.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from math import inf
from pathlib import Path
from typing import Any

import msgspec

from dmtl.core.arrays import group_by
from dmtl.core.errors import ResultsError
from dmtl.formats._reading import UnreadableError
from dmtl.formats._run_files import choose_files
from dmtl.inputs.kinds import Kind, find_kind
from dmtl.inputs.text import escape_controls, format_ranks
from dmtl.network.conditions import ANY_TIME
from dmtl.results.storage.files import (
    Log,
    count_run_ranks,
    parse_event,
    parse_heading,
    read_config,
    read_events,
    read_logs,
    read_rank_logs,
)

MAX_SENTENCES = 8
MAX_NAMES = 6
_EDGE_EVENTS = ("start", "lost", "returned", "stopped", "end")


class Gap(msgspec.Struct):
    """A period of rounds, from round ``first`` on, in which a rank had no connection to a neighbour."""

    neighbour: int
    first: int
    kind: str
    """The cause of the gap, as a value of ``Kind``."""
    end: int | None = None
    """The first round with a new connection, or None if the connection never returned."""


class Site(msgspec.Struct):
    """The fate of one rank: the gaps in its connections, and whether it wrote its results."""

    rank: int
    label: str = ""
    neighbours: list[int] = []
    gaps: list[Gap] = []
    finished: bool = False
    """Whether the rank has written its final state and model."""
    unwritten: bool = False
    """Whether the rank has failed to write its files."""


def name_unwritten_marker(rank: int) -> str:
    """Return the name of the file which says that a rank could not write. It is empty, so it fits on a full disk."""
    return f".rank-{rank:04d}.unwritten"


def find_gaps(events: Iterable[Mapping[str, Any]], rounds: float = inf) -> list[Gap]:
    """Return the gaps in the connections of a rank, from its events; the rank has ended after ``rounds`` rounds.

    A neighbour that has left in an orderly way, as after a signal, makes no gap.
    """
    gaps: list[Gap] = []
    open_gaps = dict[int, Gap]()
    for event in events:
        neighbour = event.get("neighbour")
        round = event.get("round")
        if not (isinstance(neighbour, int) and isinstance(round, int)):
            continue
        if event["event"] == "returned" and neighbour in open_gaps and round < rounds:
            open_gaps.pop(neighbour).end = round
        elif event["event"] == "lost" and neighbour not in open_gaps:
            kind = str(event.get("kind") or find_kind(str(event.get("why", ""))))
            previous_gap = next((gap for gap in reversed(gaps) if gap.neighbour == neighbour), None)
            if previous_gap and round <= _get_end_round(previous_gap):  # The new edge was never used.
                previous_gap.end = None
                open_gaps[neighbour] = previous_gap
            elif kind != Kind.LEFT:
                open_gaps[neighbour] = Gap(neighbour, round, kind)
                gaps.append(open_gaps[neighbour])
    return gaps


def list_site_warnings(folder: Path, with_dead: bool = True) -> list[str]:
    """Return a sentence on each site that was cut off or could not write, according to the files in this folder.

    Ranks that have died and not returned are left out unless ``with_dead`` is true.
    """
    try:
        markers = (re.fullmatch(r"\.rank-(\d{4,9})\.unwritten", path.name) for path in folder.glob(".rank-*"))
        unwritten_ranks = {int(marker[1]) for marker in markers if marker}
        files = choose_files(folder)
        if not (unwritten_ranks or files.has_lost_rank):
            return []
        logs = read_logs(files)
    except UnreadableError:
        raise
    except (OSError, ResultsError):
        return []
    sites = {rank: Site(rank) for rank in unwritten_ranks}
    byzantine_ranks = set()
    stop_rounds = dict[int, int]()
    for rank, log in logs.items():
        if events := _read_since_last_start(log):
            start = events[0]
            neighbours = sorted({*start.get("sources", ()), *start.get("targets", ())})
            is_finished = events[-1]["event"] == "end"
            rounds = events[-1].get("round") if is_finished else None
            sites[rank] = Site(rank, start.get("label", ""), neighbours, find_gaps(events, rounds or inf), is_finished)
            if start.get("byzantine"):
                byzantine_ranks.add(rank)
            if events[-1]["event"] == "stopped":
                stop_rounds[rank] = events[-1].get("round", 0)
    for site in sites.values():  # A rank that a signal has stopped logs that itself, and was not cut off.
        site.gaps = [gap for gap in site.gaps if gap.first < stop_rounds.get(gap.neighbour, inf)]
        if not with_dead:
            site.gaps = [gap for gap in site.gaps if gap.kind != Kind.DIED or gap.end is not None]
    for rank in unwritten_ranks:
        sites[rank].unwritten = not sites[rank].finished
    return describe_sites(sites, byzantine_ranks)


def read_ranks_by_task(folder: Path) -> dict[str, int]:
    """Return the rank of each task whose events are in a folder, by the name of the task."""
    events_by_rank = {rank: _read_since_last_start(log) for rank, log in read_rank_logs(folder).items()}
    return {events[0].get("label", ""): rank for rank, events in events_by_rank.items() if events}


def has_died(folder: Path, rank: int) -> bool:
    """Return whether a neighbour has seen a rank die. One that merely did not finish may be running or cut off."""
    return (folder / f".rank-{rank:04d}.died").exists()


def has_ended(folder: Path, ranks: Iterable[int]) -> bool:
    """Return whether all these ranks have written their final states and models since they last started."""
    logs = read_rank_logs(folder)
    return all(rank in logs and find_end_event(logs[rank]) for rank in ranks)


def find_end_event(log: Log) -> dict[str, Any]:
    """Return the 'end' event of a rank's latest start, or an empty dictionary if its log has none."""
    events = (parse_event(line) for line in reversed(log.lines) if parse_heading(line).event in _EDGE_EVENTS)
    last_event = next((event for event in events if event and event["event"] in ("start", "end")), {})
    return last_event if last_event.get("event") == "end" else {}


def describe_sites(sites: Mapping[int, Site], byzantine: Collection[int] = ()) -> list[str]:
    """Return a sentence on each loss of an honest site or of an edge between honest sites.

    ``sites`` may lack some ranks.
    """
    honest_sites = {rank: site for rank, site in sorted(sites.items()) if rank not in byzantine}
    sentences = []
    if unwritten_ranks := [rank for rank, site in honest_sites.items() if site.unwritten]:
        models = "its model" if len(unwritten_ranks) == 1 else "their models"
        sentences.append(f"{name_sites(unwritten_ranks, sites)} could not write {models}.")
    gaps = {
        rank: [gap for gap in site.gaps if gap.neighbour not in byzantine and gap.neighbour not in unwritten_ranks]
        for rank, site in honest_sites.items()
    }
    isolated_ranks = set()
    for rank, site in honest_sites.items():
        if periods := list(_find_isolated_periods(set(site.neighbours).difference(byzantine), gaps[rank])):
            isolated_ranks.add(rank)
            period_text = " and ".join(_describe_rounds(*period) for period in periods[-MAX_NAMES:])
            sentences.append(f"{name_sites([rank], sites)} was cut off from all its neighbours {period_text}.")
    sentences += _describe_lost_edges(gaps, isolated_ranks, sites)
    if len(sentences) > MAX_SENTENCES:
        sentences[MAX_SENTENCES:] = [f"there were {len(sentences) - MAX_SENTENCES} more such losses."]
    return sentences


def describe_deaths(rounds: Mapping[int, int], has_continued: bool, sites: Mapping[int, Site] | None = None) -> str:
    """Return one sentence on all dead ranks. If ``has_continued`` is true, it adds that the others went on.

    ``rounds`` maps each dead rank to the round in which it was first missed, or to -1 if that round is unknown.
    """
    ranks_by_round = group_by(sorted(rounds), lambda rank: rounds[rank])
    clauses = [
        f"{name_sites(ranks, sites or {})} died{f' in round {round}' if round >= 0 else ''}"
        for round, ranks in ranks_by_round.items()
    ]
    ending = f"; the others went on without {'it' if len(rounds) == 1 else 'them'}" if has_continued else ""
    return f"{', '.join(clauses)}{ending}."


def name_sites(ranks: Sequence[int], sites: Mapping[int, Site]) -> str:
    """Return "rank 2 ('west')" or "ranks 0, 1"; a label that is only the number of its rank is left out."""
    names = []
    for rank in ranks:
        label = escape_controls(sites[rank].label[:80]) if rank in sites else ""
        names.append(f"{rank} ('{label}')" if label not in ("", str(rank), f"rank {rank}") else str(rank))
    return format_ranks(names, MAX_NAMES)


def _describe_lost_edges(
    gaps: Mapping[int, list[Gap]], isolated_ranks: set[int], sites: Mapping[int, Site]
) -> Iterator[str]:
    """Yield a sentence on each neighbour that ranks have lost, given the ``gaps`` of each rank.

    Gaps that the sentence on one of the ``isolated_ranks`` already covers are left out.
    """
    gaps_by_neighbour = dict[int, dict[int, list[Gap]]]()
    for rank, rank_gaps in gaps.items():
        for gap in rank_gaps:
            is_seen_from_both_ends = any(reverse_gap.neighbour == rank for reverse_gap in gaps.get(gap.neighbour, ()))
            if not (is_seen_from_both_ends and {rank, gap.neighbour} & isolated_ranks):
                gaps_by_neighbour.setdefault(gap.neighbour, {}).setdefault(rank, []).append(gap)
    described_edges = set[tuple[int, int]]()
    for neighbour in sorted(gaps_by_neighbour, key=lambda neighbour: (-len(gaps_by_neighbour[neighbour]), neighbour)):
        ranks = [rank for rank in gaps_by_neighbour[neighbour] if (rank, neighbour) not in described_edges]
        if not ranks or isolated_ranks.issuperset(ranks):
            continue
        described_edges.update((neighbour, rank) for rank in ranks)
        neighbour_gaps = [gap for rank in ranks for gap in gaps_by_neighbour[neighbour][rank]]
        if all(gap.kind == Kind.DIED and gap.end is None for gap in neighbour_gaps):
            has_continued = all(sites[rank].finished for rank in ranks)
            yield describe_deaths({neighbour: min(gap.first for gap in neighbour_gaps)}, has_continued, sites)
            continue
        period_text = _describe_rounds(
            min(gap.first for gap in neighbour_gaps), max(_get_end_round(gap) for gap in neighbour_gaps)
        )
        yield f"{name_sites([neighbour], sites)} was cut off from {name_sites(ranks, sites)} {period_text}."


def _find_isolated_periods(neighbours: set[int], gaps: Sequence[Gap]) -> Iterator[tuple[int, float]]:
    """Yield the first round and the end of each period in which a rank had no edge to any of its ``neighbours``."""
    for first_round in sorted({gap.first for gap in gaps}):
        open_gaps = [gap for gap in gaps if gap.first <= first_round < _get_end_round(gap)]
        if open_gaps and neighbours <= {gap.neighbour for gap in open_gaps}:
            yield first_round, min(map(_get_end_round, open_gaps))


def _get_end_round(gap: Gap) -> float:
    """Return the first round after a gap, or infinity if the connection never returned."""
    return inf if gap.end is None else gap.end


def _describe_rounds(first_round: int, end_round: float) -> str:
    if end_round == inf:
        return f"from round {first_round} on"
    return f"in rounds {first_round} to {end_round - 1}" if end_round - 1 > first_round else f"in round {first_round}"


def _read_since_last_start(log: Log) -> list[dict[str, Any]]:
    """Return a rank's last 'start' event, and its later events on lost or returned neighbours and on its end."""
    events, _ = read_events(
        log._replace(lines=[line for line in log.lines if parse_heading(line).event in _EDGE_EVENTS])
    )
    starts = [index for index, event in enumerate(events) if event["event"] == "start"]
    return events[starts[-1] :] if starts else []


def find_absent_ranks(folder: Path, logs: Mapping[int, Log] | None = None) -> list[int]:
    """Return the ranks that have no events of the run's latest start in this folder.

    The ``logs`` are read from the folder unless they are given. A copy of another host's files is outdated once the job
    has resumed. Ranks that may join at any time are never reported as absent.
    """
    config = read_config(folder)
    if not config:
        return []
    logs = read_rank_logs(folder) if logs is None else logs
    initial_ranks = count_run_ranks(config, logs) - str(config.get("join", "")).count(ANY_TIME)
    return [rank for rank in range(initial_ranks) if rank not in logs]


def describe_absent_ranks(ranks: Sequence[int]) -> str:
    """Return a clause which says that the folder has no current files of these ranks."""
    return f"this folder has no current files of {format_ranks(ranks, 4)}"
