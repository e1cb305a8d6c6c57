"""The upper limits on the predicted counts of stored models. ``tasks._count_limit`` defines these limits.

A limit caps the logarithm of a predicted rate at a constant *base* plus a *trend* that depends on the row's features.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mat, Task
from dmtl.planner.common.saved_models import Model
from dmtl.results.models.evaluate import prepare_model_inputs
from dmtl.tasks._count_limit import CountLimit, find_limit
from dmtl.tasks._poisson import PoissonTask

_TENFOLD_LOG_RISE = np.log(5)
"""The rise of a log rate above the base of its limit that means over ten times the largest training count.

The base itself is the logarithm of at least twice that count.
"""


def record_count_limits(model: Model, task: Task) -> Model:
    """Return a count model with the limits that its task applies to test rows. Other models are returned unchanged."""
    if not (isinstance(task, PoissonTask) and task.is_limited):
        return model
    limits = [find_limit(task.parts.train, parameters, task.settings.bias).pack() for parameters in model.models]
    return model._replace(count_limits=np.array(limits))


def pool_count_limits(model: Model, models: Iterable[Model]) -> Model:
    """Return ``model`` with pooled count limits, so that it can predict for a task without training rows.

    The pooled limit has the highest base and the median trend of the honest ``models``. No limit is set unless most
    tasks of the run contribute one, since a few small sites say nothing about the size of a new site.
    """
    limits = [
        task_model.count_limits
        for task_model in models
        if task_model.count_limits is not None and not task_model.facts.byzantine
    ]
    if 2 * len(limits) <= model.facts.ranks:
        return model._replace(count_limits=None)
    pooled_limits = np.median(limits, axis=0)
    pooled_limits[:, 0] = np.max(limits, axis=0)[:, 0]
    return model._replace(count_limits=pooled_limits)


def describe_limited_rows(
    find_model: Callable[[str], Model],
    rows: Mat,
    tasks: Mapping[str, NDArray[np.int64]],
    describe_row: Callable[[int], str],
) -> list[str]:
    """Return notes on the ``rows`` (m, p) whose predicted counts were limited, or are extrapolated very far.

    ``tasks`` maps each task to the indices of its rows, and ``find_model`` returns the model of a task.
    """
    excess = np.zeros(rows.shape[0])
    rises = np.zeros(rows.shape[0])
    for task, row_indices in tasks.items():
        model = find_model(task)
        if model.count_limits is None:
            continue
        inputs = prepare_model_inputs(model, rows[row_indices], describe_row)
        width = inputs.shape[1]
        for parameters, limit in zip(model.models, map(CountLimit.unpack, model.count_limits), strict=True):
            scores = inputs @ parameters[:width] + parameters[width:].sum()
            excess[row_indices] = np.fmax(excess[row_indices], scores - limit.evaluate(inputs))
            rises[row_indices] = np.fmax(rises[row_indices], scores - limit.base)
    rises[excess > 0] = 0.0
    notes = []
    if extreme_count := np.count_nonzero(rises > _TENFOLD_LOG_RISE):
        notes.append(
            f"the predicted counts of {extreme_count:,} of {len(rises):,} rows are extrapolated to over ten times the "
            f"largest training count of their task, most of all in {describe_row(int(rises.argmax()))}. The training "
            "rows cannot tell whether the growth goes on so far. Check the features of these rows"
        )
    if not excess.any():
        return notes
    return [
        f"the predicted counts of {np.count_nonzero(excess):,} of {len(excess):,} rows were limited, because they lay "
        f"far above the training counts, most of all in {describe_row(int(excess.argmax()))}. These predictions and "
        "their intervals are unreliable. Fit the logarithm of a skewed column, or make a size the exposure. If the "
        "growth is real, fit with the setting limited=false of the loss",
        *notes,
    ]
