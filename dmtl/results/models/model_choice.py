"""Choosing the model that predicts for a task: its own, one that all tasks share, or that of the population.

The *population* is the distribution of the tasks' parameters that a mixed model has estimated.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache, cached_property
from typing import NamedTuple

import numpy as np

from dmtl.core.errors import ConfigError, make_unknown_name_error
from dmtl.formats._run_files import COPY_ADVICE
from dmtl.inputs.text import escape_controls, join_first_items
from dmtl.planner.common.saved_models import Model
from dmtl.settings.families import get_family_name

_COMMON_MODEL_TOLERANCE = 1e-3
"""The relative distance up to which the models of all tasks count as one common model."""
_AVERAGING_METHODS = (
    *("fedavg-gossip", "fednova-gossip", "fedprox-gossip", "gt-adam"),
    *("local-gossip", "local-tracking", "scaffold-gossip"),
)
"""The methods with local steps whose ranks all end with the same model."""


class _Fallback(NamedTuple):
    """A model for tasks without their own, and a phrase for messages that says where it comes from."""

    model: Model
    origin: str


@cache
def is_single_model_method(method: str, private_layers: str) -> bool:
    """Return whether a built-in method gives all ranks the same model, which is never so with private layers."""
    is_model_shared = method in _AVERAGING_METHODS or get_family_name("algorithm", method) in (
        "one model",
        "task weights",
    )
    return is_model_shared and not private_layers


def list_names(names: Iterable[str], max_names: int = 10) -> str:
    """Return a text with the first ``max_names`` names, and the number of the remaining ones."""
    return escape_controls(join_first_items([*names], max_names))


def refuse_other_zeros(task: str, known_tasks: Iterable[str]) -> None:
    """Raise ConfigError if a new ``task`` is a known code but for its leading zeros, which spreadsheets drop."""
    from dmtl.data.tables.table import normalise_task_name  # Runs that predict nothing need not load it.

    code = normalise_task_name(task)
    for name in sorted(known_tasks) if code.isdecimal() else ():
        if name.isdecimal() and name.lstrip("0") == code.lstrip("0"):
            raise ConfigError(
                f"the run has no task {task!r}, but it has {name!r}. Spell it so, and keep its column as text. "
                "If it is a new task, give it another name."
            )


class ModelChoice:
    """Chooses the model for a task among those of one folder, which may hold only some tasks of its run."""

    def __init__(self, models: Mapping[str, Model]) -> None:
        self.models = models
        self._facts = next(iter(models.values())).facts

    def choose(self, task: str) -> Model:
        """Return the model for a task, or for rows without a task name. Raise ConfigError if there is no such model.

        A new task gets the population model, or else the common model, or else the median of the models.
        """
        models = self.models
        if task in models:
            return models[task]
        if not task and len(models) == 1:
            return next(iter(models.values()))
        if task and self.is_elsewhere(task):
            raise ConfigError(
                f"the model of task {task!r} is in the folder of that site. This folder has: {list_names(models)}."
            )
        if self._population_fallback or not self._common_model:
            refuse_other_zeros(task, self.names)
        if task and self._population_fallback and self._facts.ranks != 1:
            return self._population_fallback.model
        if self._common_model:
            return self._common_model
        if not task:
            column_advice = f" Or give the rows a column {self._facts.by!r}." if self._facts.target else ""
            raise ConfigError(
                f"each of the {len(models)} tasks has its own model. "
                f"Name one of them: {list_names(models)}.{column_advice}"
            )
        if self._median_fallback:
            return self._median_fallback.model
        if self._has_unknown_tasks:
            raise ConfigError(f"{make_unknown_name_error('task', task, models)} {self._describe_missing_models()}")
        raise ConfigError(
            f"{make_unknown_name_error('task', task, models)} The models of 'dmtl fit' also predict for new tasks."
        )

    @cached_property
    def names(self) -> tuple[str, ...]:
        """The names of the run's tasks that this folder knows, or none if the run's single model serves every task."""
        return () if self._facts.ranks == 1 else tuple({*self.models, *self._tasks_of_run})

    def is_elsewhere(self, task: str) -> bool:
        """Return whether a task is known to have been in the run, although this folder lacks its model."""
        return task not in self.models and task in self._tasks_of_run

    def describe_new(self, tasks: Iterable[str]) -> list[str]:
        """Return a note on the ``tasks`` that have no model here and get a fallback model, or an empty list."""
        new_tasks = [task for task in tasks if task and task not in self.models]
        if not new_tasks or self._facts.ranks == 1:
            return []
        fallback = self._population_fallback or (None if self._common_model else self._median_fallback)
        if self._has_unknown_tasks and (fallback or not self._facts.one_model):
            origin = fallback.origin if fallback else "the mean of the models here"
            return [
                f"tasks without a model here are predicted by {origin}: {list_names(new_tasks, 5)}. "
                f"{self._describe_missing_models()}"
            ]
        if not fallback:
            return []
        return [f"tasks that were not in the run are predicted by {fallback.origin}: {list_names(new_tasks, 5)}"]

    @property
    def _has_unknown_tasks(self) -> bool:
        """Whether some task names of the run are unknown here, so that a task of another host looks like a new task."""
        return max(len(self.models), len(self._tasks_of_run)) < self._facts.ranks

    def _describe_missing_models(self) -> str:
        """Return sentences that say how many of the run's models are in this folder, and how to get the others."""
        return f"Only {len(self.models):,} of the run's {self._facts.ranks:,} models are here. For all, {COPY_ADVICE}."

    @cached_property
    def _tasks_of_run(self) -> frozenset[str]:
        """The names of the tasks in the stored population, or an empty set if no model has a population."""
        from dmtl.results.models.new_tasks import find_largest_population

        model_and_population = find_largest_population(self.models)
        return frozenset(model_and_population[1].names if model_and_population else ())

    @property
    def _has_one_target(self) -> bool:
        """Whether all tasks predict the same target column. With several targets, no model is typical of the others."""
        return not (self._facts.schema and len(self._facts.schema.targets) > 1)

    @cached_property
    def _population_fallback(self) -> _Fallback | None:
        """The population model for new tasks, or None if the run has no population or several targets."""
        from dmtl.results.models.new_tasks import build_population_model, find_largest_population

        model_and_population = find_largest_population(self.models)
        if not (model_and_population and self._has_one_target):
            return None
        return _Fallback(
            self._add_pooled_limits(build_population_model(*model_and_population)),
            "the population model, which is less certain",
        )

    @cached_property
    def _median_fallback(self) -> _Fallback | None:
        """The median of the honest models for new tasks, or None if the run has no such model."""
        from dmtl.results.models.new_tasks import build_median_model

        model = build_median_model(self.models) if self._has_one_target else None
        return model and _Fallback(self._add_pooled_limits(model), "the median of the tasks' models")

    @cached_property
    def _common_model(self) -> Model | None:
        """The mean of all honest models if they are equal up to a small consensus error, and otherwise None."""
        models = [model for model in self.models.values() if not model.facts.byzantine]
        if not models or len({model.models.shape for model in models}) > 1:
            return None
        if len(models) == 1:  # A single model says nothing about the models of other sites.
            return self._add_pooled_limits(models[0]) if self._facts.one_model or self._facts.ranks == 1 else None
        parameters = np.array([model.models for model in models])
        scales = np.array(
            [
                [*task_model.mean, *task_model.deviation, task_model.facts.level, task_model.facts.unit]
                for task_model in models
            ]
        )
        mean = parameters.mean(axis=0)
        has_differences = np.abs(parameters - mean).max() > _COMMON_MODEL_TOLERANCE * max(
            np.abs(mean).max(), np.finfo(np.float64).tiny
        )
        if has_differences or np.ptp(scales, axis=0).any():
            return None
        return self._add_pooled_limits(models[0]._replace(models=mean, own=None))

    def _add_pooled_limits(self, model: Model) -> Model:
        """Return the model with the pooled count limits of this folder's models, so that it suits any task."""
        from dmtl.results.models.count_limits import pool_count_limits  # Training need not load it.

        return pool_count_limits(model, self.models.values())
