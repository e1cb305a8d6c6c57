"""Mixing weights of a graph: entry (i, j) is the weight that rank i gives to rank j.

Theory of operation
-------------------
A rule computes one number for each link, so weights take memory in proportion to the links, not to the square of the
ranks. Each self weight is what its row lacks. Called as a function, a rule returns the whole matrix, which suits small
graphs; ``rule.on(graph)`` returns the ``Mixing`` that a run uses.

The "weight" attribute of a link does not enter them: it couples two tasks and goes to ``View.couplings``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import update_wrapper
from math import fsum
from typing import TYPE_CHECKING, NamedTuple, TypeAlias, Union

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import distinct
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, Vec
from dmtl.network.spectrum import Laplacian

if TYPE_CHECKING:
    import networkx as nx

__all__ = [
    "Graph",
    "Links",
    "Mixing",
    "Rule",
    "adjacency",
    "as_text",
    "couplings_of",
    "eccentricity",
    "laplacian",
    "linked",
    "links_of",
    "max_degree",
    "metropolis",
    "suited",
    "uniform",
]

Matrix = NDArray[np.float64]
Ranks = NDArray[np.int64]
Graph: TypeAlias = Union["nx.Graph", "nx.DiGraph", "Links"]
"""a graph of networkx, or its links alone, where neither nodes nor links have attributes"""


class Links(NamedTuple):
    """The links of a graph, ordered by target and then by source; self-loops are left out."""

    start: Ranks
    """(n + 1,) the links to rank i are ``start[i]`` .. ``start[i + 1] - 1``"""
    source: Ranks
    """(m,)"""
    directed: bool

    @property
    def size(self) -> int:
        """Number of ranks."""
        return len(self.start) - 1

    @property
    def degree(self) -> Ranks:
        """(n,) number of ranks from which each one receives."""
        return np.diff(self.start)

    @property
    def target(self) -> Ranks:
        """(m,) the rank at the other end of each link."""
        return np.repeat(np.arange(self.size), self.degree)

    @property
    def pairs(self) -> Ranks:
        """(m, 2) source and target of each link; (s, t) with s < t, ascending, where the graph is undirected."""
        if self.directed:
            return np.stack((self.source, self.target), axis=1)
        target = self.target
        return np.stack((target, self.source), axis=1)[target < self.source]

    def sources_of(self, rank: int) -> list[int]:
        """Return the ranks from which one rank receives."""
        sources: list[int] = self.source[self.start[rank] : self.start[rank + 1]].tolist()
        return sources

    def reversed(self) -> Links:
        """Return the links in the other direction; the same if each goes both ways."""
        return _order_links(self.source, self.target, self.size, True) if self.directed else self


class Mixing(NamedTuple):
    """Mixing weights, link by link."""

    links: Links
    values: Vec
    """(m,) weight of each link"""
    own: Vec
    """(n,) self weight of each rank"""

    @property
    def symmetric(self) -> bool:
        """Whether the two ends of every link give each other the same weight."""
        links, back = self.links, np.lexsort((self.links.target, self.links.source))
        pairs = (links.source, links.target[back]), (links.target, links.source[back]), (self.values, self.values[back])
        return all(np.array_equal(*pair) for pair in pairs)

    def extremes(self) -> tuple[float, float]:
        """Return the lowest and the highest eigenvalue besides 1, with the mean weight of both directions."""
        second, largest = self.laplacian(np.ones(self.links.size, np.bool_)).ends
        return 1.0 - largest, 1.0 - second

    def row(self, rank: int) -> Vec:
        """Return (1 + k,) the weights that a rank gives, to itself first and then to its sources."""
        start, end = self.links.start[rank : rank + 2]
        weights: Vec = np.concatenate((self.own[rank : rank + 1], self.values[start:end]))
        return weights

    def given(self, rank: int, others: Sequence[int]) -> Vec:
        """Return (m,) the weights that a rank gives to m ``others``; 0 where it has no link."""
        start, end = self.links.start[rank : rank + 2]
        weights = dict(zip([rank, *self.links.source[start:end].tolist()], self.row(rank).tolist(), strict=True))
        return np.array([weights.get(other, 0.0) for other in others])

    def laplacian(self, among: Mask) -> Laplacian:
        """Return the Laplacian of the ranks ``among`` (n,), numbered anew, with the mean weight of both directions."""
        ends = np.stack((self.links.source, self.links.target), axis=1)
        kept = among[ends].all(axis=1)
        return Laplacian(int(among.sum()), (np.cumsum(among) - 1)[ends[kept]], self.values[kept] / 2)

    def dense(self) -> Matrix:
        """Return (n, n) the whole matrix."""
        matrix: Matrix = np.diag(self.own)
        matrix[self.links.target, self.links.source] = self.values
        return matrix


class Rule:
    """A rule for mixing weights: a function of the links that returns a weight for each."""

    def __init__(self, weigh: Callable[[Links], Vec]) -> None:
        self._weigh = weigh
        update_wrapper(self, weigh)

    def __call__(self, graph: Graph) -> Matrix:
        """Return (n, n) the weights of all ranks."""
        return self.on(graph).dense()

    def on(self, graph: Graph) -> Mixing:
        """Return the weights of a graph."""
        links = links_of(graph)
        values = self._weigh(links)
        # fsum rounds once, which leaves the exact sum of a row nearest to 1.
        ends = zip(links.start[:-1].tolist(), links.start[1:].tolist(), strict=True)
        negative = (-values).tolist()
        own = [fsum([1.0, *negative[start:end]]) for start, end in ends]
        return Mixing(links, values, np.array(own))


def links_of(graph: Graph) -> Links:
    """Return the links of a graph; raise ConfigError unless its nodes are 0 .. n-1."""
    if isinstance(graph, Links):
        return graph
    n = len(graph)
    if n == 0 or set(graph) != set(range(n)):
        raise ConfigError(
            f"the graph's {n} nodes are not named 0 .. {max(n - 1, 0)}. A rank is a number from 0 on: "
            f"use networkx.convert_node_labels_to_integers."
        )
    return linked(np.array([edge[:2] for edge in graph.edges], np.int64).reshape(-1, 2), n, bool(graph.is_directed()))


def linked(pairs: Ranks, n: int, directed: bool) -> Links:
    """Return the links among n ranks from (m, 2) their ends, source first; self-loops are left out."""
    source, target = pairs[pairs[:, 0] != pairs[:, 1]].T
    if not directed:
        source, target = np.concatenate((source, target)), np.concatenate((target, source))
    return _order_links(target, source, n, directed)


def _order_links(target: Ranks, source: Ranks, n: int, directed: bool) -> Links:
    """Return links by target and then by source, each once."""
    each = distinct(target * n + source)
    start = np.concatenate(([0], np.cumsum(np.bincount(each // n, minlength=n))))
    return Links(start.astype(np.int64), each % n, directed)


def eccentricity(links: Links, ranks: Iterable[int]) -> int:
    """Return the rounds until a message of every rank has reached each of ``ranks``, in a connected graph.

    Of all ranks it is the diameter. Loading networkx would take a rank longer than this.
    """
    sources = [part.tolist() for part in np.split(links.source, links.start[1:-1])]
    longest = 0
    for rank in ranks:
        known, new, rounds = {rank}, {rank}, 0
        while new := {source for one in new for source in sources[one]} - known:
            known |= new
            rounds += 1
        longest = max(longest, rounds)
    return longest


def couplings_of(graph: Graph, pairs: Sequence[Sequence[int]]) -> list[float]:
    """Return the graph's own weights of some links, 1 where it has none."""
    if isinstance(graph, Links):
        return [1.0] * len(pairs)
    return [graph.edges[source, target].get("weight", 1.0) for source, target in pairs]


def as_text(graph: Graph) -> str:
    """Return all links with their attributes, the same for the same graph."""
    if isinstance(graph, Links):
        return repr(sorted(f"({source}, {target}, {{}})" for source, target in graph.pairs.tolist()))
    return repr(sorted(map(repr, graph.edges(data=True))))


def adjacency(graph: Graph) -> NDArray[np.bool_]:
    """Return (n, n) whether rank i receives messages of rank j; self-loops are left out."""
    links = links_of(graph)
    matrix = np.zeros((links.size, links.size), dtype=np.bool_)
    matrix[links.target, links.source] = True
    return matrix


@Rule
def metropolis(links: Links) -> Vec:
    """Metropolis-Hastings weights: W_ij = 1 / (1 + max(deg_i, deg_j)) on links, W_ii = 1 - sum_j W_ij.

    Doubly stochastic with positive self weights, computed from the two degrees of each link. Undirected graphs only.
    Reference: Xiao, Boyd and Lall, IPSN, 2005.
    """
    degree = _check_undirected(links, "metropolis").degree
    return 1.0 / (1.0 + np.maximum(degree[links.target], degree[links.source]))


@Rule
def uniform(links: Links) -> Vec:
    """Equal weights: W_ii = W_ij = 1 / (1 + deg_i) for all in-neighbours j, deg_i being the in-degree.

    Rows sum to one, columns only if all degrees are equal: otherwise the consensus is a mean in which ranks with more
    neighbours have more weight. For any graph.
    Reference: Blondel, Hendrickx, Olshevsky and Tsitsiklis, CDC, 2005.
    """
    return 1.0 / (1.0 + links.degree[links.target])


@Rule
def max_degree(links: Links) -> Vec:
    """Maximum-degree weights: W = I - L / (1 + D), D being the largest degree.

    Doubly stochastic with positive self weights. Undirected graphs only.
    Reference: Xiao and Boyd, Systems & Control Letters, 2004.
    """
    degree = _check_undirected(links, "max-degree").degree
    return np.full(len(links.source), 1.0 / (1.0 + degree.max()))


@Rule
def laplacian(links: Links) -> Vec:
    """Best constant weights: W = I - eps L with eps = 2 / (mu_2 + mu_n), L the Laplacian.

    mu_2 and mu_n are its smallest non-zero and its largest eigenvalue. Doubly stochastic; of all W = I - eps L this one
    reaches consensus fastest. Undirected graphs only. Of thousands of ranks bounds replace both eigenvalues.
    Differences from the paper: eps is at most (1 - 1/n) / D, D being the largest degree, so that every self weight is
    at least 1/n. Without this cap a star has a negative self weight and an even ring has zeros. Complete graphs are not
    affected.
    Reference: Xiao and Boyd, Systems & Control Letters, 2004.
    """
    n, degree = links.size, _check_undirected(links, "laplacian").degree
    if not degree.any():
        return np.zeros(0)
    spectrum = Laplacian(n, links.pairs, np.ones(len(links.source) // 2))
    # Rounded, because eigenvalues differ in their last bits from machine to machine and ranks must agree.
    best = round(2.0 / sum(spectrum.bounds if spectrum.values is None else spectrum.ends), 12)
    return np.full(len(links.source), min(best, (1.0 - 1.0 / n) / float(degree.max())))


def suited(name: str, graph: Graph) -> str:
    """Return the name of the weights; for 'auto' it is 'metropolis', or 'uniform' where links have a direction."""
    if name != "auto":
        return name
    directed = graph.directed if isinstance(graph, Links) else graph.is_directed()
    return "uniform" if directed else "metropolis"


def _check_undirected(links: Links, name: str) -> Links:
    """Return the links of an undirected graph; raise ConfigError for a directed one."""
    if links.directed:
        raise ConfigError(f"the weights '{name}' need an undirected graph, got a directed one. Use 'uniform'.")
    return links
