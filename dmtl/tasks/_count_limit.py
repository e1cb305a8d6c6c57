"""The limit on the rate that a model of counts predicts for new rows.

Theory of operation
-------------------
The exponential turns a moderate error of a score into an enormous count. Such errors come from slopes that were fitted
to few rows, from a size that enters without its logarithm, and from attacks. So a predicted rate is limited to a small
multiple of the largest rate in the task's training rows. The exposure multiplies the rate afterwards.

A forecast of growth must exceed that. The limit therefore rises at the model's own slope along three kinds of columns:

* Evenly spaced ones, such as years or doses. They need no evidence, so a small task can use a trend that it has learnt
  from the others.
* Those whose slope is significant in the task's own rows, unless these show that the growth slows down.
* Those that are constant in these rows, such as a category that only other tasks have.

It follows the first kind much further than the others. A column with a long tail towards larger counts never qualifies.
It is usually a size, whose slope can be highly significant although the counts are merely proportional to it.

The limit depends on the model and on the task's own rows alone, and training does not use it. The file of the model
holds it, so its numbers are rounded and give no row's exact values.
"""

from __future__ import annotations

import math
from typing import Any, NamedTuple

import numpy as np

from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.sparse import is_sparse
from dmtl.tasks.rows import Part, apply_weights, in_double_precision

__all__ = ["CountLimit", "find_limit", "limit_scores"]

_HEADROOM = 2.0
"""The ratio of the limit to the largest rate of a task with many rows."""
_SMALL_SAMPLE_HEADROOM = 32.0
"""Divided by the squared number of rows, it is added to that ratio, because a few counts may all be low by chance."""
_ROUNDING = math.log(2) / 4
"""The step to which logarithms are rounded, always towards a higher limit."""
_EVEN_REACH = 10.0
_OTHER_REACH = 4.0
"""The standard deviations from a column's mean over which the limit rises: if it is evenly spaced, and otherwise."""
_MOST_SKEWNESS = 0.6
_FEWEST_ROWS = 20
"""Fewer rows often hide the long tail of a column, so their significant slopes do not count."""
_SIGNIFICANCE = 0.001
_MOST_CONCAVITY = 2.0
"""The standard errors by which the coefficient of a squared column may lie below 0."""
_LEAST_VARIANCE = 0.1
"""It is added to the variance of each count, so that one unexpected event does not decide the dispersion."""


class CountLimit(NamedTuple):
    """The largest log rate of a row x, which is ``base + clip(x @ slopes - start, 0, rise)``."""

    base: float
    start: float
    rise: float
    slopes: Vec
    """(q,) The model's slopes of the columns that the limit follows, and 0 for the others; without an intercept."""

    @classmethod
    def unpack(cls, numbers: Vec) -> CountLimit:
        """Return the limit that ``pack`` has stored."""
        return cls(float(numbers[0]), float(numbers[1]), float(numbers[2]), numbers[3:])

    def pack(self) -> Vec:
        """Return all numbers as one vector (3 + q,)."""
        return np.concatenate([[self.base, self.start, self.rise], self.slopes])

    def evaluate(self, x: Mat) -> Vec:
        """Return the largest log rate (m,) of rows, which may have the constant 1 as a further column."""
        trend = x @ np.pad(self.slopes, (0, x.shape[1] - len(self.slopes)))
        log_rates: Vec = self.base + np.clip(trend - self.start, 0.0, self.rise)
        return log_rates


def limit_scores(train: Part, x: Mat, model: Vec, has_intercept: bool) -> Vec:
    """Return the limited log rates (m,) that the model of a task with the rows ``train`` predicts for the rows x."""
    scores: Vec = x @ model
    # The limit must not make a model that has diverged look finite.
    if not np.isfinite(scores).all() or (scores <= _compute_base(train)).all():
        return scores
    return np.minimum(scores, find_limit(train, model, has_intercept).evaluate(x).astype(scores.dtype))


@np.errstate(all="ignore")  # A model under attack may overflow.
def find_limit(train: Part, model: Vec, has_intercept: bool) -> CountLimit:
    """Return the limit of a model (d,) for the task with these training rows."""
    train = in_double_precision(train)
    slopes = np.zeros(len(model) - has_intercept)
    flat = CountLimit(_compute_base(train), 0.0, 0.0, slopes.copy())
    columns = np.arange(len(slopes))
    x: Any = train.x[:, : len(slopes)]
    if is_sparse(x):  # Columns that are mostly empty are no trends, and might not fit into memory.
        columns = np.flatnonzero(2 * (x != 0).sum(axis=0) >= len(train.y))
        x = x[:, columns].toarray()
    varies = np.ptp(x, axis=0) > 0
    reaches = np.full(len(columns), _OTHER_REACH)
    reaches[varies] = _choose_reaches(train, x[:, varies], model[columns[varies]], train.x @ model)
    slopes[columns] = np.where(reaches > 0, model[columns], 0.0)
    trend = x @ slopes[columns]
    # On the scale of the run, a column has a standard deviation of 1 in a typical task.
    reaches *= np.maximum(x.std(axis=0), 1.0)
    start = -_round_up(-trend.max())
    rise = _round_up(trend.mean() + np.linalg.norm(slopes[columns] * reaches) - start)
    return CountLimit(flat.base, start, rise, slopes) if 0 < rise < math.inf else flat


def _compute_base(train: Part) -> float:
    """Return the limit without trends. It is found at the mean exposure, so that its unit has no effect."""
    exposures = np.ones(1) if train.offsets is None else np.exp(train.offsets, dtype=np.float64)
    largest_count = np.max(train.y / exposures) * exposures.mean()
    headroom = _HEADROOM + _SMALL_SAMPLE_HEADROOM / len(train.y) ** 2
    return _round_up(math.log(headroom * (largest_count + 1))) - math.log(exposures.mean())


def _round_up(logarithm: float) -> float:
    return float(np.ceil(logarithm / _ROUNDING - 1e-6) * _ROUNDING)  # An exact multiple stays, whatever its last bit.


def _choose_reaches(train: Part, x: Mat, slopes: Vec, log_rates: Vec) -> Vec:
    """Return over how many standard deviations the limit follows the ``slopes`` (k,) of varying columns x (m, k)."""
    deviations = x.std(axis=0)
    standardised = (x - x.mean(axis=0)) / deviations
    skewness = np.sign(slopes) * np.mean(standardised**3, axis=0)
    is_even = np.array([_is_evenly_spaced(column) for column in x.T], np.bool_)
    is_significant = _test_slopes(train, standardised, slopes * deviations, log_rates)
    return np.select([skewness >= _MOST_SKEWNESS, is_even, is_significant], [0.0, _EVEN_REACH, _OTHER_REACH])


def _is_evenly_spaced(column: Vec) -> bool:
    """Return whether most gaps between the distinct values are equal, to within 1 %."""
    gaps = np.sort(np.diff(np.unique(column)))
    return len(gaps) > 1 and bool(np.mean(np.abs(gaps / gaps[len(gaps) // 2] - 1) < 0.01) > 0.5)


def _test_slopes(train: Part, x: Mat, slopes: Vec, log_rates: Vec) -> Mask:
    """Return which slopes pass a quasi-Poisson Wald test, while a robust score test finds no concavity."""
    from scipy.special import stdtrit

    rows, columns = x.shape
    dof = rows - columns - 1
    means = np.exp(log_rates if train.offsets is None else log_rates + train.offsets)
    curvatures = apply_weights(train, means)
    total = curvatures.sum()
    if rows < _FEWEST_ROWS or dof < 1 or not 0 < total < math.inf:
        return np.zeros(columns, np.bool_)
    shares = curvatures / total
    centred = x - shares @ x
    precision = np.linalg.inv(centred.T @ (shares[:, None] * centred) + 1e-9 * np.eye(columns))
    dispersion = apply_weights(train, (train.y - means) ** 2 / (means + _LEAST_VARIANCE)).sum() / dof
    standard_errors = np.sqrt(max(dispersion, 1.0) * np.diag(precision) / total)
    is_significant: Mask = np.abs(slopes) > stdtrit(dof, 1 - _SIGNIFICANCE) * standard_errors
    squares = centred**2 - shares @ centred**2
    squares -= centred @ precision @ (centred.T @ (shares[:, None] * squares))
    terms = apply_weights(train, train.y - means)[:, None] * squares
    is_concave: Mask = terms.sum(axis=0) < -_MOST_CONCAVITY * np.linalg.norm(terms, axis=0)
    return is_significant & ~is_concave
