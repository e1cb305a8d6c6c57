"""Deprecated: the optional abilities of components in the first release, as protocols for ``isinstance``.

A component now declares an ability by its base class. Each name here warns with its own successor.
"""

from __future__ import annotations

from functools import cache
from types import new_class
from typing import Any, Protocol, runtime_checkable

from dmtl.core import task
from dmtl.legacy import warn_deprecated
from dmtl.legacy.members import restore_former_members
from dmtl.legacy.tasks import ABILITIES

SUCCESSOR = "the base classes in dmtl.core.task and dmtl.core.types"

_PROTOCOLS = {
    "Agreeing": ("agrees", "dmtl.Algorithm.consensus"),
    "Certified": ("lacks certificate vouched", "dmtl.algorithms.wrappers.certified.Certified"),
    "Dividing": ("parts", "dmtl.Algorithm.judging_tasks"),
    "Ending": ("over bound", "dmtl.Algorithm.done and optimality_gap"),
    "Enduring": ("endures_loss", "dmtl.Algorithm.tolerates_loss"),
    "Exposed": ("exposure", "dmtl.Algorithm.exposure"),
    "Knowing": ("needs_held_out needs_liars", "dmtl.Screen.needs_held_out and needs_byzantine"),
    "Limited": ("most_neighbours", "dmtl.Screen.most_neighbours"),
    "Merging": ("left groups", "dmtl.PreScreen.merges"),
    "Placeable": ("on", "dmtl.core.task.TaskSettings.on"),
    "Predicting": ("evaluate", "dmtl.Algorithm.evaluate"),
    "Scoring": ("needs_held_out", "dmtl.Algorithm.needs_held_out"),
    "Showing": ("shown", "dmtl.Algorithm.message_task"),
    "Telling": ("tell", "dmtl.Algorithm.metrics"),
    "Unruly": ("protocol wire", "dmtl.core.types.ProtocolAttack"),
    **{
        name: (" ".join(members), f"dmtl.core.task.{name}" if name in task.__all__ else f"dmtl.Task.{[*members][-1]}")
        for name, members in ABILITIES.items()
    },
}
"""name -> its members, and its successor"""

__all__ = sorted([*_PROTOCOLS, "Layer"])
__path__: list[str] = []  # it was a package, and ``legacy.paths`` finds its modules


def __getattr__(name: str) -> Any:
    """Return the protocol ``name``, or the class ``Layer``, with a deprecation warning that names its successor."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    warn_deprecated(f"dmtl.capabilities.{name}", "dmtl.core.task.Layer" if name == "Layer" else _PROTOCOLS[name][1])
    return task.Layer if name == "Layer" else _protocol(name)


@cache
def _protocol(name: str) -> type[Any]:
    """Return a protocol that only declares its members, so that it hides no default of a base class."""
    body = {"__module__": __name__, "__annotations__": dict.fromkeys(_PROTOCOLS[name][0].split(), Any)}
    return runtime_checkable(new_class(name, (Protocol,), exec_body=lambda namespace: namespace.update(body)))


warn_deprecated("the module dmtl.capabilities", SUCCESSOR)
restore_former_members()
