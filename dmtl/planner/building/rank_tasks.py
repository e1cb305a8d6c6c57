"""The tasks of a plan's ranks, and the statistics that ranks gather about each other's tasks before round 0.

In a job of several processes every ``allgather`` is a collective call: all processes must make the same calls in the
same order. Results are cached under the name of their topic, and stored with the run for ranks that rejoin, so a topic
must not be renamed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np

from dmtl.algorithms.common.slopes import resolve_method_strengths
from dmtl.core._observations import LINEAR_LOSSES
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Method, Vec
from dmtl.planner.building.builder import Builder
from dmtl.planner.building.nodes import Constants, compute_lipschitz_constant
from dmtl.planner.checks.compatibility import check_task
from dmtl.planner.common.termination import count_steps_to_converge
from dmtl.planner.preprocessing.datasets import Datasets
from dmtl.planner.preprocessing.disclosure import allows_last_step
from dmtl.planner.stages.data import GivenTasks
from dmtl.settings.config import Config
from dmtl.settings.specs import describe_as_spec
from dmtl.tasks.linear import compute_shrunken_smoothness


@dataclass
class TaskCache:
    """The data, tasks and statistics that have been computed from the rows. A plan's tuning variants share it."""

    builder: Builder
    datasets: dict[float, Datasets] = field(default_factory=dict)
    """The data of all ranks, by the fraction of held-out rows."""
    tasks: dict[int, Task] = field(default_factory=dict)
    """The tasks by rank. Only the tasks of one variant are kept, because each may hold a copy of its rows."""
    variant: tuple[float, TaskSettings] | None = None
    """The held-out fraction and the task settings to which ``tasks`` belong."""
    gradients: dict[Any, list[Vec]] = field(default_factory=dict)
    """The gradients by which relative strengths are scaled. They do not depend on the strength."""
    local_fits: dict[int, Any] = field(default_factory=dict)
    """The best local models, which the baseline, ``--personalise`` and the twin share; see
    ``fit_alone_with_cache``.
    """


@dataclass(frozen=True)
class RankTasks:
    """The tasks of all ranks for one choice of task settings and held-out fraction."""

    config: Config
    settings: TaskSettings
    data: Datasets
    cache: TaskCache

    def get(self, rank: int) -> Task:
        """Return the task of a rank, building and checking it on first use."""
        cache = self.cache
        variant = (self.config.held_out, self.settings)
        if cache.variant != variant:
            cache.variant = variant
            cache.tasks = {}
        if rank not in cache.tasks:
            if isinstance(self.settings, GivenTasks):
                task = self.settings.build(rank)
            else:
                task = cache.builder.task(self.data, self.settings, rank)
            cache.tasks[rank] = check_task(task, rank, self.config)
        return cache.tasks[rank]

    def build_true_task(self, rank: int, only_averaged: bool = False) -> Task | None:
        """Return the task of a rank's true rows, or None if ``get`` has blended none of them.

        The result is also None if the rows are too many for the model of learning alone, which the last step needs,
        and with ``only_averaged`` if the rounds see as many rows as there are.
        """
        if rank not in self.data.summary_notes:
            return None
        data = self.data.prepare_dataset(rank, True)
        if only_averaged and self.get(rank).training_rows >= len(data.y):
            return None
        return self.settings.build(data) if allows_last_step(data) else None

    def is_stochastic(self, task: Task) -> bool:
        """Return whether the task's gradients are taken on mini-batches."""
        if isinstance(self.settings, GivenTasks):
            return task.batches > 1
        return self.settings.batch > 0

    def allgather(self, topic: str, statistic: Callable[[int], Sequence[Vec]]) -> Sequence[Sequence[Vec]]:
        """Return ``statistic(rank)`` of all ranks. It must depend neither on the method's strengths nor the device."""
        task_settings = describe_as_spec("task", self.settings) | {"device": ""}
        return self.data.allgather(f"{topic}, {task_settings}", statistic)

    def gather_lipschitz_constants(self, method: Method) -> Constants:
        """Return the Lipschitz constant of each rank's gradient, times the method's ``gain``. It is collective."""
        steepness = self.data.find_steep_columns() if self._has_column_steps(method) else None
        factors = None if steepness is None else 1 / steepness

        def measure_rank(rank: int) -> list[Vec]:
            task: Any = self.get(rank)
            shrunken = [] if factors is None else [compute_shrunken_smoothness(task, factors)]
            return [np.array([constant]) for constant in (compute_lipschitz_constant(task, method), *shrunken)]

        answers = self.allgather("curvature" if factors is None else "curvatures", measure_rank)
        plain, *shrunken = ([float(constant[0]) for constant in column] for column in zip(*answers, strict=True))
        return Constants(plain, shrunken[0] if shrunken else (), factors)

    def _has_column_steps(self, method: Method) -> bool:
        """Return whether the method may take a different step in each column; see ``column_steps``."""
        config = self.config
        has_common_step = method.consensus and getattr(method, "common_step", False)
        is_default = has_common_step and method.step_size is None and not (config.stream or config.private)
        is_linear = (config.task or {}).get("name") in LINEAR_LOSSES
        return is_default and is_linear and not config.planning.has_uniform_steps

    def resolve_strengths(self, method: Method, members: Sequence[int]) -> Method:
        """Return the method with relative strengths, such as ``"10%"``, converted to numbers.

        The numbers follow from the gradients of the ranks in ``members``. The call may be collective.
        """

        def gather_gradients(gradient: Callable[[Task], Vec]) -> list[Vec]:
            key = (gradient.__name__, self.config.held_out, repr(self.settings))
            if key not in self.cache.gradients:
                gradients = self.allgather(gradient.__name__, lambda rank: [gradient(self.get(rank))])
                self.cache.gradients[key] = [vector for (vector,) in gradients]
            return [self.cache.gradients[key][rank] for rank in members]

        return resolve_method_strengths(method, gather_gradients, self.config.agreement == "robust")

    def gather_rounds_needed(self, sampled_ranks: range, is_distributed: bool) -> list[float]:
        """Return the number of steps that each sampled rank needs to converge alone. An attacker claims infinity."""

        def count_steps(rank: int) -> list[Vec]:
            if rank not in sampled_ranks and not is_distributed:
                return [np.zeros(1)]
            task = self.get(rank)  # Building a task gathers the common scale, so every process must take part.
            if self.data.is_attacker(rank):
                return [np.array([np.inf])]
            return [np.array([count_steps_to_converge(task, self.config) if rank in sampled_ranks else 0])]

        step_counts = self.allgather("rounds", count_steps)
        return [float(step_counts[rank][0][0]) for rank in sampled_ranks]
