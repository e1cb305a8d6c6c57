"""Decide how a run reacts when a rank dies or rejoins, from the declarations of its method and from its settings.

Some methods cannot simply continue: their ranks must *regroup*, which means to agree on the remaining graph and restart
on it. So must runs with --stop or --tune, because all ranks have to vote in the same rounds. Ranks can regroup only if
a missing message means that its sender is gone, and if they trust each other. Otherwise such a method stops when a rank
dies, and no rank may rejoin.

After regrouping, each connected part learns by itself. Regrouping is impossible with a screen, Byzantine ranks,
compression, streams, --join, lost or late messages, changing or directed links, or too few rounds left. A run that must
stop has the exit code 4, and keeps the models from before the first missing message. In a part of only two ranks,
'dirty' and 'dsml' can end worse than learning alone, because two tasks are too few to select features.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms import wrappers
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.coupled.local import Local
from dmtl.core.errors import DmtlError
from dmtl.core.node import Node
from dmtl.core.types import Needs, Recovery
from dmtl.network.survivors import Survivors, label_surviving_parts
from dmtl.planner.checked_run import copy_plan, ends_on_true_rows
from dmtl.planner.choices.method import bind_and_wrap
from dmtl.planner.common.termination import describe_unreliability, is_gap_criterion
from dmtl.planner.plan import Plan
from dmtl.settings.config import OPEN_END

WARM_RESTART_STEPS = 30
"""The steps that a warm-started method is assumed to need to make up for a restart."""
_MAX_CACHED_GRAPHS = 16
"""The number of graphs that a process caches. Each step in which survivors learn of failed links may add one."""


@dataclass(frozen=True)
class Handling:
    """The reaction of a run's ranks when one of them dies or rejoins."""

    regroups: bool = False
    """Whether the ranks restart on the remaining graph."""
    stops: bool = False
    """Whether the ranks stop when one of them dies."""
    obstacle: str = ""
    """A clause that says why no rank can rejoin from an earlier round. It is empty if one can."""


def choose_failure_handling(plan: Plan, node: Node) -> Handling:
    """Return a run's reaction to failures. The result is the same for each of its nodes."""
    config = plan.config
    recovery = plan.algorithm.recovery
    voting_reason = (
        "--tune" if config.tune else "a run that ends by a rule (no --rounds, or --stop)" if config.stop else ""
    )
    if not node.message_shape[0] or config.rounds == OPEN_END or (recovery is Recovery.GOES_ON and not voting_reason):
        return Handling()
    name = repr(config.algorithm["name"])
    if recovery is Recovery.STOPS:
        return Handling(stops=True, obstacle=f"{name} cannot start again with these settings")
    from dmtl.algorithms.consensus.census import compute_link_capacity  # Most runs never regroup.

    obstacles = {
        "with Byzantine ranks": plan.byzantine,
        "with a screen": not plan.screen.linear,
        "with compressed messages": node.channel and node.channel.compressor,
        "with --stream": config.stream,
        "on a directed graph": plan.topology.directed,
        f"with {describe_unreliability(plan.conditions, config)}": describe_unreliability(plan.conditions, config),
        "with messages of one or two numbers": compute_link_capacity(node.message_shape, node.dtype) < 1,
    }
    if condition := next((text for text, is_present in obstacles.items() if is_present), ""):
        must_stop = recovery is not Recovery.GOES_ON
        obstacle = (
            f"{name if must_stop else voting_reason} needs all ranks to start again together, "
            f"which they cannot {condition}"
        )
        return Handling(stops=must_stop, obstacle=obstacle)
    return Handling(regroups=True)


def enable_regrouping(plan: Plan, nodes: Sequence[Node]) -> None:
    """Wrap the method of each node in one that can regroup. The nodes' states are unchanged."""
    network = _Network(plan)
    for node in nodes:
        node.algorithm = wrappers.Regrouped(node.algorithm, node.message_shape, network)


def count_rounds_for_rejoin(plan: Plan, round: int) -> int:
    """Return the total rounds that a run needs to regroup and catch up, if a rank rejoins in ``round``."""
    from dmtl.algorithms.consensus.census import Census

    return (
        Census.begin(round, round).compute_end_round(plan.info.diameter, 1)
        + 1
        + _Network(plan).count_catch_up_rounds(round, plan.info)
    )


def compute_remaining_step_share(plan: Plan, info: GraphInfo, round: int) -> float:
    """Return the fraction of the run's steps that ranks can still take on a part of the graph, from ``round`` on."""
    return (
        (1 - round / plan.config.rounds) * _count_rounds_per_step(plan, plan.info) / _count_rounds_per_step(plan, info)
    )


def _count_rounds_per_step(plan: Plan, info: GraphInfo) -> int:
    """Return the rounds that one step takes on a graph: several if it computes an exact average, else one."""
    return max(len(info.roots), 1) if Needs.STATIC in plan.algorithm.needs else 1


@dataclass(eq=False)
class _Graph:
    """The connected components that remain after some links fail, with the objects that were built for them.

    ``part`` (n,) is the component of each rank, and ``working`` (m,) marks the links that work in both directions.
    """

    part: NDArray[np.int64]
    working: NDArray[np.bool_]
    infos: dict[int, GraphInfo] = field(default_factory=dict)
    plans: dict[int, Plan] = field(default_factory=dict)
    nodes: dict[int, tuple[Node, NDArray[np.intp]]] = field(default_factory=dict)
    """The nodes by rank, whereas ``infos`` and ``plans`` are indexed by component."""


class _Network:
    """The plans and nodes of a run on the connected components that remain of its graph after failures.

    It reuses the results of the collective calls before round 0.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.rounds = plan.config.rounds
        self.start = plan.topology.mixing.links.start
        self.warm = not (plan.algorithm.recovery is Recovery.REPEATS or plan.config.tune or ends_on_true_rows(plan))

        def make_graph(silent_links: bytes) -> _Graph:
            return _Graph(*label_surviving_parts(plan.topology, np.frombuffer(silent_links, np.int64).tolist()))

        self._graph = lru_cache(_MAX_CACHED_GRAPHS)(make_graph)

    def describe_component(self, rank: int, silent: NDArray[np.int64]) -> GraphInfo:
        """Return the properties of the connected component of ``rank`` once the ``silent`` links have failed."""
        graph = self._graph(silent.tobytes())
        if (component := int(graph.part[rank])) not in graph.infos:
            survivors = Survivors(self._plan.topology, np.flatnonzero(graph.part == component), graph.working)
            graph.infos[component] = GraphInfo(survivors, dtype=self._plan.config.dtype)
        return graph.infos[component]

    def count_catch_up_rounds(self, changed: int, info: GraphInfo) -> int:
        """Return the rounds in which a restart on ``info`` regains the progress made before round ``changed``."""
        rounds_per_step = _count_rounds_per_step(self._plan, info)
        equivalent_rounds = changed // _count_rounds_per_step(self._plan, self._plan.info) * rounds_per_step
        return (
            min(equivalent_rounds, info.diameter + WARM_RESTART_STEPS * rounds_per_step)
            if self.warm
            else equivalent_rounds
        )

    def node(self, rank: int, silent: NDArray[np.int64]) -> tuple[Node, NDArray[np.intp]]:
        """Return a rank's node on its connected component, and the indices of its remaining neighbours among all.

        An isolated rank trains locally where the settings allow that.
        """
        graph = self._graph(silent.tobytes())
        plan = self._plan
        if rank not in graph.nodes:
            info = self.describe_component(rank, silent)
            component = int(graph.part[rank])
            assert isinstance(info.topology, Survivors)
            if component not in graph.plans:
                graph.plans[component] = plan.among(info)
            node = self._make_local_node(graph.plans[component], rank) if info.ranks == 1 else None
            graph.nodes[rank] = node or graph.plans[component].node(rank), info.topology.find_live_sources(rank)
        return graph.nodes[rank]

    def _make_local_node(self, plan: Plan, rank: int) -> Node | None:
        """Return a node of local training for an isolated rank, or None if it keeps the run's method.

        It does so if that method simply goes on after a failure, or if the settings rule out local training.

        A penalty that was chosen for many tasks would only harm the model of a single one.
        """
        if plan.algorithm.recovery is Recovery.GOES_ON or is_gap_criterion(plan.config.stop):
            return None
        try:
            return copy_plan(plan, method=Local(), algorithm=bind_and_wrap(Local(), plan.config, plan.info)).node(rank)
        except DmtlError:
            return None
