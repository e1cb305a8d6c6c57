"""How the neighbours' models have fitted a rank's rows, and how far the rank has followed them.

Theory of operation
-------------------
A rank's own network fits its training rows whatever else it is taught, so its loss shows no harm. The neighbours'
networks were not trained on these rows, and get better on them if they learn the same thing. One that has become worse
than it once was is refuted. No neighbour is compared with another, so this needs no honest majority.

A neighbour answers only for the rows that it has learnt by itself, which are those that its first model fits at least
as well as the start. Under skewed labels it knows the other classes only through its own pulls. It forgets them as the
pulls fade, and that is no sign of an attack.

Tasks that share only their frequent class move the same way, and never become worse on each other's rows. But no
neighbour ever fits the rare class. So a rank follows only while, row by row, the best of the neighbours' models has
learnt nearly as much as its own. Under skewed labels each neighbour lacks some classes, but together they know all.

When most neighbours are refuted the harm is already in the rank's network, and training would not remove it. The rank
then retreats: it is pulled towards its start for as many rounds as have passed, and learns alone afterwards. That pull
is projected like any other, so the network keeps what its own rows support.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from statistics import median
from typing import NamedTuple

import numpy as np

from dmtl.algorithms._median_pull.probe import Probe
from dmtl.algorithms._median_pull.pull_checks import MEMORY
from dmtl.core.types import Mask, Mat, Vec

__all__ = ["NEGLIGIBLE", "Obstacle", "Record", "bound_losses"]

NEGLIGIBLE = 0.1
"""The share of a loss, or of one wrong class, below which a difference between two networks hardly counts."""
SINGLE_PROGRESS = 0.5
"""The share of the fall of a rank's own score that its only neighbour must reach. A related task reaches 0.6 to 0.9,
and one that only has its most frequent class in common 0.2 to 0.4."""
JOINT_PROGRESS = 0.75
"""The same for the best of several neighbours on each row. Related tasks reach about 1, and the others 0.4."""


class Obstacle(IntEnum):
    """What chiefly keeps a rank from following its neighbours. Runs store the numbers."""

    UNHEARD = 0
    UNRELATED = 1
    IRREGULAR = 2
    REFUTED = 3
    UNCONFIRMED = 4
    NO_ROWS = 5


class Record(NamedTuple):
    """What a rank remembers of its k neighbours, beside the probes."""

    scores: Vec
    """(k,) the running mean of the bounded losses, which is about 1 at the start"""
    best: Vec
    """(k,) the lowest score so far. It slowly follows the score, because honest networks overfit too."""
    refuted: Mask
    start: Vec | None = None
    """(d,) the initial model; None in a training loop, whose rows are unknown"""
    unit: float = 0.0
    """its mean loss"""
    rounds: int = 0
    misled_rounds: int = 0
    """the rounds until most neighbours were refuted, if the rank had followed them; otherwise 0"""
    copied_rounds: int = 0
    """the rounds in which most neighbours have sent copies of the rank's model"""
    followed: float = 0.0
    """the mean over the rounds of the median trust"""
    obstacle: int = 0
    """the ``Obstacle`` of the last round"""
    shortfall: float = 0.0
    """the running mean of how far the best neighbours are from the progress that they must reach"""
    start_losses: Vec | None = None
    """(rows,) the losses of the initial model; None if neighbours answer for all rows"""
    learnt_rows: Mask | None = None
    """(k, rows) the rows for which each neighbour answers; None likewise"""

    @classmethod
    def at_start(cls, neighbours: int, start: Vec | None = None, selects_rows: bool = False) -> Record:
        """Return the record before the first round."""
        record = cls(np.ones(neighbours), np.ones(neighbours), np.zeros(neighbours, np.bool_), start)
        if not selects_rows:
            return record
        return record._replace(start_losses=np.zeros(0), learnt_rows=np.zeros((neighbours, 0), np.bool_))

    @property
    def is_retreating(self) -> bool:
        """Whether the rank is being pulled towards its start."""
        return self.rounds < 2 * self.misled_rounds

    @property
    def has_related_neighbours(self) -> bool:
        """Whether the neighbours' models together have learnt enough of the rank's rows."""
        return self.shortfall <= NEGLIGIBLE / 2

    def observe_start(self, losses: Vec) -> Record:
        """Return the record that knows the ``losses`` (rows,) of the initial model."""
        record = self._replace(unit=abs(float(losses.mean())) or 1.0)
        if self.learnt_rows is None:
            return record
        learnt_rows = np.zeros((len(self.scores), len(losses)), np.bool_)
        return record._replace(start_losses=losses.astype(np.float64), learnt_rows=learnt_rows)

    def observe(self, losses: Mat, scored: Mask, present: Mask) -> Record:
        """Return the record after a round's ``losses`` (m, rows) of the own model and the ``scored`` neighbours'."""
        row_scores = bound_losses(losses, self.unit)
        weight = 1 - MEMORY if self.rounds else 1
        shortfall = self.shortfall
        if scored.any():
            least_progress = JOINT_PROGRESS if present.sum() > 1 else SINGLE_PROGRESS
            needed = least_progress * (1 - row_scores[0].mean())
            reached = 1 - row_scores[1:].min(axis=0).mean()
            shortfall += weight * (float(needed - reached) - shortfall)
        learnt_rows = self._find_learnt_rows(losses[1:], scored)
        if learnt_rows is not None:
            row_scores[1:][~learnt_rows[scored]] = 1
        scores = self.scores.copy()
        scores[scored] += weight * (row_scores[1:].mean(axis=1) - scores[scored])
        best = np.minimum(self.best + (scores - self.best) / (self.rounds + 1), scores)
        refuted = scored & (scores > best + NEGLIGIBLE)
        is_misled = 2 * refuted.sum() > len(refuted) and self.followed >= NEGLIGIBLE
        misled_rounds = self.rounds if is_misled else 0
        return self._replace(
            scores=scores,
            best=best,
            refuted=refuted,
            misled_rounds=misled_rounds,
            shortfall=shortfall,
            learnt_rows=learnt_rows,
        )

    def conclude(self, trust: Vec, present: Mask, probes: Sequence[Probe]) -> Record:
        """Return the record after a pull with this ``trust`` (k,)."""
        rounds = self.rounds + 1
        if self.misled_rounds:
            return self._replace(rounds=rounds, followed=0.0, obstacle=int(Obstacle.REFUTED))
        passed = np.any([probe.passed for probe in probes], axis=0)
        copies = np.all([np.zeros_like(present) if probe.copies is None else probe.copies for probe in probes], axis=0)
        votes = trust[present & passed & ~self.refuted].tolist()
        reasons = np.where(passed & ~copies, Obstacle.UNRELATED, Obstacle.IRREGULAR)
        reasons[self.refuted] = Obstacle.REFUTED
        followed = median([0.0] * probes[0].count_own_votes(len(votes)) + votes)
        return self._replace(
            rounds=rounds,
            copied_rounds=self.copied_rounds + int(2 * copies.sum() > len(present)),
            followed=self.followed + (followed - self.followed) / rounds,
            obstacle=int(np.bincount(reasons[present], minlength=1).argmax()),
        )

    def report(self) -> dict[str, float]:
        """Return the metrics of a run; 'doubted' is 1 if the rank has seen signs of a false majority."""
        doubted = self.misled_rounds > 0 or 2 * self.copied_rounds > self.rounds
        return {"followed": self.followed, "obstacle": int(self.obstacle), "doubted": int(doubted)}

    def _find_learnt_rows(self, losses: Mat, scored: Mask) -> Mask | None:
        """Return (k, rows) the rows of each neighbour's first model that has fitted any as well as the start."""
        if self.learnt_rows is None or self.start_losses is None:
            return None
        fitted = np.zeros_like(self.learnt_rows)
        fitted[scored] = losses <= self.start_losses
        return np.where(self.learnt_rows.any(axis=1, keepdims=True), self.learnt_rows, fitted)


def bound_losses(losses: Mat, unit: float) -> Mat:
    """Return 2 loss / (loss + unit), which is between 0 and 2, so that no single row decides a mean."""
    scores: Mat = 2 - 2 * unit / (np.where(np.isnan(losses), np.inf, losses).clip(0) + unit)
    return scores
