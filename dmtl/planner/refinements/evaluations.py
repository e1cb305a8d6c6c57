"""Choose the default interval and sample size of evaluations, so that they do not cost more than the training.

The interval follows from counts and never from a clock, so it is the same in every process and in every repetition of
a run. An evaluation costs a little more than a round on all rows, so at most every fifth round has one. It costs many
rounds on mini-batches, so such runs get as few as a learning curve needs: twenty.

If twenty evaluations of a neural network would take more than a fifth of the work, its curve is scored on fixed samples
of at least 100 rows a rank. Final figures use all test rows. They, or the twenty points, can take more than a fifth.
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
from dmtl.planner.checked_run import Plan, apply_decisions, get_datasets, get_decision_log
from dmtl.settings.config import Config

LARGE_NETWORK_RANKS = 1000
"""From this many ranks on, a run evaluates as rarely as it may, because one evaluation costs several rounds."""
_MAX_WORK_SHARE = 1 / 5
"""The largest share of a run's work that goes into evaluations, unless the minimum number of evaluations needs more."""
_GRADIENT_COST = 2
"""The minimum cost of a gradient, in forward passes."""
_CNN_GRADIENT_COST = 3
"""The cost of a gradient of the CNN, in forward passes. Most of its layers also pass the gradient on to their inputs.
"""
_MIN_INTERVALS = 20
"""A learning curve has at least this many intervals, unless the run has fewer rounds."""
_MIN_SPACING = 5
"""The fewest rounds between two evaluations, unless the curve would then have too few intervals."""
_MIN_SAMPLE_ROWS = 100
"""An error rate on this number of rows has a standard error of at most 0.05 for one rank."""
_CHEAP_ROWS = 1000
"""A neural network on a table is never scored on samples if an evaluation takes at most this many rows."""


def shorten_interval(config: Config) -> int:
    """Return the ``eval_every`` that a run needs to judge its convergence, or 0 if it needs no shorter one."""
    last_third = config.planning.last_third or 2 * config.rounds // 3
    return last_third if config.eval_every > last_third and not (config.stop or config.stream) else 0


def decide_evaluations(plan: Plan) -> Plan:
    """Fill in the rounds between two evaluations and any sample size, unless the user has set ``eval_every``.

    The length of the run must be known. The call may be collective.
    """
    if plan.config.eval_every:
        return plan
    interval, sample_rows = _choose_interval_and_sample(plan, plan.config)
    reason = "a run has at least 20 evaluations, and more if they are cheap."
    if not interval:
        reason = "evaluations become ever rarer, because the length of the run is not known."
    log = get_decision_log(plan).decide("eval_every", interval, reason)
    if sample_rows and not plan.config.curve_rows:
        reason = (
            f"the learning curve is scored on samples of {sample_rows:,} rows a rank, and the final models on all test "
            "rows. With --eval-every, each point uses all of them."
        )
        log = log.decide("curve_rows", sample_rows, reason, Notice.NOTE)
    return apply_decisions(plan, log)


def _choose_interval_and_sample(plan: Plan, config: Config) -> tuple[int, int]:
    """Return the rounds between two evaluations, and the sample size or 0 for all rows. The call may be collective."""
    if not config.every:
        return 0, 0
    longest = max(config.rounds // _MIN_INTERVALS, 1)
    shortest = longest if plan.topology.size >= LARGE_NETWORK_RANKS else max(config.every, min(_MIN_SPACING, longest))
    usual = longest if getattr(plan.task, "batch", 0) else shortest
    is_cnn = is_instance_of(plan.task, "dmtl.tasks._cnn:CNN")
    is_torch = is_instance_of(plan.task, "dmtl.tasks.torch:Torch")
    is_neural = is_cnn or is_torch or is_instance_of(plan.task, "dmtl.tasks.mlp:MLP")
    # Separate sites do not disclose their row counts merely to gain speed.
    if not is_neural or plan.pool.min_count > 1 or not can_sample(config):
        return usual, 0
    training_rows, scoring_rows = _count_rows(plan)
    batch_rows = min(plan.task.batch or training_rows, training_rows)
    # Only the PyTorch tasks cache the training loss, which an evaluation needs twice.
    passes = 1 if is_cnn or is_torch else 2
    loss_rows = 0
    if is_cnn and plan.task.batch:
        from dmtl.tasks._cnn import LOSS_ROWS  # Other runs need not load the tasks of PyTorch.

        loss_rows = LOSS_ROWS

    def count_evaluated_rows(sample_rows: int) -> int:
        """Return the number of rows that one evaluation passes over, with samples of this size."""
        return min(scoring_rows, sample_rows) + passes * min(training_rows, loss_rows or sample_rows)

    all_rows = max(training_rows, scoring_rows)
    full_cost = count_evaluated_rows(all_rows)
    if full_cost <= _CHEAP_ROWS and not (is_cnn or plan.pool.image_shape):
        return usual, 0
    steps = config.algorithm.get("steps") or config.algorithm.get("epochs", 0) * ceil(training_rows / batch_rows) or 1
    budget = (
        config.rounds
        * steps
        * batch_rows
        * (_CNN_GRADIENT_COST if is_cnn else _GRADIENT_COST)
        * _MAX_WORK_SHARE
        / (1 - _MAX_WORK_SHARE)
    )
    intervals = int(budget / full_cost) - 1
    if intervals >= config.rounds / longest:
        return max(shortest, ceil(config.rounds / intervals)), 0
    # The end is scored on all rows, and so is the training loss with which the end is compared.
    affordable_rows = (budget - 2 * full_cost + scoring_rows) / ceil(config.rounds / longest)
    size = max(
        bisect_right(range(1, all_rows), affordable_rows, key=count_evaluated_rows) // 100 * 100, _MIN_SAMPLE_ROWS
    )
    return longest, size if count_evaluated_rows(size) < full_cost else 0


def can_sample(config: Config) -> bool:
    """Return whether evaluations can use samples: the rows must be fixed, and the last round known in advance."""
    return not (config.stream or config.seconds)


def _count_rows(plan: Plan) -> tuple[int, int]:
    """Return the medians over all ranks of the numbers of training rows and of other evaluated rows. It is collective.

    No minority of ranks can control a median.
    """
    datasets = get_datasets(plan)

    def count_rank_rows(rank: int) -> list[Vec]:
        training_rows = np.count_nonzero(is_training(datasets.parts(rank)))
        return [
            np.array(
                [training_rows, len(plan.rows[rank]) - training_rows + datasets.count_foreign_test_rows(rank)],
                np.float64,
            )
        ]

    row_counts = np.array([counts for (counts,) in datasets.allgather("evaluated rows", count_rank_rows)])
    training_rows, scoring_rows = (int(median_low(column)) for column in np.nan_to_num(row_counts).clip(1, 2**40).T)
    return training_rows, scoring_rows
