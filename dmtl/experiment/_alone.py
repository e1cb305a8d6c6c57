"""The defaults of ``local`` for networks, which have no step size of their own."""

from __future__ import annotations

from dmtl.algorithms._auto.networks._median_pull import MedianPull
from dmtl.algorithms.coupled.local import Local
from dmtl.experiment.plan import Draft, Plan

__all__ = ["NETWORK_LOSSES", "plan_local"]

NETWORK_LOSSES = ("mlp", "torch")


def plan_local(local: Local, draft: Draft) -> Plan:
    """Return the plan of ``local``. Without settings it takes the steps of 'median-pull' on a network."""
    is_network = (draft.config.task or {}).get("name") in NETWORK_LOSSES
    if is_network and local == Local() and not draft.config.stream:
        return draft.assemble(Local(steps=MedianPull().steps, optimizer="adam"))
    return draft.assemble(local)
