"""The last step of a classifier with three or more classes, in which its own rows may choose a wider prior.

Where classes are nearly separable, the evidence prefers a prior that is narrower than the one that predicts best. So a
rank refits around the prior's mean with larger variances, and weighs these fits by cross-validation. The method's own
model cannot be refitted without a fold. The best of the unwidened prior and of learning alone stands for it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.linear.classifier import fit_classifiers
from dmtl.stats.mixed import scaled_classifier as scaled

_WIDTHS = 4.0 ** np.arange(5)
"""The factors of the prior's variances."""
_LEAD = 3.5
"""The summed log loss by which a wider prior must lead to get the weight of the method's own model."""
_MAX_WORK = 2.5e6
"""The most products for all scores of one fit, with 50 for an exponential. The step then takes about half a second."""


def fit_wider_priors(rows: Observations, mean: Mat, variances: Vec, needs_gain: bool = False) -> tuple[float, Mat]:
    """Return the share that wider priors get beside the method's own model, and the weighted mean of their modes.

    The prior has the ``mean`` (q, classes), and the ``variances`` (q,) for the features and then the intercept. With
    ``needs_gain`` the share vanishes unless some wider prior predicts better than the unwidened one.
    """
    classes = mean.shape[1]
    work = len(rows.y) * classes * (min(rows.x.shape) + 50)
    if classes < 3 or work > _MAX_WORK or not scaled.can_cross_validate(rows, classes - 1):
        return 0.0, mean
    labels = rows.weights[:, None] * (rows.y[:, None] == np.arange(classes))
    if np.count_nonzero(labels) < scaled.FOLDS or np.count_nonzero(labels.any(axis=0)) < 2:
        return 0.0, mean
    x: Any = rows.x[:, :-1]
    x = x if isinstance(x, np.ndarray) else x.toarray()
    with suppress(np.linalg.LinAlgError), np.errstate(all="ignore"):  # Byzantine ranks can make the prior extreme.
        unit = rows.weights.sum() / (rows.weights @ rows.weights)  # Heavy rows are no more evidence than light ones.
        losses = unit * _cross_validate_widths(mean, variances, x, labels)
        discount = np.exp((losses.min() - losses[0]) / 2) if needs_gain else 0.0
        losses[0] -= _LEAD
        if (1 - discount) * (1 - scaled.weigh_by_losses(losses)[0]) < scaled.MIN_SHARE:
            return 0.0, mean  # Learning alone could only lower this share.
        losses[0] = min(losses[0], unit * scaled.find_loss_alone(x, labels) - _LEAD)
        model = np.tensordot(
            scaled.weigh_by_losses(losses[1:]), _fit_around(mean, variances, _WIDTHS[1:], x, labels), 1
        )
        if np.isfinite(losses.sum() + model.sum()):
            return float((1 - discount) * (1 - scaled.weigh_by_losses(losses)[0])), model
    return 0.0, mean


def _cross_validate_widths(mean: Mat, variances: Vec, x: Mat, labels: Mat) -> Vec:
    """Return the held-out log losses of the ``_WIDTHS``. No row changes the prior, so one search fits all folds."""
    folds = scaled.list_folds(x, labels)
    modes = _fit_around(mean, variances, np.tile(_WIDTHS, len(folds)), x, labels, ~folds.repeat(len(_WIDTHS), axis=0))
    fold_modes = zip(folds, np.split(modes, len(folds)), strict=True)
    losses: Vec = np.sum([scaled.compute_losses(models, x[rows], labels[rows]) for rows, models in fold_modes], axis=0)
    return losses


def _fit_around(mean: Mat, variances: Vec, widths: Vec, x: Mat, labels: Mat, is_fitted: Mask | None = None) -> Block:
    """Return the modes (g, q, classes) under the priors N(``mean``, width ``variances``) of the ``widths`` (g,)."""
    x = np.column_stack((x, np.ones(len(x))))
    moves = fit_classifiers(x, labels, np.sqrt(variances), widths, offsets=x @ mean, is_fitted=is_fitted)
    modes: Block = mean + moves[:, :-1]
    return modes
