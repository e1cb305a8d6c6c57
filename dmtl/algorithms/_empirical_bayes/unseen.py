"""The weights of columns that are constant in a rank's rows, such as the treatment at a site with one arm.

Those rows cannot judge them, so the priors keep them small. A rank that trusts the majority takes clear effects from
the ranks in which the column varies. The ridge of a record would understate such an effect, so these ranks put the
weight of their model into their last record. Axes: k records, p features, c scores.
"""

from __future__ import annotations

import numpy as np
from scipy.special import stdtr

from dmtl._mixed.screen import TINY
from dmtl.core.types import Block, Mask, Mat

__all__ = ["estimate_clear_effects"]

_TEST_LEVEL = 0.05
"""The nominal level of the tests of all columns together, by Bonferroni's correction."""


def estimate_clear_effects(first: Block, latest: Block, varies: Mask, is_wanted: Mask) -> Mat:
    """Return the mean (p, c) of the ``latest`` slopes (k, p, c) over the tasks in which a column ``varies`` (k, p).

    It is 0 unless the column ``is_wanted`` (p,) and its ``first`` slopes, which are independent, pass a t-test. All
    slopes are clipped to the sizes that over a quarter of the tasks reach.
    """
    effects = np.zeros(first.shape[1:])
    quarter = (len(first) + 1) // 4
    columns = np.flatnonzero(is_wanted & (varies.sum(axis=0) > max(quarter, 1)))
    if not len(columns):
        return effects
    first, latest = (_clip_rare(slopes[:, columns], quarter) for slopes in (first, latest))
    is_informed = varies[:, columns, None]
    counts = is_informed.sum(axis=0)
    errors = np.sqrt(first.var(axis=0, ddof=1, where=is_informed) / counts + TINY)
    p_values = 2 * stdtr(counts - 1, -np.abs(first.mean(axis=0, where=is_informed)) / errors)
    effects[columns] = (p_values < _TEST_LEVEL / p_values.size) * latest.mean(axis=0, where=is_informed)
    return effects


def _clip_rare(slopes: Block, count: int) -> Block:
    low, high = np.sort(slopes, axis=0)[[count, -1 - count]]
    clipped: Block = slopes.clip(np.minimum(low, 0), np.maximum(high, 0))
    return clipped
