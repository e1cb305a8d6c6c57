"""Properties of a run that its guarantee depends on: attacked ranks, capacity, initial models and personalisation."""

from __future__ import annotations

from collections.abc import Callable, Collection

from dmtl.core._vacancies import Vacancies
from dmtl.core.types import Method, Screen
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology
from dmtl.settings.config import Config


def is_sure_to_personalise(config: Config) -> bool:
    """Return whether a run has ``--personalise``, and no time limit that could end it before that final step.

    That step bounds an attack by itself, so the run then needs no other bound.
    """
    return bool(config.personalise) and not config.seconds


def has_local_start(config: Config, method: Method, screen: Screen) -> bool:
    """Return whether every rank starts at the model that it learns from its own rows alone.

    This model has seen all of the rank's rows, so it would invalidate the cross-validation of ``--tune``.
    """
    is_wanted = screen._starts_alone or method._learns_strength
    return bool(config.personalise) and is_wanted and not (config.tune or config.start_from)


def count_byzantine_neighbours(topology: Topology, byzantine: Collection[int]) -> dict[int, int]:
    """Return the number of Byzantine in-neighbours of each honest rank that has at least one."""
    honest_ranks = (rank for rank in range(topology.size) if byzantine and rank not in byzantine)
    counts = {rank: sum(source in byzantine for source in topology.sources(rank)) for rank in honest_ranks}
    return {rank: count for rank, count in counts.items() if count}


def find_capacity_in_draws(
    screen: Screen, changing: ChangingGraph | None, neighbours: int, capacity: Callable[[int], int] | None = None
) -> int:
    """Return the number of a rank's ``neighbours`` that may be Byzantine, whichever of their links are active.

    A draw is the set of links that are active in one round. The screen of a round sees only the links that were drawn,
    and a draw may consist mostly of attackers. Every possible draw counts here, and not only the draws that follow from
    the run's seed, because a run can be resumed for more rounds.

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
