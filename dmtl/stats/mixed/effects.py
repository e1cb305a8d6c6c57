"""The population effects: generalised least squares without shrinkage, with their covariance and degrees of freedom.

Each task is given by its pseudo-rows, a few artificial rows with the same quadratic loss as its real ones. A flagged
task is one that does not fit the population.

Theory of operation
-------------------
An effect is a difference of means, so the weight of a task must not depend on its outcomes. With skewed targets the
tasks with high means are also the noisy ones, and the weights that suit predictions would lower every effect. Here all
tasks have the same noise, a task's weight is cut by its leverage alone, and only flagged tasks are left out.

The classical model has the covariance that its fitted variances imply, as in lme4. Otherwise these variances only set
the weights, and the covariance is a cluster-robust (sandwich) estimate. In coordinates in which the information
G_k = X_k'X_k of all tasks adds up to the identity, with scores s_k = X_k'(y_k - X_k b) and weights w_k, it is

    Cov(b) = sum_k s_k s_k' + sum_k w_k G_k G_k.

Each task has pulled the mean towards itself, so that its score shows only a part of its variance. The second sum is the
other part, taken from the model. An effect that rests on one task alone thus has the model's variance, and not zero.

Few tasks say little about how much a slope differs between them, however many rows they have. So the degrees of freedom
are at most those of the t interval of the tasks' own estimates.

Tasks that measure the same people have correlated errors. Their common part neither cancels in the mean nor shows in
the scatter. With the correlation c, and the part W_k of Cov(b) that the noise of task k causes, it adds

    c (sum_k W_k^(1/2))^2.
"""

from __future__ import annotations

from copy import copy
from typing import NamedTuple

import numpy as np

from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.groups import Strata, compute_satterthwaite_dof
from dmtl.stats.mixed.marginal import Whitened, find_determined_bases, invert_precision, whiten_rows
from dmtl.stats.mixed.population import Estimate
from dmtl.stats.mixed.summary import Design, Tasks
from dmtl.stats.mixed.variances import UNDETERMINED

UNLIMITED_DOF = 1e6
"""The degrees of freedom of the noise of classes and counts, whose variance is known."""
MIN_SCATTER_DOF = 2.0
"""The limit on the degrees of freedom where two tasks decide an effect. The model then gives half of its variance."""
UNDETERMINED_TOLERANCE = 1e-4
"""The share of a combination's length that rounding may leave in directions which no row determines."""


class Effects(NamedTuple):
    """The population mean and its uncertainty."""

    values: Vec
    """(d,)"""
    covariance: Mat
    """(d, d)"""
    dof: Vec
    """(d,) The degrees of freedom of Student's t."""


class Errors(NamedTuple):
    """The uncertainty of m combinations of parameters; all arrays are (m,)."""

    variances: Vec
    dof: Vec
    model_dof: Vec
    """The degrees of freedom if the fitted variances were used alone."""
    scatter: Vec
    """The scatter of the tasks' scores over its expectation, or 1 where one task decides the effect."""
    model_variances: Vec
    hidden_shares: Vec
    """The shares of the model's variances that the scores cannot show: 1 / n if n equal tasks decide the effect."""


class Regression:
    """The weighted regression on the whitened rows of all tasks.

    ``basis`` (d, p) spans the directions that the rows determine. In its coordinates the rows ``x`` (n, r, p), which
    include the roots of the ``weights`` (n,), are orthonormal.
    """

    def __init__(
        self, tasks: Tasks, estimate: Estimate, design: Design, is_included: Mask, strata: Strata | None = None
    ) -> None:
        """Fit the tasks that the mask ``is_included`` selects, under the variances of the ``estimate``."""
        self.design = design
        self._strata = strata
        self.tasks = tasks = tasks.select(is_included)
        noise = float(np.average(estimate.noises, weights=estimate.weights))
        self._rows = whiten_rows(tasks, np.full(len(tasks.x), noise), tasks.x @ estimate.covariance() @ tasks.x.mT)
        self._between = estimate.covariance()
        self._within_dof = max(float(estimate.residual_dof.sum()), 1.0) if design.has_noise else UNLIMITED_DOF
        determined_basis, self._undetermined = find_determined_bases(tasks.x)
        self.weights: Vec = np.ones(len(tasks.x))
        self._solve_least_squares(self._rows, determined_basis)
        if design.robust and len(tasks.x) >= screen.MIN_TASKS:
            leverages = np.einsum("nrp,nrp->n", self.x, self.x)
            self.weights = screen.weigh_leverage(leverages, screen.find_peers(tasks, design))
            self._solve_least_squares(self._rows, self.basis)

    def _solve_least_squares(self, rows: Whitened, determined_basis: Mat) -> None:
        """Set the basis, rows, coefficients and scores of the weighted fit within the span of ``determined_basis``."""
        roots = np.sqrt(self.weights)
        x = rows.x @ determined_basis * roots[:, None, None]
        all_rows = x.reshape(-1, x.shape[2])
        normaliser = np.linalg.cholesky(invert_precision(all_rows.T @ all_rows))
        self.basis = determined_basis @ normaliser
        self.x = x @ normaliser
        y = rows.y * roots[:, None]
        self.coefficients = np.tensordot(y, self.x, 2)
        self.scores = np.einsum("nr,nrp->np", y - self.x @ self.coefficients, self.x)
        self.shared_root = self._factorise_shared_errors()
        """(p, k) A root of the covariance that errors which all tasks share add to the coefficients; k is 0 or p."""

    def _factorise_shared_errors(self) -> Mat:
        size = self.x.shape[2]
        if not self.design.error_correlation:
            return np.zeros((size, 0))
        root = np.zeros((size, size))
        for x, rows, weight in zip(self.x, self._rows.x, self.weights, strict=True):
            loadings = x.T @ rows
            eigenvalues, eigenvectors = np.linalg.eigh(weight * (x.T @ x - loadings @ self._between @ loadings.T))
            root += eigenvectors * np.sqrt(eigenvalues.clip(0)) @ eigenvectors.T
        scaled_root: Mat = np.sqrt(self.design.error_correlation) * root
        return scaled_root

    def compute_shared_covariance(self, to_model: Mat) -> Mat:
        """Return the covariance that shared errors add to every task's model, after the map ``to_model`` (., d)."""
        root = to_model @ self.basis @ self.shared_root
        return root @ root.T

    def can_determine(self, combinations: Mat) -> Mask:
        """Return whether the rows determine each of the ``combinations`` (m, d) of parameters."""
        undetermined_lengths = np.linalg.norm(combinations @ self._undetermined, axis=1)
        is_determined: Mask = undetermined_lengths < UNDETERMINED_TOLERANCE * np.linalg.norm(combinations, axis=1)
        return is_determined

    def compute_effects(self, to_model: Mat, target_variance: float) -> Effects:
        """Return the effects in the coordinates to which ``to_model`` (d, d) takes the parameters.

        Directions that no row determines get a huge multiple of ``target_variance`` as their variance.
        """
        covariance = np.eye(self.x.shape[2])
        if not self.design.is_classical:
            leverages = self.x @ self.x.mT * self.weights[:, None, None]
            covariance = self.scores.T @ self.scores + np.tensordot(self.x, leverages @ self.x, ((0, 1), (0, 1)))
            del leverages  # They are as large as all summaries, and ``measure`` is the peak of a rank's memory.
        basis = to_model @ self.basis
        undetermined_basis = to_model @ self._undetermined
        covariance = (
            basis @ covariance @ basis.T + UNDETERMINED * target_variance * undetermined_basis @ undetermined_basis.T
        )
        covariance += self.compute_shared_covariance(to_model)
        return Effects(basis @ self.coefficients, (covariance + covariance.T) / 2, self.measure(to_model).dof)

    def measure(self, combinations: Mat) -> Errors:
        """Return the variances and the degrees of freedom of the estimates of ``combinations`` (m, d) of parameters.

        The variances are cluster-robust, unless the model is classical.
        """
        directions = (combinations @ self.basis).T
        # An estimate is sum_k a_k'e_k, with independent errors e_k of variance 1 and these influences a_k (n, r, m).
        influences = self.x @ directions * np.sqrt(self.weights)[:, None, None]
        parts = np.einsum("nrm,nrm->nm", influences, influences)
        model_variances = parts.sum(axis=0) + screen.TINY
        between_covariances = self._rows.x @ self._between @ self._rows.x.mT
        between_shares = np.einsum("nrm,nrm->m", influences, between_covariances @ influences) / model_variances
        observed_variances = np.square(self.scores @ directions).sum(axis=0)
        hidden_variances = np.einsum("nrm,nrm->m", influences, self.x @ self.x.mT @ influences)
        expected_variances = model_variances - hidden_variances
        hidden_shares = hidden_variances / model_variances
        scatter = np.where(hidden_shares < 0.8, observed_variances / np.maximum(expected_variances, screen.TINY), 1.0)
        if self.design.is_classical:
            # A variance that is estimated freely is known only from the scatter of the tasks, noise included.
            dof = self._count_dof(2 * between_shares)
            if self._strata:
                dof = np.minimum(dof, compute_satterthwaite_dof(self._strata, self.basis @ directions))
            errors = Errors(model_variances, dof, dof, scatter, model_variances, hidden_shares)
        else:
            model_dof = self._count_dof(between_shares)
            dof = combine_dof((parts / model_variances).T, hidden_shares, model_dof)
            variances = observed_variances + hidden_variances
            errors = Errors(variances, dof, model_dof, scatter, model_variances, hidden_shares)
        return self._add_shared_errors(errors, directions) if self.design.error_correlation else errors

    def _add_shared_errors(self, errors: Errors, directions: Mat) -> Errors:
        """Return the ``errors`` with the part that all tasks share, which has the degrees of freedom of one task."""
        shared_variances = np.square(self.shared_root.T @ directions).sum(axis=0)
        variances = errors.variances + shared_variances
        shares = shared_variances / (variances + screen.TINY)
        dof = 1 / ((1 - shares) ** 2 / errors.dof + shares**2 / max(self._within_dof / len(self.x), 1.0))
        return errors._replace(variances=variances, dof=dof, model_variances=errors.model_variances + shared_variances)

    def _count_dof(self, between_shares: Vec) -> Vec:
        """Return Satterthwaite's degrees of freedom (m,) for the two strata between and within tasks."""
        shares = np.clip(between_shares, 0.0, 1.0)
        columns = screen.describe_columns(self.tasks, self.design)
        constant_columns = columns.means[:, ~columns.variances.any(axis=0)]
        task_level_parameters = (
            1 + np.linalg.matrix_rank(constant_columns - constant_columns.mean(axis=0), 1e-6)
            if constant_columns.size
            else 1
        )
        between_dof = max(float(np.minimum(2 * self.weights, 1.0).sum()) - task_level_parameters, 1.0)
        dof: Vec = 1 / (shares**2 / between_dof + (1 - shares) ** 2 / self._within_dof)
        return dof

    def add_task_means(self) -> Regression:
        """Return the regression with d - 1 further parameters, the slopes of the tasks' means of the features.

        The first slopes are then the effects within tasks, and the new ones are the effects between tasks minus those
        within.
        Mundlak, "On the pooling of time series and cross section data", Econometrica 46, 1978.
        """
        means = screen.describe_columns(self.tasks, self.design).means[:, None, :]
        extended_regression = copy(self)
        extended_regression._strata = None
        extended_regression._rows = self._rows._replace(
            x=np.concatenate((self._rows.x, self._rows.x[:, :, -1:] * means), axis=2)
        )
        extended_regression._between = np.pad(self._between, (0, means.shape[2]))
        determined_basis, extended_regression._undetermined = find_determined_bases(
            np.concatenate((self.tasks.x, self.tasks.x[:, :, -1:] * means), axis=2)
        )
        extended_regression._solve_least_squares(extended_regression._rows, determined_basis)
        return extended_regression


def combine_dof(task_shares: Mat, hidden_shares: Vec, model_dof: Vec) -> Vec:
    """Return the degrees of freedom of variances of which the ``hidden_shares`` are taken from the model.

    ``task_shares`` (..., n) are the shares of the tasks in each variance. The scatter of n equal tasks has n - 1
    degrees of freedom, which are a limit. A small task shows nearly as much of the differences between tasks as a large
    one, so tasks count by the roots of their shares. The limit rises again as a single task comes to decide an effect,
    whose variance is then that of the model.
    """
    observed_shares = 1 - np.clip(hidden_shares, 0.0, 1.0)
    observed_weights = np.square(observed_shares)
    concentrations = np.square(task_shares).sum(axis=-1) + screen.TINY
    dof = np.minimum(1 / (observed_weights * concentrations + (1 - observed_weights) / model_dof), model_dof)
    scatter_dof = np.square(np.sqrt(task_shares).sum(axis=-1)) * observed_shares
    single_task_dof = hidden_shares / np.maximum(observed_shares, 1 / UNLIMITED_DOF**2)
    limited_dof: Vec = np.minimum(dof, np.maximum(np.maximum(scatter_dof, single_task_dof), MIN_SCATTER_DOF))
    return limited_dof
