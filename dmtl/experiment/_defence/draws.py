"""How many Byzantine neighbours a screen withstands in every draw of a time-varying graph.

The screen of a round sees only the links that were drawn, and a draw may consist mostly of attackers. Every possible
draw counts here, and not only those of the run's seed, because a run can be resumed for more rounds.
"""

from __future__ import annotations

from collections.abc import Callable

from dmtl.core._vacancies import Vacancies
from dmtl.core.types import Screen
from dmtl.network.time_varying.changing_graph import ChangingGraph

__all__ = ["find_capacity_in_draws"]


def find_capacity_in_draws(
    screen: Screen, changing: ChangingGraph | None, neighbours: int, capacity: Callable[[int], int] | None = None
) -> int:
    """Return how many of a rank's ``neighbours`` may be Byzantine, whichever of their links are active.

    ``capacity`` gives that number for a fixed neighbourhood, and is by default the screen's own.
    """
    capacity = capacity or screen.capacity
    tolerated = capacity(neighbours)
    if changing is None or changing._inactive_is_missing:
        return tolerated
    vacancies = Vacancies(screen)
    for drawn in changing.piece._list_draw_sizes(neighbours, changing.size):
        in_draw = capacity(vacancies.count_places(drawn, neighbours))
        if in_draw < drawn:  # Otherwise all drawn neighbours may be Byzantine.
            tolerated = min(tolerated, in_draw)
        if not tolerated:
            break
    return tolerated
