"""One stored model applied to rows: their scale, their map, and the outputs of the run's loss."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat
from dmtl.data.pool import Dataset
from dmtl.data.sparse import dense, entries, filled_with, scaled
from dmtl.experiment.saved_models import Model
from dmtl.experiment.specs import make
from dmtl.results._model.contrasts import layout
from dmtl.tasks._count_limit import CountLimit
from dmtl.tasks._poisson import OVERFLOW, Poisson
from dmtl.tasks.rows import weighted_sum

__all__ = ["compute_outputs", "design_matrix", "model_inputs"]


def model_inputs(model: Model, rows: Mat, describe_row: Callable[[int], str]) -> Mat:
    """Return rows (m, p) in the units of the data as the model's task reads them: filled, scaled and mapped.

    Raises ConfigError for a gap that the model cannot fill; ``describe_row`` names its row.
    """
    facts = model.facts
    if np.isnan(entries(rows)).any():
        if model.filling is None:
            row, column = (int(indices[0]) for indices in (rows != rows).nonzero())
            name = facts.features[column] if facts.features else f"number {column}"
            raise ConfigError(
                f"{describe_row(row)} has no value of feature {name!r}. Fill it in, or train with "
                f"missing=mean, as 'dmtl fit' does."
            )
        rows = filled_with(rows, model.filling)
    rows = scaled(rows, model.mean, model.deviation)
    if facts.mapping or not make("task", facts.task).takes_sparse:
        rows = dense(rows, f"the run's {'features' if facts.mapping else 'task'}")
    if facts.mapping:
        feature_map = model.dictionary or make("features", facts.mapping).drawn(rows.shape[1], facts.seed)
        rows = feature_map(rows)
    return rows


def design_matrix(model: Model, inputs: Mat) -> Mat:
    """Return the dense rows (m, q) that a linear model multiplies, from its ``model_inputs``."""
    has_intercept, _ = layout(model)
    design = np.asarray(dense(inputs, "an interval"), np.float64)
    return np.column_stack([design, np.ones(len(design))]) if has_intercept else design


def compute_outputs(model: Model, inputs: Mat) -> Mat:
    """Return numbers (m,) or shares of classes (m, classes), from the ``model_inputs``."""
    facts = model.facts
    # A task evaluates its test rows, so new ones are predicted by the same code.
    count = inputs.shape[0]
    training = inputs[[0, 0]] if count else np.zeros((2, inputs.shape[1]))  # A batch norm needs two rows.
    data = Dataset(training, np.zeros(2), inputs[:0], np.zeros(0), inputs, np.zeros(count), classes=facts.classes)
    settings = make("task", facts.task)
    if isinstance(settings, Poisson):  # The limits come from the true training rows, and are stored.
        settings = replace(settings, limited=False)
    task = settings.build(replace(data, level=facts.level, unit=facts.unit))
    pairs = zip(model.models, model.statistics, strict=True)
    outputs = [task.with_statistics(known).predictions(w) for w, known in pairs]
    if model.count_limits is not None:
        for rates, limit in zip(outputs, model.count_limits, strict=True):
            np.minimum(rates, np.exp(np.minimum(CountLimit.unpack(limit).evaluate(inputs), OVERFLOW)), out=rates)
    return weighted_sum(model.shares, outputs)
