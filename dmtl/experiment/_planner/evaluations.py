"""The default interval and samples of evaluations, where these would otherwise cost more than the training.

One evaluation of a neural network passes over all test rows, and a round over a single mini-batch. The interval follows
from counts of rows and never from a clock, so it is the same in every process and in every repetition of a run.
"""

from __future__ import annotations

from bisect import bisect_right
from math import ceil
from statistics import median_low

import numpy as np

from dmtl.core._decision import Notice
from dmtl.core.lazy import is_instance_of
from dmtl.core.types import Vec
from dmtl.data.split import is_training
from dmtl.experiment._checked_run import Plan, datasets_of, settings_of, with_settings
from dmtl.experiment.config import Config
from dmtl.experiment.stages.data import GivenTasks

__all__ = ["can_sample", "decide_evaluations"]

CROWD = 1000
"""From this many ranks on, a run evaluates a fifth as often, because one evaluation costs several rounds."""
_SHARE = 1 / 5
"""The largest share of a run's work that goes into evaluations, unless the last one or the fewest points need more."""
_GRADIENT_COST = 2
"""A gradient costs at least so many forward passes."""
_CNN_GRADIENT_COST = 3
"""The same for the CNN, most of whose layers also pass the gradient on to their inputs."""
_INTERVALS = 10
"""Neural networks are scored on samples if a curve on all rows would have fewer intervals."""
_LEAST_INTERVALS = 4
"""Even a short run needs a point before its last third, to tell whether it has converged."""
_LEAST_SAMPLE = 200
"""An error rate on so many rows has a standard error of at most 0.035 for one rank."""
_CHEAP_ROWS = 1000
"""A module of the user's own on so few rows is evaluated as often as any other model."""


def decide_evaluations(plan: Plan) -> Plan:
    """Fill in the rounds between two evaluations, once the length of the run is known. It may be a collective call."""
    if plan.config.eval_every:
        return plan
    interval, sample = _space_evaluations(plan, plan.config)
    if plan.topology.size >= CROWD and not isinstance(plan.task, GivenTasks):
        interval *= 5
    reason = "a run has about 50 evaluations, and fewer if they are costly."
    if not interval:
        reason = "evaluations become ever rarer, because the length of the run is not known."
    settings = settings_of(plan).decide("eval_every", interval, reason)
    if sample and not plan.config.curve_rows:
        reason = (
            f"the learning curve is scored on samples of {sample:,} rows a rank, and the final models on all test "
            "rows. With --eval-every, each point uses all of them."
        )
        settings = settings.decide("curve_rows", sample, reason, Notice.NOTE)
    return with_settings(plan, settings)


def _space_evaluations(plan: Plan, config: Config) -> tuple[int, int]:
    """Return the rounds between two evaluations, and the size of their samples or 0. It may be a collective call."""
    is_cnn = is_instance_of(plan.task, "dmtl.tasks._cnn:CNN")
    is_torch = is_instance_of(plan.task, "dmtl.tasks.torch:Torch")
    if not (config.every and (plan.pool.image_shape or is_cnn or is_torch)):
        return config.every, 0
    from dmtl.tasks._cnn import LOSS_ROWS  # Other runs need not load the tasks of PyTorch.

    if plan.pool.min_count > 1:  # Separate sites do not tell their sizes for the sake of speed.
        return config.every, 0
    training, other = _count_rows(plan)
    batch = min(plan.task.batch or training, training)
    # Only the tasks of PyTorch remember the training loss, which an evaluation needs twice.
    passes = 1 if is_cnn or is_torch else 2

    def count_evaluated(sample: int) -> int:
        """Return the rows that one evaluation passes over, with samples of that size."""
        return min(other, sample) + passes * min(training, LOSS_ROWS if is_cnn and plan.task.batch else sample)

    all_rows = max(training, other)
    full_cost = count_evaluated(all_rows)
    if is_torch and full_cost <= _CHEAP_ROWS and not plan.pool.image_shape:
        return config.every, 0
    steps = config.algorithm.get("steps") or config.algorithm.get("epochs", 0) * ceil(training / batch) or 1
    budget = config.rounds * steps * batch * (_CNN_GRADIENT_COST if is_cnn else _GRADIENT_COST) * _SHARE / (1 - _SHARE)
    intervals = int(budget / full_cost) - 1
    wanted = min(_INTERVALS, config.rounds)
    sample = 0
    is_neural = is_cnn or is_torch or is_instance_of(plan.task, "dmtl.tasks.mlp:MLP")
    if intervals < wanted and is_neural and can_sample(config):
        # The end is scored on all rows, and so is the training loss with which it is compared.
        affordable = (budget - 2 * full_cost + other) / wanted
        size = max(bisect_right(range(1, all_rows), affordable, key=count_evaluated) // 100 * 100, _LEAST_SAMPLE)
        if count_evaluated(size) < full_cost:
            sample = size
            intervals = min(wanted, int(budget / count_evaluated(size)))
    return max(config.every, ceil(config.rounds / max(intervals, _LEAST_INTERVALS))), sample


def can_sample(config: Config) -> bool:
    """Return whether a run has fixed rows, and knows at each evaluation whether it is the last."""
    return not (config.stream or config.seconds)


def _count_rows(plan: Plan) -> tuple[int, int]:
    """Return the training rows and the other evaluated rows of a typical rank; a minority cannot decide them."""
    data = datasets_of(plan)

    def count(rank: int) -> list[Vec]:
        training = np.count_nonzero(is_training(data.parts(rank)))
        return [np.array([training, len(plan.rows[rank]) - training + data.count_foreign_test_rows(rank)], np.float64)]

    answers = np.array([counts for (counts,) in data.allgather("evaluated rows", count)])
    training, other = (int(median_low(column)) for column in np.nan_to_num(answers).clip(1, 2**40).T)
    return training, other
