"""Assign ranks to processes. That changes no result, only the running time and which process reads which rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.data.collective import Collective
from dmtl.experiment.config import Config
from dmtl.network.conditions import parse_joins
from dmtl.network.weights import Links, linked

__all__ = ["by_rows", "divided", "placed"]

FEW = 0.02
"""If a smaller fraction of links crosses processes, reordering would save less time than it costs."""
_IMBALANCE = 1.05
"""The most costs of a process, as a multiple of the mean, unless a single rank makes the difference."""
_RESOLUTION = 100
"""METIS takes whole numbers, and gets this one for the mean cost."""


def placed(
    config: Config, rows: Sequence[int], links: Callable[[], Links], collective: Collective
) -> NDArray[np.int64]:
    """Return the process of each rank, given how many ``rows`` each has. The call is collective.

    Process 0 stands in for ranks that may join at any time. Only two processes compute the assignment and share it.
    """
    ranks = len(rows)
    if ranks < collective.size:
        raise CompatibilityError(f"there are {ranks} ranks and {collective.size} processes. Start at most {ranks}.")
    later = {rank for rank, round in parse_joins(config.join, ranks).items() if round is None}
    if not config.place and later >= set(range(collective.size, ranks)):
        return np.arange(ranks) * (np.arange(ranks) < collective.size)

    def divide() -> list[int]:
        assignment: list[int] = by_rows(rows, graph, collective.size).tolist()
        return assignment

    graph = links()  # All processes build it, so that all raise its errors.
    process = collective.broadcast(f"places of {ranks} ranks", "places", divide, [], list[int])
    if len(process) != ranks or set(process) != set(range(collective.size)):
        raise ConfigError("process 0 gives ranks no places. Start all processes with the same command.")
    return np.array(process, np.int64)


def by_rows(rows: Sequence[int], links: Links, processes: int) -> NDArray[np.int64]:
    """Return the process of each rank, keeping neighbours together and balancing the number of rows."""
    fixed_cost = max(1.0, float(np.mean(rows)))  # A round costs something even with few rows.
    return divided([count + fixed_cost for count in rows], links, processes)


def divided(costs: Sequence[float], links: Links, processes: int, near: bool = True) -> NDArray[np.int64]:
    """Return the process of each rank, balancing their ``costs``. No process is empty if there are enough ranks.

    Each process gets consecutive ranks. With ``near`` the graph is partitioned, if that leaves fewer links between
    processes.
    """

    def count_crossing(process: NDArray[np.int64]) -> int:
        return int((process[links.source] != process[links.target]).sum())

    consecutive = _cut(np.arange(len(costs)), costs, processes)
    if not near or len(costs) <= processes or count_crossing(consecutive) <= FEW * len(links.source):
        return consecutive
    undirected = linked(links.pairs, links.size, directed=False) if links.directed else links
    return min([consecutive, *_partition(costs, undirected, processes)], key=count_crossing)


def _partition(costs: Sequence[float], links: Links, processes: int) -> Iterator[NDArray[np.int64]]:
    """Yield balanced assignments: by both methods of METIS, or without it by the reverse Cuthill-McKee order."""
    try:
        import pymetis
    except ImportError:
        from scipy.sparse import csgraph, csr_array

        matrix = csr_array((np.ones(len(links.source)), links.source, links.start), shape=(links.size, links.size))
        yield _cut(csgraph.reverse_cuthill_mckee(matrix, symmetric_mode=True), costs, processes)
        return
    graph = pymetis.CSRAdjacency(links.start.tolist(), links.source.tolist())
    fair_share = sum(costs) / processes
    # METIS prints complaints about parts that it leaves empty, beside a rank that outweighs them.
    weights = np.ceil(_RESOLUTION * np.minimum(costs, fair_share) / np.mean(costs)).astype(np.int64).tolist()
    for recursive in (True, False):
        parts = np.array(pymetis.part_graph(processes, graph, vweights=weights, recursive=recursive)[1], np.int64)
        loads = np.bincount(parts, costs, processes)
        is_balanced = loads.min() > 0 and loads.max() < max(_IMBALANCE * fair_share, fair_share + max(costs))
        yield parts if is_balanced else _cut(np.argsort(parts, kind="stable"), costs, processes)


def _cut(order: NDArray[np.int64], costs: Sequence[float], processes: int) -> NDArray[np.int64]:
    """Return the process of each rank if each process gets consecutive ranks of ``order``."""
    before = np.concatenate(([0.0], np.cumsum(np.asarray(costs, np.float64)[order])))
    middle = (before[:-1] + before[1:]) / 2 / before[-1]
    sorted_assignment = np.minimum((middle * processes).astype(np.int64), processes - 1)
    if len(np.unique(sorted_assignment)) < min(processes, len(costs)):  # A few costs outweigh all others.
        sorted_assignment = np.arange(len(costs)) * processes // len(costs)
    assignment: NDArray[np.int64] = np.empty(len(sorted_assignment), np.int64)
    assignment[order] = sorted_assignment
    return assignment
