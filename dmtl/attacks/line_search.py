"""The strongest message along a direction."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple

import numpy as np

from dmtl.attacks._directions import unit
from dmtl.attacks._neighbourhoods import Neighbourhood, Observation
from dmtl.attacks.alie import z_max
from dmtl.attacks.minimisers import TargetVectors, minimiser
from dmtl.attacks.omniscient import Knowledge, Omniscient
from dmtl.core.errors import ConfigError
from dmtl.core.mailbox import restrict
from dmtl.core.types import Block, Inbox, Mat, Vec, View

__all__ = ["Line", "LineSearch", "deviation", "line", "strongest"]

DECADES = 4.0
"""The grid covers so many powers of ten up to the largest strength."""
GOLDEN = 20
"""Steps of the golden section: it ends within a ten-thousandth of the bracket."""
_SHARE = (5**0.5 - 1) / 2


class Line(NamedTuple):
    """All messages ref + c u."""

    ref: Vec
    u: Vec
    usual: tuple[float, ...]
    """strengths c of the attack of this name when it does not search; the first is its default"""


@dataclass(frozen=True, slots=True)
class LineSearch(Omniscient):
    """Line search: along a direction, the message that moves the target's robust average farthest from the honest one.

    z_i = ref + c* u;  c* = argmax_c | F_i(x_i, honest rows, z) - F_i(x_i, honest rows) |, F_i the target's own screen
    with its weights. Directions: 'alie' mu - c s; 'ipm' -c mu; 'dissensus' x_i - c sum_H w_ij (x_j - x_i) / w_B;
    'away' x_i + c r (x_i - x_i*) / |x_i - x_i*|, x_i* the minimiser of the target's own loss and r the root mean square
    distance of its honest neighbours. mu and s are mean and standard deviation of the honest rows at the target, w_B
    the weight of the Byzantine ranks there. It tries the usual strengths of the direction, a log-spaced grid of both
    signs, and a golden section around the best of the grid.
    It knows every screen, weight and task, and its honest neighbours' messages of this round; every target gets another
    message.
    Differences from the papers: all Byzantine neighbours of a target are taken to send this same message. The honest
    average is that without their rows, whose weight goes to the local vector as for rejected messages. A message that
    only the target receives is replaced by one that the attacker receives, preferably from a rank that is no neighbour
    of the target. A screen with a memory is evaluated in its state before round 0, and weights are those of the graph
    with all links active. For all vectors of a message but the first, 'away' leads away from the honest mean.
    Colluders, and targets whose message it does not receive, get its honest message. Against an oracle, and without
    knowledge of the run, it takes the usual strength.

    Baruch, Baruch and Goldberg, "A little is enough: circumventing defenses for distributed learning", NeurIPS 2019;
    Xie, Koyejo and Gupta, "Fall of empires: breaking Byzantine-tolerant SGD by inner product manipulation", UAI 2019;
    He, Karimireddy and Jaggi, "Byzantine-robust decentralized learning via ClippedGossip", arXiv:2202.01545, 2022, for
    the directions; Gaucher, Dieuleveut and Hendrikx, "Unified breakdown analysis for Byzantine robust gossip", ICML
    2025, for searching along them.
    """

    direction: Literal["alie", "ipm", "dissensus", "away"] = "alie"
    """which line: alie, ipm, dissensus or away"""
    points: int = 24
    """strengths on the grid, for each sign; at least 16"""
    most: float = 100.0
    """the largest strength; the smallest is a ten-thousandth of it"""

    def __post_init__(self) -> None:
        if self.points < 16:
            raise ConfigError(f"'line-search' has points={self.points}. points is a number of strengths, at least 16.")
        if not 0 < self.most < np.inf:
            raise ConfigError(f"'line-search' has most={self.most}. most is the largest strength, above 0.")

    def prepare(self, view: View, known: Knowledge) -> Any:
        if self.direction != "away":
            return ()
        return TargetVectors.of(view, known, lambda task: minimiser(task, view.weights.dtype))

    def attack(self, outbox: Block, inbox: Inbox, memory: Any, view: View, known: Knowledge | None) -> Block:
        malicious, observed = outbox.copy(), Observation.of(outbox, inbox, view, known)
        for index, target in enumerate(view.targets):
            for row in range(outbox.shape[1]):
                near = observed.around(target, row)
                if near is None:
                    break
                optimum = memory.rows[index] if isinstance(memory, TargetVectors) and row == 0 else None
                along = line(self.direction, near, optimum)
                if known is None or known.screen.needs_byzantine:  # an oracle rejects every malicious message
                    malicious[index, row] = _at(along, along.usual[0])
                else:
                    malicious[index, row] = self._search(deviation(near, view, known, inbox.cap), along)
        return malicious

    def _search(self, effect: Callable[[Vec], float], along: Line) -> Vec:
        """Return the message on a line with the largest ``effect``."""
        grid = np.geomspace(self.most / 10**DECADES, self.most, self.points)
        return _at(along, strongest(lambda c: effect(_at(along, c)), grid, along.usual))


def line(direction: str, near: Neighbourhood, optimum: Vec | None = None) -> Line:
    """Return the line of a direction in a target's neighbourhood; ``optimum`` is the minimiser of the target's loss."""
    x, honest = near.rows[0], near.honest
    mean = honest.mean(axis=0)
    if direction == "alie":
        return Line(mean, -honest.std(axis=0), (z_max(len(near.rows), int(near.byzantine.sum())),))
    if direction == "ipm":
        return Line(np.zeros_like(x), -mean, (0.5, 0.1, 1.1))
    if direction == "dissensus":
        weights = near.weights[1:]
        pull = weights[~near.byzantine] @ (honest[1:] - x)
        return Line(x, -pull / weights[near.byzantine].sum(), (1.5, 1.0))
    away = x - mean
    if optimum is not None and len(optimum) <= len(x):  # a message may have other numbers than the model
        away = np.zeros_like(x)
        away[: len(optimum)] = x[: len(optimum)] - optimum
    spread = np.sqrt(np.square(honest[1:] - x).sum(axis=1).mean()) if len(honest) > 1 else 0.0
    return Line(x, unit(away) * spread, (1.0,))


def deviation(near: Neighbourhood, view: View, known: Knowledge, cap: float) -> Callable[[Vec], float]:
    """Return how far a message, sent by all Byzantine neighbours of a target, moves its robust average."""
    sources = known.topology.sources(near.rank)
    here = known.topology.view(near.rank, view.seed, view.stochastic)
    here = here._replace(weights=near.weights, round=view.round, trust=np.ones(len(sources), near.weights.dtype))
    task = known.task(near.rank)
    memory = known.screen.init(task, here)

    def average(rows: Mat, seen: View) -> Vec:
        return known.screen(rows, seen.weights, memory, task, seen).value

    honest = average(near.honest, restrict(here, ~near.byzantine)).astype(np.float64)
    rows = near.rows.copy()

    def effect(message: Vec) -> float:
        if not np.linalg.norm(message) <= cap:  # the target would reject it; also true for NaN
            return 0.0
        rows[1:][near.byzantine] = message
        moved = float(np.linalg.norm(average(rows, here) - honest))
        return moved if moved < np.inf else 0.0

    return effect


def strongest(effect: Callable[[float], float], grid: Vec, usual: tuple[float, ...]) -> float:
    """Return the strength, of either sign, with the largest ``effect``.

    The candidates are the ``usual`` strengths, the ``grid``, and a golden section between the grid's best neighbours.
    """
    known: dict[float, float] = {c: effect(c) for c in (*usual, *grid.tolist(), *(-grid).tolist())}
    index = max(range(len(grid)), key=lambda p: max(known[float(grid[p])], known[-float(grid[p])]))
    sign = 1.0 if known[float(grid[index])] >= known[-float(grid[index])] else -1.0

    def tried(log: float) -> float:
        c = sign * float(np.exp(log))
        return known.setdefault(c, effect(c))

    low, high = np.log(grid[[max(index - 1, 0), min(index + 1, len(grid) - 1)]]).tolist()
    left, right = high - _SHARE * (high - low), low + _SHARE * (high - low)
    at_left, at_right = tried(left), tried(right)
    for _ in range(GOLDEN):
        if at_left >= at_right:
            high, right, at_right = right, left, at_left
            left = high - _SHARE * (high - low)
            at_left = tried(left)
        else:
            low, left, at_left = left, right, at_right
            right = low + _SHARE * (high - low)
            at_right = tried(right)
    return max(known, key=lambda c: known[c])


def _at(along: Line, c: float) -> Vec:
    message: Vec = (along.ref + c * along.u).astype(along.ref.dtype)
    return message
