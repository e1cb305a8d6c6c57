"""The base classes of screens and pre-screens."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from sys import maxsize
from types import MappingProxyType
from typing import Any, ClassVar, Literal, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mat, Vec
from dmtl.core.messages import Mixed, View
from dmtl.core.piece import Piece, default
from dmtl.core.task import Task

__all__ = ["Bound", "PreScreen", "Screen"]


class Bound(NamedTuple):
    """|value - own| <= factor max_j |x_j - own| + length, j the honest neighbours: what malicious messages can do."""

    factor: float
    length: float = 0.0
    """in the units of the model"""


class _Rule(Piece, ABC):
    """What screens and pre-screens say of themselves."""

    __slots__ = ()

    units: ClassVar[Mapping[str, Literal["length", "coordinate"]]] = MappingProxyType({})
    """settings in the units of the model: the norm of a vector, or the value of one coordinate"""

    def least_neighbours(self) -> int:
        """Fewest neighbours it can work with; with fewer the run is refused."""
        return 0

    def capacity(self, neighbours: int) -> int:
        """Most Byzantine ranks among that many neighbours whose influence it bounds."""
        return 0

    @default
    def needs_held_out(self) -> bool:
        """Whether it judges models on held-out rows."""
        return False

    @default
    def judges(self) -> bool:
        """Whether it computes losses of the received vectors, which must be models of the task."""
        return self.needs_held_out

    @default
    def needs_byzantine(self) -> bool:
        """Whether ``View.colluders`` must name the Byzantine ranks: an oracle, for comparison."""
        return False


class Screen(_Rule):
    """A robust replacement for the weighted average."""

    __slots__ = ()

    linear: ClassVar[bool] = False
    """True for a fixed weighted sum: a bad row then shows in the result, and rows are examined only if it does"""
    by_coordinate: ClassVar[bool] = False
    """whether it has no memory and each coordinate of its answer depends on that coordinate of the rows alone"""
    measures_from_zero: ClassVar[bool] = False
    """whether a common shift of all vectors changes its choice, as the paper has it"""

    @default
    def anchored(self) -> bool:
        """Whether its answer stays near a point that no message moves, so that a method must take it undamped."""
        return False

    @default
    def by_neighbour(self) -> bool:
        """Whether it tells neighbours apart by their ranks, so that no pre-screen may merge them."""
        return self.needs_byzantine

    def most_neighbours(self) -> int:
        """Most neighbours among which it ends in bearable time."""
        return maxsize

    def lacks(self, task: Task, halves: bool) -> str:
        """What it needs of a task that this one does not have, and the way out; empty where nothing is missing.

        ``halves``: whether both halves of the task's rows can be used.
        """
        return ""

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Proven bound on its answer with ``byzantine`` malicious rows, first after the local one; None: none known."""
        return None

    def agreement(self, graph: Any) -> Any:
        """What is proven of agreement on a graph, a ``network.guarantees.Finding``; None: nothing."""
        return None

    def init(self, task: Task, view: View) -> Any:
        """Its state before round 0, per vector of a message; ``()`` for most."""
        return ()

    @abstractmethod
    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        """Combine ``rows`` (1 + k, d), the local vector first, with ``weights`` (1 + k,).

        Rejected rows are missing here and in ``view``: row 1 + p is from ``view.sources[p]``.
        """


class PreScreen(_Rule):
    """A map of the rows before a screen sees them; joined by ``+``."""

    __slots__ = ()

    merges: ClassVar[bool] = False
    """whether its rows are groups of neighbours, as ``groups`` says"""

    def spread(self, rows: int) -> float:
        """How much farther from the local vector it may put honest rows, as a factor; ``rows`` is 1 + k."""
        return 1.0

    def bound(self, neighbours: int, byzantine: int) -> Bound | None:
        """Proven bound on the distance of all its rows from the local vector, malicious ones too; None: none known."""
        return None

    def left(self, neighbours: int) -> int:
        """Number of rows beside the local one that come out of that many; more of more."""
        return neighbours

    def groups(self, neighbours: int, view: View) -> NDArray[np.intp] | None:
        """(k,) the row into which each neighbour is merged in this round; None: rows are not merged."""
        return None

    @abstractmethod
    def __call__(self, rows: Mat, weights: Vec, task: Task, view: View) -> Mat:
        """Return new rows (1 + k, d), or fewer if it merges them; row 0, the local one, is unchanged."""
