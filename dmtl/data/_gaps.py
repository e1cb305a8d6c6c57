"""What replaces the missing features of a task: its own mean, the mean of all tasks, or a mix of the two.

Either extreme invents differences between tasks. A task's own mean of k known values is off by s / sqrt(k), and that
error is in every filled row. The common mean is off by as much as tasks truly differ. The shrunk mean weighs the two by
their variances, as a one-way random-effects model does; the variance between tasks is a moment estimate.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.scale import Statistics, bound_rounding, common_scale
from dmtl.data.sparse import filled_with, known_means, moments

__all__ = ["KnownValues", "Population", "describe_known", "estimate_population"]

_FAR = 5.0
"""A task whose mean is more common deviations than this from the median has no say, and keeps its own mean."""


class KnownValues(NamedTuple):
    """The values that one task has of each feature; all arrays are (p,)."""

    mean: Vec
    variance: Vec
    count: Vec  # type: ignore[assignment]  # hides the method of tuples

    def where(self, known: Mask) -> KnownValues:
        """Return the same for some features, and no value for the others."""
        return KnownValues(*(np.where(known, part, 0.0) for part in (self.mean, self.variance, self.count)))


class Population(NamedTuple):
    """The features of all tasks; all arrays are (p,)."""

    mean: Vec
    """NaN where no task has told a value."""
    within: Vec
    """The variance within a task."""
    between: Vec
    """The variance of the tasks' true means."""
    reach: Vec
    """The largest distance from ``mean`` of a task that is like the others."""

    def filling(self, own: KnownValues, shrink: bool, keeps_constant: bool = False) -> Vec:
        """Return what replaces each missing feature of a task; NaN where nobody has a value.

        With ``keeps_constant``, several equal values are not shrunk. The column would vary slightly in its gaps alone,
        and the task's own model could explain these rows by a huge slope.
        """
        mean = own.mean
        if shrink:
            noise = self.within / np.maximum(own.count, 1)
            typical = (np.abs(own.mean - self.mean) <= self.reach) & (noise > 0)
            if keeps_constant:
                typical &= (own.count < 2) | (np.sqrt(own.variance) > bound_rounding(own.mean))
            common_share = noise / np.where(typical, noise + self.between, 1.0)
            mean = np.where(typical, own.mean + common_share * (self.mean - own.mean), own.mean)
        return np.where(own.count > 0, mean, self.mean)


def describe_known(x: Mat) -> KnownValues:
    """Return mean, variance and number of the values that are not NaN in each column of ``x`` (m, p)."""
    mean, count = known_means(x)
    _, variance = moments(filled_with(x, mean))
    return KnownValues(mean, variance * x.shape[0] / np.maximum(count, 1), count.astype(np.float64))


def estimate_population(tasks: Sequence[KnownValues]) -> Population:
    """Return the population of these tasks. A minority with false numbers moves it by a few deviations at most."""
    means, variances, counts = (np.array(part, np.float64) for part in zip(*tasks, strict=True))
    means[~(counts > 0)] = np.nan
    scale = common_scale([Statistics(*pair) for pair in zip(means, variances, strict=True)])
    if scale is None:
        return Population(*np.full((4, means.shape[1]), np.nan))
    reach = _FAR * scale.deviation
    typical = (np.abs(means - scale.mean) <= reach) & (variances >= 0)
    largest_count = 4 * np.maximum(np.median(np.nan_to_num(counts, posinf=0.0), axis=0), 1)
    counts = np.where(typical, np.clip(counts, 1, largest_count), 0.0)
    offsets = np.where(typical, means - scale.mean, 0.0)
    variances = np.where(typical, np.minimum(variances, reach**2), 0.0)
    voters = typical.sum(axis=0)
    with np.errstate(invalid="ignore", divide="ignore"):  # a feature may have no voter
        shift = (counts * offsets).sum(axis=0) / counts.sum(axis=0)
        within = (counts * variances).sum(axis=0) / np.maximum(counts.sum(axis=0) - voters, 1)
        spread = np.where(typical, (offsets - shift) ** 2, 0.0).sum(axis=0) / np.maximum(voters - 1, 1)
        noise = np.where(typical, within / counts, 0.0).sum(axis=0) / voters
    return Population(scale.mean + shift, within, np.maximum(spread - noise, 0.0), reach)
