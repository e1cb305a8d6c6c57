"""The common mean and directions of all tasks, by a primal-dual method with bounded duals.

Theory of operation
-------------------
A rank works in a frame of its own, in which the curvature of its likelihood is diagonal and about 1, and in which a
typical task's gradient at the true mean has the length sqrt(freedom). There the bound on a dual is a ball, and a force
does about the same harm in whichever direction it pulls. A ball in the units of the weights would let a neighbour pull
where the rows resist least.

The two ends of an edge have different frames, so their duals are not opposite numbers. That weights the ranks and
biases nothing, and no rank has to believe another's metric.

Axes: k neighbours, F folds, 1 + r rows (the mean, then the directions), d parameters. The field names of
``Frame`` are stored in checkpoints.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.algorithms._empirical_bayes.numbers import ROUNDING, exp, log, maximum
from dmtl.algorithms._empirical_bayes.spectrum import Spectrum
from dmtl.algorithms._empirical_bayes.votes import Hyperparameters
from dmtl.core._batched.values import number
from dmtl.core.types import Block, Mat, Vec

__all__ = ["Frame", "add_information", "compute_squared_distances", "compute_trust", "dual_step", "primal_step"]

FORCE = 1.2
"""force of all neighbours together on the mean, in gradients of a typical task: less would hold back honest ones"""
DIRECTION_FACTOR = 1.8
"""times as much force on a direction: a task's gradient is multiplied by its coefficient, which is N(0, 1)"""
DUAL_STEP = 3.0
"""step size of the duals of all edges together; directions are no convex problem, and oscillate with a step below 2"""
DUAL_DECAY = 0.1
"""share of a dual that is forgotten in each round, and with it every lost message and dead neighbour"""
OWN_CURVATURE = 0.25
"""weight of a rank's own curvature in its frame; that of a typical task covers what its few rows leave out"""
TASKS_PER_NEIGHBOUR = 3
"""tasks that a rank takes each neighbour to stand for: they share one prior of the common mean"""


class Frame(NamedTuple):
    """A rank's preconditioned coordinates, and its marginal likelihood of the common part in them."""

    stretch: Vec
    """(d,) factors from the eigenbasis of the spectrum to these coordinates"""
    curvature: Vec
    """(d,) the diagonal Hessian"""
    pull: Vec
    """(d,) minus the gradient at 0"""
    ridge: Vec
    """(d,) curvature of this rank's share of the prior of the mean"""
    gradient: float
    """length of a typical task's gradient"""
    worth: float
    """in (0, 1]: how well the directions generalise to rows that they were not fitted to"""

    @classmethod
    def build(cls, spectrum: Spectrum, hyper: Hyperparameters, neighbours: int) -> Frame:
        """Return the frame of a rank."""
        information = spectrum.information
        noise_deviation = exp(hyper.log_noise_var / 2)
        metric = _compute_metric(information, hyper)
        root = np.sqrt(metric)
        descent = information * spectrum.to_eigenbasis(spectrum.at) - spectrum.slope / (1 + spectrum.values)
        return cls(
            stretch=root / noise_deviation,
            curvature=information / metric,
            pull=descent / (root * noise_deviation),
            ridge=exp(hyper.log_weight_var - hyper.log_local_var) / (TASKS_PER_NEIGHBOUR * max(neighbours, 1) * metric),
            gradient=exp(hyper.log_dof / 2),
            worth=exp(-maximum(-hyper.log_direction_var, 0.0)),
        )


def _compute_metric(information: Vec, hyper: Hyperparameters) -> Vec:
    """Return the diagonal preconditioner (d,): a mixture of the typical task's information and the rank's own."""
    return (1 - OWN_CURVATURE) * exp(hyper.log_precision + hyper.log_weight_var) + OWN_CURVATURE * information


def add_information(vote: Hyperparameters, spectrum: Spectrum, log_weight_var: float) -> Hyperparameters:
    """Return a vote with the rank's own precision and degrees of freedom; the spectrum has this ``log_weight_var``."""
    information = spectrum.information
    vote = vote._replace(log_precision=log(maximum(number(information.mean()), ROUNDING)) - log_weight_var)
    metric = _compute_metric(information, vote._replace(log_weight_var=log_weight_var))
    return vote._replace(log_dof=log(maximum(number((information / metric).sum()), 1.0)))


def compute_squared_distances(differences: Block) -> Vec:
    """Return (k,) the mean squared length of the vectors in ``differences`` (k, F, 1 + r, d)."""
    k, folds, rows, d = differences.shape
    flat = differences.reshape(k, folds * rows * d)
    squares: Vec = np.vecdot(flat, flat) / (folds * rows)
    return squares


def compute_trust(squares: Vec, median_square: float, frame: Frame) -> Vec:
    """Return the trust (k,) in messages at these squared distances (k,) from the own: the method's screen.

    It is 1 unless a single round would take a dual from 0 out of its ball, and then falls with the fourth power of the
    distance, so that a remote message has next to no force. Up to the median distance all are trusted: if most
    neighbours are remote, this rank is the one that has to move.
    """
    limit = maximum((FORCE * frame.gradient / DUAL_STEP) ** 2, median_square)
    trust: Vec = (limit / np.maximum(squares, limit)) ** 2
    return trust


def dual_step(duals: Block, differences: Block, trust: Vec, common: Block, frame: Frame) -> Block:
    """Return the next duals (k, F, 1 + r, d), each within its ball times the ``trust`` (k,)."""
    # Until the projection the duals are in units of the step size, which saves a pass over these large arrays.
    duals = (1 - DUAL_DECAY) / DUAL_STEP * duals
    duals += differences
    squares = np.vecdot(duals, duals)
    directions = common.shape[1] - 1
    if directions:
        # Within the directions only the prior of the coefficients resists, one unit for each, so a force costs more.
        in_span = duals[:, :, 1:] @ common[:, 1:].mT
        span_squares = frame.gradient**2 / directions * np.vecdot(in_span, in_span)
        squares[..., 1:] = (squares[..., 1:] + span_squares) / DIRECTION_FACTOR**2
    radii = (FORCE * frame.gradient * trust)[:, None, None]
    duals *= (radii / np.maximum(np.sqrt(squares), (radii + ROUNDING) / DUAL_STEP))[..., None]
    return duals


def primal_step(common: Block, mean_slopes: Mat, duals: Block, fold: int, frame: Frame) -> Block:
    """Return the change of ``common`` (F, 1 + r, d); ``mean_slopes`` (F, d) are its means without their intercepts.

    In its own ``fold`` a rank has no rows, and only follows its neighbours.
    """
    folds, rows, _ = common.shape
    curved = common * frame.curvature
    curved[:, 0] -= frame.pull
    # The posterior of the task's coefficients. With their moments its likelihood is quadratic in the common part.
    moments = np.zeros((folds, rows, rows), like=common)
    products = common[:, 1:] @ curved.mT
    moments[:, 1:, 1:] = np.linalg.inv(products[..., 1:] + np.eye(rows - 1))
    coefficients = -moments[:, :, 1:] @ products[..., :1]
    coefficients[:, 0] = 1
    moments += coefficients * coefficients.mT
    moments[fold] = 0
    # Directions that a few ranks have fitted to their own rows would leave the mean nothing to learn.
    moments[:, 0, 1:] *= frame.worth
    # Products of matrices stand for the mean and the outer products below, because they are several times faster.
    gradient = (np.full(len(duals), 1 / len(duals)) @ duals.reshape(len(duals), -1)).reshape(common.shape)
    gradient += moments @ curved
    gradient[:, 0] += frame.ridge * mean_slopes
    moments[:, 1:, 0] *= frame.worth
    values, vectors = np.linalg.eigh(moments)
    factors = np.stack((values, np.ones_like(values)), axis=-1)
    rotated = vectors.mT @ gradient
    rotated /= factors @ np.stack((frame.curvature, 2 * DUAL_STEP + frame.ridge))
    step: Block = -vectors @ rotated
    return step
