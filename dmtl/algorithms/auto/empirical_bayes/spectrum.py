"""The second-order expansion of a task's likelihood, in a basis in which its Hessian is diagonal.

A model is a matrix of q features by c scores (linear predictors), with d = q c entries.

Theory of operation
-------------------
The Hessian of a task with m rows of q features has the rank m at most. Where the rows are fewer, one reflection maps
their span to the coordinates of the last m slopes. Only these and the intercept need eigenvectors, and all other
coordinates have the eigenvalue 0. So time and memory grow linearly with q. The span is that of the rows times the
features' scales, and depends neither on the model nor on the voted variances.

The field names of ``Spectrum`` are stored in checkpoints.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.auto.empirical_bayes.numbers import ROUNDING, exp
from dmtl.algorithms.auto.empirical_bayes.votes import Hyperparameters
from dmtl.core._batched.values import each
from dmtl.core._observations import Observations
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import compute_weighted_gram, get_stored_entries, is_sparse, to_csr
from dmtl.stats.linear.spectrum import SpanAxes

_MANY_FEATURES = 200
"""With more features, the span of the rows is worth a reflection."""
_FEW_PARAMETERS = 100
"""Up to this size, one product with a whole Kronecker matrix is faster than two with its factors."""
_MAX_ROWS_PER_FEATURE = 2 / 3
"""The number of rows per feature up to which a reflection saves more time than it costs."""


class Spectrum(NamedTuple):
    """A task's negative log-likelihood to second order, in a basis where it is diagonal and the prior is N(., I)."""

    at: Vec
    """(d,) The model around which the negative log-likelihood is expanded."""
    misfit: float
    """The negative log-likelihood at that model."""
    slope: Vec
    """(d,) The gradient at that model, in the eigenbasis."""
    values: Vec
    """(d,) The eigenvalues of the Hessian."""
    scale: Vec
    """(d,) The prior standard deviation of each parameter."""
    features: Mat
    """(s, s) The eigenvectors, as columns, for the last s reflected features. Without a reflector, s is q."""
    scores: Mat
    """(c, c) The eigenvectors for the scores. Those of the Hessian are their Kronecker product with ``features``."""
    reflector: Mat | None = None
    """(q, m) The matrix Z for which the reflection I - ZZ' maps the span of the rows to the last m slopes."""

    @classmethod
    def expand(
        cls, task: Likelihood, w: Vec, hyper: Hyperparameters, reflector: Mat | None = None, scales: Vec | float = 1.0
    ) -> Spectrum:
        """Expand the negative log-likelihood of a task around ``w`` (d,), with a ``reflector`` in its rows' span.

        The ``scales`` (q,) multiply the prior standard deviations of the features.
        """
        if reflector is None:
            gradient, feature_hessian, score_hessian = task.expansion(w)
            feature_hessian = feature_hessian * np.outer(scales, scales)
        else:
            gradient, feature_hessian, score_hessian, reflector = each(_expand_in_span, task, w, reflector, scales)
        q = len(w) // len(score_hessian)
        null_count = q - len(feature_hessian)
        scale = np.full(q, exp(hyper.log_weight_var / 2), like=w)
        scale[q - bool(task.intercepts) :] = exp(hyper.log_intercept_var / 2)
        feature_eigen = np.linalg.eigh(feature_hessian * np.outer(scale[null_count:], scale[null_count:]))
        score_eigen = np.linalg.eigh(score_hessian)
        feature_values = np.zeros(q, like=w)
        feature_values[null_count:] = np.maximum(feature_eigen.eigenvalues, 0)
        eigenvalues = np.outer(feature_values, np.maximum(score_eigen.eigenvalues, 0)).ravel()
        scale = np.repeat(scale * scales, len(score_hessian))
        axes = feature_eigen.eigenvectors, score_eigen.eigenvectors, reflector
        spectrum = cls(w, task.misfit(w), gradient, eigenvalues, scale, *axes)
        return spectrum._replace(slope=spectrum.to_eigenbasis(gradient * scale**2))

    def match_checkpoint(self, read_field: Callable[[str], Any]) -> Spectrum:
        """Return this spectrum with the array shapes of a stored one, whose fields ``read_field`` returns by name.

        Checkpoints up to format 10 have all eigenvectors and no reflector.
        """
        if self.reflector is None or read_field("reflector") is not None:
            return self
        q = len(self.reflector)
        return self._replace(features=np.broadcast_to(0.0, (q, q)), reflector=None)

    def to_eigenbasis(self, models: Mat) -> Mat:
        """Return the coordinates (..., d) of ``models`` (..., d)."""
        if self.reflector is not None:
            score_rows = self._split_scores(models * (1 / self.scale))
            _reflect_in_place(score_rows, self.reflector)
            _rotate_last_entries(score_rows, self.features)
            return _join_scores(score_rows, self.scores).reshape(models.shape)
        if self._has_many_vectors(models):
            return _multiply_by_kronecker(models, self.features / self.scale[:: len(self.scores), None], self.scores)
        return _multiply_by_kronecker(models / self.scale, self.features, self.scores)

    def from_eigenbasis(self, coordinates: Mat) -> Mat:
        """Return the models (..., d) with these ``coordinates`` (..., d)."""
        if self.reflector is not None:
            score_rows = self._split_scores(coordinates.copy())
            _rotate_last_entries(score_rows, self.features.T)
            _reflect_in_place(score_rows, self.reflector)
            restored_models = _join_scores(score_rows, self.scores.T).reshape(coordinates.shape)
            restored_models *= self.scale
            return restored_models
        if self._has_many_vectors(coordinates):
            return _multiply_by_kronecker(
                coordinates, self.features.T * self.scale[:: len(self.scores)], self.scores.T.copy()
            )
        models: Mat = _multiply_by_kronecker(coordinates, self.features.T, self.scores.T) * self.scale
        return models

    def convert_from(self, source: Spectrum, coordinates: Mat) -> Mat:
        """Convert ``coordinates`` (..., d) from the eigenbasis of the ``source`` spectrum to that of this one."""
        ratios = (source.scale / self.scale)[:: len(self.scores)]
        if (
            self.reflector is None
            or source.reflector is None
            or not each(np.array_equal, self.reflector, source.reflector)
            or each(np.ptp, ratios[:-1]) > ROUNDING * ratios[0]
        ):
            return self.to_eigenbasis(source.from_eigenbasis(coordinates))
        # The prior of all slopes has changed by one factor, so the two reflections cancel.
        null_count = len(ratios) - len(self.features)
        score_rows = self._split_scores(coordinates * ratios[0])
        _rotate_last_entries(score_rows, source.features.T * (ratios[null_count:] / ratios[0]) @ self.features)
        return _join_scores(score_rows, source.scores.T @ self.scores).reshape(coordinates.shape)

    def _split_scores(self, vectors: Mat) -> Mat:
        """Reshape n ``vectors`` into one row for each score, (n c, q). The result may share their memory."""
        c = len(self.scores)
        q = len(self.scale) // c
        return vectors.reshape(-1, q, c).mT.reshape(-1, q)

    def _has_many_vectors(self, vectors: Mat) -> bool:
        """Return whether it is less work to scale the eigenvectors of the features than these ``vectors``."""
        return vectors.size > self.features.size

    @property
    def information(self) -> Vec:
        """The Fisher information (d,) on the prior's mean, in [0, 1), once the task's own model is integrated out."""
        information: Vec = self.values / (1 + self.values)
        return information


def find_reflector(task: Likelihood) -> Mat | None:
    """Return the reflector (q, m) of a task's m rows, or None unless it has many features and clearly fewer rows."""
    rows = task._get_observations(keeps_sparse=True)
    if (
        rows is None
        or rows.x.shape[1] <= _MANY_FEATURES
        or not 0 < len(rows.y) <= _MAX_ROWS_PER_FEATURE * rows.x.shape[1]
    ):
        return None
    return _build_reflector(rows, bool(task.intercepts), len(rows.y))


def _build_reflector(rows: Observations, has_intercept: bool, width: int) -> Mat:
    """Return a reflector (q, ``width``) that leaves the intercept as it is."""
    x: Any = rows.x
    slope_count = x.shape[1] - has_intercept
    spanning_vectors = np.zeros((slope_count, width))
    spanning_vectors[:, : len(rows.y)] = (x.toarray() if is_sparse(x) else x).T[:slope_count]
    return np.pad(SpanAxes(np.linalg.qr(spanning_vectors).Q).reflector, ((0, int(has_intercept)), (0, 0)))


def _expand_in_span(task: Likelihood, w: Vec, reflector: Mat, scales: Vec | float) -> tuple[Vec, Mat, Mat, Mat]:
    """Return the gradient, the Hessian's factors for the last reflected features and for the scores, and the reflector.

    The features' factor is that of the rows times the ``scales`` (q,). The reflector is rebuilt if these rows have left
    its span, as they do in a stream and with new scales.
    """
    rows = task._get_observations(keeps_sparse=True)
    assert rows is not None
    rows = rows._replace(x=to_csr(rows.x * scales) if is_sparse(rows.x) else rows.x * scales)
    has_intercept = bool(task.intercepts)
    width = reflector.shape[1]
    reflected_rows = _reflect_rows(rows.x, reflector, has_intercept)
    squares = np.square(get_stored_entries(rows.x)).sum()
    if squares - np.square(reflected_rows).sum() > ROUNDING * squares:
        reflector = _build_reflector(rows, has_intercept, max(width, len(rows.y)))
        reflected_rows = _reflect_rows(rows.x, reflector, has_intercept)
    gradient, weights, score_hessian = task._expand_by_rows(w)
    return gradient, compute_weighted_gram(reflected_rows, weights), score_hessian, reflector


def _reflect_rows(x: Any, reflector: Mat, has_intercept: bool) -> Mat:
    """Return the last columns of the reflected rows ``x`` (m, q). The other columns are 0 for rows within the span."""
    first_column = len(reflector) - reflector.shape[1] - has_intercept
    last_features = x[:, first_column:].toarray() if is_sparse(x) else x[:, first_column:]
    reflected_rows: Mat = last_features - x @ reflector @ reflector[first_column:].T
    return reflected_rows


def _reflect_in_place(vectors: Mat, reflector: Mat) -> None:
    """Reflect ``vectors`` (n, q) in place."""
    vectors -= vectors @ reflector @ reflector.T


def _rotate_last_entries(vectors: Mat, rotation: Mat) -> None:
    """Multiply the last s entries of ``vectors`` (n, q) by a ``rotation`` (s, s) in place."""
    vectors[:, -len(rotation) :] = vectors[:, -len(rotation) :] @ rotation


def _join_scores(score_rows: Mat, scores: Mat) -> Mat:
    """Undo ``_split_scores``, and multiply each of the n resulting matrices (q, c) by ``scores`` (c, c)."""
    return score_rows if len(scores) == 1 else score_rows.reshape(-1, len(scores), score_rows.shape[1]).mT @ scores


def _multiply_by_kronecker(vectors: Mat, features: Mat, scores: Mat) -> Mat:
    """Return ``vectors`` (..., q c) times the Kronecker product of two matrices, (q, q) and (c, c)."""
    q = len(features)
    c = len(scores)
    if c == 1:
        return (vectors.reshape(-1, q) @ features).reshape(vectors.shape)
    if q * c <= _FEW_PARAMETERS and vectors.size > (q * c) ** 2:
        product = (features[:, None, :, None] * scores[:, None]).reshape(q * c, q * c)
        return (vectors.reshape(-1, q * c) @ product).reshape(vectors.shape)
    # With the scores as the first axis, each factor takes one product for all vectors.
    score_rows: Mat = vectors.reshape(-1, c).T.reshape(-1, q)
    return ((score_rows @ features).reshape(c, -1).T @ scores).reshape(vectors.shape)
