"""The screen that ``--screen auto`` gives to neural networks, and to linear tasks that learn one model.

A median of each parameter discards what only a few ranks have learnt, such as a rare class. A clipped average keeps it.
In a large network attackers outnumber the honest neighbours of some rank, so the radius comes from a rank's own steps.
``benchmarks/robustness/outnumbered.py`` measures this choice.
"""

from __future__ import annotations

import numpy as np

from dmtl.core._needs import Payload
from dmtl.core.types import Method, Needs
from dmtl.planner.checks.payload import find_payload, has_unknown_payload
from dmtl.planner.screening.auto_screen import (
    ASSUMED_ATTACKER_SHARE,
    can_take_screen,
    describe_graph,
    has_tolerance,
    is_screen_feasible,
)
from dmtl.planner.screening.budget import bind_screened
from dmtl.planner.stages.network import Network
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import NEURAL_LOSSES, Config
from dmtl.settings.specs import Spec, find_builtin, find_builtin_method
from dmtl.tasks.rows import NetworkTask

_USER_LOOP_TASK = "dmtl.peer.pieces:OwnModel"
_PULL_TOLERANCE = 1.4
"""The setting ``tolerance`` of 'step-clipping'. ``benchmarks/robustness/mini_batches.py`` measures it."""
_UNSUITED_METHODS = ("ifca", "mgda")
"""The methods whose measured errors are several times as large with a gate and clipping as with the median."""
_METHODS_WITH_SHARED_MODEL = ("apfl", "ditto", "fednova-gossip", "pfedme")
"""The methods that lack ``consensus``, although the screen's result replaces the model that they share."""

_SAMPLED_ROUNDS = 21


def choose_averaging_screen(config: Config, method: Method, facts: RunFacts) -> list[Spec]:
    """Return the specs that replace ``auto`` where ranks average neural networks, or one linear model.

    The list is empty, so that the general rules apply, for other runs and for methods that do badly with clipping.
    A pre-screen that the user has already named is left out.
    """
    is_neural = _is_neural(config, facts)
    if not (is_neural or _has_one_linear_model(config, method, facts)):
        return []
    network = facts.network._replace(byzantine={})
    if find_builtin_method(method) in _UNSUITED_METHODS or not _is_model_averaging(method, network):
        return []
    pre_screen_names = {spec["name"] for spec in config.screen[:-1]}
    has_shared_model = find_builtin_method(method) in _METHODS_WITH_SHARED_MODEL
    # A method that only pulls towards the screen's result builds up that pull too slowly to reach a common model.
    if getattr(method, "consensus", False) or ((is_neural or has_shared_model) and config.test_set != "common"):
        parts: list[Spec] = [{"name": "step-clipping"}]
        # A pre-screen may merge the neighbours.
        if has_tolerance(config, method, network, facts.tasks, is_neural) and not pre_screen_names:
            parts = [{**parts[-1], "tolerance": _PULL_TOLERANCE}]
    else:
        parts = _choose_screen_for_graph(network) if is_neural else []
    parts = [spec for spec in parts if spec["name"] not in pre_screen_names]
    return parts if parts and is_screen_feasible(parts[-1], config, method, network) else []


def _is_neural(config: Config, facts: RunFacts) -> bool:
    """Return whether all given tasks are neural networks or have several layers.

    Without given tasks the class of the loss decides, and a user's own training loop counts as a neural network.
    """
    if facts.tasks:
        return all(isinstance(task, NetworkTask) or len(task.layers) > 1 for task in facts.tasks)
    is_loop = (config.task or {}).get("name") == _USER_LOOP_TASK
    return is_loop or find_builtin("task", facts.data.task) in NEURAL_LOSSES


def _has_one_linear_model(config: Config, method: Method, facts: RunFacts) -> bool:
    """Return whether one model serves all ranks, and the general rules would not bound a local majority.

    They do so by personalising, by a method's own bound, or by validating each message where a rank may get only one.
    """
    topology = facts.network.topology
    has_leaves = any(len(topology.sources(rank)) == 1 for rank in range(topology.size))
    can_validate = (facts.network.changing or has_leaves) and facts.can_hold_out and config.test_set != "common"
    has_own_rule = method._declare_bound() or method._learns_strength
    return not (facts.tasks_differ or config.personalise or can_validate or has_own_rule)


def _is_model_averaging(method: Method, network: Network) -> bool:
    """Return whether a method is defended by a screened average of its neighbours' models."""
    info = describe_graph(network)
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

    They serve neural networks where 'step-clipping' is too slow. The result is the geometric median alone if the
    smallest degree is 2 or the degrees differ widely, and an empty list if a rank has fewer than two neighbours.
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
