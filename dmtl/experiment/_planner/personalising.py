"""Decide whether a run personalises its models."""

from __future__ import annotations

import msgspec

from dmtl.core._decision import Notice
from dmtl.core._needs import Payload
from dmtl.core.errors import CompatibilityError
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Method, Needs
from dmtl.experiment._defence.auto_screen import is_auto
from dmtl.experiment._defence.budget import bind_screened
from dmtl.experiment._defence.payload import find_payload
from dmtl.experiment._planner.decisions import Settings
from dmtl.experiment._planner.situation import Situation
from dmtl.experiment.config import Config
from dmtl.experiment.termination import certifies

__all__ = ["LOSSES", "MOST_FEATURES", "can_personalise", "decide_personalising", "list_method_obstacles"]

_NOTE = "--screen auto personalises each task's model at the end; --no-personalise turns that off."
LOSSES = ("least-squares", "logistic", "softmax", "poisson", "negative-binomial")
MOST_FEATURES = 4000
_MOST_FEATURES_UNASKED = 1000
"""The last step decomposes a matrix of all pairs of features, which beyond this can take longer than the rounds."""


def decide_personalising(settings: Settings, method: Method, situation: Situation) -> Settings:
    """Decide whether to personalise. Raises CompatibilityError if the user asks for it where it cannot be done."""
    config = settings.config
    rules = situation.rules
    if not rules.protects_all_methods:
        method = situation.requested_method
    if config.personalise:
        if obstacle := _find_obstacle(config, method, situation):
            raise CompatibilityError(f"--personalise {obstacle}. Leave it out.")
        caveat = _describe_small_move(config, method, situation)
        return settings.decide("personalise", True, caveat, Notice.NOTE) if caveat else settings
    # Off is stored as None, so that such a run has the digest that it had before there was this setting.
    if config.personalise is False or not is_auto(config):
        return settings.spell_out(personalise=None)
    is_only_defence = rules.protects_all_methods and bool(bind_screened(method, situation.info).exposure())
    if not (is_only_defence or rules.prefers_personalising(config, situation.tasks_differ)):
        return settings.decide("personalise", None, "the ranks share one task, so their models are not personalised.")
    proposal = settings
    if is_only_defence and certifies(config.stop):
        reason = "the last step, which is this method's only defence, replaces the models that it would certify."
        proposal = proposal.decide("stop", "", reason)
    if obstacle := _find_obstacle(proposal.config, method, situation):
        return settings.decide("personalise", None, f"personalising {obstacle}.")
    if caveat := _describe_small_move(config, method, situation):
        return proposal.decide("personalise", True, caveat, Notice.NOTE)
    return proposal.decide("personalise", True, _NOTE, Notice.LOG)


def _describe_small_move(config: Config, method: Method, situation: Situation) -> str:
    """Return a note if the last step will have no models of neighbours, unless it is the method's only defence."""
    bound = situation.bind(method)
    if bound.exposure() or find_payload(bound, situation.info.topology) is not Payload.OTHER:
        return ""
    return (
        f"the messages of {config.algorithm['name']!r} are not known to be models, so personalising may keep only a "
        "part of its gain; --no-personalise turns that off."
    )


def _find_obstacle(config: Config, method: Method, situation: Situation) -> str:
    """Return a clause that says why a run cannot personalise, or an empty string."""
    tasks = situation.tasks
    features = situation.features
    is_linear = (config.task or {}).get("name") in LOSSES
    if tasks:
        rows = (task._observations(keeps_sparse=True) if isinstance(task, Likelihood) else None for task in tasks)
        first_rows = next(rows)
        is_linear = bool(first_rows) and all(rows)
        features = first_rows.x.shape[1] if first_rows else 0
    most_features = MOST_FEATURES if config.personalise else _MOST_FEATURES_UNASKED
    obstacles = {
        f"needs one of the losses {', '.join(LOSSES)}, and these tasks have another": not is_linear,
        **list_method_obstacles(method, config.algorithm["name"]),
        "needs all rows at once, and --stream shows only the newest": config.stream,
        "needs whole models, and --private withholds layers": config.private,
        f"would replace the models that --stop {config.stop} certifies": certifies(config.stop),
        f"takes at most {most_features:,} features, and there are {features:,}": features > most_features,
    }
    return next((text for text, is_present in obstacles.items() if is_present), "")


def can_personalise(config: Config, method: Method, situation: Situation) -> bool:
    """Return whether a run could have ``--personalise``, at least without its stopping criterion."""
    return not _find_obstacle(msgspec.structs.replace(config, personalise=True, stop=""), method, situation)


def list_method_obstacles(method: Method, name: str) -> dict[str, bool]:
    """Return each reason why a method may rule out personalising, and whether this one does."""
    return {
        f"needs messages of neighbours, and {name!r} sends none": not method._sharing.has_messages,
        f"has nothing to add to {name!r}, which already weighs against learning alone": method._personalises,
        f"would publish models without the privacy noise of {name!r}": Needs.CLIPPING in method.needs,
    }
