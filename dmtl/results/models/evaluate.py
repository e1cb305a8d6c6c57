"""Applying one stored model to rows: scaling, the feature map, and the predictions of the run's loss."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.task import PlainTask, Task
from dmtl.core.types import Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.sparse import fill_nans, get_stored_entries, standardise_matrix, to_dense
from dmtl.planner.common.saved_models import Model, make_model_component
from dmtl.results.models.contrasts import get_linear_layout
from dmtl.tasks._count_limit import CountLimit
from dmtl.tasks._poisson import MAX_LOG_COUNT, Poisson
from dmtl.tasks._torch_model import preserve_threads
from dmtl.tasks.rows import compute_weighted_sum


def prepare_model_inputs(model: Model, rows: Mat, describe_row: Callable[[int], str]) -> Mat:
    """Return ``rows`` (m, p), which are in the units of the data, imputed, scaled and mapped as the model needs them.

    Raises ConfigError for a missing value that the model cannot impute. ``describe_row`` names its row in the message.
    """
    facts = model.facts
    if np.isnan(get_stored_entries(rows)).any():
        if model.filling is None:
            row, column = (int(indices[0]) for indices in (rows != rows).nonzero())
            name = facts.features[column] if facts.features else f"number {column}"
            raise ConfigError(
                f"{describe_row(row)} has no value of feature {name!r}. Fill it in, or train with "
                f"missing=mean, as 'dmtl fit' does."
            )
        rows = fill_nans(rows, model.filling)
    rows = standardise_matrix(rows, model.mean, model.deviation)
    if facts.mapping or not make_model_component(model, "task").takes_sparse:
        rows = to_dense(rows, f"the run's {'features' if facts.mapping else 'task'}")
    if facts.mapping:
        feature_map = model.dictionary or make_model_component(model, "features").drawn(rows.shape[1], facts.seed)
        rows = feature_map(rows)
    return rows


def build_design_matrix(model: Model, inputs: Mat) -> Mat:
    """Return the dense design matrix (m, q) of a linear model, from the result of ``prepare_model_inputs``."""
    has_intercept, _ = get_linear_layout(model)
    design = np.asarray(to_dense(inputs, "an interval"), np.float64)
    return np.column_stack([design, np.ones(len(design))]) if has_intercept else design


def compute_outputs(model: Model, inputs: Mat) -> Mat:
    """Return predicted numbers (m,) or class probabilities (m, classes) for inputs from ``prepare_model_inputs``.

    The result is the weighted sum of the outputs of the model's parameter vectors. Counts are capped at the stored
    limits.
    """
    facts = model.facts
    # A task evaluates its test rows, so new rows are passed as test rows and predicted by the same code.
    row_count = inputs.shape[0]
    placeholder_rows = inputs[[0, 0]] if row_count else np.zeros((2, inputs.shape[1]))  # A batch norm needs two rows.
    data = Dataset(
        placeholder_rows, np.zeros(2), inputs[:0], np.zeros(0), inputs, np.zeros(row_count), classes=facts.classes
    )
    settings = make_model_component(model, "task")
    if isinstance(settings, Poisson):  # The limits come from the true training rows, and are stored.
        settings = replace(settings, limited=False)
    loss_name = str(facts.task.get("name"))
    with preserve_threads(loss_name) if loss_name in ("cnn", "torch") or sys.modules.get("torch") else nullcontext():
        task = settings.build(replace(data, level=facts.level, unit=facts.unit))
        pairs = zip(model.models, model.statistics, strict=True)
        outputs = [_predict_test_rows(task, parameters, statistics) for parameters, statistics in pairs]
    shape = (row_count, facts.classes) if facts.classes else (row_count,)
    if ":" in loss_name and outputs[0].shape != shape:
        content = "the probability of each class" if facts.classes else "a number"
        raise ConfigError(
            f"predictions(w) of the loss {loss_name} returns the shape {outputs[0].shape}. Return {content} "
            f"for each row of data.test_x, which makes {shape} here."
        )
    if model.count_limits is not None:
        for rates, limit in zip(outputs, model.count_limits, strict=True):
            np.minimum(rates, np.exp(np.minimum(CountLimit.unpack(limit).evaluate(inputs), MAX_LOG_COUNT)), out=rates)
    return compute_weighted_sum(model.shares, outputs)


def _predict_test_rows(task: Any, parameters: Vec, statistics: Vec) -> Mat:
    """Return a task's predictions for its test rows. The task may be a user's own object without a base class."""
    if isinstance(task, PlainTask):
        task = task.task
    if isinstance(task, Task):
        task = task.with_statistics(statistics)
    if not callable(getattr(task, "predictions", None)):
        raise ConfigError(
            f"the loss {type(task).__name__} cannot predict until you give it a method predictions(w), which returns "
            f"a number, or the probability of each class, for each row of data.test_x."
        )
    return np.asarray(task.predictions(parameters))
