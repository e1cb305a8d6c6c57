"""The classical mixed model: user-specified random effects with an unstructured covariance, and one noise variance.

For least squares the criterion is restricted maximum likelihood. For classes and counts it is maximum likelihood of
the summaries, which are quadratic approximations of the tasks' losses. Once the tasks have renewed these a few times,
that is Laplace's approximation. The covariance is written as L L', relative to the noise, so that the optimiser needs
no constraints.

Bates, Maechler, Bolker and Walker, "Fitting linear mixed-effects models using lme4", JSS 67, 2015.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dmtl.core.arrays import Mat, Vec
from dmtl.stats.mixed.marginal import estimate_mean, whiten_rows
from dmtl.stats.mixed.population import Estimate, Scales
from dmtl.stats.mixed.summary import Design, Tasks
from dmtl.stats.mixed.variances import UNDETERMINED

MAX_STARTS = 6
DEVIANCE_TOLERANCE = 1e-3
"""The decrease of the deviance that may remain at convergence. A decrease of 1 is a change by one standard error."""
GRADIENT_TOLERANCE = 0.01
"""The derivative of the deviance by a log variance that may remain at convergence, roughly in standard deviations."""
LARGEST_ENTRY = 15.0
"""The bound on the optimiser's variables. It allows a standard deviation between tasks of a million times the noise."""


def estimate_classical(tasks: Tasks, design: Design, scales: Scales) -> Estimate:
    """Return the (restricted) maximum-likelihood estimate of the classical mixed model."""
    criterion = _Criterion(tasks, design, scales)
    size = criterion.random.shape[2]
    factor, has_converged = _minimise_deviance(criterion, size) if size else (np.zeros((0, 0)), True)
    noise = criterion.evaluate(factor)[2]
    axes = np.zeros((design.parameters, size))
    axes[scales.varying] = factor * np.sqrt(noise)
    task_count = len(tasks.x)
    noises = np.full(task_count, noise)
    loadings = tasks.x @ axes
    rows = whiten_rows(tasks, noises, loadings @ loadings.mT)
    mean_variances = np.full(design.parameters, UNDETERMINED * scales.target_variance)
    return Estimate(
        mean=estimate_mean(rows, np.ones(task_count), mean_variances),
        mean_variances=mean_variances,
        rows=rows,
        weights=np.ones(task_count),
        diagonal=np.zeros(design.parameters),
        axes=axes[None],
        noise=noise,
        noise_dof=criterion.dof,
        noises=noises,
        residual_dof=tasks.rows * criterion.dof / tasks.rows.sum(),
        collusion=np.ones(task_count),
        converged=has_converged,
    )


def _minimise_deviance(criterion: _Criterion, size: int) -> tuple[Mat, bool]:
    """Return the factor L (size, size) with the least deviance, and whether the optimiser has converged.

    The gradient by L vanishes wherever a variance does, also where the deviance would fall if that variance grew. So
    each result of the optimiser is checked by the gradient G by the covariance, which at a minimum is positive
    semidefinite with G L = 0.
    """
    from scipy.optimize import minimize

    factor: Mat = np.eye(size)
    for attempt in range(MAX_STARTS):
        make_factor = _make_sinh_factor if attempt else _make_log_cholesky_factor
        start = np.arcsinh(factor[np.tril_indices(size)]) if attempt else np.zeros(size * (size + 1) // 2)
        options = {"ftol": 1e-14, "gtol": 1e-7}
        result = minimize(criterion, start, (make_factor,), jac=True, method="L-BFGS-B", options=options)
        factor = make_factor(result.x, size)[0]
        deviance, gradient, _ = criterion.evaluate(factor)
        # Try to add variance along the steepest direction, by steps of many lengths.
        eigenvalues, eigenvectors = np.linalg.eigh(gradient)
        best_factor = factor
        min_deviance = deviance - DEVIANCE_TOLERANCE
        for step in np.logspace(-6, 1, 8) if eigenvalues[0] < -DEVIANCE_TOLERANCE else ():
            trial_covariance = factor @ factor.T + step * np.outer(eigenvectors[:, 0], eigenvectors[:, 0])
            root = np.linalg.cholesky(trial_covariance + 1e-12 * np.trace(trial_covariance) * np.eye(size))
            if (trial_deviance := criterion.evaluate(root)[0]) < min_deviance:
                best_factor = root
                min_deviance = trial_deviance
        if best_factor is factor and np.abs(factor.T @ gradient @ factor).max() < GRADIENT_TOLERANCE * np.sqrt(
            len(criterion.random)
        ):
            return factor, True
        factor = best_factor
    return factor, False


def _make_log_cholesky_factor(entries: Vec, size: int) -> tuple[Mat, Mat]:
    """Return L and its derivative by each entry, with logarithms on the diagonal. The first start uses this form."""
    factor = np.zeros((size, size))
    factor[np.tril_indices(size)] = entries
    diagonal = np.exp(np.minimum(np.diagonal(factor), LARGEST_ENTRY - 1))
    derivative = np.ones((size, size))
    np.fill_diagonal(factor, diagonal)
    np.fill_diagonal(derivative, diagonal)
    return factor, derivative


def _make_sinh_factor(entries: Vec, size: int) -> tuple[Mat, Mat]:
    """Return L as the hyperbolic sine of the ``entries``, and its derivative by each entry. Restarts use this form.

    The hyperbolic sine is linear near zero, so a variance can grow from there.
    """
    factor = np.zeros((size, size))
    factor[np.tril_indices(size)] = entries
    is_inside = np.abs(factor) < LARGEST_ENTRY
    factor = np.sinh(np.clip(factor, -LARGEST_ENTRY, LARGEST_ENTRY))
    return factor, np.hypot(1.0, factor) * is_inside


class _Criterion:
    """The deviance as a function of L, with the effects and the noise profiled out."""

    def __init__(self, tasks: Tasks, design: Design, scales: Scales) -> None:
        """Compute the sums of products of the random columns, the orthonormalised fixed columns and the targets."""
        all_rows = tasks.x.reshape(-1, design.parameters)
        eigenvalues, eigenvectors = np.linalg.eigh(all_rows.T @ all_rows)
        is_nonzero = eigenvalues > 1e-10 * eigenvalues[-1]  # Columns may add up to the constant.
        fixed_columns = tasks.x @ (eigenvectors[:, is_nonzero] / np.sqrt(eigenvalues[is_nonzero]))
        self.columns = np.concatenate((fixed_columns, tasks.y[:, :, None]), axis=2)
        self.random = tasks.x[:, :, scales.varying]
        self.random_gram = self.random.mT @ self.random
        self.cross = self.random.mT @ self.columns
        self.gram = np.einsum("nri,nrj->ij", self.columns, self.columns)
        self.gram[-1, -1] += tasks.residuals.sum()
        self.dof = max(float(tasks.rows.sum() - is_nonzero.sum()), 1.0)
        self.has_noise = design.has_noise
        self.least_squares = 1e-12 * scales.target_variance * self.dof

    def __call__(self, entries: Vec, make_factor: Callable[[Vec, int], tuple[Mat, Mat]]) -> tuple[float, Vec]:
        """Return the deviance and its gradient by the ``entries``, from which ``make_factor`` builds L."""
        size = self.random.shape[2]
        factor, derivative = make_factor(entries, size)
        deviance, gradient, _ = self.evaluate(factor)
        return deviance, (2 * gradient @ factor * derivative)[np.tril_indices(size)]

    def evaluate(self, factor: Mat) -> tuple[float, Mat, float]:
        """Return the deviance, its gradient by the covariance L L' of the ``factor`` L, and the residual variance."""
        inner_matrices = np.eye(len(factor)) + factor.T @ self.random_gram @ factor
        posterior_covariances = factor @ np.linalg.solve(
            inner_matrices, np.broadcast_to(factor.T, inner_matrices.shape)
        )
        deviations = posterior_covariances @ self.cross
        marginal_gram = self.gram - np.einsum("nqi,nqj->ij", self.cross, deviations)
        covariance = np.linalg.inv(marginal_gram[:-1, :-1])
        contrast = np.append(-covariance @ marginal_gram[:-1, -1], 1.0)
        squares = max(float(contrast @ marginal_gram @ contrast), self.least_squares)
        noise = squares / self.dof if self.has_noise else 1.0
        remainders = self.cross - self.random_gram @ deviations
        scores = remainders @ contrast
        information = (self.random_gram - self.random_gram @ posterior_covariances @ self.random_gram).sum(axis=0)
        deviance = float(np.linalg.slogdet(inner_matrices)[1].sum())
        if self.has_noise:
            deviance += float(np.linalg.slogdet(marginal_gram[:-1, :-1])[1] + self.dof * np.log(squares))
            information -= (remainders[:, :, :-1] @ covariance @ remainders[:, :, :-1].mT).sum(axis=0)
        else:
            deviance += squares
        return deviance, information - scores.T @ scores / noise, noise
