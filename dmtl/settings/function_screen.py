"""The adapter that makes a screen of a function, or a callable object, from the rows (1 + k, d) to one vector (d,)."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from typing import Any, ClassVar

import msgspec
import numpy as np

from dmtl.core._screen_result import name_screen
from dmtl.core.errors import ConfigError, ResultsError
from dmtl.core.random import Purpose
from dmtl.core.types import Mat, Screen, Task, Vec, View
from dmtl.inputs.places import describe_user_frames


class FunctionScreen(Screen):
    """A screen that calls the user's function. It returns a plain vector, which ``call_screen`` checks."""

    _function: ClassVar[Any]

    def init(self, task: Task, view: View) -> Any:
        return copy_for_rank(self._function)

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Any:
        if len(rows) == 1:
            return rows[0]
        try:  # The function may sort its rows in place.
            return call_function(self, memory, rows, **collect_arguments(self, view, Purpose.SCREEN, weights))
        except Exception as error:  # The user's code may raise anything.
            raise ConfigError(
                f"{name_screen(self)} failed on rows of the shape {rows.shape}, {type(error).__name__}: {error}."
                + describe_user_frames(error)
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
            raise ResultsError("the checkpoint has a damaged state of a screen or attack. Start a new run.") from error
        return _RankCopy(function)


def collect_arguments(adapter: Any, view: View, purpose: Purpose, weights: Vec) -> dict[str, Any]:
    """Return a function's keyword arguments: its settings, and those of rng, weights and round that have no value."""
    arguments = {name: getattr(adapter, name) for name in adapter._keywords}
    for name, value in (("weights", weights.copy()), ("round", view.round)):
        if name in adapter._open_names and arguments[name] is None:
            arguments[name] = value
    return arguments | {"rng": view.rng(purpose)} if adapter._takes_rng and arguments.get("rng") is None else arguments


def call_function(adapter: Any, memory: Any, rows: Mat, /, **arguments: Any) -> Any:
    """Return the result of a user's function for a copy of the rows.

    A function with ``rng=None`` may expect a seed or another kind of generator. So it is on trial until it has drawn
    from a generator or failed with one. The call that fails is undone, and the function keeps its default from then on.
    """
    function = memory.function if memory else adapter._function
    if not (adapter._is_on_trial and isinstance(rng := arguments.get("rng"), np.random.Generator)):
        return function(rows.copy(), **arguments)
    if not adapter._takes_rng:  # An attack has failed earlier in this round.
        return function(rows.copy(), **arguments | {"rng": None})
    unchanged_function = function
    with suppress(Exception):  # An object may have acquired something that cannot be copied, such as an open file.
        unchanged_function = deepcopy(function)
    unused_state = rng.bit_generator.state
    try:
        result = function(rows.copy(), **arguments)
    except (AttributeError, TypeError, ValueError):
        with suppress(AttributeError, TypeError, ValueError):
            result = unchanged_function(rows.copy(), **arguments | {"rng": None})
            type(adapter)._takes_rng = False
            if memory:
                memory.function = unchanged_function
            return result
        raise
    type(adapter)._is_on_trial = rng.bit_generator.state == unused_state
    return result


def copy_for_rank(function: Callable[..., Any]) -> Any:
    """Return a rank's first state: its own copy of a callable object, or nothing for a plain function."""
    return () if inspect.isfunction(function) else _RankCopy(deepcopy(function))
