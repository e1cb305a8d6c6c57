"""A graph with its mixing weights, the view that each rank has of it, and its properties in numbers.

All of it is global knowledge, used before round 0 only. In a directed graph the link j -> i carries messages of j to i.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from math import ceil, fsum, log
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec, View
from dmtl.legacy import former_keywords
from dmtl.network.generators.common import from_edges
from dmtl.network.spectrum import DENSE, Laplacian
from dmtl.network.weights import Graph, Links, Mixing, as_text, couplings_of, linked, links_of

if TYPE_CHECKING:
    import networkx as nx

__all__ = ["Facts", "Topology", "as_networkx", "facts"]

Matrix = NDArray[np.float64]


@former_keywords(matrix="weights")
class Topology:
    """A communication graph with its mixing weights.

    Parameters
    ----------
    graph : networkx.Graph or networkx.DiGraph
        A graph on the vertices ``0 .. n - 1``. A directed edge ``j -> i`` carries messages from ``j`` to ``i``.
    weights : ndarray of shape (n, n), or Mixing
        The mixing matrix. Row ``i`` has the weights that rank ``i`` gives to itself and to its sources, and sums to
        one.

    Attributes
    ----------
    given : networkx.Graph, networkx.DiGraph or Links
        The graph as it was given.
    mixing : Mixing
        The weights in a sparse format.

    Raises
    ------
    ConfigError
        If a row does not sum to one, or gives weight to a rank without a link.

    Examples
    --------
    >>> import networkx as nx
    >>> import numpy as np
    >>> from dmtl import Topology
    >>> weights = np.array([[2, 1, 0], [1, 1, 1], [0, 1, 2]]) / 3
    >>> topology = Topology(nx.path_graph(3), weights)
    >>> topology.size, topology.sources(1)
    (3, (0, 2))
    """

    def __init__(self, graph: Graph, weights: Mixing | Matrix) -> None:
        self.given = graph
        self.mixing = weights if isinstance(weights, Mixing) else _make_mixing(graph, weights)
        self._outgoing = self.mixing.links.reversed()

    @cached_property
    def graph(self) -> nx.Graph | nx.DiGraph:
        """The graph as an object of networkx. It is created on first use if only its links were given."""
        return as_networkx(self.given)

    @property
    def node_links(self) -> dict[str, Any]:
        """The graph in the node-link format that networkx uses for JSON."""
        given = self.given
        if isinstance(given, Links):
            nodes = [{"id": rank} for rank in range(given.size)]
            edges = [{"source": source, "target": target} for source, target in given.pairs.tolist()]
            return {"directed": given.directed, "multigraph": False, "graph": {}, "nodes": nodes, "edges": edges}
        from networkx import node_link_data

        content: dict[str, Any] = node_link_data(given, edges="edges")
        return content

    @property
    def text(self) -> str:
        """All links and their attributes as text, for hashing."""
        return as_text(self.given)

    @property
    def directed(self) -> bool:
        """Whether the graph is directed."""
        return self.mixing.links.directed

    @cached_property
    def matrix(self) -> Matrix:
        """The mixing weights as a dense matrix of shape (n, n). It is created on first use."""
        return self.mixing.dense()

    @property
    def size(self) -> int:
        """The number of ranks."""
        return self.mixing.links.size

    def sources(self, rank: int) -> tuple[int, ...]:
        """Return the ranks that send to a rank.

        Parameters
        ----------
        rank : int
            The rank.

        Returns
        -------
        tuple of int
            Its in-neighbours, in ascending order.
        """
        return _neighbours(self.mixing.links, rank)

    def targets(self, rank: int) -> tuple[int, ...]:
        """Return the ranks to which a rank sends.

        Parameters
        ----------
        rank : int
            The rank.

        Returns
        -------
        tuple of int
            Its out-neighbours, in ascending order.
        """
        return _neighbours(self._outgoing, rank)

    def view(self, rank: int, seed: int = 0, stochastic: bool = False, colluders: tuple[int, ...] = ()) -> View:
        """Create a rank's view of round 0.

        Parameters
        ----------
        rank : int
            The rank.
        seed : int, default=0
            The seed of the run.
        stochastic : bool, default=False
            Whether gradients are taken on mini-batches.
        colluders : tuple of int, optional
            The Byzantine ranks, if this rank knows them.

        Returns
        -------
        View
            The view, with read-only arrays and full trust in every neighbour.

        Raises
        ------
        ConfigError
            If there is no such rank.
        """
        if not 0 <= rank < self.size:
            raise ConfigError(f"there is no rank {rank} among {self.size}. A rank is 0 .. {self.size - 1}.")
        sources, targets = self.sources(rank), self.targets(rank)
        return View(
            rank=rank,
            sources=sources,
            targets=targets,
            weights=_freeze(self.mixing.row(rank)),
            out_weights=_freeze(self._shares(rank, targets)),
            couplings=_freeze(couplings_of(self.given, [(source, rank) for source in sources])),
            seed=seed,
            stochastic=stochastic,
            colluders=colluders,
            trust=_freeze(np.ones(len(sources))),
            round=0,
        )

    def _shares(self, rank: int, targets: tuple[int, ...]) -> list[float]:
        """Return (1 + k_out,) the column of ``rank`` if it sums to one, else equal shares: push-sum keeps its mass."""
        start = int(self._outgoing.start[rank])
        column = [float(self.mixing.own[rank]), *self._received[start : start + len(targets)].tolist()]
        return column if abs(fsum(column) - 1.0) < 1e-12 else [1.0 / len(column)] * len(column)

    @cached_property
    def _received(self) -> Vec:
        """(m,) the weight of each link, ordered by source and then by target."""
        return self.mixing.values[np.argsort(self.mixing.links.source, kind="stable")]


def as_networkx(graph: Graph) -> nx.Graph | nx.DiGraph:
    """Return a graph of networkx with the links of ``graph``, or ``graph`` itself if it is one."""
    return from_edges(graph.size, graph.pairs.tolist(), graph.directed) if isinstance(graph, Links) else graph


def _make_mixing(graph: Graph, matrix: Matrix) -> Mixing:
    """Return the weights in a matrix (n, n); raise ConfigError if they do not fit the graph."""
    links = links_of(graph)
    if matrix.shape != (links.size, links.size):
        raise ConfigError(f"the weights have shape {matrix.shape} for {links.size} ranks. Make them square.")
    worst = float(np.abs(matrix.sum(axis=1) - 1.0).max())
    if not worst < 1e-9:
        raise ConfigError(f"a row of the weights misses 1 by {worst:.3g}. Divide each row by its sum.")
    mixing = Mixing(links, matrix[links.target, links.source], matrix.diagonal().copy())
    if len(stray := np.argwhere(matrix != mixing.dense())):
        i, j = stray[0].tolist()
        raise ConfigError(f"rank {i} gives weight to rank {j}, but there is no link {j} -> {i}. Add it or put 0.")
    return mixing


def _neighbours(links: Links, rank: int) -> tuple[int, ...]:
    """Return the ranks at the other ends of a rank's links."""
    start, end = links.start[rank : rank + 2].tolist()
    return tuple(links.source[start:end].tolist())


def _freeze(values: Any) -> Matrix:
    array = np.array(values, dtype=np.float64)
    array.setflags(write=False)
    return array


@dataclass(frozen=True, slots=True)
class Facts:
    """Properties of a topology. Degrees are in-degrees, and self-loops are left out.

    Above ``spectrum.DENSE`` ranks the diameter is a lower bound, at least half of it if links go both ways. The three
    numbers from the second eigenvalue are None there unless the weights are symmetric.
    """

    ranks: int
    edges: int
    """links; in a directed graph each direction is one"""
    least_degree: int
    greatest_degree: int
    mean_degree: float
    diameter: int | None
    """longest shortest path in links; None where some pair of ranks has no path"""
    directed: bool
    bipartite_without_self_weight: bool
    """bipartite and all self weights 0: plain averaging oscillates and does not converge"""
    doubly_stochastic: bool
    """rows and columns of the weights sum to one"""
    second_eigenvalue: float | None
    """second largest absolute eigenvalue of the weights: the factor by which disagreement shrinks in a round"""
    spectral_gap: float | None
    """1 - second_eigenvalue"""
    rounds_to_1e6: int | None
    """rounds until disagreement has shrunk by a factor of 1e6; None: never"""
    algebraic_connectivity: float
    """mu_2, the second smallest eigenvalue of the Laplacian with unit weights and undirected links; 0 for one rank"""
    vertex_connectivity: int | None
    """fewest ranks whose removal disconnects the rest; n - 1 for a complete graph, None above 200 ranks"""


def facts(topology: Topology) -> Facts:
    """Return the properties of a topology."""
    import networkx as nx  # here, because only the facts need it

    (links, values, own), n = topology.mixing, topology.size
    plain = as_networkx(links)
    columns = own + np.bincount(links.source, values, n)
    either = linked(links.pairs, n, directed=False).pairs
    second = _second_eigenvalue(topology)
    return Facts(
        ranks=n,
        edges=len(links.pairs),
        least_degree=int(links.degree.min()),
        greatest_degree=int(links.degree.max()),
        mean_degree=float(links.degree.mean()),
        diameter=_diameter(links),
        directed=links.directed,
        bipartite_without_self_weight=not own.any() and bool(nx.is_bipartite(plain)),
        doubly_stochastic=bool(np.allclose(columns, 1.0, rtol=0.0, atol=1e-12)),
        second_eigenvalue=second,
        spectral_gap=None if second is None else 1.0 - second,
        rounds_to_1e6=None if second is None else _rounds(second),
        algebraic_connectivity=Laplacian(n, either, np.ones(len(either))).ends[0],
        vertex_connectivity=int(nx.node_connectivity(plain)) if n <= 200 else None,
    )


def _diameter(links: Links) -> int | None:
    """Return the longest shortest path; on a large graph the longest to the rank that is farthest from rank 0."""
    from scipy.sparse import csr_array  # here, because only the facts need it
    from scipy.sparse.csgraph import shortest_path

    graph = csr_array((np.ones(len(links.source)), links.source, links.start), (links.size, links.size))
    if links.size <= DENSE:
        longest = shortest_path(graph, "D", unweighted=True).max()
    else:
        first = shortest_path(graph.T, "D", unweighted=True, indices=0)
        back = shortest_path(graph, "D", unweighted=True, indices=[0, int(first.argmax())])
        longest = max(first.max(), back.max())
    return int(longest) if np.isfinite(longest) else None


def _second_eigenvalue(topology: Topology) -> float | None:
    mixing = topology.mixing
    if topology.size <= DENSE:
        values = np.linalg.eigvalsh(topology.matrix) if mixing.symmetric else np.linalg.eigvals(topology.matrix)
        return float(np.sort(np.abs(values))[-2]) if topology.size > 1 else 0.0
    if not mixing.symmetric:
        return None
    return max(map(abs, mixing.extremes()))


def _rounds(second: float) -> int | None:
    if second < 1e-12:
        return 1
    return ceil(log(1e-6) / log(second)) if second < 1.0 - 1e-12 else None
