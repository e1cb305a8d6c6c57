"""Checks of a screen against the graph, the tasks and the method, and the warnings of a method without a defence."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

import numpy as np

from dmtl.algorithms import wrappers
from dmtl.core.errors import CompatibilityError
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import (
    Halving,
    PlainTask,
    Task,
)
from dmtl.core.types import Algorithm, Method, Needs, Screen
from dmtl.experiment._defence.bounds import ends_personalised
from dmtl.experiment._defence.draws import find_capacity_in_draws
from dmtl.experiment.config import Config
from dmtl.experiment.families import DEFENDED_RELATIVES
from dmtl.experiment.specs import describe_screen, make
from dmtl.experiment.wrappers import private_layers
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology
from dmtl.screens.piped import Piped

__all__ = [
    "BEYOND",
    "check_changing",
    "check_screen",
    "describe_shortfalls",
    "name_task",
    "object_to_data",
    "object_to_graph",
    "sends_models",
    "warn_of_exposure",
    "warn_of_small_draws",
]


BEYOND = "beyond the guarantee: "
"""The beginning of each warning that an attack may have any effect."""


def object_to_graph(screen: Screen, topology: Topology, byzantine: Collection[int], config: Config) -> Iterator[str]:
    """Yield the reason why a screen is too slow for some honest rank."""
    most = screen.most_neighbours()
    honest = (rank for rank in range(topology.size) if rank not in byzantine)
    crowded = next((rank for rank in honest if len(topology.sources(rank)) > most), None)
    if crowded is not None:
        yield (
            f"{_name_screen(screen)[0]} is too slow with more than {most} neighbours; rank {crowded} has "
            f"{len(topology.sources(crowded))} in {config.topology['name']}. Lower f, use 'mda' or 'multi-krum', or "
            f"remove edges."
        )


def describe_shortfalls(
    method: Method, screen: Screen, topology: Topology, byzantine: Collection[int], config: Config
) -> Iterator[str]:
    """Yield why a screen has no bound on a round, for the first rank with too few neighbours or too many attackers."""
    rule, letter = _name_screen(screen)
    least = screen.least_neighbours()
    honest = {rank: topology.sources(rank) for rank in range(topology.size) if rank not in byzantine}
    short = next((rank for rank, sources in honest.items() if len(sources) < least), None)
    if short is not None:
        yield (
            f"{rule} needs {least} neighbours; rank {short} has {len(honest[short])} in {config.topology['name']}. "
            f"{f'Lower {letter} or add' if letter else 'Add'} edges."
        )
    if short is not None or screen.linear or Needs.EDGEWISE in method.needs:
        return
    for rank, sources in honest.items():
        attackers = sum(source in byzantine for source in sources)
        tolerated = screen.capacity(len(sources))
        if attackers > tolerated and not _declares_capacity(screen):
            yield (
                f"{rule} does not say how many Byzantine neighbours it withstands, and rank {rank} has {attackers}. "
                f"Give its class a method capacity(self, neighbours) that returns this number."
            )
            return
        if attackers > tolerated:
            is_budget_too_low = letter and describe_screen(screen)[-1][letter] == tolerated
            yield (
                f"{rule} withstands {tolerated} Byzantine of {len(sources)} neighbours, and rank {rank} has "
                f"{attackers}. {f'Raise {letter} or add' if is_budget_too_low else 'Add'} edges; 'dmtl check' shows "
                f"all ranks."
            )
            return


def _name_screen(screen: Screen) -> tuple[str, str]:
    """Return the words for a screen with its budget, and the letter of that budget if it has one."""
    spec = describe_screen(screen)[-1]
    letter = next((key for key in ("b", "f") if key in spec), "")
    return f"{spec['name']!r} with {letter}={spec[letter]}" if letter else repr(spec["name"]), letter


def _declares_capacity(screen: Screen) -> bool:
    """Return whether a capacity of 0 is meant: a class of the user's may only have omitted the method."""
    rule = type(screen.screen if isinstance(screen, Piped) else screen)
    return rule.__module__.startswith("dmtl.") or rule.capacity is not Screen.capacity


def check_changing(screen: Screen, changing: ChangingGraph, byzantine: Collection[int], config: Config) -> list[str]:
    """Check a screen against the degrees of a changing graph, and return the warnings."""
    least = screen.least_neighbours()
    rounds = min(config.rounds, 200)
    if not (least and rounds):
        return []
    most = dict.fromkeys(sorted(set(range(changing.size)) - set(byzantine)), 0)
    for round in range(rounds):  # the outer loop, because the graph caches a single round
        for rank in most:
            most[rank] = max(most[rank], int(changing.row(rank, round).receives.sum()))
    short = [rank for rank, degree in most.items() if degree < least]
    if not short:
        return []
    schedule = (config.time_varying or {})["name"]
    return [
        f"{config.screen[-1]['name']!r} needs {least} neighbours, and {schedule!r} gives rank {short[0]} at most "
        f"{most[short[0]]} in any of the first {rounds} rounds: that rank may learn alone. Lower b, or have "
        f"more links active."
    ]


def warn_of_small_draws(screen: Screen, topology: Topology, changing: ChangingGraph, config: Config) -> list[str]:
    """Return a warning if a screen that defends a rank on its whole neighbourhood does not in every draw of it."""
    for degree in sorted({len(topology.sources(rank)) for rank in range(topology.size)}):
        if screen.capacity(degree) and not find_capacity_in_draws(screen, changing, degree):
            return [
                f"{(config.time_varying or {})['name']!r} may give a rank so few neighbours in a round that "
                f"{config.screen[-1]['name']!r} withstands no Byzantine one. Use --screen auto, or --topology pull."
            ]
    return []


def check_screen(algorithm: Algorithm[Any], screen: Screen, task: Task, rank: int, config: Config) -> None:
    """Check a screen that trains a model on the local data, or computes the losses of what a method sends."""
    if screen.judges and not sends_models(algorithm, task, config):
        raise CompatibilityError(
            f"{config.screen[-1]['name']!r} judges models, and {config.algorithm['name']!r} sends other vectors. "
            f"Use 'diffusion', 'laplacian' or 'network-lasso', or another screen."
        )
    method: Any = algorithm._unwrap()
    is_fedem = is_instance_of(method, "dmtl.algorithms.mixtures.fedem:FedEM")
    halves = isinstance(task, Halving) and (method.halves if is_fedem else not method.divides_rows)
    if lack := screen.lacks(task, halves):
        raise CompatibilityError(f"{config.screen[-1]['name']!r} with rank {rank}'s {name_task(task)}: {lack}")


def object_to_data(algorithm: Algorithm[Any], screen: Screen, task: Task, rank: int, config: Config) -> Iterator[str]:
    """Yield the reasons why a screen cannot judge models on the local data of a rank."""
    if Needs.UNSCREENED in algorithm.needs or not screen.needs_held_out:
        return
    if not task.held_out_rows:
        yield (
            f"{config.screen[-1]['name']!r} judges neighbours on held-out rows, and rank {rank} has none. "
            f"Hold some out: --held-out 0.3, or give each rank more rows."
        )
    vectors = algorithm.message_shape(task)[0]
    if vectors != 1 and not (algorithm.divides_rows or algorithm._unwrap()._screens_only_models):
        yield (
            f"{config.screen[-1]['name']!r} judges models, and a message of {config.algorithm['name']!r} has {vectors} "
            f"vectors, not all of which are models. Use 'diffusion', 'laplacian' or 'network-lasso'."
        )


def sends_models(algorithm: Algorithm[Any], task: Task, config: Config) -> bool:
    """Return whether the vectors of a message are as long as the shared part of a model."""
    f, d = algorithm.message_shape(task)
    if f and config.private:
        return d == wrappers.Shared(task, private_layers(config), np.zeros(0)).dim
    return not f or d == task.dim


def name_task(task: Task) -> str:
    """Return the name of a task for messages."""
    return type(task.task if isinstance(task, PlainTask) else task).__name__.removesuffix("Task")


def warn_of_exposure(
    method: Method, screen: Screen, byzantine: Collection[int], config: Config, is_auto: bool
) -> Iterator[str]:
    """Yield what a Byzantine rank or the screen does to a method, and which method to take in its place.

    A run ``is_auto`` if the user has asked for ``--screen auto``.
    """
    name = config.algorithm["name"]
    if (byzantine or is_auto) and (exposure := method.exposure()):
        opening = "" if byzantine else "despite --screen auto, "
        if ends_personalised(config):
            opening = "until the last step personalises its models, "
        yield f"{opening}{name!r} {exposure}{_advise_defence(config, is_auto)}"
    if Needs.UNSCREENED in method.needs and not screen.linear:
        rule = config.screen[-1]["name"]
        yield f"{name!r} asks no screen, so {rule!r} has no effect.{_advise_defence(config, is_auto)}"
    if (byzantine or not screen.linear) and (broken := method.broken_sum()):
        yield f"{name!r} {broken}{_advise_defence(config, is_auto)}"


def _advise_defence(config: Config, is_auto: bool) -> str:
    """Return a sentence, after a space, that leads to the screened form of a run's method or to a defended relative."""
    method = make("algorithm", config.algorithm)
    if screened := method._screened_form():
        return "" if is_auto or screened == method else " --screen auto turns its defence on."
    takes_cap = method._force_limit and config.algorithm.get("relations") != "learned"
    if takes_cap and not is_auto and config.screen[-1]["name"] == "average":
        return " --screen auto turns its defence on."
    relative = DEFENDED_RELATIVES.get(config.algorithm["name"])
    return f" The nearest method with a defence is {relative!r} with --screen auto." if relative else ""
