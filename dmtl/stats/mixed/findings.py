"""The results of a fit beyond its predictions: flags and effects. Each is computed on first use.

A flag names the reason why a task does not fit the population. The effects are the population's mean parameters.

Slopes may differ between honest tasks although the user has named no random slope. Against such a model honest tasks in
the tails would be outliers, and a few large tasks would decide an effect with too small an error. So where the data
show such differences, the robust fit takes its flags and the weights of its effects from a population in which every
slope may differ.
"""

from __future__ import annotations

from copy import copy
from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.effects import Effects, Regression
from dmtl.stats.mixed.fit import Fit
from dmtl.stats.mixed.flags import SIGNIFICANCE, flag_tasks
from dmtl.stats.mixed.marginal import eigendecompose_in_batches, list_batches
from dmtl.stats.mixed.population import WIDTHS, estimate_population


class Findings:
    """The flags of a fit, and the effects of its population and its tasks."""

    def __init__(self, fit: Fit) -> None:
        self.fit = fit

    @cached_property
    def flags(self) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
        """The ``Flag`` (n,) of each task, and the features (n, 2) that it concerns, or -1."""
        flags = flag_tasks(self.fit)
        return flag_tasks(self._fit_with_all_slopes) if flags[0].any() and self._is_omitted_slope.any() else flags

    @cached_property
    def _is_omitted_slope(self) -> Mask:
        """(d,) Whether a slope could differ between tasks but is fitted as common; all False without the screen."""
        fit = self.fit
        may_vary = np.repeat((fit.columns.variances[fit.used] > 0).sum(axis=0) >= 2, fit.design.scores)
        is_omitted: Mask = np.pad(may_vary, (0, fit.design.parameters - len(may_vary))) & ~fit.scales.varying
        return is_omitted & fit.design.robust

    @cached_property
    def _fit_with_all_slopes(self) -> Fit:
        """A copy of the fit in which the omitted slopes may differ between tasks too."""
        wider_fit = copy(self.fit)
        wider_fit.scales = wider_fit.scales._replace(varying=wider_fit.scales.varying | self._is_omitted_slope)
        wider_fit.independent, wider_fit.estimate = estimate_population(
            wider_fit.screened, wider_fit.design, wider_fit.scales
        )
        return wider_fit

    @cached_property
    def included(self) -> Mask:
        """(n,) Whether a task enters the effects. The screen leaves out flagged tasks if the others are a majority."""
        fit = self.fit
        is_eligible: Mask = fit.used & (self.flags[0] == 0) if fit.design.robust else fit.used
        return is_eligible if 2 * is_eligible.sum() > len(is_eligible) else fit.used

    @cached_property
    def regression(self) -> Regression:
        """The regression of the included tasks that gives the effects.

        If a test shows that omitted slopes differ between tasks, it uses the variances of ``_fit_with_all_slopes``.
        """
        from scipy.special import chdtri

        fit = self.fit
        regression = Regression(fit.tasks, fit.estimate, fit.design, self.included, fit.strata)
        if not self._is_omitted_slope.any():
            return regression
        errors = regression.measure(np.eye(fit.design.parameters)[self._is_omitted_slope])
        scatter = np.where(errors.hidden_shares < 0.5, errors.scatter, 1.0)  # Two tasks refute nothing.
        if (scatter * errors.dof < chdtri(errors.dof, SIGNIFICANCE / len(errors.dof))).all():
            return regression
        return Regression(fit.tasks, self._fit_with_all_slopes.estimate, fit.design, self.included, fit.strata)

    @cached_property
    def effects(self) -> Effects:
        """The population mean without shrinkage, in the coordinates of the ranks' models."""
        fit = self.fit
        effects = self.regression.compute_effects(fit.to_model, fit.scales.target_variance)
        factors = np.sqrt(self.correct_for_groups(np.eye(fit.design.parameters)))
        covariance = effects.covariance * np.outer(factors, factors)
        return effects._replace(values=fit.origin + effects.values, covariance=covariance)

    def correct_for_groups(self, effect_matrix: Mat) -> Vec:
        """Return the factors (m,) of the variances of some combinations (m, d) of a model's parameters.

        Classes and counts in groups are discounted by one design effect. That is too little for the level and for a
        column that is constant in a group, and too much for one that varies in it. The scatter of the tasks shows the
        truth, both in the sandwich and in the variance of a parameter that may differ between them. The rest is
        corrected here.
        """
        fit = self.fit
        design = fit.design
        if not design.variance_ratios:
            return np.ones(len(effect_matrix))
        ratios = np.repeat(design.variance_ratios[: design.features], design.scores)
        ratios[fit.scales.varying] = 1.0
        errors = self.regression.measure(effect_matrix @ fit.to_model)
        scaled_errors = self.regression.measure(effect_matrix * np.sqrt(ratios) @ fit.to_model)
        factors: Vec = scaled_errors.model_variances / errors.model_variances
        if design.is_classical:
            return factors
        hidden_variances = errors.hidden_shares * errors.model_variances
        return 1 + np.minimum(hidden_variances / (errors.variances + screen.TINY), 1.0) * (factors - 1)

    def estimate_task_effects(self, expansion: Mat) -> tuple[Mat, Mat]:
        """Return each task's effects (n, d) and their standard errors, after the map ``expansion`` of the models.

        They are posterior means around the population's effects, and not around the shrunk mean that predicts best.
        Each task gets the factor (width) of the prior's covariance that suits it best, so that an outlier is shown
        where it lies.
        """
        batches = list_batches(self.fit.tasks.ranks, self.fit.tasks.x.shape[1])
        models, errors = zip(*(self._estimate_batch_effects(tasks, expansion) for tasks, _ in batches), strict=True)
        return np.concatenate(models), np.concatenate(errors)

    def _estimate_batch_effects(self, tasks: slice, expansion: Mat) -> tuple[Mat, Mat]:
        fit = self.fit
        estimate = fit.estimate
        regression = self.regression
        x = fit.tasks.x[tasks]
        mean = regression.basis @ regression.coefficients
        between_covariance = estimate.covariance()
        eigenvalues, eigenvectors = eigendecompose_in_batches(
            fit.tasks.ranks[tasks], x.shape[1], lambda batch: x[batch] @ between_covariance @ x[batch].mT
        )
        rotated_x = eigenvectors.mT @ x
        residuals = np.vecdot(eigenvectors.mT, fit.tasks.y[tasks, None, :]) - rotated_x @ mean
        noises = fit.expand_to_all_tasks(estimate.noises, estimate.noise)[tasks]
        variances = WIDTHS[:, None, None] * np.maximum(eigenvalues, 0.0) + noises[:, None]
        log_shares = np.log(fit.width_shares + screen.TINY)[:, None] - 1e300 * (fit.width_shares == 0)[:, None]
        best_widths = (log_shares - (np.log(variances) + residuals**2 / variances).sum(axis=2) / 2).argmax(axis=0)
        to_output = expansion @ fit.to_model
        # With the width c, the deviation is K (y - X mean) for K = c S X' (c X S X' + noise)^-1.
        covariances = WIDTHS[best_widths, None, None] * (rotated_x @ (between_covariance @ to_output.T))
        gains = covariances / variances[best_widths, np.arange(len(x)), :, None]
        models = expansion @ fit.origin + to_output @ mean + np.einsum("nr,nrd->nd", residuals, gains)
        squares = WIDTHS[best_widths, None] * np.vecdot(to_output @ between_covariance, to_output) - (
            gains * covariances
        ).sum(axis=1)
        if not fit.design.is_classical:  # The error of the mean enters by I - K X.
            root = to_output @ regression.basis
            rows = rotated_x @ regression.basis
            squares += np.vecdot(root, root) + (gains * (rows @ rows.mT @ gains - 2 * rows @ root.T)).sum(axis=1)
        squares += np.diagonal(regression.compute_shared_covariance(to_output))
        return models, np.sqrt(np.maximum(squares, 0.0))
