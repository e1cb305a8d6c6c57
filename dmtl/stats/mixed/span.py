"""The rows of a task with fewer rows than features, in an orthonormal basis of their span.

A likelihood depends on a model only through its projection on that span. So the posterior mode, the evidence and the
posterior of each row's linear predictors follow from the projected prior, whose matrices have the size of the rows.
"""

from __future__ import annotations

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec
from dmtl.stats.mixed.likelihoods import expand_loss
from dmtl.stats.mixed.marginal import MANY_PARAMETERS


class RowSpan:
    """The projection of models on the span of a task's rows, for classification with fewer rows than features.

    It is the identity for counts, and wherever projecting would save little work.
    """

    def __init__(self, rows: Observations, parameters: int) -> None:
        row_count, features = rows.x.shape
        self.rows = rows
        """The rows with the projected features."""
        self._basis: Mat | None = None
        # The intercept of a count model has a prior of its own, so it must stay a parameter.
        if rows.family != "poisson" and parameters > MANY_PARAMETERS and row_count < features:
            basis, triangle = np.linalg.qr(rows.x.T)
            self.rows = rows._replace(x=triangle.T)
            self._basis = np.kron(basis, np.eye(parameters // features))

    def project(self, model: Vec) -> Vec:
        """Return the coordinates of a ``model`` (d,) in the basis of the span."""
        return model if self._basis is None else model @ self._basis

    def project_covariance(self, covariance: Mat) -> Mat:
        """Return the covariance of the coordinates in the span, given the ``covariance`` (d, d) of the model."""
        return covariance if self._basis is None else self._basis.T @ covariance @ self._basis

    def condition(self, covariance: Mat, model: Vec) -> Mat:
        """Return the posterior covariance for a prior ``covariance`` (d, d), with the loss expanded at ``model``."""
        curvature = expand_loss(self.rows, self.project(model)).curvature
        system = np.eye(len(curvature)) + self.project_covariance(covariance) @ curvature
        if self._basis is None:
            return np.linalg.solve(system, covariance)
        cross_covariance = covariance @ self._basis
        return covariance - cross_covariance @ curvature @ np.linalg.solve(system, cross_covariance.T)

    def embed(self, coordinates: Vec) -> Vec:
        """Return the vector (d,) of the span that has these ``coordinates``."""
        return coordinates if self._basis is None else self._basis @ coordinates
