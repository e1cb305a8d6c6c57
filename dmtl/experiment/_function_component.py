"""Make the class of a screen or an attack from a function, whose further arguments become the settings."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from dataclasses import MISSING, field, make_dataclass
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.experiment._function_attack import FunctionAttack
from dmtl.experiment._function_screen import FunctionScreen

__all__ = ["describe_function", "make_function_class"]

_PLAIN_TYPES = {kind.__name__: kind for kind in (bool, int, float, str)}
_ADAPTERS = {"screen": FunctionScreen, "attack": FunctionAttack}
_RESERVED_NAMES = {kind: frozenset(("name", *dir(adapter))) for kind, adapter in _ADAPTERS.items()}


def describe_function(kind: str, function: Callable[..., Any]) -> tuple[str, dict[str, Any]]:
    """Return the import path of a function or of an object's class, and the plain values that are bound to it."""
    is_partial = isinstance(function, partial)
    origin: Any = function.func if isinstance(function, partial) else function
    origin = origin if hasattr(origin, "__name__") else type(origin)
    return f"{origin.__module__}:{origin.__name__}", {
        name: value
        for name, value in getattr(function, "keywords" if is_partial else "__dict__", {}).items()
        if type(value) in _PLAIN_TYPES.values() and name not in _RESERVED_NAMES[kind] and not name.startswith("_")
    }


def make_function_class(kind: str, function: Callable[..., Any], path: str, bound_values: Mapping[str, Any]) -> type:
    """Return a dataclass whose settings are a function's further arguments. ``bound_values`` only describe it."""
    try:
        parameters = [*inspect.signature(function).parameters.values()][1:]
    except ValueError:  # A function that is written in C may have no signature.
        parameters = []
    settings = {
        parameter.name: (hint, MISSING if parameter.default is parameter.empty else parameter.default)
        for parameter in parameters
        if parameter.name not in getattr(function, "keywords", ()) and (hint := _infer_type(parameter))
    }
    takes_victim = kind == "attack" and any(parameter.name == "victim" for parameter in parameters)
    if takes_victim:
        settings.pop("victim", None)
    rng = next((parameter.default for parameter in parameters if parameter.name == "rng"), False)
    is_open = rng is None or rng is inspect.Parameter.empty or isinstance(rng, np.random.Generator)
    takes_rng = is_open and "rng" not in getattr(function, "keywords", ())
    if "rng" in settings and settings["rng"][1] is MISSING:
        settings["rng"] = (settings["rng"][0], None)
    if "torch" in getattr(getattr(function, "__code__", None), "co_names", ()) and find_spec("torch"):
        import_module("torch")  # If the function imported it, its first call would not be seeded.
    if reserved_names := _RESERVED_NAMES[kind].intersection(settings):
        raise ConfigError(
            f"the {kind} {path!r} has the argument {min(reserved_names)!r}, which is reserved. Rename it."
        )
    namespace: dict[str, Any] = {"_function": staticmethod(function), "_keywords": tuple(settings)}
    namespace |= {"takes_victim": takes_victim, "_takes_rng": takes_rng, "__doc__": function.__doc__}
    namespace["_is_on_trial"] = takes_rng and rng is None
    settings = {name: (Any, value) for name, value in bound_values.items()} | settings
    fields = [(name, hint, field(default=default)) for name, (hint, default) in settings.items()]
    module, _, name = path.rpartition(":")
    component = make_dataclass(name, fields, bases=(_ADAPTERS[kind],), namespace=namespace, frozen=True, kw_only=True)
    component.__module__ = module
    return component


def _infer_type(parameter: inspect.Parameter) -> Any:
    """Return the type of a setting by its annotation or its default, or None if the parameter is no setting."""
    default_type = int if parameter.default is None or parameter.default is parameter.empty else type(parameter.default)
    is_keyword = parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
    if not is_keyword or default_type not in _PLAIN_TYPES.values():
        return None
    annotation = str(getattr(parameter.annotation, "__name__", parameter.annotation)).removesuffix(" | None")
    is_any_number = default_type is int and parameter.name not in ("b", "f")
    return _PLAIN_TYPES.get(annotation, int | float if is_any_number else default_type)
