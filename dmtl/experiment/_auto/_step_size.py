"""The vote by which 'auto' chooses Adam's step size for neural networks, before round 0.

Theory of operation
-------------------
All ranks need the same step size, because a neighbour that moves much faster or more slowly is not followed. So each
voter trains briefly with every candidate, and votes for the one that predicts a held-out part of its training rows
best. A ballot can only name a candidate, and the median of the ballots lies between honest ones if most are honest.

The result becomes an ordinary setting of the stored run, so a resumed run does not vote again.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from statistics import median_low

import numpy as np

from dmtl.algorithms._median_pull.method import ADAM_STEP
from dmtl.algorithms._median_pull.record import bound_losses
from dmtl.algorithms._median_pull.validated_pull import prepare_trial
from dmtl.algorithms.local_steps.steps import Moments, adam
from dmtl.core.random import Purpose, stream
from dmtl.core.types import Vec
from dmtl.experiment._checked_run import Plan, datasets_of, tasks_of
from dmtl.tasks.rows import NetworkTask

__all__ = ["choose_step_size", "count_ballots"]

STEP_SIZES = (ADAM_STEP, 0.003, 0.007, 0.015)
_TRIAL_STEPS = 100
_TRIAL_SPEED = 2
"""A trial takes steps of this multiple of the candidate, because it is much shorter than the run."""
_HELD_OUT_SHARE = 0.2
_MOST_VOTERS = 25


def choose_step_size(plan: Plan, trusts_majority: bool) -> float:
    """Return the step size of all ranks. In a job of several processes this is a collective call."""
    ranks = plan.topology.size
    voters = stream(plan.config.seed, Purpose.INIT, ranks).permutation(ranks)[:_MOST_VOTERS].tolist()
    tasks = tasks_of(plan)
    tasks.get(datasets_of(plan).ranks[0])  # This gathers the common scale, which needs processes without voters too.

    def fill_ballot(rank: int) -> list[Vec]:
        ballot = np.zeros(len(STEP_SIZES))
        if rank in voters and (scores := _score_candidates(plan, rank)):
            ballot[np.argmin(scores)] = 1
        return [ballot]

    answers = tasks.allgather("step size", fill_ballot)
    return count_ballots((answers[rank][0] for rank in voters), trusts_majority)


def count_ballots(ballots: Iterable[Vec], trusts_majority: bool) -> float:
    """Return the median of the votes, or the smallest, which no majority can raise. A ballot of zeros abstains."""
    votes = [STEP_SIZES[int(ballot.argmax())] for ballot in ballots if ballot.any()] or [ADAM_STEP]
    return median_low(votes) if trusts_majority else min(votes)


def _score_candidates(plan: Plan, rank: int) -> list[float]:
    """Return a rank's held-out loss after the trial of each step size, or nothing if it cannot hold out a row."""
    task = tasks_of(plan).get(rank)
    if not isinstance(task, NetworkTask):
        return []
    config = plan.config
    start = datasets_of(plan).first_model(rank, task.dim) if config.start_from else None
    start = np.asarray(task.start(stream(config.seed, Purpose.START)) if start is None else start, config.dtype)
    # A task keeps the rows of each division, so a copy of it is divided.
    kept, held_out, unit = prepare_trial(replace(task), _HELD_OUT_SHARE, start)
    if not held_out.training_rows:
        return []
    moments = Moments(np.zeros_like(start), np.zeros_like(start), 0)
    scores = []
    for step_size in STEP_SIZES:
        batches = stream(config.seed, Purpose.BATCH, rank) if tasks_of(plan).is_stochastic(task) else None
        with np.errstate(all="ignore"):  # A trial that diverges gets the worst score.
            model, _ = adam(kept.grad, start, batches, _TRIAL_SPEED * step_size, _TRIAL_STEPS, 0.0, moments)
            scores.append(float(bound_losses(held_out.row_losses(model[None]), unit).mean()))
    return scores
