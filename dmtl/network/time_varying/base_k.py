"""Few messages per rank and round, with the exact average after finitely many rounds for any number of ranks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache, lru_cache
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, TimeVarying, Vec

__all__ = ["BaseK", "Round", "sequence"]

Numbers = NDArray[np.int64]


class Round(NamedTuple):
    """The links of one round."""

    links: Numbers
    """(m, 2) each (u, v) with u < v"""
    weights: Vec
    """(m,) the mixing weight that both ranks of a link give to each other"""


@dataclass(frozen=True, slots=True)
class BaseK(TimeVarying):
    """Base-(k + 1) graph: sparse graphs one after the other, whose mixing matrices multiply to the exact average.

    In each round a rank has at most k neighbours. After at most 2 log_{k+1}(n) + 2 rounds all n ranks have the mean of
    all, for every n, and the sequence begins again. Weights are symmetric and doubly stochastic.
    Where n is a product of factors up to k + 1, ranks are numbered by digits, and in each round those average that
    differ in one digit. Else n = a_1 (k + 1)^p_1 + a_2 (k + 1)^p_2 + ... with p_1 > p_2 > ... and a_l <= k:
    * each block V_l of a_l (k + 1)^p_l ranks averages by itself, as above;
    * for l = 1, 2 ..., each rank of the later blocks is linked to one rank in each of the a_l parts of V_l, with the
      weight |V_l| / (a_l (|V_l| + |V_{l+1}| + ...)). Each part then has the mean of all ranks, and averages by itself.
    If n = p q with p such a product, p groups of q ranks can do this side by side and average at the end: the shorter
    sequence is taken.
    So few neighbours outvote no Byzantine rank: it is made for honest ones.
    Differences from the paper: the numbers of ranks are not permuted.

    Takezawa, Sato, Bao, Niwa and Yamada, "Beyond exponential graph: communication-efficient topologies for
    decentralized learning via finite-time convergence", NeurIPS 2023.
    """

    k: int = 1
    """most neighbours of a rank in a round, at least 1"""

    def __post_init__(self) -> None:
        if self.k < 1:
            raise ConfigError(f"'base-k' has k={self.k}. k is a number of neighbours, at least 1.")

    def active(self, links: Numbers, ranks: int, round: int, seed: int) -> Mask:
        """Return the links of this round; raise ConfigError in round 0 if the base graph lacks one of any round."""
        known = _keys(links, ranks)
        if not round and not all(np.isin(_keys(each.links, ranks), known).all() for each in sequence(ranks, self.k)):
            raise ConfigError(
                "'base-k' needs links that the base graph lacks. Use --topology base-k in place of --time-varying."
            )
        active: Mask = self.link_weights(links, ranks, round, seed) > 0
        return active

    def link_weights(self, links: Numbers, ranks: int, round: int, seed: int) -> Vec:
        """Return the weights of this round, 0 for links without a message."""
        rounds, known, weights = sequence(ranks, self.k), _keys(links, ranks), np.zeros(len(links))
        here, order = rounds[round % len(rounds)], np.argsort(known)
        weights[order[np.searchsorted(known, _keys(here.links, ranks), sorter=order)]] = here.weights
        return weights


def _keys(links: Numbers, ranks: int) -> Numbers:
    """Return (m,) one number for each link."""
    return links[:, 0] * ranks + links[:, 1]


@lru_cache(maxsize=4)
def sequence(n: int, k: int) -> tuple[Round, ...]:
    """Return the rounds after which ``n`` ranks with at most ``k`` neighbours each have the exact average."""
    shortest, q = _in_blocks(n, k), n
    for factor in range(2, min(k + 1, n) + 1):
        while q % factor == 0:
            q //= factor
    p = n // q
    if 1 < p < n:
        groups = np.arange(n).reshape(p, q)
        side_by_side = [
            Round(groups[:, each.links].reshape(-1, 2), np.tile(each.weights, p)) for each in _in_blocks(q, k)
        ]
        across = groups.reshape(*_factors(p, k + 1), q)
        other = side_by_side + [_average(across, axis) for axis in range(across.ndim - 1)]
        shortest = min(other, shortest, key=len)
    return tuple(shortest)


def _in_blocks(n: int, k: int) -> list[Round]:
    """Return the sequence for all ranks in one group."""
    if shape := _factors(n, k + 1):
        return [_average(np.arange(n).reshape(shape), axis) for axis in range(len(shape))]
    blocks, parts, start = [], [], 0
    for power in reversed(range(n.bit_length())):
        count = (n - start) // (k + 1) ** power
        if count:
            block = np.arange(start, start + count * (k + 1) ** power)
            blocks.append(block.reshape(_factors(len(block), k + 1)))
            parts.append(block.reshape(count, *(k + 1,) * power))
            start += len(block)
    last = len(blocks) - 1
    parts[last] = blocks[last][None]  # it is linked to no later block, and so it needs no parts
    rounds = [_together(_average(block, t % block.ndim) for block in blocks) for t in range(blocks[0].ndim)]
    for t in range(parts[0].ndim):
        linked = _link_blocks(parts[t], n, k) if t < last else ()
        done = parts if t >= last else parts[:t]
        rounds.append(_together([*linked, *(_average(part, 1 + t % (part.ndim - 1)) for part in done)]))
    return rounds


def _link_blocks(part: Numbers, n: int, k: int) -> Iterable[Round]:
    """Link the ranks of later blocks to one rank in each part of a block; the other ranks average among themselves."""
    rows = part.reshape(len(part), -1)
    first, last = int(rows[0, 0]), int(rows[-1, -1])
    later = np.arange(last + 1, n)
    pairs = np.stack(np.broadcast_arrays(rows[:, : len(later)], later), axis=-1).reshape(-1, 2)
    yield Round(pairs, np.full(len(pairs), rows.size / (len(rows) * (n - first))))
    idle = rows[:, len(later) :].ravel()
    yield from (_average(idle[at : at + k + 1], 0) for at in range(0, len(idle), k + 1))


def _average(grid: Numbers, axis: int) -> Round:
    """Return the round in which the ranks that differ along one axis average."""
    groups = np.moveaxis(grid, axis, -1).reshape(-1, grid.shape[axis])
    one, other = np.triu_indices(groups.shape[1], 1)
    links = np.stack((groups[:, one], groups[:, other]), axis=-1).reshape(-1, 2)
    return Round(links, np.full(len(links), 1 / groups.shape[1]))


def _together(rounds: Iterable[Round]) -> Round:
    """Return the links of several rounds, which share no rank, as one round."""
    links, weights = zip(*rounds, strict=True)
    return Round(np.concatenate(links), np.concatenate(weights))


@cache
def _factors(n: int, most: int) -> tuple[int, ...]:
    """Return the fewest factors up to ``most`` whose product is ``n``; none if there are no such factors."""
    if n <= most:
        return (n,)
    candidates = [(f, *rest) for f in range(most, 1, -1) if n % f == 0 and (rest := _factors(n // f, most))]
    return min(candidates, key=len, default=())
