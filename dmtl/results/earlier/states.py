"""Stored states in today's terms. A state is a mapping from dotted paths to arrays, as in its npz file."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from fnmatch import fnmatchcase
from itertools import product
from typing import Any

import numpy as np

from dmtl.core.node import Node
from dmtl.core.types import Vec
from dmtl.experiment.plan import Plan
from dmtl.formats.numbers import checked
from dmtl.formats.table import ARRAYS, FORMAT
from dmtl.results.earlier.corrections import frees_intercepts, starts_anew

__all__ = ["fits", "upgrade_state"]

Arrays = Mapping[str, Any]

_FIRST_SHORTENED = 5
"""the first format in which a final state may leave its inference to the model's file"""
_DEEPEST = 5
"""parts of a path after its first, so that a damaged one has few readings"""
_MOVED = {"heard": "received", "past": "channel.past", "said": "channel.sent", "copies": "channel.copies"}
"""first part of a path in format 1 -> today's"""
_RENAMED = {
    "alone": ("local",),
    "anew": ("restart",),
    "cached": ("gradients",),
    "heard": ("received", "scored", "judged", "rounds"),
    "missed": ("predicted",),
    "news": ("due",),
    "own": ("diagonal",),
    "price": ("loss",),
    "said": ("sent", "local", "message", "messages", "solution"),
    "steep": ("constant",),
    "steepness": ("smoothness",),
    "there": ("received",),
    "turn": ("overshoot",),
    "turns": ("changes",),
    "u": ("v",),
    "who": ("senders",),
    "words": ("received", "latest", "messages"),
    "x": ("rows",),
    "z": ("rows",),
}
"""any further part -> its names today, by the component; a component that still has the former name keeps it"""
_OF_THE_PENALTY = ("*.curve", *(f"model.{name}" for name in ("mean.*", "most.*", "sampled", "held", "bound", "over")))
"""what is no longer true when intercepts become free: a step size, and the certificate of --stop gap"""


def upgrade_state(stored: Arrays, start: Callable[[Vec | None], Arrays], plan: Plan | None, node: Node) -> Arrays:
    """Return a state of any format as today's; raise ResultsError for a newer one.

    ``start`` returns the node's state before round 0, at a given model or at its own. What cannot be converted stays as
    it is, for the caller to refuse.
    """
    unnumbered = 2 if "origin.run" in stored else 1
    number = checked(stored["format"].tolist(), "it") if "format" in stored else unnumbered
    if node.attack and number > 1 and not any(path.startswith("attack.") for path in stored):
        stored = {**stored, "attack.rows": np.zeros((0, 0))}  # 'forge' had no memory up to release 0.5.0.
    added = [pattern for later in range(number + 1, FORMAT + 1) for pattern in ARRAYS.get(later, ())]
    if number >= _FIRST_SHORTENED and "model.passes" in stored and "model.inference.ranks" not in stored:
        added += ["model.inference.*", "model.complete.*"]
    if not added:
        return stored
    first = start(None)
    if number > 1:
        return {**_select(first, added), **stored}
    state = _select(first, added) | {_rename_path(path, first): array for path, array in stored.items()}
    if not (plan and plan.config.format == 1 and starts_anew(plan, node)):
        return state
    if all(path in state and fits(state[path], like) for path, like in first.items()):
        return state | _select(first, _OF_THE_PENALTY if frees_intercepts(plan, node) else ())
    if "model.x" in state and fits(state["model.x"], first["model.x"]):
        return {**start(state["model.x"]), "round": state.get("round")}
    return state


def fits(array: Any, like: Any) -> bool:
    """Return whether an array has the type and shape of another, in which an axis of length 0 takes any length."""
    lengths = zip(array.shape, like.shape, strict=False)
    return bool(
        array.dtype == like.dtype and array.ndim == like.ndim and all(want in (0, got) for got, want in lengths)
    )


def _select(state: Arrays, patterns: Collection[str]) -> dict[str, Any]:
    return {path: array for path, array in state.items() if any(fnmatchcase(path, one) for one in patterns)}


def _rename_path(path: str, paths: Collection[str]) -> str:
    """Return the one of today's ``paths`` that a path of format 1 stands for; else the path itself."""
    head, *rest = path.split(".", _DEEPEST)
    names: Iterable[tuple[str, ...]] = product(
        [_MOVED.get(head, head)], *((one, *_RENAMED.get(one, ())) for one in rest)
    )
    return next((name for name in map(".".join, names) if name in paths), path)
