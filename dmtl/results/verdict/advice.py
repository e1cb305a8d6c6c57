"""Advice for a run whose error is, or is likely to be, higher than that of each task learning alone."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dmtl.algorithms.wrappers.until import SETTLED
from dmtl.core._needs import Sharing
from dmtl.core._observations import LINEAR_LOSSES
from dmtl.core.types import Method
from dmtl.planner.common.privacy_budget import has_epsilon
from dmtl.planner.common.termination import SCORES, STEADY, has_active_attack, is_gap_criterion
from dmtl.results.scores.baseline import is_learning_alone
from dmtl.results.storage.files import convert_or_default
from dmtl.settings.config import NEURAL_LOSSES, Planning
from dmtl.settings.families import DEFENDED_RELATIVES, FAMILIES, is_capped, is_screened_variant
from dmtl.settings.registry import BUILTIN, find_component

ATTACK_AS_CAUSE = "The attack is the cause, unless a run without Byzantine ranks does the same."
SHORTER_STEPS = "Lower the step size, the momentum or the strength."
OBSTACLES_TO_TUNING = ("tune", "stream", "compressor", "time_varying", "splits", "join", "link")
_BEST_METHODS = ("mixed-model", "empirical-bayes", "hedged-stream", "median-pull")
"""The methods that any advice would lead back to."""
_ONE_MODEL_METHODS = next(family.members for family in FAMILIES["algorithm"] if family.name == "one model")


def advise_if_worse_than_alone(
    config: Mapping[str, Any], is_attacked: bool, is_screened: bool, is_directed: bool = False
) -> str:
    """Return the likely reason why a run is worse than learning alone, and the options that may help.

    ``config`` holds the stored settings of the run. The result is empty if no remedy is known.
    """
    if config.get("algorithm", {}).get("name") in _BEST_METHODS:
        return ""
    if has_epsilon(config.get("algorithm", {})):
        remedy = "--screen auto" if is_attacked and not is_screened else "another step_size, clip or strength"
        return f"Learning alone needs no privacy noise. Try {remedy}; each run on these rows costs its epsilon again."
    is_undefended = is_attacked and not is_screened
    advice = advise_on_strength(config, is_undefended) or _advise_on_method(config, is_attacked, is_screened)
    if not is_attacked and (setting := _name_tunable_setting(config)):
        advice = f"{advice} To keep this method, let --tune choose its {setting}."
    if not is_attacked and _can_learn_relations(config):
        advice = f"{advice} {config['algorithm']['name']}:relations=learned with --tune learns which tasks are related."
    if (is_attacked and advice) or is_directed or not _can_use_empirical_bayes(config):
        return advice
    if "--algorithm auto" not in advice:
        advice = f"{advice} For the best models, try --algorithm auto.".lstrip()
    return advice if is_attacked else f"{advice} If no summary may leave a site, try --algorithm empirical-bayes."


def advise_if_unconverged(config: Mapping[str, Any], is_directed: bool) -> str:
    """Return what may help, besides more rounds, a run without attack that loses to learning alone and has not settled.

    More rounds rarely let one network suit all tasks, and a learnt strength converges in far fewer rounds.
    """
    return advise_on_neural_network(config) or ("" if is_directed else advise_on_strength(config))


def advise_on_growth(config: Mapping[str, Any], outnumbered: str = "") -> str:
    """Return the advice for losses that grow under attack or behind a user's screen, and otherwise an empty string.

    ``outnumbered`` is the sentence on the ranks that have more attackers than their screen withstands.
    """
    screens = [spec.get("name") for spec in config.get("screen") or [{"name": "average"}]]
    if any(name not in BUILTIN["screen"] and name not in BUILTIN["pre-screen"] for name in screens) and not outnumbered:
        suspect = "Your screen, or an attack that passes it," if has_active_attack(config) else "Your screen"
        return f"{suspect} may be the cause. Compare a run with --screen median."
    if not has_active_attack(config):
        return ""
    name = config.get("algorithm", {}).get("name")
    method = find_component("algorithm", name) if name in BUILTIN["algorithm"] else Method
    has_defence = method.self_contained or is_screened_variant(config.get("algorithm", {}))
    is_auto_futile = has_defence or _read_planning(config).auto_defence or screens == [method._preferred_screen]
    remedy = "Give the ranks more honest neighbours."
    if not is_auto_futile:
        remedy = _advise_on_method(config, is_attacked=True, is_screened=False)
        if screens != ["average"]:
            remedy = f"{remedy.removesuffix('.')}, or give the ranks more honest neighbours."
    return " ".join(filter(None, (ATTACK_AS_CAUSE, outnumbered, remedy)))


def advise_on_strength(config: Mapping[str, Any], lacks_screen: bool = False) -> str:
    """Return the advice to try ``adaptive-gossip`` after ``laplacian``, or an empty string if that does not apply."""
    algorithm = config.get("algorithm", {})
    if algorithm.get("name") != "laplacian" or not _can_learn_strength(config):
        return ""
    options = " --screen auto" * lacks_screen + " without --tune" * bool(config.get("tune"))
    return f"Try --algorithm adaptive-gossip{options}, which learns how much to take from the neighbours."


def advise_on_neural_network(config: Mapping[str, Any]) -> str:
    """Return the advice to try ``auto`` after a bad result of a neural network, or an empty string for other runs.

    The result is also empty if the run used that method already, learnt alone or read a stream.

    ``auto`` learns a model for each task, so it is not advised where all ranks are scored on a common test set.
    """
    is_neural_network = (config.get("task") or {}).get("name") in NEURAL_LOSSES
    is_already_tried = config.get("algorithm", {}).get("name") == "median-pull" or is_learning_alone(config)
    if not is_neural_network or is_already_tried or config.get("test_set") == "common" or config.get("stream"):
        return ""
    return "For a neural network, try --algorithm auto, which keeps a model for each task and limits each pull."


def _trains_one_model(algorithm: Mapping[str, Any]) -> bool:
    return algorithm.get("name") in _ONE_MODEL_METHODS and not is_capped(algorithm)


def _name_tunable_setting(config: Mapping[str, Any]) -> str:
    """Return what ``--tune`` would choose first, or an empty string if it was used, cannot run or would hardly help."""
    algorithm = config.get("algorithm", {})
    name = algorithm.get("name")
    if name not in BUILTIN["algorithm"] or name in _ONE_MODEL_METHODS or any(map(config.get, OBSTACLES_TO_TUNING)):
        return ""
    criterion = config.get("stop", "").partition("=")[0]
    if criterion not in ("", SETTLED, STEADY, SCORES) or "async" in config.get("transport", ""):
        return ""
    method = find_component("algorithm", name)
    is_self_tuned = method.self_contained or method._learns_strength
    if is_self_tuned or getattr(method, "_sharing", None) is Sharing.ROWS or is_screened_variant(algorithm):
        return ""
    if any(key in algorithm for key in getattr(method, "strengths", ("strength",))):
        return "strength"
    task = config.get("task") or {}
    return "ridge" if task.get("name") in LINEAR_LOSSES and isinstance(task.get("l2"), float) else ""


def _can_learn_relations(config: Mapping[str, Any]) -> bool:
    """Return whether the method takes the graph for the tasks' relations, and could learn them under ``--tune``."""
    algorithm = config.get("algorithm", {})
    if algorithm.get("name") not in ("dmtrl", "mocha") or algorithm.get("relations") != "graph" or algorithm.get("cap"):
        return False
    is_smooth = algorithm["name"] == "mocha" or (config.get("task") or {}).get("name") != "hinge"
    return is_smooth and bool(_name_tunable_setting({**config, "tune": ""}))


def _can_learn_strength(config: Mapping[str, Any]) -> bool:
    """Return whether ``adaptive-gossip`` is possible: the loss supports it, and the run is not streamed or private."""
    from dmtl.planner.choices.strength import ADAPTIVE_LOSSES

    has_rows = not (config.get("stream") or config.get("private"))
    return has_rows and (config.get("task") or {}).get("name") in ADAPTIVE_LOSSES


def _can_use_empirical_bayes(config: Mapping[str, Any]) -> bool:
    """Return whether the model is linear and the run has no sampled graph, private layers, stream or tuning."""
    is_linear = (config.get("task") or {}).get("name") in LINEAR_LOSSES
    is_sampled = (config.get("topology") or {}).get("name") in ("pull", "epidemic")
    return is_linear and not (is_sampled or config.get("private") or config.get("stream") or config.get("tune"))


def _advise_on_method(config: Mapping[str, Any], is_attacked: bool, is_screened: bool) -> str:
    """Return the advice on another method, a screen or personalising, which may be empty."""
    algorithm = config.get("algorithm", {})
    method = algorithm.get("name")
    planning = _read_planning(config)
    can_add_personalising = planning.can_personalise and not config.get("personalise")
    should_personalise = can_add_personalising and not is_gap_criterion(config.get("stop", ""))
    if is_attacked and not is_screened and method != "local":
        if method in DEFENDED_RELATIVES:
            return f"Try --algorithm {DEFENDED_RELATIVES[method]} --screen auto."
        # A screened variant has the same requirements as personalising. A run that could not use the variant has
        # already been personalised instead.
        lacks_variant = is_screened_variant({"name": method, "screened": True}) and not can_add_personalising
        is_screen_futile = lacks_variant or planning.auto_defence
        return "Try --algorithm laplacian --screen auto." if is_screen_futile else "Try --screen auto."
    reason = f"{_describe_common_model(method, config.get('data', {}))}. " if _trains_one_model(algorithm) else ""
    if is_attacked and should_personalise:
        return f"{reason}Try --personalise."
    if is_attacked:  # 'auto' would meet only an adaptation of the user's attack, and not use their screen.
        gossip = "adaptive-gossip" if _can_learn_strength(config) else "laplacian"
        return f"{reason}Try --algorithm {gossip}." if reason else ""
    drops_features = method == "dsml" and algorithm.get("threshold") != 0
    remedy = "dsml:threshold=0, which keeps all features, or " * drops_features
    option = " or --personalise" if should_personalise else ""
    return f"{reason}Try {remedy}--algorithm auto{option}."


def _read_planning(config: Mapping[str, Any]) -> Planning:
    """Return the facts that the planner stored with the settings, or the defaults if they are malformed.

    For settings that were stored before such facts were, only ``can_personalise`` is inferred.
    """
    return convert_or_default(config.get("planning", {}), Planning, Planning())


def _describe_common_model(method: str, data: Mapping[str, Any]) -> str:
    """Return a clause which says that the method fits one model to all tasks, or to several clusters of tasks."""
    is_clustered = (data.get("name"), data.get("shape")) == ("synthetic", "clustered") and data.get("clusters", 1) > 1
    tasks = f"{data['clusters']} clusters of tasks" if is_clustered else "all tasks"
    return f"{method!r} fits one model to {tasks}"
