"""The common mean and directions of all tasks, by a primal-dual method with bounded duals.

Theory of operation
-------------------
A rank works in a frame of its own, in which the curvature of its likelihood is diagonal and about 1, and in which a
typical task's gradient at the true mean has the length sqrt(freedom). There the bound on a dual is a ball, and a force
does about the same harm in whichever direction it pulls. A ball in the units of the weights would let a neighbour pull
where the rows resist least.

The two ends of an edge have different frames, so their duals are not opposite numbers. That weights the ranks and
biases nothing, and no rank has to believe another's metric.

Axes: k neighbours, F folds, 1 + r rows (the mean, then the directions), d parameters.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.algorithms.bayes._numbers import exp, larger, log
from dmtl.algorithms.bayes._posterior import Spectrum
from dmtl.algorithms.bayes._votes import Relation
from dmtl.core._batched.stacked import number
from dmtl.core.types import Block, Mat, Vec

__all__ = ["FORCE", "Frame", "dual_step", "informed", "primal_step", "squared_distances", "trusted"]

FORCE = 1.2
"""force of all neighbours together on the mean, in gradients of a typical task: less would not carry honest ones"""
TURN = 1.8
"""times as much on a direction: a task's gradient is multiplied by its coefficient, which is N(0, 1)"""
STIFFNESS = 3.0
"""dual step of all edges together; directions are no convex problem, and swing with a step below 2"""
LEAK = 0.1
"""share of a dual that is forgotten in each round, and with it every lost message and dead neighbour"""
OWN = 0.25
"""weight of a rank's own curvature in its frame; that of a typical task covers what its few rows leave out"""
REACH = 3
"""tasks that a rank takes each neighbour to stand for: they share one prior of the common mean"""
_LEAST = 1e-12


class Frame(NamedTuple):
    """A rank's coordinates, and its likelihood of the common part in them."""

    stretch: Vec
    """(d,) from the coordinates of the spectrum to these"""
    curvature: Vec
    """(d,)"""
    pull: Vec
    """(d,) minus the gradient at 0"""
    ridge: Vec
    """(d,) curvature of this rank's share of the prior of the mean"""
    gradient: float
    """length of a typical task's gradient"""
    worth: float
    """in (0, 1]: how far the directions hold for rows that they were not fitted to"""

    @classmethod
    def of(cls, spectrum: Spectrum, relation: Relation, neighbours: int) -> Frame:
        """Return the frame of a rank."""
        own, unit = spectrum.information, exp(relation.noise / 2)
        metric = _metric(own, relation)
        pull = own * spectrum.into(spectrum.at) - spectrum.slope / (1 + spectrum.values)
        ridge = exp(relation.spread - relation.size) / (REACH * max(neighbours, 1) * metric)
        root, worth = np.sqrt(metric), exp(-larger(-relation.directions, 0.0))
        return cls(root / unit, own / metric, pull / (root * unit), ridge, exp(relation.freedom / 2), worth)


def _metric(information: Vec, relation: Relation) -> Vec:
    return (1 - OWN) * exp(relation.information + relation.spread) + OWN * information


def informed(vote: Relation, spectrum: Spectrum, spread: float) -> Relation:
    """Return a vote with the rank's own information and freedom; the spectrum is that of this ``spread``."""
    own = spectrum.information
    vote = vote._replace(information=log(larger(number(own.mean()), _LEAST)) - spread)
    return vote._replace(freedom=log(larger(number((own / _metric(own, vote._replace(spread=spread))).sum()), 1.0)))


def squared_distances(differences: Block) -> Vec:
    """Return (k,) the mean squared length of the vectors in ``differences`` (k, F, 1 + r, d)."""
    k, folds, rows, d = differences.shape
    flat = differences.reshape(k, folds * rows * d)
    found: Vec = np.vecdot(flat, flat) / (folds * rows)
    return found


def trusted(squares: Vec, usual: float, frame: Frame) -> Vec:
    """Return the trust (k,) in messages at these squared distances (k,) from the own: the method's screen.

    It is 1 unless a single round would take a dual from 0 out of its ball, and then falls with the fourth power of the
    distance, so that a remote message has next to no force. Up to the ``usual`` distance all are trusted: if most
    neighbours are remote, this rank is the one that has to move.
    """
    limit = larger((FORCE * frame.gradient / STIFFNESS) ** 2, usual)
    found: Vec = (limit / np.maximum(squares, limit)) ** 2
    return found


def dual_step(duals: Block, differences: Block, trust: Vec, common: Block, frame: Frame) -> Block:
    """Return the next duals (k, F, 1 + r, d), each within its ball times the ``trust`` (k,)."""
    duals = (1 - LEAK) * duals + STIFFNESS * differences
    squares, count = np.vecdot(duals, duals), common.shape[1] - 1
    if count:
        # Within the directions only the prior of the coefficients resists, one unit for each, so a force costs more.
        inside = duals[:, :, 1:] @ common[:, 1:].mT
        squares[..., 1:] = (squares[..., 1:] + frame.gradient**2 / count * np.vecdot(inside, inside)) / TURN**2
    radii = (FORCE * frame.gradient * trust)[:, None, None]
    duals *= (radii / np.maximum(np.sqrt(squares), radii + _LEAST))[..., None]
    return duals


def primal_step(common: Block, weights: Mat, duals: Block, fold: int, frame: Frame) -> Block:
    """Return the change of ``common`` (F, 1 + r, d); ``weights`` (F, d) are its means without their intercepts.

    In its own ``fold`` a rank has no rows, and only follows its neighbours.
    """
    folds, rows, _ = common.shape
    directions, bent = common[:, 1:], common * frame.curvature
    # The posterior of the task's coefficients. With their moments its likelihood is quadratic in the common part.
    moments = np.zeros((folds, rows, rows), like=common)
    moments[:, 1:, 1:] = np.linalg.inv(directions @ bent[:, 1:].mT + np.eye(rows - 1))
    coefficients = moments[:, :, 1:] @ (directions @ (frame.pull - bent[:, 0])[..., None])
    coefficients[:, 0] = 1
    moments += coefficients * coefficients.mT
    moments[fold], coefficients[fold] = 0, 0
    gradient = moments @ bent - coefficients * frame.pull + duals.sum(axis=0) / len(duals)
    # Directions that a few ranks have fitted to their own rows would leave the mean nothing to learn.
    gradient[:, 0] += frame.ridge * weights - (1 - frame.worth) * (moments[:, :1, 1:] @ bent[:, 1:])[:, 0]
    moments[:, 0, 1:] *= frame.worth
    moments[:, 1:, 0] *= frame.worth
    values, vectors = np.linalg.eigh(moments)
    step: Block = vectors @ (
        vectors.mT @ gradient / (-2 * STIFFNESS - frame.ridge - values[..., None] * frame.curvature)
    )
    return step
