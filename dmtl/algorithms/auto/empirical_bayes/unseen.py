"""The weights of columns that are constant in a rank's rows, such as the treatment at a site with one arm.

A record holds the slopes that one task sends to the others, and a score is a linear predictor. The rank's rows carry no
information on these weights, so the priors keep them small. A rank that trusts the majority takes significant effects
from the ranks in which the column varies. The ridge of a record would understate such an effect, so these ranks put the
weight of their model into their last record. Shapes count k records, p features and c scores.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Block, Mask, Mat
from dmtl.stats.mixed.screen import TINY

_TEST_LEVEL = 0.05
"""The nominal level of the tests of all columns together, by Bonferroni's correction."""


def estimate_significant_effects(first_slopes: Block, latest_slopes: Block, is_varying: Mask, is_wanted: Mask) -> Mat:
    """Return the mean (p, c) of the ``latest_slopes`` (k, p, c) over the tasks in which a column ``is_varying`` (k, p).

    The mean is 0 unless the column ``is_wanted`` (p,) and its ``first_slopes``, which are independent, pass a t-test.
    All slopes are clipped to the sizes that over a quarter of the tasks reach.
    """
    effects = np.zeros(first_slopes.shape[1:])
    quarter = (len(first_slopes) + 1) // 4
    columns = np.flatnonzero(is_wanted & (is_varying.sum(axis=0) > max(quarter, 1)))
    if not len(columns):
        return effects
    from scipy.special import stdtr

    first_slopes, latest_slopes = (
        _winsorise_slopes(slopes[:, columns], quarter) for slopes in (first_slopes, latest_slopes)
    )
    is_informed = is_varying[:, columns, None]
    counts = is_informed.sum(axis=0)
    standard_errors = np.sqrt(first_slopes.var(axis=0, ddof=1, where=is_informed) / counts + TINY)
    p_values = 2 * stdtr(counts - 1, -np.abs(first_slopes.mean(axis=0, where=is_informed)) / standard_errors)
    effects[columns] = (p_values < _TEST_LEVEL / p_values.size) * latest_slopes.mean(axis=0, where=is_informed)
    return effects


def _winsorise_slopes(slopes: Block, count: int) -> Block:
    """Clip the ``count`` highest and lowest ``slopes`` of each column, to a range that always includes 0."""
    lower_limits, upper_limits = np.sort(slopes, axis=0)[[count, -1 - count]]
    clipped_slopes: Block = slopes.clip(np.minimum(lower_limits, 0), np.maximum(upper_limits, 0))
    return clipped_slopes
