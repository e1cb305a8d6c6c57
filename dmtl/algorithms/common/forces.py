"""Methods in which a neighbour acts through one dual per edge, in a ball that the trust of a screen scales."""

from __future__ import annotations

from abc import abstractmethod
from dataclasses import replace
from math import inf
from typing import Any, ClassVar, Self, cast

import numpy as np

from dmtl.core._claim import ForceLimit
from dmtl.core._decision import Circumstances, Decision, list_changes
from dmtl.core.errors import ConfigError
from dmtl.core.types import Method, Needs, Task, Vec, View

__all__ = ["CAP", "BoundedForce", "Capped", "radii"]

CAP = 0.1
"""largest force of a neighbour where a screen needs one and none is given: the default of 'network-lasso'"""


class BoundedForce(Method):
    """A method whose model ends within force / curvature of the local baseline, whatever the neighbours send."""

    __slots__ = ()

    limit: ClassVar[str]
    """the setting to which the force is proportional"""
    _preferred_screen: ClassVar[str] = "gate-cap-anchor"
    """Without a ridge of the method's, only held-out rows reveal a force along what the training rows leave open."""
    _screen_for_few_rows: ClassVar[str] = "cs-plus"

    @abstractmethod
    def defended(self, screened: bool, byzantine: int) -> Self:
        """The method with its defaults for a run with or without a screen, and so many Byzantine neighbours at most."""

    @abstractmethod
    def force(self, couplings: Vec) -> float:
        """Largest total force on a rank with these edge weights (k,); infinite: it claims no bound."""

    def curvature(self, task: Task) -> float:
        """Least curvature of what resists that force; 0: none is known."""
        return task.strong_convexity

    @property
    def _force_limit(self) -> ForceLimit:
        return ForceLimit(self.limit, self.force, self.curvature)

    def _decide_settings(self, run: Circumstances) -> list[Decision]:
        reason = f"{run.name!r} limits its neighbours as the screen and the known attackers require."
        return [
            *super()._decide_settings(run),
            *list_changes(self, self.defended(run.has_screen, run.attackers), reason),
        ]


class Capped(BoundedForce):
    """A method whose duals are bounded by an optional setting ``cap``; with a cap it asks the screen."""

    __slots__ = ()

    cap: float | None
    screened: bool

    limit: ClassVar[str] = "cap"

    def check_cap(self, name: str) -> None:
        """Raise ConfigError for a cap that is no force."""
        if self.cap is not None and not self.cap >= 0:
            raise ConfigError(f"{name!r} has cap={self.cap}. cap is a force, at least 0; leave it out for no limit.")

    @property
    def largest(self) -> float:
        """The cap as a number."""
        return inf if self.cap is None else self.cap

    @property
    def asks(self) -> bool:
        """Whether it asks the screen for its trust."""
        return self.screened and self.cap is not None

    @property
    def screening(self) -> Needs:
        """Its needs as to neighbours and screen."""
        return Needs.EDGEWISE if self.asks else Needs.EDGEWISE | Needs.UNSCREENED

    def defended(self, screened: bool, byzantine: int) -> Self:
        """Return the method with a cap, if a screen is to scale one."""
        wanted = screened and self.screened and self.cap is None
        return replace(cast(Any, self), cap=CAP) if wanted else self

    def force(self, couplings: Vec) -> float:
        """Return the sum of the caps of all edges."""
        return inf if self.largest == inf else self.largest * float(couplings.sum())


def radii(cap: float, trust: Vec, view: View) -> Vec:
    """Return cap a_j trust_j for each edge (k,); without trust that is 0, also for an infinite cap."""
    shares = view.couplings * trust
    edge_radii: Vec = np.where(shares > 0, cap, np.zeros_like(shares)) * shares
    return edge_radii
