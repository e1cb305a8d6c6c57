"""Adapt tasks that have no base class, and whose abilities beyond a gradient follow from the names of their members.

A member counts if it has the form that the first release asked for: a ``start`` that is a date, or ``layers`` that are
a number, are ignored. A task that inherits from ``Task`` declares its abilities, so its members are not inspected.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from numbers import Integral, Real
from operator import attrgetter
from typing import Any

import numpy as np

from dmtl.core import task as core_task
from dmtl.core.task import PlainTask, Task
from dmtl.legacy import can_call_with, warn_deprecated

__all__ = ["ABILITIES", "adopted_task"]

_ROWS = {"training_rows": Integral}

ABILITIES: Mapping[str, Mapping[str, Any]] = {
    "Batched": {"batches": Integral},
    "Clipping": {**_ROWS, "clipped_grad": 3},
    "Convex": {"strong_convexity": Real},
    "Counted": _ROWS,
    "Curved": {**_ROWS, "curvature": 1},
    "Dual": {"rows": np.ndarray, "ridge": Real, "conjugate": 1, "dual_step": 4, "dual_steps": 3},
    "Halving": {"half_grads": 2, "half_losses": 2},
    "Judging": {"held_out_rows": Integral, "held_out_losses": 1},
    "Layered": {"layers": Mapping},
    "Proximable": {"prox": 2},
    "Reweighting": {"reweighted_grad": 3},
    "Sharing": {"shared": slice},
    "Smooth": {"smoothness": Real},
    "Starting": {"start": 1},
    "Weighted": {**_ROWS, "row_losses": 1, "weighted_grad": 3, "blend": 2},
    "Windowed": {**_ROWS, "window": 2, "surprise": 1},
}
"""The members that each ability requires, each with its type or its number of arguments.

An ability that has no class in ``core.task`` belongs to ``Task`` itself.
"""


def adopted_task(task: Any) -> Any:
    """Wrap a task without a base class in an adapter that declares its abilities, and warn that this is deprecated.

    A task that has none of the ``ABILITIES``, and anything else, is returned unchanged. Pickles of adapted tasks refer
    to this function by its name.
    """
    if isinstance(task, Task) or not all(hasattr(task, name) for name in ("dim", "loss", "grad", "evaluate")):
        return task
    abilities = tuple(
        ability
        for ability, members in ABILITIES.items()
        if all(_has_form(getattr(task, name, None), form) for name, form in members.items())
    )
    if not abilities:
        return task
    adapter_class = _build_adapter_class(abilities)
    bases = [base.__name__ for base in adapter_class.__bases__[1:]] or ["Task"]
    warn_deprecated(
        f"offering {', '.join(_list_member_names(abilities))} without a base class, as {type(task).__name__} does,",
        f"{' and '.join(bases)} of dmtl.core.task",
    )
    return adapter_class(task)


def _has_form(member: Any, form: Any) -> bool:
    """Return whether a member takes ``form`` arguments, if ``form`` is a number, or else has the type ``form``."""
    return can_call_with(member, form) if isinstance(form, int) else isinstance(member, form)


def _list_member_names(abilities: tuple[str, ...]) -> list[str]:
    return sorted({name for ability in abilities for name in ABILITIES[ability]})


@cache
def _build_adapter_class(abilities: tuple[str, ...]) -> type[Any]:
    """Return a class that inherits these abilities, and forwards their members to the task that it wraps."""
    members: dict[str, Any] = {name: property(attrgetter(f"task.{name}")) for name in _list_member_names(abilities)}
    members["__reduce__"] = lambda self: (adopted_task, (self.task,))
    if "Windowed" in abilities:
        members["window"] = lambda self, first, last: type(self)(self.task.window(first, last))
    bases = [getattr(core_task, ability) for ability in abilities if ability in core_task.__all__]
    return type("AbleTask", (PlainTask, *bases), members)
