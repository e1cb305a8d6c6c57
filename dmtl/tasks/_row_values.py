"""Checks of the weights and exposures of rows: a task uses them, or the run is refused."""

from __future__ import annotations

from typing import Any

import numpy as np

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.task import TaskSettings
from dmtl.core.types import Vec
from dmtl.data.pool import Pool

__all__ = ["check_support", "checked_values", "refuse_unused"]


def check_support(name: str, task: TaskSettings, pool: Pool, streamed: bool) -> None:
    """Raise CompatibilityError if a run would ignore the weights or the exposure of the data.

    A task declares that it reads them by the class attributes ``takes_weights`` and ``takes_exposure``.
    """
    has_weights = pool.weights is not None
    has_exposure = pool.exposure is not None
    refuse_unused(
        name,
        has_weights and not getattr(task, "takes_weights", False),
        has_exposure and not getattr(task, "takes_exposure", False),
    )
    if streamed and has_weights:
        raise CompatibilityError(
            "--stream counts every row once in its online loss, and the data have weights. Leave out one of the two."
        )


def refuse_unused(name: str, unused_weights: bool, unused_exposure: bool) -> None:
    """Raise CompatibilityError if the task of this name has no use for weights or an exposure that the data have."""
    if unused_exposure:
        raise CompatibilityError(
            f"the data have an exposure, which task {name!r} would ignore. Use 'poisson', or leave out the exposure."
        )
    if unused_weights:
        raise CompatibilityError(
            f"the data have weights of rows, which task {name!r} would ignore. "
            f"Use 'least-squares', 'logistic', 'softmax' or 'poisson', or leave out the weights."
        )


def checked_values(task: str, name: str, values: Vec, rows: int, dtype: np.dtype[Any], allow_zero: bool) -> Vec:
    """Return weights or exposures in this number type; raise ConfigError unless each row has an allowed one."""
    with np.errstate(over="ignore"):
        column: Vec = np.asarray(values, dtype)
    if column.shape != (rows,):
        raise ConfigError(f"task '{task}' needs one {name} for each of {rows} rows, and got the shape {column.shape}.")
    allowed = np.isfinite(column) & (column >= 0 if allow_zero else column > 0)
    if not allowed.all():
        raise ConfigError(
            f"task '{task}' got a row with the {name} {column[~allowed][0]:g}. "
            f"Each {name} is a finite number {'of at least' if allow_zero else 'above'} 0: correct or drop that row."
        )
    return column
