"""Learning alone: the model that a task fits to its own rows only, and the prior that goes with that model.

A ridge penalty treats all columns alike, so it depends on their scale. The common scale of all tasks is the better one
for few rows, but a majority of Byzantine tasks, or of tasks in other units, can decide it. So a task averages three
equally probable models by the evidence of its rows: a ridge regression on the common scale, one on the task's own
scale, and a sparse model. These three are the task's own models. A summary holds the task's sums X'X, X'y and y'y.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np

from dmtl.core._summary import Summary
from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.linear.numerics import CANCELLATION_TOLERANCE, normalise_log_weights
from dmtl.stats.linear.ridge_prior import SIGNAL_RATIOS, choose_ridges
from dmtl.stats.linear.spectrum import Spectrum, centre_moments, find_own_scales
from dmtl.stats.linear.task_posterior import TaskPosterior
from dmtl.stats.mixed.sparse import count_selection_steps, select_forward
from dmtl.stats.mixed.summary import Design, split_into_batches

LEVEL_PRIOR_VARIANCE = 30.0
"""The prior variance of the linear predictor at the mean row of a task that learns alone, in units of its noise."""


class Alone(NamedTuple):
    """The model that a task learns from its own rows only. The arrays may have a leading axis of tasks."""

    model: Vec
    """(d,)"""
    variances: Vec
    """(d,) The prior variances of the slopes under the likelier ridge, in units of the noise."""
    centre: Vec
    """(p,) The task's mean of each feature; zeros without an intercept."""
    varies: Mask
    """(p,) Whether a feature differs from its ``centre`` in any row."""
    log_gain: Vec = np.zeros(())
    """() The log evidence of the average over all own models, minus that of the ridge whose strength the rows have
    chosen.
    """
    scaled_share: Vec = np.zeros(())
    """() The share of the scaled classifier in ``model``."""
    confidence: Vec = np.ones(())
    """() The factor on a classifier's final scores. It is below 1 if a column may separate the classes by chance."""
    held_out_loss: Vec = np.full((), np.inf)
    """() The ``Candidates.held_out_loss`` of a softmax model."""

    def compute_prior(self, design: Design) -> tuple[Mat, Block]:
        """Return the mean (d,) of the prior and a square root (d, d) of its covariance, in units of the noise."""
        standard_deviations = np.sqrt(np.where(design.is_slope, self.variances, LEVEL_PRIOR_VARIANCE))
        root = standard_deviations[..., None, :] * np.eye(design.parameters)
        mean = np.zeros_like(self.model)
        if design.has_intercept:
            scores = design.scores
            for score in range(scores):
                slopes = slice(score, -scores, scores)
                level = self.model[..., score - scores] + np.vecdot(self.centre, self.model[..., slopes])
                mean[..., score - scores] = level
                root[..., score - scores, slopes] = -self.centre * standard_deviations[..., slopes]
        return mean, root


def stack_alone_models(tasks: Sequence[Alone]) -> Alone:
    """Return the models of several tasks as one ``Alone`` whose arrays have a leading axis of tasks."""
    return Alone(*map(np.array, zip(*tasks, strict=True)))


def fit_ridges(summaries: Sequence[Summary], has_intercept: bool, averages: bool = False) -> Iterator[Alone]:
    """Yield the ridge model of each least-squares task, whose strength the evidence chooses as for ``l2=auto``.

    With ``averages``, yield the model of learning alone instead, which is the average over the task's own models.

    With the centred sums C = X'X, g = X'y and t = y'y of m rows, a ridge of strength L has the evidence
    det(I + C / L)^(-1/2) (t - g'(C + L I)^-1 g)^(-(m - 1) / 2).
    """
    size = len(summaries[0].linear)
    for batch in split_into_batches(summaries, size * max(size, len(SIGNAL_RATIOS))):
        yield from map(Alone, *_fit_batch(batch, has_intercept, averages))


def average_own_regressions(posteriors: Sequence[TaskPosterior]) -> Iterator[tuple[Vec, float]]:
    """Yield the model (d,) of learning alone and its ``Alone.log_gain``, for regressions whose rows are at hand.

    They are those of ``fit_ridges`` with ``averages``, and leave their decompositions in the tasks' ``posteriors``.
    """
    features = posteriors[0].rows.shape[0]
    has_intercept = posteriors[0].rows.has_level
    for batch in split_into_batches(posteriors, max(features, 1) * max(features, len(SIGNAL_RATIOS))):
        counts, levels, totals = np.array([_sum_targets(posterior) for posterior in batch]).T
        scales = 1 / np.array([posterior.rows.own_scales for posterior in batch])
        common_spectrum = _stack_spectra(batch, totals > 0)
        own_spectrum = _stack_spectra([posterior.standardised for posterior in batch], totals > 0)
        axes = own_spectrum.vectors * scales[:, None]
        gradients = np.vecdot(axes.mT, own_spectrum.products[:, None])
        sums = _Centred((axes.mT * own_spectrum.values[:, None]) @ axes, gradients, totals, counts, counts)
        ridges = _solve_ridges(sums, common_spectrum, np.ones_like(scales), has_intercept)
        if features > 1:
            own_ridges = _solve_ridges(sums, own_spectrum, scales, has_intercept)
            ridges = _average_models(sums, ridges, own_ridges, has_intercept)
        log_gains = ridges.log_evidence - ridges.chosen_evidence
        for posterior, slopes, level, log_gain in zip(batch, ridges.slopes, levels, log_gains, strict=True):
            yield posterior.join(slopes[:, None].copy(), level[None]), float(log_gain)


def _sum_targets(posterior: TaskPosterior) -> tuple[float, float, float]:
    """Return the number of a task's targets, their mean, and their centred sum of squares, or 0 if all are equal."""
    rows = posterior.rows
    targets = rows.observations.y
    total = float(rows.weights @ np.square(targets - rows.mean_target))
    has_spread = total > CANCELLATION_TOLERANCE * (rows.weights @ targets**2)
    return len(targets), rows.mean_target, total if has_spread else 0.0


def _stack_spectra(posteriors: Sequence[TaskPosterior], has_spread: Mask) -> Spectrum:
    """Return the spectra with a leading axis of tasks. The targets of a task count only if it ``has_spread``."""
    spectra = [posterior.spectrum.add_null_axes(posterior.rows.shape[0])[:4] for posterior in posteriors]
    values, products, unexplained, vectors = map(np.array, zip(*spectra, strict=True))
    return Spectrum(values, products * has_spread[:, None], unexplained * has_spread, vectors)


class _Centred(NamedTuple):
    """The sums of products of n tasks, centred on each task's own means."""

    products: Block
    gradients: Mat
    totals: Vec
    """(n,) The centred sum of squares of the targets, which is 0 where all targets are equal."""
    weights: Vec
    rows: Vec


class _Ridges(NamedTuple):
    """The ridge models of n tasks."""

    slopes: Mat
    variances: Mat
    log_evidence: Vec
    """(n,) The log evidence, averaged over all strengths of the ridge."""
    chosen_evidence: Vec
    """(n,) The log evidence at the chosen strength, which is optimistic because the same rows have chosen it."""


def _fit_batch(summaries: Sequence[Summary], has_intercept: bool, averages: bool) -> Alone:
    """Return the models that ``fit_ridges`` describes for one batch of tasks, with a leading axis of tasks."""
    curvatures = np.array([summary.curvature for summary in summaries])
    linear_terms = np.array([summary.linear for summary in summaries])
    squares = np.array([summary.squares for summary in summaries])
    row_counts = np.array([summary.rows for summary in summaries])
    slope_count = linear_terms.shape[1] - has_intercept
    weights = curvatures[:, -1, -1] if has_intercept else row_counts
    products, means = centre_moments(curvatures, has_intercept)
    levels = has_intercept * linear_terms[:, -1] / weights
    uncentred_squares = np.diagonal(curvatures, axis1=1, axis2=2)[:, :slope_count]
    is_varying = np.diagonal(products, axis1=1, axis2=2) > 0
    totals = squares - weights * levels**2
    has_spread = totals > CANCELLATION_TOLERANCE * squares
    gradients = (linear_terms[:, :slope_count] - means * (weights * levels)[:, None]) * is_varying * has_spread[:, None]
    sums = _Centred(products, gradients, totals * has_spread, weights, row_counts)

    def solve_ridges(scales: Mat) -> _Ridges:
        rounding = CANCELLATION_TOLERANCE * (uncentred_squares * is_varying / scales**2).sum(axis=1, keepdims=True)
        grams = products / (scales[:, :, None] * scales[:, None, :])
        spectrum = Spectrum.from_products(grams, gradients / scales, sums.totals, rounding, row_counts - has_intercept)
        return _solve_ridges(sums, spectrum, scales, has_intercept)

    ridges = solve_ridges(np.ones_like(means))
    if averages and slope_count > 1:
        own_scales = find_own_scales(np.diagonal(products, axis1=1, axis2=2) / weights[:, None])
        ridges = _average_models(sums, ridges, solve_ridges(own_scales), has_intercept)
    models, variances, log_evidence, chosen_evidence = ridges
    if has_intercept:
        models = np.column_stack((models, levels - np.vecdot(means, models)))
        variances = np.column_stack((variances, np.full(len(row_counts), LEVEL_PRIOR_VARIANCE)))
    log_gains = log_evidence - chosen_evidence
    classifier_fields = np.full((3, len(log_gains)), [[0.0], [1.0], [np.inf]])
    return Alone(models, variances, means, is_varying, log_gains, *classifier_fields)


def _average_models(sums: _Centred, common_ridges: _Ridges, own_ridges: _Ridges, has_intercept: bool) -> _Ridges:
    """Average the ``common_ridges`` with the ``own_ridges`` and each task's sparse model, weighted by their evidence.

    The variances and the chosen evidence of the result are those of the likelier of the two ridges.
    """
    squares = np.diagonal(sums.products, axis1=1, axis2=2)
    prefers_own = own_ridges.log_evidence > common_ridges.log_evidence
    variances = np.where(prefers_own[:, None], own_ridges.variances, common_ridges.variances)
    slopes = [common_ridges.slopes, own_ridges.slopes]
    log_evidence = [common_ridges.log_evidence, own_ridges.log_evidence]
    if count_selection_steps(squares.shape[1]):
        # A selected feature of the mean size explains as much as the noise does.
        sizes = (squares * variances).mean(axis=1) / sums.rows
        roots = np.sqrt(variances / np.where(sizes > 0, sizes, 1.0)[:, None])
        products = sums.products * roots[:, :, None] * roots[:, None, :]
        sparse_models = select_forward(products, sums.gradients * roots, sums.totals, sums.rows - has_intercept)
        slopes.append(sparse_models.slopes * roots)
        log_evidence.append(sparse_models.log_evidence)
    shares, total_evidence = normalise_log_weights(np.column_stack(log_evidence))
    mean_slopes = np.vecdot(np.stack(slopes, axis=-1), shares[:, None, :])
    chosen_evidence = np.where(prefers_own, own_ridges.chosen_evidence, common_ridges.chosen_evidence)
    return _Ridges(mean_slopes, variances, total_evidence - np.log(len(slopes)), chosen_evidence)


def _solve_ridges(sums: _Centred, spectrum: Spectrum, scales: Mat, has_intercept: bool) -> _Ridges:
    """Return each task's ridge by evidence, given the ``spectrum`` of its columns divided by ``scales`` (n, p)."""
    dof = sums.rows - has_intercept
    spreads = np.where(spectrum.values.any(axis=1), spectrum.values.sum(axis=1), sums.weights) / sums.rows
    slopes, ratios, total_evidence, log_evidence = choose_ridges(spectrum, sums.totals, spreads, dof)
    chosen_evidence = [np.interp(ratio, SIGNAL_RATIOS, row) for ratio, row in zip(ratios, log_evidence, strict=True)]
    return _Ridges(slopes / scales, (ratios / spreads)[:, None] / scales**2, total_evidence, np.array(chosen_evidence))
