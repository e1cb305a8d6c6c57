"""Hide the row of an extreme target in a summary, without a bias of the effects.

Theory of operation
-------------------
The sum of the rows, weighted by their errors, shows a row whose error dominates. To leave that row out would select on
the target. The costliest patients are part of the mean cost, so every site with a skewed target would report too
little. Both rules here keep all rows, and the total of the targets.

* Numbers get secret noise, until the other errors together are as large as the extreme one. The noise has mean 0
  whatever the rows are, and it enters the sum of squares, so the intervals allow for it.
* Counts can take no such noise. The row gets the mean features of some rows with nearly the same expected count.
  Given that expectation, a count is independent of the features, so little but chance is lost.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.types import Mask, Mat, Vec
from dmtl.disclosure.dominance import find_dominant_rows, list_levels
from dmtl.disclosure.exposure import Groups, number_units
from dmtl.disclosure.secret_weights import make_secret_rng


def add_covering_noise(x: Mat, y: Vec, groups: Groups, min_count: int) -> Vec:
    """Return the targets ``y`` (m,) of least squares on ``x`` (m, p), with noise if some unit dominates by them."""
    is_dominant = find_dominant_rows(np.column_stack((x, y)), groups, min_count)
    if not is_dominant.any():
        return y
    errors = y - _predict(x, y, ~is_dominant)
    rng = make_secret_rng(x, y)
    noise = np.zeros(len(y))
    for units in list_levels(groups, len(y)):
        squares = np.sort(np.square(np.bincount(units, errors + noise)))[::-1]
        lack = max(squares[0] - squares[min_count - 1 :].sum(), 0.0)
        draws = rng.normal(size=len(squares))[units]
        draws -= draws.mean()
        noise += draws * np.sqrt(lack / np.square(np.bincount(units, draws)).sum())
    return y + noise


def blend_extreme_counts(x: Mat, y: Vec, exposure: Vec | float, groups: Groups, min_count: int) -> Mat:
    """Return ``x`` (m, p), in which each unit that dominates by its counts ``y`` (m,) is averaged with similar ones."""
    table = np.column_stack((x, y))
    is_dominant = find_dominant_rows(table, groups, min_count)
    if not is_dominant.any():
        return x
    units = number_units(groups, len(y))
    scores = np.bincount(units, _predict(x, np.log((y + 0.5) / exposure), ~is_dominant)) / np.bincount(units)
    blended = x.copy()
    is_rest = np.ones(len(y), np.bool_)
    while is_dominant.any():
        free_units = np.unique(units[is_rest])
        if len(free_units) < 2 * min_count:
            members = free_units
        else:
            unit = units[is_dominant][y[is_dominant].argmax()]
            distances = np.where(free_units == unit, -1.0, np.abs(scores[free_units] - scores[unit]))
            members = free_units[np.argsort(distances, kind="stable")[:min_count]]
        rows = np.isin(units, members)
        blended[rows] = x[rows][0] + (x[rows] - x[rows][0]).mean(axis=0)  # Equal values stay exact.
        is_rest &= ~rows
        is_dominant &= is_rest
        if is_rest.any() and not is_dominant.any():  # The next count may dominate the rest.
            rest_groups = None if groups is None else groups[is_rest]
            is_dominant[is_rest] = find_dominant_rows(y[is_rest, None], rest_groups, min_count)
    return blended


def _predict(x: Mat, y: Vec, is_used: Mask) -> Vec:
    """Return the predictions (m,) of the least-squares fit to some rows."""
    columns = np.column_stack((x - x.mean(axis=0), np.ones(len(x))))
    sizes = np.abs(columns).max(axis=0)
    columns = columns[:, sizes > 0] / sizes[sizes > 0]
    predictions: Vec = columns @ np.linalg.lstsq(columns[is_used], y[is_used], rcond=1e-8)[0]
    return predictions
