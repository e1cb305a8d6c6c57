"""The estimation of the common mean and directions of all tasks, by a primal-dual method with bounded duals.

Theory of operation
-------------------
A rank works in preconditioned coordinates of its own, called its frame, in which the curvature of its likelihood is
diagonal and about 1, and in which a typical task's gradient at the true mean has the length sqrt(dof). There the bound
on a dual is a ball, and a force, which is the duals' contribution to the gradient, does about the same harm in
whichever direction it pulls. A ball in the units of the weights would let a neighbour pull where the rows resist least.

The two ends of an edge have different frames, so their duals are not opposite numbers. That weights the ranks and
biases nothing, and no rank has to trust another's metric.

Honest duals reach their bound too, and where rows resist little, a bounded force moves the common part without end.
So a rank also counts each neighbour's work, which is its force times the distance that the common part has moved along
it. An honest neighbour stops pushing where its rows are fitted, whereas an attacker needs more work for more harm. But
a large site among small ones also does most of the work, so a force keeps its weight while the rank's own rows support
it. Through these weights a rank's rows can affect its held-out fold.

The common part has F copies, the folds, and each rank withholds its data from one of them. A spectrum is the
eigendecomposition of a rank's Hessian, and a vote is the set of hyperparameters that a rank proposes. Shapes count k
neighbours, F folds, 1 + r rows (the mean, then the directions) and d parameters. The field names of ``Frame`` are
stored in checkpoints.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.algorithms.auto.empirical_bayes.numbers import ROUNDING, compute_lower_median, exp, log, maximum
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum
from dmtl.algorithms.auto.empirical_bayes.votes import Hyperparameters
from dmtl.core._batched.values import number
from dmtl.core.types import Block, Mask, Mat, Vec

MAX_FORCE = 1.2
"""The largest total force of the neighbours on the mean, in typical gradients. Less would hold back honest ones."""
DIRECTION_FACTOR = 1.8
"""The factor on that force for a direction, where a task's gradient is multiplied by a coefficient from N(0, 1)."""
DUAL_STEP = 3.0
"""The total dual step size of all edges. The problem is not convex in the directions, which oscillate below 2."""
DUAL_DECAY = 0.1
"""The share by which a dual decays in each round, so that the effects of lost messages and dead neighbours fade."""
MAX_EXTRA_WORK = 0.12
"""The work beyond the neighbours' median that does not weaken a force, in squared typical gradients."""
MIN_COMPARED_NEIGHBOURS = 3
"""The fewest neighbours whose work is limited. Of two, an attacker that brakes would oust the honest one."""
DIRECTION_WORK_SHARE = 0.2
"""The weight of the work on a direction beside that on the mean. Honest ranks keep turning the directions."""
OWN_CURVATURE = 0.25
"""The weight of a rank's own curvature in its frame. A typical task's covers the directions that its few rows miss."""
TASKS_PER_NEIGHBOUR = 3
"""The number of tasks that each neighbour is assumed to represent. All these tasks share one prior of the common mean.
"""


class Frame(NamedTuple):
    """A rank's preconditioned coordinates, and its marginal likelihood of the common part in them."""

    stretch: Vec
    """(d,) The factors that convert from the eigenbasis of the spectrum to the frame."""
    curvature: Vec
    """(d,) The diagonal Hessian."""
    pull: Vec
    """(d,) The negative gradient at 0."""
    ridge: Vec
    """(d,) The curvature of this rank's share of the prior of the mean."""
    gradient: float
    """The norm of a typical task's gradient."""
    worth: float
    """A weight in (0, 1] that measures how well the directions generalise to rows that they were not fitted to."""

    @classmethod
    def build(cls, spectrum: Spectrum, hyper: Hyperparameters, neighbours: int) -> Frame:
        """Build the frame of a rank that has this ``spectrum`` and this number of neighbours."""
        information = spectrum.information
        noise_deviation = exp(hyper.log_noise_var / 2)
        metric = _compute_preconditioner(information, hyper)
        metric_root = np.sqrt(metric)
        descent = information * spectrum.to_eigenbasis(spectrum.at) - spectrum.slope / (1 + spectrum.values)
        return cls(
            stretch=metric_root / noise_deviation,
            curvature=information / metric,
            pull=descent / (metric_root * noise_deviation),
            ridge=exp(hyper.log_weight_var - hyper.log_local_var) / (TASKS_PER_NEIGHBOUR * max(neighbours, 1) * metric),
            gradient=exp(hyper.log_dof / 2),
            worth=exp(-maximum(-hyper.log_direction_var, 0.0)),
        )


def _compute_preconditioner(information: Vec, hyper: Hyperparameters) -> Vec:
    """Return the diagonal preconditioner (d,): a mixture of the typical task's information and the rank's own."""
    return (1 - OWN_CURVATURE) * exp(hyper.log_precision + hyper.log_weight_var) + OWN_CURVATURE * information


def add_information(vote: Hyperparameters, spectrum: Spectrum, log_weight_var: float) -> Hyperparameters:
    """Return the ``vote`` with the rank's own precision and degrees of freedom filled in.

    ``log_weight_var`` is the value with which the ``spectrum`` was computed.
    """
    information = spectrum.information
    vote = vote._replace(log_precision=log(maximum(number(information.mean()), ROUNDING)) - log_weight_var)
    metric = _compute_preconditioner(information, vote._replace(log_weight_var=log_weight_var))
    return vote._replace(log_dof=log(maximum(number((information / metric).sum()), 1.0)))


def compute_trust(squared_distances: Vec, median_square: float, frame: Frame) -> Vec:
    """Return the trust (k,) in messages at these squared distances (k,) from the rank's own.

    This is the method's screen.

    The trust is 1 unless a single round would take a dual from 0 out of its ball, and then falls with the fourth power
    of the distance, so that a remote message has almost no force. Up to the median distance all are trusted: if most
    neighbours are remote, this rank is the one that has to move.
    """
    limit = maximum((MAX_FORCE * frame.gradient / DUAL_STEP) ** 2, median_square)
    trust: Vec = (limit / np.maximum(squared_distances, limit)) ** 2
    return trust


def add_work(work: Block, duals: Block, step: Block, frame: Frame) -> Block:
    """Return the ``work`` (k, F, 1 + r) of each neighbour on each vector after a primal ``step`` (F, 1 + r, d).

    It never falls below 0, so that braking earns no credit for a later push, or for one on another vector.
    """
    products = _multiply_by_vector(duals, step[..., None])[..., 0].T.copy()
    total_work: Block = np.maximum(work - products / frame.gradient**2, 0)
    return total_work


def compute_work_weights(work: Block, is_accepted: Mask) -> Vec:
    """Return the weights (k,) of the neighbours' forces, which fall with the fourth power of excessive ``work``.

    At least half of the neighbours whose message ``is_accepted`` (k,) keep the weight 1, however far the way is.
    """
    fold_work = work[..., 0] + DIRECTION_WORK_SHARE * work[..., 1:].sum(axis=2)
    # A plain mean would hide a push on a single fold.
    neighbour_work = np.sqrt(np.square(fold_work).sum(axis=1) / work.shape[1])
    accepted_work = neighbour_work[is_accepted]
    if len(accepted_work) < MIN_COMPARED_NEIGHBOURS:
        return np.ones(len(work))
    limit = compute_lower_median(accepted_work) + MAX_EXTRA_WORK
    weights: Vec = (limit / np.maximum(neighbour_work, limit)) ** 4
    return weights


def mark_supported_forces(duals: Block, common_part: Block, mean_slopes: Mat, fold: int, frame: Frame) -> Mask:
    """Return a mask (k,) of the forces that improve the fit of the rank's rows in their held-out ``fold``.

    None counts once these rows find the ``mean_slopes`` (F, d) long enough, because an attacker can feign support by
    returning the rank's own gradient.
    """
    gradient = common_part[fold][0] * frame.curvature - frame.pull
    is_too_short = np.vecdot(mean_slopes[fold], gradient) < 0
    is_supported: Mask = (duals[:, :, 0].swapaxes(0, 1)[fold] @ gradient > 0) & is_too_short
    return is_supported


def update_duals(duals: Block, differences: Block, trust: Vec, common_part: Block, frame: Frame) -> Block:
    """Return the next duals (k, F, 1 + r, d), each projected onto a ball that is scaled by the ``trust`` (k,)."""
    # Until the projection the duals are in units of the step size, which saves a pass over these large arrays.
    duals = (1 - DUAL_DECAY) / DUAL_STEP * duals
    duals += differences
    squares = _sum_squares(duals)
    direction_count = common_part.shape[1] - 1
    if direction_count:
        # A force counts more in the directions' span, where only the coefficients' prior resists, with one unit each.
        projections = _multiply_by_vector(duals[:, :, 1:], common_part[:, None, 1:].mT)
        span_squares = frame.gradient**2 / direction_count * _sum_squares(projections).T
        squares[..., 1:] = (squares[..., 1:] + span_squares) / DIRECTION_FACTOR**2
    radii = (MAX_FORCE * frame.gradient * trust)[:, None, None]
    duals *= (radii / np.maximum(np.sqrt(squares), (radii + ROUNDING) / DUAL_STEP)).astype(duals.dtype)[..., None]
    return duals


def _multiply_by_vector(duals: Block, matrices: Block) -> Block:
    """Return each vector of the ``duals`` (k, F, v, d) times its matrix in ``matrices`` (F, v, d, m), as (v, F, k, m).

    One product for all edges is several times faster than one for each.
    """
    products: Block = duals.swapaxes(0, 2) @ matrices.swapaxes(0, 1).astype(duals.dtype).copy()
    return products


def _sum_squares(vectors: Block) -> Block:
    """Return the squared norms of ``vectors`` (..., d). For short ones ``np.vecdot`` takes three times as long."""
    *shape, d = vectors.shape
    squares: Block = np.square(vectors).reshape(-1, d) @ np.ones(d, vectors.dtype)
    return squares.reshape(*shape)


def compute_primal_step(
    common_part: Block, mean_slopes: Mat, duals: Block, weights: Vec, fold: int, frame: Frame
) -> Block:
    """Return the primal step (F, 1 + r, d) for the ``common_part``, in the coordinates of the frame.

    ``mean_slopes`` (F, d) are the means without their intercepts. A rank contributes no data to its own ``fold``, where
    it only follows its neighbours, whose forces have the ``weights`` (k,).
    """
    folds, rows, _ = common_part.shape
    quadratic_gradients = common_part * frame.curvature
    quadratic_gradients[:, 0] -= frame.pull
    # Given the posterior moments of the task's coefficients, its likelihood is quadratic in the common part.
    moments = np.zeros((folds, rows, rows), like=common_part)
    products = common_part[:, 1:] @ quadratic_gradients.mT
    moments[:, 1:, 1:] = np.linalg.inv(products[..., 1:] + np.eye(rows - 1))
    coefficients = -moments[:, :, 1:] @ products[..., :1]
    coefficients[:, 0] = 1
    moments += coefficients * coefficients.mT
    moments[fold] = 0
    # Directions that a few ranks have fitted to their own rows would leave the mean nothing to learn.
    moments[:, 0, 1:] *= frame.worth
    # Matrix products replace the mean and the outer products below, because they are several times faster.
    force = (weights / len(duals)).astype(duals.dtype) @ duals.reshape(len(duals), -1)
    gradient = moments @ quadratic_gradients + force.reshape(common_part.shape)
    gradient[:, 0] += frame.ridge * mean_slopes
    moments[:, 1:, 0] *= frame.worth
    eigenvalues, eigenvectors = np.linalg.eigh(moments)
    factors = np.ones((folds, rows, 2), like=eigenvalues)
    factors[..., 0] = eigenvalues
    eigen_coordinates = eigenvectors.mT @ gradient
    eigen_coordinates /= factors @ np.array((frame.curvature, 2 * DUAL_STEP + frame.ridge), like=factors)
    step: Block = -eigenvectors @ eigen_coordinates
    return step
