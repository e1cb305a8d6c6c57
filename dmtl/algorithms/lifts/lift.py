"""The base class of lifted forms of penalties."""

from __future__ import annotations

from abc import ABC, abstractmethod

import numpy as np

from dmtl.core._component import Component, default
from dmtl.core.types import Mat, Vec

__all__ = ["Lift", "Pair"]

Pair = tuple[Vec, Mat]
"""(p,) the private variable u of a rank and (copies, q) its copies of the shared variable z"""


class Lift(Component, ABC):
    """A penalty g of W as min over z of sum_t phi_t(u_t, z): ranks agree on z, and u_t stays on its rank.

    The problem becomes min sum_t [f_t(model(u_t, z_t)) + phi_t(u_t, z_t)], z_t equal on all edges. phi_t is the sum of
    a smooth part, whose gradient is added to that of f_t, and of a part with a proximal map. Where that map is known
    for two terms of phi_t and not for their sum, a rank holds one copy of z for each term, and these have to agree too.
    Variables are scaled such that the distance of (u, z) is the Euclidean one.
    """

    __slots__ = ()

    @default
    def copies(self) -> int:
        """Number of copies of z on a rank, at least 1."""
        return 1

    @default
    def smooth(self) -> bool:
        """Whether phi_t has only a smooth part."""
        return False

    @default
    def unit(self) -> float:
        """The factor with which u contains the model."""
        return 1.0

    def sizes(self, d: int) -> tuple[int, int]:
        """(p, q): the lengths of u and of one copy of z."""
        return d, d

    @abstractmethod
    def start(self, x0: Vec) -> Pair:
        """u (p,) and z (copies, q) at the model ``x0`` (d,), the same on all ranks."""

    def model(self, u: Vec, z: Mat) -> Vec:
        """(d,) the model."""
        return u

    def column(self, u: Vec, z: Mat) -> Vec:
        """(D,) the rank's column of W as it is reported: the model, or its upper part above its lower part."""
        return self.model(u, z)

    def smoothness(self, loss: float) -> float:
        """Lipschitz constant of the smooth part's gradient, where that of the loss is ``loss``."""
        return loss

    def grad(self, u: Vec, z: Mat, g: Vec) -> Pair:
        """The smooth part's gradient, ``g`` (d,) being that of the loss at the model."""
        return g, np.zeros_like(z)

    @abstractmethod
    def prox(self, u: Vec, z: Mat, step: float) -> Pair:
        """Proximal map of ``step`` times the other part."""
