"""Local training without communication: the planner of the method ``local``, and the baseline of linear tasks.

A large run scores the baseline on a random sample of 100 honest ranks, or more for least squares. The baseline does not
depend on the run's method, held-out rows or attackers, nor on ``--standardise`` unless the model has a feature map or
no intercept. Sites that limit what they disclose get it only on their agreed scale, and with no rows held out.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import numpy as np

from dmtl.algorithms.coupled.local import Local, has_no_settings
from dmtl.core._decision import list_changes
from dmtl.core._needs import Sharing
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.inheritance import keeps_update
from dmtl.core.node import Node, NodeState
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Task, Vec
from dmtl.planner.building.builder import Builder
from dmtl.planner.checked_run import Plan, get_datasets, get_tasks
from dmtl.planner.choices.solvers import count_stream_rows
from dmtl.planner.draft import Draft
from dmtl.settings.config import NEURAL_LOSSES
from dmtl.settings.specs import find_builtin, find_builtin_method
from dmtl.tasks.least_squares import LeastSquaresTask
from dmtl.tasks.linear import LinearTask

_SAMPLED_RANKS = 100
_MAX_GRAM_ENTRIES = 500_000
"""Least squares is batched, so the sample has extra ranks whose Gram matrices hold up to this many numbers in all."""
_MAX_STREAM_WORK = 1e8
"""The sampled streams have up to this sum of rows times squared columns, which delays round 0 by some seconds."""
_ROW_OVERHEAD = 3000
"""The fixed cost of a streamed row, in squared columns."""


def plan_local(local: Local, draft: Draft) -> Plan:
    """Return the plan of the method ``local``. By default it trains a neural network as 'median-pull' does.

    With ``best=true``, attackers report true statistics for the common scale in the formats in which false ones were
    the default.
    """
    loss = find_builtin("task", draft.facts.data.task)
    is_neural_network = loss in NEURAL_LOSSES
    if local.best and draft.config.stream:
        from dmtl.planner.methods.streams import check_stream_tasks  # Other runs need not load it.

        draft = check_stream_tasks("local:best=true", draft, "local:step_size=0.1/sqrt(t)")
    if local.best and (is_neural_network or loss == "hinge"):
        raise CompatibilityError("'local' has best=true, which is not for networks or hinge. Leave it out.")
    if is_neural_network and has_no_settings(local) and not draft.config.stream:
        from dmtl.algorithms.auto.median_pull.method import MedianPull  # Only neural networks need these.
        from dmtl.planner.methods.step_size import plan_neural_training

        method = replace(local, steps=MedianPull().steps, optimizer="adam")
        changes = list_changes(local, method, "'local' trains a neural network as 'median-pull' does.")
        return plan_neural_training(method, draft._replace(settings=draft.settings.record(changes)), True)
    return draft.assemble(local)


def sample_honest_ranks(plan: Plan, size: int = _SAMPLED_RANKS) -> list[int]:
    """Return the ranks on which the baseline is scored, however they are divided among processes."""
    # With assume_unique, NumPy does not load numpy.ma.
    honest_ranks = np.setdiff1d(np.arange(plan.topology.size), [*plan.byzantine], assume_unique=True)
    rng = make_rng(plan.config.seed, Purpose.INIT, plan.topology.size)
    return [*rng.permutation(honest_ranks)[:size].tolist()]


def score_baseline(
    plan: Plan,
    nodes: Sequence[Node],
    measure: Callable[[Task, Vec], Mapping[str, float]] | None = None,
    final_states: Sequence[NodeState] = (),
) -> dict[int, Mapping[str, float]]:
    """Return the test metrics of the baseline by rank, for nodes with linear tasks. It makes no collective call.

    These are the metrics of ``local:best=true``, whatever the method of the run; see ``Datasets.prepare_baseline``.
    In a large run, only a random sample of the honest ranks is scored, which does not depend on how they are divided
    among processes. The result is empty if the run has no baseline, or if its method shares nothing.
    A stream adds the online metrics of the planned rounds, and has a smaller sample if it is long or wide.
    ``measure`` returns further test metrics of a task's model.

    If the method itself learns the baseline, all honest ranks are scored from their ``final_states``, and none
    without these. Any other baseline is scored only without them, before the first round.
    """
    config = plan.config
    tasks = {node.view.rank: node.task for node in nodes if isinstance(node.task, LinearTask)}
    if not tasks or plan.method._sharing is Sharing.NOTHING or (config.stream and not config.planning.can_stream_best):
        return {}
    run_data = get_datasets(plan, final=True)
    data = run_data.prepare_baseline()
    if not (data and data.has_scale):
        return {}
    is_hedged = find_builtin_method(plan.method) == "hedged-stream" and keeps_update(type(plan.method))
    is_learnt_by_method = is_hedged and data is run_data and not data.guards_models
    if is_learnt_by_method != bool(final_states):
        return {}
    from dmtl.algorithms._alone import fit_alone_with_cache  # Other runs need not load it.

    first_task = next(iter(tasks.values()))
    sample_size = _SAMPLED_RANKS + isinstance(first_task, LeastSquaresTask) * _MAX_GRAM_ENTRIES // first_task.dim**2
    if final_states:
        sample_size = plan.topology.size
    elif config.stream:
        rows = min(config.rounds * config.stream, max(count_stream_rows(plan.rows, plan.own)))
        work = max(rows, 1) * (first_task.parts.train.x.shape[1] ** 2 + _ROW_OVERHEAD)
        sample_size = min(_SAMPLED_RANKS, int(_MAX_STREAM_WORK // work))
    sample = sample_honest_ranks(plan, sample_size)
    sampled_tasks = {
        rank: tasks[rank] for rank in sample if rank in tasks and (config.stream or len(tasks[rank].parts.test.y))
    }
    scores: dict[int, Mapping[str, float]] = {}
    with suppress(ConfigError, np.linalg.LinAlgError), np.errstate(all="ignore"):  # The run can do without a baseline.
        cached_fits = get_tasks(plan).cache.local_fits
        if data is not run_data:
            builder = Builder(is_tuned=False)
            builder.ranks = sorted(sampled_tasks)
            sampled_tasks = {rank: builder.task(data, plan.task, rank) for rank in builder.ranks}
            cached_fits = {}
        elif data.guards_models or (data.can_discount_groups and not data.uses_evidence):
            # Blended rows, or groups that pass for independent rows, would weaken the baseline and overstate the gain.
            sampled_tasks = {rank: plan.task.build(data.prepare_dataset(rank, is_alone=True)) for rank in sampled_tasks}
            cached_fits = {}
        if final_states:
            states = {state.view.rank: state.model for state in final_states}
            fits = [_read_baseline(states[rank]) for rank in sampled_tasks]
        elif config.stream:
            fits = [_follow_stream(task, config.stream, config.rounds) for task in sampled_tasks.values()]
        else:
            fits = [(fit.model, {}) for fit in fit_alone_with_cache([*sampled_tasks.values()], cached_fits)]
        for rank, (model, online_metrics) in zip(sampled_tasks, fits, strict=True):
            metrics = dict(sampled_tasks[rank].evaluate(model))
            metrics.update(measure(sampled_tasks[rank], model) if measure and len(tasks[rank].parts.test.y) else {})
            scores[rank] = {name: value for name, value in metrics.items() if name.startswith("test_")} | online_metrics
    return scores


def _read_baseline(state: Any) -> tuple[Vec, dict[str, float]]:
    """Return the model and the online metrics of learning alone from the wrapped state of 'hedged-stream'."""
    while hasattr(state, "inner"):
        state = state.inner
    return state.alone.ravel().astype(state.x.dtype), state.baseline.compute_metrics()


def _follow_stream(task: LinearTask, rows: int, rounds: int) -> tuple[Vec, dict[str, float]]:
    """Return the last model and the online metrics of 'local:best=true', which gets so many ``rows`` in a round."""
    from dmtl.algorithms.online._hedged_stream import AloneState
    from dmtl.algorithms.wrappers.streamed import Online

    state = AloneState.start(np.zeros(task.dim, task.parts.train.x.dtype), task.window(0, 1))
    online = Online.start()
    for round, first in enumerate(range(0, task.training_rows, rows)[:rounds]):
        window = task.window(first, first + rows)
        online = online.score(window, state.x, round)
        state = state.learn(window)
    return state.x, online.compute_metrics()
