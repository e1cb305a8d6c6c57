"""What a user's subclass changes in the built-in component from which it inherits.

A subclass inherits every default. What is only true of the built-in update, such as a guarantee, is inherited only if
the subclass keeps that update.
"""

from __future__ import annotations

import inspect

_BOOKKEEPING = frozenset(("_abc_impl", "example", "stackable"))
"""The members that say nothing about what a component computes."""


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


def _list_members(cls: type) -> set[str]:
    """Return the functions, declarations and settings in the body of a class."""
    names = {*vars(cls), *inspect.get_annotations(cls)} - _BOOKKEEPING
    return {name for name in names if name == "__call__" or not name.startswith("__")}
