"""Give a user's subclass of a built-in loss the defaults of that loss.

Many rules and all reports know a loss by its stored name, because they must not import the user's code. A subclass that
changes only defaults is the built-in loss, and so runs under that name. One that builds other tasks keeps its own.
"""

from __future__ import annotations

from dataclasses import fields

from dmtl.core._decision import Notice
from dmtl.core.inheritance import list_new_defaults, list_overrides
from dmtl.planner.common.decisions import DecisionLog
from dmtl.settings.config import NEURAL_LOSSES
from dmtl.settings.registry import find_component
from dmtl.settings.specs import describe_as_spec, find_builtin, make_from_spec


def decide_inherited_loss(log: DecisionLog) -> DecisionLog:
    """Return the log with the built-in loss in place of an equal subclass, and with the precision of that loss."""
    loss = make_from_spec("task", log.config.task or {})
    if not (name := find_builtin("task", loss)):
        return log
    if name in NEURAL_LOSSES and log.request.planning.has_open_dtype:
        log = log.decide("dtype", "float32", f"the loss inherits from {name!r}, which trains in single precision.")
    is_stored = "task" in log.request.planning.stated_defaults  # An earlier release has begun the run.
    if is_stored or list_overrides(type(loss)) - list_new_defaults(type(loss)):
        return log
    base = find_component("task", name)
    spec = describe_as_spec("task", base(**{field.name: getattr(loss, field.name) for field in fields(base)}))
    reason = f"the loss {type(loss).__name__} replaces no function of {name!r}, and runs as that."
    return log.decide("task.name", name, reason, Notice.LOG).set_without_record(task=spec)
