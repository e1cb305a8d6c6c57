"""The training rows of a linear task, discounted for what the rows of each stated group have in common."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from dmtl.data.pool import Dataset, RowValues
from dmtl.data.sparse import is_sparse, to_dense
from dmtl.stats.design_effect import discount_groups

_MAX_SPARSE_ENTRIES = 2**24
"""The most entries of a sparse table that is made dense to find its axes. That takes 128 MB."""


def discount_training_rows(data: Dataset, has_counts: bool) -> Dataset:
    """Return the data with the weights and targets of ``discount_groups``, or unchanged if the rows are independent."""
    if data.stated_groups is None or (is_sparse(data.x) and np.prod(data.x.shape) > _MAX_SPARSE_ENTRIES):
        return data
    weights = data.weights or RowValues(*(np.ones_like(y) for y in (data.y, data.held_y, data.test_y)))
    is_used = weights.train > 0
    y = data.y.astype(np.float64)
    if data.classes:
        targets = 1.0 * (y[:, None] == np.arange(data.classes))
    elif has_counts:  # The roots of counts have about the same variance at all means.
        targets = np.sqrt(y / (data.exposure.train if data.exposure else 1.0))[:, None]
    else:
        targets = y[:, None]
    discount = discount_groups(
        to_dense(data.x, "group")[is_used].astype(np.float64),
        targets[is_used],
        weights.train[is_used].astype(np.float64),
        np.resize(data.stated_groups, len(y))[is_used],  # Data poisoning may have changed the number of rows.
        has_noise=not (data.classes or has_counts),
        is_even=data.discounts_evenly,
    )
    if discount is None:
        return data
    y[is_used] += discount.noise
    factors = np.ones(len(y))
    factors[is_used] = discount.factors
    # Held-out rows join the training rows in the baseline, so they must not count for more.
    weights = weights._replace(train=weights.train * factors, held=weights.held * discount.factors.mean())
    return replace(data, y=y, weights=weights)
