"""Penalty strengths: a number, a percentage of the smallest strength that zeroes all parameters, or an estimate."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import fields, is_dataclass, replace
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple, TypeVar

from dmtl.core._component import Component
from dmtl.core._method import Method
from dmtl.core.arrays import Mat
from dmtl.core.errors import ConfigError

Strength = float | str
"""A number, or a percentage such as ``10%`` of the smallest strength at which the penalised part of all models is 0.

A percentage means the same on all data, whatever the scale of the targets and the number of tasks. In a sum of two
norms each term has its own strength, relative to the smallest one that makes it 0 without the other term.
Friedman, Hastie and Tibshirani, "Regularization paths for generalized linear models via coordinate descent", J.
Statistical Software 33, 2010 (for the lasso).
"""

P = TypeVar("P", bound=Component)


class Scaled(Component):
    """A component whose strengths may be relative, because they multiply norms that can make parameters exactly 0."""

    __slots__ = ()

    dual_norms: ClassVar[Mapping[str, Callable[[Mat], float]]] = MappingProxyType({})
    """For each setting that multiplies a norm, the dual of that norm."""
    norms: ClassVar[Mapping[str, Callable[[Mat], float]]] = MappingProxyType({})
    """For each setting that bounds a norm, that norm. 100% is its value after one step of steepest descent."""

    def penalised(self, gradients: Mat) -> Mat:
        """Map the gradients of all tasks (d, n) to gradients with respect to the penalised columns (d, m)."""
        return gradients


def get_numeric_strength(strength: Strength) -> float:
    """Return a numeric strength.

    Raises ConfigError for a relative one, which ``resolve_relative_strengths`` must convert first.
    """
    if isinstance(strength, str):
        raise ConfigError(
            f"the strength {strength!r} is relative to the gradients of all tasks, which are not known here. "
            f"Give a number, or use dmtl.simulate."
        )
    return strength


def check_strength(method: str, strength: Strength, name: str = "strength") -> None:
    """Raise ConfigError unless a strength is a finite, non-negative number or percentage."""
    try:
        value = _parse_percentage(strength) if isinstance(strength, str) else strength
    except ValueError:
        value = math.nan
    if not (math.isfinite(value) and value >= 0):
        raise ConfigError(
            f"'{method}' has {name}={strength}. {name} is a finite number of at least 0, or a percentage such as 10%."
        )


def is_relative(component: Component) -> bool:
    """Return whether a component, or a component among its settings, has a relative strength."""
    return bool(
        _find_relative_strengths(component, "dual_norms") or _find_relative_strengths(component, "norms")
    ) or any(map(is_relative, _get_nested_components(component).values()))


def resolve_relative_strengths(component: P, gradients: Mat, models: Callable[[], Mat] | None = None) -> P:
    """Return a copy of a component with every relative strength converted to a number.

    ``gradients`` (d, n) has a column for each task: the gradient of its loss at the point where the intercepts are
    optimal and all other parameters are 0, without the rows of the intercepts. For a norm g with the dual norm g°, that
    point is the solution if and only if g°(gradients) is at most the strength. If all gradients are 0, the strength is
    0, because no task gains from any other model. ``models`` returns the models (d, n) to which ``Scaled.norms``
    refers. Without it, and in nested components, the strengths that are relative to those norms stay as they are.
    """
    penalised_gradients = component.penalised(gradients) if isinstance(component, Scaled) else gradients
    numbers = {
        name: share * norm(penalised_gradients)
        for name, (share, norm) in _find_relative_strengths(component, "dual_norms").items()
    }
    if models:
        numbers |= {
            name: share * norm(models()) for name, (share, norm) in _find_relative_strengths(component, "norms").items()
        }
    nested_components = {
        name: resolve_relative_strengths(part, penalised_gradients)
        for name, part in _get_nested_components(component).items()
        if is_relative(part)
    }
    dataclass_instance: Any = component
    return replace(dataclass_instance, **numbers, **nested_components) if numbers or nested_components else component


def _find_relative_strengths(component: Component, kind: str) -> dict[str, tuple[float, Callable[[Mat], float]]]:
    """Return the fraction and the norm of each setting that is a percentage, by its name.

    ``kind`` is "norms" or "dual_norms", the attribute of ``Scaled`` that lists the settings to look at.
    """
    norms = getattr(component, kind) if isinstance(component, Scaled) else {}
    strengths = {name: getattr(component, name) for name in norms}
    return {
        name: (_parse_percentage(value), norms[name]) for name, value in strengths.items() if isinstance(value, str)
    }


def _get_nested_components(component: Any) -> dict[str, Component]:
    """Return the settings that are themselves components."""
    settings = fields(component) if is_dataclass(component) else ()
    values = {field.name: getattr(component, field.name) for field in settings}
    return {name: value for name, value in values.items() if isinstance(value, Component)}


def _parse_percentage(text: str) -> float:
    """Return the fraction that a percentage stands for, such as 0.1 for ``10%``. Other text raises ValueError."""
    number, percent, rest = text.partition("%")
    if not percent or rest.strip():
        raise ValueError(text)
    return float(number) / 100


class TaskPrior(NamedTuple):
    """The prior that the planner has estimated from the tasks, in the units of a ridge, and the size of the problem."""

    pull: float
    """The ridge with which a task's model should be pulled towards the centre of the others."""
    distance: float
    """The typical distance of a model from that centre."""
    ridge: float
    """The ridge of a task that learns alone."""
    own: float
    """The ridge on the part of a model that belongs to its task."""
    common: float
    """The ridge on the part that all tasks share."""
    task_count: int
    slope_count: int
    degree: float
    """The mean sum of a rank's edge weights."""
    mean_coupling: float
    """The mean edge weight."""
    has_open_delta: bool
    """Whether the method has a setting ``delta``, which the user has left to the planner."""

    def match_laplacian(self) -> dict[str, float]:
        """Return the strength of a Laplacian penalty with mixing weights."""
        return {"strength": self.pull / self.mean_coupling}

    def match_graph(self, delta: float) -> dict[str, float]:
        """Return the settings of a penalty whose precision of the tasks is strength (Laplacian + ``delta`` I)."""
        if self.has_open_delta:
            delta = self.degree * self.common / (self.task_count * self.own)
            return {"strength": self.own / (self.degree + delta), "delta": delta}
        return {"strength": 1 / max((self.degree + delta) / self.own, delta / self.ridge)}

    def match_learnt_relations(self, delta: float, trace: int = 1) -> dict[str, float]:
        """Return the strength of a penalty that learns a covariance of the tasks with this ``trace``."""
        # The tasks' own parts have this many singular values. Each gets the ridge strength |W|_* over its size.
        value_count = min(self.task_count, self.slope_count)
        ratio = (value_count + math.sqrt(value_count * self.own / self.common)) / trace
        return {"strength": self.own / (ratio + delta)}


class Estimated(Method):
    """A method whose unstated strengths the planner estimates, because its penalty is close to a normal prior."""

    __slots__ = ()

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior. By default it pulls towards a centre."""
        return {"strength": prior.pull}
