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
from dmtl.stats.linear.spectrum import Spectrum, centre_moments
from dmtl.stats.mixed.sparse import count_selection_steps, select_forward
from dmtl.stats.mixed.summary import Design, split_into_batches

CHANCE_FACTOR = 4.0
"""The factor by which chance may make a column's standard deviation smaller in a task's rows than in new rows."""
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


def find_own_scales(variances: Mat) -> Mat:
    """Return a scale (n, p) for each column of n tasks: about its standard deviation, or 1 if it is constant.

    A column can vary little by chance, and its slope would then be far too steep for new rows. So a standard deviation
    is raised towards the median of the task's columns, but no further than chance explains, since the column may have
    other units.
    """
    is_varying = variances > 0
    sorted_variances = np.sort(np.where(is_varying, variances, np.inf), axis=1)
    medians = np.take_along_axis(sorted_variances, (is_varying.sum(axis=1, keepdims=True) - 1) // 2, axis=1)
    return np.sqrt(np.where(is_varying, np.clip(medians, variances, CHANCE_FACTOR**2 * variances), 1.0))


def fit_ridges(summaries: Sequence[Summary], has_intercept: bool, averages: bool = False) -> Iterator[Alone]:
    """Yield the ridge model of each least-squares task, whose strength the evidence chooses as for ``l2=auto``.

    With ``averages``, yield the model of learning alone instead, which is the average over the task's own models.

    With the centred sums C = X'X, g = X'y and t = y'y of m rows, a ridge of strength L has the evidence
    det(I + C / L)^(-1/2) (t - g'(C + L I)^-1 g)^(-(m - 1) / 2).
    """
    size = len(summaries[0].linear)
    for batch in split_into_batches(summaries, size * max(size, len(SIGNAL_RATIOS))):
        yield from map(Alone, *_fit_batch(batch, has_intercept, averages))


class _Centred(NamedTuple):
    """The sums of products of n tasks, centred on each task's own means."""

    products: Block
    gradients: Mat
    totals: Vec
    """(n,) The centred sum of squares of the targets, which is 0 where all targets are equal."""
    uncentred: Mat
    """(n, p) The uncentred sums of squares of the columns that vary, which set the size of rounding errors."""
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
    sums = _Centred(products, gradients, totals * has_spread, uncentred_squares * is_varying, weights, row_counts)

    ridges = _solve_ridges(sums, np.ones_like(means), has_intercept)
    if averages and slope_count > 1:
        ridges = _average_models(sums, ridges, has_intercept)
    models, variances, log_evidence, chosen_evidence = ridges
    if has_intercept:
        models = np.column_stack((models, levels - np.vecdot(means, models)))
        variances = np.column_stack((variances, np.full(len(row_counts), LEVEL_PRIOR_VARIANCE)))
    log_gains = log_evidence - chosen_evidence
    classifier_fields = np.full((3, len(log_gains)), [[0.0], [1.0], [np.inf]])
    return Alone(models, variances, means, is_varying, log_gains, *classifier_fields)


def _average_models(sums: _Centred, common_ridges: _Ridges, has_intercept: bool) -> _Ridges:
    """Average the ``common_ridges`` with each task's own-scale ridge and sparse model, weighted by their evidence.

    The variances and the chosen evidence of the result are those of the likelier of the two ridges.
    """
    squares = np.diagonal(sums.products, axis1=1, axis2=2)
    own_ridges = _solve_ridges(sums, find_own_scales(squares / sums.weights[:, None]), has_intercept)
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


def _solve_ridges(sums: _Centred, scales: Mat, has_intercept: bool) -> _Ridges:
    """Return each task's ridge model on columns divided by ``scales`` (n, p), with a strength chosen by evidence."""
    dof = sums.rows - has_intercept
    rounding = CANCELLATION_TOLERANCE * (sums.uncentred / scales**2).sum(axis=1, keepdims=True)
    grams = sums.products / (scales[:, :, None] * scales[:, None, :])
    spectrum = Spectrum.from_products(grams, sums.gradients / scales, sums.totals, rounding, dof)
    spreads = np.where(spectrum.values.any(axis=1), spectrum.values.sum(axis=1), sums.weights) / sums.rows
    slopes, ratios, total_evidence, log_evidence = choose_ridges(spectrum, sums.totals, spreads, dof)
    chosen_evidence = [np.interp(ratio, SIGNAL_RATIOS, row) for ratio, row in zip(ratios, log_evidence, strict=True)]
    return _Ridges(slopes / scales, (ratios / spreads)[:, None] / scales**2, total_evidence, np.array(chosen_evidence))
