"""Weighted, centred rows Z and their targets y in the eigenbasis of Z'Z, made from rows or from sums of products."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import DTypeLike

from dmtl.core.arrays import Mat, Vec, split_rows
from dmtl.stats.linear.numerics import CANCELLATION_TOLERANCE

CHANCE_FACTOR = 4.0
"""The factor by which chance may make a column's standard deviation smaller in a task's rows than in new rows."""


class Spectrum(NamedTuple):
    """A least-squares problem along r principal axes. If it stems from products, it may have leading axes of tasks."""

    values: Vec
    """(r,) The ascending eigenvalues of Z'Z. Those that are rounding errors are 0."""
    products: Vec
    """(r,) Z'y along the axes."""
    unexplained: Any
    """The residual sum of squares of the least-squares fit."""
    vectors: Mat
    combine: Callable[[Mat], Mat] = np.asarray
    """The axes (r, p) are ``combine(vectors)``. Those of wide, sparse rows might not fit into memory."""

    @classmethod
    def from_products(cls, gram: Mat, products: Vec, total: Any, rounding: Any, dof: Any = np.inf) -> Spectrum:
        """Decompose Z'Z, Z'y and y'y. Eigenvalues up to ``rounding`` count as 0, and ``dof`` axes fit exactly."""
        values, vectors = np.linalg.eigh(gram)
        is_spanned = values > rounding
        products = np.vecdot(vectors.mT, products[..., None, :]) * is_spanned
        explained = (products**2 / np.where(is_spanned, values, 1.0)).sum(axis=-1)
        unexplained = np.maximum(total - explained, 0.0) * (is_spanned.sum(axis=-1) < dof)
        return cls(values * is_spanned, products, unexplained, vectors.mT)

    @classmethod
    def from_kernel(cls, kernel: Mat, y: Vec, combine: Callable[[Mat], Mat], rounding: float = 0.0) -> Spectrum:
        """Decompose ZZ', without the eigenvalues up to ``rounding``. ``combine`` maps A (g, m) to AZ."""
        values, vectors = np.linalg.eigh(kernel)
        first = np.count_nonzero(values <= rounding)
        roots = np.sqrt(values[first:])
        y = y @ vectors
        return cls(values[first:], roots * y[first:], y[:first] @ y[:first], (vectors[:, first:] / roots).T, combine)

    def drop_null_axes(self) -> Spectrum:
        """Return the spectrum of a single task without the axes that its rows do not span."""
        first = np.count_nonzero(self.values == 0)
        return self._replace(values=self.values[first:], products=self.products[first:], vectors=self.vectors[first:])

    def add_null_axes(self, count: int) -> Spectrum:
        """Return the spectrum of a single task with ``count`` axes, of which the new ones are zeros and come first."""
        zeros = np.zeros(count - len(self.values))
        return self._replace(
            values=np.concatenate((zeros, self.values)),
            products=np.concatenate((zeros, self.products)),
            vectors=np.concatenate((np.zeros((len(zeros), self.vectors.shape[1])), self.vectors)),
        )

    def to_slopes(self, coordinates: Mat) -> Mat:
        """Return the slopes (..., g, p) with these ``coordinates`` (..., g, r)."""
        return self.combine(coordinates @ self.vectors)


class SpanAxes:
    """An orthogonal matrix (p, p) whose last columns are a ``basis`` U (p, m), in time and memory that grow with p.

    It is the reflection I - ZZ' times a rotation of the last m coordinates. Let E be the last m unit vectors, and
    E'U = P S W'. The columns of UW + EP are orthogonal, with the squared lengths 2 (1 + S), and the reflection along
    them exchanges UW and -EP.
    """

    def __init__(self, basis: Mat) -> None:
        self._last = np.s_[..., -basis.shape[1] :]
        left_vectors, cosines, right_vectors = np.linalg.svd(basis[-basis.shape[1] :])
        self._rotation = -left_vectors @ right_vectors
        self.reflector: Mat = basis @ right_vectors.T
        self.reflector[-len(cosines) :] += left_vectors
        self.reflector /= np.sqrt(1 + cosines)

    def multiply(self, vectors: Mat, transposed: bool) -> Mat:
        """Return the row ``vectors`` (n, p) times the matrix, or times its transpose."""
        vectors = vectors.copy()
        if transposed:
            vectors[self._last] = vectors[self._last] @ self._rotation.T
        vectors -= vectors @ self.reflector @ self.reflector.T
        if not transposed:
            vectors[self._last] = vectors[self._last] @ self._rotation
        return vectors


class CentredRows:
    """Dense or sparse rows ``x``, minus their ``mean`` if there is an intercept, times the roots of their weights."""

    def __init__(self, x: Any, weights: Vec, has_intercept: bool) -> None:
        self._x = x
        self.weights = weights
        self._roots = np.sqrt(weights)
        self._has_intercept = has_intercept
        self._shares = has_intercept * weights / weights.sum()
        self.mean: Vec = has_intercept * (x.T @ weights) / weights.sum()

    @property
    def _is_wide(self) -> bool:
        """Whether there are more features than rows."""
        return bool(self._x.shape[1] > self._x.shape[0])

    @cached_property
    def gram(self) -> Any:
        """The smaller of Z'Z and ZZ'."""
        x = self._x
        if isinstance(x, np.ndarray):
            blocks = ((x[rows] - self.mean) * self._roots[rows, None] for rows in split_rows(x))
            return sum(z @ z.T if self._is_wide else z.T @ z for z in blocks)
        if self._is_wide:
            return self.centre(self.centre((x @ x.T).toarray()).T)
        return ((x.T * self.weights) @ x).toarray() - self.weights.sum() * np.outer(self.mean, self.mean)

    @cached_property
    def column_squares(self) -> Vec:
        """(p,) The diagonal of Z'Z. It is exactly 0 for a feature that is constant up to rounding."""
        offsets = self.weights.sum() * self.mean**2
        if not self._is_wide:
            squares = self.gram.diagonal()
        elif isinstance(self._x, np.ndarray):
            squares = self.weights @ np.square(self._x - self.mean)
        else:
            squares = (self._x * self._x).T @ self.weights - offsets
        return np.where(squares > CANCELLATION_TOLERANCE * (squares + offsets), squares, 0.0)

    @cached_property
    def spread(self) -> float:
        """The weighted mean of the rows' squared distances from their ``mean``, or 1 if that is 0."""
        return float(self.column_squares.sum() / self.weights.sum()) or 1.0

    @cached_property
    def _inverse_roots(self) -> Vec:
        """(m,) One over the roots of the weights, or 0 for a row without weight."""
        return 1 / np.where(self._roots, self._roots, np.inf)

    def reweight_gram(self, weights: Vec) -> Mat:
        """Return the ``gram`` for other ``weights`` (m,) of the rows that have one. Wide rows are not read again."""
        rows = CentredRows(self._x, weights, self._has_intercept)
        if not self._is_wide:
            return np.asarray(rows.gram)
        return rows.centre(rows.centre(self.gram * np.outer(self._inverse_roots, self._inverse_roots)).T)

    def centre(self, columns: Mat) -> Mat:
        """Return C ``columns`` (m, k), for the matrix C (m, m) that centres and weights the rows, so that Z = CX."""
        return np.asarray(self._roots[:, None] * (columns - self._shares @ columns))

    def centre_transposed(self, columns: Mat) -> Mat:
        """Return C' ``columns`` (m, k)."""
        weighted_columns = self._roots[:, None] * columns
        return np.asarray(weighted_columns - self._shares[:, None] * weighted_columns.sum(axis=0))

    def rotate(self, basis: Mat, dtype: DTypeLike = np.float64) -> Mat:
        """Return the products (r, m) of a ``basis`` (r, p) with the centred rows, without their weights."""
        if isinstance(self._x, np.ndarray):
            centred_x = np.subtract(self._x, self.mean, out=np.empty_like(self._x, dtype))
            return np.asarray(basis.astype(dtype) @ centred_x.T)
        return np.asarray(basis @ self._x.T - (basis @ self.mean)[:, None], dtype)

    def project(self, basis: Mat) -> Mat:
        """Return B Z'Z B' (r, r) for a ``basis`` B (r, p)."""
        if not self._is_wide:
            return np.asarray(basis @ self.gram @ basis.T)
        coordinates = self.rotate(basis) * self._roots
        return coordinates @ coordinates.T

    def _combine(self, factors: Mat) -> Any:
        """Return ``factors`` (..., m) times Z."""
        factors = factors * self._roots
        if isinstance(self._x, np.ndarray):
            return sum(factors[..., rows] @ (self._x[rows] - self.mean) for rows in split_rows(self._x))
        return factors @ self._x - factors.sum(axis=-1, keepdims=True) * self.mean

    def decompose(self, targets: Vec, scales: Vec | None = None) -> Spectrum:
        """Return the spanned axes for centred ``targets`` (m,), with the columns times ``scales`` (p,), if given."""
        y = self._roots * targets
        scales = np.ones(len(self.mean)) if scales is None else scales
        if self._is_wide and isinstance(self._x, np.ndarray):
            z = self._x - self.mean
            z *= scales
            z *= self._roots[:, None]
            kernel = z @ z.T
            return Spectrum.from_kernel(kernel, y, z.__rmatmul__, self._estimate_rounding(kernel, scales))
        if self._is_wide:
            rows = CentredRows(self._x * scales, self.weights, self._has_intercept)
            return Spectrum.from_kernel(rows.gram, y, rows._combine, self._estimate_rounding(rows.gram, scales))
        is_used = scales != 0
        gram = (self.gram * np.outer(scales, scales))[is_used][:, is_used]
        sums = gram, (self._combine(y) * scales)[is_used], y @ y, self._estimate_rounding(gram, scales)
        spectrum = Spectrum.from_products(*sums, len(y) - self._has_intercept).drop_null_axes()
        axes = np.zeros((len(spectrum.values), len(scales)))
        axes[:, is_used] = spectrum.vectors
        return spectrum._replace(vectors=axes)

    def _estimate_rounding(self, gram: Mat, scales: Vec) -> float:
        """Return the rounding error of an eigenvalue of a ``gram`` with these ``scales``. Sparse rows have more."""
        offset = 0.0 if isinstance(self._x, np.ndarray) else self.weights.sum() * (self.mean**2 @ scales**2)
        return CANCELLATION_TOLERANCE * float(gram.trace() + offset)

    def rotate_to_axes(self, scales: Vec, dtype: DTypeLike) -> tuple[Mat, Spectrum]:
        """Return the result of ``rotate`` for the principal axes of the columns times ``scales``, and these axes."""
        spectrum = self.decompose(np.zeros(len(self._roots)), scales)
        if self._is_wide:
            return spectrum.values[:, None] * spectrum.vectors * self._inverse_roots, spectrum
        return self.rotate(spectrum.vectors * scales, dtype), spectrum


def find_own_scales(variances: Mat) -> Mat:
    """Return a scale (n, p) for each column of n tasks: about its standard deviation, or 1 if it is constant.

    A column can vary little by chance, and its slope would then be far too steep for new rows. So a standard deviation
    is raised towards the median of the task's columns, but no further than chance explains, since the column may have
    other units.
    """
    is_varying = variances > 0
    sorted_variances = np.sort(np.where(is_varying, variances, np.inf), axis=1)
    medians = np.take_along_axis(sorted_variances, (is_varying.sum(axis=1, keepdims=True) - 1) // 2, axis=1)
    return np.sqrt(np.where(is_varying, np.clip(medians, variances, CHANCE_FACTOR**2 * variances), 1.0))


def centre_moments(moments: Mat, has_intercept: bool) -> tuple[Mat, Vec]:
    """Return Z'Z (..., p, p) and the mean row (..., p) from X'X, whose last column is the intercept's if there is one.

    A feature that is constant up to rounding gets products of exactly 0.
    """
    if not has_intercept:
        return moments, np.zeros(moments.shape[:-1])
    mean_row = moments[..., -1, :-1] / moments[..., -1, -1:]
    gram = moments[..., :-1, :-1] - mean_row[..., None] * moments[..., -1:, :-1]
    is_varying = np.linalg.diagonal(gram) > CANCELLATION_TOLERANCE * np.linalg.diagonal(moments)[..., :-1]
    return gram * (is_varying[..., None] & is_varying[..., None, :]), mean_row
