"""What a run does when a rank dies or returns: what its method declares, and what its settings leave of that.

A method that does not simply go on needs ranks that regroup, and so do --stop and --tune, whose questions all ranks
must ask in the same rounds. Ranks can regroup where silence means that a rank has gone, and where they trust each
other. Elsewhere such a method stops at a death, and no rank may return.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.consensus.census import Census, capacity
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.coupled.local import Local
from dmtl.algorithms.wrappers.certified import CertifiedStop
from dmtl.algorithms.wrappers.regrouped import Regrouped
from dmtl.core.errors import DmtlError
from dmtl.core.node import Node
from dmtl.core.types import Needs, Recovery
from dmtl.experiment.config import OPEN_END
from dmtl.experiment.plan import Plan
from dmtl.experiment.stages.method import on_graph
from dmtl.experiment.termination import unreliable
from dmtl.network.survivors import Survivors, parts

__all__ = ["Handling", "handling", "regroup", "rounds_needed", "steps_left"]

STEPS = 30
"""steps in which a method that starts from its models is taken to have made up for the new start"""
_REMEMBERED = 16
"""graphs whose parts a process remembers: each step of a census may bring another one"""


@dataclass(frozen=True)
class Handling:
    """How the ranks of a run handle a death and a return."""

    regroups: bool = False
    """whether they start again on the graph that is left"""
    stops: bool = False
    """whether they stop at a death"""
    obstacle: str = ""
    """why a rank cannot go on from an earlier round than the others, a clause; empty if it can"""


def handling(job: Plan, node: Node) -> Handling:
    """Return what a run does, the same for any of its nodes."""
    config, recovery = job.config, job.algorithm.recovery
    asks = "--tune" if config.tune else "a run that ends by a rule (no --rounds, or --stop)" if config.stop else ""
    if not node.message_shape[0] or config.rounds == OPEN_END or (recovery is Recovery.GOES_ON and not asks):
        return Handling()
    name = repr(config.algorithm["name"])
    if recovery is Recovery.STOPS:
        return Handling(stops=True, obstacle=f"{name} cannot start again with these settings")
    obstacles = {
        "beside Byzantine ranks": job.byzantine,
        "with a screen": not job.screen.linear,
        "with compressed messages": job.compressor,
        "with --stream": config.stream,
        "on a directed graph": job.topology.directed,
        f"with {unreliable(job.conditions, config)}": unreliable(job.conditions, config),
        "with messages of one or two numbers": capacity(node.message_shape, node.dtype) < 1,
    }
    if where := next((text for text, present in obstacles.items() if present), ""):
        stops = recovery is not Recovery.GOES_ON
        needs = f"{name if stops else asks} needs all ranks to start again together, which they cannot {where}"
        return Handling(stops=stops, obstacle=needs)
    return Handling(regroups=True)


def regroup(job: Plan, nodes: Sequence[Node]) -> None:
    """Give the nodes of a process the method that regroups; their states stay as they are."""
    network = _Network(job)
    for node in nodes:
        node.algorithm = Regrouped(node.algorithm, node.message_shape, network)


def rounds_needed(job: Plan, round: int) -> int:
    """Return the rounds that a run must have, if all ranks are to start again after a return in that ``round``."""
    return Census.begun(round, round).end(job.info.diameter, 1) + 1 + _Network(job).enough(round, job.info)


def steps_left(job: Plan, info: GraphInfo, round: int) -> float:
    """Return the steps that ranks take on a part of the graph from a ``round`` on, as a share of those of the run."""
    return (1 - round / job.config.rounds) * _step(job, job.info) / _step(job, info)


def _step(job: Plan, info: GraphInfo) -> int:
    """Return the rounds of a step on a graph, where it takes an exact average."""
    return max(len(info.roots), 1) if Needs.STATIC in job.algorithm.needs else 1


@dataclass(eq=False)
class _Graph:
    """The parts into which some silent links divide the graph, and what has been made for them."""

    part: NDArray[np.int64]
    working: NDArray[np.bool_]
    infos: dict[int, GraphInfo] = field(default_factory=dict)
    plans: dict[int, Plan] = field(default_factory=dict)
    nodes: dict[int, tuple[Node, NDArray[np.intp]]] = field(default_factory=dict)
    """by rank; the two before by part"""


class _Network:
    """The plan of a run on the parts of its graph. It asks no other process: their answers are those before round 0."""

    def __init__(self, job: Plan) -> None:
        self._job, self.rounds, self.start = job, job.config.rounds, job.topology.mixing.links.start
        self.warm = job.algorithm.recovery is not Recovery.REPEATS and not job.config.tune

        def graph(silent: bytes) -> _Graph:
            return _Graph(*parts(job.topology, np.frombuffer(silent, np.int64).tolist()))

        self._graph = lru_cache(_REMEMBERED)(graph)

    def info(self, rank: int, silent: NDArray[np.int64]) -> GraphInfo:
        graph = self._graph(silent.tobytes())
        if (part := int(graph.part[rank])) not in graph.infos:
            survivors = Survivors(self._job.topology, np.flatnonzero(graph.part == part), graph.working)
            graph.infos[part] = GraphInfo(survivors, dtype=self._job.config.dtype)
        return graph.infos[part]

    def enough(self, changed: int, info: GraphInfo) -> int:
        step = _step(self._job, info)
        before = changed // _step(self._job, self._job.info) * step
        return min(before, info.diameter + STEPS * step) if self.warm else before

    def node(self, rank: int, silent: NDArray[np.int64]) -> tuple[Node, NDArray[np.intp]]:
        graph, job = self._graph(silent.tobytes()), self._job
        if rank not in graph.nodes:
            info, part = self.info(rank, silent), int(graph.part[rank])
            assert isinstance(info.topology, Survivors)
            if part not in graph.plans:
                graph.plans[part] = job.among(info)
            node = self._alone(graph.plans[part], rank) if info.ranks == 1 else None
            graph.nodes[rank] = node or graph.plans[part].node(rank), info.topology.rows(rank)
        return graph.nodes[rank]

    def _alone(self, job: Plan, rank: int) -> Node | None:
        """Return the node of 'local' for a rank without neighbours, unless the settings need the run's own method.

        A penalty that was chosen for many tasks would only hold back the model of a single one.
        """
        if job.algorithm.recovery is Recovery.GOES_ON or isinstance(job.algorithm, CertifiedStop):
            return None
        try:
            return job._replace(method=Local(), algorithm=on_graph(Local(), job.config, job.info)).node(rank)
        except DmtlError:
            return None
