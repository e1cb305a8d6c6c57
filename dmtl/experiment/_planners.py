"""The methods that need more planning than the three stages, and the functions that do it."""

from __future__ import annotations

from collections.abc import Callable
from pkgutil import resolve_name
from typing import cast

from dmtl.core._needs import Sharing
from dmtl.core.lazy import is_instance_of
from dmtl.core.types import Method
from dmtl.experiment._checked_run import Plan

__all__ = ["find_planner"]

_PLANNERS = {
    "dmtl.algorithms._mixed_model.method:Auto": "_auto.choice:plan_auto",
    "dmtl.algorithms._mixed_model.method:MixedModel": "_auto.mixed_setup:plan_mixed_model",
    "dmtl.algorithms._empirical_bayes.method:EmpiricalBayes": "_auto.sealed_setup:plan_empirical_bayes",
    "dmtl.algorithms.coupled.local:Local": "_alone:plan_local",
}
"""Functions of this package, for subclasses first. They are loaded on demand, because most runs need none."""


def find_planner(method: Method) -> Callable[..., Plan] | None:
    """Return the function that makes a plan from this method and a ``Draft``, or None if the method needs none."""
    path = next((path for kind, path in _PLANNERS.items() if is_instance_of(method, kind)), "")
    if method._sharing is Sharing.SIGNED_MODELS:
        path = "_defence.screened_setup:plan_screened"
    if not path:
        return None
    return cast("Callable[..., Plan]", resolve_name(f"{__package__}.{path}"))
