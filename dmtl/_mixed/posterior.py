"""A rank's own model: the mean over the priors that other tasks offer and learning alone, weighed by ``evidence``.

Every operation works on one task's numbers at a time. So a task gets the same bits in any batch.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import cast

import numpy as np

from dmtl._mixed.alone import Alone, stack_alone
from dmtl._mixed.evidence import weigh_candidates
from dmtl._mixed.fit import Prior
from dmtl._mixed.likelihoods import expand
from dmtl._mixed.own_least_squares import GRID_SIZE, cooperate, learn_alone
from dmtl._mixed.own_model import OwnModel, cooperate_by_laplace, learn_alone_by_laplace, moderate
from dmtl._mixed.summary import Design, PseudoRows, split_into_batches, stack_tasks
from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat

__all__ = ["find_posteriors"]

ENOUGH_ROWS = 10.0
"""With so many rows beyond the first, learning alone has half of the prior."""
DISCRETE_ROW = 0.7
"""What a row of classes or counts is worth, in rows of numbers."""
ALONE_SHARES = (0.005, 0.8)
"""The least and the most prior share of learning alone."""
HEDGE = 2.5
"""Deviations of its prior, over that share, by which a rank takes the slope of a column that its rows do not vary."""

Rows = PseudoRows | Observations


def find_posteriors(
    rows: Sequence[Rows], alone: Sequence[Alone], priors: Sequence[Prior], design: Design, is_cut_off: bool
) -> list[OwnModel]:
    """Return the posterior of each task. The ``priors`` come from one fit."""
    by_length = defaultdict[int, list[int]](list)
    for index, own in enumerate(rows):
        by_length[len(own.y)].append(index)
    posteriors: dict[int, OwnModel] = {}

    def add(batch: Sequence[int], offers: bool = True) -> None:
        parts = [rows[one] for one in batch], stack_alone([alone[one] for one in batch]), [priors[one] for one in batch]
        with suppress(np.linalg.LinAlgError):
            for index, own in zip(batch, _fit_batch(*parts, design, is_cut_off, offers), strict=True):
                if not offers or np.isfinite(own.model.sum() + own.covariance.sum()):
                    posteriors[index] = own

    for length, indices in by_length.items():
        if design.has_noise:
            for batch in split_into_batches(indices, max(length * GRID_SIZE, design.parameters**2)):
                add(batch)
    # Liars can make a prior so extreme that the arithmetic breaks down. That costs only the task that it concerns.
    for offers in (True, False):
        for index in range(len(rows)):
            if index not in posteriors:
                add([index], offers)
    return [posteriors[index] for index in range(len(rows))]


def _fit_batch(
    rows: Sequence[Rows], alone: Alone, priors: Sequence[Prior], design: Design, is_cut_off: bool, offers: bool
) -> Iterator[OwnModel]:
    """Yield the posteriors of tasks of least squares, or of one other task; without ``offers`` they learn alone."""
    offered = list(zip(*((prior, *prior.rivals) for prior in priors), strict=True)) if offers else []
    may_be_alone = not (design.is_classical and offers)
    if design.has_noise:
        tasks = stack_tasks(cast(list[PseudoRows], rows))
        candidates = [learn_alone(tasks, alone, priors[0].noise, design)] if may_be_alone else []
        candidates += [cooperate(tasks, offer, design) for offer in offered]
    else:
        own_rows = cast(Observations, rows[0])
        own_alone = Alone(*(part[0] for part in alone))
        candidates = [learn_alone_by_laplace(own_rows, own_alone, design)] if may_be_alone else []
        candidates += [cooperate_by_laplace(own_rows, prior, design) for (prior,) in offered]

    log_evidence, models, prior_covariances, noises = (
        np.stack(parts, axis=1) for parts in zip(*candidates, strict=True)
    )
    alone_shares = np.array([ALONE_SHARES[1] if is_cut_off else _share_alone(own) for own in rows])
    shares = weigh_candidates(log_evidence, alone_shares)
    likeliest = (np.arange(len(shares)), shares.argmax(axis=1))
    noise = noises[likeliest]
    moves = np.where(shares[:, :, None] > 0, models - models[:, :1], 0.0)
    if may_be_alone:
        is_trusted = [prior.has_majority and not is_cut_off for (prior, *_) in offered]
        limits = np.where([False, *is_trusted], HEDGE / alone_shares[:, None], 1.0) * np.sqrt(noise)[:, None]
        moves = _hedge(moves, alone, limits, design)
    model = models[:, 0] + (shares[:, :, None] * moves).sum(axis=1)
    covariances = prior_covariances[likeliest]
    curvatures = (
        tasks.x.mT @ tasks.x / noise[:, None, None] if design.has_noise else expand(own_rows, model[0]).curvature
    )
    covariances = np.linalg.solve(np.eye(design.parameters) + covariances @ curvatures, covariances)
    if design.family == "bernoulli" and not design.is_classical:
        model = moderate(own_rows, model[0], covariances[0])[None]
    for index, prior in enumerate(priors):
        best = int(log_evidence[index, may_be_alone:].argmax()) if offers else 0
        yield OwnModel(
            model[index],
            (covariances[index] + covariances[index].T) / 2,
            float(noise[index]),
            float(shares[index, may_be_alone:].sum()),
            (prior, *prior.rivals)[best]._replace(dispersion=prior.dispersion),
        )


def _share_alone(rows: Rows) -> float:
    """Return the prior share of learning alone, which depends on nothing that other tasks say.

    A handful of rows can neither learn alone nor tell that they cannot, so every share would cost them much. Of classes
    and counts only the rows without the commonest target count.
    """
    if isinstance(rows, PseudoRows):
        informative = rows.rows - 1.0
    else:
        informative = DISCRETE_ROW * (len(rows.y) - int(np.unique(rows.y, return_counts=True)[1].max()))
    odds = (max(informative, 0) / ENOUGH_ROWS) ** 4
    return min(max(odds / (1 + odds), ALONE_SHARES[0]), ALONE_SHARES[1])


def _hedge(moves: Block, alone: Alone, limits: Mat, design: Design) -> Block:
    """Cut the ``moves`` (n, c, d) from learning alone in the slopes of columns that are constant in a task's rows.

    The rows cannot refute such a slope, and liars can aim there. It may have ``limits`` (n, c) times the deviation of
    its prior when the task learns alone. The intercept makes up for the cut, so the rows keep their scores.
    """
    count, candidates, _ = moves.shape
    slopes = alone.centre.shape[1]
    hedged = moves.reshape(count, candidates, design.features, design.scores).copy()
    deviations = np.sqrt(alone.variances).reshape(count, 1, design.features, design.scores)[:, :, :slopes]
    bounds = limits[:, :, None, None] * deviations
    excess = (hedged[:, :, :slopes] - np.clip(hedged[:, :, :slopes], -bounds, bounds)) * ~alone.varies[:, None, :, None]
    hedged[:, :, :slopes] -= excess
    hedged[:, :, slopes:] += (excess * alone.centre[:, None, :, None]).sum(axis=2, keepdims=True)
    return hedged.reshape(moves.shape)
