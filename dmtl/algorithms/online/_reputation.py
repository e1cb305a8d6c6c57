"""What a rank remembers of its neighbours: the losses of their models on local data, and how far these models move."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import DTypeLike, NDArray

from dmtl.core.types import Mask, Mat, Vec, View

__all__ = ["Memory", "Reputation", "inverse", "squares", "without_worst"]

_WORST = 1e300
"""stands for a loss that is infinite or NaN, so that averages remain numbers"""
_TINY = 1e-300


class Memory(NamedTuple):
    """How figures accumulate: at first as means over all messages, later with the share gamma of the newest one."""

    gamma: float
    restart: int
    """figures start again after that many messages, which forgets those sent before models were fitted"""
    started: bool
    """whether losses and distances start from a given value instead, and give each message the share gamma"""


class Reputation(NamedTuple):
    """Accumulated figures: those of the local model first, then the neighbours', in ascending order.

    The figures of a neighbour stay the same while it sends nothing.
    """

    losses: Vec
    """(1 + k,) float64, A_l"""
    distances: Vec
    """(1 + k,) float64, squared distances to the local model of the round before"""
    centres: Mat
    """(k, d) the mean of each neighbour's models"""
    spread: Vec
    """(k,) float64, squared distances of its models to that mean"""
    scored: NDArray[np.int64]
    """(1 + k,) number of messages in these figures"""

    @classmethod
    def blank(cls, view: View, d: int, dtype: DTypeLike, start: float) -> Reputation:
        """Return the figures before the first message."""
        k = len(view.sources)
        return cls(
            np.full(1 + k, start),
            np.full(1 + k, start),
            np.zeros((k, d), dtype),
            np.zeros(k),
            np.zeros(1 + k, np.int64),
        )

    def moves(self, here: NDArray[np.intp], models: Mat) -> Vec:
        """Return the squared distances (m - 1,) of the neighbours' new models to the means of their earlier ones."""
        return squares(models[1:] - self.centres[here[1:] - 1])

    def after(self, here: NDArray[np.intp], models: Mat, losses: Vec, distances: Vec, memory: Memory) -> Reputation:
        """Return the figures after this round's ``models`` (m, d) of the entries ``here`` (m,), the local one first."""
        scored, near = self.scored.copy(), here[1:] - 1
        scored[here] += 1
        age = scored[here] - np.where(scored[here] > memory.restart, memory.restart, 0)
        share = np.maximum(memory.gamma, 1 / age)
        begun = memory.gamma if memory.started else share
        return Reputation(
            _blend(self.losses, here, begun, np.minimum(losses, _WORST)),
            _blend(self.distances, here, begun, distances),
            _blend(self.centres, near, share[1:, None].astype(models.dtype), models[1:]),
            _blend(self.spread, near, share[1:], np.where(age[1:] == 1, 0.0, self.moves(here, models))),
            scored,
        )


def _blend(old: Mat, here: NDArray[np.intp], share: Vec | float, new: Mat) -> Mat:
    """Return the old figures, with a share of the new ones in the entries ``here``."""
    figures = old.copy()
    figures[here] = (1 - share) * old[here] + share * new
    return figures


def squares(rows: Mat) -> Vec:
    """Return the squared norms (m,), in double precision."""
    norms: Vec = np.vecdot(rows, rows).astype(np.float64)
    return norms


def inverse(figures: Vec, kept: Mask) -> Vec:
    """Return weights (m,) with sum 1, in proportion to 1 / figure over the ``kept``; figures of 0 share all weight."""
    floored = np.maximum(figures, _TINY)
    ratio = np.where(kept, floored[kept].min() / floored, 0.0)
    weights: Vec = ratio / ratio.sum()
    return weights


def without_worst(weights: Vec, losses: Vec, f: int) -> Mask:
    """Return a mask (m,) without the f neighbours of largest weight^2 times loss; the local model always stays."""
    kept = np.ones(len(weights), np.bool_)
    kept[1 + np.argsort(-(weights[1:] ** 2 * losses[1:]), kind="stable")[:f]] = False
    return kept
