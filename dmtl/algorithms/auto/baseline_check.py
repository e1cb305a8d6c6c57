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

Such a prior only stands in for the method, and on related tasks it can have twice the method's loss. It is a single
prior where the method averages several, it is too confident about a class whose only row is held out, and the folds
cannot show the gain on classes that the rank lacks. These errors are systematic, so no test of significance removes
them. The rank therefore first asks whether the other tasks are like its own, which needs no fit: do their slopes alone
predict its labels? As far as they do beyond chance, it keeps its move. The folds decide only whether it keeps more,
as it should if the tasks form clusters or share just their features. For a model of two classes the stand-in errs far
less, and the others often predict the labels by luck. There likeness only gives cooperation a lead in the folds.

Where both held-out losses are equal, the rank takes half of its move. Two classifiers of equal loss err on different
rows, so their mean is usually better than either.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import sqrt
from typing import cast

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mat, Vec, find_unique
from dmtl.core.likelihood import LEVEL_VAR, Likelihood
from dmtl.stats.linear.classifier import fit_classifiers
from dmtl.stats.linear.numerics import compute_median
from dmtl.stats.linear.spectrum import find_own_scales
from dmtl.stats.mixed.scaled_classifier import cross_validate, weigh_by_losses

Refit = Callable[[Mat, Mat], Block]
"""A function from some rows (m, p) and their weighted one-hot labels to models (g, p + 1, classes)."""

_CHANCE_CORRELATION = 0.4
"""The correlation that unrelated tasks of two classes often reach, however many rows they have.

The slopes of another task often tell two classes apart by luck, but rarely several at once. So this is divided by the
number of contrasts between the classes.
"""
_SURE_EXCESS = 0.2
"""The likeness is full if the correlation exceeds chance and a standard error by this much.

Related tasks typically have 0.5 to 0.9. This constant, the last and the next two were chosen on 27 tables of digits,
clothes, movements and embeddings.
"""
_BINARY_LEAD = 6.0
"""The held-out log loss that full likeness is worth to a model of two classes."""
_GOSSIP_HANDICAP = 2.0
"""The log loss that is added to that of gossip's stand-in, whose best of three priors fits better than the method."""
_RATIO_WEIGHT = 4.0
"""The log loss that a factor e between the two losses is worth. Separable rows have losses too small to differ much."""
_SMALLEST_LOSS = 0.1
"""This is added to both losses in their ratio. The two were chosen on 15 tables of digits, clothes and movements."""
_SURE_SHARE = 0.98
"""From this share on, a rank takes its whole move."""
_TOLERANCE = 0.03
"""The tolerance of a fit in a fold, which is that of the baseline."""
_STRETCHES = np.array([1.0, 2.0])
"""The factors that are tried on the neighbours' local models, which few rows have left too short."""
_SCORE_VARIANCES = np.array([2.0, 20.0, 100.0])
"""The prior variances of a row's scores that are tried around these models."""
_TINY = 1e-300


def correlate_with_labels(scores: Mat, labels: Mat) -> float:
    """Return the correlation of ``scores`` (m, c) with centred ``labels``, whatever is added to a row or a column.

    Each class counts by the spread of its scores, so one that the neighbours have hardly seen does them no harm.
    """
    scores = scores - scores.mean(axis=0)
    if scores.shape[1] > 1:
        scores = scores - scores.mean(axis=1, keepdims=True)
    return float((scores * labels).sum() / (np.linalg.norm(scores, axis=0) @ np.linalg.norm(labels, axis=0) + _TINY))


@np.errstate(all="ignore")  # False models may overflow.
def measure_likeness(task: Likelihood, other_models: Mat) -> float:
    """Return how far, from 0 to 1, the ``other_models`` (k, d) predict the task's labels beyond chance.

    Its rows must have added nothing to these models. Their mean or their median counts, whichever predicts better.
    Only the task's own classes are compared, and neither the length nor the intercepts of the models matter.
    """
    rows = cast(Observations, task._get_observations(keeps_sparse=True))
    used_rows = np.flatnonzero(rows.weights)
    classes = find_unique(rows.y[used_rows]).astype(np.intp)
    if len(classes) < 2 or not len(other_models):
        return 0.0
    labels = rows.y[used_rows, None] == classes
    labels = labels - labels.mean(axis=0)
    centres = other_models.mean(axis=0), compute_median(other_models)
    scores = [(rows.x @ to_class_scores(centre, task)[:, classes])[used_rows] for centre in centres]
    correlation = np.fmax.reduce([correlate_with_labels(values, labels) for values in scores], initial=0.0)
    contrasts = len(classes) - 1
    excess = correlation - _CHANCE_CORRELATION / contrasts - 1 / sqrt(len(used_rows) * contrasts)
    return float(np.clip(excess / _SURE_EXCESS, 0.0, 1.0))


def choose_share(task: Likelihood, other_models: Mat, validate: Callable[[float], float]) -> float:
    """Return the share of its move from the baseline that a task takes, by its likeness and by cross-validation.

    ``validate`` returns the share that the folds give to cooperation if it has some lead.
    """
    likeness = measure_likeness(task, other_models)
    if task.intercepts <= 2:
        return validate(_BINARY_LEAD * likeness)
    return 1.0 if likeness == 1 else max(likeness, validate(0.0))


@np.errstate(all="ignore")  # Byzantine ranks can make a prior extreme.
def compute_validated_share(task: Likelihood, baseline_loss: float, refit: Refit, lead: float = 0.0) -> float:
    """Return the share of its move from the baseline that a task takes, if cooperation gives the models of ``refit``.

    The best of these models counts, with the ``lead`` taken off its loss. ``baseline_loss`` is the finite
    ``LocalFit.held_out_loss`` of the task.
    """
    rows = cast(Observations, task._get_observations())
    labels = rows.weights[:, None] * (rows.y[:, None] == np.arange(max(task.intercepts, 2)))
    class_weights = labels.sum(axis=0)[labels.any(axis=0)]
    if baseline_loss >= class_weights @ np.log(class_weights.sum() / class_weights):
        return 1.0  # The baseline predicts no better than the frequencies of the classes, so the folds show only noise.
    try:
        loss = np.fmin.reduce(cross_validate(refit, rows.x[:, :-1], labels), initial=np.inf)
    except np.linalg.LinAlgError:
        return 0.0
    if loss == np.inf:
        return 0.0
    unit = rows.weights.sum() / (rows.weights @ rows.weights)  # Heavy rows are no more evidence than light ones.
    losses = unit * np.array([loss, baseline_loss])
    share = float(weigh_by_losses(losses + _RATIO_WEIGHT * np.log(losses + _SMALLEST_LOSS) - [lead, 0.0])[0])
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


def validate_fit(task: Likelihood, baseline_loss: float, fit: Callable[[Observations], Vec], lead: float) -> float:
    """Return the share of its move that a task takes, if cooperation gives the model that ``fit`` makes of rows."""
    rows = cast(Observations, task._get_observations(keeps_sparse=True))

    def refit(x: Mat, labels: Mat) -> Block:
        x = np.column_stack((x, np.ones(len(x))))
        return to_class_scores(fit(rows._replace(x=x, y=labels.argmax(axis=1), weights=labels.sum(axis=1))), task)[None]

    return compute_validated_share(task, baseline_loss, refit, lead)


def validate_neighbours(task: Likelihood, baseline_loss: float, local_models: Mat) -> float:
    """Return the share of its move that a task takes, if it cooperates with the ranks of ``local_models`` (k, d)."""
    return choose_share(task, local_models, partial(_validate_prior_around, local_models, task, baseline_loss))


@np.errstate(all="ignore")  # False models may overflow.
def _validate_prior_around(local_models: Mat, task: Likelihood, baseline_loss: float, lead: float) -> float:
    """Return the validated share of a prior around the models' mean or their median, whichever predicts better."""
    centres = [local_models.mean(axis=0), compute_median(local_models)]
    means = [stretch * centre.astype(np.float64) for centre in centres for stretch in _STRETCHES]
    misfits = np.nan_to_num([task.misfit(mean) for mean in means], nan=np.inf)
    mean = to_class_scores(means[misfits.argmin()], task)
    variances = cast(Observations, task._get_observations()).x[:, :-1].var(axis=0)
    scales = (variances > 0) / find_own_scales(variances[None])[0]
    slope_variances = _SCORE_VARIANCES / (variances @ scales**2 or 1.0)
    refit = partial(fit_around, mean, scales, slope_variances, LEVEL_VAR)
    return compute_validated_share(task, baseline_loss, refit, lead - _GOSSIP_HANDICAP)
