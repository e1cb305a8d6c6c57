"""The training rows of a linear task, discounted for what the rows of each stated group have in common."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from dmtl.data.pool import Dataset, RowValues
from dmtl.data.sparse import is_costly_as_array, is_sparse, to_csr, to_dense
from dmtl.disclosure.exposure import is_dominated
from dmtl.stats.design_effect import Discount, discount_groups


def find_discount(data: Dataset, has_counts: bool) -> Discount | None:
    """Return the discount of the training rows that have a weight above 0, or None if they pass for independent."""
    if data.stated_groups is None or is_costly_as_array(data.x):
        return None
    y = data.y.astype(np.float64)
    weights = data.weights.train.astype(np.float64) if data.weights else np.ones(len(y))
    if data.classes:
        targets = 1.0 * (y[:, None] == np.arange(data.classes))
    elif has_counts:  # The roots of counts have about the same variance at all means.
        targets = np.sqrt(y / (data.exposure.train if data.exposure else 1.0))[:, None]
    else:
        targets = y[:, None]
    is_used = weights > 0
    groups = np.resize(data.stated_groups, len(y))[is_used]  # Data poisoning may have changed the number of rows.
    sizes = np.unique(groups, return_counts=True)[1]
    is_even = data.discount_min_count > 1
    return discount_groups(
        to_dense(data.x, "group")[is_used].astype(np.float64),
        targets[is_used],
        weights[is_used],
        groups,
        has_noise=not (data.classes or has_counts),
        is_even=is_even,
        # A column's design effect is a sum over the pairs of rows within groups, and would show the values of a few.
        hides_columns=is_even and is_dominated(sizes * (sizes - 1), data.discount_min_count),
    )


def discount_training_rows(data: Dataset, has_counts: bool) -> Dataset:
    """Return the data with discounted weights and rows, or the same data if its rows pass for independent."""
    if (discount := find_discount(data, has_counts)) is None:
        return data
    weights = data.weights or RowValues(*(np.ones_like(y) for y in (data.y, data.held_y, data.test_y)))
    is_used = weights.train > 0
    if discount.rows:
        x = to_dense(data.x, "group").astype(np.result_type(data.x.dtype, np.float32))
        y = data.y.astype(np.float64)
        x[is_used], y[is_used] = discount.rows
        data = replace(data, x=to_csr(x) if is_sparse(data.x) else x, y=y)
    train_weights = weights.train.astype(np.float64)
    train_weights[is_used] *= discount.factors
    # Held-out rows join the training rows in the baseline, so they must not count for more.
    weights = weights._replace(train=train_weights, held=weights.held * discount.factors.mean())
    return replace(data, weights=weights)
