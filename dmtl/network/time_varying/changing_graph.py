"""A graph that changes from round to round: the links and mixing weights of each round, and whether they mix.

A time-varying component selects the links of a base graph that are active in a round, and only these links get
weights. All of it is a pure function of configuration, seed and round, so every rank computes its own row without a
message. Ranks reach consensus if the links of some number of consecutive rounds together always connect all ranks.

References: Jadbabaie, Lin and Morse, IEEE Transactions on Automatic Control, 2003; Xiao, Boyd and Lall, IPSN, 2005,
for Metropolis weights on changing graphs.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping
from math import ceil, fsum, log
from types import MappingProxyType
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.channel import Links, LinkSchedule
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.types import Mask, TimeVarying, Vec
from dmtl.network.weights import Graph, links_of

__all__ = ["ChangingGraph", "Coverage", "coverage"]

Indices = NDArray[np.int64]
Matrix = NDArray[np.float64]
Rule = Callable[[Any, Indices, int], Any]
"""(degree, the neighbours' degrees (k,), largest degree of the base graph) -> weights (k,) or one for all"""

RULES: Mapping[str, Rule] = MappingProxyType(
    {
        "max-degree": lambda degree, others, largest: 1.0 / (1.0 + largest),
        "metropolis": lambda degree, others, largest: 1.0 / (1.0 + np.maximum(degree, others)),
        "uniform": lambda degree, others, largest: 1.0 / (1.0 + degree),
    }
)
"""Weights from the degrees of a round, as in ``network.weights``; 'max-degree' uses that of the base graph."""


class _Round(NamedTuple):
    number: int
    active: Mask
    """(m,) which links are active"""
    degree: Indices
    """(n,) in-degree of each rank"""
    weights: Vec | None
    """(m,) weights of the links that the component gives; None: they follow from the degrees"""


class ChangingGraph(LinkSchedule):
    """A base graph, of which a time-varying component activates some links in each round, and the weights of the round.

    Weights of the active links: 'metropolis' 1 / (1 + the larger degree of the round) and 'max-degree' 1 / (1 + D), D
    being the base graph's largest degree, both doubly stochastic in every round and for undirected graphs only;
    'uniform' 1 / (1 + the in-degree of the round). Other weights are defined for a fixed graph only and are refused. A
    component may have weights of its own in place of 'metropolis'.
    """

    __slots__ = (
        "_counted",
        "_inactive_is_missing",
        "_incoming",
        "_largest",
        "_outgoing",
        "_recent",
        "_rule",
        "_sources",
        "_uses",
        "directed",
        "links",
        "piece",
        "seed",
        "size",
    )

    def __init__(
        self, graph: Graph, weights: str, piece: TimeVarying, seed: int = 0, *, inactive_is_missing: bool = False
    ) -> None:
        """``weights`` is a name. Raises ConfigError or CompatibilityError if round 0 shows that parts do not fit."""
        links = links_of(graph)
        self.directed = links.directed
        self._rule = _rule(weights, self.directed)
        self._inactive_is_missing = inactive_is_missing
        self.piece = piece
        self.seed = seed
        self.size = links.size
        """number of ranks"""
        back = links.reversed()
        known = np.sort(self._keys(*links.pairs.T))
        self.links: Indices = np.stack(np.divmod(known, self.size), axis=1)
        """(m, 2) each (source, target), in lexical order; once and with u < v where the graph is undirected"""
        self.links.flags.writeable = False
        self._sources = np.split(links.source, links.start[1:-1])
        self._incoming = np.split(np.searchsorted(known, self._keys(links.source, links.target)), links.start[1:-1])
        self._outgoing = np.split(np.searchsorted(known, self._keys(back.target, back.source)), back.start[1:-1])
        self._largest = int(links.degree.max())
        self._counted, self._uses = 0, np.zeros(len(known), np.int64)
        """a number of rounds, and (m,) in how many of them each link was active"""
        self._recent = self._draw(0)
        if self._recent.weights is not None and weights != "metropolis":
            raise ConfigError(
                f"the time-varying graph has weights of its own, for links that go both ways, got {weights!r}. Use an "
                f"undirected graph, and leave out the weights."
            )

    def row(self, rank: int, round: int) -> Links:
        """Return the links and weights of ``rank`` in ``round``."""
        _, active, degree, given = self._at(round)
        receives = active[self._incoming[rank]]
        weights = np.empty(1 + len(receives))
        if given is None:
            weights[1:] = self._rule(degree[rank], degree[self._sources[rank]], self._largest) * receives
        else:
            weights[1:] = given[self._incoming[rank]]  # 0 where the link is inactive
        weights[0] = fsum([1.0, *(-weights[1:]).tolist()])  # rounded once: the exact sum of the row is nearest to 1
        return Links(weights, receives, active[self._outgoing[rank]])

    def messages(self, rank: int, rounds: int) -> int:
        """Return how many messages ``rank`` sends in the first ``rounds``; the count goes on from the last answer."""
        for round in range(self._counted, rounds):
            self._uses += self.piece.active(self.links, self.size, round, self.seed)
        for round in range(rounds, self._counted):  # asynchronous ranks of one process are in different rounds
            self._uses -= self.piece.active(self.links, self.size, round, self.seed)
        self._counted = rounds
        return int(self._uses[self._outgoing[rank]].sum())

    def active(self, round: int) -> Mask:
        """Return (m,) which of ``links`` are active in a round, read-only."""
        return self._at(round).active

    def matrix(self, round: int) -> Matrix:
        """Return (n, n) the weights of a round, row i those of rank i; for analysis, as a rank needs its row only."""
        matrix = np.zeros((self.size, self.size))
        for rank, sources in enumerate(self._sources):
            matrix[rank, [rank, *sources]] = self.row(rank, round).weights
        return matrix

    def _keys(self, source: Indices, target: Indices) -> Indices:
        """Return a number for each link that rises in the order of ``links``."""
        if not self.directed:
            source, target = np.minimum(source, target), np.maximum(source, target)
        return source * self.size + target

    def _at(self, round: int) -> _Round:
        """Return a round; the last one is cached, because in a simulator all ranks ask for the same one."""
        recent = self._recent
        if recent.number != round:
            recent = self._recent = self._draw(round)
        return recent

    def _draw(self, round: int) -> _Round:
        active = self.piece.active(self.links, self.size, round, self.seed)
        active.flags.writeable = False
        source, target = self.links[active].T
        degree = np.bincount(target, minlength=self.size)
        degree = degree if self.directed else degree + np.bincount(source, minlength=self.size)
        return _Round(round, active, degree, self.piece.link_weights(self.links, self.size, round, self.seed))


def _rule(weights: str, directed: bool) -> Rule:
    if weights not in RULES:
        raise CompatibilityError(
            f"the weights {weights!r} are defined for a fixed graph, and this one is time-varying. "
            f"Use 'uniform'{'' if directed else ', or better metropolis'}."
        )
    if directed and weights != "uniform":
        raise ConfigError(f"the weights {weights!r} need an undirected graph, got a directed one. Use 'uniform'.")
    return RULES[weights]


class Coverage(NamedTuple):
    """How fast the first rounds of a changing graph connect and mix all ranks."""

    rounds: int
    """number of rounds examined"""
    connected_after: int | None
    """rounds until the links used so far connect all ranks, in both directions; None: not within those rounds"""
    rounds_to_1e6: int | None
    """rounds until any disagreement has shrunk by a factor of 1e6: counted, or extrapolated from the rate in the rounds
    examined; None: it does not shrink, or there are more than 200 ranks"""


def coverage(changing: ChangingGraph, rounds: int = 200) -> Coverage:
    """Examine the rounds 0 .. rounds - 1.

    The disagreement is x minus its mean; after t rounds it has shrunk, from the worst start, by the 2-norm of
    (I - 11'/n) W(t-1) .. W(0). With doubly stochastic weights that is the second singular value of the product.
    """
    return Coverage(rounds, _connected_after(changing, rounds), _rounds_to_1e6(changing, rounds))


def _connected_after(changing: ChangingGraph, rounds: int) -> int | None:
    from scipy.sparse import coo_array  # here, because a run needs none of it
    from scipy.sparse.csgraph import connected_components

    first = np.full(len(changing.links), rounds)  # the first round in which each link is active
    for round in reversed(range(rounds)):
        first[changing.active(round)] = round

    def connected(after: int) -> bool:
        source, target = changing.links[first < after].T
        union = coo_array((np.ones(len(source)), (source, target)), shape=(changing.size, changing.size))
        return bool(connected_components(union, changing.directed, "strong", return_labels=False) == 1)

    after = bisect_left(range(rounds + 1), True, key=connected)
    return after if after <= rounds else None


def _rounds_to_1e6(changing: ChangingGraph, rounds: int) -> int | None:
    n = changing.size
    if n > 200:
        return None
    rest = np.eye(n) - 1.0 / n
    for round in range(rounds):
        rest = changing.matrix(round) @ rest
        rest -= rest.mean(axis=0)
        # The Frobenius norm is cheaper and at most sqrt(n) times as large, so it rules out most rounds.
        if np.linalg.norm(rest) <= 1e-6 * n**0.5 and np.linalg.norm(rest, 2) <= 1e-6:
            return round + 1
    shrunk = float(np.linalg.norm(rest, 2))
    return ceil(rounds * log(1e-6) / log(shrunk)) if shrunk < 1.0 - 1e-12 else None
