"""The baseline of a run: each rank learns alone, and is trained as thoroughly as in that run.

For a linear loss the baseline is ``local:best=true`` on the common scale, whose test errors every run records. Every
other model is only as good as its training, so its baseline takes the steps of the method and leaves out the messages.
All functions take the settings of a planned run, as its folder stores them.
"""

from __future__ import annotations

import dataclasses
import shlex
from collections.abc import Mapping
from typing import Any

from dmtl.core._observations import LINEAR_LOSSES
from dmtl.planner.preprocessing.scales import is_scale_part_of_model
from dmtl.results.scores.reader import format_spec
from dmtl.settings.config import NEURAL_LOSSES
from dmtl.settings.loops import LONE_LOOP, is_loop_run
from dmtl.settings.registry import BUILTIN, find_component

BEST_ALONE = {"algorithm": {"name": "local", "best": True}}
_PULL_METHODS = ("median-pull", "bounded-pull")
"""The methods that learn alone with strength=0."""
_DECAYING_STEP_SIZE = "0.1/sqrt(t)"
"""The step size on a stream or a non-smooth loss, if the method has none to take over."""
_TUNABLE_SETTINGS = ("auto", "l2", "step_size")
"""The settings that ``--tune`` may choose for a rank that learns alone."""

Settings = Mapping[str, Any]


def is_learning_alone(config: Settings) -> bool:
    """Return whether no rank of a run uses what another has learnt."""
    method = config.get("algorithm") or {}
    name = method.get("name")
    return name in ("local", LONE_LOOP) or (name in _PULL_METHODS and method.get("strength") == 0)


def choose_baseline(config: Settings) -> dict[str, Any]:
    """Return the settings that turn a run into its baseline.

    They include the number of rounds if the baseline's result depends on the length of its training.
    """
    task = config.get("task") or {}
    if task.get("name") in LINEAR_LOSSES and not config.get("stream"):
        return dict(BEST_ALONE)
    recipe = {key: config[key] for key in ("rounds", "standardise") if config.get(key)}
    if isinstance(planning := config.get("planning"), Mapping) and planning.get("can_stream_best"):
        return BEST_ALONE | recipe
    method = _choose_local_method(config.get("algorithm") or {}, task.get("name"), bool(config.get("stream")))
    if method == {"name": "local"}:  # Gradient descent with the step 1 / L runs until it has converged.
        return {"algorithm": method}
    stop = config.get("stop") or ""
    if stop and not stop.startswith("gap"):  # Only methods with a dual can certify a duality gap.
        recipe["stop"] = stop
    if stop.startswith(("stalled", "held_out")):
        recipe["held_out"] = config["held_out"]
    if tuned_settings := [
        part for part in (config.get("tune") or "").split(",") if part.partition("=")[0] in _TUNABLE_SETTINGS
    ]:
        recipe["tune"] = ",".join(tuned_settings)
    return {"algorithm": method, **recipe}


def advise_baseline(config: Settings) -> str:
    """Return the options of ``dmtl run`` that make the baseline of a run on the same data, or those of a loop."""
    if is_loop_run(config):
        return 'dmtl.join(method="local"), or --dmtl --method local after its script'
    settings = {"task": config.get("task"), "stream": config.get("stream")} | choose_baseline(config)
    texts = {"algorithm": format_spec(settings.pop("algorithm"))}
    texts["loss"] = format_spec(_drop_defaults("task", settings.pop("task") or {}))
    texts |= {key.replace("_", "-"): str(value) for key, value in settings.items() if value}
    return " ".join(f"--{option} {shlex.quote(text)}" for option, text in texts.items() if text)


def suggest_fairer_baseline(baseline: Settings, config: Settings | None = None) -> str:
    """Return the options of a fairer baseline for the run ``config``, or an empty string if ``baseline`` is fair.

    Without ``config``, the settings ``baseline`` are compared with their own fair baseline.
    """
    config = config or baseline
    if is_loop_run(config):  # Its training is unknown.
        return "" if is_loop_run(baseline) else advise_baseline(config)
    baseline = {**baseline, "planning": config.get("planning")}  # The run decides, even if another release made it.
    fair_baseline = choose_baseline(config)
    is_fair = _is_best_alone(baseline) if fair_baseline == BEST_ALONE else choose_baseline(baseline) == fair_baseline
    if fair_baseline["algorithm"].get("best"):
        is_fair = (
            is_fair and bool(baseline["algorithm"].get("best")) and baseline.get("stream", 0) == config.get("stream", 0)
        )
    return "" if is_fair else advise_baseline(config)


def _is_best_alone(config: Settings) -> bool:
    """Return whether a run of linear tasks is ``BEST_ALONE`` on the common scale, with no rows held out.

    Any scale is accepted if it is part of the model.
    """
    is_common = config.get("standardise", "auto") in ("auto", "common")
    has_right_scale = is_common or is_scale_part_of_model(config.get("task"), config.get("features"))
    return bool(config["algorithm"].get("best")) and has_right_scale and not config.get("held_out")


def _choose_local_method(method: Settings, loss: str | None, is_stream: bool) -> dict[str, Any]:
    """Return the spec of a method that takes the local steps of ``method``, and uses no message."""
    name = method.get("name")
    is_neural_network = loss in NEURAL_LOSSES
    has_plain_adam = name == "median-pull" and is_neural_network
    if name in _PULL_METHODS:
        custom_settings = _drop_defaults("algorithm", method)
        if method.get("trust_majority") is None:  # 'lasting' changes the training only if this is set.
            custom_settings.pop("lasting", None)
        if not has_plain_adam or custom_settings.keys() - {"name", "strength", "steps", "step_size"}:
            return custom_settings | {"strength": 0}
    keys = ["step_size", "steps", "epochs", "weight_decay"]
    if name == "local" or "epochs" in method:  # The momentum of other methods belongs to their averages.
        keys.append("momentum")
    recipe = {key: method[key] for key in keys if method.get(key)}
    if "steps" in recipe:
        recipe.pop("epochs", None)
    optimizer = method.get("optimizer", "adam" if has_plain_adam or name == "gt-adam" else "sgd")
    if optimizer != "sgd" and (is_neural_network or (optimizer != "auto" and "step_size" in recipe)):
        recipe = {"step_size": 0.001} | recipe | {"optimizer": "adam"}
    elif is_stream:
        recipe.setdefault("step_size", _DECAYING_STEP_SIZE)
    elif loss == "hinge" and "step_size" not in recipe:  # Dual methods pass over all rows in a round.
        recipe = {"step_size": _DECAYING_STEP_SIZE, "steps": 10}
    if isinstance(recipe.get("step_size"), str):
        recipe["step_size"] = recipe["step_size"].strip().removeprefix("<=")
    return {"name": "local", **recipe}


def _drop_defaults(kind: str, spec: Settings) -> dict[str, Any]:
    """Return a component's spec without the settings that have their defaults. User code is not imported."""
    if spec.get("name") not in BUILTIN[kind]:
        return dict(spec)
    defaults = {field.name: field.default for field in dataclasses.fields(find_component(kind, spec["name"]))}
    return {key: value for key, value in spec.items() if value != defaults.get(key)}
