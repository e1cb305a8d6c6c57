"""The variants of a run that ``--tune`` compares, and the method that chooses among them.

``tuning.py`` lists the candidate values of each hyperparameter. A variant is named by one index into each list, and
is either a trial, which trains without the held-out rows, or the final run on all training rows.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from itertools import product
from math import log
from typing import Any

import msgspec

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.consensus.question import Reach
from dmtl.algorithms.wrappers.tuned import Choice, Tuned
from dmtl.algorithms.wrappers.until import SETTLED
from dmtl.algorithms.wrappers.voted import Voted
from dmtl.core._needs import Sharing
from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.errors import CompatibilityError
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Algorithm, Method, Needs, Screen
from dmtl.planner.building.tuning_folds import choose_trial_solver
from dmtl.planner.common.termination import (
    ADMM_TRIAL_STOP,
    BYZANTINE_TRIAL_ROUNDS,
    DEFAULT_STOP,
    FAST_SOLVER_STOP,
    FOLD_TRIAL_STOP,
    HINGE_STOP,
    TRIAL_STOP,
    parse_stop,
)
from dmtl.planner.common.tuning import Candidates, add_warm_sweep, parse_candidates
from dmtl.settings.config import Config

Indices = tuple[int, ...]
"""One index into the candidate values of each tuned hyperparameter."""


@dataclass(frozen=True)
class TuningGrid:
    """The hyperparameter grid of a run with ``--tune``. The fields are those of ``Plan``."""

    config: Config
    method: Method
    algorithm: Algorithm[Any]
    task: TaskSettings
    screen: Screen
    has_byzantine: bool
    info: GraphInfo

    @property
    def _is_robust(self) -> bool:
        return self.config.agreement == "robust"

    @property
    def folds(self) -> int:
        """The number of folds, which is 1 for a single split."""
        return self.config.tune_folds or 1

    @property
    def _loss_unit(self) -> float:
        """The loss below which ``Voted`` compares differences and not ratios: log(2) for classes and counts, or 0."""
        has_unit = (self.config.task or {}).get("name") in ("logistic", "softmax", "hinge", *COUNT_LOSSES)
        return log(2) if has_unit else 0.0

    @cached_property
    def _candidates(self) -> Candidates:
        return parse_candidates(self.config.tune, self.method, self.task, self._is_robust, self.folds > 1)

    @property
    def first_indices(self) -> Indices:
        """The point of the grid at which the search starts."""
        return tuple(path.first for path in self._candidates.paths)

    @property
    def all_indices(self) -> list[Indices]:
        """Every point of the grid."""
        return list(product(*(range(len(path.labels)) for path in self._candidates.paths)))

    @property
    def rounds_per_trial(self) -> int:
        """The fixed length of a trial if ranks distrust each other, or 0 if trials run until convergence."""
        uses_screen = not self.screen.linear and not self.algorithm.needs & (Needs.UNSCREENED | Needs.STATIC)
        has_distrust = (self.has_byzantine or uses_screen) and self.method._sharing is not Sharing.NOTHING
        return (self._length or BYZANTINE_TRIAL_ROUNDS) if self._is_robust and has_distrust else 0

    @property
    def _length(self) -> int:
        """The stated length of each trial, or 0."""
        return self.config.planning.trial_rounds

    @property
    def _stated_stop(self) -> str:
        """The stopping criterion, unless it is one of the defaults, for which trials have looser ones."""
        return "" if self.config.stop in (DEFAULT_STOP, FAST_SOLVER_STOP, HINGE_STOP) else self.config.stop

    @property
    def _is_cold(self) -> bool:
        """Whether all runs start at the initial model, since they have a budget or compare step sizes."""
        has_goal = bool(self._stated_stop) and parse_stop(self._stated_stop).figure != SETTLED
        return has_goal or (bool(self._length) and self.folds == 1) or self._candidates.has_step_sizes

    @property
    def total_rounds(self) -> int:
        """The most rounds that all trials of a fixed length take, with the vote after each value."""
        value_count = sum(len(path.labels) for path in self._candidates.paths)
        if self.rounds_per_trial or not self._length:
            return value_count * (self.rounds_per_trial + 1)
        vote_rounds = 2 * len(self.info.roots) + self.info.diameter if self.method._sharing.has_messages else 0
        return value_count * (self.folds * self._length + vote_rounds)

    @property
    def _fold_stop(self) -> str:
        """The stopping criterion of a trial on a fold."""
        if self.config.stop == HINGE_STOP:
            return HINGE_STOP
        return ADMM_TRIAL_STOP if choose_trial_solver(self.algorithm)._convergence.settles_abruptly else FOLD_TRIAL_STOP

    def configure_variant(self, indices: Indices, is_final: bool) -> tuple[Config, Method, TaskSettings]:
        """Return the configuration, method and task settings of one variant.

        The final run trains on the held-out rows too, unless the screen or the method validates models on them.
        """
        method, task = self._candidates.apply_values(indices, self.method, self.task)
        needs_held_out = self.screen.needs_held_out or method.needs_held_out or method.holds_out
        held_out = 0.0 if is_final and not needs_held_out else self.config.held_out
        trial_stop = "" if self._length and not self.config.stop else TRIAL_STOP
        if self.folds > 1:  # Each rank takes its folds from the rows of the final run.
            held_out = 0.0
            trial_stop = self._fold_stop
        trial_stop = "" if self.rounds_per_trial else self._stated_stop or trial_stop
        stop = self.config.stop if is_final else trial_stop
        planning = msgspec.structs.replace(self.config.planning, step_factor=self._candidates.find_step_factor(indices))
        config = msgspec.structs.replace(self.config, tune="", held_out=held_out, stop=stop, planning=planning)
        return config, method, task

    def _list_shape_variants(self, make_choice: Callable[[Indices, bool], Choice]) -> list[Choice]:
        """Return the variants whose messages may differ in shape, through an integer setting or the trial solver."""
        paths = self._candidates.paths
        points = [*product(*(range(len(path.labels)) if path.counts else [path.first] for path in paths))]
        trials = [make_choice((*indices, 0), False) for indices in points if self.folds > 1]
        return [*(make_choice(indices, True) for indices in points), *trials]

    def _find_largest_shape(self, parameter_count: int, choices: list[Choice]) -> tuple[int, int]:
        """Return a shape that holds the messages of all variants. Raises CompatibilityError if padding cannot help."""
        vector_counts, lengths = map(set, zip(*(method.message_shape(task) for method, task in choices), strict=True))
        obstacles = {
            "the number of parameters": any(task.dim != parameter_count for _, task in choices),
            "the size of messages, and with Byzantine ranks or a screen each rank chooses for itself": (
                len(vector_counts) * len(lengths) > 1 and self.rounds_per_trial
            ),
            "the length of the vectors that ranks average": (
                len(lengths) > 1 and Needs.UNSCREENED not in self.algorithm.needs
            ),
        }
        if obstacle := next((name for name, is_present in obstacles.items() if is_present), ""):
            raise CompatibilityError(
                f"--tune {self.config.tune} changes {obstacle}. Compare the values by 'dmtl study'."
            )
        return max(vector_counts), max(lengths)

    def add_trials(
        self,
        method: Algorithm[Any],
        task: Task,
        make_choice: Callable[[Indices, bool], Choice],
        get_reach: Callable[[], Reach],
    ) -> Algorithm[Any]:
        """Return the method that runs the trials and then the best variant.

        ``method`` and ``task`` are those of a rank in the final run, ``make_choice`` returns the same pair for any
        variant, and ``get_reach`` returns the graph's parameters for averages over all ranks.
        """
        needs_averages = method.message_shape(task)[0] and not self.rounds_per_trial
        choices = self._list_shape_variants(make_choice)
        shape = self._find_largest_shape(task.dim, choices)
        is_padded = any(variant.message_shape(variant_task) != shape for variant, variant_task in choices)
        arguments = (method, self._candidates.paths, make_choice, shape, get_reach() if needs_averages else Reach())
        if self._is_robust or self._length or self._is_cold or any(path.prefers_first for path in arguments[1]):
            rounds = 0 if self.config.stop else self.config.rounds
            voting_method = Voted(
                *arguments,
                self.rounds_per_trial,
                rounds,
                self.folds,
                is_padded=is_padded,
                unit=self._loss_unit,
                length=self._length,
                final_length=self.config.rounds - self.total_rounds if self._length and self.config.stop else 0,
                is_cold=self._is_cold,
            )
            return add_warm_sweep(voting_method, self.config.tune, task)
        return Tuned(*arguments, is_padded=is_padded)
