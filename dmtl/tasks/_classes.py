"""Classification: one-hot targets, class probabilities, and their metrics."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.tasks.rows import Part, Parts, Targets, report

__all__ = ["class_metrics", "cross_entropies", "labels", "one_hot", "probabilities", "report_classes"]


def labels(y: Vec, classes: int) -> Vec:
    """Return ``y`` (m,); raise ConfigError unless it holds whole numbers 0 .. classes - 1."""
    if not ((y >= 0) & (y < classes) & (y % 1 == 0)).all():
        raise ConfigError(f"the data have a label that is none of 0 .. {classes - 1}. Number the classes from 0.")
    return y


def one_hot(y: Vec, classes: int) -> Targets:
    """Return labels (m,) as rows (m, classes) with a single 1, column by column in memory."""
    return np.asfortranarray(np.equal.outer(labels(y, classes), np.arange(classes)), dtype=np.float64)


def probabilities(scores: Mat) -> Mat:
    """Return the rows exp(z) / sum exp(z), (m, classes), without overflow."""
    powers: Mat = np.exp(scores - scores.max(axis=1, keepdims=True))
    powers /= powers.sum(axis=1, keepdims=True)
    return powers


def cross_entropies(scores: Mat, y: Targets) -> Vec:
    """Return (m,) log sum exp(z) - z'y of each row of ``scores`` and of one-hot ``y``, both (m, classes)."""
    z = scores - scores.max(axis=1, keepdims=True)
    losses: Vec = np.log(np.exp(z).sum(axis=1)) - (z * y).sum(axis=1)
    return losses


def class_metrics(share: Mat, y: Targets, weights: Vec | None = None) -> dict[str, float]:
    """Return error and loss of class probabilities ``share`` (m, classes); the lowest of equal classes is predicted."""
    label = y.argmax(axis=1)
    kept = np.maximum(share[np.arange(len(label)), label], np.finfo(share.dtype).tiny)
    error = np.average(share.argmax(axis=1) != label, weights=weights)
    return {"error": float(error), "loss": -float(np.average(np.log(kept), weights=weights))}


def report_classes(parts: Parts, predict: Callable[[Part], Mat]) -> dict[str, float]:
    """Return the metrics of predicted class probabilities (m, classes), as ``report``."""

    def measure(part: Part) -> dict[str, float]:
        return class_metrics(predict(part), part.y, part.weights)

    train_loss = measure(parts.train)["loss"]
    if parts.train.weights is not None:  # the objective divides by the number of rows, and metrics by the weights
        train_loss *= float(parts.train.weights.mean())
    return report(parts, train_loss, measure)
