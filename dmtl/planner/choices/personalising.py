"""Decide whether a run ends with the personalisation step, which adapts each rank's model to its own task."""

from __future__ import annotations

import msgspec

from dmtl.core._decision import Notice
from dmtl.core._needs import Payload
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Method, Needs
from dmtl.data.sparse import MAX_DENSE_ENTRIES, is_sparse
from dmtl.planner.checks.payload import find_payload
from dmtl.planner.common.decisions import DecisionLog
from dmtl.planner.common.termination import is_gap_criterion
from dmtl.planner.screening.auto_screen import is_personalising_preferred, is_screen_auto
from dmtl.planner.screening.budget import bind_screened
from dmtl.planner.stages.situation import RunFacts
from dmtl.settings.config import Config

_NOTE = "each task's model is personalised at the end; --no-personalise turns that off."
PERSONALISABLE_LOSSES = ("least-squares", "logistic", "softmax", "poisson", "negative-binomial")
MAX_FEATURES = 4200
"""This admits an embedding of 4,096 features and some further columns. With many rows, time grows with its cube."""


def decide_personalising(log: DecisionLog, method: Method, facts: RunFacts) -> DecisionLog:
    """Decide whether to personalise. Raises CompatibilityError if the user asks for it where it cannot be done."""
    config = log.config
    if config.personalise:
        if obstacle := _find_obstacle(config, method, facts):
            raise CompatibilityError(f"--personalise {obstacle}. Leave it out.")
        caveat = _describe_limited_gain(config, method, facts)
        return log.decide("personalise", True, caveat, Notice.NOTE) if caveat else log
    # False is stored as None, so that such a run keeps the hash that it had before this setting existed.
    if config.personalise is False or not is_screen_auto(config):
        return log.set_without_record(personalise=None)
    is_only_defence = bool(bind_screened(method, facts.info).exposure())
    if not (is_only_defence or is_personalising_preferred(config, method, facts.tasks_differ)):
        return log.decide("personalise", None, "the ranks share one task, so their models are not personalised.")
    tentative_log = log
    if is_only_defence and is_gap_criterion(config.stop):
        reason = "the last step, which is this method's only defence, replaces the models that it would certify."
        tentative_log = tentative_log.decide("stop", "", reason)
    if obstacle := _find_obstacle(tentative_log.config, method, facts):
        if _count_features(config, facts) > MAX_FEATURES:
            reason = f"personalising {obstacle}. Without it a task may do worse than alone; 'auto' takes wider tasks."
            return log.decide("personalise", None, reason, Notice.LOG)
        return log.decide("personalise", None, f"personalising {obstacle}.")
    if caveat := _describe_limited_gain(config, method, facts):
        return tentative_log.decide("personalise", True, caveat, Notice.NOTE)
    return tentative_log.decide("personalise", True, _NOTE, Notice.LOG)


def _describe_limited_gain(config: Config, method: Method, facts: RunFacts) -> str:
    """Return a note if personalisation will lack the neighbours' models and so may gain less, or an empty string.

    There is no note if personalisation is the method's only defence.
    """
    bound_method = facts.bind_method(method)
    if bound_method.exposure() or find_payload(bound_method, facts.info.topology) is not Payload.OTHER:
        return ""
    return (
        f"the messages of {config.algorithm['name']!r} are not known to be models, so personalising may keep only a "
        "part of its gain; --no-personalise turns that off."
    )


def _count_features(config: Config, facts: RunFacts) -> int:
    """Return the number of features of linear tasks, and -1 for other tasks."""
    if not (tasks := facts.tasks):
        return facts.features if (config.task or {}).get("name") in PERSONALISABLE_LOSSES else -1
    rows = (task._get_observations(keeps_sparse=True) if isinstance(task, Likelihood) else None for task in tasks)
    first_rows = next(rows)
    return first_rows.x.shape[1] if first_rows and all(rows) else -1


def _find_obstacle(config: Config, method: Method, facts: RunFacts) -> str:
    """Return a clause that says why a run cannot personalise, or an empty string."""
    feature_count = _count_features(config, facts)
    # With this step 'laplacian' runs as 'adaptive-gossip', which needs the rows as an array.
    fits_array = not is_sparse(facts.data.pool.x) or facts.data.longest * (feature_count + 1) <= MAX_DENSE_ENTRIES
    is_wide = config.personalise or fits_array
    max_features = MAX_FEATURES if is_wide else 1000
    obstacles = {
        f"needs one of the losses {', '.join(PERSONALISABLE_LOSSES)}, and these tasks have another": feature_count < 0,
        **list_method_obstacles(method, config.algorithm["name"]),
        "needs all rows at once, and --stream shows only the newest": config.stream,
        "needs whole models, and --private withholds layers": config.private,
        f"would replace the models that --stop {config.stop} certifies": is_gap_criterion(config.stop),
        f"takes at most {max_features:,} features, and there are {feature_count:,}": feature_count > max_features,
    }
    return next((text for text, is_present in obstacles.items() if is_present), "")


def can_personalise(config: Config, method: Method, facts: RunFacts) -> bool:
    """Return whether a run could have ``--personalise``, at least without its stopping criterion."""
    return not _find_obstacle(msgspec.structs.replace(config, personalise=True, stop=""), method, facts)


def list_method_obstacles(method: Method, name: str) -> dict[str, bool]:
    """Map each reason why a method can rule out personalisation to whether the reason applies to ``method``."""
    return {
        f"needs messages of neighbours, and {name!r} sends none": not method._sharing.has_messages,
        f"has nothing to add to {name!r}, which already weighs against learning alone": method._personalises,
        f"would publish models without the privacy noise of {name!r}": Needs.CLIPPING in method.needs,
    }
