"""Measures of how well predicted probabilities fit the true classes: log loss, AUC and calibration."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Mat, Vec

PROBABILISTIC_LOSSES = ("logistic", "softmax", "mlp")
"""The losses that predict probabilities if the targets are classes."""
BINS = 10
"""The number of intervals of equal width into which predicted probabilities are sorted."""

_Amount = Annotated[float, msgspec.Meta(ge=0, le=1e100)]
_Bins = Annotated[tuple[_Amount, ...], msgspec.Meta(min_length=BINS, max_length=BINS)]


class Calibration(msgspec.Struct, frozen=True):
    """Sums over the rows in each bin of predicted probability, so that those of several tasks add up.

    The probability is that of the second class if there are two, and otherwise that of the predicted class.
    """

    rows: _Bins
    predicted: _Bins
    """The sum of the predicted probabilities in each bin."""
    observed: _Bins
    """The number of rows in each bin that belong to the class whose probability was predicted."""

    @property
    def error(self) -> float:
        """The expected calibration error, which is the mean distance of predicted and observed shares over rows."""
        return float(np.abs(np.subtract(self.predicted, self.observed)).sum() / (sum(self.rows) or 1.0))

    @property
    def curve(self) -> tuple[tuple[float, float, float], ...]:
        """The mean probability, the observed share and the number of rows, of each bin that has rows."""
        bins = zip(self.predicted, self.observed, self.rows, strict=True)
        return tuple((predicted / rows, observed / rows, rows) for predicted, observed, rows in bins if rows)


class ClassScores(msgspec.Struct, frozen=True):
    """The log loss, AUC and calibration on a set of held-out rows."""

    rows: int
    log_loss: float
    auc: Annotated[float, msgspec.Meta(ge=0, le=1)] | None
    """The area under the ROC curve, or None if all rows have the same class.

    With more than two classes it is the mean of the one-versus-rest areas.
    """
    calibration: Calibration


def score_classes(probabilities: Mat, labels: NDArray[Any], weights: Vec | None = None) -> ClassScores:
    """Score finite ``probabilities`` (m, c) against ``labels`` (m,) from 0 to c - 1; rows may have ``weights``."""
    probabilities = np.asarray(probabilities, np.float64)
    labels = np.asarray(labels, np.int64)
    weights = np.ones(len(labels)) if weights is None else np.asarray(weights, np.float64)
    rows = np.arange(len(labels))
    is_binary = probabilities.shape[1] == 2
    likelihoods = np.maximum(probabilities[rows, labels], np.finfo(np.float64).tiny)

    present_classes = np.unique(labels[weights > 0]).tolist()
    positive_classes = [1] if is_binary else present_classes
    if len(present_classes) < 2:  # The AUC needs rows of two classes.
        positive_classes = []
    areas = [_compute_auc(probabilities[:, label], labels == label, weights) for label in positive_classes]

    calibrated_classes = np.ones_like(labels) if is_binary else probabilities.argmax(axis=1)
    confidence = probabilities[rows, calibrated_classes]
    bins = np.minimum(confidence * BINS, BINS - 1).astype(np.int64)
    sums = [np.bincount(bins, weights * values, BINS) for values in (1.0, confidence, labels == calibrated_classes)]
    return ClassScores(
        rows=len(labels),
        log_loss=float(-np.log(likelihoods) @ weights / weights.sum()),
        auc=min(sum(areas) / len(areas), 1.0) if areas else None,
        calibration=Calibration(*(tuple(values.tolist()) for values in sums)),
    )


def pool_calibration(calibrations: Sequence[Calibration]) -> Calibration:
    """Return the calibration of the rows of all ``calibrations`` together. At least one must be given."""
    sums = np.sum([msgspec.structs.astuple(calibration) for calibration in calibrations], axis=0)
    return Calibration(*map(tuple, sums.tolist()))


def _compute_auc(scores: Vec, is_positive: NDArray[np.bool_], weights: Vec) -> float:
    """Return the probability that a positive row has a higher score than a negative one; a tie counts as half."""
    _, score_ranks = np.unique(scores, return_inverse=True)
    positives = np.bincount(score_ranks, weights * is_positive)
    negatives = np.bincount(score_ranks, weights * ~is_positive)
    return float(positives @ (np.cumsum(negatives) - negatives / 2) / (positives.sum() * negatives.sum()))
