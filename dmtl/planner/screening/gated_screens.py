"""The choice of ``--screen auto`` for neural networks where 'step-clipping' is too slow."""

from __future__ import annotations

import numpy as np

from dmtl.planner.screening.auto_screen import ASSUMED_ATTACKER_SHARE
from dmtl.planner.stages.network import Network
from dmtl.settings.specs import Spec

_SAMPLED_ROUNDS = 21


def choose_screen_for_graph(network: Network) -> list[Spec]:
    """Return the specs of the gate and a clipping screen whose budget suits the degrees of the graph.

    The result is the geometric median alone if the smallest degree is 2 or the degrees differ widely, and an empty list
    if a rank has fewer than two neighbours.
    """
    degrees = _compute_typical_degrees(network)
    if min(degrees) < 2:  # Each screen below would leave a rank with a single neighbour to learn alone.
        return []
    if min(degrees) == 2:  # Next to an attacker, a clipping rank would stop mixing but still pull its honest neighbour.
        return [{"name": "geometric-median"}]
    has_all_messages = not (network.changing or network.conditions.incomplete)
    if has_all_messages and (weighted_degree := _compute_min_weighted_degree(network)) >= 5:
        name = "cs-plus"
        budget = max(weighted_degree // 3, 2)
    else:
        name = "self-centred-clipping"
        budget = min(degrees) // 2
    # All ranks have the same budget, which would be too small for a hub.
    if budget / max(degrees) < ASSUMED_ATTACKER_SHARE:
        return [{"name": "geometric-median"}]
    return [{"name": "gate"}, {"name": name, "b": budget}]


def _compute_typical_degrees(network: Network) -> list[int]:
    """Return each rank's in-degree, which on a time-varying graph is the median over the first rounds."""
    ranks = range(network.topology.size)
    if not (changing_graph := network.changing):
        return [len(network.topology.sources(rank)) for rank in ranks]
    degrees_by_round = [
        [changing_graph.row(rank, round).receives.sum() for rank in ranks] for round in range(_SAMPLED_ROUNDS)
    ]
    return [int(degree) for degree in np.median(degrees_by_round, axis=0)]


def _compute_min_weighted_degree(network: Network) -> int:
    """Return the smallest weighted degree of any rank, as 'cs-plus' defines it.

    A rank's weighted degree is the total weight of its neighbours, divided by the largest of these weights.
    """
    neighbour_weights = (network.topology.mixing.row(rank)[1:] for rank in range(network.topology.size))
    return min(int(weights.sum() / (weights.max() or 1.0) + 1e-9) for weights in neighbour_weights)
