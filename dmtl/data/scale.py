"""The scale of features and targets: the same on all ranks, although no rank sees the rows of another."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.sparse import is_sparse, moments, scaled

__all__ = [
    "Scale",
    "Statistics",
    "bound_rounding",
    "common_scale",
    "deviation_ratios",
    "divide_features",
    "hides_variation",
    "is_disputed",
    "own_scale",
    "pixel_scale",
    "standardise",
    "statistics",
    "with_targets",
]

_BLOCK_NUMBERS = 2**16
"""numbers of all ranks that are sorted at once; those of all features would take several times their own memory"""
_ROUNDING = 1e-10
"""deviations below this share of the mean are those of a constant feature"""
_SINGLE_ROUNDING = 2.0**-23
"""The same for numbers of which some have passed through single precision."""
_LARGEST_SINGLE_ROUNDING = 1e-4
"""A larger deviation is taken as real, like that of the seconds in a timestamp."""
_DISPUTED = 100.0
"""ratio of two variances beyond which they are not of the same scale"""
_OTHER_UNITS = 1e4
"""ratio to the common variance, either way, beyond which a rank has other units"""
_SWAMPED = 1e4
"""own deviations between a rank's mean and the common one, beyond which its variation is lost in sums of products"""


class Scale(NamedTuple):
    """What is subtracted from each feature, and what it is then divided by."""

    mean: Vec
    """(p,)"""
    deviation: Vec
    """(p,) above 0"""


class Statistics(NamedTuple):
    """What one rank tells the others of its training rows."""

    mean: Vec
    """(p,) NaN for a feature of which the rank tells nothing"""
    variance: Vec
    """(p,) 0 for a constant feature"""


def statistics(x: Mat) -> Statistics:
    """Return mean and variance of each feature in the rows ``x`` (m, p)."""
    return Statistics(*moments(x))


def common_scale(ranks: Sequence[Statistics], robust: bool = True, strict: bool = False) -> Scale | None:
    """Return the scale on which all ranks agree, from the numbers that they exchanged; None without an honest majority.

    The mean is the median over ranks of their means, feature by feature. The variance is the median of their variances
    around it, s_k^2 + (mean_k - mean)^2, which a rank with a single row has as well. So any false numbers of fewer than
    half of the ranks leave both within the range of the honest ones. A feature that is constant everywhere is only
    shifted, and one of which no rank tells anything is left as it is.

    Of a feature that is constant on some ranks, the ranks on which it varies decide, and these may be few. If
    ``robust``, those of them have no say whose other features are in other units. Where the rest are split evenly
    between two scales, the one nearer to the feature's own unit is taken, so that neither side decides alone.
    If ``strict``, a feature that varies only by the rounding of single precision counts as constant. Larger variation
    always counts: a majority that varies little cannot be told from honest ranks with a small unit beside some liars.

    Ours: the two medians in place of the moments of all rows, which a single Byzantine rank can move at will.
    """
    width = len(ranks[0].mean)
    blocks = divide_features(ranks)
    mean, variance = np.empty((2, width))
    partly_constant = np.empty(width, np.bool_)
    has_other_units = np.zeros(len(ranks), np.bool_)
    for block in blocks:
        means, own_variances = _stack(ranks, block)
        mean[block] = np.where(np.isnan(means).all(axis=0), 0.0, _middles(means)[0])
        if not np.isfinite(mean[block]).all():
            return None
        variances = _add_offsets(means, own_variances, mean[block], strict)
        varying = _keep_varying(variances)
        median = _middles(variances)[0]
        variance[block] = np.where(median > 0, median, np.nan_to_num(_middles(varying)[0], nan=1.0))
        if not np.isfinite(variance[block]).all():
            return None
        partly_constant[block] = (variances == 0).any(axis=0)
        with np.errstate(over="ignore"):  # False numbers may be huge.
            ratios = (varying / variance[block])[:, ~partly_constant[block]]
        has_other_units |= ((ratios > _OTHER_UNITS) | (ratios < 1 / _OTHER_UNITS)).any(axis=1)
    for block in blocks if robust else ():
        if (columns := partly_constant[block]).any():
            votes = _keep_varying(_add_offsets(*_stack(ranks, block), mean[block], strict))[:, columns]
            votes[has_other_units] = np.nan
            variance[block][columns] = _choose_variances(votes, variance[block][columns])
    return Scale(mean, np.sqrt(variance))


def divide_features(ranks: Sequence[Statistics]) -> list[slice]:
    """Return blocks of features whose statistics of all ranks take little memory."""
    step = max(1, _BLOCK_NUMBERS // len(ranks))
    return [slice(start, start + step) for start in range(0, len(ranks[0].mean), step)]


def pixel_scale(ranks: Sequence[Statistics]) -> Scale | None:
    """Return the ``common_scale`` of images, whose pixels share one deviation.

    Scaled by its own deviation, a pixel that is nearly always dark would outweigh all others wherever it is not.
    """
    with np.errstate(over="ignore", invalid="ignore"):  # False numbers may be infinite.
        # The copy is aligned in memory, so that its mean has the same bits wherever it was received.
        shared = [Statistics(mean, np.broadcast_to(variance.copy().mean(), mean.shape)) for mean, variance in ranks]
        scale = common_scale(shared)
    return scale and scale._replace(deviation=np.full_like(scale.deviation, np.sqrt(np.mean(scale.deviation**2))))


def is_disputed(ranks: Sequence[Statistics]) -> bool:
    """Return whether the ranks have no common scale, or only one that is worse than none for over a fifth of them.

    A majority in other units moves the common mean so far from the other ranks that their features look constant.
    """
    scale = common_scale(ranks)
    if scale is None:
        return True
    is_swamped = np.zeros(len(ranks), np.bool_)
    for block in divide_features(ranks):
        means, variances = _stack(ranks, block)
        with np.errstate(invalid="ignore"):
            limits = np.maximum(_SWAMPED * np.sqrt(variances), _DISPUTED * np.abs(means))
            is_swamped |= ((variances > 0) & (np.abs(means - scale.mean[block]) > limits)).any(axis=1)
    return bool(5 * is_swamped.sum() > len(ranks))


def hides_variation(ranks: Sequence[Statistics]) -> bool:
    """Return whether over a fifth of the ranks vary by less than an eighth of the common unit, or of their offset.

    Short of that, own scales gain little, and a network can extrapolate wildly on them.
    """
    scale = common_scale(ranks)
    if scale is None:
        return False
    means, variances = _stack(ranks, slice(None))
    sizes = np.maximum(_add_offsets(means, variances, scale.mean), scale.deviation**2)
    is_hidden = (variances > 0) & (variances < sizes / 8**2)
    return bool(5 * is_hidden.all(axis=1).sum() > len(ranks))


def deviation_ratios(ranks: Sequence[Statistics], scale: Scale, block: slice = slice(None)) -> Mat:
    """Return (n, p) each rank's root mean square distance from the common mean, in common deviations."""
    ratios: Mat = np.sqrt(_add_offsets(*_stack(ranks, block), scale.mean[block])) / scale.deviation[block]
    return ratios


def _stack(ranks: Sequence[Statistics], columns: slice) -> tuple[Mat, Mat]:
    """Return the means and the variances of some features, with a row for each rank."""
    means = np.array([rank.mean[columns] for rank in ranks], np.float64)
    return means, np.array([rank.variance[columns] for rank in ranks], np.float64)


def _keep_varying(variances: Mat) -> Mat:
    return np.where((variances > 0) & np.isfinite(variances), variances, np.nan)


def _add_offsets(means: Mat, own_variances: Mat, mean: Vec, strict: bool = False) -> Mat:
    """Return variances (n, p) around a common ``mean``, from those around the ranks' own ``means``."""
    with np.errstate(invalid="ignore", over="ignore"):  # false numbers may be infinite
        variances: Mat = own_variances + (means - mean) ** 2
    variances[variances <= (bound_rounding(mean) if strict else _ROUNDING * mean) ** 2] = 0.0
    return variances


def bound_rounding(mean: Vec) -> Vec:
    """Return the largest deviations that rounding explains in constant features with these values."""
    size = np.abs(mean)
    bound: Vec = np.maximum(_ROUNDING * size, np.minimum(_SINGLE_ROUNDING * size, _LARGEST_SINGLE_ROUNDING))
    return bound


def _choose_variances(votes: Mat, median: Vec) -> Vec:
    """Return the variances (p,) that ``votes`` (n, p) support: the ``median`` of all ranks unless that is far off."""
    lower, upper = _middles(votes)
    upper_is_nearer = (upper / _DISPUTED > lower) & (np.abs(np.log(upper)) < np.abs(np.log(lower)))
    supported = np.where(upper_is_nearer, upper, lower)
    return np.where((supported / _DISPUTED > median) | (median / _DISPUTED > supported), supported, median)


def _middles(values: Mat) -> tuple[Vec, Vec]:
    """Return the lower and the upper median of each column, without NaN; NaN for a column that has nothing else."""
    ordered = np.sort(values, axis=0)
    count = (~np.isnan(values)).sum(axis=0)
    columns = np.arange(values.shape[1])
    return ordered[(count - 1) // 2, columns], ordered[count // 2, columns]


def standardise(data: Dataset, scale: Scale | None = None) -> Dataset:
    """Return ``data`` with its features on that scale; None: that of the rank's own training rows.

    The generating parameters are converted to the new units, so that their predictions stay the same.
    """
    mean, deviation = scale or own_scale(data.x)
    x, held_x, test_x = (scaled(part, mean, deviation) for part in (data.x, data.held_x, data.test_x))
    truth = data.truth
    if truth is not None:
        truth = np.append(truth[:-1] * deviation, truth[-1] + truth[:-1] @ mean)
    return replace(data, x=x, held_x=held_x, test_x=test_x, truth=truth)


def with_targets(data: Dataset, level: float, unit: float) -> Dataset:
    """Return ``data`` whose numeric targets are (y - level) / unit, with the generating parameters in these units."""
    if (level, unit) == (0, 1):
        return data
    y, held_y, test_y = ((part - level) / unit for part in (data.y, data.held_y, data.test_y))
    truth = None if data.truth is None else np.append(data.truth[:-1], data.truth[-1] - level) / unit
    return replace(data, y=y, held_y=held_y, test_y=test_y, truth=truth, level=level, unit=unit)


def own_scale(x: Mat, strict: bool = False, known: Statistics | None = None) -> Scale:
    """Return mean and standard deviation of the rows; a constant feature is only shifted, and sparse ones never are.

    If ``strict``, rounding is no variation. ``known`` describes the values before gaps were filled. Filled values
    cannot make the unit smaller than that of the known ones.
    """
    mean, variance = statistics(x)
    deviation = np.sqrt(variance)
    measured = np.sqrt(known.variance) if known else deviation
    unit = np.where(measured > (bound_rounding(mean) if strict else 0), measured, 1.0)
    return Scale(np.zeros_like(mean) if is_sparse(x) else mean, np.maximum(unit, deviation) if known else unit)
