"""Whether values spread in a graph whose ranks reject some of their neighbours: r-robustness and connectivity.

A set of ranks is r-reachable if one of its members receives from r or more ranks outside it, its outsiders. A graph is
r-robust if of any two disjoint, non-empty sets of ranks at least one is r-reachable. A rule that disregards up to b
neighbours that differ from all others never changes two sets without a member that receives from more than b outsiders;
so consensus needs (b + 1)-robustness, with or without Byzantine ranks. (r, s)-robustness requires that in the two sets
together at least s members receive from r outsiders each, unless all members of one set do.

Deciding it is coNP-hard. Differences from the papers: the smallest reach among all subsets of each set is computed for
all sets at once, by a minimum over subsets, bit after bit. This takes n 2^n steps, and trying all pairs 3^n. Larger
graphs get bounds. The lower one is mu_2 / 2: on average the members of the smaller of two sets receive from that many
outsiders or more. The upper one comes from some pairs of sets.

LeBlanc, Zhang, Koutsoukos and Sundaram, "Resilient asymptotic consensus in robust networks", IEEE Journal on Selected
Areas in Communications 31, 2013; Shahrivar, Pirani and Sundaram, "Robustness and algebraic connectivity of random
interdependent networks", arXiv:1508.03650, 2015, for mu_2 as a bound.
"""

from __future__ import annotations

from math import ceil
from typing import NamedTuple

import networkx as nx
import numpy as np
from networkx.algorithms.connectivity import build_auxiliary_node_connectivity, local_node_connectivity
from networkx.algorithms.flow import build_residual_network
from numpy.typing import NDArray

__all__ = ["EXACT", "Bounds", "algebraic_connectivity", "connectivity", "joint_robustness", "margin", "robustness"]

EXACT = 20
"""largest number of ranks for which all sets are tried"""
_NONE = 10_000
"""more outsiders than any rank has"""

Links = NDArray[np.bool_]
"""(n, n) whether rank i receives from rank j, as ``topology.adjacency`` gives it"""
Counts = NDArray[np.int64]
Reach = NDArray[np.int16]
"""(2^n,) a number for each set of ranks; rank i is in set s if bit i of s is set"""


class Bounds(NamedTuple):
    """A lower and an upper bound on a number."""

    least: int
    most: int

    @property
    def exact(self) -> bool:
        """Whether the two bounds are equal."""
        return self.least == self.most

    def __str__(self) -> str:
        return str(self.least) if self.exact else f"{self.least} .. {self.most}"


def robustness(links: Links) -> Bounds:
    """Return the largest r for which the graph is r-robust; 1 for a single rank, by convention."""
    return margin(links, np.zeros(len(links), np.int64)) if len(links) > 1 else Bounds(1, 1)


def margin(links: Links, need: Counts) -> Bounds:
    """Return the minimum over pairs of disjoint sets of the largest margin of a member, for two ranks or more.

    The margin of a rank is the number of its outsiders minus ``need`` (n,), the number that changes its value. If it is
    at least 0, no two sets are stuck. With a need of 0 it is the robustness.
    """
    need = np.minimum(need, _NONE // 2)
    if len(links) <= EXACT:
        worst = _worst(_reach(links, need))
        return Bounds(worst, worst)
    most = min(_of_sweep(links, need), _of_singles(links, need))
    return Bounds(min(most, _of_cuts(links) - int(need.max())), most)


def joint_robustness(links: Links, r: int) -> int | None:
    """Return the largest s <= n for which the graph is (r, s)-robust, 0 if it is not r-robust; None if n is too large.

    With f Byzantine ranks in all, each of which sends the same message to all neighbours, W-MSR reaches consensus if
    and only if the graph is (f + 1, f + 1)-robust.
    """
    n = len(links)
    if n > EXACT:
        return None
    if n < 2:
        return n
    count, size = np.zeros(1 << n, np.int16), np.zeros(1 << n, np.int16)
    for rank in range(n):
        _with(count, rank)[...] += _outsiders(links, rank) >= r
        _with(size, rank)[...] += 1
    count[count == size] = _NONE  # the definition exempts such a set
    count[0] = _NONE
    return min(n, int((count[1:-1] + _least_of_subsets(count)[-2:0:-1]).min()))


def connectivity(links: Links, lost: int = 0) -> int | None:
    """Return how few ranks disconnect the others, after the worst loss of ``lost`` ranks; None above 200 ranks.

    The worst loss is of members of a smallest cut, so each rank reduces the number by one.
    """
    if len(links) > 200:
        return None
    if len(links) < 2:
        return 0
    if np.array_equal(links, links.T):
        return max(int(nx.node_connectivity(nx.from_numpy_array(links))) - lost, 0)
    return max(_directed_connectivity(links) - lost, 0)


def _directed_connectivity(links: Links) -> int:
    """Return how few ranks, once lost, leave a rank that another one does not reach.

    networkx follows paths from one rank to the others and not back, and so finds a number that is too large. Among more
    ranks than the true number, one is in no smallest cut, and the paths from and to it give the number: Even, "An
    algorithm for determining whether the connectivity of a graph is at least k", SIAM J. Computing 4, 1975.
    """
    graph = nx.from_numpy_array(links.T, create_using=nx.DiGraph)
    ways, fewest = build_auxiliary_node_connectivity(graph), len(links) - 1
    residual, rank = build_residual_network(ways, "capacity"), 0
    while rank <= fewest:
        for other in range(len(links)):
            for one, two in ((rank, other), (other, rank)):
                if one != two and not graph.has_edge(one, two):
                    paths = local_node_connectivity(graph, one, two, auxiliary=ways, residual=residual, cutoff=fewest)
                    fewest = min(fewest, int(paths))
        rank += 1
    return fewest


def algebraic_connectivity(links: Links) -> float:
    """Return mu_2, the second smallest eigenvalue of the undirected Laplacian with unit weights; 0 for one rank."""
    if len(links) < 2:
        return 0.0
    return round(float(np.linalg.eigvalsh(_laplacian(links))[1]), 9) + 0.0  # so that a rounding error decides no bound


def _laplacian(links: Links) -> NDArray[np.float64]:
    either = (links | links.T).astype(np.float64)
    laplacian: NDArray[np.float64] = np.diag(either.sum(axis=1)) - either
    return laplacian


def _with(table: Reach, rank: int) -> Reach:
    """Return a view of the entries of the sets that contain ``rank``."""
    return table.reshape(-1, 2, 1 << rank)[:, 1]


def _outsiders(links: Links, rank: int) -> NDArray[np.uint8]:
    """Return the number of outsiders of ``rank`` in each set that contains it, in the shape of ``_with``."""
    n = len(links)
    sets = np.arange(1 << n, dtype=np.uint32).reshape(-1, 2, 1 << rank)[:, 1]
    senders = np.uint32(sum(1 << int(other) for other in np.flatnonzero(links[rank])))
    count: NDArray[np.uint8] = np.bitwise_count(senders & ~sets)
    return count


def _reach(links: Links, need: Counts) -> Reach:
    """Return the largest margin of a member of each set; the empty set is excluded by a huge one."""
    n = len(links)
    reach = np.full(1 << n, -_NONE, np.int16)
    for rank in range(n):
        inside = _with(reach, rank)
        np.maximum(inside, _outsiders(links, rank) - np.int16(need[rank]), out=inside)
    reach[0] = _NONE
    return reach


def _worst(reach: Reach) -> int:
    """Return the minimum, over all sets and all subsets of their complements, of the larger of the two numbers."""
    # the complement of set s has the index 2^n - 1 - s
    return int(np.maximum(reach[1:-1], _least_of_subsets(reach)[-2:0:-1]).min())


def _least_of_subsets(table: Reach) -> Reach:
    """Return the least entry among the subsets of each set."""
    least = table.copy()
    for rank in range(len(table).bit_length() - 1):
        halves = least.reshape(-1, 2, 1 << rank)
        np.minimum(halves[:, 1], halves[:, 0], out=halves[:, 1])
    return least


def _of_cuts(links: Links) -> int:
    """Return a lower bound on the robustness.

    One of two disjoint sets S has at most n / 2 members, and at least mu_2 |S| (n - |S|) / n links lead to its
    outsiders. A directed graph is 1-robust if one rank reaches all others; no better bound is used there.
    """
    n = len(links)
    if np.array_equal(links, links.T):
        return ceil(algebraic_connectivity(links) * ((n + 1) // 2) / n - 1e-9)
    graph = nx.from_numpy_array(links.T, create_using=nx.DiGraph)
    condensed = nx.condensation(graph)
    return int(sum(degree == 0 for _, degree in condensed.in_degree()) == 1)


def _of_sweep(links: Links, need: Counts) -> int:
    """Return an upper bound on the margin: sort the ranks by the Fiedler vector, and cut the order at each place."""
    order = np.argsort(np.linalg.eigh(_laplacian(links))[1][:, 1], kind="stable")
    ordered, needed = links[np.ix_(order, order)], need[order, None]
    before = np.cumsum(ordered, axis=1, dtype=np.int64)[:, :-1]  # [i, t] links of rank i among the first t + 1 ranks
    after = ordered.sum(axis=1, keepdims=True) - before
    first = np.arange(len(links))[:, None] <= np.arange(len(links) - 1)
    reach = np.where(first, after - needed, -_NONE).max(axis=0), np.where(first, -_NONE, before - needed).max(axis=0)
    return int(np.maximum(*reach).min())


def _of_singles(links: Links, need: Counts) -> int:
    """Return an upper bound on the margin: the two ranks of the lowest in-degree, or one rank and all others."""
    alone = links.sum(axis=1) - need
    beside = links - need[:, None]
    np.fill_diagonal(beside, -_NONE)
    return int(min(np.sort(alone)[1], np.maximum(alone, beside.max(axis=0)).min()))
