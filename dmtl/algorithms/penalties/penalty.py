"""The base class of penalties, and the structure that a penalty may offer beyond a proximal map.

A method that needs such a structure asks for the class: ``Summed`` for a proximal map that each task computes from one
sum, ``Gauge`` for a dual norm, and so on. A penalty inherits from every class whose members it has.
"""

from __future__ import annotations

from abc import ABC, abstractmethod

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core._component import Component, default
from dmtl.core.types import Mat, Vec

__all__ = ["Gauge", "Linked", "Penalty", "Placed", "Separable", "Split", "Summed", "columns", "parts_of"]


class Penalty(Component, ABC):
    """A convex function g of the matrix W (D, T) of all tasks' variables, one column per task.

    D is d, or 2 d where each model is the sum of two parts with different penalties, one part above the other.
    """

    __slots__ = ()

    @default
    def copies(self) -> int:
        """Number of parts of a model: 1, or 2 for the sum of an upper and a lower part."""
        return 1

    @default
    def on_intercepts(self) -> bool:
        """Whether it is for the tasks' intercepts too; else methods apply it to W without their rows."""
        return False

    @abstractmethod
    def value(self, w: Mat) -> float:
        """g(W); infinite outside its domain."""

    @abstractmethod
    def prox(self, v: Mat, step: float) -> Mat:
        """argmin_W step g(W) + |W - V|_F^2 / 2, (D, T), for ``step`` > 0."""


class Gauge(Penalty):
    """A penalty that is a norm times its strength: its dual norm gives certificates of optimality."""

    __slots__ = ()

    @abstractmethod
    def dual(self, g: Mat) -> float:
        """The smallest c with <G, W> <= c g(W) for all W: the dual norm of G over the strength."""


class Summed(Penalty):
    """A penalty whose proximal map each task computes for itself from one sum over all tasks.

    Column t of ``prox(V, step)`` is ``shrink(v_t, sum_s summary(v_s), step)``.
    """

    __slots__ = ()

    @abstractmethod
    def length(self, d: int) -> int:
        """Length of the summary of a column of d numbers."""

    @abstractmethod
    def summary(self, v: Vec) -> Vec:
        """(length,) a task's term of the sum."""

    @abstractmethod
    def shrink(self, v: Vec, total: Vec, step: float) -> Vec:
        """(D,) a task's column of the proximal map."""


class Separable(Summed):
    """A sum of penalties of single columns: a task needs nothing of the others."""

    __slots__ = ()

    def length(self, d: int) -> int:
        """Return 0."""
        return 0

    def summary(self, v: Vec) -> Vec:
        """Return an empty vector."""
        return v[:0]

    def shrink(self, v: Vec, total: Vec, step: float) -> Vec:
        """Return the proximal map of a single column."""
        return self.prox(v[:, None], step)[:, 0]


class Split(Penalty):
    """A penalty of two parts, one of which is a sum of norms of columns, so that each task knows its own term of it."""

    __slots__ = ()

    @property
    @abstractmethod
    def private(self) -> tuple[int, Gauge]:
        """The place of that part, 0 the upper and 1 the lower one, and its penalty."""


class Placed(Penalty):
    """A penalty that treats tasks differently: each needs its own number."""

    __slots__ = ()

    @abstractmethod
    def placed(self, rank: int) -> Penalty:
        """The penalty for the task of that rank."""


class Linked(Component, ABC):
    """Settings of a penalty that depends on the edges of the graph or on the number of tasks."""

    __slots__ = ()

    @abstractmethod
    def linked(self, info: GraphInfo) -> Penalty:
        """The penalty on that graph."""


def parts_of(w: Mat, copies: int) -> tuple[Mat, ...]:
    """Return the upper and the lower part of W (D, T) or of a column (D,); W alone for one copy."""
    return (w,) if copies == 1 else (w[: len(w) // 2], w[len(w) // 2 :])


def columns(w: Mat, copies: int) -> Mat:
    """Return the models (d, T) of W (D, T): the sum of its parts."""
    return w if copies == 1 else w[: len(w) // 2] + w[len(w) // 2 :]
