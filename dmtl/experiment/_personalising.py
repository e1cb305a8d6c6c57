"""Decide whether a run personalises its models."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Method, Needs, Task
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.registry import BUILTIN
from dmtl.experiment.specs import NESTED_KINDS, make, settings
from dmtl.experiment.termination import certifies
from dmtl.formats.table import FIRST_FORMAT_WITH_PERSONALISING

__all__ = ["PERSONALISING_NOTE", "can_advise", "choose_personalising"]

PERSONALISING_NOTE = "--screen auto personalises each task's model at the end; --no-personalise turns that off."
_LOSSES = ("least-squares", "logistic", "softmax", "poisson", "negative-binomial")
_MOST_FEATURES = 4000
_MOST_FEATURES_UNASKED = 1000
"""The last step decomposes a matrix of all pairs of features, which beyond this can take longer than the rounds."""


def choose_personalising(
    config: Config, method: Method, tasks: Sequence[Task], features: int, is_advisable: bool
) -> bool:
    """Return whether to personalise. Raises CompatibilityError if the user asks for it where it cannot be done.

    ``tasks`` are those that the user has passed in, if any, and otherwise the rows have so many ``features``. It
    ``is_advisable`` if dmtl chooses the screen and prefers the last step for these tasks.
    """
    is_chosen = config.personalise is None and is_advisable and true_format(config) >= FIRST_FORMAT_WITH_PERSONALISING
    if not (config.personalise or is_chosen):
        return False
    is_linear = (config.task or {}).get("name") in _LOSSES
    if tasks:
        rows = [task._observations(keeps_sparse=True) if isinstance(task, Likelihood) else None for task in tasks]
        is_linear = all(rows)
        features = rows[0].x.shape[1] if rows[0] else 0
    most_features = _MOST_FEATURES if config.personalise else _MOST_FEATURES_UNASKED
    obstacles = {
        f"needs one of the losses {', '.join(_LOSSES)}, and these tasks have another": not is_linear,
        **_list_obstacles(method, config.algorithm["name"]),
        "needs all rows at once, and --stream shows only the newest": config.stream,
        "needs whole models, and --private withholds layers": config.private,
        f"would replace the models that --stop {config.stop} certifies": certifies(config.stop),
        f"takes at most {most_features:,} features, and there are {features:,}": features > most_features,
    }
    obstacle = next((text for text, is_present in obstacles.items() if is_present), "")
    if obstacle and config.personalise:
        raise CompatibilityError(f"--personalise {obstacle}. Leave it out.")
    return not obstacle


def can_advise(stored: Mapping[str, Any]) -> bool:
    """Return whether a run with these stored settings has not personalised, and could. No user's code is loaded."""
    has_obstacle = any(map(stored.get, ("personalise", "stream", "private"))) or certifies(stored.get("stop", ""))
    if has_obstacle or (stored.get("task") or {}).get("name") not in _LOSSES:
        return False
    algorithm = stored.get("algorithm", {})
    name = algorithm.get("name", "")
    if name not in BUILTIN["algorithm"]:
        return not algorithm.get("screened")  # It may be a subclass of a screened penalty.
    types = settings("algorithm", name)
    try:  # A penalty may be the user's own.
        method = make("algorithm", {key: one for key, one in algorithm.items() if types.get(key) not in NESTED_KINDS})
    except ConfigError:
        return False
    return not any(_list_obstacles(method, name).values())


def _list_obstacles(method: Method, name: str) -> dict[str, bool]:
    """Return each reason why a method may rule out personalising, and whether this one does."""
    return {
        f"needs messages of neighbours, and {name!r} sends none": not method._sharing.has_messages,
        f"has nothing to add to {name!r}, which already weighs against learning alone": method._personalises,
        f"would publish models without the privacy noise of {name!r}": Needs.CLIPPING in method.needs,
    }
