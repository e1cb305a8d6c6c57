"""A mixture of Kalman filters, which learns a linear model from each row once, without a step size.

In shapes, e counts the filters, q the columns, c the scores of a row, and s the prior means, which are called centres.

Theory of operation
-------------------
Each filter has a normal prior with a diagonal covariance P0, in units of the noise variance. After each row it moves
its mean m and covariance P back towards that prior by its rate of forgetting, so that it can follow drift. The mean is
kept for the centre 0. With the centre b it would be m + P P0^-1 b, and both steps preserve this identity. So all
centres share the covariances, and a centre may change in every round.

The loss of classes is replaced by its quadratic expansion at the predicted scores, with one curvature for all classes.
The filters are averaged by exponential weights with a fixed share, which lets a filter that has failed return.
"""

from __future__ import annotations

from typing import Any, NamedTuple, cast

import numpy as np

from dmtl.core._batched.values import each, number
from dmtl.core.types import Block, Mat, Task
from dmtl.data.sparse import is_sparse, to_dense

__all__ = ["MAX_FEATURES", "TINY", "Filters", "NewRows"]

MAX_FEATURES = 1000
"""With so many features, the covariances of a rank take 64 MB."""
TINY = 1e-100
"""A positive number that stands for 0 in a divisor."""
_RIDGES = np.array([0.01, 1, 8, 60, 300, 0.3, 5, 50])
_FORGETTING = np.array([0, 0, 0, 0, 0, 0.01, 0.001, 0.01])
_INTERCEPT_VARIANCES = np.array([1000, 10, 3, 2, 0.05, 30, 4, 2])
"""The fifth filter holds its intercept near the centre too, which suits tasks that are nearly equal."""
_MEMORY = 30
"""The number of rows over which the recent squared error is averaged."""
_NOISE_MARGIN = 10
"""The noise is at most this multiple of the latest squared errors, so that one huge error freezes no weights."""
_CLASS_RADIUS = 2.0
"""The largest change that another centre may make to the log odds of two classes."""


class NewRows(NamedTuple):
    """The m rows of a round, in double precision."""

    x: Mat
    """(m, q) The features, with the column of the intercept."""
    y: Mat
    """(m, c) The targets: numbers, labels 0 and 1 of the logistic loss, or one-hot rows."""
    is_squared: bool
    """Whether the loss is least squares."""

    @classmethod
    def read(cls, task: Task) -> NewRows:
        """Return the training rows of a task of least squares, logistic regression or softmax."""
        x, y = cast(Any, task).parts.train[:2]
        is_squared = cast(Any, task).has_noise
        if is_sparse(x):
            x = each(to_dense, x, "a round of a stream")
        targets = y if is_squared else y > 0
        return cls(x.astype(np.float64), targets.astype(np.float64).reshape(len(y), -1), is_squared)

    def compute_losses(self, scores: Block, y: Mat) -> Mat:
        """Return the losses (...) of ``scores`` (..., c) for the targets ``y``."""
        if self.is_squared:
            return cast(Mat, np.square(scores - y)[..., 0] / 2)
        return cast(Mat, _log_sum_exp(scores)[..., 0] - (scores * y).sum(axis=-1))


class Filters(NamedTuple):
    """The state of the filters. Nothing that belongs to the first centre depends on the other centres."""

    priors: Mat
    """(e, q) The diagonals of P0."""
    covariances: Block
    """(e, q, q) The matrices P."""
    means: Block
    """(s, e, q, c) The means m. For classes they differ between the centres, by the points of expansion."""
    weights: Mat
    """(s, e) The weights of the filters."""
    recent_error: float = 0.0
    """For least squares, the moving average of the first centre's squared errors, which starts at 0."""
    max_noise: float = 0.0
    rows: int = 0

    @classmethod
    def start(cls, centres: Block, has_intercept: bool) -> Filters:
        """Return the filters for ``centres`` (s, q, c) before the first row."""
        count, columns, scores = centres.shape
        priors = np.ones(columns) / _RIDGES[:, None]
        if has_intercept:
            priors[:, -1] = _INTERCEPT_VARIANCES
        weights = np.full((count, len(priors)), 1 / len(priors))
        return cls(priors, priors[:, None] * np.eye(columns), np.zeros((*weights.shape, columns, scores)), weights)

    def fit(self, centres: Block) -> Block:
        """Return the model (s, q, c) for each of the ``centres`` (s, q, c)."""
        models = self.means + self.covariances @ (centres[:, None] / self.priors[..., None])
        return (self.weights[:, None] @ models.reshape(*self.weights.shape, -1)).reshape(centres.shape)

    def estimate_forgetting(self) -> float:
        """Return the mean rate of forgetting, under the weights of the first centre."""
        return number(self.weights[0] @ _FORGETTING)

    def compute_radius(self, is_squared: bool) -> float:
        """Return the largest change of a prediction that another centre may cause."""
        return number(np.sqrt(self.recent_error)) if is_squared else _CLASS_RADIUS

    def learn(self, rows: NewRows, centres: Block) -> Filters:
        """Return the filters after they have predicted and learnt the rows, one after the other."""
        filters = self
        pulls = centres[:, None] / self.priors[..., None]
        for index in range(len(rows.y)):
            filters = filters._learn_row(rows, index, pulls)
        return filters

    def _learn_row(self, rows: NewRows, index: int, pulls: Block) -> Filters:
        """Return the filters after one row. ``pulls`` (s, e, q, c) are the products P0^-1 b."""
        x = rows.x[index]
        y = rows.y[index]
        gains = self.covariances @ x
        own_scores = x @ self.means
        scores = own_scores + (gains[:, None] @ pulls)[:, :, 0]
        predictions = self.weights[:, None] @ scores
        losses = rows.compute_losses(scores, y)
        recent_error = self.recent_error
        max_noise = self.max_noise
        if rows.is_squared:
            error = number(np.square(predictions[0, 0, 0] - y[0]))
            recent_error = recent_error + (error - recent_error) / _MEMORY
            max_noise = (max_noise + _NOISE_MARGIN * error) / 2
            noise = np.minimum(recent_error / (1 - each(pow, 1 - 1 / _MEMORY, self.rows + 1)), max_noise)
            losses = losses / (noise + TINY)
            curvature = 1.0
            residuals = y - own_scores
        else:
            points = predictions[0] + np.clip(predictions - predictions[0], -_CLASS_RADIUS, _CLASS_RADIUS)
            p = np.exp(points - _log_sum_exp(points))
            # The mean of the Hessian and the squared gradient keeps the step short after a confident mistake.
            curvature = (p * (1 - p) + np.square(y - p))[0].sum() / (2 * max(len(y) - 1, 1) ** 0.5)
            residuals = y - p + curvature * (points - own_scores)

        weights = self.weights * np.exp(losses.min(axis=1, keepdims=True) - losses)
        share = 1 / (self.rows + _MEMORY)
        weights = weights * ((1 - share) / weights.sum(axis=1, keepdims=True)) + share / len(_RIDGES)

        damping = 1 / (1 + curvature * np.abs(gains @ x))[:, None]
        retention = 1 - _FORGETTING[:, None, None]
        means = retention * (self.means + (damping * gains)[..., None] * residuals[:, :, None])
        factors = np.sqrt(curvature * damping) * gains
        covariances = -factors[..., None] * factors[:, None]
        covariances += self.covariances
        covariances *= retention
        # A margin for rounding errors keeps P positive definite, even if a feature is as large as a timestamp.
        margin = 4 * len(x) * np.finfo(float).eps * self.covariances.reshape(len(_RIDGES), -1)[:, :: len(x) + 1]
        covariances.reshape(len(_RIDGES), -1)[:, :: len(x) + 1] += _FORGETTING[:, None] * self.priors + margin
        return Filters(self.priors, covariances, means, weights, recent_error, max_noise, self.rows + 1)


def _log_sum_exp(scores: Block) -> Block:
    """Return the logarithm (..., 1) of the normaliser of class scores (..., c). A single score competes with 0."""
    if scores.shape[-1] == 1:
        return np.logaddexp(0, scores)
    largest = scores.max(axis=-1, keepdims=True)
    return cast(Block, largest + np.log(np.exp(scores - largest).sum(axis=-1, keepdims=True)))
