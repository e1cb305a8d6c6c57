"""The eight hyperparameters of the prior, on which ranks agree by gossip of bounded votes.

A vote is one rank's proposal for all eight. The common part is the mean and the directions that all tasks share.
"""

from __future__ import annotations

from math import log
from typing import NamedTuple

import numpy as np

from dmtl.core.types import Mask, Mat, Vec


class Hyperparameters(NamedTuple):
    """The numbers of a vote, in the order of a message. Variances are in units of a task's noise variance."""

    log_weight_var: float
    """The log variance of a weight around the common part."""
    log_intercept_var: float
    """The log variance of an intercept around the common part."""
    log_direction_var: float
    """The log variance of the coefficient of a common direction."""
    mean_scale: float
    """The factor by which the common mean is scaled."""
    log_noise_var: float
    """The log noise variance of a typical task, in the units of the targets."""
    log_precision: float
    """The log precision with which a typical task determines a weight of the common mean."""
    log_dof: float
    """The log degrees of freedom, which are the effective number of parameters that a typical task determines."""
    log_local_var: float
    """The log variance of a weight around 0, as a typical task estimates it from its own rows."""


VOTE_WIDTHS = np.array(Hyperparameters(0.3, 0.3, 0.3, 0.06, 0.3, 0.3, 0.3, 0.3))
"""The distances from the median at which votes are clipped. They are about the standard deviations of honest votes."""
MAX_MEDIAN_WIDTHS = 10
"""The number of widths by which the median may differ from a rank's own vote."""
_MAX_VOTE = 600.0
"""Larger logarithms would overflow in a product, and count as abstentions."""
ABSTAIN = -2 * _MAX_VOTE
"""The vote of a rank that has no estimate, as for the noise variance if all its targets are equal."""
_NEUTRAL_VOTE = 0.0
"""The value that replaces an abstention where a reference is needed. It is the log variance of standardised targets."""
_LOG_VAR_RANGE = 15.0
"""The logarithm of the factor beyond which a variance is effectively 0 or infinite."""
_MAX_WIDENING = 1.5
"""The largest excess of log_weight_var over the local estimate. A much weaker ridge would interpolate few rows."""
_MAX_MEAN_SCALE = 2.0
_MAX_LOG_DIRECTION_VAR = 0.5
"""Directions have a length of their own, so their variance only has to be able to shrink them."""
_REJECTED_LOG_DIRECTION_VAR = -2.0
"""Below this the votes reject the directions. With -1.5, classifiers of movements lost 1.7 % in their error rate."""


def rejects_directions(vote: Vec) -> bool:
    """Return whether a ``vote`` (8,) gives the common directions too little variance to be worth learning."""
    return Hyperparameters(*vote).log_direction_var < _REJECTED_LOG_DIRECTION_VAR


def mark_valid_votes(votes: Mat) -> Mask:
    """Return a mask (k,) of the ``votes`` (k, 8) with a ``mean_scale`` in [0, 2] and a ``log_dof`` of at least 0."""
    columns = Hyperparameters(*votes.T)
    is_scale_valid = np.logical_and(columns.mean_scale >= 0, columns.mean_scale <= _MAX_MEAN_SCALE)
    is_valid: Mask = is_scale_valid & (columns.log_dof >= 0)
    return is_valid


def clip_hyperparameters(
    hyper: Hyperparameters, local_hyper: Hyperparameters, parameter_count: int, has_noise: bool
) -> Hyperparameters:
    """Clip ``hyper`` to the plausible range for a rank whose own rows give the estimates ``local_hyper``."""
    log_noise_var = _NEUTRAL_VOTE if local_hyper.log_noise_var == ABSTAIN else local_hyper.log_noise_var
    limits = (
        (local_hyper.log_local_var - 2 * _LOG_VAR_RANGE, local_hyper.log_local_var + _MAX_WIDENING),
        (-_LOG_VAR_RANGE, 2 * _LOG_VAR_RANGE),
        (-_LOG_VAR_RANGE, _MAX_LOG_DIRECTION_VAR),
        (0.0, _MAX_MEAN_SCALE),
        (log_noise_var - 4 * _LOG_VAR_RANGE, log_noise_var + 4 * _LOG_VAR_RANGE) if has_noise else (0.0, 0.0),
        (local_hyper.log_precision - 2 * _LOG_VAR_RANGE, local_hyper.log_precision + 2 * _LOG_VAR_RANGE),
        (0.0, log(parameter_count)),
        (local_hyper.log_local_var - _LOG_VAR_RANGE, local_hyper.log_local_var + _LOG_VAR_RANGE),
    )
    return Hyperparameters(
        *(
            float(min(max(value, lower_limit), upper_limit))
            for value, (lower_limit, upper_limit) in zip(hyper, limits, strict=True)
        )
    )


def aggregate_votes(own_vote: Vec, received_votes: Mat, senders: int = 0) -> Vec:
    """Return the mean (8,) of the ``own_vote`` (8,) and the ``received_votes`` (k, 8), clipped around their median.

    Between two middle votes the median is the point that is nearest to the own vote. So if b of the n votes that are
    cast are false, and 2b <= n, the median lies between two honest votes, and the result at most b / n widths beyond
    them. However many are false, the result is within ``MAX_MEDIAN_WIDTHS`` + 1 widths of the own vote.

    A rank that abstains chooses the point that is nearest to 0, so for it the first bound holds with 0 counted among
    the honest votes. The second bound does not hold for it, because it has to learn the scale from its neighbours.

    If a filter has left only these votes of ``senders`` neighbours, copies of the own vote join the median, but not the
    mean, until a minority of the senders cannot decide it.
    """
    copies = max(2 * ((senders - 1) // 2) - len(received_votes), 0)
    votes = np.concatenate((*[own_vote[None]] * (1 + copies), received_votes))
    is_cast = np.abs(votes) <= _MAX_VOTE
    count = is_cast.sum(axis=0)
    columns = np.arange(len(own_vote))
    sorted_votes = np.sort(np.where(is_cast, votes, np.inf), axis=0)
    lower_middle = sorted_votes[np.maximum(count - 1, 0) // 2, columns]
    upper_middle = sorted_votes[count // 2, columns]
    median = np.clip(np.where(is_cast[0], own_vote, _NEUTRAL_VOTE), lower_middle, upper_middle)
    median = np.where(
        is_cast[0],
        np.clip(median, own_vote - MAX_MEDIAN_WIDTHS * VOTE_WIDTHS, own_vote + MAX_MEDIAN_WIDTHS * VOTE_WIDTHS),
        median,
    )
    median = np.where(count > 0, median, ABSTAIN)
    deviations = np.clip(votes[copies:] - median, -VOTE_WIDTHS, VOTE_WIDTHS) * is_cast[copies:]
    mean: Vec = median + deviations.sum(axis=0) / np.maximum(is_cast[copies:].sum(axis=0), 1)
    return mean
