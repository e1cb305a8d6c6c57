"""The posterior of slopes w under priors N(prior mean, variance I), in the eigenbasis and in units of the noise.

The log evidence is -(log determinant + S) / 2 up to a constant, where S is ``squares`` plus ``Spectrum.unexplained``.
If the noise is unknown, S is replaced by log(S) times the degrees of freedom.
"""

from __future__ import annotations

from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.core.arrays import Mat, Vec


class PosteriorGrid(NamedTuple):
    """The posteriors for g variances. No other field depends on ``prior_means``, so these may be replaced."""

    values: Mat
    products: Mat
    variances: Mat
    prior_means: Mat | float
    prior_shares: Mat
    """(..., g, r) The weight of the prior mean on each axis, which is also the posterior over the prior variance."""
    log_determinants: Vec
    """(..., g) log det(I + variance Z'Z)."""

    @property
    def means(self) -> Mat:
        """(..., g, r) The posterior means."""
        return (self.prior_means + self.variances * self.products) * self.prior_shares

    @property
    def penalties(self) -> Vec:
        """(..., g) |w - prior mean|^2 / variance at the posterior means."""
        gradients = self.values * self.prior_means - self.products
        return np.asarray(np.vecdot(gradients**2, self.variances * self.prior_shares**2))

    @property
    def squares(self) -> Vec:
        """(..., g) The ``penalties`` plus the residual squares along the spanned axes."""
        gradients = self.values * self.prior_means - self.products
        return cast(Vec, np.vecdot(gradients**2 / np.where(self.values, self.values, np.inf), self.prior_shares))


def compute_log_evidence(log_determinants: Any, squares: Any, dof: Any = None) -> Mat:
    """Return the log evidence of normal priors, up to a constant of the rows.

    ``squares`` are twice the negative log posterior at the mode. With ``dof`` degrees of freedom the noise variance is
    unknown and is integrated out, and otherwise it is 1.
    """
    return cast(Mat, (log_determinants + (squares if dof is None else dof * np.log(squares))) / -2)


def compute_posteriors(values: Vec, products: Vec, variances: Vec, prior_means: Mat | float = 0.0) -> PosteriorGrid:
    """Return the posteriors of a ``Spectrum``'s arrays for ``variances`` (..., g) and ``prior_means`` (..., g, r)."""
    values = values[..., None, :]
    variances = variances[..., None]
    shares = 1 / (1 + variances * values)
    return PosteriorGrid(values, products[..., None, :], variances, prior_means, shares, -np.log(shares).sum(axis=-1))
