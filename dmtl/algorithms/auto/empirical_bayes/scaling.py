"""How wide the prior of each feature is.

A scale is the relative prior standard deviation of a feature's slopes, and a score is a linear predictor. Each rank has
scales of its own. Messages stay in the units of the model, so neighbours need not agree on them.

With one score the scales come from the spread of the local slopes, and the evidence of the rank's rows refuses false
ones. With several scores they come from the slopes' median sizes. The evidence then rests on a factorised Hessian and
refuses little, so a false majority of neighbours can impose scales.
"""

from __future__ import annotations

from math import log

import numpy as np

from dmtl.algorithms.auto.empirical_bayes.numbers import exp
from dmtl.algorithms.auto.empirical_bayes.votes import Hyperparameters
from dmtl.algorithms.auto.feature_scales import (
    MIN_LEVEL_VARIANCE,
    estimate_scales_from_centre,
    estimate_scales_from_spread,
)
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Block, Mat, Vec

_MIN_SPREAD_MODELS = 3
"""Among fewer neighbours one alone decides the spread, so the lower median of the slopes' sizes takes its place."""
_ZERO_SHARE = 1e-9
"""The share of the rank's own slopes below which a neighbour's slope is a rounding error."""


def estimate_first_scales(slopes: Block) -> Vec:
    """Return scales (p,) from the local ``slopes`` (1 + k, p, c) of the rank and then of its neighbours, for c scores.

    Constant columns, compressors and a late start give zeros, which must not pass for agreement. So a feature keeps the
    scale 1 unless most neighbours have a slope for it.
    """
    neighbour_count = len(slopes) - 1
    has_one_score = slopes.shape[2] == 1
    sizes = np.abs(slopes[..., 0]) if has_one_score else slopes.std(axis=2)
    # A local softmax model gives useless features tiny slopes, which are no rounding errors.
    has_slope = sizes[1:] > _ZERO_SHARE * (sizes[0].max(initial=0) if has_one_score else sizes[0])
    is_known = 2 * has_slope.sum(axis=0) > neighbour_count
    median_sizes = np.sort(sizes[:, is_known], axis=0)[neighbour_count // 2]
    scales = np.ones(len(is_known))
    if has_one_score and neighbour_count >= _MIN_SPREAD_MODELS:
        scales[is_known] = estimate_scales_from_spread(slopes[0, is_known, 0], slopes[1:, is_known, 0])
    else:  # With several scores a size rests on many slopes, which leaves little to chance.
        scales[is_known] = estimate_scales_from_centre(median_sizes[:, None], is_noisy=has_one_score)
    return scales


def compute_ridge_factors(means: Mat, scales: Vec | float, hyper: Hyperparameters) -> Mat:
    """Return the factors (F, d), at most 1, on the ridge that the ``scales`` (d,) put on the common ``means`` (F, d).

    Tasks may agree on a large slope, whose spread and scale are then small. So the prior variance of its mean is at
    least its square, up to the variance without scales.
    """
    relative_squares = np.minimum(np.square(means) / exp(hyper.log_local_var + hyper.log_noise_var), 1)
    factors: Mat = np.square(scales) / np.maximum(np.square(scales), relative_squares)
    return factors


def widen_class_prior(hyper: Hyperparameters, model: Vec, task: Likelihood) -> Hyperparameters:
    """Give a softmax task's intercepts a least variance, which grows as the ``model`` leaves fewer rows uncertain."""
    rows = task._get_observations(keeps_sparse=True)
    if rows is None or rows.family != "categorical":
        return hyper
    _, curvatures, score_hessian = task._expand_by_rows(model)
    uncertain_rows = 1 + curvatures.sum() / (1 - 1 / len(score_hessian))
    log_floor = log(MIN_LEVEL_VARIANCE * rows.weights.sum() / uncertain_rows)
    return hyper._replace(log_intercept_var=max(hyper.log_intercept_var, log_floor))
