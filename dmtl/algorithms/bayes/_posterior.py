"""A task's own model, given the common part: its likelihood in an eigenbasis, and an average over priors."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from dmtl.algorithms.bayes._numbers import exp, log
from dmtl.algorithms.bayes._votes import Relation
from dmtl.core._batched.stacked import number
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec

__all__ = ["Posterior", "Prior", "Spectrum", "cooperating", "damped", "log_evidence_alone"]

STEP = 1.5
"""distance between the logarithms of neighbouring variances that a rank tries"""
DEVIATION = 1.2
"""prior deviation of such a logarithm from the agreed one: a task may differ from the typical one by a factor of 3"""
SHARE = 0.05
"""prior variance of a task's own factor of the common mean"""
NOISE_ROWS = 4
"""rows for which the typical noise counts beside a rank's own, so that a single row has a variance too"""

_SPREADS = STEP * np.arange(-2.0, 3.0)
_LEVELS, _DIRECTIONS = (STEP * axis.ravel() for axis in np.mgrid[-1.0:2.0, -1.0:2.0])
_WEIGHTS = np.exp(-(_SPREADS[:, None] ** 2 + _LEVELS**2 + _DIRECTIONS**2) / (2 * DEVIATION**2))
_LOG_WEIGHTS = np.log(_WEIGHTS / _WEIGHTS.sum())
_TINY = 1e-300


class Spectrum(NamedTuple):
    """A task's misfit to second order, in coordinates in which it is diagonal and the agreed covariance is I."""

    at: Vec
    """(d,) the model around which it is expanded"""
    misfit: float
    """its value there"""
    slope: Vec
    """(d,) its gradient there, in these coordinates"""
    values: Vec
    """(d,) its Hessian"""
    scale: Vec
    """(d,) the prior deviation of each parameter"""
    features: Mat
    """(q, q) eigenvectors, one per column"""
    scores: Mat
    """(c, c) the same; those of the Hessian are the Kronecker product of both"""

    @classmethod
    def of(cls, task: Likelihood, w: Vec, relation: Relation) -> Spectrum:
        """Expand the misfit of a task around ``w`` (d,)."""
        slope, features, scores = task.expansion(w)
        scale = np.full(len(features), exp(relation.spread / 2), like=w)
        scale[len(scale) - bool(task.intercepts) :] = exp(relation.level / 2)
        first, second = np.linalg.eigh(features * np.outer(scale, scale)), np.linalg.eigh(scores)
        values = np.outer(np.maximum(first.eigenvalues, 0), np.maximum(second.eigenvalues, 0)).ravel()
        scale = np.repeat(scale, len(scores))
        found = cls(w, task.misfit(w), slope, values, scale, first.eigenvectors, second.eigenvectors)
        return found._replace(slope=found.into(slope * scale**2))

    def into(self, models: Mat) -> Mat:
        """Return the coordinates (..., d) of ``models`` (..., d)."""
        return _rotated(models / self.scale, self.features, self.scores)

    def back(self, coordinates: Mat) -> Mat:
        """Return the models (..., d) with these ``coordinates`` (..., d)."""
        found: Mat = _rotated(coordinates, self.features.T, self.scores.T) * self.scale
        return found

    @property
    def information(self) -> Vec:
        """(d,) in [0, 1): the curvature by the prior's mean, once the task's own model is integrated out."""
        found: Vec = self.values / (1 + self.values)
        return found


def _rotated(vectors: Mat, features: Mat, scores: Mat) -> Mat:
    """Return ``vectors`` (..., q c) times the Kronecker product of two matrices, (q, q) and (c, c)."""
    q, c = len(features), len(scores)
    if c == 1:
        return (vectors.reshape(-1, q) @ features).reshape(vectors.shape)
    return (features.T @ (vectors.reshape(-1, c) @ scores).reshape(-1, q, c)).reshape(vectors.shape)


class Prior(NamedTuple):
    """Priors N(mean, s^2 (f I + B' diag(v) B)) in the coordinates of a spectrum, for each f and each v."""

    mean: Vec
    """(d,)"""
    basis: Mat
    """B, (p, d)"""
    factors: Vec
    """f, (a,)"""
    variances: Mat
    """v, (a, g, p); one may be negative as long as the covariance is not"""


class Posterior(NamedTuple):
    """What a rank concludes from the common part and its own rows."""

    model: Vec
    """(d,)"""
    log_evidence: float
    noise: float
    """variance of its noise"""
    vote: Relation
    """with its own spread, level, directions and share"""


class _Fits(NamedTuple):
    """The posterior under each of some priors."""

    log_evidence: Mat
    """(a, g)"""
    noise: Mat
    """(a, g)"""
    coefficients: Mat
    """(a, g, p) of the prior's basis"""
    moves: Mat
    """(a, g, d) from the prior's mean to the posterior's"""


def _fits(spectrum: Spectrum, prior: Prior, task: Likelihood, typical: float) -> _Fits:
    """Return the posterior under each prior, by Woodbury's identity; ``typical`` is the variance of the noise."""
    values, basis, f = spectrum.values, prior.basis, prior.factors[:, None]
    away = prior.mean - spectrum.into(spectrum.at)
    shrink = 1 / (1 + f * values)
    pull = -(spectrum.slope + values * away) * shrink
    # Around the task's own model, where no large terms cancel.
    squares = 2 * spectrum.misfit + np.vecdot(
        (values * away + 2 * spectrum.slope) * away - f * spectrum.slope**2, shrink
    )
    bent = basis * (values * shrink)[:, None]
    along = (pull @ basis.T)[:, None]
    system = np.eye(len(basis)) + prior.variances[..., None] * (bent @ basis.T)[:, None]
    coefficients = np.linalg.solve(system, (prior.variances * along)[..., None])[..., 0]
    squares = squares[:, None] - (coefficients * along).sum(axis=2)
    volume = np.linalg.slogdet(system).logabsdet - np.log(shrink).sum(axis=1, keepdims=True)
    moves = (f * pull)[:, None] + (coefficients @ basis) * shrink[:, None]
    if not task.has_noise:
        return _Fits(-(volume + squares) / 2, np.ones_like(squares), coefficients, moves)
    rows = task.training_rows + NOISE_ROWS
    noise = (np.maximum(squares, 0) + NOISE_ROWS * typical) / rows + _TINY
    return _Fits(-(volume + rows * np.log(noise)) / 2, noise, coefficients, moves)


def cooperating(spectrum: Spectrum, common: Mat, relation: Relation, task: Likelihood, typical: float) -> Posterior:
    """Return the average by evidence over priors around the agreed one, with the ``common`` part (1 + r, d)."""
    slopes, unit, c = task.dim - task.intercepts, exp(relation.noise / 2), task.intercepts
    mean, direction = common[0].copy(), common[0] / unit
    mean[:slopes] *= relation.share
    direction[slopes:] = 0
    rows = spectrum.into(np.vstack((mean, _levels(spectrum, c), direction, common[1:] / unit)))
    factors = np.exp(_SPREADS)
    variances = np.empty((len(factors), len(_LEVELS), len(rows) - 1), like=rows)
    variances[..., :c] = (np.exp(_LEVELS) - factors[:, None])[..., None]
    variances[..., c] = SHARE
    variances[..., c + 1 :] = np.exp(relation.directions + _DIRECTIONS)[:, None]
    fits = _fits(spectrum, Prior(rows[0], rows[1:], factors, variances), task, typical)
    scores = fits.log_evidence + _LOG_WEIGHTS
    weights = np.exp(scores - scores.max())
    total = number(weights.sum())
    weights /= total
    vote = relation._replace(
        spread=relation.spread + number(weights.sum(axis=1) @ _SPREADS),
        level=relation.level + number(weights.sum(axis=0) @ _LEVELS),
        directions=relation.directions + number(weights.sum(axis=0) @ _DIRECTIONS),
        share=relation.share + number(np.vdot(weights, fits.coefficients[..., c])) / unit,
    )
    model = mean + spectrum.back(np.tensordot(weights, fits.moves, 2))
    return Posterior(model, number(scores.max()) + log(total), number(np.vdot(weights, fits.noise)), vote)


def log_evidence_alone(spectrum: Spectrum, alone: Vec, factor: float, task: Likelihood, typical: float) -> float:
    """Return that of weights around 0 with ``factor`` times the agreed variance, at the level of ``alone``."""
    mean, c = alone.copy(), task.intercepts
    mean[: task.dim - c] = 0
    rows = spectrum.into(np.vstack((mean, _levels(spectrum, c))))
    prior = Prior(rows[0], rows[1:], np.array([factor], like=rows), np.full((1, 1, c), exp(STEP) - factor, like=rows))
    return number(_fits(spectrum, prior, task, typical).log_evidence[0, 0])


def damped(spectrum: Spectrum, model: Vec, task: Likelihood) -> Vec:
    """Return the point on the way to ``model`` (d,) up to which the expansion holds, so that the posterior rises."""
    move = model - spectrum.at
    along = spectrum.into(move)
    promised = number(spectrum.slope @ along + 0.75 * spectrum.values @ along**2)
    for share in 0.5 ** np.arange(20):
        if task.misfit(found := spectrum.at + share * move) <= spectrum.misfit + share * promised:
            return np.asarray(found)
    return spectrum.at


def _levels(spectrum: Spectrum, intercepts: int) -> Mat:
    """Return a change of each intercept by its prior deviation, (intercepts, d)."""
    d = len(spectrum.scale)
    found: Mat = np.eye(intercepts, d, d - intercepts) * spectrum.scale
    return found
