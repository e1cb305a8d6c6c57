"""The population effects: generalised least squares without shrinkage, with their covariance and degrees of freedom.

Theory of operation
-------------------
The classical model has the covariance that its fitted variances imply, as in lme4. The learnt model shrinks the
variances of the columns towards each other, which helps predictions and would make the intervals of the slopes that
differ most too narrow. So its covariance is a cluster-robust (sandwich) estimate from the scatter of the tasks' scores.

Each task has pulled the mean towards itself, so that its score shows only a part of its variance. The other part is
taken from the model. An effect that rests on one task alone thus has the model's variance, and not zero.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl._mixed import screen
from dmtl._mixed.marginal import estimate_mean, whiten
from dmtl._mixed.population import FLAT, UNDETERMINED, Estimate
from dmtl._mixed.summary import Design, Tasks
from dmtl.core.arrays import Block, Mat, Vec

__all__ = ["Effects", "estimate_effects"]


class Effects(NamedTuple):
    """The population mean and its uncertainty."""

    values: Vec
    """(d,)"""
    covariance: Mat
    """(d, d)"""
    freedom: Vec
    """(d,) The degrees of freedom of Student's t."""


def estimate_effects(
    tasks: Tasks, estimate: Estimate, design: Design, target_variance: float, to_model: Mat
) -> Effects:
    """Return the effects, in the coordinates to which ``to_model`` (d, d) takes those of the ``estimate``."""
    weights = estimate.weights
    roots = np.sqrt(weights)
    between = estimate.covariance()
    rows = whiten(tasks, estimate.noises, tasks.x @ between @ tasks.x.mT)
    mean = estimate_mean(rows, weights, np.full(design.parameters, UNDETERMINED * target_variance))
    covariance = to_model @ mean.covariance @ to_model.T
    # Where columns add up to the constant, only the part that the rows determine says how a variance comes about.
    bounded = estimate_mean(rows, weights, np.full(design.parameters, FLAT * target_variance)).covariance
    weighted_rows = rows.x * roots[:, None, None]
    influences = weighted_rows @ bounded @ to_model.T
    variance_parts = np.square(influences).sum(axis=1)
    variances = variance_parts.sum(axis=0) + screen.TINY
    between_shares = _sum_variance_between(rows.x, between, influences) / variances
    if design.is_classical:
        # A variance that is estimated freely is known only from the scatter of the tasks, noise included.
        freedom = _count_freedom(tasks, estimate, design, 2 * between_shares)
        return Effects(to_model @ mean.value, covariance, freedom)

    residual_influences = influences - weighted_rows @ bounded @ weighted_rows.mT @ influences
    expected_scatter = np.tensordot(influences, residual_influences, axes=((0, 1), (0, 1)))
    pulls = (mean.residuals[:, None, :] @ influences)[:, 0]
    # The screen shortens honest tails too. Tasks that it has all but excluded do not count.
    screening = np.minimum(10 * weights, 1.0).sum() / np.square(weights).sum()
    covariance += screening**1.5 * pulls.T @ pulls - (expected_scatter + expected_scatter.T) / 2
    observed_shares = np.clip(np.diagonal(expected_scatter) / variances, 0.0, 1.0)
    task_concentration = np.square(variance_parts / variances).sum(axis=0)
    model_freedom = _count_freedom(tasks, estimate, design, between_shares)
    freedom = 1 / (observed_shares**2 * task_concentration + (1 - observed_shares**2) / model_freedom)
    return Effects(to_model @ mean.value, covariance, freedom)


def _sum_variance_between(x: Block, between: Mat, influences: Block) -> Vec:
    """Return the part (d,) of each effect's variance that is due to differences between tasks."""
    values, vectors = np.linalg.eigh(between)
    loadings = x @ (vectors * np.sqrt(np.maximum(values, 0.0)))
    variances: Vec = np.square(loadings.mT @ influences).sum(axis=(0, 1))
    return variances


def _count_freedom(tasks: Tasks, estimate: Estimate, design: Design, between_shares: Vec) -> Vec:
    """Return Satterthwaite's degrees of freedom (d,) for the two strata between and within tasks."""
    shares = np.clip(between_shares, 0.0, 1.0)
    columns = screen.describe_columns(tasks, design)
    constant = columns.means[:, ~columns.variances.any(axis=0)]
    task_level = 1 + np.linalg.matrix_rank(constant - constant.mean(axis=0), 1e-6) if constant.size else 1
    between_freedom = max(float(np.minimum(2 * estimate.weights, 1.0).sum()) - task_level, 1.0)
    within_freedom = max(float(estimate.residual_freedom.sum()), 1.0) if design.has_noise else 1e6
    freedom: Vec = 1 / (shares**2 / between_freedom + (1 - shares) ** 2 / within_freedom)
    return freedom
