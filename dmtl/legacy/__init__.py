"""The interface of earlier releases, as adapters to the present one.

Theory of operation
-------------------
A program that was written against a release keeps working, and each use of a former name warns and names its successor.
Adapters translate once, where the user's code enters: at an import, a name of ``dmtl``, a component given by its path,
a command. ``core/`` imports none of them, and a round of present components runs through none.

``paths`` and ``drivers``: import paths. ``_names``: contents of modules. ``members`` and ``nodes``: members of classes.
``components`` and ``tasks``: abilities that a class has by the names of its members. ``calls``: arguments of functions.
``keys``: JSON output. ``commands``: flags. ``_defence_rules``: the earlier choices of ``--screen auto``.
``_unrecorded_plans``: what the stored settings of earlier formats do not say about their plan.

``import dmtl`` loads this module, ``paths``, ``_names``, ``members`` and ``calls``, so they import heavy modules
inside functions.

A change of something that was released needs the following.

* If a module moves: one line in ``MOVED`` of ``dmtl/legacy/paths.py``.
* If a class or function gets another name in its module: one line in ``FORMER_NAMES`` of ``dmtl/legacy/_names.py``.
* If a member of a class gets another name: one line in ``RENAMED`` of ``dmtl/legacy/members.py``.
* If a setting or a keyword of a class gets another name: ``@former_keywords(old="new")`` above the class.
* If a key of JSON output gets another name: one line in ``dmtl/legacy/keys.py``.
* If a component gains a setting: put it last, with a default.
* If a change gives other models: a setting whose value for earlier formats, in ``dmtl/formats/``, is the former
  behaviour.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar

__all__ = ["FormerInterfaceWarning", "alias", "former_keywords", "renamed", "takes", "warn"]

T = TypeVar("T", bound=type)


class FormerInterfaceWarning(DeprecationWarning):
    """A program uses the interface of an earlier release."""


def warn(former: str, successor: str) -> None:
    """Warn of a former usage, at the nearest line outside dmtl and the import system."""
    frame = sys._getframe()
    while frame.f_back and str(frame.f_globals.get("__name__")).partition(".")[0] in _INSIDE:
        frame = frame.f_back
    namespace = frame.f_globals
    warnings.warn_explicit(
        f"{former} is deprecated. Use {successor}.",
        FormerInterfaceWarning,
        frame.f_code.co_filename,
        frame.f_lineno,
        str(namespace.get("__name__")),
        namespace.setdefault("__warningregistry__", {}),
    )


_INSIDE = ("dmtl", "importlib", "_frozen_importlib", "_frozen_importlib_external")


def alias(former: str, successor: str, get: Callable[[Any], Any]) -> property:
    """Return a former attribute, whose value ``get`` takes from the object."""

    def read(self: Any) -> Any:
        warn(former, successor)
        return get(self)

    return property(read, doc=f"Deprecated: use {successor}.")


def takes(function: Any, arguments: int) -> bool:
    """Return whether something can be called with that many arguments."""
    from inspect import signature

    try:
        signature(function).bind(*[None] * arguments)
    except TypeError:
        return False
    except ValueError:  # a function of C need not tell
        return True
    return True


def renamed(given: dict[str, Any], successors: dict[str, str], owner: str) -> dict[str, Any]:
    """Return keywords under their present names; one given under both names is left to be refused."""
    used = {key: new for key, new in successors.items() if key in given and new not in given}
    for key, new in used.items():
        warn(f"{key!r} of {owner}", repr(new))
    return {used.get(key, key): value for key, value in given.items()}


def former_keywords(**successors: str) -> Callable[[T], T]:
    """Let a class take keywords by their former names; for a component they are settings as well."""

    def extend(cls: Any) -> Any:
        present = cls.__init__

        @wraps(present)
        def initialise(self: Any, *arguments: Any, **keywords: Any) -> None:
            present(self, *arguments, **renamed(keywords, successors, cls.__name__))

        cls.__init__, cls._former_keywords = initialise, successors
        return cls

    return extend
