"""The method stage of planning: fill in the defaults of method and screen, choose the run's length, and check."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core.task import Task
from dmtl.core.types import Algorithm, Method, Screen
from dmtl.experiment._defence.auto_screen import (
    asks_screen,
    describe_graph,
    follows_method,
    has_fixed_length,
    is_auto,
    is_blind,
)
from dmtl.experiment._defence.bounds import defended, limit_steps
from dmtl.experiment._defence.budget import infer_budgets
from dmtl.experiment._defence.powerless import warn_of_powerless
from dmtl.experiment._defence.screen_checks import advise_defence
from dmtl.experiment._own_components import explain_knowledge, warn_of_ignored_batches
from dmtl.experiment.checks import check_run
from dmtl.experiment.config import Config, true_format
from dmtl.experiment.solvers import explain_solver, with_solver
from dmtl.experiment.specs import Given, Spec, describe_screen, explicit, make, make_screen
from dmtl.experiment.stages.network import Network
from dmtl.experiment.termination import with_rounds
from dmtl.experiment.tuning import HELD_OUT as TUNED_ON
from dmtl.experiment.wrappers import wrapped
from dmtl.formats.table import FIRST_FORMAT_WITH_HELD_OUT_SCORES

__all__ = ["Learning", "describe_unfinished", "learning", "on_graph"]

HELD_OUT = 0.3
"""The fraction of training groups held out for a screen that validates models, if the user holds out none."""


class Learning(NamedTuple):
    """The result of this stage. ``Plan`` describes the fields."""

    config: Config
    """The configuration, with the defaults of this stage filled in."""
    info: GraphInfo
    method: Method
    algorithm: Algorithm[Any]
    screen: Screen
    warnings: list[str]
    inferences: list[str]


def learning(
    config: Config,
    method: Method,
    network: Network,
    longest: int,
    tasks: Sequence[Task],
    choice: Spec | None = None,
) -> Learning:
    """Adapt the method and the screen to a network. Raises CompatibilityError if they do not work together.

    ``longest`` is the largest number of rows of a rank, and ``tasks`` are those that the user has passed in, if any.
    ``choice`` is the screen that ``auto`` stands for.
    """
    _, topology, changing, compressor, conditions, byzantine, _ = network
    method = method.for_links(network.plain_links)
    can_validate = all(task.held_out_rows for task in tasks)
    info = describe_graph(config, network)
    chain, inferences = infer_budgets(config, method, network, info)
    if not config.stream:
        method, notes = method._for_fixed_rows(tasks, config.rounds, partial(_is_open, config))
        inferences += notes
    config = replace(config, screen=chain)
    *pre_screens, screen_spec = config.screen
    wants_defence = is_auto(config)
    screen_spec = choice or screen_spec
    judges = make("screen", screen_spec).needs_held_out and (not follows_method(config) or asks_screen(method, info))
    validates = can_validate if tasks else judges or method.holds_out
    screen = make_screen([*pre_screens, screen_spec])
    known_attackers = () if is_blind(config) else byzantine
    is_fixed = has_fixed_length(config, screen)
    method = defended(method, screen, topology, known_attackers, replace(config, screen=[*pre_screens, screen_spec]))
    folds = None
    fold_warnings: list[str] = []
    if config.tune:
        from dmtl.experiment._tuning_folds import choose_folds  # It loads most penalties.

        folds, fold_warnings = choose_folds(config, method, info, bool(byzantine), screen)
    has_split = config.tune and (folds or 1) == 1
    held_out = config.held_out or (HELD_OUT if validates else TUNED_ON if has_split else 0.0)
    config = replace(config, screen=[*pre_screens, screen_spec], held_out=held_out, tune_folds=folds)
    method = limit_steps(method, screen, config, longest, tasks)
    given_method = method
    method = with_solver(method, screen, topology, byzantine, config, tasks)
    inferences += explain_solver(given_method, method, config, tasks)
    inferences += explain_knowledge(one.attack for one in byzantine.values())
    # A graph method cannot be bound to a directed graph. check_run refuses that combination below.
    bound = method if topology.directed else method._bind_to_graph(info)
    config = with_rounds(config, method, topology, conditions, bool(byzantine) or is_fixed, longest)
    warnings = check_run(bound, screen, topology, conditions, changing, compressor, byzantine, config)
    if wants_defence and not byzantine and (exposure := bound.exposure()):
        warnings.append(f"despite --screen auto, {config.algorithm['name']!r} {exposure}{advise_defence(config)}")
    warnings += warn_of_powerless(method, byzantine)
    warnings += warn_of_ignored_batches(method, config, tasks)
    warnings += fold_warnings
    if unfinished := describe_unfinished(method, config):
        warnings.append(unfinished)
    config = replace(config, algorithm=explicit("algorithm", method, config.algorithm), screen=describe_screen(screen))
    return Learning(config, info, method, wrapped(bound, config, info), screen, warnings, inferences)


def _is_open(config: Config, setting: str) -> bool:
    """Return whether a method may choose a setting. The spec of an object names all, so there each counts as open."""
    is_unnamed = setting not in config.algorithm or isinstance(config.algorithm, Given)
    return is_unnamed and true_format(config) >= FIRST_FORMAT_WITH_HELD_OUT_SCORES


def describe_unfinished(method: Method, config: Config, planned_rounds: int = 0) -> str:
    """Return a warning if the run ends before a method with a fixed number of rounds is finished, or an empty string.

    ``planned_rounds`` is given for a method whose rounds depend on the graph.
    """
    planned_rounds = planned_rounds or method.planned_rounds
    if config.rounds >= planned_rounds:
        return ""
    return (
        f"{config.algorithm['name']!r} is finished after {planned_rounds} rounds, and this run ends after "
        f"{config.rounds}. Leave out --rounds."
    )


def on_graph(method: Method, config: Config, info: GraphInfo) -> Algorithm[Any]:
    """Bind a method to a graph, and apply its wrappers."""
    algorithm: Algorithm[Any] = wrapped(method._bind_to_graph(info), config, info)
    return algorithm
