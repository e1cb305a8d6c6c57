"""The rows without gaps, from which the effects are estimated.

A filled value suits a prediction. For an effect it is a measurement error: where a confounder is filled in, its effect
passes to the treatment. So a table with gaps gets a further run, on its complete rows. Its effects are unbiased if
whether a row has a gap does not depend on its target, given its features.

The difference of a site's two summaries is the summary of the rows that the second leaves out. A site therefore leaves
out either none, or as many as it requires of any summary.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from typing import Any

import numpy as np
from msgspec.structs import asdict, replace

from dmtl._mixed.own_task import make_own_tasks
from dmtl.algorithms._mixed.gossip import Gossip
from dmtl.api._fitting.summary_folds import hold_out
from dmtl.core.arrays import Mask
from dmtl.core.random import Purpose, stream
from dmtl.data._disclosure import Gate
from dmtl.data.collective import Collective
from dmtl.data.sparse import entries, is_sparse, with_entries
from dmtl.experiment._checked_run import datasets_of
from dmtl.experiment._mixed_setup import plan_fold
from dmtl.experiment.plan import Plan
from dmtl.experiment.saved_models import Model
from dmtl.results._model.fit_record import FitRecord
from dmtl.results._model.new_tasks import best_informed
from dmtl.results._model.summarise import summarise
from dmtl.results._model.summary import FitSummary

__all__ = ["choose_left_out", "has_biased_effects", "plan_complete_rows", "with_effects"]

_RUN = 100
"""The number of this run among the further ones of a fit; those of the folds are below it."""


def has_biased_effects(plan: Plan) -> bool:
    """Return whether a run has population effects, and this process has filled gaps for it."""
    has_effects = isinstance(plan.algorithm, Gossip) and not plan.config.features
    return has_effects and bool(np.isnan(entries(plan.pool.x)).any())


def plan_complete_rows(plan: Plan, collective: Collective | None) -> Plan:
    """Return the plan of a finished run for its complete rows; a rank with too few of them sends nothing."""
    assert isinstance(plan.algorithm, Gossip)
    session = plan.algorithm.session
    needed = Gate(plan.pool.min_count).count_needed(session.design.features)
    tasks: dict[int, Any] = {}
    withholding = set()
    for rank in session.own_tasks:
        x = datasets_of(plan).unscaled(rank).x
        has_gap = np.ravel((with_entries(x, 1.0 * np.isnan(x.data)) if is_sparse(x) else np.isnan(x)).sum(axis=1)) > 0
        if not has_gap.any():
            continue
        data = plan.dataset(rank)
        counts = data.weights.train > 0 if data.weights else np.ones(len(data.y), np.bool_)
        rng = stream(plan.config.seed, Purpose.PARTITION, zlib.crc32(plan.label(rank).encode()), round=2)
        # A poison may have changed the number of rows.
        left_out = choose_left_out(np.resize(has_gap, len(counts)), counts, needed, rng)
        if (counts & ~left_out).any():
            tasks[rank] = plan.task.build(hold_out(data, left_out))
        else:
            withholding.add(rank)
    own_tasks = {**session.own_tasks}
    if tasks:
        own_tasks.update(zip(tasks, make_own_tasks([*tasks.values()], session.design), strict=True))
    return plan_fold(plan, _RUN, own_tasks, collective, reports=True, withholding=withholding)


def choose_left_out(has_gap: Mask, counts: Mask, needed: int, rng: np.random.Generator) -> Mask:
    """Return the rows with gaps, and so many others that each part has either ``needed`` rows or none.

    A row of weight 0 is in no summary, and ``counts`` says which are.
    """
    left_out = has_gap.copy()
    complete = np.flatnonzero(counts & ~has_gap)
    incomplete = int(np.count_nonzero(counts & has_gap))
    further = max(needed - incomplete, 0) if incomplete else 0
    left_out[rng.permutation(complete)[:further] if len(complete) - further >= needed else complete] = True
    return left_out


def with_effects(record: FitRecord, models: Mapping[str, Model], complete: Mapping[str, Model]) -> FitRecord | None:
    """Return the record of the ``models`` with the effects of the ``complete`` rows; None if these determine none."""
    informed = best_informed(models)
    if informed is None:  # The summary of this process has no population effects.
        return record
    summary = summarise(complete, FitRecord())
    if all(effect.estimate is None for effect in summary.effects):
        return None
    rows = [task.rows for task in summary.tasks if task.rows]
    note = (
        f"The effects rest on {sum(rows):,} complete rows of {len(rows):,} tasks, because filled gaps would bias them. "
        "They assume that gaps do not depend on the target. The models that predict have learnt from all rows."
    )
    population = replace(FitSummary(**asdict(summary)), tasks=(), complete_rows=sum(rows), notes=(note, *summary.notes))
    tasks = {**record.tasks}
    tasks |= {task.name: replace(tasks[task.name], complete=task) for task in summary.tasks if task.name in tasks}
    label = informed[0].facts.label
    return replace(record, tasks=tasks | {label: replace(tasks[label], population=population)})
