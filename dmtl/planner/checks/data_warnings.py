"""Warnings about missing values and inconsistent units in columns, from the statistics that all ranks exchange."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from dmtl.core.types import Mask
from dmtl.data._gaps import KnownValues
from dmtl.data.pool import Pool
from dmtl.data.scale import Scale, Statistics, bound_rounding_error, compute_deviation_ratios, split_feature_blocks
from dmtl.data.sparse import is_sparse
from dmtl.inputs.advice import advise
from dmtl.inputs.text import quote_names

_MAX_WARNED_COLUMNS = 5
"""The maximum number of columns that get a warning of one kind."""
_MAX_SPREAD_RATIO = 100.0
_MIN_SPREAD_RATIO = 1e-4
"""A task's column is on another scale if its spread, in common standard deviations, lies outside these two limits."""
_MIN_SPREAD_JUMP = 5.0
"""Different units cause a jump by this factor in the sorted spreads of the tasks, whereas skewness causes none."""
_MAX_INPUT_DEVIATION = 10.0
"""The deviation of a task's standardised column beyond which a neural network learns better on the task's own scale."""


def get_column_name(pool: Pool, feature: int) -> str:
    """Return the name of the user's column from which a feature comes."""
    if not pool.features:
        return f"x[:, {feature}]"
    name = pool.features[feature]
    if pool.schema is None or name in pool.schema.columns:
        return name
    return next((column for column in pool.schema.categories if name.startswith(f"{column}=")), name)


def warn_of_missing_values(pool: Pool, task_names: Sequence[str], observed_values: Sequence[KnownValues]) -> list[str]:
    """Return a warning for each of up to five columns of which some tasks have too few values to disclose a mean."""
    lacks_values = np.array([values.count == 0 for values in observed_values])
    if pool.min_count > 1:
        lacks_values[lacks_values.all(axis=1)] = False  # These sites are too small to disclose anything.
    shortage = "no value" if pool.min_count == 1 else f"fewer than {pool.min_count} values"
    return [
        f"the column {column!r} has {shortage} in the training rows of {names}, "
        "so the common mean fills the gaps there."
        for column, names in _list_tasks_by_column(pool, task_names, lacks_values).items()
    ]


def warn_of_scales(pool: Pool, task_names: Sequence[str], statistics: Sequence[Statistics], scale: Scale) -> list[str]:
    """Return a warning for each of up to five columns whose scale differs in some tasks.

    If no site has disclosed its statistics, the only warning says that nothing is standardised.
    """
    if len(scale.mean) and all(np.isnan(moments.mean).all() for moments in statistics):
        return [
            f"no site has enough training rows for min_count={pool.min_count}, so features and targets are not "
            f"standardised. Scale them yourself{advise('data.min_count', None, ', or lower {}')}."
        ]
    is_off_scale = np.empty((len(statistics), len(scale.mean)), np.bool_)
    for block in split_feature_blocks(statistics):
        is_off_scale[:, block] = _find_outlying_scales(pool, statistics, scale, block)
    return [
        f"the column {column!r} is on another scale in {names} than in the other tasks. Check its units."
        for column, names in _list_tasks_by_column(pool, task_names, is_off_scale).items()
    ]


def warn_of_large_inputs(
    pool: Pool, task_names: Sequence[str], statistics: Sequence[Statistics], scale: Scale
) -> list[str]:
    """Return a warning about the first column that the common scale leaves too large for some tasks' neural networks.

    The scale is not widened for these tasks, because a false minority could then inflate it. An infinite variance is
    the claim of a simulated attacker, and says nothing about the table.
    """
    deviations = np.sqrt(np.abs([moments.variance for moments in statistics]))
    is_large = np.isfinite(deviations) & (deviations > _MAX_INPUT_DEVIATION * scale.deviation)
    return [
        f"the column {column!r} spreads over {_MAX_INPUT_DEVIATION:g} times as much in {names} as in a typical task, "
        "which can ruin a neural network on the common scale." + advise("standardise", "own", " Try {}.")
        for column, names in _list_tasks_by_column(pool, task_names, is_large).items()
    ][:1]


def _find_outlying_scales(pool: Pool, statistics: Sequence[Statistics], scale: Scale, block: slice) -> Mask:
    """Return a mask (tasks, features) of the features in ``block`` whose scale differs from that of most tasks."""
    ratios = compute_deviation_ratios(statistics, scale, block)
    is_varying = np.array(
        [np.sqrt(np.abs(moments.variance[block])) > bound_rounding_error(moments.mean[block]) for moments in statistics]
    )
    sorted_ratios = np.sort(np.fmax(ratios, 1.0), axis=0)
    first_outlying_ratio = np.where(
        sorted_ratios[1:] > _MIN_SPREAD_JUMP * sorted_ratios[:-1], sorted_ratios[1:], np.inf
    ).min(axis=0, initial=np.inf)
    is_large = (ratios > _MAX_SPREAD_RATIO) & (ratios >= first_outlying_ratio)
    is_off_scale: Mask = np.isfinite(ratios) & (is_large | (is_varying & (ratios > 0) & (ratios < _MIN_SPREAD_RATIO)))
    if is_sparse(pool.x):  # The few entries of a rare feature say nothing about its units.
        is_off_scale &= is_varying.all(axis=0)
    return is_off_scale


def _list_tasks_by_column(pool: Pool, task_names: Sequence[str], is_affected: Mask) -> dict[str, str]:
    """Map the first few columns marked in ``is_affected`` (tasks, features) to the names of their marked tasks."""
    tasks_by_column: dict[str, str] = {}
    for feature in np.flatnonzero(is_affected.any(axis=0)).tolist():
        if len(tasks_by_column) == _MAX_WARNED_COLUMNS:
            break
        affected_tasks = [task_names[rank] for rank in np.flatnonzero(is_affected[:, feature]).tolist()]
        tasks_by_column.setdefault(get_column_name(pool, feature), quote_names(affected_tasks))
    return tasks_by_column
