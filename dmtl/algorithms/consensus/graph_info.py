"""What a method may know of the graph before round 0: numbers that every rank computes, with equal results."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.consensus.roots import averaging_roots, stabilise_roots
from dmtl.core._needs import Sharing
from dmtl.core.types import Algorithm, Method, Task, Vec
from dmtl.network.spectrum import Laplacian
from dmtl.network.survivors import Survivors
from dmtl.network.topology import Topology
from dmtl.network.weights import Graph, couplings_of, eccentricity, metropolis

__all__ = ["CentralMethod", "GraphInfo", "GraphMethod", "graph_info"]

_LARGE = 300
"""ranks above which bounds replace the diameter and the lowest eigenvalue"""


@dataclass(frozen=True, eq=False)
class GraphInfo:
    """Numbers of a connected, undirected graph, each computed when a method first asks for it."""

    topology: Topology
    changes: bool = False
    """whether a link may be inactive in some round, or a rank join later"""
    dtype: str = "float64"
    """of the messages"""
    is_attacked: bool = False
    """whether some rank may withhold its messages, so that no average is exact"""

    @cached_property
    def ranks(self) -> int:
        """Number of ranks."""
        return self.topology.size

    @property
    def members(self) -> Sequence[int]:
        """The numbers that its ranks have in the run: others than here, if they are the survivors of a death."""
        return self.topology.members.tolist() if isinstance(self.topology, Survivors) else range(self.ranks)

    @cached_property
    def diameter(self) -> int:
        """Rounds in which a message reaches every rank; up to twice as many on a large graph."""
        links = self.topology.mixing.links
        return eccentricity(links, range(self.ranks)) if self.ranks <= _LARGE else 2 * eccentricity(links, [0])

    @cached_property
    def roots(self) -> tuple[float, ...]:
        """One for each round of an exact average."""
        roots = averaging_roots(self.laplacian(np.ones(len(self.edges))), self.dtype)
        return stabilise_roots(roots) if self.is_attacked else roots

    def laplacian(self, weights: Vec) -> Laplacian:
        """Return the Laplacian with these ``weights`` (m,) of the ``edges``."""
        return Laplacian(self.ranks, self.edges, weights)

    @cached_property
    def edges(self) -> NDArray[np.int64]:
        """(m, 2) links (s, t), s < t."""
        return self.topology.mixing.links.pairs

    @cached_property
    def couplings(self) -> Vec:
        """(m,) the graph's own edge weights, 1 where it has none."""
        return np.array(couplings_of(self.topology.given, self.edges.tolist()), np.float64)

    @cached_property
    def mixing(self) -> Vec:
        """(m,) the mixing weight of each link, the mean of its two directions."""
        links, values, _ = self.topology.mixing
        back = values[np.lexsort((links.target, links.source))]
        return ((values + back) / 2)[links.target < links.source]

    @cached_property
    def lowest(self) -> float:
        """Smallest eigenvalue of the mixing weights, if these are symmetric; up to 0.02 less on a large graph."""
        # Rounded, because eigenvalues differ in their last bits between machines.
        if self.ranks <= _LARGE:
            return round(float(np.linalg.eigvalsh(self.topology.matrix)[0]), 9)
        from scipy.sparse import csr_array, diags_array
        from scipy.sparse.linalg import eigsh

        links, values, own = self.topology.mixing
        if not values.any():
            return 1.0
        rest = diags_array(1 - own) - csr_array((values, links.source, links.start), (self.ranks, self.ranks))
        start = np.random.default_rng(0).standard_normal(self.ranks)
        largest = float(eigsh(rest, 1, which="LA", v0=start, tol=1e-3)[0][0])
        gershgorin = 2 * float(own.min()) - 1
        return max(gershgorin, round(round(1 - largest, 9) - 0.01, 2))


class GraphMethod(Method):
    """A method whose algorithm is made for one graph, from numbers that all ranks compute before round 0."""

    __slots__ = ()

    @abstractmethod
    def on_graph(self, info: GraphInfo) -> Algorithm[Any]:
        """The algorithm for that graph."""

    def _bind_to_graph(self, info: GraphInfo) -> Algorithm[Any]:
        return self.on_graph(info)


class CentralMethod(Method):
    """A method that sees the data of all tasks, for comparison: all of them run in one process."""

    __slots__ = ()

    _sharing: ClassVar[Sharing] = Sharing.ROWS

    @abstractmethod
    def with_tasks(self, tasks: Sequence[Task], info: GraphInfo) -> Sequence[Algorithm[Any]]:
        """The algorithm of each rank."""

    def exposure(self) -> str:
        """Return what false data do."""
        return "sees the data of all ranks: malicious messages change nothing, and false data affect every model."


def graph_info(graph: Graph, mixing: NDArray[np.float64] | None = None, changes: bool = False) -> GraphInfo:
    """Return the numbers of a connected, undirected graph with the nodes 0 .. n-1.

    ``mixing`` (n, n) are its mixing weights, by default 'metropolis'.
    """
    return GraphInfo(Topology(graph, metropolis.on(graph) if mixing is None else mixing), changes)
