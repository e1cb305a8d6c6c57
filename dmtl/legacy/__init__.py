"""The interface of earlier releases, as adapters to the present one.

Theory of operation
-------------------
A program that was written against a release keeps working, and each use of a former name warns and names its successor.
Adapters translate once, where the user's code enters: at an import, a name of ``dmtl``, a component given by its path,
a command. ``core/`` imports none of them, and a round with only present components does not pass through any adapter.

``paths`` and ``drivers`` adapt import paths, and ``_names`` the contents of modules. ``members`` and ``nodes`` adapt
the members of classes. ``components`` and ``tasks`` adapt classes whose abilities follow from the names of their
members. ``calls`` adapts the arguments of functions, ``keys`` the JSON output, and ``commands`` the flags.
``_defence_rules`` holds the earlier choices of ``--screen auto``. ``_unrecorded_plans`` estimates the planning
decisions that earlier formats did not store.

``import dmtl`` loads this module, ``paths``, ``_names``, ``members`` and ``calls``, so these import heavy modules only
inside functions.

Each change to a released interface needs the following step.

* If a module moves, add a line to ``MOVED`` of ``dmtl/legacy/paths.py``.
* If a class or function gets another name in its module, add a line to ``FORMER_NAMES`` of ``dmtl/legacy/_names.py``.
* If a member of a class gets another name, add a line to ``RENAMED`` of ``dmtl/legacy/members.py``.
* If a setting or a keyword of a class gets another name, put ``@accept_former_keywords(old="new")`` above the class.
* If a key of JSON output gets another name, add a line to ``dmtl/legacy/keys.py``.
* If a component gains a setting, put it last, with a default. If subclasses have settings after it, name it in their
  ``_inserted_settings``.
* If a correction leads to other models, add a row to ``CORRECTIONS`` of ``dmtl/results/earlier/corrections.py``.
* If any other change does, add a setting for the former behaviour, which ``dmtl/formats/`` selects for earlier formats.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar

__all__ = [
    "FormerInterfaceWarning",
    "accept_former_keywords",
    "can_call_with",
    "make_deprecated_property",
    "rename_keywords",
    "warn_deprecated",
]

T = TypeVar("T", bound=type)


class FormerInterfaceWarning(DeprecationWarning):
    """A program uses the interface of an earlier release."""


def warn_deprecated(former_usage: str, successor: str) -> None:
    """Warn that ``former_usage`` is deprecated, and attribute the warning to the nearest line of the user's code."""
    frame = sys._getframe()
    while frame.f_back and str(frame.f_globals.get("__name__")).partition(".")[0] in _INTERNAL_PACKAGES:
        frame = frame.f_back
    namespace = frame.f_globals
    warnings.warn_explicit(
        f"{former_usage} is deprecated. Use {successor}.",
        FormerInterfaceWarning,
        frame.f_code.co_filename,
        frame.f_lineno,
        str(namespace.get("__name__")),
        namespace.setdefault("__warningregistry__", {}),
    )


_INTERNAL_PACKAGES = ("dmtl", "importlib", "_frozen_importlib", "_frozen_importlib_external")


def make_deprecated_property(former_name: str, successor: str, getter: Callable[[Any], Any]) -> property:
    """Return a property for a former attribute, which warns and then returns ``getter(self)``."""

    def read(self: Any) -> Any:
        warn_deprecated(former_name, successor)
        return getter(self)

    return property(read, doc=f"Deprecated: use {successor}.")


def can_call_with(function: Any, argument_count: int) -> bool:
    """Return whether ``function`` can be called with this number of positional arguments."""
    from inspect import signature

    try:
        signature(function).bind(*[None] * argument_count)
    except TypeError:
        return False
    except ValueError:  # A function that is written in C may have no signature.
        return True
    return True


def rename_keywords(keywords: dict[str, Any], successors: dict[str, str], owner: str) -> dict[str, Any]:
    """Return the keywords under their present names, and warn of each former name.

    A keyword that is given under both names is left unchanged, so that the callee refuses it.
    """
    renames = {key: new_key for key, new_key in successors.items() if key in keywords and new_key not in keywords}
    for key, new_key in renames.items():
        warn_deprecated(f"{key!r} of {owner}", repr(new_key))
    return {renames.get(key, key): value for key, value in keywords.items()}


def accept_former_keywords(**successors: str) -> Callable[[T], T]:
    """Return a decorator that lets a class accept keywords by their former names.

    For a component, the former names also work as settings in a spec.
    """

    def decorate(cls: Any) -> Any:
        original_init = cls.__init__

        @wraps(original_init)
        def initialise(self: Any, *arguments: Any, **keywords: Any) -> None:
            original_init(self, *arguments, **rename_keywords(keywords, successors, cls.__name__))

        cls.__init__, cls._former_keywords = initialise, successors
        return cls

    return decorate
