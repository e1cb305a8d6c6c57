"""Three members that methods had up to release 0.3.0, with the values of that release. Only dmtl's tests read them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from dmtl.legacy import warn_deprecated

__all__ = ["add_method_hints"]


def _make_zero_penalty_settings(method: Any) -> dict[str, Any]:
    from dmtl.algorithms.penalties import LowRank

    return {"penalty": LowRank(0.0)}


_CLASSES_WITH_STRENGTH = "ClusteredMTL Coupled JointSparse PMTL Relationship RelationshipNetwork TraceNorm"
_UNPENALISED: Mapping[str, Any] = {
    **{name: {"strength": 0.0} for name in _CLASSES_WITH_STRENGTH.split()},
    "CentralSolver": _make_zero_penalty_settings,
    "DMTC": {"step_size": 0.3},
    "DMTCJoint": {"step_size": 0.3},
    "DSML": {"threshold": 0.0},
    "Dinuzzo": {"share": 1.0, "strength": 1e-10},
    "DirtyModel": {"shared": 0.0, "own": 0.0},
    "FedSPD": {"components": 1},
    "Hierarchical": {"own": 1e-12, "common": 1e-12},
    "RMTFL": {"features": 0.0},
    "RobustMTL": {"low_rank": 0.0},
    "SMTL": _make_zero_penalty_settings,
}
_SUBLINEAR = {"DROM": True, "FrankWolfe": True}
_USES_RANK_NUMBERS: Mapping[str, bool | Callable[[Any], bool]] = {
    **dict.fromkeys(("EmpiricalBayes", "MOCHA", "ManyTaskHierarchy", "PairwiseGossip"), True),
    "Collaborative": lambda method: method.gossip,
    "FedEM": lambda method: method.learners > 0,
    "PrivateCoordinateDescent": lambda method: method.wake < 1,
}


class _Hint:
    """A former member whose value is looked up by the name of the nearest built-in class."""

    def __init__(self, name: str, values: Mapping[str, Any], default: Any) -> None:
        self._name = name
        self._values = values
        self._default = default

    def __get__(self, method: Any, owner: type) -> Any:
        if method is not None:  # Tools such as ``dataclasses`` and ``help`` read every attribute of a class.
            warn_deprecated(f"Method.{self._name}", "a table in your own tests")
        built_in_names = (base.__name__ for base in owner.__mro__ if base.__module__.startswith("dmtl."))
        value = next((self._values[name] for name in built_in_names if name in self._values), self._default)
        if not callable(value):
            return value
        return value(method) if method is not None or value is _make_zero_penalty_settings else self


def add_method_hints(method_class: Any) -> None:
    """Add the former members ``unpenalised``, ``sublinear`` and ``uses_rank_numbers`` to the class ``Method``."""
    method_class.unpenalised = _Hint("unpenalised", _UNPENALISED, {})
    method_class.sublinear = _Hint("sublinear", _SUBLINEAR, False)
    method_class.uses_rank_numbers = _Hint("uses_rank_numbers", _USES_RANK_NUMBERS, False)
