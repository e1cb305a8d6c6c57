"""The methods that need more planning than the three stages, and the functions that do it."""

from __future__ import annotations

from collections.abc import Callable
from pkgutil import resolve_name
from typing import cast

from dmtl.algorithms.regularised._screened.method import Screenable
from dmtl.core.lazy import is_instance_of
from dmtl.core.types import Method
from dmtl.experiment._auto_methods import AUTO, EMPIRICAL_BAYES, MIXED_MODEL
from dmtl.experiment._checked_run import Plan

__all__ = ["find_planner"]

_PLANNERS = {
    AUTO: "_auto.choice:plan_auto",
    MIXED_MODEL: "_auto.mixed_setup:plan_mixed_model",
    EMPIRICAL_BAYES: "_auto.sealed_setup:plan_empirical_bayes",
    "dmtl.algorithms.coupled.local:Local": "_alone:plan_local",
    "dmtl.algorithms.regularised._screened.method:Screenable": "_defence.screened_setup:plan_screened",
}
"""Functions of this package, for subclasses first. They are loaded on demand, because most runs need none."""


def find_planner(method: Method) -> Callable[..., Plan] | None:
    """Return the function that makes a plan from this method and a ``Draft``, or None if the method needs none."""
    path = next((path for kind, path in _PLANNERS.items() if is_instance_of(method, kind)), "")
    if not path or (isinstance(method, Screenable) and not method.screened):
        return None
    return cast("Callable[..., Plan]", resolve_name(f"{__package__}.{path}"))
