"""The importance and the curve of each column in a model of ``--features auto``.

Theory of operation
-------------------
A curve is a partial dependence: the mean score when one column is set to a value. The importance of a column is the
root of the mean variance of the score when that column alone varies, which includes its interactions.

A model file has no rows, so the means are taken over independent columns with the agreed marginals. Every feature is a
product of functions of single columns, and these means are therefore exact products of means.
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
from dmtl.experiment._stored_inference import Population
from dmtl.experiment.saved_models import Model
from dmtl.results._model.contrasts import columns_of_features, layout, variances
from dmtl.results._model.summary import Curve, CurvePoint

__all__ = ["compute_curves", "name_features"]

_UPPER = 0.975
_TAIL = 0.002
"""The share of the rows at either end of a column of numbers that its curve leaves out."""
_RAREST_LEVEL = 1e-3
"""The share that a level gets if most sites lack it."""


class _Column(NamedTuple):
    """The distribution of a column of the user's table over k values."""

    name: str
    features: list[int]
    """Its f features before the map."""
    values: Sequence[float | str]
    standardised: Mat
    """(k, f)"""
    shares: Vec
    """(k,) Their sum is 1."""


class _Factors(NamedTuple):
    """What a column contributes to the j mapped features that depend on it."""

    features: NDArray[np.int64]
    """(j,) Ascending."""
    values: Mat
    """(k, j)"""


def name_features(model: Model) -> dict[int, str]:
    """Return the user's column for each feature of the model's dictionary that depends on one column only."""
    assert model.dictionary
    column_of = {feature: name for name, features in columns_of_features(model.facts).items() for feature in features}
    names = [{column_of[feature] for feature in row if feature in column_of} for row in _list_inputs(model.dictionary)]
    return {feature: columns.pop() for feature, columns in enumerate(names) if len(columns) == 1}


def compute_curves(model: Model, population: Population | None) -> tuple[Curve, ...]:
    """Return the curves of the population, the most important column first.

    Without a population they are those of the model itself, and have no band. The result is empty unless the model is
    linear in the features of a dictionary.
    """
    dictionary = model.dictionary
    if dictionary is None:
        return ()
    has_intercept, scores = layout(model)
    size = len(dictionary.groups)
    if model.models.shape[1] != (size + has_intercept) * scores:
        return ()
    columns = list(_describe_columns(model, dictionary.marginals))
    factors = _factorise(dictionary, columns)
    curves = []
    for index, column in enumerate(columns):
        features, values = factors[index]
        other_means, other_products = _average_others(index, columns, factors)
        centred = values - column.shares @ values
        total_covariance = (centred.T * column.shares) @ centred * other_products
        parameters = (features[:, None] * scores + np.arange(scores)).ravel()
        mean = (population.mean if population else model.shares @ model.models)[parameters]
        group = []
        for label, difference in _list_scores(model):
            slopes = mean.reshape(-1, scores) @ difference
            importance = sqrt(max(float(slopes @ total_covariance @ slopes), 0.0))
            contrasts = np.kron(centred * other_means, difference)
            estimates = contrasts @ mean
            curve_sd = sqrt(float(column.shares @ estimates**2))
            bands: Sequence[tuple[float, ...]] = [()] * len(estimates)
            between_sd = None
            if population:
                margins, spreads = _compute_uncertainty(contrasts, parameters, population)
                bands = np.column_stack((estimates - margins, estimates + margins, spreads)).tolist()
                between_sd = sqrt(float(column.shares @ spreads**2))
            figures = zip(column.values, column.shares.tolist(), estimates.tolist(), bands, strict=True)
            points = tuple(CurvePoint(value, share, estimate, *band) for value, share, estimate, band in figures)
            group.append(Curve(column.name, label, importance, curve_sd, between_sd, points))
        curves.append(group)
    curves.sort(key=lambda group: -max(curve.importance for curve in group))
    return tuple(curve for group in curves for curve in group)


def _list_scores(model: Model) -> list[tuple[str, Vec]]:
    """Return the class of each score that is shown, and its weights on the scores of the model."""
    facts = model.facts
    _, scores = layout(model)
    if scores == 1:
        return [("", np.array([facts.unit]))]
    classes = facts.kinds or tuple(map(str, range(scores)))
    against_first = np.eye(scores)[1:] - np.eye(scores)[0]
    return list(zip(classes[1:] if scores > 2 else [""], against_first, strict=True))


def _compute_uncertainty(contrasts: Mat, parameters: NDArray[np.int64], population: Population) -> tuple[Vec, Vec]:
    """Return half the width of the band, and the standard deviation between tasks, of each contrast (k, j)."""
    block = np.ix_(parameters, parameters)
    uncertainty = variances(contrasts, population.mean_covariance[block])
    between = variances(contrasts, population.between[block])
    tasks = max(int(np.count_nonzero(population.rows)), 2)
    # Satterthwaite's degrees of freedom: only the part that comes from the spread of the tasks is estimated from few.
    share = np.clip(between / tasks / np.maximum(uncertainty, np.finfo(float).tiny), 1e-3, 1.0)
    return stdtrit((tasks - 1) / share**2, _UPPER) * np.sqrt(uncertainty), np.sqrt(between)


def _describe_columns(model: Model, marginals: Mat) -> Iterator[_Column]:
    facts = model.facts
    categories = facts.schema.categories if facts.schema else {}
    for name, features in columns_of_features(facts).items():
        if not features:
            continue
        mean = model.mean[features]
        deviation = model.deviation[features]
        below = marginals[:-1, features]
        values: Sequence[float | str]
        if name in categories:
            values = categories[name]
            rows = np.eye(len(features))
            pairs = zip((0.5 - mean) / deviation, below.T, strict=True)
            shares = np.array([max(1 - np.interp(half, GRID, column), _RAREST_LEVEL) for half, column in pairs])
        else:
            values, shares = _choose_values(below[:, 0], float(mean[0]), float(deviation[0]))
            rows = np.array(values)[:, None]
        yield _Column(name, features, values, (rows - mean) / deviation, shares / shares.sum())


def _choose_values(below: Vec, mean: float, deviation: float) -> tuple[list[float], Vec]:
    """Return a value for each cell of the grid that holds rows, in the units of the data, and the shares of the cells.

    The roundest number of a cell stands for it, which recovers the values of flags and of small counts.
    """
    cumulative = np.concatenate(([0.0], below, [1.0]))
    shares = np.diff(cumulative)
    cells = np.flatnonzero((shares > 0) & (cumulative[1:] > _TAIL) & (cumulative[:-1] < 1 - _TAIL))
    edges = mean + deviation * np.concatenate(([4 * GRID[0]], GRID, [4 * GRID[-1]]))
    centres = mean + deviation * np.concatenate((GRID[:1], (GRID[:-1] + GRID[1:]) / 2, GRID[-1:]))
    return [_find_roundest(edges[cell], edges[cell + 1], centres[cell]) for cell in cells], shares[cells]


def _find_roundest(low: float, high: float, centre: float) -> float:
    """Return the number with the fewest digits from ``low`` to ``high``; of several, the nearest to ``centre``."""
    first = -ceil(log10(max(abs(low), abs(high)) or 1.0))
    for digits in range(first, first + 16):
        step = 10.0**-digits
        candidates = [round(float(centre) + shift, digits) + 0.0 for shift in (0.0, -step, step)]
        if inside := [number for number in candidates if low <= number < high]:
            return inside[0]
    return float(centre)


def _list_inputs(dictionary: Dictionary) -> NDArray[np.int64]:
    """Return (q, 3) the inputs on which each feature depends, padded with their number p."""
    single = np.concatenate((np.arange(dictionary.columns), dictionary.wave_columns))
    padding = np.full((len(single), 2), dictionary.columns)
    return np.vstack((np.column_stack((single, padding)), dictionary.ramps.columns))


def _factorise(dictionary: Dictionary, columns: Sequence[_Column]) -> list[_Factors]:
    """Return the factors of each column. All columns go through the dictionary side by side."""
    rows = np.zeros((max(len(column.shares) for column in columns), dictionary.columns))
    for column in columns:
        rows[: len(column.shares), column.features] = column.standardised
    mapped = dictionary(rows)
    ramps = dictionary.ramps
    positions = np.column_stack((dictionary.locate(rows), np.zeros(len(rows))))
    ramp_values = np.clip(ramps.steepness * (positions[:, ramps.columns] - ramps.thresholds), -1.0, 1.0)
    inputs = _list_inputs(dictionary)
    first_product = len(inputs) - len(ramps.columns)
    factors = []
    for column in columns:
        is_own = np.isin(inputs, column.features)
        mapped[:, first_product:] = np.where(is_own[first_product:], ramp_values, 1.0).prod(axis=2)
        features = np.flatnonzero(is_own.any(axis=1))
        factors.append(_Factors(features, mapped[: len(column.shares), features]))
    return factors


def _average_others(index: int, columns: Sequence[_Column], factors: Sequence[_Factors]) -> tuple[Vec, Mat]:
    """Return the first (j,) and second (j, j) moments of what the other columns contribute to a column's features."""
    features = factors[index].features
    own = set(features.tolist())
    means = np.ones(len(features))
    products = np.ones((len(features), len(features)))
    for other, (column, (other_features, other_values)) in enumerate(zip(columns, factors, strict=True)):
        if other == index or own.isdisjoint(other_features.tolist()):
            continue
        _, ours, theirs = np.intersect1d(features, other_features, return_indices=True)
        values = np.ones((len(column.shares), len(features)))
        values[:, ours] = other_values[:, theirs]
        means *= column.shares @ values
        products *= (values.T * column.shares) @ values
    return means, products
