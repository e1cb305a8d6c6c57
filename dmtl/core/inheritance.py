"""What a user's subclass changes in the built-in component from which it inherits.

A subclass inherits every default. What is only true of the built-in update, such as a guarantee, is inherited only if
the subclass keeps that update.
"""

from __future__ import annotations

import inspect
from functools import cache

_BOOKKEEPING = frozenset(("_abc_impl", "example", "stackable"))
"""The members that say nothing about what a component computes."""
_REPORTS = frozenset(
    "metrics evaluate ending steps_taken exposure broken_sum capacity bound reach _declare_bound _force_limit".split()  # noqa: SIM905
)
"""The functions that only describe a component or its results."""


def is_builtin(cls: type) -> bool:
    """Return whether a class is part of dmtl."""
    return cls.__module__.startswith("dmtl.")


def list_overrides(cls: type) -> set[str]:
    """Return the members of dmtl's classes that a class or one of its other bases replaces.

    A setting with a new default is among them. A new member is not, because no inherited code can read it.
    """
    builtin_members = {name for base in cls.__mro__ if is_builtin(base) for name in _list_members(base)}
    own_members = {name for base in cls.__mro__ if not is_builtin(base) for name in _list_members(base)}
    return builtin_members & own_members


def list_new_defaults(cls: type) -> set[str]:
    """Return the settings of a built-in component to which a subclass gives a default of its own."""
    settings = {name for base in cls.__mro__ if is_builtin(base) for name in vars(base).get("__dataclass_fields__", ())}
    return settings & list_overrides(cls)


@cache
def find_update_owner(cls: type) -> type:
    """Return the class whose update a class runs: the nearest that replaces a function of dmtl's, or else dmtl's own.

    A function that only reports, such as ``metrics``, is no part of the update.
    """
    candidates = list_overrides(cls) - list_new_defaults(cls) - _REPORTS
    for base in cls.__mro__:
        members = (vars(base).get(name) for name in candidates)
        if not is_builtin(base) and any(callable(member) or hasattr(member, "__get__") for member in members):
            return base
    return next(filter(is_builtin, cls.__mro__), cls)


def keeps_update(cls: type) -> bool:
    """Return whether a class computes what a built-in one does, because it is one or replaces none of its functions."""
    return is_builtin(find_update_owner(cls))


def is_declared(cls: type, member: str) -> bool:
    """Return whether a ``member`` of a class speaks of the update that the class runs, and not of an earlier one."""
    if keeps_update(cls):
        return True
    position = cls.__mro__.index(find_update_owner(cls))
    return any(member in vars(base) for base in cls.__mro__[: position + 1])


def _list_members(cls: type) -> set[str]:
    """Return the functions, declarations and settings in the body of a class."""
    names = {*vars(cls), *inspect.get_annotations(cls)} - _BOOKKEEPING
    return {name for name in names if name == "__call__" or not name.startswith("__")}
