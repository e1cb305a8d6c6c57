"""Which tasks a rank keeps, how many summaries a message holds, and how many rounds a pass takes."""

from __future__ import annotations

from math import ceil, log
from typing import NamedTuple

import numpy as np

from dmtl._mixed.population import MANY_PARAMETERS
from dmtl._mixed.summary import Design
from dmtl.network.conditions import Conditions
from dmtl.network.weights import Links

__all__ = ["Schedule", "count_nearest", "find_nearest", "plan_schedule"]

ALL_UP_TO = 600
ALL_CLASSICAL_UP_TO = 2000
NEAREST = 128
"""Tasks that a rank keeps in a larger network, where no two ranks can share a fit."""
KEPT_NUMBERS = 4_000_000
"""Most entries of all the curvatures that a rank keeps by default."""
INBOX_BYTES = 2**21
"""Beyond this size of all messages of a round, a rank takes more rounds instead."""
PASSES = 3
CLASSICAL_PASSES = 6
SAMPLED_RANKS = 16
INACTIVE_SHARE = 0.8
"""The share of the rounds in which a link of a time-varying graph is taken to be inactive."""


class Schedule(NamedTuple):
    """The same on all ranks."""

    nearest: int
    """The most tasks that a rank keeps, its own included."""
    slots: int
    """Summaries in one message."""
    passes: int
    period: int
    """Rounds of a pass."""
    delay: int
    """Further rounds of the first pass, until all ranks have joined and all splits have healed."""

    @property
    def rounds(self) -> int:
        """The length of the run."""
        return self.delay + self.passes * self.period

    def stretch(self, rounds: int) -> Schedule:
        """Return the schedule that fills so many rounds, in which ranks that die or are cut off have time to return."""
        spare = max(rounds - self.rounds, 0)
        return self._replace(period=self.period + spare // self.passes, delay=self.delay + spare % self.passes)


def count_nearest(given: int, ranks: int, design: Design) -> int:
    """Return how many tasks a rank keeps; ``given`` is the setting, in which 0 asks for the default."""
    if given:
        return min(given, ranks)
    affordable = max(KEPT_NUMBERS // design.parameters**2, 16)
    if ranks <= min(ALL_CLASSICAL_UP_TO if design.is_classical else ALL_UP_TO, affordable):
        return ranks
    return min(NEAREST, affordable)


def find_nearest(links: Links, rank: int, count: int) -> tuple[list[int], int]:
    """Return the ``count`` nearest ranks by distance, and the distance of the last.

    Ties go to the lower number. With such a common rule, whatever a rank wants is also wanted by the next rank on a
    shortest path to it, so that no rank has to relay a summary that it does not keep.
    """
    nearest = [rank]
    reached = {rank}
    frontier = [rank]
    distance = 0
    while len(nearest) < count:
        neighbours = np.concatenate([links.source[links.start[one] : links.start[one + 1]] for one in frontier])
        frontier = sorted(set(neighbours.tolist()) - reached)[: count - len(nearest)]
        if not frontier:
            break
        distance += 1
        nearest += frontier
        reached.update(frontier)
    return nearest, distance


def plan_schedule(
    links: Links, nearest: int, design: Design, record_bytes: int, conditions: Conditions, changing: bool
) -> Schedule:
    """Return the schedule for a graph whose links may be unreliable, or ``changing`` from round to round."""
    depth = _estimate_depth(links, nearest)
    loss = max(conditions.link.drop, INACTIVE_SHARE * changing, conditions.link.age / (conditions.link.age + 1))
    wanted_slots = ceil(nearest / (2 if loss else 6))
    slots = max(min(wanted_slots, INBOX_BYTES // (record_bytes * max(int(np.median(links.degree)), 1))), 1)
    turns = ceil(nearest / slots)
    if links.degree.max(initial=0) <= 2 and not loss and not conditions.unreliable:
        slots = min(slots, 3)  # on a ring two new summaries arrive in a round, so none has to wait
        turns = 2 if slots > 1 else 1 + 2 * depth
    elif depth <= 1 and not loss:  # every summary comes straight from its author, and is relayed only to expose lies
        turns = min(turns, 8)
    hops = depth + min(depth, 10)  # with detours around dead ranks and relays that drop summaries
    passes = 1 if design.has_noise else CLASSICAL_PASSES if design.is_classical else PASSES
    if passes == PASSES and design.parameters > MANY_PARAMETERS:
        passes -= 1  # the last pass gains least
    period = hops + turns
    if loss:
        loss = min(loss, 0.95)
        repetitions = hops * loss / (1 - loss) + log(1e-2) / log(loss)
        period += ceil(turns * passes * repetitions) + depth * conditions.link.age
    delay = max([*conditions.joins.values(), *(split.end for split in conditions.splits)], default=0)
    if delay:
        delay += turns * depth
    return Schedule(nearest, slots, passes, period, delay)


def _estimate_depth(links: Links, nearest: int) -> int:
    """Return the largest distance to a kept task, among some ranks and those that are farthest from them."""
    depth = 0
    for rank in range(0, links.size, ceil(links.size / SAMPLED_RANKS)):
        kept, distance = find_nearest(links, rank, nearest)
        depth = max(depth, distance, find_nearest(links, kept[-1], nearest)[1])
    return depth
