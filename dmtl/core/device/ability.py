"""Which components take an ``OnDevice`` in place of a numpy array."""

from __future__ import annotations

from typing import Any

from dmtl.core.inheritance import is_declared


def find_host_component(*components: Any) -> Any:
    """Return the first component, or part of one, that needs numpy, or None if all can run on a device.

    A class declares the ability by ``runs_on_device``. A user's subclass inherits that only if it keeps the update.
    """
    for component in components:
        if component is None:
            continue
        if not (getattr(component, "runs_on_device", False) and is_declared(type(component), "runs_on_device")):
            return component
        if (part := find_host_component(*component._list_parts())) is not None:
            return part
    return None
