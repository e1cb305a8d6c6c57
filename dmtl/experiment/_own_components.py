"""Tell the user where a component of their own gets less than its built-in rivals, because its code does not ask.

Both checks read the names that the compiled code uses, so they run none of it and speak before round 0. They stay
silent wherever the code hands the matter to something that they cannot follow.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterable, Iterator, Sequence
from inspect import getattr_static, isfunction, ismodule, unwrap
from types import CodeType
from typing import Any

from dmtl.core.task import Task
from dmtl.core.types import Attack, Method
from dmtl.experiment.config import Config
from dmtl.experiment.solvers import has_batches

__all__ = ["explain_knowledge", "warn_of_ignored_batches"]

_MAY_DRAW = frozenset({"batch", "rng", "default_rng", "step"})
"""Code with one of these names asks for a mini-batch, has a generator of its own, or steps by another method."""


def warn_of_ignored_batches(method: Method, config: Config, tasks: Sequence[Task]) -> list[str]:
    """Return a warning if the loss has a batch size, and the step of the user's method never asks for a batch."""
    step = getattr(type(method), "step", None)
    if not (has_batches(config, tasks) and _is_own(step)):
        return []
    if not _MAY_DRAW.isdisjoint(_collect_names(type(method))):
        return []
    return [
        f"the batch size has no effect on {type(method).__name__!r}, which never calls view.batch(), so its gradients "
        f"use all rows. Write task.grad(x, view.batch())."
    ]


def explain_knowledge(attacks: Iterable[Attack | None]) -> list[str]:
    """Return a sentence for each attack of the user's that reads its inbox, and has not said of which round."""
    return [
        f"the attack {kind.__name__!r} sees the messages of the previous round, whereas 'alie' and its like see those "
        f"of the current one. Set rushing = True in its class for these, or rushing = False to keep it so."
        for kind in dict.fromkeys(type(attack) for attack in attacks if attack)
        if _is_own(kind.__call__) and not _declares_rushing(kind) and _reads_inbox(kind.__call__.__code__)
    ]


def _is_own(function: Any) -> bool:
    return isfunction(function) and not (function.__module__ or "").startswith("dmtl.")


def _declares_rushing(kind: type[Attack]) -> bool:
    return getattr_static(kind, "rushing") is not getattr_static(Attack, "rushing")


def _is_library(function: Any) -> bool:
    """Return whether a function belongs to a package that knows nothing of a rank's view."""
    return (function.__module__ or "").partition(".")[0] in {*sys.stdlib_module_names, "numpy", "scipy", "torch"}


def _reads_inbox(call: CodeType) -> bool:
    """Return whether ``__call__(self, outbox, inbox, ...)`` uses its inbox."""
    if call.co_argcount < 3:
        return False
    inbox = call.co_varnames[2]
    loaded = [step.argval for step in dis.get_instructions(call) if step.opname.startswith("LOAD_FAST")]
    return inbox in call.co_cellvars or any(inbox in (one if isinstance(one, tuple) else (one,)) for one in loaded)


def _collect_names(owner: type) -> set[str]:
    """Return the names in the user's methods of a class, and in the functions that these call, directly or not."""
    pending = [member for base in owner.__mro__ for member in _list_functions(base) if _is_own(member)]
    visited = set(pending)
    names: set[str] = set()
    while pending:
        function = pending.pop()
        used = set(_list_names(function.__code__))
        names |= used
        referents = [function.__globals__.get(name) for name in used]
        referents += [vars(module).get(name) for module in referents if ismodule(module) for name in used]
        referents += [member for kind in referents if isinstance(kind, type) for member in _list_functions(kind)]
        callees = {one for one in referents if isfunction(one) and not _is_library(one)} - visited
        visited |= callees
        pending += callees
    return names


def _list_functions(owner: type) -> list[Any]:
    members = (unwrap(getattr(member, "__func__", member)) for member in vars(owner).values() if callable(member))
    return [member for member in members if isfunction(member)]


def _list_names(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_names(constant)
