"""The posterior and the evidence of normal priors on slopes w, for a likelihood that is quadratic in w.

Everything is in the eigenbasis of the Hessian, and in units of the noise. ``compute_posteriors`` treats the priors
N(prior mean, variance I), and ``condition_directions`` widens such a prior along a few directions. Their log
determinants and sums of squares give the evidence, by ``compute_log_evidence`` or ``compute_log_evidence_at``.

A sum of squares is twice the negative log posterior at the mode. For a ``Spectrum`` it is ``squares`` plus the
spectrum's ``unexplained``. For an expansion around w = 0 it is ``square_changes`` plus twice the misfit there.
"""

from __future__ import annotations

from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.core.arrays import Block, Mat, Vec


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

    @property
    def square_changes(self) -> Vec:
        """(..., g) The sum of squares minus that of w = 0 without a prior. No large terms cancel if 0 fits well."""
        means = self.prior_means
        changes = (self.values * means - 2 * self.products) * means - self.variances * self.products**2
        return cast(Vec, np.vecdot(changes, self.prior_shares))


class DirectionPosteriors(NamedTuple):
    """What q further directions add to the posteriors under some priors."""

    coefficients: Mat
    """(..., q) The posterior means of the directions' coefficients."""
    square_changes: Vec
    """(...,) The change of the sum of squares."""
    log_determinants: Vec
    """(...,) The change of the log determinant."""


def condition_directions(information: Block, gradients: Mat, variances: Mat) -> DirectionPosteriors:
    """Return the effect of directions whose coefficients have the prior ``variances`` (..., q), by Woodbury's identity.

    ``information`` (..., q, q) and ``gradients`` (..., q) are the derivatives of the log evidence with respect to the
    coefficients, the former negated. A variance may be negative, if the whole covariance stays positive semidefinite.
    """
    system = np.eye(variances.shape[-1]) + variances[..., None] * information
    coefficients = np.linalg.solve(system, (variances * gradients)[..., None])[..., 0]
    square_changes = -(coefficients * gradients).sum(axis=-1)
    return DirectionPosteriors(coefficients, square_changes, np.linalg.slogdet(system).logabsdet)


def compute_log_evidence(log_determinants: Any, squares: Any, dof: Any = None) -> Mat:
    """Return the log evidence of normal priors, up to a constant of the rows.

    With ``dof`` degrees of freedom the noise variance is unknown and is integrated out, and otherwise it is 1.
    """
    return cast(Mat, (log_determinants + (squares if dof is None else dof * np.log(squares))) / -2)


def compute_log_evidence_at(log_determinants: Any, squares: Any, dof: Any, noise_vars: Any) -> Mat:
    """Return the log evidence of normal priors if the noise has the variances ``noise_vars``."""
    return compute_log_evidence(log_determinants + dof * np.log(noise_vars), squares / noise_vars)


def compute_posteriors(values: Vec, products: Vec, variances: Vec, prior_means: Mat | float = 0.0) -> PosteriorGrid:
    """Return the posteriors of a ``Spectrum``'s arrays for ``variances`` (..., g) and ``prior_means`` (..., g, r)."""
    values = values[..., None, :]
    variances = variances[..., None]
    shares = 1 / (1 + variances * values)
    return PosteriorGrid(values, products[..., None, :], variances, prior_means, shares, -np.log(shares).sum(axis=-1))
