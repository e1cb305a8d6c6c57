"""The mixed model of the textbooks: given random effects with an unstructured covariance, and one noise.

For least squares the criterion is restricted maximum likelihood. For classes and counts it is maximum likelihood of
the summaries, which after a few passes is Laplace's approximation. The covariance is written as L L', relative to the
noise, so that the optimiser needs no constraints.

Bates, Maechler, Bolker and Walker, "Fitting linear mixed-effects models using lme4", JSS 67, 2015.
"""

from __future__ import annotations

import numpy as np

from dmtl._mixed.marginal import estimate_mean, whiten
from dmtl._mixed.population import UNDETERMINED, Estimate, Scales
from dmtl._mixed.summary import Design, Tasks
from dmtl.core.arrays import Mat, Vec

__all__ = ["estimate_classical"]

LARGEST_LOGARITHM = 14.0


def estimate_classical(tasks: Tasks, design: Design, scales: Scales) -> Estimate:
    """Return the estimate that maximises the likelihood."""
    from scipy.optimize import minimize

    criterion = _Criterion(tasks, design, scales)
    size = criterion.random.shape[2]
    factor: Mat = np.zeros((size, size))
    if size:
        start = np.zeros(size * (size + 1) // 2)
        result = minimize(criterion, start, jac=True, method="L-BFGS-B", options={"ftol": 1e-14, "gtol": 1e-7})
        factor = _make_factor(result.x, size)
    noise = criterion.evaluate(factor)[2]
    axes = np.zeros((design.parameters, size))
    axes[scales.varying] = factor * np.sqrt(noise)
    count = len(tasks.x)
    noises = np.full(count, noise)
    loadings = tasks.x @ axes
    rows = whiten(tasks, noises, loadings @ loadings.mT)
    mean_variances = np.full(design.parameters, UNDETERMINED * scales.target_variance)
    return Estimate(
        mean=estimate_mean(rows, np.ones(count), mean_variances),
        mean_variances=mean_variances,
        rows=rows,
        weights=np.ones(count),
        diagonal=np.zeros(design.parameters),
        axes=axes[None],
        noise=noise,
        noise_freedom=criterion.freedom,
        noises=noises,
        residual_freedom=tasks.rows * criterion.freedom / tasks.rows.sum(),
        collusion=np.ones(count),
    )


def _make_factor(entries: Vec, size: int) -> Mat:
    """Return L from its lower triangle, with logarithms on the diagonal: L = 0 is a false stationary point."""
    factor = np.zeros((size, size))
    factor[np.tril_indices(size)] = entries
    factor[np.diag_indices(size)] = np.exp(np.minimum(np.diagonal(factor), LARGEST_LOGARITHM))
    return factor


class _Criterion:
    """The deviance as a function of L, with the effects and the noise profiled out."""

    def __init__(self, tasks: Tasks, design: Design, scales: Scales) -> None:
        stacked = tasks.x.reshape(-1, design.parameters)
        values, vectors = np.linalg.eigh(stacked.T @ stacked)
        kept = values > 1e-10 * values[-1]  # columns may add up to the constant
        fixed = tasks.x @ (vectors[:, kept] / np.sqrt(values[kept]))
        self.columns = np.concatenate((fixed, tasks.y[:, :, None]), axis=2)
        self.random = tasks.x[:, :, scales.varying]
        self.random_gram = self.random.mT @ self.random
        self.cross = self.random.mT @ self.columns
        self.gram = np.einsum("nri,nrj->ij", self.columns, self.columns)
        self.gram[-1, -1] += tasks.residuals.sum()
        self.freedom = max(float(tasks.rows.sum() - kept.sum()), 1.0)
        self.has_noise = design.has_noise
        self.least_squares = 1e-12 * scales.target_variance * self.freedom

    def __call__(self, entries: Vec) -> tuple[float, Vec]:
        size = self.random.shape[2]
        factor = _make_factor(entries, size)
        deviance, gradient, _ = self.evaluate(factor)
        gradient[np.diag_indices(size)] *= np.diagonal(factor)
        return deviance, gradient[np.tril_indices(size)]

    def evaluate(self, factor: Mat) -> tuple[float, Mat, float]:
        """Return the deviance, its gradient by the ``factor`` L, and the residual variance."""
        inner = np.eye(len(factor)) + factor.T @ self.random_gram @ factor
        posterior = factor @ np.linalg.solve(inner, np.broadcast_to(factor.T, inner.shape))
        deviations = posterior @ self.cross
        marginal = self.gram - np.einsum("nqi,nqj->ij", self.cross, deviations)
        covariance = np.linalg.inv(marginal[:-1, :-1])
        contrast = np.append(-covariance @ marginal[:-1, -1], 1.0)
        squares = max(float(contrast @ marginal @ contrast), self.least_squares)
        noise = squares / self.freedom if self.has_noise else 1.0
        remainders = self.cross - self.random_gram @ deviations
        scores = remainders @ contrast
        information = (self.random_gram - self.random_gram @ posterior @ self.random_gram).sum(axis=0)
        deviance = float(np.linalg.slogdet(inner)[1].sum())
        if self.has_noise:
            deviance += float(np.linalg.slogdet(marginal[:-1, :-1])[1] + self.freedom * np.log(squares))
            information -= (remainders[:, :, :-1] @ covariance @ remainders[:, :, :-1].mT).sum(axis=0)
        else:
            deviance += squares
        return deviance, 2 * (information - scores.T @ scores / noise) @ factor, noise
