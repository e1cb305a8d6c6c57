"""The warning about new rows that lie far from the training rows of their task's model."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Task, Vec
from dmtl.data.sparse import compute_moments, is_sparse
from dmtl.planner.common.saved_models import Model

FAR_DEVIATIONS = 8
"""The number of standard deviations beyond which a value is far from the mean of its column.

The standard deviation is that within the task, or that of the whole run if it is larger.
"""
_MIN_INDICATOR_DEVIATION = 0.01
"""The standard deviation of a single 1 among 10,000 rows. A training column that varied less was nearly constant."""


def record_training_moments(model: Model, task: Task) -> Model:
    """Return the model with the mean and standard deviation of each column in the training rows of its ``task``.

    Only linear models of dense, unmapped features record these moments. Other models are returned unchanged.
    """
    rows = (
        task._get_observations(keeps_sparse=True) if isinstance(task, Likelihood) and not model.facts.mapping else None
    )
    if rows is None or not len(rows.y) or rows.x.shape[1] - bool(task.intercepts) != model.facts.columns:
        return model
    if is_sparse(rows.x):  # Nearly every new row has a value in a column that is empty in training.
        return model
    means, variances = (values[: model.facts.columns] for values in compute_moments(rows.get_observed_x()))
    # Exact moments would disclose the values of a tiny task, so both are rounded to whole units of the run's scale.
    means = means.round()
    deviations = model.deviation * np.sqrt(np.maximum(variances, 1.0)).round()
    return model._replace(training_moments=np.array([model.mean + model.deviation * means, deviations]))


def use_scale_of_run(model: Model) -> Model:
    """Return the model with its training moments, if it has any, replaced by those of the whole run, for a new task."""
    if model.training_moments is None:
        return model
    return model._replace(training_moments=np.array([model.mean, model.deviation]))


def describe_extrapolation(
    find_model: Callable[[str], Model],
    rows: Mat,
    tasks: Mapping[str, NDArray[np.int64]],
    describe_row: Callable[[int], str] = lambda row: f"row {row + 1}",
) -> list[str]:
    """Return notes on the ``rows`` (m, p) whose features or predicted counts lie far from those seen in training.

    ``tasks`` maps each task to the indices of its rows, and ``find_model`` returns the model of a task.
    """
    from dmtl.results.models.count_limits import describe_limited_rows  # Training need not load this module.

    limit_notes = describe_limited_rows(find_model, rows, tasks, describe_row)
    far_row_count = 0
    largest_distance = 0.0
    farthest_description = ""
    for task, row_indices in tasks.items():
        model = find_model(task)
        if model.training_moments is None:
            continue
        means, deviations = model.training_moments
        indices, columns, values = _find_far_cells(
            rows[row_indices], means - FAR_DEVIATIONS * deviations, means + FAR_DEVIATIONS * deviations
        )
        distances = np.abs(values - means[columns]) / deviations[columns]
        far_row_count += len(np.unique(indices))
        if distances.max(initial=0.0) > largest_distance:
            cell = distances.argmax()
            largest_distance = distances[cell]
            column = columns[cell]
            name = repr(model.facts.features[column]) if model.facts.features else f"feature {column}"
            is_new_task = task not in ("", model.facts.label) and model.facts.ranks > 1
            reference = "the tasks of the run" if is_new_task else f"task {model.facts.label!r}"
            farthest_description = (
                f"In {describe_row(int(row_indices[indices[cell]]))}, {name} is {values[cell]:.6g}, "
                f"which is over {FAR_DEVIATIONS} standard deviations from its mean in {reference}"
            )
    if not far_row_count:
        return limit_notes
    return [
        f"the model extrapolates far for {far_row_count:,} of {rows.shape[0]:,} rows, and may be far off there. "
        f"{farthest_description}. Check such values, or fit the logarithm of a skewed column",
        *limit_notes,
    ]


def _find_far_cells(rows: Any, low: Vec, high: Vec) -> tuple[NDArray[np.int64], NDArray[np.int64], Vec]:
    """Return the row, column and value of each cell outside the limits (p,), except the values of indicator columns."""
    if is_sparse(rows):
        cells = rows.tocoo()
        is_far = ((cells.data < low[cells.col]) | (cells.data > high[cells.col])) & (cells.data != 1)
        return cells.row[is_far], cells.col[is_far], cells.data[is_far]
    # The mean of an indicator lies between its two values.
    is_indicator = ((rows == 0) | (rows == 1)) & (np.abs(low + high - 1) <= 1 + 1e-6)
    is_indicator &= high - low >= 2 * FAR_DEVIATIONS * _MIN_INDICATOR_DEVIATION
    indices, columns = np.nonzero(((rows < low) | (rows > high)) & ~is_indicator)
    return indices, columns, rows[indices, columns]
