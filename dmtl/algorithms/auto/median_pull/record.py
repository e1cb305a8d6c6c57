"""The tests of the neighbours' models on a rank's rows, and their history, which is the rank's record.

Theory of operation
-------------------
A rank's own neural network fits its training rows whatever else it is taught, so its loss shows no harm. The
neighbours' networks were not trained on these rows, and get better on them if they learn the same thing. A neighbour
whose model has become worse than it recently was is called refuted, and votes for staying. No neighbour is compared
with another, so this needs no honest majority. Once most are refuted, all vote for staying for the rest of the run, and
the borrowed part of the model leaks away.

A neighbour's score is its mean bounded loss on the rows that its first model fits at least as well as the start. Under
skewed labels it knows the other classes only through its own pulls, and forgetting them is no sign of an attack.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from enum import IntEnum
from typing import Any, NamedTuple, Protocol, cast

import numpy as np

from dmtl.algorithms.auto.median_pull.probe import LEAK, Probe, gather_relatedness
from dmtl.algorithms.auto.median_pull.pull_checks import HISTORY_DECAY
from dmtl.algorithms.auto.median_pull.vote import Voters, compute_vote
from dmtl.core.arrays import stack_rows
from dmtl.core.task import Weighted
from dmtl.core.types import Mask, Mat, Vec

NEGLIGIBLE_SHARE = 0.1
"""The share of a loss, or of one wrong class, below which a difference between two networks hardly counts."""
MIN_CORRELATION = 0.25
"""The correlation of predictions and targets above which a neighbour is related. The most frequent class gives 0."""
MAX_RELATIVE_ERROR = 2.0
"""The largest RMSE of a related neighbour, in standard deviations. A correlation ignores level and scale."""
MAX_SCORE_RISE = 0.07
"""The rise of a neighbour's mean score above its recent best at which it is refuted. The start scores about 1."""
MAX_MEMBER_SCORE = 0.75
"""The largest score of a cluster's member, relative to the start. Tasks that share only some classes score more."""
CLUSTER_DELAY = 10
"""The rounds in which a rank must see a cluster before it follows. Equal and skewed tasks look unrelated at first."""
SETTLED_VOTE_LENGTH = 0.25
"""The length of a cluster's vote, in distances of the rank from its start, that honest clusters soon stay below."""
MAX_EXCESS_LENGTH = 0.2
"""The largest sum of the excess over that length, for each voter. A few voters are more likely to be all Byzantine."""


class _Sampled(Protocol):
    classes: int
    _balanced_sample: Any
    _sample_targets: Mat | None
    _sample_losses: Callable[[Mat], Mat]
    _predict_each: Callable[[Any, Iterable[Vec]], Sequence[Mat]]
    _divide_rows: Callable[[float, bool], tuple[Weighted, Weighted]]


class Obstacle(IntEnum):
    """The main reason why a rank does not follow its neighbours. Runs store the numbers.

    ``UNHEARD`` means that no message has arrived, ``UNRELATED`` that the updates do not agree, ``IRREGULAR`` that the
    neighbours fail the checks or send copies, and ``REFUTED`` that their models have become worse. ``UNCONFIRMED``
    means that the held-out rows do not support the pull, and ``NO_ROWS`` that there are no such rows. ``OUTVOTED``
    means that the related neighbours are too few, and ``DELAYED`` that they have not formed a cluster for long.
    ``DISSIMILAR`` means that the cluster predicts worse than the rank, and ``RECEDED`` that it has kept its distance.
    """

    UNHEARD = 0
    UNRELATED = 1
    IRREGULAR = 2
    REFUTED = 3
    UNCONFIRMED = 4
    NO_ROWS = 5
    OUTVOTED = 6
    DELAYED = 7
    DISSIMILAR = 8
    RECEDED = 9


class Record(NamedTuple):
    """A rank's running statistics of the scores of its k neighbours' models, and of how far it has followed them."""

    mean_scores: Vec
    """(k,) The running mean of each neighbour's scores, which is 0 before the first."""
    best_scores: Vec
    """(k,) The lowest mean so far, or 2. It is forgotten as fast as a pull, because honest networks overfit slowly."""
    refuted: Mask
    start: Vec | None = None
    """(d,) The initial model, or None in a training loop, whose rows are unknown."""
    unit: float = 0.0  # This and ``shortfall`` are unused. They keep the positions of the fields in pickled results.
    rounds: int = 0
    misled_rounds: int = 0
    """The number of rounds until most neighbours were refuted, if the rank had followed them, or else 0."""
    copied_rounds: int = 0
    """The number of rounds in which most neighbours have sent copies of the rank's model."""
    followed: float = 0.0
    """The result of the vote if all differences were 1, averaged over the rounds."""
    obstacle: int = 0
    """The ``Obstacle`` of the last round."""
    shortfall: float = 0.0
    initial_losses: Vec = np.zeros(0)
    """(rows,) The losses of the initial model, whose mean is the unit of all losses."""
    learnt_rows: Mask = np.zeros((0, 0), np.bool_)
    """(k, rows) The mask of the rows on which each neighbour is scored. It is empty before the first round."""
    cluster_rounds: int = 0
    """The number of rounds in which the related neighbours have formed a cluster."""
    excess_length: float = 0.0
    """The sum, never below 0, of the excess of the cluster's votes over ``SETTLED_VOTE_LENGTH``, for each voter."""
    is_cluster_worse: bool = False
    """Whether the cluster's models have predicted held-out rows worse than the rank's own, as other tasks' do."""

    @property
    def has_left_cluster(self) -> bool:
        """Whether the cluster is worse, or its votes have stayed long, as those of altered copies of the model do."""
        return self.is_cluster_worse or self.excess_length > MAX_EXCESS_LENGTH

    @classmethod
    def make_initial(cls, neighbour_count: int, start: Vec | None = None) -> Record:
        """Return the record before the first round."""
        scores = np.zeros(neighbour_count)
        return cls(scores, scores + 2, scores > 0, start)

    def observe_losses(self, losses: Mat, is_present: Mask, is_related: Mask | None = None) -> Record:
        """Return the record updated with the ``losses`` (m, rows) of the m neighbours that are present.

        A neighbour with another task also gets worse on these rows. So at a rank with a cluster, only those in the mask
        ``is_related`` (k,) count as having misled it.
        """
        learnt_rows = np.zeros((len(is_present), losses.shape[1]), np.bool_)
        learnt_rows[is_present] = losses <= self.initial_losses
        if self.learnt_rows.size:
            learnt_rows = np.where(self.learnt_rows.any(axis=1, keepdims=True), self.learnt_rows, learnt_rows)
        unit = abs(float(self.initial_losses.mean())) or 1.0
        scores = np.where(learnt_rows[is_present], bound_losses(losses, unit), 1).mean(axis=1)
        means = self.mean_scores.copy()
        best = self.best_scores.copy()
        means[is_present] += np.where(best[is_present] < 2, 1 - HISTORY_DECAY, 1) * (scores - means[is_present])
        best[is_present] = np.minimum(best + LEAK * (means - best), means)[is_present]
        is_refuted = means > best + MAX_SCORE_RISE
        record = self._replace(mean_scores=means, best_scores=best, refuted=is_refuted, learnt_rows=learnt_rows)
        has_cluster = self.cluster_rounds and not self.has_left_cluster
        has_misled = is_refuted & is_related if has_cluster and is_related is not None else is_refuted
        is_misled = 2 * has_misled.sum() > len(is_refuted) and self.followed >= NEGLIGIBLE_SHARE
        return record._replace(misled_rounds=self.rounds) if is_misled else record

    def mark_useful_models(self, losses: Mat) -> Mask:
        """Return a mask (m,) of the models whose ``losses`` (m, rows) score clearly better than the initial model."""
        unit = abs(float(self.initial_losses.mean())) or 1.0
        max_score = MAX_MEMBER_SCORE * bound_losses(self.initial_losses, unit).mean()
        is_useful: Mask = bound_losses(losses, unit).mean(axis=1) < max_score
        return is_useful

    def observe_cluster_vote(self, length: float, voter_count: int) -> Record:
        """Return the record with the ``length`` of a cluster's vote, in distances of the rank from its start."""
        if self.cluster_rounds == CLUSTER_DELAY + 1:  # The first vote has the whole distance to cover.
            return self
        return self._replace(excess_length=max(self.excess_length + (length - SETTLED_VOTE_LENGTH) / voter_count, 0.0))

    def end_round(self, trust: Vec, is_present: Mask, probes: Sequence[Probe], voters: Voters) -> Record:
        """Return the record with one more round, whose vote has had this ``trust`` (k,) and these ``voters``."""
        rounds = self.rounds + 1
        if self.misled_rounds:
            return self._replace(rounds=rounds, followed=0.0, obstacle=int(Obstacle.REFUTED))
        has_passed = np.any([probe.passes_checks for probe in probes], axis=0)
        is_median = probes[0].borrowed is None
        is_related = is_present & (is_median or gather_relatedness(probes) > 0)
        obstacles = np.where(has_passed, Obstacle.UNRELATED, Obstacle.IRREGULAR)
        obstacles[self.refuted & is_related] = Obstacle.REFUTED
        obstacle = int(np.bincount(obstacles[is_present], minlength=1).argmax())
        if obstacle == Obstacle.UNRELATED and not is_median and is_related.any():
            obstacle = Obstacle.OUTVOTED
        if self.has_left_cluster:
            obstacle = Obstacle.DISSIMILAR if self.is_cluster_worse else Obstacle.RECEDED
        ones = np.ones((len(trust), 1))
        (share,) = compute_vote(np.zeros(1), ones, voters.mask, trust, voters.minority, is_median).tolist()
        return self._replace(
            rounds=rounds,
            copied_rounds=self.copied_rounds + int(2 * (~has_passed).sum() > len(is_present)),
            followed=self.followed + (share - self.followed) / rounds,
            obstacle=int(obstacle),
        )

    def report(self) -> dict[str, float]:
        """Return the metrics of a run. The metric 'doubted' is 1 if the rank has seen signs of a false majority."""
        suspects_majority = self.misled_rounds > 0 or 2 * self.copied_rounds > self.rounds
        metrics = {"followed": self.followed, "obstacle": int(self.obstacle), "doubted": int(suspects_majority)}
        return metrics | {"cluster_rounds": max(self.cluster_rounds - CLUSTER_DELAY, 0)}


def assess_models(task: _Sampled, models: Iterable[Vec]) -> tuple[Mat, Mask | None]:
    """Return the losses (m, rows) of m models on a sample of a neural network's rows, and a mask of the related ones.

    The mask is None if the task has no predictions to compare with its targets.
    """
    targets = task._sample_targets
    if targets is None:
        return task._sample_losses(stack_rows(list(models))), None
    with np.errstate(all="ignore"):  # A malicious model may be huge.
        outputs = task._predict_each(task._balanced_sample, models)
        predictions = np.array(outputs, np.float64).reshape(-1, *targets.shape)
        squared_errors = np.square(predictions - targets).sum(axis=2)
        losses = -np.log((predictions * targets).sum(axis=2) + 1e-30) if task.classes else squared_errors / 2
        deviations = (targets - targets.mean(axis=0)).ravel()
        spread = np.linalg.norm(deviations)
        centred = (predictions - predictions.mean(axis=1, keepdims=True)).reshape(-1, targets.size)
        correlates = centred @ deviations > MIN_CORRELATION * spread * np.linalg.norm(centred, axis=1)
        return losses, correlates & (squared_errors.sum(axis=1) <= (MAX_RELATIVE_ERROR * spread) ** 2)


def divide_for_trial(task: _Sampled) -> tuple[Weighted, Weighted]:
    """Return a neural network's task without a fifth of its training rows, and the task of these rows."""
    copy: _Sampled = replace(cast(Any, task))  # A task keeps each split of its rows, and this one is needed only once.
    return copy._divide_rows(0.2, True)


def bound_losses(losses: Mat, unit: float) -> Mat:
    """Return 2 loss / (loss + unit), which is between 0 and 2, so that no single row decides a mean."""
    scores: Mat = 2 - 2 * unit / (np.where(np.isnan(losses), np.inf, losses).clip(0) + unit)
    return scores


def advise_lone_loop(obstacle: float | None, is_related: bool) -> str:
    """Return the ways out for a training loop that stays alone for lack of agreement, or else an empty string."""
    if is_related or obstacle not in (Obstacle.UNRELATED, Obstacle.OUTVOTED):
        return ""
    return (
        ' If the labels of all sites mean the same, say so by method="auto:related=true", or train one model by '
        'method="average" with screen="auto".'
    )
