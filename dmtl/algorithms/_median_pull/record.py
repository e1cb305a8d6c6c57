"""The history of the losses of the neighbours' models on a rank's rows, and of the rank's trust in them.

This history is the rank's record in the method 'median-pull', whose pull is a step towards the neighbours' median. A
score is a mean of bounded losses, so lower is better.

Theory of operation
-------------------
A rank's own neural network fits its training rows whatever else it is taught, so its loss shows no harm. The
neighbours' networks were not trained on these rows, and get better on them if they learn the same thing. A neighbour
whose model has become worse than it once was is called refuted, and loses its vote. No neighbour is compared with
another, so this needs no honest majority.

A neighbour is scored only on the rows that it has learnt by itself, which are those that its first model fits at least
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
from dmtl.algorithms._median_pull.pull_checks import HISTORY_DECAY
from dmtl.core.types import Mask, Mat, Vec

__all__ = ["NEGLIGIBLE_SHARE", "Obstacle", "Record", "bound_losses"]

NEGLIGIBLE_SHARE = 0.1
"""The share of a loss, or of one wrong class, below which a difference between two networks hardly counts."""
MIN_SINGLE_PROGRESS = 0.5
"""The share of the fall of a rank's own score that its only neighbour must reach. A related task reaches 0.6 to 0.9,
and one that only has its most frequent class in common 0.2 to 0.4."""
MIN_JOINT_PROGRESS = 0.75
"""The share that the best of several neighbours on each row must reach. Related tasks reach about 1, and others 0.4."""


class Obstacle(IntEnum):
    """The main reason why a rank does not follow its neighbours. Runs store the numbers.

    ``UNHEARD`` means that no message has arrived, ``UNRELATED`` that the updates do not agree, ``IRREGULAR`` that the
    neighbours fail the checks or send copies, and ``REFUTED`` that their models have become worse. ``UNCONFIRMED``
    means that the held-out rows do not support the pull, and ``NO_ROWS`` that there are no such rows.
    """

    UNHEARD = 0
    UNRELATED = 1
    IRREGULAR = 2
    REFUTED = 3
    UNCONFIRMED = 4
    NO_ROWS = 5


class Record(NamedTuple):
    """A rank's running statistics of the losses of its k neighbours' models, and of how far it has followed them."""

    scores: Vec
    """(k,) The running mean of each neighbour's bounded losses, which is about 1 at the start."""
    best: Vec
    """(k,) The lowest score so far. It slowly follows the score, because honest networks overfit too."""
    refuted: Mask
    start: Vec | None = None
    """(d,) The initial model, or None in a training loop, whose rows are unknown."""
    unit: float = 0.0
    """The mean loss of the initial model, which is the unit of all losses, or 0 until it is measured."""
    rounds: int = 0
    misled_rounds: int = 0
    """The number of rounds until most neighbours were refuted, if the rank had followed them, or else 0."""
    copied_rounds: int = 0
    """The number of rounds in which most neighbours have sent copies of the rank's model."""
    followed: float = 0.0
    """The median trust, averaged over the rounds."""
    obstacle: int = 0
    """The ``Obstacle`` of the last round."""
    shortfall: float = 0.0
    """The running mean of the required progress minus the progress of the best neighbour on each row."""
    start_losses: Vec | None = None
    """(rows,) The losses of the initial model, or None if neighbours are scored on all rows."""
    learnt_rows: Mask | None = None
    """(k, rows) The mask of the rows on which each neighbour is scored, or None if neighbours are scored on all rows.
    """

    @classmethod
    def make_initial(cls, neighbour_count: int, start: Vec | None = None, selects_rows: bool = False) -> Record:
        """Return the record before the first round.

        If ``selects_rows`` is true, each neighbour is scored only on the rows that it has learnt by itself.
        """
        record = cls(np.ones(neighbour_count), np.ones(neighbour_count), np.zeros(neighbour_count, np.bool_), start)
        if not selects_rows:
            return record
        return record._replace(start_losses=np.zeros(0), learnt_rows=np.zeros((neighbour_count, 0), np.bool_))

    @property
    def is_retreating(self) -> bool:
        """Whether the rank is being pulled towards its start."""
        return self.rounds < 2 * self.misled_rounds

    @property
    def has_related_neighbours(self) -> bool:
        """Whether the neighbours' models together have learnt enough of the rank's rows."""
        return self.shortfall <= NEGLIGIBLE_SHARE / 2

    def observe_initial_losses(self, losses: Vec) -> Record:
        """Return the record updated with the ``losses`` (rows,) of the initial model."""
        record = self._replace(unit=abs(float(losses.mean())) or 1.0)
        if self.learnt_rows is None:
            return record
        learnt_rows = np.zeros((len(self.scores), len(losses)), np.bool_)
        return record._replace(start_losses=losses.astype(np.float64), learnt_rows=learnt_rows)

    def observe_losses(self, losses: Mat, scored: Mask, present: Mask) -> Record:
        """Return the record updated with the ``losses`` (m, rows) of one round.

        The first of the m models is the rank's, and the others are those of the neighbours in the mask ``scored``. The
        mask ``present`` marks the neighbours whose messages have arrived.
        """
        row_scores = bound_losses(losses, self.unit)
        weight = 1 - HISTORY_DECAY if self.rounds else 1
        shortfall = self.shortfall
        if scored.any():
            min_progress_share = MIN_JOINT_PROGRESS if present.sum() > 1 else MIN_SINGLE_PROGRESS
            required_progress = min_progress_share * (1 - row_scores[0].mean())
            achieved_progress = 1 - row_scores[1:].min(axis=0).mean()
            shortfall += weight * (float(required_progress - achieved_progress) - shortfall)
        learnt_rows = self._find_learnt_rows(losses[1:], scored)
        if learnt_rows is not None:
            row_scores[1:][~learnt_rows[scored]] = 1
        scores = self.scores.copy()
        scores[scored] += weight * (row_scores[1:].mean(axis=1) - scores[scored])
        best_scores = np.minimum(self.best + (scores - self.best) / (self.rounds + 1), scores)
        is_refuted = scored & (scores > best_scores + NEGLIGIBLE_SHARE)
        is_misled = 2 * is_refuted.sum() > len(is_refuted) and self.followed >= NEGLIGIBLE_SHARE
        misled_rounds = self.rounds if is_misled else 0
        return self._replace(
            scores=scores,
            best=best_scores,
            refuted=is_refuted,
            misled_rounds=misled_rounds,
            shortfall=shortfall,
            learnt_rows=learnt_rows,
        )

    def end_round(self, trust: Vec, is_present: Mask, probes: Sequence[Probe]) -> Record:
        """Return the record with one more round, in which the pull has had this ``trust`` (k,).

        It updates the mean of the median trust, the count of rounds with copies, and the most common obstacle among the
        neighbours that are present.
        """
        rounds = self.rounds + 1
        if self.misled_rounds:
            return self._replace(rounds=rounds, followed=0.0, obstacle=int(Obstacle.REFUTED))
        has_passed = np.any([probe.passes_checks for probe in probes], axis=0)
        is_copy = np.all(
            [np.zeros_like(is_present) if probe.copies is None else probe.copies for probe in probes], axis=0
        )
        votes = trust[is_present & has_passed & ~self.refuted].tolist()
        obstacles = np.where(has_passed & ~is_copy, Obstacle.UNRELATED, Obstacle.IRREGULAR)
        obstacles[self.refuted] = Obstacle.REFUTED
        median_trust = median([0.0] * probes[0].count_own_votes(len(votes)) + votes)
        return self._replace(
            rounds=rounds,
            copied_rounds=self.copied_rounds + int(2 * is_copy.sum() > len(is_present)),
            followed=self.followed + (median_trust - self.followed) / rounds,
            obstacle=int(np.bincount(obstacles[is_present], minlength=1).argmax()),
        )

    def report(self) -> dict[str, float]:
        """Return the metrics of a run. The metric 'doubted' is 1 if the rank has seen signs of a false majority."""
        suspects_majority = self.misled_rounds > 0 or 2 * self.copied_rounds > self.rounds
        return {"followed": self.followed, "obstacle": int(self.obstacle), "doubted": int(suspects_majority)}

    def _find_learnt_rows(self, losses: Mat, is_scored: Mask) -> Mask | None:
        """Return a mask (k, rows) of the rows that each neighbour has learnt by itself, or None if all rows count.

        These rows come from the neighbour's first model that fits any row at least as well as the initial model.
        """
        if self.learnt_rows is None or self.start_losses is None:
            return None
        is_fitted = np.zeros_like(self.learnt_rows)
        is_fitted[is_scored] = losses <= self.start_losses
        return np.where(self.learnt_rows.any(axis=1, keepdims=True), self.learnt_rows, is_fitted)


def bound_losses(losses: Mat, unit: float) -> Mat:
    """Return 2 loss / (loss + unit), which is between 0 and 2, so that no single row decides a mean."""
    scores: Mat = 2 - 2 * unit / (np.where(np.isnan(losses), np.inf, losses).clip(0) + unit)
    return scores
