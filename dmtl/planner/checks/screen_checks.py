"""Checks of a screen against the graph, the tasks and the method, and the warnings of a method without a defence.

Neighbours are in-neighbours here. A screen's budget, ``b`` or ``f``, is the number of attackers that it is set to
withstand, and its capacity is the number that it does withstand. To judge a model is to score it on local rows.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

import numpy as np

from dmtl.algorithms import wrappers
from dmtl.core._screen_result import TRUST_REMEDY
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.lazy import is_instance_of
from dmtl.core.task import Halving, PlainTask, Task
from dmtl.core.types import Algorithm, Method, Needs, Screen
from dmtl.inputs.kinds import Change, add_remedy, drop_remedy, get_remedy
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.topology import Topology
from dmtl.planner.checks.bounds import count_byzantine_neighbours, find_capacity_in_draws, is_sure_to_personalise
from dmtl.planner.common.wrappers import list_private_layers
from dmtl.screens.piped import Piped
from dmtl.settings.config import Config
from dmtl.settings.families import DEFENDED_RELATIVES
from dmtl.settings.specs import describe_screen, make_from_spec, make_screen

BEYOND_GUARANTEE = "beyond the guarantee: "
"""The beginning of each warning that an attack may have any effect."""


def list_graph_objections(
    screen: Screen, topology: Topology, byzantine: Collection[int], config: Config
) -> Iterator[str]:
    """Yield a message if some honest rank has so many neighbours that the screen is too slow."""
    max_neighbours = screen.most_neighbours()
    honest_ranks = (rank for rank in range(topology.size) if rank not in byzantine)
    crowded_rank = next((rank for rank in honest_ranks if len(topology.sources(rank)) > max_neighbours), None)
    if crowded_rank is not None:
        yield (
            f"{_name_screen(screen)[0]} is too slow with more than {max_neighbours} neighbours; rank {crowded_rank} "
            f"has {len(topology.sources(crowded_rank))} in {config.topology['name']}. Lower f, use 'mda' or "
            f"'multi-krum', or remove edges."
        )


def describe_shortfalls(
    method: Method,
    screen: Screen,
    topology: Topology,
    byzantine: Collection[int],
    config: Config,
    is_auto: bool = False,
) -> Iterator[str]:
    """Yield a message for the first honest rank that has too few neighbours or too many attackers for the screen.

    Attackers are not counted for a linear screen, or for a method that treats each edge by itself.
    """
    screen_label, budget_name = _name_screen(screen)
    min_neighbours = screen.least_neighbours()
    sources_by_rank = {rank: topology.sources(rank) for rank in range(topology.size) if rank not in byzantine}

    def advise(rank: int, budget_advice: str, suffix: str = ".") -> tuple[Change, str]:
        can_add_edges = len(sources_by_rank[rank]) < topology.size - 1
        if budget_advice:
            return Change.BUDGET, f"{budget_advice}{' or add edges' if can_add_edges else ''}{suffix}"
        if can_add_edges:
            # With too few neighbours a screen does not run at all, so that edges switch the defence on.
            return Change.DEFENCE if rank == short_rank else Change.GRAPH, f"Add edges{suffix}"
        # A method that bounds an attack with any screen gains no guarantee from another one.
        return Change.DEFENCE, "" if is_auto or method._declare_bound() else "Try --screen auto."

    short_rank = next((rank for rank, sources in sources_by_rank.items() if len(sources) < min_neighbours), None)
    if short_rank is not None:
        can_lower = budget_name and _allows_budget(screen, budget_name, 1, len(sources_by_rank[short_rank]))
        yield add_remedy(
            f"{screen_label} needs {min_neighbours} neighbours; rank {short_rank} has "
            f"{len(sources_by_rank[short_rank])} in {config.topology['name']}.",
            *advise(short_rank, f"Lower {budget_name}" if can_lower else ""),
        )
    if short_rank is not None or screen.linear or Needs.EDGEWISE in method.needs:
        return
    # Ranks without an honest neighbour come last, since the warning of a cut graph names them too.
    for rank, sources in sorted(sources_by_rank.items(), key=lambda item: all(rank in byzantine for rank in item[1])):
        attacker_count = sum(source in byzantine for source in sources)
        capacity = screen.capacity(len(sources))
        if attacker_count > capacity and is_function(screen):
            yield f"{screen_label} is a function, so nothing is known of the attackers that it withstands."
            return
        if attacker_count > capacity and not has_declared_capacity(screen):
            yield (
                f"{screen_label} does not say how many Byzantine neighbours it withstands, and rank {rank} has "
                f"{attacker_count}. Give its class a method capacity(self, neighbours) that returns this number."
            )
            return
        if attacker_count > capacity:
            if isinstance(screen, Piped) and capacity < screen.screen.capacity(len(sources)):
                screen_label += f" behind {'+'.join(spec['name'] for spec in describe_screen(screen)[:-1])!r}"
            is_budget_too_low = budget_name and describe_screen(screen)[-1][budget_name] == capacity
            min_degree = min(map(len, sources_by_rank.values()))
            can_raise = is_budget_too_low and _allows_budget(screen, budget_name, attacker_count, min_degree)
            yield add_remedy(
                f"{screen_label} withstands {capacity} Byzantine of {len(sources)} neighbours, and rank {rank} has "
                f"{attacker_count}. {describe_outnumbered(method, screen, topology, byzantine)}",
                *advise(rank, f"Raise {budget_name}" if can_raise else "", "; 'dmtl check' shows all ranks."),
            )
            return


def describe_outnumbered(method: Method, screen: Screen, topology: Topology, byzantine: Collection[int]) -> str:
    """Return a sentence that counts the ranks with more attackers than their screen withstands, if there are any."""
    if screen.linear or method.needs & (Needs.EDGEWISE | Needs.UNSCREENED) or not has_declared_capacity(screen):
        return ""
    attacker_counts = count_byzantine_neighbours(topology, byzantine)
    # A screen that follows the rank's steps bounds a local majority, which can still spoil the rank's model.
    capacity = (lambda neighbours: neighbours // 2) if screen._follows_steps else screen.capacity
    total = sum(count > capacity(len(topology.sources(rank))) for rank, count in attacker_counts.items())
    return f"Attackers are too many at {total:,} of {topology.size - len(byzantine):,} honest ranks." if total else ""


def _allows_budget(screen: Screen, budget_name: str, budget: int, degree: int) -> bool:
    """Return whether a screen would run with this budget on a rank that has ``degree`` neighbours."""
    *pre_screens, spec = describe_screen(screen)
    try:
        return make_screen([*pre_screens, {**spec, budget_name: budget}]).least_neighbours() <= degree
    except ConfigError:  # Another setting of the screen rules this budget out.
        return False


def _name_screen(screen: Screen) -> tuple[str, str]:
    """Return a label for a screen that includes its budget, and the name of the budget, or "" if it has none."""
    spec = describe_screen(screen)[-1]
    budget_name = next((key for key in ("b", "f") if key in spec), "")
    return f"{spec['name']!r} with {budget_name}={spec[budget_name]}" if budget_name else repr(
        spec["name"]
    ), budget_name


def is_function(screen: Screen) -> bool:
    """Return whether a screen, after any pre-screens, is a function of the user's."""
    last_part = screen.screen if isinstance(screen, Piped) else screen
    return is_instance_of(last_part, "dmtl.settings.function_screen:FunctionScreen")


def has_declared_capacity(screen: Screen) -> bool:
    """Return whether a screen states its capacity. A user-defined class may only have inherited the default of 0."""
    screen_class = type(screen.screen if isinstance(screen, Piped) else screen)
    return screen_class.__module__.startswith("dmtl.") or screen_class.capacity is not Screen.capacity


def warn_of_low_degrees(
    screen: Screen, changing: ChangingGraph, byzantine: Collection[int], config: Config
) -> list[str]:
    """Return a warning if a time-varying graph gives an honest rank too few neighbours in all of the first rounds."""
    min_neighbours = screen.least_neighbours()
    rounds = min(config.rounds, 200)
    if not (min_neighbours and rounds):
        return []
    max_degrees = dict.fromkeys(sorted(set(range(changing.size)) - set(byzantine)), 0)
    for round in range(rounds):  # Rounds are the outer loop, because the graph caches a single round.
        for rank in max_degrees:
            max_degrees[rank] = max(max_degrees[rank], int(changing.row(rank, round).receives.sum()))
    short_ranks = [rank for rank, degree in max_degrees.items() if degree < min_neighbours]
    if not short_ranks:
        return []
    schedule = (config.time_varying or {})["name"]
    finding = (
        f"{config.screen[-1]['name']!r} needs {min_neighbours} neighbours, and {schedule!r} gives rank "
        f"{short_ranks[0]} at most {max_degrees[short_ranks[0]]} in any of the first {rounds} rounds: that rank may "
        f"learn alone."
    )
    return [add_remedy(finding, Change.BUDGET, "Lower b, or have more links active.")]


def warn_of_small_draws(screen: Screen, topology: Topology, changing: ChangingGraph, config: Config) -> list[str]:
    """Return a warning if a screen withstands attackers with all links active, but none with those of some round."""
    for degree in sorted({len(topology.sources(rank)) for rank in range(topology.size)}):
        if screen.capacity(degree) and not find_capacity_in_draws(screen, changing, degree):
            return [
                f"{(config.time_varying or {})['name']!r} may give a rank so few neighbours in a round that "
                f"{config.screen[-1]['name']!r} withstands no Byzantine one. Use --screen auto, or --topology pull."
            ]
    return []


def check_screen(algorithm: Algorithm[Any], screen: Screen, task: Task, rank: int, config: Config) -> None:
    """Raise CompatibilityError if a screen does not suit the method or the task."""
    if is_function(screen) and Needs.EDGEWISE in algorithm.needs and Needs.UNSCREENED not in algorithm.needs:
        raise CompatibilityError(
            f"{config.algorithm['name']!r} needs the screen's trust in each neighbour, which the function "
            f"{config.screen[-1]['name']!r} does not give. {TRUST_REMEDY}"
        )
    if screen.judges and not has_model_sized_messages(algorithm, task, config):
        raise CompatibilityError(
            f"{config.screen[-1]['name']!r} judges models, and {config.algorithm['name']!r} sends other vectors. "
            f"Use 'diffusion', 'laplacian' or 'network-lasso', or another screen."
        )
    method: Any = algorithm._unwrap()
    is_fedem = is_instance_of(method, "dmtl.algorithms.mixtures.fedem:FedEM")
    can_halve_rows = isinstance(task, Halving) and (method.halves if is_fedem else not method.divides_rows)
    if missing_ability := screen.lacks(task, can_halve_rows):
        raise CompatibilityError(
            f"{config.screen[-1]['name']!r} with rank {rank}'s {name_task(task)}: {missing_ability}"
        )


def list_data_objections(
    algorithm: Algorithm[Any], screen: Screen, task: Task, rank: int, config: Config
) -> Iterator[str]:
    """Yield the reasons why a screen cannot judge models on the local data of a rank."""
    if Needs.UNSCREENED in algorithm.needs or not screen.needs_held_out:
        return
    if not task.held_out_rows:
        yield (
            f"{config.screen[-1]['name']!r} judges neighbours on held-out rows, and rank {rank} has none. "
            f"Hold some out: --held-out 0.3, or give each rank more rows."
        )
    vector_count = algorithm.message_shape(task)[0]
    if vector_count != 1 and not (algorithm.divides_rows or algorithm._unwrap()._screens_only_models):
        yield (
            f"{config.screen[-1]['name']!r} judges models, and a message of {config.algorithm['name']!r} has "
            f"{vector_count} vectors, not all of which are models. Use 'diffusion', 'laplacian' or 'network-lasso'."
        )


def has_model_sized_messages(algorithm: Algorithm[Any], task: Task, config: Config) -> bool:
    """Return whether the vectors of a message are as long as the shared part of a model, or there are no messages."""
    vector_count, vector_length = algorithm.message_shape(task)
    if vector_count and config.private:
        return vector_length == wrappers.Shared(task, list_private_layers(config), np.zeros(0)).dim
    return not vector_count or vector_length == task.dim


def name_task(task: Task) -> str:
    """Return the class name of a task without the suffix "Task", for error messages."""
    return type(task.task if isinstance(task, PlainTask) else task).__name__.removesuffix("Task")


def warn_of_exposure(
    method: Method, screen: Screen, byzantine: Collection[int], config: Config, is_auto: bool
) -> Iterator[str]:
    """Yield warnings about the harm that an attacker or the screen can do to a method, with advice on a defence.

    ``is_auto`` says whether the user has asked for ``--screen auto``.
    """

    def warn(weakness: str, prefix: str = "") -> str:
        own_remedy = get_remedy(weakness)
        advice = f"{own_remedy.text if own_remedy else ''}{_advise_defence(config, is_auto)}".lstrip()
        return add_remedy(f"{prefix}{config.algorithm['name']!r} {drop_remedy(weakness)}", Change.DEFENCE, advice)

    if (byzantine or is_auto) and (exposure := method.exposure()):
        prefix = "" if byzantine else "despite --screen auto, "
        if is_sure_to_personalise(config):
            prefix = "until the last step personalises its models, "
        yield warn(exposure, prefix)
    if Needs.UNSCREENED in method.needs and not screen.linear:
        screen_name = config.screen[-1]["name"]
        yield warn(f"asks no screen, so {screen_name!r} has no effect.")
    if (byzantine or not screen.linear) and (broken_invariant := method.broken_sum()):
        yield warn(broken_invariant)


def _advise_defence(config: Config, is_auto: bool) -> str:
    """Return advice to use the screened form of the run's method or a related method with a defence.

    The sentence begins with a space. The result is empty if there is no advice.
    """
    method = make_from_spec("algorithm", config.algorithm)
    if screened_method := method._screened_form():
        return "" if is_auto or screened_method == method else " --screen auto turns its defence on."
    can_limit_force = method._force_limit and config.algorithm.get("relations") != "learned"
    if can_limit_force and not is_auto and config.screen[-1]["name"] == "average":
        return " --screen auto turns its defence on."
    related_method = DEFENDED_RELATIVES.get(config.algorithm["name"])
    return f" The nearest method with a defence is {related_method!r} with --screen auto." if related_method else ""
