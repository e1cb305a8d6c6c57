"""The screen that ``--screen auto`` gives to neural networks: a gate, and then a clipped average.

A median of each parameter discards what only a few ranks have learnt, such as a rare class. A clipped average keeps it.
Clipping alone would let a distant message pull as hard as an honest one, so the pre-screen 'gate' first removes such
messages.

The budget is the number of Byzantine neighbours that a screen withstands. A large budget costs honest ranks little,
because their models are about equally far from each other. With a small budget, attackers inside the gate set the
clipping radius, and can make the models diverge. But the gate turns a rejected message into a distance of 0, and
'cs-plus' stops mixing unless twice as many messages as its budget remain. Its budget is therefore a third of the
neighbours. The radius of 'self-centred-clipping' shrinks gradually instead, which suits few or missing messages.

None of these screens bounds an attack over a whole run. ``benchmarks/robustness/neural_screens.py`` measures them.
"""

from __future__ import annotations

import numpy as np

from dmtl.core._needs import Payload
from dmtl.core.types import Method, Needs
from dmtl.experiment._defence.auto_screen import ASSUMED_ATTACKER_SHARE, can_take_screen, is_screen_feasible
from dmtl.experiment._defence.budget import bind_screened
from dmtl.experiment._defence.payload import find_payload, has_unknown_payload
from dmtl.experiment._planner.situation import RunFacts
from dmtl.experiment.config import Config
from dmtl.experiment.specs import Spec, find_builtin_method
from dmtl.experiment.stages.network import Network
from dmtl.tasks.rows import NetworkTask

__all__ = ["NEURAL_LOSSES", "choose_neural_screen"]

NEURAL_LOSSES = ("cnn", "mlp", "torch")
_USER_LOOP_TASK = "dmtl.peer.pieces:OwnModel"
_UNSUITED_METHODS = ("ifca", "mgda")
"""The methods whose measured errors are several times as large with a gate and clipping as with the median."""
_SAMPLED_ROUNDS = 21


def choose_neural_screen(config: Config, method: Method, facts: RunFacts) -> list[Spec]:
    """Return the specs of the pre-screen, if any, and the screen that replace ``auto`` for a neural network.

    The list is empty, so that the general rules apply, if the tasks are not neural networks, if the method does not
    average models or does badly with clipping, or if the graph has too few neighbours. A pre-screen that the user has
    already named is left out.
    """
    if not (facts.rules.clips_neural_networks and _is_neural(config, facts)):
        return []
    network = facts.network._replace(byzantine={})
    if find_builtin_method(method) in _UNSUITED_METHODS or not _is_model_averaging(method, facts, network):
        return []
    pre_screen_names = {spec["name"] for spec in config.screen[:-1]}
    parts = [spec for spec in _choose_screen_for_graph(network) if spec["name"] not in pre_screen_names]
    return parts if parts and is_screen_feasible(parts[-1], config, method, network) else []


def _is_neural(config: Config, facts: RunFacts) -> bool:
    """Return whether all given tasks are neural networks or have several layers.

    Without given tasks the name of the loss decides, and a user's own training loop counts as a neural network.
    """
    if facts.tasks:
        return all(isinstance(task, NetworkTask) or len(task.layers) > 1 for task in facts.tasks)
    return (config.task or {}).get("name") in (*NEURAL_LOSSES, _USER_LOOP_TASK)


def _is_model_averaging(method: Method, facts: RunFacts, network: Network) -> bool:
    """Return whether a method is defended by a screened average of its neighbours' models."""
    info = facts.rules.describe_graph(network)
    if not can_take_screen(method, info):
        return False
    bound_method = bind_screened(method, info)
    if (
        Needs.EDGEWISE in bound_method.needs
        or bound_method.exposure()
        or has_unknown_payload(bound_method, network.topology)
    ):
        return False
    return find_payload(bound_method, network.topology) is not Payload.OTHER


def _choose_screen_for_graph(network: Network) -> list[Spec]:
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
    if (
        budget / max(degrees) < ASSUMED_ATTACKER_SHARE
    ):  # All ranks have the same budget, which would be too small for a hub.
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
