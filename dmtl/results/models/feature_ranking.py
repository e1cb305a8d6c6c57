"""Ranking the features of tasks with many columns: those that the tasks share, and those specific to one task."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TypeVar

import numpy as np
from msgspec.structs import replace

from dmtl.core.arrays import Vec
from dmtl.planner.common.saved_models import Model
from dmtl.results.models.contrasts import get_linear_layout, name_columns
from dmtl.results.models.summary import Effect, FitSummary, SharedFeature

E = TypeVar("E", bound=Effect)

MIN_FEATURES_TO_RANK = 100
"""The number of features from which a summary ranks them."""
_MAX_SHARED_FEATURES = 20
_MAX_OWN_FEATURES = 5
"""The largest number of task-specific features that are named for one task."""
_MIN_RELIANCE_SHARE = 0.02
"""A task relies on a feature that has at least this share of the task's squared weights."""
_MIN_OWN_RELIANCE_SHARE = 0.05


def rank_features(summary: FitSummary, models: Mapping[str, Model]) -> FitSummary:
    """Return the summary with the shared and task-specific features of the honest, unflagged linear ``models``.

    It is returned unchanged if there is no such model, or there are fewer than ``MIN_FEATURES_TO_RANK`` features.
    """
    flagged_names = {task.name for task in summary.flagged}
    unflagged_models = {
        name: model for name, model in models.items() if name not in flagged_names and not model.facts.byzantine
    }
    if not unflagged_models or (facts := next(iter(unflagged_models.values())).facts).columns < MIN_FEATURES_TO_RANK:
        return summary
    sizes = np.array([_measure_weights(model) for model in unflagged_models.values()])
    shares = sizes**2 / np.maximum(np.vecdot(sizes, sizes), 1e-300)[:, None]
    relying_task_counts = (shares >= _MIN_RELIANCE_SHARE).sum(axis=0)
    # The sizes are clipped at the upper quartile, so that a few tasks cannot make a feature a shared one.
    importance = np.minimum(sizes, np.quantile(sizes, 0.75, axis=0, method="lower")).mean(axis=0)
    names = name_columns(facts)
    top_features = [
        feature for feature in np.argsort(-importance, kind="stable")[:_MAX_SHARED_FEATURES] if importance[feature] > 0
    ]
    shared_features = tuple(
        SharedFeature(names[index], float(importance[index]), int(relying_task_counts[index])) for index in top_features
    )
    is_specific = (shares >= _MIN_OWN_RELIANCE_SHARE) & (relying_task_counts <= (len(unflagged_models) + 7) // 10)
    specific_features = {}
    for task, task_shares, is_specific_to_task in zip(unflagged_models, shares, is_specific, strict=True):
        specific_features[task] = tuple(
            names[index] for index in sorted(np.flatnonzero(is_specific_to_task), key=lambda index: -task_shares[index])
        )
    tasks = tuple(
        replace(task, own_features=specific_features.get(task.name, ())[:_MAX_OWN_FEATURES]) for task in summary.tasks
    )
    return replace(summary, shared_features=shared_features, tasks=tasks)


def _measure_weights(model: Model) -> Vec:
    """Return the size (p,) of the change in the score for one standard deviation of each feature."""
    weights = (model.shares @ model.models).reshape(-1, get_linear_layout(model)[1])[: model.facts.columns]
    if weights.shape[1] > 1:
        weights = weights - weights.mean(axis=1, keepdims=True)
    sizes: Vec = model.facts.unit * np.linalg.norm(weights, axis=1)
    return sizes


def select_effects(effects: Sequence[E], features: Collection[str]) -> tuple[E, ...]:
    """Return the intercepts among ``effects`` and the effects of the named ``features``, for all classes."""
    names = {*features, *(effect.name.partition(" (")[0] for effect in effects[:1])}
    return tuple(effect for effect in effects if effect.name in names or effect.name.rpartition(" (")[0] in names)


def keep_ranked_effects(summary: FitSummary) -> FitSummary:
    """Return the summary with each task's effects reduced to the shared features and the task's specific features.

    A summary that has population effects, or no ranked features, is returned unchanged.
    """
    if summary.effects or not summary.shared_features:
        return summary
    shared_names = [feature.name for feature in summary.shared_features]
    tasks = (
        replace(task, effects=select_effects(task.effects, [*shared_names, *task.own_features]))
        for task in summary.tasks
    )
    return replace(summary, tasks=tuple(tasks))
