"""The discount of rows that come in groups, such as the visits of patients, so that a likelihood may take them as
independent.

Theory of operation
-------------------
The errors of a group's rows have a correlation rho. That multiplies the variance of a slope by its *design effect*,
which is 1 + rho (n - 1) for a column that is constant in groups of n rows, and 1 for a column that is drawn anew for
each row. Each row's weight is divided by the mean design effect of the columns at the size of its group, as in the
first-order correction of Rao and Scott (1984).

The fit still aims at the regression that predicts a new group. An intercept for each group would aim at the slopes
within groups instead, and these are 0 if a diagnosis is constant while its features are measured with noise.

Weights suffice for classes and counts, whose variance is known. Least squares estimates its noise from the residuals,
and a common factor of the weights would cancel. So the targets also get noise that makes up for the lost weight. It is
orthogonal to the features, and thus changes the estimated noise but not the gradient.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mat, Vec

_VARIANCE_RATIOS = np.append(0.0, np.geomspace(1e-3, 1e7, 241))
"""The candidates for the variance between groups over that within them. They lie 10 % apart."""
_SIGNAL_RATIOS = np.geomspace(1e-3, 1e7, 21)
"""The candidates for the variance that the features explain, over that of the errors."""
_MIN_NOISE_SHARE = 1e-6
"""The least share of the targets' variance that counts as noise within groups, so that exact copies have a likelihood.
"""
_RANK_TOLERANCE = 1e-6
"""The relative size of a singular value that is rounding, even in single precision."""


class Discount(NamedTuple):
    """The changes after which m rows in groups hold as much information as they seem to."""

    factors: Vec
    """(m,) The factors of the weights, at most 1."""
    noise: Vec
    """(m,) The noise that least squares adds to its targets."""
    ratios: Vec
    """(p,) The variance of each slope over that which the discounted rows claim, or NaN if its column is constant."""


class _Squares(NamedTuple):
    """Sums of squares of the targets that are nearly independent, with what each of their terms has as its variance.

    That variance is ``signals`` times the explained variance, plus ``sizes`` times the variance between groups, plus
    the variance within groups.
    """

    sums: Vec
    dof: Vec
    signals: Vec
    sizes: Vec


def discount_groups(
    x: Mat, targets: Mat, weights: Vec, groups: NDArray[np.int64], has_noise: bool, is_even: bool = False
) -> Discount | None:
    """Return the discount of rows ``x`` (m, p) with ``targets`` (m, c), or None if they seem to be independent.

    With ``has_noise`` the ``weights`` (m,) are precisions, and otherwise numbers of rows. All are positive. With
    ``is_even`` all rows get the factor of an average row, since weighted sums would otherwise differ from plain ones by
    the sums of a group with an unusual size.
    """
    groups = np.unique(groups, return_inverse=True)[1]
    count = float(len(x) if has_noise else max(weights.sum(), len(x)))
    unit = weights.sum() / count
    weights = weights / unit
    roots = np.sqrt(weights)[:, None]
    sizes = np.bincount(groups, weights)
    y = _centre(targets, weights) * roots
    if not 1 < len(sizes) < len(x) or not y.any():
        return None
    x = _centre(x, weights) * roots
    lengths = np.linalg.norm(x, axis=0)
    x = x[:, lengths > 0] / lengths[lengths > 0]
    axes, singular_values, _ = np.linalg.svd(x, full_matrices=False)
    singular_values = singular_values[singular_values > _RANK_TOLERANCE * singular_values.max(initial=0.0)]
    constant = roots / np.sqrt(count)
    basis = np.hstack((constant, axes[:, : len(singular_values)]))

    correlation, variance = _estimate_errors(_split_squares(y, basis, singular_values, roots, groups, count))
    # This is n for a column that is constant in groups of n rows, and 1 for one that has nothing to do with them.
    column_sizes = np.square(_sum_groups(np.hstack((constant, x)) * roots, groups)).sum(axis=0)
    if not correlation or column_sizes.mean() <= 1 or column_sizes[0] <= 1:
        return None
    grouped_share = min((column_sizes.mean() - 1) / (column_sizes[0] - 1), 1.0)
    row_sizes = np.full(len(x), column_sizes[0]) if is_even else sizes[groups]
    factors = 1 / (1 + correlation * grouped_share * np.maximum(row_sizes - 1, 0.0))
    between_parts = np.square(_sum_groups(x * roots * factors[:, None], groups)).sum(axis=0)
    ratios = np.full(len(lengths), np.nan)
    ratios[lengths > 0] = ((1 - correlation) * factors**2 @ x**2 + correlation * between_parts) / (factors @ x**2)
    if not has_noise:
        return Discount(factors, np.zeros(len(x)), ratios)
    # Wide rows leave no room beside all their axes, so the noise enters along the weaker half of them.
    noise = _draw_orthogonal_noise(basis[:, : len(x) // 2], factors)
    return Discount(factors, np.sqrt(variance) * noise / roots[:, 0], ratios)


def _centre(columns: Mat, weights: Vec) -> Mat:
    """Return the ``columns`` (m, k) less their weighted means. A constant column becomes exactly 0."""
    columns = columns - columns[0]
    centred: Mat = columns - weights @ columns / weights.sum()
    return centred


def _sum_groups(columns: Mat, groups: NDArray[np.int64]) -> Mat:
    """Return the sums (groups, k) of the ``columns`` (m, k) over each group."""
    sums = np.zeros((groups.max() + 1, columns.shape[1]))
    np.add.at(sums, groups, columns)
    return sums


def _split_squares(
    y: Mat, basis: Mat, singular_values: Vec, roots: Mat, groups: NDArray[np.int64], count: float
) -> _Squares:
    """Return the squares of ``y`` along each axis of the features, and of its residuals between and within groups.

    The orthonormal ``basis`` has the constant first, and then the axes. All rows are multiplied by the ``roots`` of
    their weights, which add up to ``count``.
    """
    sizes = _sum_groups(roots**2, groups)
    scores = basis.T @ y
    residuals = y - basis @ scores
    between_sum = (np.square(_sum_groups(residuals * roots, groups)) / sizes).sum()
    within_sum = max(np.square(residuals).sum() - between_sum, 0.0)

    # The fit moves a part of the groups' effects into the residuals within groups.
    basis_sums = _sum_groups(basis * roots, groups)
    size_products = basis_sums.T @ basis_sums
    between_products = basis_sums.T @ (basis_sums / sizes)
    moved_size = np.trace(size_products) - np.vdot(between_products, size_products)
    between_dof = len(sizes) - np.trace(between_products)
    residual_dof = np.maximum([between_dof, count - len(scores) - between_dof], _RANK_TOLERANCE)
    residual_sizes = np.maximum([count - np.trace(size_products) - moved_size, moved_size], 0.0) / residual_dof

    dof = np.append(np.ones(len(singular_values)), residual_dof)
    sums = np.append(np.square(scores[1:]).sum(axis=1), [between_sum, within_sum])
    return _Squares(
        sums + _MIN_NOISE_SHARE * sums.sum() * dof / dof.sum(),
        dof,
        np.append(count * singular_values**2 / np.square(singular_values).sum(), [0.0, 0.0]),
        np.append(np.diagonal(size_products)[1:], residual_sizes),
    )


def _estimate_errors(squares: _Squares) -> tuple[float, float]:
    """Return the posterior median of the errors' correlation within groups, and the posterior mean of their variance.

    The prior is flat in a small correlation, and in the logarithm of a large ratio of the two variances. Independence
    is as probable as all correlations up to 0.9, so the median is exactly 0 unless the rows suggest otherwise. Every
    share of explained variance is equally probable, which tells signal from noise where groups are fewer than features.
    """
    correlations = _VARIANCE_RATIOS / (1 + _VARIANCE_RATIOS)
    error_variances = 1 + correlations[:, None] * (squares.sizes - 1)
    estimates, log_posterior = np.empty((2, len(_SIGNAL_RATIOS), len(correlations)))
    for index, signal in enumerate(_SIGNAL_RATIOS):
        variances = error_variances + signal * squares.signals
        estimates[index] = (squares.sums / variances).sum(axis=1) / squares.dof.sum()
        log_likelihoods = -(squares.dof.sum() * np.log(estimates[index]) + np.log(variances) @ squares.dof) / 2
        log_posterior[index] = log_likelihoods + np.log(signal / (1 + signal) ** 2)
    prior = np.append(correlations[correlations < 0.9].sum(), correlations[1:])
    posterior = np.exp(log_posterior - log_posterior.max()) * prior
    posterior /= posterior.sum()
    median = np.searchsorted(posterior.sum(axis=0).cumsum(), 0.5)
    return float(correlations[median]), float(np.vdot(posterior, estimates))


def _draw_orthogonal_noise(basis: Mat, factors: Vec) -> Vec:
    """Return noise (m,) that is orthogonal to the ``basis`` (m, k) under the weights ``factors``.

    Errors of variance 1 that have got it have the variance 1 / ``factors``, on average over the rows.
    """
    draws = np.random.default_rng(0).standard_normal(len(factors)) * np.sqrt(factors * (1 - factors))
    draws -= basis @ (basis.T @ draws)
    lost_squares = (1 - factors).mean() * (len(basis) - basis.shape[1])
    noise: Vec = draws / factors * np.sqrt(lost_squares / np.sum(draws**2 / factors))
    return noise
