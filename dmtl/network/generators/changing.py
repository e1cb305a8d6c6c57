"""Graphs that change from round to round by themselves: the union of all links, and the component that selects them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, stream
from dmtl.network.generators.common import MOST_LINKS, GraphGenerator, clique, from_edges, size
from dmtl.network.time_varying import base_k, epidemic

if TYPE_CHECKING:
    import networkx as nx

__all__ = ["BaseK", "Epidemic", "Pull"]


@dataclass(frozen=True, slots=True)
class BaseK(GraphGenerator):
    """Base-(k + 1) graph: at most k neighbours in a round, and the exact average after finitely many.

    All links of the time-varying graph ``base-k``, which selects those of each round: see ``dmtl show base-k``.
    Reference: Takezawa, Sato, Bao, Niwa and Yamada, NeurIPS, 2023.
    """

    k: int = 1
    """most neighbours of a rank in a round, at least 1"""

    def __post_init__(self) -> None:
        base_k.BaseK(self.k)  # which checks k

    @property
    def time_varying(self) -> base_k.BaseK:
        """The links of each round."""
        return base_k.BaseK(self.k)

    def graph(self, ranks: int | None, seed: int) -> nx.Graph:
        n = size("base-k", ranks)
        return from_edges(n, (link for each in base_k.sequence(n, self.k) for link in each.links.tolist()))


@dataclass(frozen=True, slots=True)
class Epidemic(GraphGenerator):
    """Epidemic learning: in each round each rank sends to s random ranks.

    A complete directed graph, of which the time-varying ``epidemic`` selects links: see ``dmtl show epidemic``.
    With ``known`` it is a sparse random one, for thousands of ranks; that is ours.
    Reference: de Vos, Farhadkhani, Guerraoui, Kermarrec, Pires and Sharma, NeurIPS, 2023.
    """

    s: int = 0
    """ranks that each one sends to in a round; 0: log2 of the number of ranks, rounded up"""
    known: int = 0
    """other ranks among which each one draws, the same in all rounds; 0: all, which takes n (n - 1) links"""

    def __post_init__(self) -> None:
        epidemic.Epidemic(self.s)
        _check_known("epidemic", self.known, self.s)

    @property
    def time_varying(self) -> epidemic.Epidemic:
        """The links of each round."""
        return epidemic.Epidemic(self.s)

    def graph(self, ranks: int | None, seed: int) -> nx.DiGraph:
        return _possible("epidemic", ranks, self.known, seed)


@dataclass(frozen=True, slots=True)
class Pull(GraphGenerator):
    """Pull-based epidemic learning: in each round each rank receives from s random ranks.

    A complete directed graph, of which the time-varying ``pull`` selects links: see ``dmtl show pull``.
    With ``known`` it is a sparse random one, for thousands of ranks; that is ours.
    Reference: El Mrini, Farhadkhani and Guerraoui, arXiv:2510.08311, 2025.
    """

    s: int = 0
    """ranks that each one asks in a round; 0: log2 of the number of ranks, rounded up"""
    known: int = 0
    """other ranks among which each one draws, the same in all rounds; 0: all, which takes n (n - 1) links"""

    def __post_init__(self) -> None:
        epidemic.Pull(self.s)
        _check_known("pull", self.known, self.s)

    @property
    def time_varying(self) -> epidemic.Pull:
        """The links of each round."""
        return epidemic.Pull(self.s)

    def graph(self, ranks: int | None, seed: int) -> nx.DiGraph:
        return _possible("pull", ranks, self.known, seed)


def _check_known(name: str, known: int, s: int) -> None:
    if known and known < max(s, 1):
        raise ConfigError(f"{name!r} has known={known}. Give at least {max(s, 1)} ranks to draw among, or 0.")


def _possible(name: str, ranks: int | None, known: int, seed: int) -> nx.DiGraph:
    """Return the links that may be drawn: all, or ``known`` from and to each rank."""
    n = size(name, ranks)
    if 0 < known < n - 1:
        # Ranks sit on a circle in random order, and all reach equally far. The distance 1 connects them.
        rng = stream(seed, Purpose.GRAPH, 0)
        order, distances = rng.permutation(n).tolist(), [1, *(2 + rng.choice(n - 2, known - 1, replace=False)).tolist()]
        return from_edges(n, ((order[at], order[(at + far) % n]) for at in range(n) for far in distances), True)
    if n * (n - 1) > MOST_LINKS:
        raise ConfigError(f"{name!r} on {n:,} ranks may use {n * (n - 1):,} links. Draw among fewer: {name}:known=32.")
    return from_edges(n, clique(0, n)).to_directed()
