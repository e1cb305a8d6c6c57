"""The method stage of a plan: method and screen with their defaults for a network, the end of the run, the checks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from dmtl.algorithms.consensus.graph_info import GraphInfo, GraphMethod
from dmtl.core.task import Task
from dmtl.core.types import Algorithm, Method, Screen
from dmtl.experiment.bounds import defended, exposed
from dmtl.experiment.checks import check_run
from dmtl.experiment.config import Config
from dmtl.experiment.solvers import with_solver
from dmtl.experiment.specs import describe_screen, explicit, make, make_screen
from dmtl.experiment.stages.network import Network
from dmtl.experiment.termination import with_rounds
from dmtl.experiment.tuning import HELD_OUT as TUNED_ON
from dmtl.experiment.wrappers import wrapped

__all__ = ["Learning", "describe_unfinished", "learning", "on_graph"]

HELD_OUT = 0.3
"""share of the training groups held out for a screen that judges by data, where the user holds out none"""


class Learning(NamedTuple):
    """What the stage has made; see ``Plan`` for the fields."""

    config: Config
    """with the settings of this stage explicit"""
    info: GraphInfo
    method: Method
    algorithm: Algorithm[Any]
    screen: Screen
    warnings: list[str]


def learning(
    config: Config, method: Method, network: Network, several: bool, longest: int, tasks: Sequence[Task]
) -> Learning:
    """Return method and screen for a network; raise CompatibilityError for pieces that do not go together.

    ``several``: ranks have different tasks; ``longest``: most rows of a rank; ``tasks``: the given ones, if any.
    """
    _, topology, changing, compressor, conditions, byzantine, _ = network
    method = method.for_links(network.plain_links)
    can_judge = all(task.held_out_rows for task in tasks)
    *before, last = config.screen
    if last == {"name": "auto"} and method.self_contained:
        last = {"name": "average"}
    elif last == {"name": "auto"}:
        among = max(exposed(topology, byzantine).values(), default=1)
        last = {"name": "gate-cap-anchor"} if several and can_judge else {"name": "cs-plus", "b": among}
    judged = can_judge if tasks else make("screen", last).needs_held_out or method.holds_out
    held_out = config.held_out or (HELD_OUT if judged else TUNED_ON if config.tune else 0.0)
    config = replace(config, screen=[*before, last], held_out=held_out)
    screen = make_screen(config.screen)
    method = defended(method, screen, topology, byzantine, config)
    method = with_solver(method, screen, topology, byzantine, config, tasks)
    info = GraphInfo(topology, changing is not None or conditions.incomplete, config.dtype)
    # check_run refuses a directed graph
    placed = method.on_graph(info) if isinstance(method, GraphMethod) and not topology.directed else method
    config = with_rounds(config, method, topology, conditions, byzantine, longest)
    warnings = check_run(placed, screen, topology, conditions, changing, compressor, byzantine, config)
    warnings += filter(None, [describe_unfinished(method, config)])
    config = replace(config, algorithm=explicit("algorithm", method, config.algorithm), screen=describe_screen(screen))
    return Learning(config, info, method, wrapped(placed, config, info), screen, warnings)


def describe_unfinished(method: Method, config: Config, planned_rounds: int = 0) -> str:
    """Return a warning if a run ends before a method of a fixed number of rounds is finished; else nothing.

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
    """Return a method on this graph, inside its wrappers."""
    placed = method.on_graph(info) if isinstance(method, GraphMethod) else method
    algorithm: Algorithm[Any] = wrapped(placed, config, info)
    return algorithm
