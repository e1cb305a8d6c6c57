"""Adapt components that use the member names of the first release, by subclasses that have the present names."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import cache
from operator import attrgetter
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.task import TaskSettings
from dmtl.core.types import Algorithm, Attack, Compressor, ProtocolAttack, Vec
from dmtl.legacy import can_call_with, warn_deprecated
from dmtl.legacy.tasks import adopted_task

__all__ = ["Chart", "adapt_class", "adapt_object"]

SUCCESSOR = "dmtl.algorithms.consensus.graph_info"
"""The module that the warning recommends when a program imports ``Chart`` from its former module."""


class Chart(NamedTuple):
    """The facts of the graph that the former hooks ``charted`` and ``gathered`` receive. ``GraphInfo`` succeeds it."""

    ranks: int
    diameter: int
    spectrum: tuple[float, ...]
    edges: NDArray[np.int64]
    couplings: Vec


def _to_chart(info: Any) -> Chart:
    return Chart(info.ranks, info.diameter, info.roots, info.edges, info.couplings)


def _call_charted(self: Any, info: Any) -> Any:
    """Implement ``on_graph`` by the former hook ``charted``."""
    return adapt_object("algorithm", self.charted(_to_chart(info)))


def _call_gathered(self: Any, tasks: Any, info: Any) -> Any:
    """Implement ``with_tasks`` by the former hook ``gathered``."""
    return [adapt_object("algorithm", algorithm) for algorithm in self.gathered(tasks, _to_chart(info))]


def _forward_to(name: str) -> property:
    """Return a property that reads the attribute ``name`` of the same object."""
    return property(attrgetter(name))


class _Former(NamedTuple):
    """A group of former optional members that a class must define together, and the members that succeed them."""

    members: Mapping[str, int | None]
    """The number of arguments of each former member, or None for a member that is a plain value."""
    successors: Mapping[str, Any]
    base: Callable[[], type[Any]] | None = None
    """A function that returns the class from which such a component now inherits."""


def _import_certified() -> type[Any]:
    from dmtl.algorithms.wrappers.certified import Certified

    return Certified


def _import_graph_method() -> type[Any]:
    from dmtl.algorithms.consensus.graph_info import GraphMethod

    return GraphMethod


def _import_central_method() -> type[Any]:
    from dmtl.algorithms.consensus.graph_info import CentralMethod

    return CentralMethod


def _import_omniscient() -> type[Any]:
    from dmtl.attacks.omniscient import Omniscient

    return Omniscient


_FORMER_MEMBERS: Mapping[str, tuple[_Former, ...]] = {
    "algorithm": (
        _Former({"agrees": None}, {"consensus": _forward_to("agrees")}),
        _Former({"endures_loss": None}, {"tolerates_loss": _forward_to("endures_loss")}),
        _Former({"parts": 3}, {"judging_tasks": _forward_to("parts"), "divides_rows": True}),
        _Former({"over": 1, "bound": 1}, {"done": _forward_to("over"), "optimality_gap": _forward_to("bound")}),
        _Former({"tell": 2}, {"metrics": _forward_to("tell")}),
        _Former({"shown": 2}, {"message_task": _forward_to("shown")}),
        _Former(
            {"vouched": 1, "certificate": 3, "lacks": 1}, {"certified_model": _forward_to("vouched")}, _import_certified
        ),
        _Former({"charted": 1}, {"on_graph": _call_charted}, _import_graph_method),
        _Former({"gathered": 2}, {"with_tasks": _call_gathered}, _import_central_method),
    ),
    "attack": (
        _Former(
            {"wire": 1, "protocol": None},
            {"transmit": _forward_to("wire"), "breaks_off": property(lambda self: self.protocol == "breaks off")},
            lambda: ProtocolAttack,
        ),
    ),
    "pre-screen": (_Former({"left": 1, "groups": 2}, {"merges": True}),),
    "screen": (_Former({"needs_liars": None}, {"needs_byzantine": _forward_to("needs_liars")}),),
    "task": (_Former({"on": 1}, {"uses_device": True}),),
}

_BASES: Mapping[str, Any] = {"algorithm": Algorithm, "attack": Attack, "compressor": Compressor}


def adapt_class(kind: str, user_class: Any) -> Any:
    """Return a subclass that adds the successors of a class's former members, or the class itself if it needs none.

    Each former member gives a warning. A task without its base class also gets a ``build`` that adapts its result.
    """
    adapter, warnings = _build_adapter_class(kind, user_class)
    for former_usage, successor in warnings:
        warn_deprecated(former_usage, successor)
    return adapter


def adapt_object(kind: str, component: Any) -> Any:
    """Return the component if it has the base class of its kind, or else an adapter that shares its attributes."""
    if isinstance(component, _BASES[kind]):
        return component
    warn_deprecated(
        f"{type(component).__name__} as an object without a base class", f"dmtl.core.types.{_BASES[kind].__name__}"
    )
    cls = _add_base(adapt_class(kind, type(component)), _BASES[kind])
    adapter: Any = object.__new__(cls)
    for name, member in inspect.getmembers_static(type(component), inspect.ismemberdescriptor):
        if hasattr(component, name):
            member.__set__(adapter, getattr(component, name))
    if hasattr(component, "__dict__"):
        object.__setattr__(adapter, "__dict__", vars(component))
    return adapter


@cache
def _add_base(cls: type[Any], base: type[Any]) -> type[Any]:
    return cls if issubclass(cls, base) else _make_subclass(cls, [base], {})


@cache
def _build_adapter_class(kind: str, user_class: type[Any]) -> tuple[type[Any], list[tuple[str, str]]]:
    """Return the adapted class, and the pairs of former usage and successor to warn of.

    The result is cached, because instances of two different dataclasses are never equal.
    """
    members: dict[str, Any] = {}
    bases, warnings = [], []
    for group in _FORMER_MEMBERS.get(kind, ()):
        has_members = all(
            _has_matching_member(user_class, name, argument_count) for name, argument_count in group.members.items()
        )
        if has_members and not any(_has_user_member(user_class, name) for name in group.successors):
            members |= group.successors
            bases += [group.base()] if group.base else []
            base_advice = f", in a subclass of {bases[-1].__name__}" if group.base else ""
            first_name, *_ = group.members
            warnings.append((f"{user_class.__name__}.{first_name}", " and ".join(group.successors) + base_advice))
    if (
        kind == "attack"
        and _has_matching_member(user_class, "informed", 1)
        and not issubclass(user_class, _import_omniscient())
    ):
        members["informed"] = lambda self, known: adapt_object(kind, user_class.informed(self, known))
        bases.append(_import_omniscient())
        warnings.append((f"{user_class.__name__}.informed without a base class", "a subclass of Omniscient"))
    if kind == "task" and not issubclass(user_class, TaskSettings):
        members["build"] = _wrap_build(inspect.getattr_static(user_class, "build"))
    return _make_subclass(user_class, bases, members) if members else user_class, warnings


def _wrap_build(build: Any) -> Callable[..., Any]:
    """Return a ``build`` method that adapts the task which the user's ``build`` returns."""

    def build_and_adapt(self: Any, data: Any) -> Any:
        return adopted_task(build.__get__(self, type(self))(data))

    return build_and_adapt


def _make_subclass(cls: type[Any], bases: list[type[Any]], members: Mapping[str, Any]) -> type[Any]:
    """Return a subclass with the name and module of ``cls``, because a run's configuration refers to it by these."""
    identity = {name: getattr(cls, name) for name in ("__module__", "__qualname__", "__doc__")}
    return type(cls.__name__, (cls, *bases), {**identity, **members})


def _has_user_member(cls: type[Any], name: str) -> bool:
    """Return whether a user-defined class in the hierarchy of ``cls`` defines the member ``name``."""
    return any(
        name in vars(base) or name in inspect.get_annotations(base)
        for base in cls.__mro__
        if not base.__module__.startswith("dmtl.")
    )


def _has_matching_member(cls: type[Any], name: str, argument_count: int | None) -> bool:
    """Return whether the user defines the member ``name``, with this number of arguments unless the number is None."""
    return _has_user_member(cls, name) and (
        argument_count is None or can_call_with(getattr(cls, name, None), 1 + argument_count)
    )
