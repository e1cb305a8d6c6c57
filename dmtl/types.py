"""Deprecated: the types of the first release. Their successors are in ``dmtl.core.types``."""

from __future__ import annotations

from typing import Any, Protocol

from dmtl.core.types import (
    Algorithm,
    Attack,
    Block,
    Exchange,
    Inbox,
    Mask,
    Mat,
    Mix,
    Mixed,
    Needs,
    Outbox,
    PreScreen,
    Screen,
    TimeVarying,
    Vec,
    View,
)
from dmtl.legacy import warn_deprecated
from dmtl.legacy.members import restore_former_members

__all__ = [
    "Algorithm",
    "Attack",
    "Block",
    "Exchange",
    "Inbox",
    "Mask",
    "Mat",
    "Mix",
    "Mixed",
    "Needs",
    "Outbox",
    "PreScreen",
    "Screen",
    "Task",
    "TimeVarying",
    "Vec",
    "View",
]


class Task(Protocol):
    """A loss on one flat vector. Unlike ``dmtl.Task`` it is no base class: a subclass has abilities by its members."""

    dim: int

    def loss(self, w: Vec, rng: Any = None) -> float:
        """Training objective at ``w`` (d,)."""

    def grad(self, w: Vec, rng: Any = None) -> Vec:
        """A (sub)gradient of ``loss`` at ``w``, (d,)."""

    def evaluate(self, w: Vec) -> Any:
        """Metrics by name."""


warn_deprecated("the module dmtl.types", "dmtl.core.types")
restore_former_members()
