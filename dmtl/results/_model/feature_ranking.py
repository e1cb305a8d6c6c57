"""The features that the models of wide tasks share, and those of single tasks."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import TypeVar

import numpy as np
from msgspec.structs import replace

from dmtl.core.arrays import Vec
from dmtl.experiment.saved_models import Model
from dmtl.results._model.contrasts import layout, name_columns
from dmtl.results._model.summary import Effect, FitSummary, SharedFeature

__all__ = ["keep_ranked_effects", "rank_features", "select_effects"]

E = TypeVar("E", bound=Effect)

WIDE = 100
"""From so many features on, a summary ranks them."""
_RANKED = 20
_OWN = 5
"""the most features that are named for one task"""
_RELIANCE = 0.02
"""A task relies on a feature that has this share of its squared weights."""
_OWN_RELIANCE = 0.05


def rank_features(summary: FitSummary, models: Mapping[str, Model]) -> FitSummary:
    """Return the summary of linear ``models`` with its shared and own features, if there are enough to rank."""
    flagged = {task.name for task in summary.flagged}
    fitting = {name: model for name, model in models.items() if name not in flagged and not model.facts.byzantine}
    if not fitting or (facts := next(iter(fitting.values())).facts).columns < WIDE:
        return summary
    sizes = np.array([_measure_weights(model) for model in fitting.values()])
    shares = sizes**2 / np.maximum(np.vecdot(sizes, sizes), 1e-300)[:, None]
    users = (shares >= _RELIANCE).sum(axis=0)
    # Cut at the upper quartile, so that a few tasks cannot make a feature a shared one.
    importance = np.minimum(sizes, np.quantile(sizes, 0.75, axis=0, method="lower")).mean(axis=0)
    names = name_columns(facts)
    ranked = [feature for feature in np.argsort(-importance, kind="stable")[:_RANKED] if importance[feature] > 0]
    shared = tuple(SharedFeature(names[at], float(importance[at]), int(users[at])) for at in ranked)
    is_own = (shares >= _OWN_RELIANCE) & (users <= (len(fitting) + 7) // 10)
    own = {}
    for task, task_shares, task_is_own in zip(fitting, shares, is_own, strict=True):
        own[task] = tuple(names[at] for at in sorted(np.flatnonzero(task_is_own), key=lambda at: -task_shares[at]))
    tasks = tuple(replace(task, own_features=own.get(task.name, ())[:_OWN]) for task in summary.tasks)
    return replace(summary, shared_features=shared, tasks=tasks)


def _measure_weights(model: Model) -> Vec:
    """Return how much (p,) the score changes with one standardised unit of each feature."""
    weights = (model.shares @ model.models).reshape(-1, layout(model)[1])[: model.facts.columns]
    if weights.shape[1] > 1:
        weights = weights - weights.mean(axis=1, keepdims=True)
    sizes: Vec = model.facts.unit * np.linalg.norm(weights, axis=1)
    return sizes


def select_effects(effects: Sequence[E], features: Collection[str]) -> tuple[E, ...]:
    """Return the intercepts among some ``effects``, and those of these ``features``, of all classes."""
    names = {*features, *(effect.name.partition(" (")[0] for effect in effects[:1])}
    return tuple(effect for effect in effects if effect.name in names or effect.name.rpartition(" (")[0] in names)


def keep_ranked_effects(summary: FitSummary) -> FitSummary:
    """Return a summary without population effects with only those effects of each task whose features it names."""
    if summary.effects or not summary.shared_features:
        return summary
    shared = [feature.name for feature in summary.shared_features]
    tasks = (
        replace(task, effects=select_effects(task.effects, [*shared, *task.own_features])) for task in summary.tasks
    )
    return replace(summary, tasks=tuple(tasks))
