"""Step sizes: a constant, a decaying schedule, or a default from the Lipschitz constant of the task's gradient."""

from __future__ import annotations

import math
from collections.abc import Callable
from functools import cache
from typing import cast

from dmtl.core.errors import ConfigError
from dmtl.core.task import Smooth, Task

__all__ = ["Schedule", "check_schedule", "is_limit", "rate", "step_size"]

Schedule = float | str
"""``0.1``, or ``0.1/t``, ``0.1/sqrt(t)``, ``0.1*0.99^t``, where t is 1 in round 0.

Some methods also accept an upper limit, ``<=0.1``, and shorten any step that would raise the loss on its own rows.
"""


def rate(schedule: Schedule, round: int) -> float:
    """Return the value of a schedule in a round; a plain number is the same in all."""
    # A number is by far the most frequent case, in every round of every rank.
    return schedule if isinstance(schedule, float) else _parse(str(schedule))(round + 1)


def step_size(schedule: Schedule | None, round: int, task: Task, coupling: float = 0.0) -> float:
    """Return a schedule's value in a round. None stands for 1 / (L + coupling), with L the task's Lipschitz constant.

    ``coupling`` is what the method's own terms add to that constant. Planning refuses None for a task without L.
    """
    if schedule is None:
        return 1.0 / (cast(Smooth, task).smoothness + coupling)
    return rate(schedule, round)


def is_limit(schedule: Schedule) -> bool:
    """Return whether a schedule gives upper limits for the steps, and not the steps themselves."""
    return isinstance(schedule, str) and schedule.lstrip().startswith("<=")


def check_schedule(schedule: Schedule | None, where: str, limits: bool = False) -> None:
    """Raise ConfigError for an invalid or negative schedule.

    ``where`` names the component and its setting, and ``limits`` says whether the component accepts upper limits.
    """
    if schedule is None:
        return
    if is_limit(schedule) and not limits:
        raise ConfigError(f"{where} is {schedule!r}, and its steps have a fixed size. Leave out '<='.")
    try:
        value = rate(schedule, 0)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None
    if not (math.isfinite(value) and value >= 0):
        raise ConfigError(f"{where} is {schedule!r}. It must be a number of at least 0, or left out.")


@cache
def _parse(text: str) -> Callable[[int], float]:
    # Only four fixed forms are parsed, because a setting must never run code.
    plain = text.replace(" ", "").removeprefix("<=")
    try:
        if plain.endswith("/sqrt(t)"):
            start = float(plain.removesuffix("/sqrt(t)"))
            return lambda t: start / math.sqrt(t)
        if plain.endswith("/t"):
            start = float(plain.removesuffix("/t"))
            return lambda t: start / t
        if plain.endswith("^t"):
            start, base = (float(part) for part in plain.removesuffix("^t").split("*"))
            return lambda t: start * base**t
        start = float(plain)
    except ValueError:
        raise ConfigError(f"schedule {text!r} is not one of 0.1, 0.1/t, 0.1/sqrt(t), 0.1*0.99^t.") from None
    return lambda t: start
