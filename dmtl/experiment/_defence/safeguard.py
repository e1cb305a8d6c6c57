"""Which screens really run, among the given ones and the method's own."""

from __future__ import annotations

from dmtl.core._needs import Sharing
from dmtl.core.types import Method, Needs
from dmtl.experiment._checked_run import Plan

__all__ = ["BUILT_IN", "bind_method", "name_defence", "screens_itself"]

BUILT_IN = "built-in"
"""The name of the screen that is part of a method."""


def name_defence(plan: Plan) -> str:
    """Return the screens that really run, joined by +. Without any it is 'average', or 'none' if nothing is mixed."""
    method = bind_method(plan)
    is_asked = Needs.UNSCREENED not in plan.algorithm.needs
    has_own = screens_itself(plan) and method._sharing is not Sharing.NOTHING
    names = [BUILT_IN] if has_own else []
    if is_asked and not (has_own and plan.screen.linear):
        names += [spec["name"] for spec in plan.config.screen]
    return "+".join(names) or "none"


def screens_itself(plan: Plan) -> bool:
    """Return whether a method reads the messages itself and states no weakness. A user's method may only omit that."""
    method = bind_method(plan)
    needs = plan.algorithm.needs
    is_ours = type(method).__module__.startswith("dmtl.")
    reads_itself = method.self_contained or Needs.UNSCREENED in needs or (is_ours and Needs.EDGEWISE in needs)
    return reads_itself and not method.exposure()


def bind_method(plan: Plan) -> Method:
    """Return the method on its graph, where it knows its weaknesses, and without the wrappers that hide them."""
    return plan.method._bind_to_graph(plan.info)
