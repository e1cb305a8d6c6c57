"""Methods whose penalty is a normal prior, or close to one, so that the planner can estimate its strengths."""

from __future__ import annotations

from math import sqrt
from typing import NamedTuple

from dmtl.core.types import Method


class TaskPrior(NamedTuple):
    """The prior that the planner has estimated from the tasks, in the units of a ridge, and the size of the problem."""

    pull: float
    """The ridge with which a task's model should be pulled towards the centre of the others."""
    distance: float
    """The typical distance of a model from that centre."""
    ridge: float
    """The ridge of a task that learns alone."""
    own: float
    """The ridge on the part of a model that belongs to its task."""
    common: float
    """The ridge on the part that all tasks share."""
    task_count: int
    slope_count: int
    degree: float
    """The mean sum of a rank's edge weights."""
    mean_coupling: float
    """The mean edge weight."""
    has_open_delta: bool
    """Whether the method has a setting ``delta``, which the user has left to the planner."""

    def match_laplacian(self) -> dict[str, float]:
        """Return the strength of a Laplacian penalty with mixing weights."""
        return {"strength": self.pull / self.mean_coupling}

    def match_graph(self, delta: float) -> dict[str, float]:
        """Return the settings of a penalty whose precision of the tasks is strength (Laplacian + ``delta`` I)."""
        if self.has_open_delta:
            delta = self.degree * self.common / (self.task_count * self.own)
            return {"strength": self.own / (self.degree + delta), "delta": delta}
        return {"strength": 1 / max((self.degree + delta) / self.own, delta / self.ridge)}

    def match_learnt_relations(self, delta: float, trace: int = 1) -> dict[str, float]:
        """Return the strength of a penalty that learns a covariance of the tasks with this ``trace``."""
        # The tasks' own parts have this many singular values. Each gets the ridge strength |W|_* over its size.
        value_count = min(self.task_count, self.slope_count)
        ratio = (value_count + sqrt(value_count * self.own / self.common)) / trace
        return {"strength": self.own / (ratio + delta)}


class Estimated(Method):
    """A method whose unstated strengths the planner estimates before round 0."""

    __slots__ = ()

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior. By default it pulls towards a centre."""
        return {"strength": prior.pull}
