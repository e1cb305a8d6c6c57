"""The base class of screens with a budget, the number of Byzantine neighbours that they are made to withstand."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, ClassVar, Literal

from dmtl.core.errors import ConfigError
from dmtl.core.types import Bound, Screen, Vec

if TYPE_CHECKING:
    from dmtl.network.guarantees import Finding, HonestGraph


class Budgeted(Screen):
    """A screen that bounds the influence of up to b Byzantine neighbours.

    It needs at least ``factor`` * b + ``extra`` neighbours. With b = 0 it works with any number.
    """

    __slots__ = ()

    letter: ClassVar[Literal["b", "f"]] = "f"
    """The name of the setting that holds the budget b. It follows the notation of the screen's paper."""
    factor: ClassVar[int] = 2
    extra: ClassVar[int] = 0

    def __post_init__(self) -> None:
        if self.budget < 0:
            # A screen is registered under the name of its file.
            name = type(self).__module__.rpartition(".")[2].lstrip("_").replace("_", "-")
            raise ConfigError(
                f"{name!r} has {self.letter}={self.budget}. "
                f"{self.letter} is the number of Byzantine neighbours, at least 0."
            )

    @property
    def budget(self) -> int:
        """The number b of Byzantine neighbours that the screen is made to withstand."""
        number: int = getattr(self, self.letter)
        return number

    def feasible(self, neighbours: int) -> int:
        """Return the budget b, reduced to the largest one that this number of neighbours supports.

        The graph may give a rank too few neighbours for the full budget.
        """
        return max(min(self.budget, (neighbours - self.extra) // self.factor), 0)

    def least_neighbours(self) -> int:
        """Return the minimum number of neighbours, which is ``factor`` * b + ``extra``, or 0 for b = 0."""
        return self.factor * self.budget + self.extra if self.budget else 0

    def capacity(self, neighbours: int) -> int:
        """Return the budget b if there are enough neighbours for it, or else 0."""
        return self.budget if neighbours >= self.least_neighbours() else 0

    def reach(self, weights: Vec, byzantine: int, d: int) -> float:
        """Return the proven factor c in |output - local vector| <= c * (largest honest distance), or infinity if none.

        The number ``byzantine`` of malicious neighbours must be within the screen's capacity.
        """
        return inf

    def bound(self, weights: Vec, byzantine: int, d: int) -> Bound | None:
        """Return a bound with the factor from ``reach``, or None if it is unknown or the capacity is exceeded."""
        factor = self.reach(weights, byzantine, d) if byzantine <= self.capacity(len(weights) - 1) else inf
        return Bound(factor) if factor < inf else None

    def agreement(self, graph: HonestGraph) -> Finding | None:
        """Return the finding on consensus for a rule that ignores up to b neighbours who differ from all others."""
        return graph.outvoting()
