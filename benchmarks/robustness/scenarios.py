"""The scenarios of promise.py: from a seed to the options of ``dmtl run``."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

import dmtl
from benchmarks.robustness.scenario_tasks import REAL_TARGETS, RELATIONS, list_usable_tasks, read_table

MODELS = ("narrow", "narrow", "wide", "network")
TARGETS = ("numbers", "numbers", "numbers", "two-classes", "classes", "counts")
LOSSES = {"numbers": "least-squares", "two-classes": "logistic", "classes": "softmax", "counts": "poisson"}
GRAPHS = (
    *("complete", "complete", "complete", "random-regular:d=6", "random-regular:d=6", "ring", "ring"),
    *("star", "torus", "barbell", "small-world", "barabasi-albert"),
)
PERCENTAGES = (0, 10, 20, 20, 20, 33, 50, 50, 60, 75)
PLACES = ("random", "random", "hubs", "cut")
COMMON_ATTACKS = ("--attack sign-flip", "--attack alie", "--poison label-flip")
LINEAR_ATTACKS = (
    *(f"--attack forge:aim={aim}" for aim in ("erase", "mislead", "pull", "flatten", "echo")),
    *(f"--attack forge:aim={aim},relay=honest" for aim in ("erase", "mislead", "pull")),
    "--attack forge:aim=mislead,relay=select",
    *(f"--poison wrong-rows:kind={kind}" for kind in ("features", "targets", "columns", "codes", "other")),
)
NETWORK_ATTACKS = (
    *("--attack forge", "--attack forge:aim=pull", "--attack teach:scale=0.25,lesson=ascent", "--attack teach"),
    *("--attack edge:lesson=ascent", "--attack creep", "--attack backdoor:paced=true"),
    "--poison wrong-rows:kind=features",
)
NEGATIVE_TARGETS = ("--poison label-flip", "--poison wrong-rows:kind=other")
"""The poisons that a loss for counts refuses."""
STEP_SIZES = (None, None, "0.003", "0.01*0.9^t")


class Scenario(NamedTuple):
    """One drawn experiment. Its rows can be drawn again, while tasks, graph and Byzantine ranks stay."""

    seed: int
    model: str
    target: str
    source: str
    """'generated', or the name of a real data set"""
    data: str
    ranks: int
    graph: str
    percentage: int
    place: str
    attack: str
    training: str
    """the options that cooperation and learning alone have in common"""
    recipe: str
    """the settings of a network's local training, if they are not the defaults"""

    def list_options(self, draw: int) -> list[str]:
        """Return the options of the run of 'auto' with the Byzantine ranks."""
        options = [*self.list_common_options(draw), "--algorithm", self.name_method(), "--topology", self.graph]
        if self.percentage:
            options += ["--byzantine", f"{self.percentage}%@{self.place}", *self.attack.split()]
            options += ["--set", "truthful_scales=false"]
        return options

    def list_common_options(self, draw: int) -> list[str]:
        """Return the options that say what is learnt."""
        source_file = os.path.relpath(Path(__file__).with_name("scenario_tasks.py"))
        return ["--data", f"{source_file}:{self.data},draw={draw}", *self.training.split(), "--seed", str(self.seed)]

    def name_method(self) -> str:
        """Return 'auto', or the method that it chooses for networks with the recipe added."""
        return f"{_spell_network_method()},{self.recipe}" if self.recipe else "auto"


def draw_scenario(seed: int, fixed: Mapping[str, str]) -> Scenario:
    """Return the scenario of a seed. Choices that are named in ``fixed`` take that value instead of a drawn one."""
    rng = np.random.default_rng(seed)

    def choose(name: str, values: Sequence[Any]) -> Any:
        value = values[rng.integers(len(values))]
        return type(value)(fixed[name]) if name in fixed else value

    model = choose("model", MODELS)
    # Networks have no loss for counts.
    target = choose("target", [each for each in TARGETS if (model, each) != ("network", "counts")])
    ranks = choose("ranks", (8, 10, 16) if model == "network" else (8, 10, 16, 20, 30))
    # The real data with several classes are the only ones with hundreds of parameters.
    has_real_data = model == "network" or (model == "wide") == (target == "classes")
    source = choose("source", ("generated", choose("table", REAL_TARGETS[target]) if has_real_data else "generated"))
    settings = {"rows": choose("rows", (15, 30, 60, 120)), "imbalance": choose("imbalance", (0.0, 0.4, 0.8))}
    if source == "generated":
        settings |= {
            "target": target,
            "relation": choose("relation", RELATIONS),
            "features": choose("features", (100, 250, 500, 1000) if model == "wide" else (2, 5, 10, 20)),
            "signal": choose("signal", (1.0, 2.0, 4.0)),
            "correlation": choose("correlation", (0.0, 0.7)),
            "shift": choose("shift", (0.0, 0.5)),
            "skewed": choose("skewed", ("false", "false", "true")),
            "curved": "true" if model == "network" else "false",
        }
    else:
        settings["table"] = source
        pool = read_table(source)
        if pool.task_count > 1:
            ranks = min(ranks, len(list_usable_tasks(pool)) // 2 * 2)  # A barbell has two equal parts.
        else:
            settings["concentration"] = choose("concentration", (0.1, 0.5, 5.0))

    training = f"--loss {LOSSES[target]}" if target == "counts" else ""
    recipe = ""
    if model == "network":
        network = {
            "hidden": choose("hidden", ("16", "32", "64", "32x16")),
            "activation": choose("activation", ("relu", "relu", "tanh")),
            "batch": choose("batch", (0, 16)),
        }
        training = f"--loss mlp:{_spell(network)} --rounds {choose('rounds', (20, 30, 50, 100))}"
        step_size = STEP_SIZES[rng.integers(len(STEP_SIZES))]
        recipe = f"step_size={step_size},steps={choose('steps', (5, 10))}" if step_size else ""

    graph = choose("graph", GRAPHS)
    percentage = choose("percentage", PERCENTAGES)
    place = choose("place", PLACES)
    attacks = (*COMMON_ATTACKS, *(NETWORK_ATTACKS if model == "network" else LINEAR_ATTACKS))
    attack = choose("attack", [each for each in attacks if target != "counts" or each not in NEGATIVE_TARGETS])
    if source == "generated" and model != "network":
        settings["levels"] = choose("levels", (0, 3, 8))
    data = ("Generated:" if source == "generated" else "Real:") + _spell({"tasks": ranks, **settings})
    return Scenario(seed, model, target, source, data, ranks, graph, percentage, place, attack, training, recipe)


def _spell(settings: Mapping[str, Any]) -> str:
    return ",".join(f"{name}={value}" for name, value in settings.items())


@cache
def _spell_network_method() -> str:
    """Return the method that 'auto' chooses for networks, with its settings other than those of local training."""
    settings = dict(dmtl.plan(dmtl.load({"algorithm": "auto", "task": "mlp"})).config.algorithm)
    name = settings.pop("name")
    kept = {key: str(value).lower() for key, value in settings.items() if key not in ("steps", "step_size")}
    return f"{name}:{_spell(kept)}"
