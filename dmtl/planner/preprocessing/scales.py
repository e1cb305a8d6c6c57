"""Decide how features and targets are scaled.

``data.scale`` computes the scales. A feature that is constant on some ranks takes its scale from those on which it
varies. Filled gaps and rounding errors do not count as variation.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from dmtl.algorithms.coupled.local import is_plain_local
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Method
from dmtl.data._auto_features import is_dictionary
from dmtl.data.sparse import compute_moments
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.common.privacy_budget import has_epsilon
from dmtl.settings.specs import describe_as_spec, make_from_spec
from dmtl.settings.user_code import is_import_path
from dmtl.tasks.rows import Rescalable

if TYPE_CHECKING:
    from dmtl.planner.stages.data import Rows

POOLED_TRUST = "--standardise pooled trusts the means, variances and numbers of rows of every rank"
_MAX_UNSCALED_SIZE = 10


def is_scale_part_of_model(task: Mapping[str, Any] | None, features: object) -> bool:
    """Return whether scaling changes the functions that a linear model can express.

    This is so with a feature map, or without an intercept.
    """
    return bool(features) or not (task or {}).get("bias", True)


def decide_scales(log: DecisionLog, method: Method, data: Rows) -> DecisionLog:
    """Replace ``auto`` in the scaling of features and targets."""
    if log.config.standardise == "auto":
        # A ridge penalty chosen by the marginal likelihood gains from the common scale, so a fair baseline gets that
        # scale too.
        chooses_ridge = isinstance(getattr(data.task, "l2", 0.0), str)
        source = (
            make_from_spec("data", log.config.data) if has_epsilon(log.config.algorithm) and data.pool.x.size else None
        )
        if source and (source.own or source.splits) and not is_dictionary(log.config.features):
            _check_public_scale(data)
            log = log.decide("standardise", "none", "epsilon would not cover the means and variances of a scale.")
        elif is_plain_local(method) and not (chooses_ridge or data.pool.image_shape):
            log = log.decide("standardise", "own", "a rank that learns alone knows only its own scale.")
        else:
            log = log.decide("standardise", "common", "models are comparable only on a common scale.")
    elif log.config.standardise == "pooled":
        log = log.decide("standardise", "pooled", f"{POOLED_TRUST}, so one rank can spoil the scale of all.")
    return _decide_target_scale(log, data)


def _check_public_scale(data: Rows) -> None:
    """Raise CompatibilityError if a private run, whose rows are not scaled, has columns that are too large to learn."""
    pool = data.pool
    is_target_scaled = isinstance(data.task, Rescalable) and data.task.rescaled and not pool.classes
    matrices = [] if pool.image_shape else [pool.x, pool.y[:, None]] if is_target_scaled else [pool.x]
    if any((mean**2 + variance > _MAX_UNSCALED_SIZE**2).any() for mean, variance in map(compute_moments, matrices)):
        raise CompatibilityError(
            "a run with an epsilon cannot scale its rows by their means and variances, and a column has a root mean "
            f"square above {_MAX_UNSCALED_SIZE}. Bring features and target to about 1 by public numbers, as in "
            "(age - 50) / 10, or give --standardise none."
        )


def _decide_target_scale(log: DecisionLog, data: Rows) -> DecisionLog:
    """Decide the scaling of the targets; raise CompatibilityError if the task cannot have the requested scaling."""
    targets = log.config.targets
    task = data.task
    name = describe_as_spec("task", task)["name"]
    if data.pool.classes:
        return log.decide("targets", "none", "classes have no scale.")
    if targets == "auto":
        # Synthetic data keep the units of their papers, and the user's own task may compute errors by itself.
        if isinstance(task, Rescalable) and task.rescaled and data.pool.truth is None and not is_import_path(name):
            scale = "common" if log.config.standardise == "pooled" else log.config.standardise
            return log.decide("targets", scale, "targets are scaled as the features are.")
        return log.decide("targets", "none", "the targets of these data or of this loss keep their units.")
    if targets != "none" and not isinstance(task, Rescalable):
        raise CompatibilityError(
            f"--targets {targets} changes the units of the targets, and task {name!r} would report its errors "
            f"in the new ones. Leave it out."
        )
    return log
