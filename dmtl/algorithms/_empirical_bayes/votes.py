"""The eight hyperparameters of the prior, on which ranks agree by gossip of bounded votes."""

from __future__ import annotations

from math import log
from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mask, Mat, Vec

__all__ = ["ABSTAIN", "LEAP", "WIDTHS", "Hyperparameters", "aggregate_votes", "clip_hyperparameters", "validate_votes"]


class Hyperparameters(NamedTuple):
    """The numbers of a vote, in the order of a message. Variances are in units of a task's noise variance."""

    log_weight_var: float
    """variance of a weight around the common part"""
    log_intercept_var: float
    """variance of an intercept around the common part"""
    log_direction_var: float
    """variance of the coefficient of a common direction"""
    mean_scale: float
    """factor of the common mean"""
    log_noise_var: float
    """noise variance of a typical task, in the units of the targets"""
    log_precision: float
    """precision with which a typical task determines a weight of the common mean"""
    log_dof: float
    """degrees of freedom: the effective number of parameters that a typical task determines"""
    log_local_var: float
    """variance of a weight around 0, as a typical task estimates it alone"""


WIDTHS = np.array(Hyperparameters(0.3, 0.3, 0.3, 0.06, 0.3, 0.3, 0.3, 0.3))
"""distance from the median up to which a vote counts in full: about the standard deviation of honest votes"""
LEAP = 10
"""number of widths by which the median may differ from a rank's own vote"""
_LARGEST_VOTE = 600.0
"""Larger logarithms would overflow in a product, and count as abstentions."""
ABSTAIN = -2 * _LARGEST_VOTE
"""the vote of a rank that has no estimate, such as that of the noise where all its targets are equal"""
_NEUTRAL = 0.0
"""what stands in for an abstention where a reference is needed: the log variance of standardised targets"""
_RANGE = 15.0
"""logarithm of the factor beyond which a variance is as good as 0 or infinite"""
_MAX_WIDENING = 1.5
"""by which log_weight_var may exceed the local estimate: a much weaker ridge would interpolate few rows"""
_MAX_MEAN_SCALE = 2.0
_MAX_LOG_DIRECTION_VAR = 0.5
"""Directions have a length of their own, so their variance only has to be able to shrink them."""


def validate_votes(votes: Mat) -> Mask:
    """Return (k,) whether an honest rank could have sent each of ``votes`` (k, 8)."""
    columns = Hyperparameters(*votes.T)
    scale_is_valid = np.logical_and(columns.mean_scale >= 0, columns.mean_scale <= _MAX_MEAN_SCALE)
    valid: Mask = scale_is_valid & (columns.log_dof >= 0)
    return valid


def clip_hyperparameters(
    proposed: Hyperparameters, local: Hyperparameters, parameters: int, has_noise: bool
) -> Hyperparameters:
    """Clip hyperparameters to the range that makes sense for a rank whose own rows give the estimates ``local``."""
    noise = _NEUTRAL if local.log_noise_var == ABSTAIN else local.log_noise_var
    limits = (
        (local.log_local_var - 2 * _RANGE, local.log_local_var + _MAX_WIDENING),
        (-_RANGE, 2 * _RANGE),
        (-_RANGE, _MAX_LOG_DIRECTION_VAR),
        (0.0, _MAX_MEAN_SCALE),
        (noise - 4 * _RANGE, noise + 4 * _RANGE) if has_noise else (0.0, 0.0),
        (local.log_precision - 2 * _RANGE, local.log_precision + 2 * _RANGE),
        (0.0, log(parameters)),
        (local.log_local_var - _RANGE, local.log_local_var + _RANGE),
    )
    return Hyperparameters(
        *(float(min(max(value, lower), upper)) for value, (lower, upper) in zip(proposed, limits, strict=True))
    )


def aggregate_votes(own: Vec, received: Mat) -> Vec:
    """Return the mean (8,) of the ``own`` vote (8,) and those ``received`` (k, 8), each clipped around their median.

    Between two middle votes the median is the point that is nearest to the own vote. So if b of the n votes that are
    cast are false, and 2b <= n, the median lies between two honest votes, and the result at most b / n widths beyond
    them. However many are false, the result is within ``LEAP`` + 1 widths of the own vote.

    A rank that abstains chooses the point that is nearest to 0, so for it the first bound holds with 0 counted among
    the honest votes. It has no second bound: it has to learn the scale from its neighbours.
    """
    votes = np.concatenate((own[None], received))
    is_cast = np.abs(votes) <= _LARGEST_VOTE
    count = is_cast.sum(axis=0)
    columns = np.arange(len(own))
    ordered = np.sort(np.where(is_cast, votes, np.inf), axis=0)
    lower_middle = ordered[np.maximum(count - 1, 0) // 2, columns]
    upper_middle = ordered[count // 2, columns]
    median = np.clip(np.where(is_cast[0], own, _NEUTRAL), lower_middle, upper_middle)
    median = np.where(is_cast[0], np.clip(median, own - LEAP * WIDTHS, own + LEAP * WIDTHS), median)
    median = np.where(count > 0, median, ABSTAIN)
    mean: Vec = median + (np.clip(votes - median, -WIDTHS, WIDTHS) * is_cast).sum(axis=0) / np.maximum(count, 1)
    return mean
