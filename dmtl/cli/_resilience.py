"""The Byzantine neighbours of each honest rank, against the number that its screen is made for.

A capacity is a statement about one rank's average in one round: the influence of so many Byzantine neighbours on it is
bounded. The verdict is about the whole run, and is that of ``experiment._defence.guarantee``.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from dmtl._inputs.text import list_some
from dmtl.cli._console import Line, format_ranks, plural
from dmtl.core.types import Needs, Screen
from dmtl.experiment._defence.draws import find_capacity_in_draws
from dmtl.experiment._defence.safeguard import BUILT_IN, name_defence
from dmtl.experiment.plan import Plan
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology

__all__ = [
    "Stand",
    "capacity_anywhere",
    "screen_lines",
    "stands",
    "verdict",
]


class Stand(NamedTuple):
    """One honest rank and its neighbours."""

    rank: int
    neighbours: int
    byzantine: int
    """number of its Byzantine neighbours"""
    capacity: int
    """number of Byzantine neighbours whose influence the screen bounds"""

    @property
    def holds(self) -> bool:
        """Whether the influence of the Byzantine neighbours is bounded."""
        return self.byzantine <= self.capacity


def stands(topology: Topology, screen: Screen, byzantine: Collection[int]) -> list[Stand]:
    """Return one entry per honest rank, ascending; ``byzantine`` are the Byzantine ranks."""
    sources = {rank: topology.sources(rank) for rank in range(topology.size) if rank not in byzantine}
    return [
        Stand(rank, len(neighbours), sum(other in byzantine for other in neighbours), screen.capacity(len(neighbours)))
        for rank, neighbours in sources.items()
    ]


def verdict(honest: Sequence[Stand], linear: bool) -> tuple[bool, str]:
    """Return whether the influence is bounded at every honest rank, and a sentence; ``linear``: the plain average."""
    failing = [stand for stand in honest if not stand.holds]
    if linear:
        return not failing, "influence not bounded: one Byzantine rank moves its neighbours without limit"
    if not failing:
        return True, "influence bounded at every honest rank"
    return False, "influence not bounded at " + "\n".join(
        f"{_name_ranks(ranks)}: {_describe_stand(one)}" for one, ranks in _group_alike(failing)
    )


def _describe_stand(stand: Stand) -> str:
    return f"{stand.byzantine} Byzantine of {plural(stand.neighbours, 'neighbour')}, capacity {stand.capacity}"


def _group_alike(honest: Sequence[Stand]) -> list[tuple[Stand, list[int]]]:
    """Group the ranks with equal numbers, those farthest beyond the capacity first."""
    groups: dict[Stand, list[int]] = {}
    for stand in honest:
        groups.setdefault(stand._replace(rank=0), []).append(stand.rank)
    return sorted(groups.items(), key=lambda item: (item[0].capacity - item[0].byzantine, item[0].neighbours))


def capacity_anywhere(topology: Topology, screen: Screen, changing: ChangingGraph | None = None) -> int | None:
    """Return the largest number of Byzantine ranks whose influence is bounded at any places; None: any number."""
    capacities = []
    for rank in range(topology.size):
        neighbours = len(topology.sources(rank))
        capacity = find_capacity_in_draws(screen, changing, neighbours)
        if capacity < neighbours:  # Otherwise all neighbours of this rank may be Byzantine.
            capacities.append(capacity)
    return min(capacities, default=None)


def screen_lines(plan: Plan) -> list[Line]:
    """Return the section of ``dmtl check`` about the screen and the Byzantine ranks."""
    byzantine = sorted(plan.byzantine)
    names = [plan.label(rank) for rank in byzantine if plan.label(rank) not in (str(rank), f"rank {rank}")]
    tasks = f" ({list_some(names, 6)})" if names else ""
    lines = [
        Line(
            "byzantine_ranks", byzantine, f"{len(byzantine)}: {_name_ranks(byzantine)}{tasks}" if byzantine else "none"
        )
    ]
    if Needs.UNSCREENED in plan.algorithm.needs:
        how = "screens by itself" if name_defence(plan) == BUILT_IN else "asks no screen"
        return [*lines, Line("screen", None, f"{name_defence(plan)}: {plan.config.algorithm['name']!r} {how}")]
    names = [spec["name"] for spec in plan.config.screen]
    lines.append(Line("screen", names, name_defence(plan).replace("+", " + ")))
    if byzantine:
        lines += _verdict_lines(stands(plan.topology, plan.screen, plan.byzantine), plan)
    anywhere = capacity_anywhere(plan.topology, plan.screen, plan.changing)
    return [*lines, Line("capacity", anywhere, _describe_capacity(anywhere))]


def _describe_capacity(anywhere: int | None) -> str:
    if anywhere == 0:
        return "none: at the worst place the screen does not bound the influence of a single Byzantine rank"
    number = "any number of Byzantine ranks" if anywhere is None else plural(anywhere, "Byzantine rank")
    return f"{number}, wherever {'it is' if anywhere == 1 else 'they are'}, in a single round"


def _verdict_lines(honest: Sequence[Stand], plan: Plan) -> list[Line]:
    if not honest:
        return [Line("verdict", None, "no rank is honest")]
    holds, words = verdict(honest, plan.screen.linear)
    if plan.guarantee:
        words = f"influence bounded at every honest rank: {plan.guarantee}"
    elif holds:
        words = f"influence not bounded over the run: {plan.weakness}"
    rows = [f"{_describe_stand(one)}: {_name_ranks(ranks)}" for one, ranks in _group_alike(honest)]
    if len(rows) > 6:
        rows[6:] = [f"and {plural(len(rows) - 6, 'more group')} of ranks"]
    shown = "\n".join(rows)
    return [
        Line("byzantine_neighbours", [{**stand._asdict(), "bounded": stand.holds} for stand in honest], shown),
        Line("bounded", bool(plan.guarantee), ""),
        Line("verdict", words, words),
    ]


def _name_ranks(ranks: Sequence[int]) -> str:
    return f"{'rank' if len(ranks) == 1 else 'ranks'} {format_ranks(ranks)}"
