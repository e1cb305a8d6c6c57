"""The base class of tasks, which hold a rank's data and loss, and its extensions for methods that need more.

A method declares its requirements as ``Needs``. A task that meets one inherits from the matching class, such as
``Smooth`` or ``Proximable``. A plain object with ``dim``, ``loss``, ``grad`` and ``evaluate`` is a task too (see
``as_task``), but it offers nothing else, whatever its other attributes are called.
"""

from dmtl.core.task._base import Layer, PlainTask, Task, as_task
from dmtl.core.task._extensions import (
    Clipping,
    Curved,
    Dual,
    Halving,
    Proximable,
    Reweighting,
    Smooth,
    Weighted,
    Windowed,
)
from dmtl.core.task._settings import TaskSettings

__all__ = [
    "Clipping",
    "Curved",
    "Dual",
    "Halving",
    "Layer",
    "PlainTask",
    "Proximable",
    "Reweighting",
    "Smooth",
    "Task",
    "TaskSettings",
    "Weighted",
    "Windowed",
    "as_task",
]
