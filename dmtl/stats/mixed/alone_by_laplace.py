"""Learning alone for classes and counts: the models of ``alone``, with Laplace's approximation of their evidence.

To learn alone is to fit a task to its own rows only. The common ridge is the ridge model on the scale of the columns
that all tasks share, and the own-scale ridge is that on the task's own standard deviations.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Mask, Mat, Vec
from dmtl.stats.linear.numerics import normalise_log_weights
from dmtl.stats.linear.spectrum import find_own_scales
from dmtl.stats.mixed.alone import Alone
from dmtl.stats.mixed.marginal import MANY_PARAMETERS
from dmtl.stats.mixed.own_model import fit_alone_by_laplace
from dmtl.stats.mixed.pooled import fit_ridge
from dmtl.stats.mixed.scaled_classifier import fit_candidates
from dmtl.stats.mixed.sparse import compute_log_prior, count_selection_steps, select_forward
from dmtl.stats.mixed.summary import Design

MIN_SCALE_RATIO = 3.0
"""A ridge on the task's own scale is fitted only if the scales of two columns differ by more than this factor."""
CERTAIN_LOG_ODDS = np.log(1e5)
"""A sparse model that beats the ridge by these odds is not due to chance. It then separates about 25 rows or more."""


def average_own_models(rows: Observations, common_ridge: Alone, design: Design) -> Alone:
    """Return the average of all models that a task fits alone. The scaled classifier has no part in its prior.

    A logistic model gets that classifier only in ``OwnTask.alone``, after its own confidence has been moderated.
    """
    average = _average_by_evidence(rows, common_ridge, design)
    if rows.family == "bernoulli":
        return average
    candidates = fit_candidates(rows, design, design.parameters)
    return average._replace(
        model=candidates.mix(average.model),
        scaled_share=np.array(candidates.scaled_share),
        held_out_loss=np.array(candidates.held_out_loss),
    )


def _average_by_evidence(rows: Observations, common_ridge: Alone, design: Design) -> Alone:
    """Average the ``common_ridge`` with the task's own-scale ridge and sparse model, weighted by their evidence.

    The ``common_ridge`` is returned unchanged if fewer than two columns vary, if neither other model is worth fitting,
    or if the arithmetic fails.
    """
    if common_ridge.varies.sum() < 2:
        return common_ridge
    design = design._replace(groups=(), random=None)
    centred_x = (rows.x[:, : len(common_ridge.centre)] - common_ridge.centre) * common_ridge.varies
    scales = find_own_scales(np.average(centred_x**2, axis=0, weights=rows.weights)[None])[0]
    with suppress(np.linalg.LinAlgError), np.errstate(all="ignore"):
        ridges = [common_ridge]
        if scales[common_ridge.varies].max() > MIN_SCALE_RATIO * scales[common_ridge.varies].min():
            ridges.append(_fit_columns(rows, common_ridge, scales, np.ones_like(common_ridge.varies), design))
        models = list(ridges)
        selection_log_odds = 0.0
        for is_selected, log_bayes_factor in _select_columns(rows, centred_x / scales, design):
            selection_log_odds = np.logaddexp(0.0, log_bayes_factor)
            log_prior = np.array(compute_log_prior(int(is_selected.sum()), len(is_selected)))
            models.append(_fit_columns(rows, common_ridge, scales, is_selected, design)._replace(log_gain=log_prior))
        if len(models) == 1:
            return common_ridge
        log_evidence = np.concatenate([fit_alone_by_laplace(rows, model, design).log_evidence for model in models])
        shares, total_evidence = normalise_log_weights(log_evidence[None])
        mean_model = shares[0] @ np.array([model.model for model in models])
        likelier_index = int(log_evidence[: len(ridges)].argmax())
        log_gain = total_evidence[0] - np.log(len(models)) - log_evidence[likelier_index]
        confidence = np.ones(())
        is_wide = rows.family != "poisson" and len(scales) > max(len(rows.y), MANY_PARAMETERS)
        if is_wide and selection_log_odds and log_evidence[-1] - log_evidence[likelier_index] < CERTAIN_LOG_ODDS:
            # One of so many columns may separate the classes by chance, and then gets an arbitrarily steep slope.
            # So a typical row gets no higher odds than the selection itself has, or than the ridge gives it.
            max_score = np.maximum(selection_log_odds, _measure_scores(rows, ridges[likelier_index].model))
            confidence = np.fmin(max_score / _measure_scores(rows, mean_model), 1.0)
        if np.isfinite(mean_model).all():
            return ridges[likelier_index]._replace(model=mean_model, log_gain=log_gain, confidence=confidence)
    return common_ridge


def _measure_scores(rows: Observations, model: Vec) -> float:
    """Return the mean norm of the scores that a ``model`` (d,) gives the rows. For two classes these are log odds."""
    return float(np.linalg.norm(rows.x @ model.reshape(rows.x.shape[1], -1), axis=1).mean())


def _select_columns(rows: Observations, x: Mat, design: Design) -> Iterator[tuple[Mask, float]]:
    """Yield a mask of the standardised columns ``x`` that least squares selects for any class, or for the count rate.

    It comes with its log Bayes factor against a model without slopes. Nothing is yielded if that model is likelier.
    """
    if not count_selection_steps(x.shape[1]):
        return
    exposures = np.exp(rows.offsets)
    weights = rows.weights * exposures / np.mean(rows.weights * exposures)
    targets = (rows.y / exposures)[None] if design.scores == 1 else rows.y == np.unique(rows.y)[:, None]
    targets = targets - np.average(targets, axis=1, weights=weights, keepdims=True)
    products = np.tile((x.T * weights) @ x, (len(targets), 1, 1))
    dof = np.full(len(targets), len(x) - 1.0)
    sparse_models = select_forward(products, (targets * weights) @ x, targets**2 @ weights, dof)
    if (is_likelier := sparse_models.log_evidence > 0).any():
        yield np.logical_or.reduce(sparse_models.selected[is_likelier]), sparse_models.log_evidence[is_likelier].sum()


def _fit_columns(rows: Observations, common_ridge: Alone, scales: Vec, is_selected: Mask, design: Design) -> Alone:
    """Return the ridge model of the columns with ``is_selected``, which are centred and divided by their ``scales``."""
    slope_count = len(scales)
    to_model: Mat = np.eye(design.features)
    to_model[:slope_count, :slope_count] /= scales
    to_model[slope_count:, :slope_count] = -common_ridge.centre / scales
    to_model = np.delete(to_model, np.flatnonzero(~is_selected), axis=1)
    model, variances = fit_ridge([rows._replace(x=rows.x @ to_model)], design._replace(features=to_model.shape[1]))
    to_model = np.kron(to_model, np.eye(design.scores))
    return common_ridge._replace(model=to_model @ model, variances=to_model**2 @ variances)
