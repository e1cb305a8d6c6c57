"""Tasks whose rows have a likelihood, so that a method can compare priors by their marginal likelihood."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Hashable
from typing import NamedTuple, Self, TypeVar

import numpy as np

from dmtl.core._component import default
from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec
from dmtl.core.task import Task

LEVEL_VAR = 10.0
"""The prior variance of the score of an average row. Class shares down to 0.2 % are within two standard deviations."""

_Fit = TypeVar("_Fit")


class Expansion(NamedTuple):
    """The derivatives of ``Likelihood.misfit``, in double precision. The model is a row-major matrix (q, c)."""

    slope: Vec
    """The gradient, of shape (q * c,)."""
    features: Mat
    """The first Kronecker factor of the Hessian, of shape (q, q)."""
    scores: Mat
    """The second factor, of shape (c, c). The factorisation is exact for c = 1 and approximate otherwise."""


class Likelihood(Task):
    """A linear model with q features and c outputs for each row. It has either no ``intercepts`` or c of them."""

    __slots__ = ()

    @default
    def has_noise(self) -> bool:
        """Whether the targets have Gaussian noise of unknown variance. Otherwise they are classes or counts."""
        return False

    @abstractmethod
    def misfit(self, w: Vec) -> float:
        """Return the negative log-likelihood of all training rows, with unit noise variance and without constants."""

    @abstractmethod
    def expansion(self, w: Vec) -> Expansion:
        """Return the gradient and the Hessian of ``misfit`` at ``w``."""

    @abstractmethod
    def alone(self) -> tuple[Vec, float]:
        """Return the local model of ``l2=auto``, and its prior variance of a weight relative to the noise variance."""

    def _fit_once(self, key: Hashable, fit: Callable[[], _Fit]) -> _Fit:
        """Return the result of ``fit``, which an immutable task may keep under this ``key`` for later calls.

        The result must not refer to the task, and callers must not change it.
        """
        return fit()

    def _expand_by_rows(self, w: Vec) -> tuple[Vec, Vec, Mat]:
        """Return the ``expansion``, with a weight (m,) for each row in place of the first Kronecker factor.

        The rows are those of ``_get_observations``.
        """
        raise NotImplementedError

    def _compute_hessian(self, w: Vec) -> Mat:
        """Return the Hessian (d, d) of ``misfit``. A task whose factors are approximate gives the exact one here."""
        _, features, scores = self.expansion(w)
        return np.kron(features, scores)

    def _include_held_out_rows(self) -> Self:
        """Return the task with its held-out rows among the training rows."""
        return self

    def _compute_mean_weight(self) -> float:
        """Return the mean weight of a training row."""
        return 1.0

    def _get_observations(self, keeps_sparse: bool = False) -> Observations | None:
        """Return the training rows, or None if the likelihood is of no family that the mixed model knows."""
        return None
