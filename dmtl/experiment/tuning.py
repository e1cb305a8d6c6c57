"""``--tune``: which settings are tried, and with which values."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass, replace
from typing import Any, NamedTuple

from dmtl.algorithms.common.solvers import Brisk
from dmtl.algorithms.wrappers.swept import Swept
from dmtl.algorithms.wrappers.tuned import Path
from dmtl.algorithms.wrappers.until import Until
from dmtl.algorithms.wrappers.voted import Voted
from dmtl.core.errors import ConfigError, DmtlError, unknown
from dmtl.core.piece import Piece
from dmtl.core.task import Task, TaskSettings
from dmtl.core.types import Method

__all__ = ["AUTO", "HELD_OUT", "Candidates", "candidates", "swept"]

AUTO = "auto"
HELD_OUT = 0.25
"""share of the training groups on which settings are chosen, where the user holds out none"""
FACTORS = (10.0, 3.0, 1.0, 0.3, 0.1, 0.03, 0.01)
"""strengths relative to the default; the strongest first, because weak ones then need few rounds"""
RIDGES = (100.0, 10.0, 1.0, 0.1)
"""l2 relative to the default"""
STRONGER = {"strength": (100.0, 30.0), "l2": (1e5, 1e4, 1e3)}
WEAKER = {"strength": (0.003, 0.001), "l2": (0.01, 0.001)}
"""how these two grids go on while the value at an end is the best"""
_RIDGE, _ALL = "l2", "strength"


class Candidates(NamedTuple):
    """The paths, and how a choice of places changes a method and its task."""

    paths: tuple[Path, ...]
    changes: tuple[tuple[Callable[[Method, TaskSettings], tuple[Method, TaskSettings]], ...], ...]
    """for each path and value"""

    def at(self, places: Sequence[int], method: Method, task: TaskSettings) -> tuple[Method, TaskSettings]:
        """Return method and task with the values at these places."""
        for path, place in zip(self.changes, places, strict=True):
            method, task = path[place](method, task)
        return method, task


def candidates(text: str, method: Method, task: TaskSettings, open_ends: bool = False) -> Candidates:
    """Return what ``--tune`` tries: ``auto``, ``l2``, or ``KEY=V1:V2``, several joined by commas.

    ``auto`` is the strength of the method's penalties, if it has any, and then the ridge of the task. With
    ``open_ends`` the grids of these two may go on; values that the user names never do.
    """
    if text == AUTO:
        names = [name for name, able in ((_ALL, bool(_strengths(method))), (_RIDGE, _has_ridge(task))) if able]
        if not names:
            raise ConfigError(
                "--tune: neither the method has a strength nor the task an l2 that is a number. Leave it out, or name "
                "a setting: KEY=V1:V2."
            )
    else:
        names = [part.strip() for part in text.split(",")]
    found = [_path(name, method, task, open_ends) for name in names]
    return Candidates(tuple(path for path, _ in found), tuple(changes for _, changes in found))


def swept(method: Voted, text: str, task: Task) -> Voted:
    """Return the method that sweeps the grids of ``--tune``, where its solver follows them; else ``method`` itself.

    Values that the user names may be far apart, or change the solver: each of them runs until it has settled.
    """
    solver = method.inner.inner if isinstance(method.inner, Until) else None
    follows = isinstance(solver, Brisk) and solver.trial(task, True) > 0
    if not follows or "=" in text or method.trial or method.shape[1] < 2 or not method.reach.diameter:
        return method
    return Swept(**{field.name: getattr(method, field.name) for field in fields(method)})


def _path(text: str, method: Method, task: TaskSettings, open_ends: bool) -> tuple[Path, tuple[Any, ...]]:
    """Return the path of one setting, and the changes that its values make."""
    key, given, values = text.partition("=")
    before, after = (ends.get(key, ()) if open_ends and not given else () for ends in (STRONGER, WEAKER))
    if not given and key == _ALL and _strengths(method):
        factors = (*before, *FACTORS, *after)
        changes = tuple(lambda m, t, by=factor: (_scaled(m, by), t) for factor in factors)
        labels = tuple(f"{factor:g} times the strength" for factor in factors)
        return Path(labels, factors.index(1.0), len(before), len(after), close=True), changes
    owner: Any = method if _has(method, key) else task
    if not _has(owner, key):
        raise unknown("setting for --tune", key, [field.name for piece in (method, task) for field in _fields(piece)])
    if given:
        tried = [_number(key, value) for value in values.split(":")]
    elif key == _RIDGE:
        usual = getattr(task, _RIDGE) if _has_ridge(task) else 0.0
        tried = [factor * (usual or 1e-3) for factor in (*before, *RIDGES, *after)]
    else:
        raise ConfigError(f"--tune {key}: which values? Write --tune {key}=0.01:0.1:1.")
    for value in tried:
        replace(owner, **{key: value})  # raises an error for a value that is not allowed
    if owner is method:
        changes = tuple(lambda m, t, v=value: (replace(m, **{key: v}), t) for value in tried)
    else:
        changes = tuple(lambda m, t, v=value: (m, replace(t, **{key: v})) for value in tried)
    middle = len(before) + (len(tried) - len(before) - len(after)) // 2
    return Path(tuple(f"{key}={value:g}" for value in tried), middle, len(before), len(after)), changes


def _has_ridge(task: TaskSettings) -> bool:
    """Return whether the task has a ridge that it does not choose by itself."""
    return not isinstance(getattr(task, _RIDGE, ""), str)


def _number(key: str, text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise ConfigError(f"--tune {key}: {text!r} is no number. Write --tune {key}=0.01:0.1:1.") from None


def _fields(piece: Any) -> Sequence[Any]:
    return fields(piece) if is_dataclass(piece) else ()


def _has(piece: Any, key: str) -> bool:
    return any(field.name == key for field in _fields(piece))


def _strengths(piece: Any) -> Mapping[str, Any]:
    """Return the strengths of a method or of its penalty."""
    names = getattr(piece, "strengths", ("strength",))
    return {name: getattr(piece, name) for name in names if getattr(piece, name, None) is not None}


def _scaled(piece: Any, factor: float) -> Any:
    """Return a method or penalty with all its strengths times a factor; a bound moves by its root, the other way."""
    changes, bounds = dict[str, Any](), getattr(piece, "norms", ())
    for name, value in _strengths(piece).items():
        by = factor**-0.5 if name in bounds else factor
        if isinstance(value, Piece):
            changes[name] = _scaled(value, factor)
        elif isinstance(value, str):
            changes[name] = f"{float(value.rstrip('% ')) * by:g}%"
        else:
            changes[name] = value * by
    try:
        return replace(piece, **changes)
    except DmtlError:
        return piece  # a value that the method does not allow
