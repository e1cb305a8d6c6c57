"""What a defence promises for a whole run."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import NamedTuple

from dmtl.core.arrays import Vec
from dmtl.core.task import Task

__all__ = ["UNHEARD", "Claim", "Evidence", "ForceLimit"]


class Evidence(Enum):
    """What a claim rests on. The value is printed."""

    PROVED = "proved"
    """It follows from the update rule."""
    ENFORCED = "enforced"
    """The code imposes it on estimates from the training rows, which proves nothing about new rows."""
    MEASURED = "measured, not proved"
    """It has been observed on other data than the run's."""


class Claim(NamedTuple):
    """A bound on the influence of Byzantine ranks. It says how wide it is, or that this is unknown."""

    width: str
    """A clause that says what stays how near to what."""
    conditions: str
    """A clause that names the assumptions."""
    evidence: Evidence
    needs_majority: bool = False
    """Whether the honest ranks must be connected, and at least three quarters of all."""

    def describe(self) -> str:
        """Return the claim as one clause."""
        return f"{self.width} ({self.evidence.value}; {self.conditions})"


class ForceLimit(NamedTuple):
    """How a method limits the force of each neighbour. Its model ends within force / curvature of learning alone."""

    setting: str
    """The name of the setting to which the force is proportional."""
    force: Callable[[Vec], float]
    """Returns the largest total force on a rank with these edge weights (k,)."""
    curvature: Callable[[Task], float]
    """Returns the least curvature of what resists that force, or 0 if none is known."""


UNHEARD = Claim("no message of a Byzantine rank moves an honest model", "the messages may be anything", Evidence.PROVED)
"""The claim of a run in which no honest rank uses such a message."""
