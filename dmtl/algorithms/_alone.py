"""The baseline of linear tasks: the models that ``auto`` learns from a task's own rows, averaged by their evidence."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import numpy as np

from dmtl._mixed.alone import fit_ridges
from dmtl._mixed.summary import Design, summarise_numbers
from dmtl.core._observations import Observations
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Task, Vec

if TYPE_CHECKING:
    from dmtl._mixed.own_task import OwnTask

__all__ = [
    "AUTO_PARAMETERS",
    "MOST_FEATURES",
    "LocalFit",
    "LocalFits",
    "complete_baselines",
    "fit_alone",
    "fit_once",
    "learn_alone",
]

AUTO_PARAMETERS = 400
"""Tasks with more free parameters get the method for wide tasks, and not the mixed model."""
MOST_FEATURES = 4000
"""The method for wide tasks decomposes a matrix of all pairs of features, or of rows."""


class LocalFit(NamedTuple):
    """What a task learns from its own rows."""

    model: Vec
    log_gain: float = 0.0
    """The log evidence of all its own models together, less that of a ridge. It is large if few features matter."""
    examined: list[Any] | None = None
    """If it is a list, personalising keeps there what it has derived from the rows alone, for the silent twin."""


LocalFits = dict[int, tuple[Task, LocalFit]]
"""Fits by the identity of their task, which is kept so that its identity stays unique."""


def fit_once(tasks: Sequence[Task], known: LocalFits) -> list[LocalFit]:
    """Return the fit of each task to its training and held-out rows, and add the new ones to those that are known."""
    if new_tasks := [task for task in tasks if id(task) not in known]:
        fits = fit_alone([cast(Likelihood, task)._train_on_all() for task in new_tasks])
        known.update({id(task): (task, fit) for task, fit in zip(new_tasks, fits, strict=True)})
    return [known[id(task)][1] for task in tasks]


def learn_alone(tasks: Sequence[Task]) -> list[Vec]:
    """Return the model of each task. They have one loss and one width, and none affects the model of another."""
    return [fit.model for fit in fit_alone(tasks)]


def fit_alone(tasks: Sequence[Task]) -> list[LocalFit]:
    """Return the fit of each task to its training rows."""
    rows = tasks[0]._observations(keeps_sparse=True) if isinstance(tasks[0], Likelihood) else None
    if rows is None:
        raise CompatibilityError(
            "'local' has best=true, and the loss is none of least-squares, logistic, softmax, poisson and "
            "negative-binomial. Leave that setting out."
        )
    linear = cast(Sequence[Likelihood], tasks)
    features = rows.x.shape[1]
    scores = tasks[0].dim // features - (rows.family == "categorical")
    design = Design(rows.family, features, scores, bool(tasks[0].intercepts))
    if design.parameters > AUTO_PARAMETERS:
        return [_learn_wide(task, design) for task in linear]
    if design.has_noise:
        summaries = [summarise_numbers(cast(Observations, task._observations())) for task in linear]
        ridges = fit_ridges(summaries, design.has_intercept, averages=True)
        return [LocalFit(ridge.model, float(ridge.log_gain)) for ridge in ridges]
    from dmtl._mixed.own_task import make_own_tasks, to_classes  # It loads most of the mixed model.

    return [
        LocalFit(to_classes(design) @ own.alone, float(own.ridge.log_gain)) for own in make_own_tasks(linear, design)
    ]


def _learn_wide(task: Likelihood, design: Design) -> LocalFit:
    from dmtl.algorithms._empirical_bayes.judging import Judge  # It loads much of scipy.

    if min(task.training_rows, design.features - design.has_intercept) > MOST_FEATURES:
        raise CompatibilityError(
            f"'local' has best=true, and a task has over {MOST_FEATURES:,} rows and features. Use --tune l2 instead."
        )
    judge = Judge(task, task.alone()[0] if design.family == "poisson" else np.zeros(task.dim))
    return LocalFit(*judge.learn_alone()) if judge.rows.is_informative else LocalFit(task.alone()[0])


def complete_baselines(tasks: Sequence[OwnTask]) -> list[Vec]:
    """Return these models for tasks of the mixed model, whose classical form has fitted only a ridge."""
    from dmtl._mixed.alone_by_laplace import average_own_models
    from dmtl._mixed.own_task import OwnTask

    baselines = []
    for own in tasks:
        ridge = own.ridge
        if own.design.is_classical and isinstance(own.rows, Observations):
            ridge = average_own_models(own.rows, ridge, own.design)
        baselines.append(OwnTask(own.design, own.rows, ridge).alone)
    return baselines
