"""Warnings that name columns and tasks, from the statistics that all ranks have told each other."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from dmtl._inputs.advice import advise
from dmtl._inputs.text import list_names
from dmtl.core.types import Mask
from dmtl.data._gaps import KnownValues
from dmtl.data.pool import Pool
from dmtl.data.scale import Scale, Statistics, bound_rounding, deviation_ratios, divide_features
from dmtl.data.sparse import is_sparse

__all__ = ["column_name", "warn_of_gaps", "warn_of_scales"]

_MOST = 5
"""The most columns that get a warning of one kind."""
_TOO_LARGE = 100.0
_TOO_SMALL = 1e-4
"""A task whose values of a column spread by so many common deviations is on another scale."""
_GAP = 5.0
"""Other units leave a gap of this factor between the spreads of tasks. Those of a skewed column merely thin out."""


def column_name(pool: Pool, feature: int) -> str:
    """Return the name of the user's column from which a feature comes."""
    if not pool.features:
        return f"x[:, {feature}]"
    name = pool.features[feature]
    if pool.schema is None or name in pool.schema.columns:
        return name
    return next((column for column in pool.schema.categories if name.startswith(f"{column}=")), name)


def warn_of_gaps(pool: Pool, tasks: Sequence[str], known: Sequence[KnownValues]) -> list[str]:
    """Return a warning for each column of which some tasks have no value, or too few to tell their mean."""
    lacking = np.array([values.count == 0 for values in known])
    if pool.min_count > 1:
        lacking[lacking.all(axis=1)] = False  # these sites are too small to tell anything
    fault = "no value" if pool.min_count == 1 else f"fewer than {pool.min_count} values"
    return [
        f"the column {column!r} has {fault} in the training rows of {names}, so the common mean fills the gaps there."
        for column, names in _by_column(pool, tasks, lacking).items()
    ]


def warn_of_scales(pool: Pool, tasks: Sequence[str], statistics: Sequence[Statistics], scale: Scale) -> list[str]:
    """Return a warning for each column that is on another scale in some tasks, and one if nobody has told a scale."""
    if len(scale.mean) and all(np.isnan(rank.mean).all() for rank in statistics):
        return [
            f"no site has {pool.min_count} training rows, so features and targets are not standardised. "
            f"Scale them yourself{advise('data.min_count', None, ', or lower {}')}."
        ]
    off_scale = np.empty((len(statistics), len(scale.mean)), np.bool_)
    for block in divide_features(statistics):
        off_scale[:, block] = _find_other_scales(pool, statistics, scale, block)
    return [
        f"the column {column!r} is on another scale in {names} than in the other tasks. Check its units."
        for column, names in _by_column(pool, tasks, off_scale).items()
    ]


def _find_other_scales(pool: Pool, statistics: Sequence[Statistics], scale: Scale, block: slice) -> Mask:
    """Mark the features of a ``block`` that are on another scale than in most tasks, with a row for each task."""
    ratios = deviation_ratios(statistics, scale, block)
    varies = np.array([np.sqrt(np.abs(rank.variance[block])) > bound_rounding(rank.mean[block]) for rank in statistics])
    ascending = np.sort(np.fmax(ratios, 1.0), axis=0)
    above_gap = np.where(ascending[1:] > _GAP * ascending[:-1], ascending[1:], np.inf).min(axis=0, initial=np.inf)
    is_large = (ratios > _TOO_LARGE) & (ratios >= above_gap)
    off_scale: Mask = np.isfinite(ratios) & (is_large | (varies & (ratios > 0) & (ratios < _TOO_SMALL)))
    if is_sparse(pool.x):  # The few entries of a rare feature say nothing about its units.
        off_scale &= varies.all(axis=0)
    return off_scale


def _by_column(pool: Pool, tasks: Sequence[str], concerned: Mask) -> dict[str, str]:
    """Return the first columns with a mark in ``concerned`` (tasks, features), and the names of their marked tasks."""
    names: dict[str, str] = {}
    for feature in np.flatnonzero(concerned.any(axis=0)).tolist():
        if len(names) == _MOST:
            break
        marked = [tasks[rank] for rank in np.flatnonzero(concerned[:, feature]).tolist()]
        names.setdefault(column_name(pool, feature), list_names(marked))
    return names
