"""The adapter that makes a screen of a function, or a callable object, from the rows (1 + k, d) to one vector (d,)."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from copy import deepcopy
from dataclasses import MISSING, dataclass, field, make_dataclass
from functools import partial
from typing import Any, ClassVar

import msgspec
import numpy as np

from dmtl.core._screen_result import name_screen
from dmtl.core.errors import ConfigError, ResultsError
from dmtl.core.types import Mat, Screen, Task, Vec, View

__all__ = ["FunctionScreen", "describe_function", "make_screen_class"]

_PLAIN_TYPES = {kind.__name__: kind for kind in (bool, int, float, str)}
_RESERVED_NAMES = frozenset(("name", *dir(Screen)))


class FunctionScreen(Screen):
    """A screen that calls the user's function. It returns a plain vector, which ``call_screen`` checks."""

    _function: ClassVar[Any]
    _keywords: ClassVar[tuple[str, ...]]

    def init(self, task: Task, view: View) -> Any:
        return () if inspect.isfunction(self._function) else _RankCopy(deepcopy(self._function))

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Any:
        if len(rows) == 1:
            return rows[0]
        function = memory.function if memory else self._function
        try:  # The function may sort its rows in place.
            return function(rows.copy(), **{name: getattr(self, name) for name in self._keywords})
        except Exception as error:  # The user's code may raise anything.
            raise ConfigError(
                f"{name_screen(self)} failed on rows of the shape {rows.shape}, {type(error).__name__}: {error}."
            ) from error


@dataclass
class _RankCopy:
    """One rank's copy of a callable object. A checkpoint holds those of its attributes that are numbers or arrays."""

    function: Any

    def __array__(self, dtype: Any = None, copy: Any = None) -> Any:
        attributes = {
            name: (value.dtype.str, value.tolist()) if isinstance(value, np.ndarray | np.generic) else ("", value)
            for name, value in getattr(self.function, "__dict__", {}).items()
            if isinstance(value, int | float | np.ndarray | np.generic) and np.asarray(value).dtype.kind in "biuf"
        }
        return np.frombuffer(msgspec.msgpack.encode(attributes), np.uint8)

    def from_checkpoint(self, array: Any) -> _RankCopy:
        """Return a copy with the stored attributes."""
        function = deepcopy(self.function)
        try:
            for name, (dtype, value) in msgspec.msgpack.decode(array.tobytes(), type=dict[str, Any]).items():
                vars(function)[name] = np.array(value, dtype)[()] if dtype else value
        except (msgspec.DecodeError, OverflowError, TypeError, ValueError) as error:
            raise ResultsError("the checkpoint has a damaged state of the screen. Start a new run.") from error
        return _RankCopy(function)


def describe_function(function: Callable[..., Any]) -> tuple[str, dict[str, Any]]:
    """Return the import path of a function or of an object's class, and the plain values that are bound to it."""
    is_partial = isinstance(function, partial)
    origin: Any = function.func if isinstance(function, partial) else function
    origin = origin if hasattr(origin, "__name__") else type(origin)
    return f"{origin.__module__}:{origin.__name__}", {
        name: value
        for name, value in getattr(function, "keywords" if is_partial else "__dict__", {}).items()
        if type(value) in _PLAIN_TYPES.values() and name not in _RESERVED_NAMES and not name.startswith("_")
    }


def make_screen_class(function: Callable[..., Any], path: str, bound_values: Mapping[str, Any]) -> type[Screen]:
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
    if reserved_names := _RESERVED_NAMES.intersection(settings):
        raise ConfigError(
            f"the screen {path!r} has the argument {min(reserved_names)!r}, which is reserved. Rename it."
        )
    namespace = {"_function": staticmethod(function), "_keywords": tuple(settings), "__doc__": function.__doc__}
    settings = {name: (Any, value) for name, value in bound_values.items()} | settings
    fields = [(name, hint, field(default=default)) for name, (hint, default) in settings.items()]
    module, _, name = path.rpartition(":")
    screen_class = make_dataclass(name, fields, bases=(FunctionScreen,), namespace=namespace, frozen=True, kw_only=True)
    screen_class.__module__ = module
    return screen_class


def _infer_type(parameter: inspect.Parameter) -> Any:
    """Return the type of a setting by its annotation or its default, or None if the parameter is no setting."""
    default_type = int if parameter.default is None or parameter.default is parameter.empty else type(parameter.default)
    is_keyword = parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY)
    if not is_keyword or default_type not in _PLAIN_TYPES.values():
        return None
    annotation = str(getattr(parameter.annotation, "__name__", parameter.annotation)).removesuffix(" | None")
    is_any_number = default_type is int and parameter.name not in ("b", "f")
    return _PLAIN_TYPES.get(annotation, int | float if is_any_number else default_type)
