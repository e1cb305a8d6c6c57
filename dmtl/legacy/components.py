"""Components with the member names of the first release: each becomes a subclass with the present names."""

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
from dmtl.legacy import takes, warn
from dmtl.legacy.tasks import adopted_task

__all__ = ["Chart", "adopted_class", "adopted_object"]

SUCCESSOR = "dmtl.algorithms.consensus.graph_info"
"""of the former module of ``Chart``"""


class Chart(NamedTuple):
    """What ``charted`` and ``gathered`` are told of the graph; the successor is ``GraphInfo``."""

    ranks: int
    diameter: int
    spectrum: tuple[float, ...]
    edges: NDArray[np.int64]
    couplings: Vec


def _chart(info: Any) -> Chart:
    return Chart(info.ranks, info.diameter, info.roots, info.edges, info.couplings)


def _on_graph(self: Any, info: Any) -> Any:
    return adopted_object("algorithm", self.charted(_chart(info)))


def _with_tasks(self: Any, tasks: Any, info: Any) -> Any:
    return [adopted_object("algorithm", algorithm) for algorithm in self.gathered(tasks, _chart(info))]


def _to(name: str) -> property:
    return property(attrgetter(name))


class _Former(NamedTuple):
    """An optional member, or several that count together."""

    members: Mapping[str, int | None]
    """name -> number of arguments; None: a value"""
    successors: Mapping[str, Any]
    base: Callable[[], type[Any]] | None = None
    """returns the class from which such a component now inherits"""


def _import_certified() -> type[Any]:
    from dmtl.algorithms.wrappers.certified import Certified

    return Certified


def _graph_method() -> type[Any]:
    from dmtl.algorithms.consensus.graph_info import GraphMethod

    return GraphMethod


def _central_method() -> type[Any]:
    from dmtl.algorithms.consensus.graph_info import CentralMethod

    return CentralMethod


def _omniscient() -> type[Any]:
    from dmtl.attacks.omniscient import Omniscient

    return Omniscient


_FORMER: Mapping[str, tuple[_Former, ...]] = {
    "algorithm": (
        _Former({"agrees": None}, {"consensus": _to("agrees")}),
        _Former({"endures_loss": None}, {"tolerates_loss": _to("endures_loss")}),
        _Former({"parts": 3}, {"judging_tasks": _to("parts"), "divides_rows": True}),
        _Former({"over": 1, "bound": 1}, {"done": _to("over"), "optimality_gap": _to("bound")}),
        _Former({"tell": 2}, {"metrics": _to("tell")}),
        _Former({"shown": 2}, {"message_task": _to("shown")}),
        _Former({"vouched": 1, "certificate": 3, "lacks": 1}, {"certified_model": _to("vouched")}, _import_certified),
        _Former({"charted": 1}, {"on_graph": _on_graph}, _graph_method),
        _Former({"gathered": 2}, {"with_tasks": _with_tasks}, _central_method),
    ),
    "attack": (
        _Former(
            {"wire": 1, "protocol": None},
            {"transmit": _to("wire"), "breaks_off": property(lambda self: self.protocol == "breaks off")},
            lambda: ProtocolAttack,
        ),
    ),
    "pre-screen": (_Former({"left": 1, "groups": 2}, {"merges": True}),),
    "screen": (_Former({"needs_liars": None}, {"needs_byzantine": _to("needs_liars")}),),
    "task": (_Former({"on": 1}, {"uses_device": True}),),
}

_BASES: Mapping[str, Any] = {"algorithm": Algorithm, "attack": Attack, "compressor": Compressor}


def adopted_class(kind: str, given_class: Any) -> Any:
    """Return a subclass with the successors of a class's former members; the class itself if it has none."""
    adapter, warnings = _adapter(kind, given_class)
    for former, successor in warnings:
        warn(former, successor)
    return adapter


def adopted_object(kind: str, component: Any) -> Any:
    """Return a component without a base class as an object with the same attributes that has one."""
    if isinstance(component, _BASES[kind]):
        return component
    warn(f"{type(component).__name__} as an object without a base class", f"dmtl.core.types.{_BASES[kind].__name__}")
    cls = _add_base(adopted_class(kind, type(component)), _BASES[kind])
    twin: Any = object.__new__(cls)
    for name, member in inspect.getmembers_static(type(component), inspect.ismemberdescriptor):
        if hasattr(component, name):
            member.__set__(twin, getattr(component, name))
    if hasattr(component, "__dict__"):
        object.__setattr__(twin, "__dict__", vars(component))
    return twin


@cache
def _add_base(cls: type[Any], base: type[Any]) -> type[Any]:
    return cls if issubclass(cls, base) else _subclass(cls, [base], {})


@cache
def _adapter(kind: str, given_class: type[Any]) -> tuple[type[Any], list[tuple[str, str]]]:
    """Return the adapted class and what to warn of; cached, since dataclasses of two classes are never equal."""
    members: dict[str, Any] = {}
    bases, warnings = [], []
    for former in _FORMER.get(kind, ()):
        offered = all(_defines(given_class, name, count) for name, count in former.members.items())
        if offered and not any(_own(given_class, name) for name in former.successors):
            members |= former.successors
            bases += [former.base()] if former.base else []
            inherited = f", in a subclass of {bases[-1].__name__}" if former.base else ""
            first, *_ = former.members
            warnings.append((f"{given_class.__name__}.{first}", " and ".join(former.successors) + inherited))
    if kind == "attack" and _defines(given_class, "informed", 1) and not issubclass(given_class, _omniscient()):
        members["informed"] = lambda self, known: adopted_object(kind, given_class.informed(self, known))
        bases.append(_omniscient())
        warnings.append((f"{given_class.__name__}.informed without a base class", "a subclass of Omniscient"))
    if kind == "task" and not issubclass(given_class, TaskSettings):
        members["build"] = _wrap_build(inspect.getattr_static(given_class, "build"))
    return _subclass(given_class, bases, members) if members else given_class, warnings


def _wrap_build(build: Any) -> Callable[..., Any]:
    def adopting(self: Any, data: Any) -> Any:
        return adopted_task(build.__get__(self, type(self))(data))

    return adopting


def _subclass(cls: type[Any], bases: list[type[Any]], members: Mapping[str, Any]) -> type[Any]:
    """Return a subclass of the same name, by which a run's configuration refers to it."""
    same = {name: getattr(cls, name) for name in ("__module__", "__qualname__", "__doc__")}
    return type(cls.__name__, (cls, *bases), {**same, **members})


def _own(cls: type[Any], name: str) -> bool:
    """Return whether the user's classes have a member, and not only the base classes."""
    return any(
        name in vars(base) or name in inspect.get_annotations(base)
        for base in cls.__mro__
        if not base.__module__.startswith("dmtl.")
    )


def _defines(cls: type[Any], name: str, arguments: int | None) -> bool:
    return _own(cls, name) and (arguments is None or takes(getattr(cls, name, None), 1 + arguments))
