"""The scale and the step size of Adam with which 'auto' and a bare 'local' train neural networks.

Theory of operation
-------------------
All ranks need the same step size, because a neighbour that moves much faster or more slowly cannot be followed. So each
voter trains briefly with every candidate, and votes for the one that predicts a held-out part of its training rows
best. A ballot can only name a candidate, and the median of the ballots lies between honest ballots if most voters are
honest.

The result becomes an ordinary setting of the stored run, so a resumed run does not vote again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import cache, partial
from statistics import median_low
from typing import Any

import numpy as np

from dmtl.algorithms.auto.median_pull.method import ADAM_STEP_SIZE
from dmtl.algorithms.auto.median_pull.record import bound_losses
from dmtl.algorithms.auto.median_pull.validated_pull import split_for_trial
from dmtl.algorithms.local_steps.steps import Moments, run_adam
from dmtl.core._decision import METHOD_PREFIX, Decision, Notice
from dmtl.core.device.ability import find_host_component
from dmtl.core.device.array import LONG, to_device
from dmtl.core.device.lockstep import Lockstep
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Vec
from dmtl.inputs.kinds import add_brief, add_reason
from dmtl.planner.building.devices import get_task_device, is_device_wanted
from dmtl.planner.checked_run import Plan, apply_decisions, get_datasets, get_decision_log, get_tasks
from dmtl.planner.draft import Draft
from dmtl.planner.stages.data import GivenTasks
from dmtl.settings.config import Config
from dmtl.tasks.rows import NetworkTask

STEP_SIZES = (ADAM_STEP_SIZE, 0.003, 0.007, 0.015)
_TRIAL_STEPS = 100
_TRIAL_STEP_FACTOR = 2
"""A trial multiplies the candidate step size by this factor, because a trial is much shorter than the run."""
_HELD_OUT_SHARE = 0.2
_MAX_VOTERS = 25
_TRIAL_VECTORS = 8
"""The number of vectors that a step of Adam holds at once."""


def plan_neural_training(method: Any, draft: Draft, chooses_step_size: bool, trusts_majority: bool = True) -> Plan:
    """Return the plan of a method that takes steps of Adam, with a scale for each task if the targets need one.

    With ``chooses_step_size`` the ranks vote on it, unless ``--tune`` chooses it. The call is collective.
    """
    plan = draft.assemble(method)
    if _is_scale_per_task_needed(plan, draft.config):
        reason = add_reason("each task has its own scale", "targets differ far more between tasks than within them")
        scale_decisions = [Decision(name, "own", reason, Notice.NOTE) for name in ("standardise", "targets")]
        log = get_decision_log(plan).record(scale_decisions, revises=True)
        plan = replace(apply_decisions(plan, log))  # The copy does not reuse the cache of scaled rows.
    if not chooses_step_size or "step_size" in draft.config.tune:
        return plan
    step_size = choose_step_size(plan, trusts_majority)
    plan_with_step = draft.assemble(replace(method, step_size=step_size))
    reason = add_brief(f"the ranks chose step_size={step_size} by short trials.", "")
    log = get_decision_log(plan).decide(METHOD_PREFIX + "step_size", step_size, reason, Notice.LOG, revises=True)
    log = log.set_without_record(algorithm=plan_with_step.config.algorithm)
    return apply_decisions(plan, log, method=plan_with_step.method, algorithm=plan_with_step.algorithm)


def _is_scale_per_task_needed(plan: Plan, request: Config) -> bool:
    """Return whether the user has not set the scaling, and a neural network would learn little on the common scale."""
    is_scale_unset = request.standardise == request.targets == "auto" and not (request.features or request.start_from)
    return is_scale_unset and not isinstance(plan.task, GivenTasks) and get_datasets(plan).has_flattened_targets()


def choose_step_size(plan: Plan, trusts_majority: bool) -> float:
    """Return the step size that up to 25 random ranks choose by vote. With several processes the call is collective."""
    rank_count = plan.topology.size
    voters = make_rng(plan.config.seed, Purpose.INIT, rank_count).permutation(rank_count)[:_MAX_VOTERS].tolist()
    tasks = get_tasks(plan)
    tasks.get(get_datasets(plan).ranks[0])  # This gathers the common scale, so processes without voters must join.
    device_scores = _score_on_device(plan, [rank for rank in voters if rank in plan.held])

    def fill_ballot(rank: int) -> list[Vec]:
        ballot = np.zeros(len(STEP_SIZES))
        if rank in voters and (scores := device_scores()[rank] if device_scores else _score_candidates(plan, rank)):
            ballot[np.argmin(scores)] = 1
        return [ballot]

    ballots = tasks.allgather("step size", fill_ballot)
    return count_ballots((ballots[rank][0] for rank in voters), trusts_majority)


def count_ballots(ballots: Iterable[Vec], trusts_majority: bool) -> float:
    """Return the median of the step sizes voted for, or without ``trusts_majority`` the smallest one.

    No majority can raise the smallest vote. A ballot is a one-hot vector over ``STEP_SIZES``, or zeros to abstain.
    """
    votes = [STEP_SIZES[int(ballot.argmax())] for ballot in ballots if ballot.any()] or [ADAM_STEP_SIZE]
    return median_low(votes) if trusts_majority else min(votes)


def _score_on_device(plan: Plan, ranks: list[int]) -> Callable[[], dict[int, list[float]]] | None:
    """Return a function that runs the trials of some ranks side by side, once, or None if they need the host."""
    task = get_tasks(plan).get(ranks[0]) if ranks else None
    device = get_task_device(task)
    if not (task and is_device_wanted(device) and task.dim >= LONG and find_host_component(task) is None):
        return None

    @cache
    def score_ranks() -> dict[int, list[float]]:
        steps = [partial(_score_candidates, plan, rank, device) for rank in ranks]
        step_bytes = _TRIAL_VECTORS * task.dim * np.dtype(plan.config.dtype).itemsize
        return dict(zip(ranks, Lockstep().run(steps, step_bytes), strict=True))

    return score_ranks


def _score_candidates(plan: Plan, rank: int, device: str = "") -> list[float]:
    """Return a rank's held-out loss after a short trial of each of the ``STEP_SIZES``.

    The list is empty if the task is not a neural network, or cannot hold out a row.
    """
    task = get_tasks(plan).get(rank)
    if not isinstance(task, NetworkTask):
        return []
    config = plan.config
    initial_model = get_datasets(plan).first_model(rank, task.dim) if config.start_from else None
    initial_model = np.asarray(
        task.start(make_rng(config.seed, Purpose.START)) if initial_model is None else initial_model, config.dtype
    )
    if device:
        initial_model = to_device(initial_model, device)
    # A task caches each split of its rows, so the trial splits a copy of the task.
    training_task, held_out_task, loss_scale = split_for_trial(replace(task), _HELD_OUT_SHARE, initial_model)
    if not held_out_task.training_rows:
        return []
    moments = Moments(np.zeros_like(initial_model), np.zeros_like(initial_model), 0)
    scores = []
    for step_size in STEP_SIZES:
        batch_rng = make_rng(config.seed, Purpose.BATCH, rank) if get_tasks(plan).is_stochastic(task) else None
        with np.errstate(all="ignore"):  # A trial that diverges gets the worst score.
            model, _ = run_adam(
                training_task.grad, initial_model, batch_rng, _TRIAL_STEP_FACTOR * step_size, _TRIAL_STEPS, 0.0, moments
            )
            scores.append(float(bound_losses(held_out_task.row_losses(model[None]), loss_scale).mean()))
    return scores
