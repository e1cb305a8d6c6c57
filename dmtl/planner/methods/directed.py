"""The choice of ``auto`` for linear models on a directed graph, if something rules out the mixed model."""

from __future__ import annotations

from dataclasses import replace
from statistics import median_low

import msgspec

from dmtl.algorithms.auto.mixed_model.method import Auto
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core._decision import Notice
from dmtl.core.errors import CompatibilityError
from dmtl.planner.checked_run import Plan
from dmtl.planner.choices.personalising import can_personalise
from dmtl.planner.choices.strength import find_obstacle_to_learning
from dmtl.planner.draft import Draft
from dmtl.settings.config import is_stated


def plan_directed_gossip(auto: Auto, draft: Draft) -> Plan | None:
    """Return the plan of screened gossip, or None if the tasks can neither learn a strength nor be personalised.

    Raises CompatibilityError if ``auto`` has settings of its other methods.
    """
    log = draft.settings
    has_fixed_strength = bool(find_obstacle_to_learning(log.config, draft.facts))
    method = Diffusion() if has_fixed_strength else Laplacian(strength="auto")
    if log.config.personalise is not False and can_personalise(log.config, method, draft.facts):
        log = log.set_without_record(personalise=True)
    elif has_fixed_strength:
        return None
    if replace(auto, summaries=True, validation_folds=0, trust_majority=True) != Auto():
        raise CompatibilityError(
            f"'auto' gossips on the directed graph {log.config.topology['name']!r}, so it takes no random effects and "
            f"no settings of its other methods. Leave them out, or make the links go both ways."
        )
    if not auto.trust_majority:
        reason = "on a directed graph 'auto' gossips, which follows the majority of a rank's neighbours."
        log = log.decide("algorithm.trust_majority", True, reason, Notice.WARNING)
    if not is_stated(log.request, "screen"):
        # --screen auto can cost the whole gain: it ignores a sole neighbour, and without personalising holds out rows.
        topology = draft.facts.network.topology
        has_several_sources = median_low(len(topology.sources(rank)) for rank in range(topology.size)) > 1
        screen = [{"name": "auto" if log.config.personalise and has_several_sources else "median"}]
        log = log._replace(request=msgspec.structs.replace(log.request, screen=screen)).set_without_record(
            screen=screen
        )
    return draft.plan_method(log, method)
