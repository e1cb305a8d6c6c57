"""The runs of one fit: that on all rows, one on the complete rows if there are gaps, and one for each fold.

Theory of operation
-------------------
The table is read once, by the plan of the run on all rows. That run comes first and writes its files, so that nothing
which happens later can cost the model. Each fold is a run of its own on rows that this plan holds: for the mixed model
see ``summary_folds``; with any other method it has a plan of its own, from the agreed scale on. Under MPI all processes
make these runs together, and each scores its own tasks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from dmtl._inputs.advice import advise, store
from dmtl.algorithms._mixed.gossip import Gossip
from dmtl.api._fitting.complete_rows import has_biased_effects, plan_complete_rows, with_effects
from dmtl.api._fitting.held_out import (
    FoldRows,
    HeldOut,
    assign_folds,
    list_test_weights,
    predict_alone,
    predict_pooled,
    true_targets,
    with_scores,
)
from dmtl.api._fitting.request import Request
from dmtl.api._fitting.summary_folds import SummaryFolds
from dmtl.attacks.omniscient import parts
from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.arrays import Mat
from dmtl.core.attack import ProtocolAttack
from dmtl.core.errors import DmtlError, TransportError
from dmtl.core.node import Node, NodeState
from dmtl.data.collective import Collective
from dmtl.data.pool import Pool
from dmtl.data.sparse import is_sparse
from dmtl.experiment._checked_run import vary
from dmtl.experiment.plan import Plan, plan_for_runner
from dmtl.experiment.saved_models import Model
from dmtl.experiment.specs import Given
from dmtl.results._model.fit_record import FitRecord, TaskRecord, digest_model, write_fit_record
from dmtl.results._model.intervals import conformity_scores
from dmtl.results._model.model_file import model_of
from dmtl.runtime._stages import Stages
from dmtl.runtime.backend import AgreedError, Backend
from dmtl.runtime.links.failures import fault_tolerant
from dmtl.runtime.local.backend import Local
from dmtl.runtime.mpi.backend import MpiBackend
from dmtl.runtime.mpi.world import is_rank
from dmtl.runtime.observers import Outcome
from dmtl.runtime.runner import Runner
from dmtl.tasks.rows import weighted_sum

__all__ = ["Fitted", "Fitter"]

_FIRST_ROWS = 10
"""A column that numbers the rows counts without a gap for so many; later rows may lack a target."""
_LARGE_WEIGHT = 2.0
"""With this mean weight, intervals are 30 % narrower than those of the same rows with a mean of 1."""
_FILLED = "The effects rest on filled gaps, which can bias them."


class Fitted(NamedTuple):
    """What a fit has made in this process."""

    plan: Plan
    outcome: Outcome
    models: dict[str, Model]
    """Empty if the run was stopped."""
    record: FitRecord


class Fitter:
    """Plans and runs a request, alone or as one process of an MPI job."""

    def __init__(self, request: Request, stages: Stages, finalise: bool | None = None) -> None:
        """``stages`` shows the progress, and ``finalise`` is that of ``MpiBackend``.

        Raises ConfigError for a wrong argument.
        """
        self._request = request
        self._stages = stages
        self._finalise = finalise
        self._settings = request.read_settings()
        transport = self._settings.get("transport")
        self._on_mpi = is_rank(transport) or transport in ("sync", "async")
        self.backend: Backend = Local()
        """That of the latest run."""

    def fit(self, run: Callable[[Plan, Backend], Outcome]) -> Fitted:
        """Fit all rows by ``run``, which decides about files and messages, and then cross-validate.

        Under MPI, errors before round 0 are an AgreedError in all processes.
        """
        self._stages.begin(f"reading {self._settings['data']['path']}")
        plan = self._plan(self._plan_fit, is_first=True)
        self._stages.begin(f"fitting {plan.topology.size:,} tasks")
        outcome = run(plan, self.backend)
        if outcome.stopped:
            return Fitted(plan, outcome, {}, FitRecord())
        nodes = self.backend.nodes
        models, record = _describe_models(plan, nodes, outcome.states)

        def save(latest: FitRecord) -> FitRecord:
            if outcome.folder:
                write_fit_record(outcome.folder, plan.held[0], latest)
            return latest

        has_gaps = has_biased_effects(plan)
        if obstacle := self._obstacle(plan):
            if self._request.folds:
                record = _add_note(record, f"There is no cross-validated error: {obstacle}.")
            if has_gaps:
                record = _add_note(record, f"{_FILLED} There are none from complete rows, because {obstacle}.")
            return Fitted(plan, outcome, models, save(record))
        # Until the effects of the complete rows are stored, the folder says that it lacks them.
        save(_add_note(record, f"{_FILLED} There are none from complete rows.") if has_gaps else record)
        if any(answer for (answer,) in self.backend.gather([int(has_gaps)])):
            record = save(self._estimate_effects(plan, record, models))
        if self._request.folds:
            record = self._validate(plan, nodes, record)
        self.backend.together(partial(save, record))
        return Fitted(plan, outcome, models, record)

    def _plan_fit(self, collective: Collective | None) -> Plan:
        plan = self._request.plan(self._settings, collective)
        warnings = (*plan.warnings, *_warn_of_row_numbers(plan.pool), *_warn_of_names(plan.pool))
        if self._obstacle(plan) and has_biased_effects(plan):
            warnings += ("this job makes no run on the complete rows, so filled gaps can bias its effects.",)
        return vary(plan, warnings=warnings, notes=(*plan.notes, *_describe_large_weights(plan)))

    def _plan(self, make_plan: Callable[[Collective | None], Plan], is_first: bool = False) -> Plan:
        """Make a new backend, and return the plan for it."""
        self.backend = MpiBackend(self._finalise, self._settings) if self._on_mpi else Local()
        if is_first and self.backend.first:
            self._stages.show()
        if not isinstance(self.backend, MpiBackend):
            return make_plan(None)
        return self.backend.plan_together(
            lambda: self._request.configure(self._settings), lambda _, __, collective: make_plan(collective)
        )

    def _obstacle(self, plan: Plan) -> str:
        """Return why the processes cannot make further runs together; the same in all of them."""
        if not isinstance(self.backend, MpiBackend):
            return ""
        if fault_tolerant() or plan.config.on_failure == "continue" or plan.config.asynchronous:
            return "further runs need all ranks, and this job is one that goes on without some"
        attacks = [part for rank in plan.byzantine.values() if rank.attack for part in parts(rank.attack)]
        if any(isinstance(attack, ProtocolAttack) for attack in attacks) or not self.backend.can_finalise:
            return "a rank has broken the protocol, so the job cannot make further runs"
        return ""

    def _estimate_effects(self, plan: Plan, record: FitRecord, models: Mapping[str, Model]) -> FitRecord:
        """Return the record with the effects of the complete rows, or with a note why it has none."""
        self._stages.begin("estimating the effects from complete rows")
        try:
            complete_plan = self._plan(partial(plan_complete_rows, plan))
            states = self._run_quietly(complete_plan)
        except DmtlError as error:
            if self._on_mpi and not isinstance(error, AgreedError):
                raise
            return _add_note(record, f"{_FILLED} The run on complete rows has failed. {error}")
        described = (
            model_of(complete_plan, node, state) for node, state in zip(self.backend.nodes, states, strict=True)
        )
        complete = {model.facts.label: model for model in described if model}
        note = f"{_FILLED} Too few rows are complete; leave out the columns with the most gaps."
        return with_effects(record, models, complete) or _add_note(record, note)

    def _validate(self, plan: Plan, nodes: Sequence[Node], record: FitRecord) -> FitRecord:
        """Return the record with the cross-validated errors of this process's tasks, or with a note why it has none."""
        count = int(self._request.folds)
        folds = assign_folds(plan, count)
        held_out = defaultdict[int, list[HeldOut]](list)
        used = {fold for own in self.backend.gather(np.unique(folds[folds >= 0]).tolist()) for fold in own}
        run_fold = partial(self._run_planned_fold, plan, folds)
        if isinstance(plan.algorithm, Gossip):
            run_fold = partial(self._run_summary_fold, SummaryFolds(plan, nodes, folds, count))
        try:
            for fold in sorted(used & set(range(count))):
                self._stages.begin(f"cross-validation: fold {fold + 1} of {count}", fold, count)
                for rank, rows in run_fold(fold).items():
                    held_out[rank].append(rows)
        except DmtlError as error:
            if self._on_mpi and not isinstance(error, AgreedError):  # the others may be anywhere in that run
                raise
            note = f"There is no cross-validated error, because a fold has failed. {error}".strip()
            return _add_note(record, note)
        tasks = dict(record.tasks)
        for rank, own in held_out.items():
            tasks[plan.label(rank)] = with_scores(tasks[plan.label(rank)], own, _has_counts(plan))
        if not held_out:
            record = _add_note(
                record, "There is no cross-validated error: no task here has enough rows to hold some out."
            )
        return replace(record, folds=count, tasks=tasks)

    def _run_summary_fold(self, folds: SummaryFolds, fold: int) -> dict[int, HeldOut]:
        """Return the predictions for the rows of a fold, of each rank of this process that has some."""
        return folds.predict(self._run_quietly(self._plan(partial(folds.plan, fold))))

    def _run_planned_fold(self, whole: Plan, folds: NDArray[np.int64], fold: int) -> dict[int, HeldOut]:
        """Return the same for a method without summaries."""
        config = replace(
            self._request.configure(self._settings),
            data=Given(dict(whole.config.data), FoldRows(whole, folds, fold)),
            topology=whole.config.topology,
            tasks="",
            test=1 / self._request.folds,  # only says that there are test rows: the pool fixes which
            ranks=whole.topology.size,
            byzantine=whole.config.byzantine,
            checkpoint_every=0,
            trace=False,
            timeline=False,
        )
        plan = self._plan(lambda collective: plan_for_runner(config, 0, collective))
        states = self._run_quietly(plan)
        predictions = {
            node.view.rank: _predict(node, state) for node, state in zip(self.backend.nodes, states, strict=True)
        }
        datasets = {rank: plan.dataset(rank) for rank in predictions}
        pooled: Mapping[int, Mat] = {}
        if not plan.apart:
            pooled = predict_pooled(
                plan, {rank: datasets.get(rank) or plan.dataset(rank) for rank in range(config.ranks)}
            )
        held_out = dict[int, HeldOut]()
        for rank, data in datasets.items():
            if len(data.test_y):
                weights = list_test_weights(data)
                alone = predict_alone(plan, data)
                held_out[rank] = HeldOut(true_targets(data), weights, predictions[rank], alone, pooled.get(rank))
        return held_out

    def _run_quietly(self, plan: Plan) -> Sequence[NodeState]:
        outcome = Runner(plan, self.backend, progress=False).run(judge=False)
        if outcome.stopped:
            raise TransportError("a further run of the fit has lost a rank. The fitted models are complete.")
        return outcome.states


def _describe_models(
    plan: Plan, nodes: Sequence[Node], states: Sequence[NodeState]
) -> tuple[dict[str, Model], FitRecord]:
    """Return the models of this process by their tasks, and a record with their calibration and the plan's notes."""
    models = {}
    tasks = {}
    for node, state in zip(nodes, states, strict=True):
        if model := model_of(plan, node, state):
            models[model.facts.label] = model
            tasks[model.facts.label] = TaskRecord(digest_model(model), calibration=_calibrate(plan, node, state))
    notes = (store(note if note.endswith(".") else note + ".") for note in (*plan.pool.notes, *plan.notes))
    return models, FitRecord(notes=tuple(notes), tasks=tasks)


def _add_note(record: FitRecord, note: str) -> FitRecord:
    return replace(record, notes=(*record.notes, note))


def _describe_large_weights(plan: Plan) -> list[str]:
    """Return a note if weights may be those of a survey, and the loss has no residual variance that absorbs them."""
    pool = plan.pool
    if pool.weights is None or not pool.schema or pool.schema.has_totals or not (pool.classes or _has_counts(plan)):
        return []
    if pool.weights.sum() < _LARGE_WEIGHT * max(int(np.count_nonzero(pool.weights)), 1):
        return []
    return [
        f"the weights in {pool.schema.row_weights!r} are large, and each is read as that number of rows. If they are "
        "sampling weights, the intervals are too narrow: divide the weights by their mean"
    ]


def _warn_of_row_numbers(pool: Pool) -> list[str]:
    """Return a warning for each feature that counts the rows of several tasks, as R and pandas write one."""
    if is_sparse(pool.x) or len(np.unique(pool.task)) < 2:
        return []
    columns = np.flatnonzero((np.diff(pool.x[:_FIRST_ROWS], axis=0) == 1).all(axis=0) & np.isin(pool.x[0], (0, 1)))
    names = [pool.features[column] for column in columns if (np.diff(pool.x[:, column]) > 0).all()]
    return [
        f"the feature {name!r} only numbers the rows. Leave it out with " + advise("data.drop", (name,)) + "."
        for name in names
    ]


def _warn_of_names(pool: Pool) -> list[str]:
    """Return a warning for each column of text in which most rows of several tasks have a category of their own."""
    if not pool.schema or len(np.unique(pool.task)) < 2 or pool.min_count > 1:
        return []
    return [
        f"the column {name!r} has {len(levels):,} different texts in {len(pool.y):,} rows, and each is a category. "
        "If they are names, leave it out with " + advise("data.drop", (name,)) + "."
        for name, levels in pool.schema.categories.items()
        if len(levels) > max(len(pool.y) / 2, _FIRST_ROWS)
    ]


def _has_counts(plan: Plan) -> bool:
    return (plan.config.task or {}).get("name") in COUNT_LOSSES


def _predict(node: Node, state: NodeState) -> Mat:
    """Return what a rank's model predicts for its test rows."""
    models, shares = node.algorithm.predictors(state.model)
    task: Any = node.task
    return weighted_sum(shares, [task.predictions(model) for model in models])


def _calibrate(plan: Plan, node: Node, state: NodeState) -> tuple[float, ...]:
    """Return the conformity scores of a rank's test rows, ascending; none for classes."""
    if not plan.config.test or plan.pool.classes:
        return ()
    targets = true_targets(plan.dataset(node.view.rank))
    return tuple(np.sort(conformity_scores(targets, _predict(node, state), _has_counts(plan))).tolist())
