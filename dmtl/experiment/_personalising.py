"""Decide whether a run personalises its models."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Method, Needs, Task
from dmtl.experiment.config import Config, true_format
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
    ``is_advisable`` if dmtl chooses the screen and the ranks have different tasks.
    """
    is_chosen = config.personalise is None and is_advisable and true_format(config) >= FIRST_FORMAT_WITH_PERSONALISING
    if not (config.personalise or is_chosen):
        return False
    is_linear = (config.task or {}).get("name") in _LOSSES
    if tasks:
        rows = [task._observations(keeps_sparse=True) if isinstance(task, Likelihood) else None for task in tasks]
        is_linear = all(rows)
        features = rows[0].x.shape[1] if rows[0] else 0
    name = repr(config.algorithm["name"])
    most_features = _MOST_FEATURES if config.personalise else _MOST_FEATURES_UNASKED
    obstacles = {
        f"needs one of the losses {', '.join(_LOSSES)}, and these tasks have another": not is_linear,
        f"needs messages of neighbours, and {name} sends none": not method._sharing.has_messages,
        f"has nothing to add to {name}, which already weighs against learning alone": method._personalises,
        f"would publish models without the privacy noise of {name}": Needs.CLIPPING in method.needs,
        "needs all rows at once, and --stream shows only the newest": config.stream,
        "needs whole models, and --private withholds layers": config.private,
        f"would replace the models that --stop {config.stop} certifies": certifies(config.stop),
        f"takes at most {most_features:,} features, and there are {features:,}": features > most_features,
    }
    obstacle = next((text for text, is_present in obstacles.items() if is_present), "")
    if obstacle and config.personalise:
        raise CompatibilityError(f"--personalise {obstacle}. Leave it out.")
    return not obstacle


def can_advise(settings: Mapping[str, Any]) -> bool:
    """Return whether a run with these stored settings has not personalised, and could. No user's code is loaded."""
    algorithm = settings.get("algorithm", {})
    name = algorithm.get("name", "")
    is_screened_penalty = algorithm.get("screened") and name not in ("dadmm", "mocha", "pdmm")
    is_excluded = name in ("local", "mixed-model", "empirical-bayes") or name.startswith(("central", "private"))
    has_obstacle = any(map(settings.get, ("personalise", "stream", "private"))) or certifies(settings.get("stop", ""))
    is_linear = (settings.get("task") or {}).get("name") in _LOSSES
    return is_linear and not (is_screened_penalty or is_excluded or has_obstacle)
