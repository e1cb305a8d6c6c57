"""Which components take an ``OnDevice`` in place of a numpy array."""

from __future__ import annotations

from inspect import isfunction
from typing import Any


def find_host_component(*components: Any) -> Any:
    """Return the first component, or part of one, that needs numpy, or None if all can run on a device.

    A class declares the ability by ``runs_on_device``. A subclass keeps it unless it replaces a method.
    """
    for component in components:
        if component is None:
            continue
        if not _has_ability(component):
            return component
        if (part := find_host_component(*component._list_parts())) is not None:
            return part
    return None


def _has_ability(component: Any) -> bool:
    for cls in type(component).__mro__:
        if "runs_on_device" in vars(cls):
            return bool(component.runs_on_device)
        if any(_replaces_method(type(component), cls, name) for name in vars(cls)):
            return False
    return False


def _replaces_method(subclass: type, cls: type, name: str) -> bool:
    """Return whether ``cls`` hides a method that its ``subclass`` would otherwise inherit. A dataclass hides none."""
    if name.startswith("__") and name != "__call__":
        return False
    later_classes = subclass.__mro__[subclass.__mro__.index(cls) + 1 :]
    return any(isfunction(vars(base).get(name)) for base in later_classes)
