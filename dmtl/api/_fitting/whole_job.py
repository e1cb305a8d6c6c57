"""Gives every process of ``dmtl.fit`` the cross-validated errors and the verdict of the whole job."""

from __future__ import annotations

from contextlib import suppress

import msgspec
from msgspec.structs import replace

from dmtl.api._fitting.runs import Fitted
from dmtl.experiment.plan import Plan
from dmtl.results._defence import Event, list_events
from dmtl.results._model.fit_record import FitRecord, TaskRecord
from dmtl.runtime.backend import Backend
from dmtl.runtime.observers import TrustLog

__all__ = ["gather_results", "shares_errors"]


def shares_errors(plan: Plan) -> bool:
    """Return whether all processes can read all rows. Otherwise the errors of a task stay at its site."""
    return bool(plan.own and (plan.own.has_whole_table or not plan.apart))


def gather_results(fitted: Fitted, trust: TrustLog, backend: Backend) -> tuple[FitRecord, dict[int, list[Event]]]:
    """Return the record of the fit and the events for its verdict, with those of the other processes."""
    plan = fitted.plan
    outcome = fitted.outcome
    events = list_events(plan, trust.rounds, outcome.influences, outcome.warnings) if plan.byzantine else {}
    if not backend.shares_results:
        return fitted.record, events
    tasks = dict(fitted.record.tasks)
    shared = [rank for rank in plan.held if plan.label(rank) in tasks and rank not in plan.byzantine]
    errors = {rank: replace(tasks[plan.label(rank)], calibration=()) for rank in shared if shares_errors(plan)}
    own_events = {rank: events[rank] for rank in plan.held if events}
    decoder = msgspec.msgpack.Decoder(tuple[dict[int, TaskRecord], dict[int, list[Event]]])
    process_of = dict(enumerate(plan.process.tolist()))
    for process, content in backend.share_results(msgspec.msgpack.encode((errors, own_events))).items():
        with suppress(msgspec.DecodeError):  # The summary counts the tasks that it has errors of.
            their_errors, their_events = decoder.decode(content)
            tasks |= {plan.label(rank): one for rank, one in their_errors.items() if process_of.get(rank) == process}
            events |= {rank: one for rank, one in their_events.items() if process_of.get(rank) == process}
    ordered = {label: tasks[label] for label in map(plan.label, process_of) if label in tasks}
    return replace(fitted.record, tasks=ordered), events
