"""A rank's own rows: their summaries, and their model."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property

import numpy as np

from dmtl._mixed.fit import Prior
from dmtl._mixed.likelihoods import class_contrasts, expand
from dmtl._mixed.own_model import Alone, OwnModel, fit_own_model
from dmtl._mixed.propagation import propagate
from dmtl._mixed.summary import Design, factorise
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Mat, Vec
from dmtl.core.likelihood import Likelihood

__all__ = ["OwnTask", "to_classes"]

ALONE = 0.02
"""The prior probability that a task has nothing in common with the others."""
ENOUGH_ARRIVED = 0.7
"""Below this share, a fifth of all tasks is far more of those that have arrived than the screen can bear."""
FIRST_LEVEL_VARIANCE = 4.0
"""Of an intercept of classes, before anything is known of the other tasks."""


class OwnTask:
    """What a rank computes from its own rows. Models are in the coordinates of ``likelihoods``."""

    def __init__(self, task: Likelihood, rows: Observations, design: Design) -> None:
        self.rows = rows
        self.design = design
        model, self._variance = task.alone()
        self.alone: Vec = model @ to_classes(design) if design.family == "categorical" else model
        # The prior before anything is known of the other tasks; its variances are in units of the noise.
        self._first_mean = np.where(design.is_slope, 0.0, self.alone)
        self._first_variances = np.where(design.is_slope, self._variance, FIRST_LEVEL_VARIANCE)

    @cached_property
    def first_summary(self) -> Summary:
        """The summary before anything is known of the other tasks."""
        return self._summarise(self.alone, self._first_mean, np.diag(self._first_variances), None)

    def fit(self, prior: Prior, arrived_share: float) -> OwnModel:
        """Return the rank's posterior under a prior that rests on the ``arrived_share`` of the expected tasks."""
        # Where few summaries have arrived, those who dropped the others may be too many of them.
        probability = 0.0 if self.design.is_classical else ALONE if arrived_share > ENOUGH_ARRIVED else 0.5
        exact = factorise(self.first_summary, self.design) if self.design.has_noise else None
        alone = Alone(self.alone, self._variance, probability)
        with suppress(np.linalg.LinAlgError):
            posterior = fit_own_model(self.rows, exact, prior, alone, self.design)
            if np.isfinite(posterior.model).all() and np.isfinite(posterior.covariance).all():
                return self._hedge(posterior) if probability > ALONE else posterior
        # A majority of liars can make a prior so extreme that the arithmetic breaks down. It is then of no use.
        between = prior.noise * np.diag(self._first_variances)
        own_prior = prior._replace(mean=self._first_mean, between=between, uncertainty=0 * between)
        return fit_own_model(self.rows, exact, own_prior, alone, self.design)._replace(
            model=self.alone, cooperation=0.0
        )

    def _hedge(self, posterior: OwnModel) -> OwnModel:
        """Go half the way from learning alone, and no farther than the error that is expected of learning alone.

        The rank's rows cannot refute a prior in a direction in which they do not vary, and liars can aim there.
        """
        is_slope = self.design.is_slope
        curvature = self.first_summary.curvature
        precision = curvature + np.diag(1 / self._first_variances)
        expected_error = np.sqrt(posterior.noise * np.diagonal(np.linalg.inv(precision))[is_slope].sum())
        change = posterior.model - self.alone
        length = np.linalg.norm(change[is_slope])
        share = 0.5 if length <= expected_error else 0.5 * expected_error / length
        return posterior._replace(model=self.alone + share * change)

    def summarise(self, prior: Prior, model: Vec) -> Summary:
        """Return the summary of a later pass, which is accurate near the rank's ``model`` under that ``prior``."""
        return self._summarise(model, prior.mean, prior.between + prior.uncertainty, prior.between)

    def _summarise(self, model: Vec, mean: Vec, covariance: Mat, between: Mat | None) -> Summary:
        rows = self.rows
        if rows.family in ("bernoulli", "categorical") and not self.design.is_classical:
            return Summary(*propagate(rows, mean, covariance, model), 0.0, len(rows.y))
        quadratic = expand(rows, model)
        if between is not None:
            conditional = np.linalg.solve(np.eye(len(model)) + between @ quadratic.curvature, between)
            quadratic = expand(rows, model, conditional)
        squares = float(rows.weights @ rows.y**2) if self.design.has_noise else 0.0
        return Summary(*quadratic, squares, len(rows.y))


def to_classes(design: Design) -> Mat:
    """Return the map from a model of contrasts to one with a score for each class; otherwise the identity."""
    if design.family != "categorical":
        return np.eye(design.parameters)
    return np.kron(np.eye(design.features), class_contrasts(design.scores + 1))
