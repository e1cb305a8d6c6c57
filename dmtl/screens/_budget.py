"""Screens with a budget: a number of Byzantine neighbours that they are made for."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, ClassVar, Literal

from dmtl.core.errors import ConfigError
from dmtl.core.types import Bound, Screen, Vec

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph

__all__ = ["Budgeted"]


class Budgeted(Screen):
    """A screen that bounds the influence of up to b Byzantine neighbours.

    It needs ``factor`` b + ``extra`` neighbours, and none where b = 0.
    """

    __slots__ = ()

    letter: ClassVar[Literal["b", "f"]] = "f"
    """the setting that holds b, with the letter of the paper"""
    factor: ClassVar[int] = 2
    extra: ClassVar[int] = 0

    def __post_init__(self) -> None:
        if self.budget < 0:
            # a screen is registered under the name of its file
            name = type(self).__module__.rpartition(".")[2].lstrip("_").replace("_", "-")
            raise ConfigError(
                f"{name!r} has {self.letter}={self.budget}. "
                f"{self.letter} is the number of Byzantine neighbours, at least 0."
            )

    @property
    def budget(self) -> int:
        """b, the number of Byzantine neighbours that the screen is made for."""
        number: int = getattr(self, self.letter)
        return number

    def feasible(self, neighbours: int) -> int:
        """Return b, or the largest budget for which so few neighbours suffice: the graph may give a rank too few."""
        return max(min(self.budget, (neighbours - self.extra) // self.factor), 0)

    def least_neighbours(self) -> int:
        """Return ``factor`` b + ``extra``, as the docstring of the screen states it; 0 for b = 0."""
        return self.factor * self.budget + self.extra if self.budget else 0

    def capacity(self, neighbours: int) -> int:
        """Return b if there are enough neighbours for it, else 0."""
        return self.budget if neighbours >= self.least_neighbours() else 0

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        """Return the proven factor of ``bound``, for ``byzantine`` within the capacity; infinity: none is known."""
        return inf

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Return ``reach`` as a bound, within the capacity."""
        factor = self.reach(weights, byzantine, d) if byzantine <= self.capacity(len(weights) - 1) else inf
        return Bound(factor) if factor < inf else None

    def agreement(self, graph: HonestGraph) -> Finding | None:
        """Return what follows if the local vector stays where at most b neighbours differ from all others."""
        return graph.outvoting()
