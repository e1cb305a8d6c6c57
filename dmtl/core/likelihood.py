"""Tasks whose rows have a likelihood, so that a method can weigh priors by their evidence."""

from __future__ import annotations

from abc import abstractmethod
from typing import NamedTuple

from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec
from dmtl.core.piece import default
from dmtl.core.task import Task

__all__ = ["Expansion", "Likelihood"]


class Expansion(NamedTuple):
    """The derivatives of ``Likelihood.misfit`` at a model, which is a matrix (q, c) row by row; in double precision."""

    slope: Vec
    """(q c,) the gradient"""
    features: Mat
    """(q, q)"""
    scores: Mat
    """(c, c); the Hessian is the Kronecker product of both matrices: exactly for c = 1, and otherwise nearly"""


class Likelihood(Task):
    """A linear model of q features with c scores for each row; its ``intercepts`` are none, or c."""

    __slots__ = ()

    @default
    def has_noise(self) -> bool:
        """Whether targets have Gaussian noise of unknown variance; otherwise they are classes or counts."""
        return False

    @abstractmethod
    def misfit(self, w: Vec) -> float:
        """Minus the logarithm of the likelihood of all training rows, with a noise of variance 1 and no constant."""

    @abstractmethod
    def expansion(self, w: Vec) -> Expansion:
        """The derivatives of ``misfit`` at ``w`` (d,)."""

    @abstractmethod
    def alone(self) -> tuple[Vec, float]:
        """The model (d,) of ``l2=auto``, and the variance of a weight that it assumes, in variances of the noise."""

    def _mean_weight(self) -> float:
        """Return the mean weight of a training row."""
        return 1.0

    def _observations(self) -> Observations | None:
        """Return the training rows, or None if the likelihood is of no family that the mixed model knows."""
        return None
