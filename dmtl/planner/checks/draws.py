"""The number of Byzantine neighbours that a screen withstands in every draw of a time-varying graph.

A draw is the set of links that are active in one round. The screen of a round sees only the links that were drawn, and
a draw may consist mostly of attackers. Every possible draw counts here, and not only the draws that follow from the
run's seed, because a run can be resumed for more rounds.
"""

from __future__ import annotations

from collections.abc import Callable

from dmtl.core._vacancies import Vacancies
from dmtl.core.types import Screen
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology


def find_capacity_in_draws(
    screen: Screen, changing: ChangingGraph | None, neighbours: int, capacity: Callable[[int], int] | None = None
) -> int:
    """Return the number of a rank's ``neighbours`` that may be Byzantine, whichever of their links are active.

    ``capacity`` gives this number for a fixed count of neighbours, and defaults to ``screen.capacity``.
    """
    capacity = capacity or screen.capacity
    min_capacity = capacity(neighbours)
    if changing is None or changing._inactive_is_missing:
        return min_capacity
    vacancies = Vacancies(screen)
    for draw_size in changing.piece._list_draw_sizes(neighbours, changing.size):
        draw_capacity = capacity(vacancies.count_slots(draw_size, neighbours))
        if draw_capacity < draw_size:  # Otherwise all drawn neighbours may be Byzantine.
            min_capacity = min(min_capacity, draw_capacity)
        if not min_capacity:
            break
    return min_capacity


def find_worst_case_capacity(
    topology: Topology,
    screen: Screen,
    changing_graph: ChangingGraph | None = None,
    rule: Callable[[int], int] | None = None,
) -> int | None:
    """Return the largest number of Byzantine ranks whose influence is bounded wherever they are in the graph.

    The result is None if the influence of any number of them is bounded. A ``rule`` replaces ``screen.capacity``.
    """
    capacities = []
    for rank in range(topology.size):
        neighbours = len(topology.sources(rank))
        capacity = find_capacity_in_draws(screen, changing_graph, neighbours, rule)
        if capacity < neighbours:  # Otherwise all neighbours of this rank may be Byzantine.
            capacities.append(capacity)
    return min(capacities, default=None)
