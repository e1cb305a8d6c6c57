"""Warn if a user's method ignores mini-batches, or a user's attack sees older messages than built-in attacks do.

Both checks inspect the names in the compiled bytecode, so they run none of the user's code and can report before round
0. They report nothing if the code delegates to something that they cannot follow.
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
from dmtl.planner.choices.solvers import has_batches
from dmtl.settings.config import Config

_SAMPLING_NAMES = frozenset({"batch", "rng", "default_rng", "step"})
"""Code with one of these names requests a mini-batch, has its own random generator, or calls another method's step."""


def warn_of_ignored_batches(method: Method, config: Config, tasks: Sequence[Task]) -> list[str]:
    """Return a warning if the loss has a batch size, and the step of the user's method never asks for a batch."""
    step = getattr(type(method), "step", None)
    if not (has_batches(config, tasks) and _is_user_function(step)):
        return []
    if not _SAMPLING_NAMES.isdisjoint(_collect_names(type(method))):
        return []
    return [
        f"the batch size has no effect on {type(method).__name__!r}, which never calls view.batch(), so its gradients "
        f"use all rows. Write task.grad(x, view.batch())."
    ]


def explain_stale_inboxes(attacks: Iterable[Attack | None]) -> list[str]:
    """Return a note for each user-defined attack that reads its inbox without declaring ``rushing``.

    A rushing attack sees the messages of the current round. Any other sees those of the previous round, which its
    author may not expect.
    """
    return [
        f"the attack {attack_class.__name__!r} sees the messages of the previous round, whereas 'alie' and its like "
        f"see those of the current one. Set rushing = True in its class for these, or rushing = False to keep it so."
        for attack_class in dict.fromkeys(type(attack) for attack in attacks if attack)
        if _is_user_function(attack_class.__call__)
        and not _has_declared_rushing(attack_class)
        and _is_inbox_used(attack_class.__call__.__code__)
    ]


def _is_user_function(function: Any) -> bool:
    return isfunction(function) and not (function.__module__ or "").startswith("dmtl.")


def _has_declared_rushing(attack_class: type[Attack]) -> bool:
    """Return whether an attack class overrides the attribute ``rushing`` of ``Attack``."""
    return getattr_static(attack_class, "rushing") is not getattr_static(Attack, "rushing")


def _is_library_function(function: Any) -> bool:
    """Return whether a function belongs to Python, NumPy, SciPy or PyTorch, which never call ``view.batch``."""
    return (function.__module__ or "").partition(".")[0] in {*sys.stdlib_module_names, "numpy", "scipy", "torch"}


def _is_inbox_used(code: CodeType) -> bool:
    """Return whether ``__call__(self, outbox, inbox, ...)`` uses its inbox."""
    if code.co_argcount < 3:
        return False
    inbox_name = code.co_varnames[2]
    loaded_names = [
        instruction.argval for instruction in dis.get_instructions(code) if instruction.opname.startswith("LOAD_FAST")
    ]
    return inbox_name in code.co_cellvars or any(
        inbox_name in (operand if isinstance(operand, tuple) else (operand,)) for operand in loaded_names
    )


def _collect_names(owner: type) -> set[str]:
    """Return the names in the user's methods of a class, and in the functions that these call, directly or not."""
    pending_functions = [
        member for base in owner.__mro__ for member in _list_functions(base) if _is_user_function(member)
    ]
    visited_functions = set(pending_functions)
    names: set[str] = set()
    while pending_functions:
        function = pending_functions.pop()
        used_names = set(_list_names(function.__code__))
        names |= used_names
        referents = [function.__globals__.get(name) for name in used_names]
        referents += [vars(module).get(name) for module in referents if ismodule(module) for name in used_names]
        referents += [
            member
            for referent_class in referents
            if isinstance(referent_class, type)
            for member in _list_functions(referent_class)
        ]
        callees = {
            referent for referent in referents if isfunction(referent) and not _is_library_function(referent)
        } - visited_functions
        visited_functions |= callees
        pending_functions += callees
    return names


def _list_functions(owner: type) -> list[Any]:
    """Return the functions that a class itself defines, with their decorators unwrapped."""
    members = (unwrap(getattr(member, "__func__", member)) for member in vars(owner).values() if callable(member))
    return [member for member in members if isfunction(member)]


def _list_names(code: CodeType) -> Iterator[str]:
    """Yield the global names and attribute names that a code object and its nested functions use."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _list_names(constant)
