"""Checks of what a user's screen returns. Some methods ignore an invalid result, which would look like a defence."""

from __future__ import annotations

from typing import Any

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.mailbox import MAX_NORM
from dmtl.core.types import Mat, Mixed

__all__ = ["TRUST_REMEDY", "Unjudged", "call_screen", "check_finite", "is_built_in", "name_screen"]

TRUST_REMEDY = "Use 'diffusion' or 'laplacian', or write a dmtl.Screen that returns dmtl.Mixed(value, trust)."


class Unjudged(Mixed):
    """The result of a screen that gives only a vector. Its trust is NaN, which reports show as unknown."""

    __slots__ = ()


def is_built_in(screen: object) -> bool:
    """Return whether a screen or pre-screen is part of dmtl."""
    return type(screen).__module__.startswith("dmtl.")


def name_screen(screen: object) -> str:
    """Return the words by which an error names a user's screen."""
    return f"the screen {type(screen).__name__!r}"


def call_screen(screen: Any, rows: Mat, weights: Any, memory: Any, task: Any, view: Any) -> Mixed:
    """Return a screen's result, to which a plain vector is converted. Raise ConfigError if a user's is invalid."""
    result: Mixed = screen(rows, weights, memory, task, view)
    if is_built_in(screen):
        return result
    value: Any = getattr(result, "value", result)
    if isinstance(value, list) and all(map(np.isscalar, value)):
        value = np.array(value)
    if getattr(value, "shape", None) != rows.shape[1:]:
        got = f"the shape {tuple(value.shape)}" if hasattr(value, "shape") else f"the type {type(value).__name__}"
        raise ConfigError(
            f"{name_screen(screen)} returned {got} for rows of the shape {rows.shape}. "
            f"Return one array of the shape {rows.shape[1:]}."
        )
    if not hasattr(result, "value"):
        result = Unjudged(np.asarray(value).astype(rows.dtype), np.full(len(rows) - 1, np.nan), memory)
    elif (shape := getattr(result.trust, "shape", ())) and shape[-1] not in (1, len(rows) - 1):
        raise ConfigError(
            f"{name_screen(screen)} returned {shape[-1]} values of trust for {len(rows) - 1} neighbours. "
            "Return one for each row but the first."
        )
    check_finite(screen, rows, result.value)
    return result


def check_finite(screen: object, rows: Mat, output: Any) -> None:
    """Raise ConfigError if a user's screen made NaN or infinity, unless the rows are huge, as in a diverging run."""
    if (
        not (is_built_in(screen) or np.isfinite(output).all())
        and abs(rows).max() < MAX_NORM[rows.dtype.itemsize] ** 0.5
    ):
        raise ConfigError(
            f"{name_screen(screen)} returned NaN or infinity for {len(rows)} finite rows. "
            "Look for an empty mean or a division by zero, since rows may be equal."
        )
