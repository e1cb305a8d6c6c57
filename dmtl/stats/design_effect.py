"""The discount of rows that come in groups, such as the visits of patients, so that a likelihood may take them as
independent.

Theory of operation
-------------------
The errors of a group's rows have a correlation rho. That multiplies the variance of an estimate by its *design effect*.
In groups of n rows this is 1 + rho (n - 1) for the level and for a column that is constant in groups, and 1 for a
column that is drawn anew for each row.

The fit aims at the regression that predicts a new group. An intercept for each group would aim at the slopes within
groups instead, and these are 0 if a diagnosis is constant while its features are measured with noise. The two agree for
a *free* column, whose group means differ only by chance.

Least squares gets other rows with the same slopes. Each weight is divided by the design effect of the level. What the
free columns explain within groups is then stretched until its errors have the variance of a new row's error. Up to a
factor of each row, this is the transform of Fuller and Battese (1973), and thus generalised least squares. Any other
column keeps its slope of ordinary least squares, and is stretched to the information of its own design effect. Last,
the residuals within groups are scaled so that the mean square of all residuals is the variance of a new row's error.

The rows of classes and counts cannot be combined. Their weights are divided by the median design effect of the slopes,
as in the first-order correction of Rao and Scott (1984), and the rest is left to ``Discount.ratios``.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.special import fdtrc

from dmtl.core.arrays import Mask, Mat, Vec

_VARIANCE_RATIOS = np.append(0.0, np.geomspace(1e-3, 1e7, 241))
"""The candidates for the variance between groups over that within them. They lie 10 % apart."""
_SIGNAL_RATIOS = np.geomspace(1e-3, 1e7, 21)
"""The candidates for the variance that the features explain, over that of the errors."""
_MIN_NOISE_SHARE = 1e-6
"""The least share of the targets' variance that counts as noise within groups, so that exact copies have a likelihood.
"""
_RANK_TOLERANCE = 1e-6
"""The relative size of a singular value that is rounding, even in single precision."""
_FREE_P_VALUE = 1e-3
"""The group means of a column differ by more than chance below this p-value, which few of a table's columns reach."""
_MAX_FREE_CORRELATION = 0.2
"""The limit on a free column's correlation within groups plus two standard errors. A column can lose about this share
of what it explains between groups, so few small groups, which hide a large correlation, have no free columns."""
_MIN_WITHIN_SHARE = 0.05
"""Targets with less of their variance within groups belong to the groups, as a diagnosis does, and no column is free.
"""
_MIN_AXIS_INFORMATION = 0.1
"""An axis of wide rows is too weak to matter below this ratio of signal to noise, if signal and noise are equal."""


class Discount(NamedTuple):
    """The changes after which m rows in groups hold as much information as they seem to."""

    factors: Vec
    """(m,) The factors of the weights, at most 1."""
    ratios: Vec
    """(p + 1,) The variance of each slope, and last of the level, over that which the discounted rows claim. It is NaN
    for a constant column."""
    stretches: Vec
    """(p,) The variance of each column of the discounted rows over that of the given ones."""
    correlation: float
    """The correlation of the errors within groups, above 0."""
    column_correlations: Vec
    """The correlation within groups of each column that varies, from 0 to 1."""
    rows: tuple[Mat, Vec] | None = None
    """The features (m, p) and targets (m,) that least squares fits in place of the given ones."""


class _Squares(NamedTuple):
    """Sums of squares of the targets that are nearly independent, with what each of their terms has as its variance.

    That variance is ``signals`` times the explained variance, plus ``sizes`` times the variance between groups, plus
    the variance within groups.
    """

    sums: Vec
    dof: Vec
    signals: Vec
    sizes: Vec


class _Grouping(NamedTuple):
    """The groups of m rows. Its methods take columns whose rows are multiplied by the roots of their weights."""

    groups: NDArray[np.int64]
    roots: Mat
    """(m, 1) The roots of the weights."""
    sizes: Vec
    """(groups,) The sum of the weights in each group."""
    correlation: float = 0.0
    """The correlation of the errors within a group."""
    hides_columns: bool = False
    """Whether every column counts as the level does, whatever its values are."""

    @property
    def typical_size(self) -> float:
        """The size of the group of an average row."""
        return float(self.sizes @ self.sizes / self.sizes.sum())

    @property
    def group_variance(self) -> float:
        """The variance of a group's effect for an error of variance 1, with a margin for estimating it from few groups.

        The margin is the variance of Student's t. Without it, tasks whose groups happen to be alike would claim to know
        their levels, and so seem to differ.
        """
        dof = max(len(self.sizes) - 1, 3)
        return min(self.correlation * dof / (dof - 2), 1.0)

    def list_row_sizes(self, is_even: bool) -> Vec:
        """Return the size (m,) of each row's group, or with ``is_even`` the typical size for all rows."""
        return np.full(len(self.groups), self.typical_size) if is_even else self.sizes[self.groups]

    def subtract_means(self, columns: Mat) -> Mat:
        """Return the ``columns`` (m, k) less the means of their groups."""
        means = _sum_groups(columns * self.roots, self.groups) / self.sizes[:, None]
        deviations: Mat = columns - self.roots * means[self.groups]
        return deviations

    def sum_group_squares(self, columns: Mat) -> Vec:
        """Return the sum (k,) of the squared sums of the groups. It is n for a unit column that is constant in them."""
        if self.hides_columns:
            squares: Vec = self.typical_size * np.square(columns).sum(axis=0)
        else:
            squares = np.square(_sum_groups(columns * self.roots, self.groups)).sum(axis=0)
        return squares

    def compute_variances(self, columns: Mat) -> Vec:
        """Return the variance (k,) of the product of each of the ``columns`` (m, k) with errors of variance 1."""
        own_parts: Vec = (1 - self.correlation) * np.square(columns).sum(axis=0)
        return own_parts + self.group_variance * self.sum_group_squares(columns)


def discount_groups(
    x: Mat,
    targets: Mat,
    weights: Vec,
    groups: NDArray[np.int64],
    has_noise: bool,
    is_even: bool = False,
    hides_columns: bool = False,
) -> Discount | None:
    """Return the discount of rows ``x`` (m, p) with ``targets`` (m, c), or None if they seem to be independent.

    With ``has_noise`` the ``weights`` (m,) are precisions, and otherwise numbers of rows. All are positive.

    With ``is_even`` no sum may single out a group. All rows then get the factor of an average row, no column is free,
    and the information of a column changes only by a power of 2. So the sums of products of the new rows follow from
    those of the given ones, and from no sum within or between groups. If it also ``hides_columns``, all of them get
    the design effect of the level, which shows nothing of their values.
    """
    groups = np.unique(groups, return_inverse=True)[1]
    count = float(len(x) if has_noise else max(weights.sum(), len(x)))
    weights = weights / (weights.sum() / count)
    roots = np.sqrt(weights)[:, None]
    sizes = np.bincount(groups, weights).astype(np.float64)
    y = _centre(targets, weights) * roots
    if not 1 < len(sizes) < len(x) or not y.any():
        return None
    centred_x = _centre(x, weights) * roots
    lengths = np.linalg.norm(centred_x, axis=0)
    is_varying = lengths > 0
    columns = centred_x[:, is_varying] / lengths[is_varying]
    axes, singular_values, _ = _decompose(columns)
    basis = np.hstack((roots / np.sqrt(count), axes))
    grouping = _Grouping(groups, roots, sizes)
    squares = _split_squares(y, basis, singular_values, grouping, count)
    correlation, variance = _estimate_errors(squares)
    # Features that are about as many as the groups can absorb the effects of these, and leave none in the residuals.
    has_group_effects = squares.sizes[-2] * squares.dof[-2] > (count - grouping.typical_size) / 2
    if correlation and has_group_effects and squares.dof[-1] >= 1:
        correlation, variance = _match_moments(squares)
    grouping = grouping._replace(correlation=correlation, hides_columns=hides_columns)
    if not correlation or grouping.typical_size <= 1:
        return None

    column_correlations = np.clip((grouping.sum_group_squares(columns) - 1) / (grouping.typical_size - 1), 0.0, 1.0)
    grouped_share = 1.0
    if not has_noise and is_varying.any():
        median_size = np.median(grouping.sum_group_squares(columns))
        grouped_share = float(np.clip((median_size - 1) / (grouping.typical_size - 1), 0.0, 1.0))
    excess_variances = np.maximum(grouping.group_variance * grouping.list_row_sizes(is_even) - correlation, 0.0)
    factors = 1 / (1 + grouped_share * excess_variances)
    ratios = np.full(len(lengths) + 1, np.nan)
    ratios[-1] = grouping.compute_variances(roots * factors[:, None])[0] / (factors @ weights)
    stretches = np.ones(len(lengths))
    if not has_noise:
        ratios[:-1][is_varying] = grouping.compute_variances(columns * factors[:, None]) / (factors @ columns**2)
        return Discount(factors, ratios, stretches, correlation, column_correlations)

    new_weights = weights * factors
    table = _centre(np.hstack((x[:, is_varying], targets)), new_weights) * roots
    new_table, ratios[:-1][is_varying] = _whiten_rows(table, grouping, factors, variance, is_even)
    stretches[is_varying] = (np.square(new_table).sum(axis=0) / (factors @ table**2))[:-1]
    changes = new_table / np.sqrt(new_weights)[:, None] - table / roots
    new_x = x.copy()
    new_x[:, is_varying] += changes[:, :-1]
    return Discount(
        factors, ratios, stretches, correlation, column_correlations, (new_x, targets[:, 0] + changes[:, -1])
    )


def _whiten_rows(table: Mat, grouping: _Grouping, factors: Vec, variance: float, is_even: bool) -> tuple[Mat, Vec]:
    """Return rows (m, p + 1) whose errors pass for independent ones of this ``variance``, and the slopes' ratios (p,).

    The ``table`` is centred, and has the targets last. Its rows are multiplied by the roots of their weights, and those
    of the result by the roots of the ``factors`` too.
    """
    scales = np.sqrt(factors)[:, None]
    within_table = grouping.subtract_means(table)
    is_free = _find_free_columns(table, within_table, grouping) & (not is_even)
    free_columns = within_table[:, :-1][:, is_free]
    free_axes = _decompose(free_columns / np.linalg.norm(free_columns, axis=0))[0]
    extra_scales = 1 / np.sqrt(1 - grouping.correlation) - scales

    def compute_error_variances(directions: Mat) -> Vec:
        """Return the variance of the errors of the stretched rows along some unit ``directions``."""
        return grouping.compute_variances(scales * directions + free_axes @ (free_axes.T @ (extra_scales * directions)))

    table = scales * table + extra_scales * (free_axes @ (free_axes.T @ table))
    lengths = np.linalg.norm(table[:, :-1], axis=0)
    columns = table[:, :-1] / lengths
    axes, singular_values, rotation = _decompose(columns)
    # Of all orthonormal directions, these are nearest to the columns. Stretching them keeps the span, and so the fit.
    directions = axes @ rotation
    own_variances = compute_error_variances(directions / np.linalg.norm(directions, axis=0))
    # A direction can lie within groups just because the groups are few, so the variance of its column is a floor.
    ratios = np.maximum(own_variances, compute_error_variances(columns))
    gains = np.exp2(-np.log2(ratios).round()) if is_even else 1 / ratios
    table += directions * (np.sqrt(gains) - 1) @ (directions.T @ table)

    # Wide rows leave no residuals. Their weak axes within groups would pass for rows without noise, so they are freed.
    if 2 * len(singular_values) > len(table):
        lengths = np.linalg.norm(table[:, :-1], axis=0)
        axes, singular_values, _ = _decompose(table[:, :-1] / lengths)
        information = singular_values**2 * np.median(gains) * (factors @ grouping.roots[:, 0] ** 2) / len(lengths)
        is_weak = (information < _MIN_AXIS_INFORMATION) & (compute_error_variances(axes) * np.median(gains) < 0.5)
        is_weak[: len(table) // 2] = False
        axes = axes[:, ~is_weak]
        table[:, :-1] = axes @ (axes.T @ table[:, :-1])
    constant = scales * grouping.roots
    table[:, -1:] = _scale_residuals(
        table[:, -1:], np.hstack((constant / np.linalg.norm(constant), axes)), grouping, variance
    )
    return table, ratios * gains


def _find_free_columns(table: Mat, within_table: Mat, grouping: _Grouping) -> Mask:
    """Return a mask (p,) of the features of a ``table`` whose slopes within groups also predict new groups.

    Only the features decide, unless the targets hardly vary within groups. So no slope is favoured for its size.
    """
    within_shares = np.square(within_table).sum(axis=0) / np.square(table).sum(axis=0)
    between_dof = len(grouping.sizes) - 1
    within_dof = len(table) - len(grouping.sizes)
    statistics = (1 / np.maximum(within_shares[:-1], _MIN_NOISE_SHARE) - 1) * within_dof / between_dof
    size = (len(table) - grouping.typical_size) / between_dof
    if size <= 1 or within_shares[-1] < _MIN_WITHIN_SHARE:
        return np.zeros(len(statistics), np.bool_)
    correlations = np.maximum(statistics - 1, 0.0) / (statistics + size - 1)
    standard_error = np.sqrt(2 / (between_dof * size * (size - 1)))
    is_free: Mask = correlations + 2 * standard_error < _MAX_FREE_CORRELATION
    is_free &= fdtrc(between_dof, within_dof, np.maximum(statistics, 0.0)) > _FREE_P_VALUE
    return is_free


def _scale_residuals(y: Mat, basis: Mat, grouping: _Grouping, variance: float) -> Mat:
    """Return targets (m, 1) that have the fit of ``y`` on the ``basis``, and residuals with this mean square."""
    dof = len(y) - basis.shape[1]
    if not dof:
        return y
    residuals = y - basis @ (basis.T @ y)
    direction = grouping.subtract_means(residuals)
    if np.linalg.norm(direction) <= _RANK_TOLERANCE * np.linalg.norm(y):
        # Exact copies have no residuals within groups. Any direction serves, since only the length enters a likelihood.
        direction = grouping.subtract_means(np.cos(np.arange(len(y)) ** 2.0)[:, None])
    direction -= basis @ (basis.T @ direction)
    direction /= np.linalg.norm(direction)
    length = np.vdot(direction, residuals)
    other_squares = np.square(residuals).sum() - length**2
    scaled_y: Mat = y + (np.sqrt(max(dof * variance - other_squares, 0.0)) - length) * direction
    return scaled_y


def _decompose(columns: Mat) -> tuple[Mat, Vec, Mat]:
    """Return the singular value decomposition of ``columns`` (m, k) of length 1, without the axes that are rounding."""
    axes, singular_values, rotation = np.linalg.svd(columns, full_matrices=False)
    is_real = singular_values > _RANK_TOLERANCE * singular_values.max(initial=0.0)
    return axes[:, is_real], singular_values[is_real], rotation[is_real]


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


def _split_squares(y: Mat, basis: Mat, singular_values: Vec, grouping: _Grouping, count: float) -> _Squares:
    """Return the squares of ``y`` along each axis of the features, and of its residuals between and within groups.

    The orthonormal ``basis`` has the constant first, and then the axes. All rows are multiplied by the roots of
    their weights, which add up to ``count``.

    The residuals within groups are those of a fit with an intercept for each group, as in Henderson's third method. A
    fit without them moves a part of the groups' effects there, which could then pass for all of the noise.
    """
    scores = basis.T @ y
    within_y = grouping.subtract_means(y)
    within_axes, within_values, _ = np.linalg.svd(grouping.subtract_means(basis), full_matrices=False)
    within_axes = within_axes[:, within_values > _RANK_TOLERANCE]
    within_sum = np.square(within_y - within_axes @ (within_axes.T @ within_y)).sum()
    between_sum = max(np.square(y - basis @ scores).sum() - within_sum, 0.0)
    within_dof = count - len(grouping.sizes) - within_axes.shape[1]
    residual_dof = np.maximum([count - len(scores) - within_dof, within_dof], _RANK_TOLERANCE)
    axis_sizes = grouping.sum_group_squares(basis)
    between_size = max(count - axis_sizes.sum(), 0.0) / residual_dof[0]

    dof = np.append(np.ones(len(singular_values)), residual_dof)
    sums = np.append(np.square(scores[1:]).sum(axis=1), [between_sum, within_sum])
    return _Squares(
        sums + _MIN_NOISE_SHARE * sums.sum() * dof / dof.sum(),
        dof,
        np.append(count * singular_values**2 / np.square(singular_values).sum(), [0.0, 0.0]),
        np.append(axis_sizes[1:], [between_size, 0.0]),
    )


def _estimate_errors(squares: _Squares) -> tuple[float, float]:
    """Return the posterior median of the errors' correlation within groups, and the geometric mean of their variance.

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
    return float(correlations[median]), float(np.exp(np.vdot(posterior, np.log(estimates))))


def _match_moments(squares: _Squares) -> tuple[float, float]:
    """Return the errors' correlation within groups and their variance, from unbiased estimates of its two parts.

    The prior of ``_estimate_errors`` raises the variance of a few groups, and no average over tasks would undo that.
    """
    between_square, within_variance = squares.sums[-2:] / squares.dof[-2:]
    group_variance = max(between_square - within_variance, 0.0) / squares.sizes[-2]
    variance = float(group_variance + within_variance)
    return float(group_variance / variance), variance
