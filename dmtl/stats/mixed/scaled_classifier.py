"""A candidate of learning alone: a classifier whose features are scaled by how well each one separates the classes.

Theory of operation
-------------------
A ridge expects slopes of one size. But a feature that leaves only the share s of its variance within the classes has a
slope of about sqrt(1 - s) / s in discriminant analysis. The candidate takes that as the slope's prior standard
deviation.

These scales come from the labels, so the evidence would count the labels twice. Cross-validation weighs the candidate
instead, with new scales in each fold. Its rival there is a plain ridge, which stands for the task's other models.

Pixels and embeddings have many columns in one unit, and those that vary little are mostly noise, which standardising
magnifies. So with many columns a ridge in the units of the data is another candidate. If the units are mixed, it loses
in the same cross-validation.

The rows of a group, such as the windows of one recording, differ less than new rows of their class do. They would
mislead both the scales and the folds, so a task with such groups gets no candidate.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core._observations import Observations
from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.core.likelihood import LEVEL_VAR
from dmtl.stats.linear.classifier import fit_classifiers
from dmtl.stats.linear.numerics import CANCELLATION_TOLERANCE, normalise_log_weights
from dmtl.stats.linear.spectrum import CentredRows, find_own_scales
from dmtl.stats.mixed.likelihoods import make_class_contrasts
from dmtl.stats.mixed.summary import Design

_SEPARATING_SHARE = 0.65
"""A feature separates the classes if it leaves less than this share of its variance within them."""
_MIN_WITHIN_SHARE = 0.01
_MIN_BETWEEN_SHARE = 0.1
"""These are added to a feature's shares of variance, so that few rows make no feature perfect or useless."""
_SCORE_VARIANCES = np.array([20.0, 100.0, 500.0])
"""The prior variances of a row's scores that are tried."""
FOLDS = 5
_COPY_DISTANCE = 0.2
"""Rows of a class are near copies within this share of the typical distance from the mean of the class."""
_MAX_ORIGINALS = 1000
"""The number of rows of a class whose copies are looked for."""
_ENOUGH_VALIDATED_ROWS = 200
_TEMPERING = 0.5
"""The power of the held-out likelihood that weighs a model. It is below 1, since a few outliers decide a log loss."""
_FOLD_TOLERANCE = 0.03
"""The tolerance of a fit in a fold. It changes a held-out loss by far less than the choice of the folds does."""
_MAX_LAG = 8.0
"""A model whose held-out log loss trails by this much, in rows of mean weight, is not fitted in further folds."""
MIN_SHARE = 0.02
"""A model with a smaller share is not fitted to all rows. Of the at most 15 models, the best always has more."""
_MANY_COLUMNS = 50
_SMALL_VARIANCES = np.array([0.01, 3.0])
"""These are tried too if no features are known to separate the classes. The first leaves only the intercepts."""
_MIN_GAIN = 6.0
"""The held-out log-likelihood by which a candidate must then beat the intercepts, so that noise gets none."""
_MAX_ROWS_PER_PARAMETER = 20
"""With more rows the prior hardly matters."""
_MAX_ENTRIES = 2**21
"""The size of the largest table that gets the candidate, which needs dense copies of it."""
_ListScales = Callable[[Mat, Mat], Sequence[Vec]]
"""A function from rows and their labels to several sets of scales (p,)."""


class Candidates(NamedTuple):
    """The result of cross-validating the candidates against a plain ridge."""

    weighted_sum: Vec | float = 0.0
    """(d,) The sum of the candidates times their shares."""
    rival_share: float = 1.0
    """The share that is left for the task's other models."""
    scaled_share: float = 0.0
    """The share of the scaled classifier."""
    held_out_loss: float = np.inf
    """The least log loss of all these models in the folds of ``cross_validate``, or infinity if none was tried."""

    def mix(self, model: Vec) -> Vec:
        """Return the average (d,) of the candidates and the task's other ``model``."""
        return self.rival_share * model + self.weighted_sum


def fit_candidates(rows: Observations, design: Design, size: int) -> Candidates:
    """Weigh the candidates by cross-validation, and fit those with a share to all ``rows``, which may be sparse.

    Models have the length ``size``, with a score per class or per contrast. Candidates get no share unless the task has
    classes, an intercept, independent rows, and many features or some that separate the classes beyond chance.
    """
    if not (design.has_intercept and can_cross_validate(rows, design.scores)):
        return Candidates()
    x: Any = rows.x[:, :-1]
    labels = rows.weights[:, None] * (rows.y[:, None] == np.arange(design.scores + 1))
    has_scaled = _has_separating_features(x, labels)
    has_units = isinstance(x, np.ndarray) and x.shape[1] >= _MANY_COLUMNS and len(x) >= 2 * FOLDS
    if not (has_scaled or has_units):
        return Candidates()
    x = x if isinstance(x, np.ndarray) else x.toarray()
    units = np.ones(x.shape[1])
    if rows.deviations is not None and len(rows.deviations) == len(units):  # A task may have made other columns.
        units = rows.deviations / np.float64(rows.deviations.max())
    units /= (x * units).std(axis=0).max() or 1.0  # A common factor changes no model, but could overflow.
    variances = _SCORE_VARIANCES if has_scaled else np.concatenate((_SMALL_VARIANCES, _SCORE_VARIANCES))

    def list_scales(x: Mat, labels: Mat) -> list[Vec]:
        """Return the scales of the rival, followed by those of the candidates."""
        separating_scales, plain_scales = _propose_scales(x, labels)
        proposals = (plain_scales, True), (separating_scales, has_scaled), (units * (plain_scales > 0), has_units)
        return [scales for scales, is_used in proposals if is_used]

    losses = _race(list_scales, 1 + has_scaled + has_units, variances, x, labels)
    if not has_scaled and losses[1].min() > losses[0, 0] - _MIN_GAIN:
        return Candidates()
    shares = weigh_by_losses(losses.ravel()).reshape(losses.shape)
    shares *= shares >= MIN_SHARE
    shares /= shares.sum()
    rival_share = float(shares[0].sum())
    shares[0] = 0
    candidate: Mat = np.tensordot(shares, _fit_models(list_scales, variances, shares > 0, x, labels), 2)
    if rows.family == "bernoulli":
        candidate = np.diff(candidate)
    elif candidate.size > size:
        candidate = candidate @ make_class_contrasts(design.scores + 1)
    scaled_share = float(shares[1].sum()) if has_scaled else 0.0
    return Candidates(candidate.ravel(), rival_share, scaled_share, float(losses.min()))


def can_cross_validate(rows: Observations, scores: int) -> bool:
    """Return whether these are independent rows of classes, and so few that a prior matters and a copy is cheap."""
    row_count, features = rows.x.shape
    max_rows = min(_MAX_ROWS_PER_PARAMETER * features * scores, _MAX_ENTRIES / features)
    return rows.family in ("bernoulli", "categorical") and rows.repeats <= 1 and row_count <= max_rows


def weigh_by_losses(losses: Vec) -> Vec:
    """Return the shares of the models that have these held-out log ``losses``."""
    shares: Vec = normalise_log_weights(-_TEMPERING * losses[None])[0][0]
    return shares


def _measure_features(x: Any, labels: Mat) -> tuple[Vec, Vec]:
    """Return the inverse scale (p,) of each feature, or 0 if it is constant, and its share of variance within classes.

    Here and below, ``labels`` (m, classes) are one-hot rows times the weights of the rows.
    """
    shares = labels[:, labels.any(axis=0)] / labels.sum()
    row_count, class_count = shares.shape
    class_sums = x.T @ shares
    squares = (x * x).T @ shares.sum(axis=1)
    variances = squares - class_sums.sum(axis=1) ** 2
    variances *= variances > CANCELLATION_TOLERANCE * squares
    within_variances = np.maximum(squares - class_sums**2 @ (1 / shares.sum(axis=0)), 0.0)
    within_variances *= (row_count - 1) / max(row_count - class_count, 1)
    (scales,) = find_own_scales(variances[None])
    floors = _MIN_WITHIN_SHARE * scales**2
    return (variances > 0) / scales, np.minimum((within_variances + floors) / (variances + floors), 1.0)


def _has_separating_features(x: Any, labels: Mat) -> bool:
    """Return whether two features each separate the classes, allowing for the luck of the best among all features.

    A single one is often a rare value that coincides with a rare class. If it is real, the sparse model finds it.
    """
    dof = len(labels) - labels.any(axis=0).sum()
    if dof < FOLDS or x.shape[1] < 2:
        return False
    _, within_shares = _measure_features(x, labels)
    # A log variance has the standard error sqrt(2 / dof), and the least of p is about sqrt(2 log p) of these too low.
    return bool(np.sort(within_shares)[1] * np.exp(2 * np.sqrt(np.log(x.shape[1]) / dof)) < _SEPARATING_SHARE)


def _propose_scales(x: Mat, labels: Mat) -> tuple[Vec, Vec]:
    """Return the relative prior standard deviations (p,) of the slopes, for the candidate and for a plain ridge."""
    inverse_scales, within_shares = _measure_features(x, labels)
    return inverse_scales * np.sqrt(1 + _MIN_BETWEEN_SHARE - within_shares) / within_shares, inverse_scales


def find_loss_alone(x: Mat, labels: Mat) -> float:
    """Return the least held-out log loss of the scaled classifier and of a plain ridge."""
    return float(_race(_propose_scales, 2, _SCORE_VARIANCES, x, labels).min())


def _race(list_scales: _ListScales, count: int, variances: Vec, x: Mat, labels: Mat) -> Mat:
    """Return the held-out log losses (``count``, g) of that many sets of scales, each with the g ``variances``."""
    is_racing = np.ones((count, len(variances)), bool)
    fit = partial(_fit_models, list_scales, variances, is_racing, tolerance=_FOLD_TOLERANCE)
    return cross_validate(fit, x, labels, is_racing)


def cross_validate(fit: Callable[[Mat, Mat], Block], x: Mat, labels: Mat, is_racing: Mask | None = None) -> Mat:
    """Return the held-out log losses (...) of the models (..., p + 1, classes) that ``fit`` makes of some rows.

    A model that falls far behind is cleared in the mask ``is_racing`` (...), so that ``fit`` may leave it out. It then
    keeps its lag per row behind the leader.
    """
    losses: Mat = np.zeros(())
    for fold, is_held_out in enumerate(list_folds(x, labels)):
        fold_losses = compute_losses(fit(x[~is_held_out], labels[~is_held_out]), x[is_held_out], labels[is_held_out])
        if is_racing is not None and fold:
            leader = np.where(is_racing, losses, np.inf).argmin()
            lagging_losses = fold_losses.flat[leader] + (losses - losses.flat[leader]) / fold
            fold_losses = np.where(is_racing, fold_losses, lagging_losses)
        losses = losses + fold_losses
        if is_racing is not None:
            is_racing &= losses <= losses[is_racing].min() + _MAX_LAG * labels.sum() / np.count_nonzero(labels)
    return losses


def compute_losses(models: Block, x: Mat, labels: Mat) -> Mat:
    """Return the summed log losses (...) of ``models`` (..., p + 1, classes) on some rows."""
    scores = x @ models[..., :-1, :] + models[..., -1:, :]
    scores -= scores.max(axis=-1, keepdims=True)
    losses: Mat = ((np.log(np.exp(scores).sum(axis=-1, keepdims=True)) - scores) * labels).sum(axis=(-2, -1))
    return losses


def list_folds(x: Mat, labels: Mat) -> Mask:
    """Return the masks (f, m) of the held-out rows, for as many folds as it takes to validate enough rows."""
    is_held_out: Mask = _assign_folds(x, labels.argmax(axis=1)) == np.arange(FOLDS)[:, None]
    return is_held_out[: 1 + np.count_nonzero(is_held_out.sum(axis=1).cumsum() < _ENOUGH_VALIDATED_ROWS)]


def _assign_folds(x: Mat, classes: NDArray[np.intp]) -> NDArray[np.intp]:
    """Deal the rows of each class to the folds in turn, but give a copy or near copy the fold of its original.

    Otherwise the folds would reward a model for remembering its rows.
    """
    (scales,) = find_own_scales(x.var(axis=0)[None])
    folds = np.zeros(len(x), np.intp)
    dealt_count = 0
    for label in np.flatnonzero(np.bincount(classes)):
        rows = x[classes == label] / scales
        rows -= rows.mean(axis=0)
        squares = np.vecdot(rows, rows)
        distances = squares[:, None] + squares[:_MAX_ORIGINALS] - 2 * rows @ rows[:_MAX_ORIGINALS].T
        is_copy = distances <= _COPY_DISTANCE**2 * squares.mean()
        originals = np.where(is_copy.any(axis=1), is_copy.argmax(axis=1), np.arange(len(rows)))
        groups = np.unique(originals, return_inverse=True)[1]
        folds[classes == label] = (dealt_count + groups) % FOLDS
        dealt_count += groups.max() + 1
    return folds


def _fit_models(
    list_scales: _ListScales, variances: Vec, is_wanted: Mask, x: Mat, labels: Mat, tolerance: float | None = None
) -> Block:
    """Return a mode (p + 1, classes) for each of the scales and ``variances`` of a score, or 0 unless it is wanted."""
    models = np.zeros((*is_wanted.shape, x.shape[1] + 1, labels.shape[1]))
    centred = CentredRows(x, labels.sum(axis=1), has_intercept=True)
    for index, scales in enumerate(list_scales(x, labels)):
        if is_wanted[index].any():
            slope_variances = variances[is_wanted[index]] / (centred.column_squares @ scales**2 / labels.sum() or 1.0)
            models[index, is_wanted[index]] = fit_classifiers(
                x, labels, scales, slope_variances, LEVEL_VAR, tolerance=tolerance, centred=centred
            )
    return models
