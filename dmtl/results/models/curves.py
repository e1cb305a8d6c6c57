"""The importance and the curve of each column in a model of ``--features auto``.

Theory of operation
-------------------
A curve is a partial dependence: the mean score when one column is set to a value. The importance of a column is the
square root of the mean variance of the score when that column alone varies, which includes its interactions.

The *dictionary* is the feature map of ``--features auto``, and the *population* is the estimated distribution of the
tasks' parameters. A model file has no rows, so the means are taken over independent columns with the marginal
distributions on which the ranks have agreed. Every feature is a product of functions of single columns, and these means
are therefore exact products of means.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import ceil, log10, sqrt
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.special import stdtrit

from dmtl.core.arrays import Mat, Vec
from dmtl.data._dictionary import GRID, Dictionary
from dmtl.planner.common.saved_models import Model
from dmtl.planner.common.stored_inference import Population
from dmtl.results.models.contrasts import compute_contrast_variances, get_linear_layout, group_features_by_column
from dmtl.results.models.summary import Curve, CurvePoint

_UPPER_QUANTILE = 0.975
_TAIL_SHARE = 0.002
"""The share of the rows at either end of a column of numbers that its curve leaves out."""
_MIN_LEVEL_SHARE = 1e-3
"""The smallest share of a categorical level, which a level gets if most sites lack it."""


class _Column(NamedTuple):
    """The distribution of a column of the user's table over k values."""

    name: str
    features: list[int]
    """The indices of the column's f features, before the feature map is applied."""
    values: Sequence[float | str]
    standardised: Mat
    """The standardised features (k, f) that encode each value."""
    shares: Vec
    """The share (k,) of the rows that has each value. The shares sum to 1."""


class _Factors(NamedTuple):
    """The factors that one column contributes to the j mapped features that depend on it."""

    features: NDArray[np.int64]
    """The indices (j,) of these mapped features, in ascending order."""
    values: Mat
    """The factor (k, j) of each mapped feature at each of the column's k values."""


def name_mapped_features(model: Model) -> dict[int, str]:
    """Return the name of the user's column for each mapped feature that depends on only one column."""
    assert model.dictionary
    column_by_feature = {
        feature: name for name, features in group_features_by_column(model.facts).items() for feature in features
    }
    column_sets = [
        {column_by_feature[feature] for feature in row if feature in column_by_feature}
        for row in _list_inputs(model.dictionary)
    ]
    return {feature: columns.pop() for feature, columns in enumerate(column_sets) if len(columns) == 1}


def compute_curves(model: Model, population: Population | None) -> tuple[Curve, ...]:
    """Return the curves of the population, the most important column first.

    Without a population, the curves are those of the model itself, and have no confidence band. The result is empty
    unless the model is linear in the features of a dictionary.
    """
    dictionary = model.dictionary
    if dictionary is None:
        return ()
    has_intercept, score_count = get_linear_layout(model)
    feature_count = len(dictionary.groups)
    if model.models.shape[1] != (feature_count + has_intercept) * score_count:
        return ()
    columns = list(_discretise_columns(model, dictionary.marginals))
    factors = _compute_factors(dictionary, columns)
    curves = []
    for index, column in enumerate(columns):
        features, values = factors[index]
        other_means, other_products = _average_other_columns(index, columns, factors)
        centred_values = values - column.shares @ values
        total_covariance = (centred_values.T * column.shares) @ centred_values * other_products
        parameter_indices = (features[:, None] * score_count + np.arange(score_count)).ravel()
        mean_parameters = (population.mean if population else model.shares @ model.models)[parameter_indices]
        column_curves = []
        for label, difference in _list_scores(model):
            slopes = mean_parameters.reshape(-1, score_count) @ difference
            importance = sqrt(max(float(slopes @ total_covariance @ slopes), 0.0))
            contrasts = np.kron(centred_values * other_means, difference)
            estimates = contrasts @ mean_parameters
            curve_sd = sqrt(float(column.shares @ estimates**2))
            bands: Sequence[tuple[float, ...]] = [()] * len(estimates)
            between_sd = None
            if population:
                margins, between_sds = _compute_uncertainty(contrasts, parameter_indices, population)
                bands = np.column_stack((estimates - margins, estimates + margins, between_sds)).tolist()
                between_sd = sqrt(float(column.shares @ between_sds**2))
            point_fields = zip(column.values, column.shares.tolist(), estimates.tolist(), bands, strict=True)
            points = tuple(CurvePoint(value, share, estimate, *band) for value, share, estimate, band in point_fields)
            column_curves.append(Curve(column.name, label, importance, curve_sd, between_sd, points))
        curves.append(column_curves)
    curves.sort(key=lambda column_curves: -max(curve.importance for curve in column_curves))
    return tuple(curve for column_curves in curves for curve in column_curves)


def _list_scores(model: Model) -> list[tuple[str, Vec]]:
    """Return the class label of each displayed score, and the weights that form it from the scores of the model."""
    facts = model.facts
    _, score_count = get_linear_layout(model)
    if score_count == 1:
        return [("", np.array([facts.unit]))]
    classes = facts.kinds or tuple(map(str, range(score_count)))
    class_differences = np.eye(score_count)[1:] - np.eye(score_count)[0]
    return list(zip(classes[1:] if score_count > 2 else [""], class_differences, strict=True))


def _compute_uncertainty(
    contrasts: Mat, parameter_indices: NDArray[np.int64], population: Population
) -> tuple[Vec, Vec]:
    """Return half the width of the 95 % band, and the standard deviation between tasks, of each contrast.

    ``contrasts`` (k, j) weights the j parameters with the given indices.
    """
    block = np.ix_(parameter_indices, parameter_indices)
    mean_variances = compute_contrast_variances(contrasts, population.mean_covariance[block])
    between_variances = compute_contrast_variances(contrasts, population.between[block])
    task_count = max(int(np.count_nonzero(population.rows)), 2)
    # These are Satterthwaite's degrees of freedom. Only the part of the variance that comes from the spread between
    # tasks is estimated from few observations.
    between_share = np.clip(
        between_variances / task_count / np.maximum(mean_variances, np.finfo(float).tiny), 1e-3, 1.0
    )
    return stdtrit((task_count - 1) / between_share**2, _UPPER_QUANTILE) * np.sqrt(mean_variances), np.sqrt(
        between_variances
    )


def _discretise_columns(model: Model, marginals: Mat) -> Iterator[_Column]:
    """Yield the distribution of each column of the user's table, from the ``marginals`` of its features."""
    facts = model.facts
    categories = facts.schema.categories if facts.schema else {}
    for name, features in group_features_by_column(facts).items():
        if not features:
            continue
        mean = model.mean[features]
        deviation = model.deviation[features]
        cdf = marginals[:-1, features]
        values: Sequence[float | str]
        if name in categories:
            values = categories[name]
            rows = np.eye(len(features))
            pairs = zip((0.5 - mean) / deviation, cdf.T, strict=True)
            shares = np.array(
                [max(1 - np.interp(threshold, GRID, column), _MIN_LEVEL_SHARE) for threshold, column in pairs]
            )
        else:
            values, shares = _choose_values(cdf[:, 0], float(mean[0]), float(deviation[0]))
            rows = np.array(values)[:, None]
        yield _Column(name, features, values, (rows - mean) / deviation, shares / shares.sum())


def _choose_values(cdf: Vec, mean: float, deviation: float) -> tuple[list[float], Vec]:
    """Return a value for each cell of the grid that holds rows, in the units of the data, and the shares of the cells.

    ``cdf`` is the column's distribution function at the points of the grid. Each cell is represented by its number with
    the fewest digits, which recovers the values of indicators and of small counts.
    """
    padded_cdf = np.concatenate(([0.0], cdf, [1.0]))
    shares = np.diff(padded_cdf)
    cells = np.flatnonzero((shares > 0) & (padded_cdf[1:] > _TAIL_SHARE) & (padded_cdf[:-1] < 1 - _TAIL_SHARE))
    edges = mean + deviation * np.concatenate(([4 * GRID[0]], GRID, [4 * GRID[-1]]))
    centres = mean + deviation * np.concatenate((GRID[:1], (GRID[:-1] + GRID[1:]) / 2, GRID[-1:]))
    return [_find_roundest(edges[cell], edges[cell + 1], centres[cell]) for cell in cells], shares[cells]


def _find_roundest(low: float, high: float, centre: float) -> float:
    """Return the number with the fewest digits between ``low`` and ``high``, preferring the nearest to ``centre``."""
    min_digits = -ceil(log10(max(abs(low), abs(high)) or 1.0))
    for digits in range(min_digits, min_digits + 16):
        step = 10.0**-digits
        candidates = [round(float(centre) + shift, digits) + 0.0 for shift in (0.0, -step, step)]
        if matches := [number for number in candidates if low <= number < high]:
            return matches[0]
    return float(centre)


def _list_inputs(dictionary: Dictionary) -> NDArray[np.int64]:
    """Return the indices (q, 3) of the inputs on which each mapped feature depends, padded with the input count p."""
    single_inputs = np.concatenate((np.arange(dictionary.columns), dictionary.wave_columns))
    padding = np.full((len(single_inputs), 2), dictionary.columns)
    return np.vstack((np.column_stack((single_inputs, padding)), dictionary.ramps.columns))


def _compute_factors(dictionary: Dictionary, columns: Sequence[_Column]) -> list[_Factors]:
    """Return the factors of each column. The values of all columns are mapped together, in one matrix."""
    rows = np.zeros((max(len(column.shares) for column in columns), dictionary.columns))
    for column in columns:
        rows[: len(column.shares), column.features] = column.standardised
    mapped_rows = dictionary(rows)
    ramps = dictionary.ramps
    positions = np.column_stack((dictionary.compute_positions(rows), np.zeros(len(rows))))
    ramp_values = np.clip(ramps.steepness * (positions[:, ramps.columns] - ramps.thresholds), -1.0, 1.0)
    inputs = _list_inputs(dictionary)
    first_product = len(inputs) - len(ramps.columns)
    factors = []
    for column in columns:
        is_column_input = np.isin(inputs, column.features)
        mapped_rows[:, first_product:] = np.where(is_column_input[first_product:], ramp_values, 1.0).prod(axis=2)
        features = np.flatnonzero(is_column_input.any(axis=1))
        factors.append(_Factors(features, mapped_rows[: len(column.shares), features]))
    return factors


def _average_other_columns(index: int, columns: Sequence[_Column], factors: Sequence[_Factors]) -> tuple[Vec, Mat]:
    """Return the first (j,) and second (j, j) moments of the other columns' factors in the features of one column.

    ``index`` is the position of that column among ``columns``.
    """
    features = factors[index].features
    feature_set = set(features.tolist())
    means = np.ones(len(features))
    products = np.ones((len(features), len(features)))
    for other_index, (column, (other_features, other_values)) in enumerate(zip(columns, factors, strict=True)):
        if other_index == index or feature_set.isdisjoint(other_features.tolist()):
            continue
        _, positions, other_positions = np.intersect1d(features, other_features, return_indices=True)
        values = np.ones((len(column.shares), len(features)))
        values[:, positions] = other_values[:, other_positions]
        means *= column.shares @ values
        products *= (values.T * column.shares) @ values
    return means, products
