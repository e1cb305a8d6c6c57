"""The limits on predicted counts in stored models; ``tasks._count_limit`` defines them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

import numpy as np
from numpy.typing import NDArray

from dmtl.core.types import Mat, Task
from dmtl.experiment.saved_models import Model
from dmtl.results._model.evaluate import model_inputs
from dmtl.tasks._count_limit import CountLimit, find_limit
from dmtl.tasks._poisson import PoissonTask

__all__ = ["describe_limited_rows", "record_count_limits", "share_count_limits"]

_WILD_RISE = np.log(5)
"""The base of a limit is at least twice the largest training count, so this far above it lies the tenfold."""


def record_count_limits(model: Model, task: Task) -> Model:
    """Return a model of counts with the limits that its task applies to test rows, and any other as it is."""
    if not (isinstance(task, PoissonTask) and task.is_limited):
        return model
    limits = [find_limit(task.parts.train, parameters, task.settings.bias).pack() for parameters in model.models]
    return model._replace(count_limits=np.array(limits))


def share_count_limits(model: Model, models: Iterable[Model]) -> Model:
    """Return the model for a task without rows, with the highest base of the honest ``models`` and their median trend.

    It has no limit unless the folder holds most tasks, since a few small sites say nothing about the size of a new one.
    """
    limits = [one.count_limits for one in models if one.count_limits is not None and not one.facts.byzantine]
    if 2 * len(limits) <= model.facts.ranks:
        return model._replace(count_limits=None)
    shared = np.median(limits, axis=0)
    shared[:, 0] = np.max(limits, axis=0)[:, 0]
    return model._replace(count_limits=shared)


def describe_limited_rows(
    find_model: Callable[[str], Model],
    rows: Mat,
    tasks: Mapping[str, NDArray[np.int64]],
    describe_row: Callable[[int], str],
) -> list[str]:
    """Return notes on the ``rows`` (m, p) whose predicted counts are limited, or follow a trend very far."""
    excess = np.zeros(rows.shape[0])
    rises = np.zeros(rows.shape[0])
    for task, own in tasks.items():
        model = find_model(task)
        if model.count_limits is None:
            continue
        inputs = model_inputs(model, rows[own], describe_row)
        width = inputs.shape[1]
        for parameters, limit in zip(model.models, map(CountLimit.unpack, model.count_limits), strict=True):
            scores = inputs @ parameters[:width] + parameters[width:].sum()
            excess[own] = np.fmax(excess[own], scores - limit.evaluate(inputs))
            rises[own] = np.fmax(rises[own], scores - limit.base)
    rises[excess > 0] = 0.0
    notes = []
    if wild_count := np.count_nonzero(rises > _WILD_RISE):
        notes.append(
            f"the predicted counts of {wild_count:,} of {len(rises):,} rows are extrapolated to over ten times the "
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
