"""The choice of ``auto`` for a stream."""

from __future__ import annotations

from dataclasses import replace

from dmtl.algorithms._mixed_model.method import Auto
from dmtl.algorithms.online._hedged_stream import HedgedStream
from dmtl.core.errors import CompatibilityError
from dmtl.experiment._checked_run import Plan
from dmtl.experiment._planner.draft import Draft
from dmtl.experiment._planner.streams import plan_hedged_stream
from dmtl.experiment.config import is_stated

__all__ = ["plan_stream"]


def plan_stream(auto: Auto, draft: Draft) -> Plan | None:
    """Return the plan of 'hedged-stream', or None if a step size on a directed graph asks for 'median-pull'."""
    if auto.step_size is not None and draft.facts.network.topology.directed:
        return None
    if replace(auto, summaries=True, validation_folds=0, trust_majority=True) != Auto():
        raise CompatibilityError(
            "'auto' has settings of its other methods, and needs none on a stream. Leave them out."
        )
    if not is_stated(draft.settings.request, "screen"):
        reason = "'auto' takes the median of the neighbours' models; 'hedged-stream' by itself takes their average."
        draft = draft._replace(settings=draft.settings.decide("screen", [{"name": "median"}], reason))
    return plan_hedged_stream(HedgedStream(), draft)
