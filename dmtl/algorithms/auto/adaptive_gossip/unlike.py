"""The check by which a classifier with ``adaptive-gossip`` finds that its neighbours learn another task.

The neighbours send a rank's own moves back. A later centre therefore fits the rank's rows even if no other task is
like it, and the evidence takes that echo for agreement. It cannot be subtracted, because the neighbours undo an unknown
part of each move. But their first proposals contain no echo, so for these the rank's rows are held-out rows. The rank
compares their predictions with the leave-one-out predictions of a ridge on its own rows.

Predictions are judged by their correlation with the labels. That ignores their length and their intercepts, which
differ even between related tasks.
"""

from __future__ import annotations

from math import ceil, sqrt
from typing import cast

import numpy as np

from dmtl.algorithms.auto.baseline_check import correlate_with_labels
from dmtl.core._observations import Observations
from dmtl.core.arrays import find_unique
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Task
from dmtl.data.sparse import to_dense
from dmtl.stats.linear.classifier import has_even_classes
from dmtl.stats.linear.numerics import compute_median

_LIKE_SHARE = 0.75
"""Neighbours are like the task if they reach this share of the correlation that its own rows reach."""
_ENOUGH_PROPOSALS = 6
"""The mean of fewer proposals is noisier, and needs a share that is smaller in proportion."""
_STANDARD_ERRORS = 2.5
"""They also are if they fall short by fewer standard errors of a correlation than this."""
_MAX_ROWS = 200
"""More rows would cost time, and would let a large task outdo related small ones."""
_TINY = 1e-300


def are_neighbours_unlike(task: Task, proposals: Mat) -> bool:
    """Return whether the neighbours predict a classifier's rows far worse than these predict each other.

    The neighbours predict by the mean or the median of their first ``proposals`` (k, d), whichever is better.
    """
    rows = cast(Observations, cast(Likelihood, task)._get_observations(keeps_sparse=True))
    sample = np.flatnonzero(rows.weights)[:: ceil(len(rows.y) / _MAX_ROWS) or 1]
    scores_per_row = task.dim // rows.x.shape[1]
    features = to_dense(rows.x[sample], "'adaptive-gossip'")
    features, first_copies = np.unique(features, axis=0, return_index=True)  # A copy would predict a left-out row.
    sample = sample[first_copies]
    classes = find_unique(rows.y[sample])
    # A task needs its neighbours for its rare classes. The rows of a group predict each other better than new rows.
    if not has_even_classes(rows.y[sample], scores_per_row) or rows.repeats > 1:
        return False
    features = features - features.mean(axis=0)
    features /= np.linalg.norm(features, axis=1, keepdims=True) + _TINY  # Otherwise rare columns would decide.
    columns = classes.astype(np.int64) if scores_per_row > 1 else np.zeros(1, np.int64)
    labels = rows.y[sample, None] == columns if scores_per_row > 1 else rows.y[sample, None]
    labels = labels - labels.mean(axis=0)
    own_correlation = correlate_with_labels(_predict_left_out(features, labels), labels)
    models = np.reshape([proposals.mean(axis=0), compute_median(proposals)], (2, -1, scores_per_row))
    correlation = np.fmax.reduce([correlate_with_labels(features @ model[:, columns], labels) for model in models])
    margin = _STANDARD_ERRORS / sqrt(len(sample) * max(len(columns) - 1, 1))
    share = _LIKE_SHARE * min(len(proposals) / _ENOUGH_PROPOSALS, 1)
    return own_correlation > margin and bool(correlation < min(share * own_correlation, own_correlation - margin))


def _predict_left_out(features: Mat, labels: Mat) -> Mat:
    """Return the scores (m, c) of each row under a ridge on all other rows, without that ridge's mean label."""
    inverse = np.linalg.inv(features @ features.T + np.eye(len(labels)))
    inverse -= np.outer(inverse.sum(axis=0), inverse.sum(axis=0)) / inverse.sum()  # The intercept is free.
    scores: Mat = labels - inverse @ labels / np.diag(inverse)[:, None] + labels / (len(labels) - 1)
    return scores
