"""Which sites of a run were cut off or could not write their models, in sentences for its closing lines and report."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from math import inf
from pathlib import Path
from typing import Any

import msgspec

from dmtl._inputs.kinds import Kind, find_kind
from dmtl._inputs.text import list_some, visible
from dmtl.core.errors import ResultsError
from dmtl.formats._run_files import choose_files
from dmtl.results.files import Log, list_ranks, read_events, read_logs

__all__ = [
    "Gap",
    "Site",
    "describe_deaths",
    "describe_sites",
    "find_gaps",
    "has_died",
    "has_ended",
    "name_sites",
    "site_warnings",
    "unwritten_marker",
]

MOST_SENTENCES = 8
MOST_NAMES = 6
_EDGE_EVENTS = re.compile(rb'"event": "(start|lost|returned|stopped|end)"')


class Gap(msgspec.Struct):
    """Rounds in which a rank had no edge to a neighbour."""

    neighbour: int
    first: int
    kind: str
    """a value of ``Kind``"""
    end: int | None = None
    """the first round of the new edge; None: there was none"""


class Site(msgspec.Struct):
    """What has become of one rank."""

    rank: int
    label: str = ""
    neighbours: list[int] = []
    gaps: list[Gap] = []
    finished: bool = False
    """whether it has written its final state and model"""
    unwritten: bool = False
    """whether it has failed to write its files"""


def unwritten_marker(rank: int) -> str:
    """Return the name of the file which says that a rank could not write. It is empty, so it fits on a full disk."""
    return f".rank-{rank:04d}.unwritten"


def find_gaps(events: Iterable[Mapping[str, Any]], rounds: float = inf) -> list[Gap]:
    """Return the gaps in the edges of a rank that has ended after so many ``rounds``, from its events.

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
            earlier = next((gap for gap in reversed(gaps) if gap.neighbour == neighbour), None)
            if earlier and round <= _end(earlier):  # The new edge was never used.
                earlier.end = None
                open_gaps[neighbour] = earlier
            elif kind != Kind.LEFT:
                open_gaps[neighbour] = Gap(neighbour, round, kind)
                gaps.append(open_gaps[neighbour])
    return gaps


def site_warnings(folder: Path, with_dead: bool = True) -> list[str]:
    """Return a sentence on each site that was cut off or could not write, as far as this folder knows.

    Ranks that have died and not returned are left out unless ``with_dead`` is true.
    """
    try:
        markers = (re.fullmatch(r"\.rank-(\d{4,9})\.unwritten", path.name) for path in folder.glob(".rank-*"))
        unwritten = {int(marker[1]) for marker in markers if marker}
        files = choose_files(folder)
        if not (unwritten or files.has_lost_rank):
            return []
        logs = read_logs(files)
    except (OSError, ResultsError):
        return []
    sites = {rank: Site(rank) for rank in unwritten}
    byzantine = set()
    stopped_at = dict[int, int]()
    for rank, log in logs.items():
        if events := _since_last_start(log):
            start = events[0]
            neighbours = sorted({*start.get("sources", ()), *start.get("targets", ())})
            finished = events[-1]["event"] == "end"
            rounds = events[-1].get("round") if finished else None
            sites[rank] = Site(rank, start.get("label", ""), neighbours, find_gaps(events, rounds or inf), finished)
            if start.get("byzantine"):
                byzantine.add(rank)
            if events[-1]["event"] == "stopped":
                stopped_at[rank] = events[-1].get("round", 0)
    for site in sites.values():  # A rank that a signal has stopped says so itself, and was not cut off.
        site.gaps = [gap for gap in site.gaps if gap.first < stopped_at.get(gap.neighbour, inf)]
        if not with_dead:
            site.gaps = [gap for gap in site.gaps if gap.kind != Kind.DIED or gap.end is not None]
    for rank in unwritten:
        sites[rank].unwritten = not sites[rank].finished
    return describe_sites(sites, byzantine)


def has_died(folder: Path, rank: int) -> bool:
    """Return whether a neighbour has seen a rank die. One that merely did not finish may be running or cut off."""
    return (folder / f".rank-{rank:04d}.died").exists()


def has_ended(folder: Path, ranks: Iterable[int]) -> bool:
    """Return whether all these ranks have written their final states and models since they last started."""
    logs = list_ranks(folder)
    return all(
        rank in logs and any(event["event"] == "end" for event in _since_last_start(logs[rank])) for rank in ranks
    )


def describe_sites(sites: Mapping[int, Site], byzantine: Collection[int] = ()) -> list[str]:
    """Return a sentence on each loss of an honest site or of an edge between two; ``sites`` may lack some ranks."""
    honest = {rank: site for rank, site in sorted(sites.items()) if rank not in byzantine}
    sentences = []
    if unwritten := [rank for rank, site in honest.items() if site.unwritten]:
        models = "its model" if len(unwritten) == 1 else "their models"
        sentences.append(f"{name_sites(unwritten, sites)} could not write {models}.")
    gaps = {
        rank: [gap for gap in site.gaps if gap.neighbour not in byzantine and gap.neighbour not in unwritten]
        for rank, site in honest.items()
    }
    isolated = set()
    for rank, site in honest.items():
        if periods := list(_isolation(set(site.neighbours).difference(byzantine), gaps[rank])):
            isolated.add(rank)
            when = " and ".join(_rounds(*period) for period in periods[-MOST_NAMES:])
            sentences.append(f"{name_sites([rank], sites)} was cut off from all its neighbours {when}.")
    sentences += _describe_edges(gaps, isolated, sites)
    if len(sentences) > MOST_SENTENCES:
        sentences[MOST_SENTENCES:] = [f"there were {len(sentences) - MOST_SENTENCES} more such losses."]
    return sentences


def describe_deaths(rounds: Mapping[int, int], went_on: bool, sites: Mapping[int, Site] | None = None) -> str:
    """Return the one sentence on dead ranks, given the round in which each was missed first; -1 if that is unknown."""
    by_round: dict[int, list[int]] = {}
    for rank, round in sorted(rounds.items()):
        by_round.setdefault(round, []).append(rank)
    clauses = [
        f"{name_sites(ranks, sites or {})} died{f' in round {round}' if round >= 0 else ''}"
        for round, ranks in by_round.items()
    ]
    after = f"; the others went on without {'it' if len(rounds) == 1 else 'them'}" if went_on else ""
    return f"{', '.join(clauses)}{after}."


def name_sites(ranks: Sequence[int], sites: Mapping[int, Site]) -> str:
    """Return "rank 2 ('west')" or "ranks 0, 1"; a label that is only the number of its rank is left out."""
    names = []
    for rank in ranks:
        label = visible(sites[rank].label[:80]) if rank in sites else ""
        names.append(f"{rank} ('{label}')" if label not in ("", str(rank), f"rank {rank}") else str(rank))
    return f"{'rank' if len(ranks) == 1 else 'ranks'} {list_some(names, MOST_NAMES)}"


def _describe_edges(gaps: Mapping[int, list[Gap]], isolated: set[int], sites: Mapping[int, Site]) -> Iterator[str]:
    """Describe the ``gaps`` of each rank by the neighbour that it has missed, unless its isolation says the same."""
    missed = dict[int, dict[int, list[Gap]]]()
    for rank, own in gaps.items():
        for gap in own:
            seen_from_both_ends = any(other.neighbour == rank for other in gaps.get(gap.neighbour, ()))
            if not (seen_from_both_ends and {rank, gap.neighbour} & isolated):
                missed.setdefault(gap.neighbour, {}).setdefault(rank, []).append(gap)
    described = set[tuple[int, int]]()
    for neighbour in sorted(missed, key=lambda neighbour: (-len(missed[neighbour]), neighbour)):
        ranks = [rank for rank in missed[neighbour] if (rank, neighbour) not in described]
        if not ranks or isolated.issuperset(ranks):
            continue
        described.update((neighbour, rank) for rank in ranks)
        losses = [gap for rank in ranks for gap in missed[neighbour][rank]]
        if all(gap.kind == Kind.DIED and gap.end is None for gap in losses):
            went_on = all(sites[rank].finished for rank in ranks)
            yield describe_deaths({neighbour: min(gap.first for gap in losses)}, went_on, sites)
            continue
        when = _rounds(min(gap.first for gap in losses), max(_end(gap) for gap in losses))
        yield f"{name_sites([neighbour], sites)} was cut off from {name_sites(ranks, sites)} {when}."


def _isolation(neighbours: set[int], gaps: Sequence[Gap]) -> Iterator[tuple[int, float]]:
    """Yield the first round and the end of each period in which a rank had no edge to any of its ``neighbours``."""
    for first in sorted({gap.first for gap in gaps}):
        current = [gap for gap in gaps if gap.first <= first < _end(gap)]
        if current and neighbours <= {gap.neighbour for gap in current}:
            yield first, min(map(_end, current))


def _end(gap: Gap) -> float:
    return inf if gap.end is None else gap.end


def _rounds(first: int, end: float) -> str:
    if end == inf:
        return f"from round {first} on"
    return f"in rounds {first} to {end - 1}" if end - 1 > first else f"in round {first}"


def _since_last_start(log: Log) -> list[dict[str, Any]]:
    """Return the last start of a rank, and its later events but for evaluations."""
    events, _ = read_events(log._replace(lines=[line for line in log.lines if _EDGE_EVENTS.search(line)]))
    starts = [index for index, event in enumerate(events) if event["event"] == "start"]
    return events[starts[-1] :] if starts else []
