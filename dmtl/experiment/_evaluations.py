"""The default interval between evaluations, where these would otherwise cost more than the training.

One evaluation of a neural network passes over all test rows, and a round over a single mini-batch. The interval follows
from counts of rows and never from a clock, so it is the same in every process and in every repetition of a run.
"""

from __future__ import annotations

from math import ceil
from statistics import median_low

import numpy as np

from dmtl.core.types import Vec
from dmtl.data.split import is_training
from dmtl.experiment._checked_run import Plan, datasets_of, settings_of, with_settings
from dmtl.experiment.config import Config
from dmtl.experiment.stages.data import GivenTasks
from dmtl.tasks._cnn import CNN, LOSS_ROWS
from dmtl.tasks.torch import Torch

__all__ = ["decide_evaluations"]

CROWD = 1000
"""From this many ranks on, a run evaluates a fifth as often, because one evaluation costs several rounds."""
_SHARE = 1 / 5
"""The largest share of a run's work that goes into evaluations, unless those of its start and its end need more."""
_GRADIENT_COST = 2
"""A gradient costs at least so many forward passes."""
_CHEAP_ROWS = 1000
"""A module of the user's own on so few rows is evaluated as often as any other model."""


def decide_evaluations(plan: Plan) -> Plan:
    """Fill in the rounds between two evaluations, once the length of the run is known. It may be a collective call."""
    if plan.config.eval_every:
        return plan
    interval = _space_evaluations(plan, plan.config)
    if plan.topology.size >= CROWD and not isinstance(plan.task, GivenTasks):
        interval *= 5
    reason = "a run has about 50 evaluations, and fewer if they are costly."
    if not interval:
        reason = "evaluations become ever rarer, because the length of the run is not known."
    return with_settings(plan, settings_of(plan).decide("eval_every", interval, reason))


def _space_evaluations(plan: Plan, config: Config) -> int:
    """Return the rounds between two evaluations of a run with the final ``config``. It may be a collective call."""
    if not (config.every and (plan.pool.image_shape or isinstance(plan.task, CNN | Torch))):
        return config.every
    if plan.pool.min_count > 1:  # Separate sites do not tell their sizes for the sake of speed.
        return config.every
    training, other = _count_rows(plan)
    batch = min(plan.task.batch or training, training)
    is_sampled = isinstance(plan.task, CNN) and plan.task.batch
    # Only the tasks of PyTorch remember the training loss, which an evaluation needs twice.
    passes = 1 if isinstance(plan.task, CNN | Torch) else 2
    evaluated = other + passes * (min(training, LOSS_ROWS) if is_sampled else training)
    if isinstance(plan.task, Torch) and evaluated <= _CHEAP_ROWS and not plan.pool.image_shape:
        return config.every
    steps = config.algorithm.get("steps") or config.algorithm.get("epochs", 0) * ceil(training / batch) or 1
    budget = config.rounds * steps * batch * _GRADIENT_COST * _SHARE / (1 - _SHARE)
    intervals = max(int(budget / evaluated) - 1, 1)
    return max(config.every, ceil(config.rounds / intervals))


def _count_rows(plan: Plan) -> tuple[int, int]:
    """Return the training rows and the other evaluated rows of a typical rank; a minority cannot decide them."""
    data = datasets_of(plan)

    def count(rank: int) -> list[Vec]:
        training = np.count_nonzero(is_training(data.parts(rank)))
        return [np.array([training, len(plan.rows[rank]) - training + data.count_foreign_test_rows(rank)], np.float64)]

    answers = np.array([counts for (counts,) in data.allgather("evaluated rows", count)])
    training, other = (int(median_low(column)) for column in np.nan_to_num(answers).clip(1, 2**40).T)
    return training, other
