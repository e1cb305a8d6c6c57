"""How wide the prior of each feature is. The rules are those of ``laplacian:strength=auto``.

A scale is the relative prior standard deviation of a feature's slopes, and a score is a linear predictor. Each rank has
scales of its own. Messages stay in the units of the model, so neighbours need not agree on them.

With one score, the evidence of the rank's rows accepts or refuses new scales, so false messages cannot impose scales
that the rows refute. With several scores the evidence rests on a factorised Hessian, and favours priors that are too
narrow. Such a rank always takes the scales of the common mean, and its variances have a floor.
"""

from __future__ import annotations

from math import log

import numpy as np

from dmtl.algorithms._empirical_bayes.votes import Hyperparameters
from dmtl.algorithms.coupled._feature_scales import (
    MIN_LEVEL_VARIANCE,
    estimate_scales_from_centre,
    estimate_scales_from_spread,
)
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec

__all__ = ["RENEWAL_ROUNDS", "estimate_first_scales", "widen_class_prior"]

RENEWAL_ROUNDS = (10, 20)
"""The rounds in which a rank renews its scales. Further renewals would let a few features take all."""
_MIN_SPREAD_MODELS = 3
"""Among fewer neighbours one alone decides the spread, so the lower median of the slopes' sizes takes its place."""
_ZERO_SHARE = 1e-9
"""The share of the rank's largest slope below which a slope is a rounding error."""


def estimate_first_scales(own_slopes: Vec, neighbour_slopes: Mat) -> Vec:
    """Return scales (p,) from the rank's local slopes (p,) and those in the first messages that it receives (k, p).

    Constant columns, compressors and a late start give zeros, which must not pass for agreement. So a feature keeps the
    scale 1 unless most neighbours have a slope for it.
    """
    has_slope = np.abs(neighbour_slopes) > _ZERO_SHARE * np.abs(own_slopes).max(initial=0)
    is_known = 2 * has_slope.sum(axis=0) > len(has_slope)
    slopes = np.vstack((own_slopes, neighbour_slopes))[:, is_known]
    scales = np.ones(len(own_slopes))
    if len(neighbour_slopes) >= _MIN_SPREAD_MODELS:
        scales[is_known] = estimate_scales_from_spread(slopes[0], slopes[1:])
    else:
        sizes = np.sort(np.abs(slopes), axis=0)[len(neighbour_slopes) // 2]
        scales[is_known] = estimate_scales_from_centre(sizes[:, None])
    return scales


def widen_class_prior(hyper: Hyperparameters, model: Vec, task: Likelihood) -> Hyperparameters:
    """Raise a softmax task's variances to floors that grow as its ``model`` (d,) leaves fewer rows uncertain.

    The floor of the slopes presumes standardised features, so it never exceeds the variance of learning alone.
    """
    rows = task._get_observations(keeps_sparse=True)
    if rows is None or rows.family != "categorical":
        return hyper
    _, curvatures, score_hessian = task._expand_by_rows(model)
    uncertain_rows = 1 + curvatures.sum() / (1 - 1 / len(score_hessian))
    return hyper._replace(
        log_weight_var=max(hyper.log_weight_var, min(-log(uncertain_rows), hyper.log_local_var)),
        log_intercept_var=max(hyper.log_intercept_var, log(MIN_LEVEL_VARIANCE * rows.weights.sum() / uncertain_rows)),
    )
