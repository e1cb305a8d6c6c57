"""The check by which a classifier of a default method returns to its local baseline, as far as that predicts better.

Theory of operation
-------------------
The methods weigh cooperation against learning alone by the evidence. But a baseline that cross-validation has chosen
has no evidence, and can be far better than the ridge that stands for it. So the rank also cross-validates cooperation,
in the folds of its baseline. The method's result cannot be refitted without a fold, and the neighbours have sent back
what they learnt from the held-out rows. Each method therefore offers a prior to which these rows have added nothing:

* ``empirical-bayes`` the copy of the common part from which the rank has withheld its rows,
* its sealed variant the priors of the sealed records,
* ``adaptive-gossip`` a prior around the neighbours' first proposals.

Where both held-out losses are equal, the rank takes a little over half of its move. Two classifiers of equal loss
err on different rows, so their mean is usually better than either.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import cast

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat, Vec
from dmtl.core.likelihood import LEVEL_VAR, Likelihood
from dmtl.stats.linear.classifier import fit_classifiers
from dmtl.stats.linear.numerics import compute_median
from dmtl.stats.linear.spectrum import find_own_scales
from dmtl.stats.mixed.scaled_classifier import cross_validate, weigh_by_losses

Refit = Callable[[Mat, Mat], Block]
"""A function from some rows (m, p) and their weighted one-hot labels to models (g, p + 1, classes)."""

_LEAD = 1.0
"""The held-out log loss that cooperation gets for free, since the baseline's is the least of many."""
_RATIO_WEIGHT = 4.0
"""The log loss that a factor e between the two losses is worth. Separable rows have losses too small to differ much."""
_SMALLEST_LOSS = 0.1
"""This is added to both losses in their ratio. The three were chosen on 15 tables of digits, clothes and movements."""
_SURE_SHARE = 0.98
"""From this share on, a rank takes its whole move."""
_TOLERANCE = 0.03
"""The tolerance of a fit in a fold, which is that of the baseline."""
_STRETCHES = np.array([1.0, 2.0])
"""The factors that are tried on the neighbours' local models, which few rows have left too short."""
_SCORE_VARIANCES = np.array([2.0, 20.0, 100.0])
"""The prior variances of a row's scores that are tried around these models."""


@np.errstate(all="ignore")  # Byzantine ranks can make a prior extreme.
def compute_validated_share(task: Likelihood, baseline_loss: float, refit: Refit) -> float:
    """Return the share of its move from the baseline that a task takes, if cooperation gives the models of ``refit``.

    The best of these models counts. ``baseline_loss`` is the finite ``LocalFit.held_out_loss`` of the task.
    """
    rows = cast(Observations, task._get_observations())
    labels = rows.weights[:, None] * (rows.y[:, None] == np.arange(max(task.intercepts, 2)))
    try:
        loss = np.fmin.reduce(cross_validate(refit, rows.x[:, :-1], labels), initial=np.inf)
    except np.linalg.LinAlgError:
        return 0.0
    if loss == np.inf:
        return 0.0
    unit = rows.weights.sum() / (rows.weights @ rows.weights)  # Heavy rows are no more evidence than light ones.
    losses = unit * np.array([loss, baseline_loss])
    share = float(weigh_by_losses(losses + _RATIO_WEIGHT * np.log(losses + _SMALLEST_LOSS) - [_LEAD, 0.0])[0])
    return 1.0 if share >= _SURE_SHARE else share


def to_class_scores(model: Vec, task: Likelihood) -> Mat:
    """Return a classifier's ``model`` (d,) with a column for each class. Log odds are divided between the two."""
    matrix = model.astype(np.float64).reshape(-1, task.intercepts)
    return matrix if task.intercepts > 1 else matrix * [-0.5, 0.5]


def fit_around(mean: Mat, scales: Vec, variances: Vec, level_variance: float, x: Mat, labels: Mat) -> Block:
    """Return the modes (g, p + 1, classes) under priors around a ``mean``, which ``fit_classifiers`` describes."""
    offsets = x @ mean[:-1] + mean[-1]
    modes: Block = mean + fit_classifiers(x, labels, scales, variances, level_variance, offsets, _TOLERANCE)
    return modes


def validate_fit(task: Likelihood, baseline_loss: float, fit: Callable[[Observations], Vec]) -> float:
    """Return the share of its move that a task takes, if cooperation gives the model that ``fit`` makes of rows."""
    rows = cast(Observations, task._get_observations(keeps_sparse=True))

    def refit(x: Mat, labels: Mat) -> Block:
        x = np.column_stack((x, np.ones(len(x))))
        return to_class_scores(fit(rows._replace(x=x, y=labels.argmax(axis=1), weights=labels.sum(axis=1))), task)[None]

    return compute_validated_share(task, baseline_loss, refit)


@np.errstate(all="ignore")  # False models may overflow.
def validate_neighbours(task: Likelihood, baseline_loss: float, local_models: Mat) -> float:
    """Return the share of its move that a task takes, if it cooperates with the ranks of these ``local_models`` (k, d).

    The prior lies around their mean or their median, whichever predicts the task's rows better.
    """
    centres = [local_models.mean(axis=0), compute_median(local_models)]
    means = [stretch * centre.astype(np.float64) for centre in centres for stretch in _STRETCHES]
    misfits = np.nan_to_num([task.misfit(mean) for mean in means], nan=np.inf)
    mean = to_class_scores(means[misfits.argmin()], task)
    if compute_validated_share(task, baseline_loss, lambda x, labels: mean[None]) == 1:  # This spares the fits.
        return 1.0
    variances = cast(Observations, task._get_observations()).x[:, :-1].var(axis=0)
    scales = (variances > 0) / find_own_scales(variances[None])[0]
    slope_variances = _SCORE_VARIANCES / (variances @ scales**2 or 1.0)
    return compute_validated_share(task, baseline_loss, partial(fit_around, mean, scales, slope_variances, LEVEL_VAR))
