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
from dmtl._mixed.common_slopes import move_to_common_slopes
from dmtl._mixed.evidence import measure_support, weigh_candidates
from dmtl._mixed.fit import WIDTHS, Prior
from dmtl._mixed.likelihoods import expand
from dmtl._mixed.limits import measure_extrapolation, measure_reliability, shorten_moves
from dmtl._mixed.own_least_squares import NOISE_STEPS, cooperate, learn_alone
from dmtl._mixed.own_model import OwnModel, cooperate_by_laplace, learn_alone_by_laplace, moderate
from dmtl._mixed.screen import describe_columns
from dmtl._mixed.summary import Design, PseudoRows, split_into_batches, stack_tasks
from dmtl._mixed.unseen import compute_allowances, find_unseen_space
from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat, Vec

__all__ = ["find_posteriors"]

ALONE_SHARE = 0.1
"""The prior share of learning alone at a task with many rows."""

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
            for batch in split_into_batches(
                indices, max(length * len(WIDTHS) * len(NOISE_STEPS), design.parameters**2)
            ):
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

    def compute_curvatures(models: Mat, noises: Vec) -> Block:
        if design.has_noise:
            return tasks.x.mT @ tasks.x / noises[:, None, None]
        return expand(own_rows, models[0]).curvature[None]

    def condition(covariances: Block, models: Mat, noises: Vec) -> Block:
        """Return the posterior covariances that go with these prior ones."""
        systems = np.eye(design.parameters) + covariances @ compute_curvatures(models, noises)
        return np.linalg.solve(systems, covariances)

    row_counts = tasks.rows if design.has_noise else np.array([len(own_rows.y)])
    reliabilities = measure_reliability(row_counts)
    alone_shares = ALONE_SHARE * reliabilities
    is_trusting = bool(may_be_alone and offers and design.trust_majority and not is_cut_off)
    if is_trusting and priors[0].has_majority and (design.has_noise or design.family == "poisson"):
        if design.has_noise:
            variances = describe_columns(tasks, design, unit=0.0).variances
        else:
            deviations = own_rows.x[:, : alone.centre.shape[1]] - alone.centre
            variances = np.average(deviations**2, axis=0, weights=own_rows.weights)[None]
        alone_shares /= measure_extrapolation(variances, alone, priors[0].column_variances, design)
    shares = weigh_candidates(log_evidence, alone_shares)
    likeliest = (np.arange(len(shares)), shares.argmax(axis=1))
    noise = noises[likeliest]
    # The posterior of counts uses the common dispersion, which liars can decide, so moves do not start from its mode.
    anchors = alone.model if may_be_alone else models[:, 0]
    if may_be_alone and offers:
        x = tasks.x if design.has_noise else (own_rows.x * np.sqrt(own_rows.weights)[:, None])[None]
        unseen = find_unseen_space(x, alone, design)
    if is_trusting:
        anchors = anchors + unseen.project(_find_undisputed(priors, alone, design)[:, None])[:, 0]
    moves = np.where(shares[:, :, None] > 0, models - anchors[:, None], 0.0)
    moves[:, 0] = 0.0
    if may_be_alone and offers:
        has_majority = np.array([[False, *(one.has_majority for one in (prior, *prior.rivals))] for prior in priors])
        has_majority &= not is_cut_off
        is_free = has_majority & design.trust_majority
        is_free[:, 0] = True
        budget_shares = unseen.divide_budget(priors[0].reaches, design.scores)
        allowances = compute_allowances(
            priors[0].attested_sizes, has_majority, alone, noises[:, 0], row_counts, budget_shares, design
        )
        undisputed = (anchors - alone.model)[:, None]  # It has used up a part of the allowances.
        free_moves = unseen.bound(moves + undisputed, allowances) - undisputed
        free_moves[:, 0] = 0.0
        # The other candidates start from the mean of the free ones.
        free_shares = weigh_candidates(np.where(is_free, log_evidence, -np.inf), alone_shares)
        start = (free_shares[:, :, None] * free_moves).sum(axis=1, keepdims=True)
        limited = unseen.bound(moves - start, allowances)
        support = measure_support(log_evidence, alone_shares) / reliabilities[:, None]
        alone_covariances = condition(prior_covariances[:, 0], alone.model, noises[:, 0])
        alone_variances = np.abs(np.diagonal(alone_covariances, axis1=1, axis2=2))
        squared_errors = alone_variances + (models[:, 0] - anchors) ** 2
        limited = shorten_moves(limited, support, alone, squared_errors, design)
        moves = np.where(is_free[:, :, None], free_moves, start + limited)
    model = anchors + (shares[:, :, None] * moves).sum(axis=1)
    covariances = condition(prior_covariances[likeliest], model, noise)
    means = np.array([prior.mean for prior in priors])
    common_slopes = priors[0].common_slopes
    if is_trusting and priors[0].has_majority and common_slopes.any():
        move = move_to_common_slopes(model, covariances, alone, alone_covariances, row_counts, means, common_slopes)
        model = model + move
        covariances = covariances + move[:, :, None] * move[:, None, :]  # Intervals allow for either slope.
    if design.family == "bernoulli" and not design.is_classical:
        model = moderate(own_rows, model[0], covariances[0])[None]
    if may_be_alone and offers:  # Where a slope was not taken from the others, intervals allow for theirs too.
        doubts = unseen.project((means - model)[:, None])[:, 0]
        covariances = covariances + doubts[:, :, None] * doubts[:, None, :]
    for index, prior in enumerate(priors):
        best = int(log_evidence[index, may_be_alone:].argmax()) if offers else 0
        yield OwnModel(
            model[index],
            (covariances[index] + covariances[index].T) / 2,
            float(noise[index]),
            float(shares[index, may_be_alone:].sum()),
            (prior, *prior.rivals)[best]._replace(dispersion=prior.dispersion),
        )


def _find_undisputed(priors: Sequence[Prior], alone: Alone, design: Design) -> Mat:
    """Return (n, d) the attested slopes that all camps at least have, for the columns that are constant in each task.

    A task's rows may show that it differs from the others, but not in the slope of a column that they do not vary. So
    it starts from these slopes there, also if it learns alone.
    """
    means = np.array([[one.mean for one in (prior, *prior.rivals)] for prior in priors])
    smallest = np.clip(0.0, means.min(axis=1), means.max(axis=1))
    undisputed: Mat = np.nan_to_num(smallest.clip(-priors[0].attested_sizes, priors[0].attested_sizes))
    undisputed[:, design.is_slope] *= ~alone.varies.repeat(design.scores, axis=1)
    return undisputed
