"""How much linear tasks differ, from a few numbers of each task and without their models.

Theory of operation
-------------------
Let the slopes of a task be w_0 + u_t, with independent normal entries whose variances are (1 - s) v and s v in units of
the noise. For a mean loss over m rows, that prior is the ridge 1 / (m s v) on u_t. Each task finds v by the evidence of
its own rows, and the median is taken.

The share s needs a comparison of tasks. A task fits a ridge regression to each of two random halves of its rows. The
difference of the two fits measures their noise, and their product the signal. The task reports these two numbers and
a sketch: at most eight random projections of the mean fit, and never more than half as many as there are slopes.
Between tasks, a projection then has the variance noise + s signal. Classes and counts are regressed like numbers.

Noise and signal are medians. The spread of the sketches is a mean of bounded terms, because a median would overlook a
minority of honest tasks that differ. So false reports of a minority can raise s to 1, at which tasks are shrunk as much
as in learning alone, but lower the spread only by their share of the reports.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Mat, Vec
from dmtl.stats.linear.numerics import normalise_log_weights
from dmtl.stats.linear.spectrum import CentredRows

_SPLITS = 4
_MAX_PROJECTIONS = 8
_MAX_ROWS = 512
"""A split takes a sample of this size from more rows, which limits its cost."""
_MAX_DISTANCE = 4.0
"""The bound on a task's squared distance from the centre, in variances of the sketches of unrelated tasks."""
_SHARES = np.geomspace(1e-4, 1, 200)
MIN_ROWS = 4
"""With fewer rows, a half says nothing about slopes."""


class TaskSpread(NamedTuple):
    """The normal prior of the tasks, as ridges on a mean loss."""

    ridge: float
    """The ridge 1 / (m v) of a typical task that learns alone."""
    own_share: float
    """The share s of the slopes' variance in which tasks differ."""
    pull: float
    """The ridge on a task's distance from the common model, if the intercepts count like slopes."""
    distance: float
    """The typical length of that distance."""


def count_projections(slope_count: int) -> int:
    """Return the length of the sketch of a model with this many slopes."""
    return min(_MAX_PROJECTIONS, slope_count // 2)


def sketch_task(rows: Observations, scores: int, has_intercept: bool, variance: float, seed: int) -> Vec:
    """Return the noise and the signal of a task's slopes, followed by their sketch.

    All tasks must pass the same prior ``variance`` v of a slope, and the same ``seed``.
    """
    x = rows.x[:, : rows.x.shape[1] - has_intercept]
    common_rng = np.random.default_rng(seed)
    contrasts = common_rng.standard_normal((_SPLITS, scores))
    directions = common_rng.choice([-1.0, 1.0], (count_projections(x.shape[1] * scores), x.shape[1]))
    fits = np.zeros((2, _SPLITS, x.shape[1]))
    for split, contrast in enumerate(contrasts):
        y = rows.y * np.exp(-rows.offsets)
        if rows.family == "categorical":
            y = contrast[rows.y.astype(np.intp)] / np.linalg.norm(contrast)
        curvature = 1.0 if rows.family == "gaussian" else float(y.var()) or 1.0
        sample = common_rng.permutation(np.flatnonzero(rows.weights))[:_MAX_ROWS]
        ridge = 1 / (variance * curvature)
        for half in range(2):
            indices = sample[half::2]
            fits[half, split] = _fit_slopes(x[indices], y[indices], rows.weights[indices], has_intercept, ridge)
    noise = ((fits[0] - fits[1]) ** 2).sum() / (4 * _SPLITS)
    signal = (fits[0] * fits[1]).sum() / _SPLITS
    sketch = np.vecdot(directions, fits.mean(axis=0)[np.arange(len(directions)) % _SPLITS])
    return np.concatenate(([noise, signal], sketch))


def _fit_slopes(x: Mat, y: Vec, weights: Vec, has_intercept: bool, ridge: float) -> Vec:
    """Return the slopes of a regression with this ``ridge`` on the sum of squares."""
    rows = CentredRows(x, weights, has_intercept)
    level = np.average(y, weights=weights) if has_intercept else 0.0
    spectrum = rows.decompose(y - level)
    return spectrum.to_slopes(spectrum.products / (spectrum.values + ridge))


def estimate_own_share(reports: Mat) -> float:
    """Return the posterior mean of s under a uniform prior, from the results (n, 2 + k) of ``sketch_task``."""
    noise, signal = np.maximum(np.median(reports[:, :2], axis=0), 0)
    sketches = reports[:, 2:]
    if not (sketches.size and noise + signal):
        return 0.5
    spread = _measure_spread(sketches, _MAX_DISTANCE * (noise + signal))
    variances = noise + _SHARES * signal
    dof = (sketches.size - sketches.shape[1]) / 2  # Projections of correlated features are not independent.
    log_posterior = np.log(_SHARES) - dof / 2 * (np.log(variances) + spread / variances)
    return float(normalise_log_weights(log_posterior[None])[0][0] @ _SHARES)


def _measure_spread(points: Mat, max_distance: float) -> float:
    """Return the variance of a coordinate of the ``points`` (n, k) around their median, with bounded terms."""
    distances = ((points - np.median(points, axis=0)) ** 2).mean(axis=1)
    return float(np.minimum(distances, max_distance).sum() / (len(points) - 1))


def estimate_spread(fits: Mat, own_share: float, slope_count: int, intercept_count: int) -> TaskSpread:
    """Return the prior of tasks whose local ``fits`` (n, 4) are: rows, v, the noise variance, and a level.

    The level is a projection of a task's intercepts on a unit vector.
    """
    row_count, variance, noise = np.median(fits[:, :3], axis=0)
    levels = fits[:, 3:]
    max_distance = _MAX_DISTANCE * (
        noise * variance * slope_count + noise + np.median((levels - np.median(levels)) ** 2)
    )
    squared_distance = noise * own_share * variance * slope_count
    squared_distance += intercept_count * _measure_spread(levels, max_distance)
    pull = noise * (slope_count + intercept_count) / (row_count * squared_distance)
    return TaskSpread(1 / (row_count * variance), own_share, pull, np.sqrt(squared_distance))
