"""A task's likelihood to second order, in a basis in which it is diagonal.

Theory of operation
-------------------
The Hessian of a task with m rows of q features has the rank m at most. Where the rows are fewer, one reflection takes
their span to the last m slopes. Only these and the intercept need eigenvectors, and all other coordinates have the
eigenvalue 0. So time and memory grow linearly with q. The span depends neither on the model nor on the prior.

The field names of ``Spectrum`` are stored in checkpoints.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms._empirical_bayes.numbers import ROUNDING, exp
from dmtl.algorithms._empirical_bayes.votes import Hyperparameters
from dmtl.core._batched.values import each
from dmtl.core._observations import Observations
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec
from dmtl.data.sparse import entries, gram, is_sparse

__all__ = ["Spectrum", "find_reflector"]

_MANY_FEATURES = 200
"""With more features, one large product is so much faster than one for each vector that it is worth a copy, and the
span of the rows is worth a reflection."""
_MOST_ROWS = 2 / 3
"""rows for each feature, up to which a reflection saves more than it costs"""


class Spectrum(NamedTuple):
    """A task's negative log-likelihood to second order, in a basis where it is diagonal and the prior is N(., I)."""

    at: Vec
    """(d,) the model around which it is expanded"""
    misfit: float
    """its value there"""
    slope: Vec
    """(d,) its gradient there, in the eigenbasis"""
    values: Vec
    """(d,) the eigenvalues of its Hessian"""
    scale: Vec
    """(d,) the prior standard deviation of each parameter"""
    features: Mat
    """(s, s) eigenvectors, one per column, of the last s reflected features; s = q without a reflector"""
    scores: Mat
    """(c, c) the same; the eigenvectors of the Hessian are the Kronecker product of those of features and scores"""
    reflector: Mat | None = None
    """(q, m) Z, for which the reflection I - ZZ' takes the span of the rows to the last m slopes"""

    @classmethod
    def expand(cls, task: Likelihood, w: Vec, hyper: Hyperparameters, reflector: Mat | None = None) -> Spectrum:
        """Expand the negative log-likelihood of a task around ``w`` (d,), with a ``reflector`` in its rows' span."""
        if reflector is None:
            gradient, feature_hessian, score_hessian = task.expansion(w)
        else:
            gradient, feature_hessian, score_hessian, reflector = each(_expand_in_span, task, w, reflector)
        q = len(w) // len(score_hessian)
        outside = q - len(feature_hessian)
        scale = np.full(q, exp(hyper.log_weight_var / 2), like=w)
        scale[q - bool(task.intercepts) :] = exp(hyper.log_intercept_var / 2)
        features = np.linalg.eigh(feature_hessian * np.outer(scale[outside:], scale[outside:]))
        scores = np.linalg.eigh(score_hessian)
        feature_values = np.zeros(q, like=w)
        feature_values[outside:] = np.maximum(features.eigenvalues, 0)
        values = np.outer(feature_values, np.maximum(scores.eigenvalues, 0)).ravel()
        scale = np.repeat(scale, len(score_hessian))
        axes = features.eigenvectors, scores.eigenvectors, reflector
        spectrum = cls(w, task.misfit(w), gradient, values, scale, *axes)
        return spectrum._replace(slope=spectrum.to_eigenbasis(gradient * scale**2))

    def match_checkpoint(self, read_field: Callable[[str], Any]) -> Spectrum:
        """Return this spectrum with the structure of a stored one, which up to format 10 has all eigenvectors."""
        if self.reflector is None or read_field("reflector") is not None:
            return self
        q = len(self.reflector)
        return self._replace(features=np.broadcast_to(0.0, (q, q)), reflector=None)

    def to_eigenbasis(self, models: Mat) -> Mat:
        """Return the coordinates (..., d) of ``models`` (..., d)."""
        if self.reflector is not None:
            by_score = self._split_scores(models * (1 / self.scale))
            _reflect(by_score, self.reflector)
            _rotate_last(by_score, self.features)
            return _join_scores(by_score, self.scores).reshape(models.shape)
        if self._has_many_vectors(models):
            return _rotate(models, self.features / self.scale[:: len(self.scores), None], self.scores)
        return _rotate(models / self.scale, self.features, self.scores)

    def from_eigenbasis(self, coordinates: Mat) -> Mat:
        """Return the models (..., d) with these ``coordinates`` (..., d)."""
        if self.reflector is not None:
            by_score = self._split_scores(coordinates.copy())
            _rotate_last(by_score, self.features.T)
            _reflect(by_score, self.reflector)
            standardised = _join_scores(by_score, self.scores.T).reshape(coordinates.shape)
            standardised *= self.scale
            return standardised
        if self._has_many_vectors(coordinates):
            return _rotate(coordinates, self.features.T * self.scale[:: len(self.scores)], self.scores.T.copy())
        models: Mat = _rotate(coordinates, self.features.T, self.scores.T) * self.scale
        return models

    def convert_from(self, other: Spectrum, coordinates: Mat) -> Mat:
        """Return the coordinates (..., d) of the models that have these ``coordinates`` in an ``other`` eigenbasis."""
        if (
            self.reflector is None
            or other.reflector is None
            or not each(np.array_equal, self.reflector, other.reflector)
        ):
            return self.to_eigenbasis(other.from_eigenbasis(coordinates))
        # All slopes have one scale, so the two reflections cancel.
        ratios = (other.scale / self.scale)[:: len(self.scores)]
        outside = len(ratios) - len(self.features)
        by_score = self._split_scores(coordinates * ratios[0])
        _rotate_last(by_score, other.features.T * (ratios[outside:] / ratios[0]) @ self.features)
        return _join_scores(by_score, other.scores.T @ self.scores).reshape(coordinates.shape)

    def _split_scores(self, vectors: Mat) -> Mat:
        """Return the rows (n c, q) of each score in n ``vectors``, with which they may share their memory."""
        c = len(self.scores)
        q = len(self.scale) // c
        return vectors.reshape(-1, q, c).mT.reshape(-1, q)

    def _has_many_vectors(self, vectors: Mat) -> bool:
        """Return whether it is less work to scale the eigenvectors of the features than these ``vectors``."""
        return vectors.size > self.features.size

    @property
    def information(self) -> Vec:
        """(d,) in [0, 1): the Fisher information on the prior's mean, once the task's own model is integrated out."""
        information: Vec = self.values / (1 + self.values)
        return information


def find_reflector(task: Likelihood) -> Mat | None:
    """Return the reflector (q, m) of a task's m rows; None unless it has many features and clearly fewer rows."""
    rows = task._observations(keeps_sparse=True)
    if rows is None or rows.x.shape[1] <= _MANY_FEATURES or not 0 < len(rows.y) <= _MOST_ROWS * rows.x.shape[1]:
        return None
    return _build_reflector(rows, bool(task.intercepts), len(rows.y))


def _build_reflector(rows: Observations, has_intercept: bool, width: int) -> Mat:
    """Return a reflector (q, ``width``) that leaves the intercept as it is.

    Let U be an orthonormal basis of the span, E that of the last slopes, and E'U = P S W'. The columns of UW + EP are
    orthogonal, with the squared lengths 2 (1 + S), and the reflection along them exchanges UW and -EP.
    """
    x: Any = rows.x
    slopes = x.shape[1] - has_intercept
    spanning = np.zeros((slopes, width))
    spanning[:, : len(rows.y)] = (x.toarray() if is_sparse(x) else x).T[:slopes]
    basis = np.linalg.qr(spanning).Q
    left, cosines, right = np.linalg.svd(basis[-width:])
    reflector = np.zeros((x.shape[1], width))
    reflector[:slopes] = basis @ right.T
    reflector[slopes - width : slopes] += left
    reflector /= np.sqrt(1 + cosines)
    return reflector


def _expand_in_span(task: Likelihood, w: Vec, reflector: Mat) -> tuple[Vec, Mat, Mat, Mat]:
    """Return the gradient, the Hessian's factors of the last reflected features and of the scores, and the reflector.

    That is a new one if the rows have changed, as those of a stream do.
    """
    rows = task._observations(keeps_sparse=True)
    assert rows is not None
    has_intercept = bool(task.intercepts)
    width = reflector.shape[1]
    reflected = _reflect_rows(rows.x, reflector, has_intercept)
    squares = np.square(entries(rows.x)).sum()
    if squares - np.square(reflected).sum() > ROUNDING * squares:
        reflector = _build_reflector(rows, has_intercept, max(width, len(rows.y)))
        reflected = _reflect_rows(rows.x, reflector, has_intercept)
    gradient, weights, scores = task._expand_by_rows(w)
    return gradient, gram(reflected, weights), scores, reflector


def _reflect_rows(x: Any, reflector: Mat, has_intercept: bool) -> Mat:
    """Return the last features of the reflected rows ``x`` (m, q); the others are 0 for rows within the span."""
    first = len(reflector) - reflector.shape[1] - has_intercept
    last_features = x[:, first:].toarray() if is_sparse(x) else x[:, first:]
    reflected: Mat = last_features - x @ reflector @ reflector[first:].T
    return reflected


def _reflect(vectors: Mat, reflector: Mat) -> None:
    """Reflect ``vectors`` (n, q) in place."""
    vectors -= vectors @ reflector @ reflector.T


def _rotate_last(vectors: Mat, rotation: Mat) -> None:
    """Multiply the last s entries of ``vectors`` (n, q) by a ``rotation`` (s, s) in place."""
    vectors[:, -len(rotation) :] = vectors[:, -len(rotation) :] @ rotation


def _join_scores(by_score: Mat, scores: Mat) -> Mat:
    """Return the rows (n c, q) of each score as n vectors of the shape (q, c), times the matrix ``scores`` (c, c)."""
    return by_score if len(scores) == 1 else by_score.reshape(-1, len(scores), by_score.shape[1]).mT @ scores


def _rotate(vectors: Mat, features: Mat, scores: Mat) -> Mat:
    """Return ``vectors`` (..., q c) times the Kronecker product of two matrices, (q, q) and (c, c)."""
    q = len(features)
    c = len(scores)
    if c == 1:
        return (vectors.reshape(-1, q) @ features).reshape(vectors.shape)
    by_score: Mat = vectors.reshape(-1, q, c).mT
    if q > _MANY_FEATURES:
        by_score = by_score.reshape(-1, q)
    return ((by_score @ features).reshape(-1, c, q).mT @ scores).reshape(vectors.shape)
