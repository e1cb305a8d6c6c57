"""The robust fit of the population: its mean, the covariance between tasks, and the noise of each task.

Theory of operation
-------------------
The model of task k is mean + b_k, with b_k ~ N(0, D + U A U'). The first stage learns the diagonal D by restricted
maximum likelihood, and with it the weights of the screen. The second adds axes U: the principal directions of the
tasks' deviations, and the direction of the mean itself. A task is always judged by axes that were found without it, so
an axis that is mere noise gets no variance. Forged deviations can add an axis, but cannot take one away.

The mean has a prior too, whose variances are learnt in the same way. With many features that is a ridge.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed import screen
from dmtl._mixed.marginal import (
    Batch,
    Mean,
    Whitened,
    compute_hat_blocks,
    estimate_mean,
    list_batches,
    whiten_in_batches,
)
from dmtl._mixed.summary import Design, Tasks
from dmtl._mixed.variances import Variances
from dmtl.core.arrays import Block, Mask, Mat, Vec

__all__ = ["WIDTHS", "Estimate", "Scales", "estimate_population"]

WIDTHS = np.array([0.4, 1.0, 3.0, 10.0, 40.0, 200.0, 2000.0])
"""Factors of the covariance between tasks. A mixture of them gives the population heavy tails."""
MOST_ITERATIONS = 20
MANY_PARAMETERS = 100
FEW_ITERATIONS = 8
"""With many parameters an iteration is dear, and the later ones only refine variances that hardly matter."""
CONVERGED = 0.1
"""The largest change of a weight, or of a variance in its standard errors, with which the iteration ends."""
FOLDS = 20
"""Most groups of tasks that are each left out in turn when the axes are found."""
TAILS = (0.25, 0.3)
"""Of the prior of a variance; see ``Variances``. Both are small, so that a few tasks outweigh it."""
AXIS_TAILS = (0.1, 1.0)
"""The prior of an axis's variance lets it vanish, and asks for evidence before it grows."""
LEAST_AXIS = 0.3
"""The least variance between tasks, over that of a task's own estimate, with which axes are sought. With no more rows
than parameters the first stage can mistake all differences for noise, and axes of its scale would never grow. Classes
and counts have no noise to learn, so they need no such floor, and with it their axes would follow chance."""
MEAN_AXIS = 0.3
"""The scale of the axis along the mean: tasks differ in the strength of their common slopes by about this share."""
FREE_AXES = 4
"""Leading axes with a variance of their own; the others share one."""
MOST_NOISE_DOF = 200.0
"""Residual variances are never taken to be more alike than within a tenth."""
SLOPE_DEVIATION = 0.07
"""The share of the targets' variance that differences between slopes explain, before the data say otherwise."""
COUPLING_PRIOR = 2.0
"""The precision of the normal prior that keeps the coupling near 0."""
LEAST_SCALE = 0.1
"""The least that the screen takes the variance of a standardised influence to be."""
POOLED_DOF = 5.0
"""Further degrees of freedom of the typical noise in a task's own, so that quiet tasks do not decide the mean."""
FLAT = 1e3
"""Prior variance of an intercept of all tasks, in variances of the targets. It keeps a class without rows finite."""


class Scales(NamedTuple):
    """Rough sizes from which the iteration starts."""

    target_variance: float
    slope_variance: float
    """The variance of slopes with which the features would explain the targets."""
    varying: Mask
    """(d,) The parameters that may differ between tasks."""


class Estimate(NamedTuple):
    """The fitted population."""

    mean: Mean
    mean_variances: Vec
    """(d,) The prior of the mean."""
    rows: Whitened
    weights: Vec
    """(n,)"""
    diagonal: Vec
    """(d,) D."""
    axes: Block
    """(F + 1, d, m) U times the root of A, without each fold in turn, and last from all tasks."""
    noise: float
    noise_dof: float
    noises: Vec
    """(n,) Shrunk towards the typical one."""
    residual_dof: Vec
    """(n,) The degrees of freedom of each task's own residuals."""
    collusion: Vec
    """(n,) The part of the weights that is due to influence in a common direction."""
    coupling: float = 0.0
    """A task with r > 1 times the typical noise has r to this power times the covariance between tasks."""
    converged: bool = True
    """False if the optimiser of the classical model has stopped short of the maximum."""

    def covariance(self, task: int | None = None) -> Mat:
        """Return the covariance (d, d) between tasks, with axes that were found without ``task``."""
        axes = self.axes[-1 if task is None else task % self._folds]
        covariance: Mat = np.diag(self.diagonal) + axes @ axes.T
        return covariance

    def compute_loadings(self, batch: Batch) -> Block:
        """Return a batch's whitened rows times a root (d, d + m) of the covariance that was found without each task."""
        x = self.rows.x[batch]
        return np.concatenate((x * np.sqrt(self.diagonal), x @ self.get_axes(batch[0])), axis=2)

    def get_axes(self, tasks: slice) -> Block:
        """Return the axes (k, d, m) that were found without each of some ``tasks``."""
        axes: Block = self.axes[np.arange(*tasks.indices(len(self.weights))) % self._folds]
        return axes

    @property
    def _folds(self) -> int:
        return max(len(self.axes) - 1, 1)


class _Moments(NamedTuple):
    """What an iteration needs of each task's whitened rows and of its block H of the mean's hat matrix.

    The columns z are those of the d parameters, followed by those of the m axes; w is the task's weight.
    """

    deviations: Mat
    """(n, d + m) The task's deviation along each column, in prior standard deviations."""
    dof: Mat
    """(n, d + m) The expectation of its square."""
    leverages: Vec
    """(n,) tr(H)"""
    squares: Mat
    """(n, d + m) z'z"""
    score_variances: Mat
    """(n, d + m) z'(I - wH)z"""
    influence_means: Vec = np.zeros(0)
    """(n,) tr(A), for A = (I - wH)H."""
    influence_squares: Vec = np.zeros(0)
    """(n,) tr(A^2)"""


def estimate_population(tasks: Tasks, design: Design, scales: Scales) -> tuple[Estimate, Estimate]:
    """Return the estimates of both stages: without axes, and with them."""
    fit = _Fit(tasks, design, scales)
    independent = fit.iterate(screening=design.robust and len(tasks.x) >= screen.FEWEST_TASKS)
    if len(tasks.x) < screen.FEWEST_TASKS or scales.varying.sum() < 2:
        return independent, independent
    fit.add_axes(independent)
    return independent, fit.iterate(screening=False)


class _Fit:
    """The state of the iteration."""

    def __init__(self, tasks: Tasks, design: Design, scales: Scales) -> None:
        self.tasks = tasks
        self.design = design
        self.scales = scales
        self.weights: Vec = np.ones(len(tasks.x))
        self.collusion: Vec = np.ones(len(tasks.x))
        self.tolerances = screen.find_tolerances(tasks, design)
        terms, kinds = _assign_terms(design)
        kind_scales = np.full(kinds.max() + 1, scales.slope_variance)
        kind_scales[-1] = scales.target_variance if design.has_intercept else scales.slope_variance
        deviation_scales = SLOPE_DEVIATION * kind_scales
        deviation_scales[-1] = kind_scales[-1] if design.has_intercept else deviation_scales[-1]
        self.deviations = Variances(terms, kinds, deviation_scales, TAILS)
        self.means = Variances(terms, kinds, kind_scales, TAILS)
        self.noise = scales.target_variance / 2 if design.has_noise else 1.0
        self.noises = np.full(len(tasks.x), self.noise)
        self.noise_dof = MOST_NOISE_DOF
        self.coupling = 0.0
        self.residual_dof = tasks.rows
        self.directions = np.zeros((1, design.parameters, 0))
        self.row_directions = np.zeros((*tasks.y.shape, 0))
        self.axis_variances: Variances | None = None

    def iterate(self, screening: bool) -> Estimate:
        """Update all variances, and with ``screening`` the weights, until they have converged."""
        batches = list_batches(self.tasks.ranks, self.tasks.x.shape[1])
        for _ in range(MOST_ITERATIONS if self.design.parameters <= MANY_PARAMETERS else FEW_ITERATIONS):
            estimate = self._estimate()
            log_excess = self._log_noise_excess
            hat_blocks = compute_hat_blocks(estimate.rows.x, estimate.mean.covariance, batches)
            of_batches = [
                self._measure_moments(estimate, batch, blocks, log_excess, screening)
                for batch, blocks in zip(batches, hat_blocks, strict=True)
            ]
            moments = _Moments(*map(np.concatenate, zip(*of_batches, strict=True)))
            change = self._update_variances(estimate, moments)
            if screening:
                change = max(change, self._update_weights(estimate, moments))
            if change < CONVERGED:
                break
        return self._estimate()

    def add_axes(self, estimate: Estimate) -> None:
        """Find the principal directions of the deviations, without each fold of tasks in turn."""
        count = len(self.tasks.x)
        folds = min(count, FOLDS)
        kept = np.arange(count) % folds != np.arange(folds + 1)[:, None]
        variances = estimate.diagonal
        if self.design.has_noise:
            information = np.median(np.einsum("nrd,nrd->nd", estimate.rows.x, estimate.rows.x), axis=0)
            least = np.minimum(LEAST_AXIS / (information + screen.TINY), self.scales.slope_variance)
            variances = np.maximum(variances, least * self.scales.varying)
        roots = np.sqrt(variances)
        deviations = estimate.mean.scores * roots
        shares = np.ones(count)
        if self.design.robust:
            lengths = np.linalg.norm(deviations, axis=1)
            longest = float(screen.upper_quartile(lengths)) + screen.TINY
            shares = longest / np.maximum(lengths, longest) * np.sqrt(self.weights / self.collusion)
        # Deviations add up to zero, so those of the others would give a task's own away unless they are centred anew.
        centres = (kept * self.weights) @ deviations / (kept @ self.weights)[:, None]
        deviations = (deviations - centres[:, None, :]) * (kept * shares)[:, :, None]
        axis_count = min(FOLDS - 1, int(self.scales.varying.sum()), int(kept.sum(axis=1).min()) - 1)
        principal = _find_principal_axes(deviations, axis_count) * roots[:, None] / np.sqrt(count)
        means = estimate.mean.value - (~kept * self.weights) @ estimate.mean.scores @ estimate.mean.covariance
        slopes = MEAN_AXIS * means * self.scales.varying * self.design.is_slope
        self.directions = np.concatenate((slopes[:, :, None], principal), axis=2)
        self.row_directions = self.tasks.x @ self.directions[np.arange(count) % folds]
        kinds = np.minimum(np.arange(1 + axis_count), 1 + FREE_AXES)
        self.axis_variances = Variances(kinds, np.arange(kinds[-1] + 1), np.ones(kinds[-1] + 1), AXIS_TAILS)

    @property
    def _log_noise_excess(self) -> Vec:
        excess: Vec = np.log(np.maximum(self.noises / self.noise, 1.0))
        return excess

    def _estimate(self) -> Estimate:
        diagonal = self.deviations.values * self.scales.varying
        axis_roots = np.sqrt(self.axis_variances.values) if self.axis_variances else np.zeros(0)
        roots = np.sqrt(diagonal)
        log_excess = self._log_noise_excess

        def compute_covariances(batch: Batch) -> Block:
            loadings = np.concatenate((self.tasks.x[batch] * roots, self.row_directions[batch] * axis_roots), axis=2)
            if self.coupling:
                loadings *= np.exp(self.coupling * log_excess[batch[0]] / 2)[:, None, None]
            return loadings @ loadings.mT

        rows = whiten_in_batches(self.tasks, self.noises, compute_covariances)
        mean_variances = np.where(self.design.is_slope, self.means.values, FLAT * self.scales.target_variance)
        return Estimate(
            mean=estimate_mean(rows, self.weights, mean_variances, self.tasks.ranks),
            mean_variances=mean_variances,
            rows=rows,
            weights=self.weights,
            diagonal=diagonal,
            axes=self.directions * axis_roots,
            noise=self.noise,
            noise_dof=self.noise_dof,
            noises=self.noises,
            residual_dof=self.residual_dof,
            collusion=self.collusion,
            coupling=self.coupling,
        )

    def _measure_moments(
        self, estimate: Estimate, batch: Batch, hat_blocks: Block, log_excess: Vec, screening: bool
    ) -> _Moments:
        """Return the moments of a batch; without ``screening``, those that only the screen needs are empty."""
        x = estimate.rows.x[batch]
        weights = self.weights[batch[0], None, None]
        leverages = np.trace(hat_blocks, axis1=1, axis2=2)
        axes = estimate.get_axes(batch[0])
        columns = np.concatenate((x, x @ axes), axis=2) if axes.size else x
        squares = np.einsum("nrd,nrd->nd", columns, columns)
        score_variances = squares - weights[:, 0] * np.einsum("nrd,nrd->nd", columns, hat_blocks @ columns)
        variances = np.append(estimate.diagonal, np.ones(axes.shape[2]))
        variances = variances * np.exp(self.coupling * log_excess[batch[0], None])
        deviations = (estimate.mean.residuals[batch][:, None, :] @ columns)[:, 0] * np.sqrt(variances)
        moments = _Moments(deviations, score_variances * variances, leverages, squares, score_variances)
        if not screening:
            return moments
        spreads = hat_blocks - weights * (hat_blocks @ hat_blocks.mT)
        return moments._replace(
            influence_means=np.trace(spreads, axis1=1, axis2=2),
            influence_squares=np.einsum("nrs,nrs->n", spreads, spreads),
        )

    def _update_variances(self, estimate: Estimate, moments: _Moments) -> float:
        """Take a step on all variances.

        With the whitened residuals e_k and a column z of the loadings, the deviation of task k along z is z'e_k, and
        its square has the expectation z'(I - w_k H_k) z. A variance is multiplied by the ratio of their weighted sums.
        """
        mean = estimate.mean
        weights = self.weights
        deviations = moments.deviations
        dof = moments.dof
        observed = weights @ deviations**2
        expected = weights @ dof
        parameters = self.design.parameters
        information = weights @ dof[:, :parameters] ** 2 if self.design.robust else None
        change = self.deviations.update(observed[:parameters], expected[:parameters], information)
        if self.axis_variances:
            change = max(change, self.axis_variances.update(observed[parameters:], expected[parameters:]))
        else:  # the axes would explain the mean away
            # A slope m with the prior variance v has E[m^2 / v] = 1 - Var(m | data) / v.
            determined = self.design.is_slope * (1 - np.diagonal(mean.covariance) / estimate.mean_variances)
            sizes = self.design.is_slope * mean.value**2 / estimate.mean_variances
            change = max(change, self.means.update(sizes, determined))
        if not self.design.has_noise:
            return change
        squared_deviations = np.vecdot(deviations, deviations)
        self._update_coupling(squared_deviations, dof.sum(axis=1))
        # What the whitened residuals have beyond the deviations is noise.
        unexplained = np.maximum(np.vecdot(mean.residuals, mean.residuals) - squared_deviations, 0.0)
        squares = self.noises * unexplained + self.tasks.residuals
        fitted_dof = dof.sum(axis=1) + weights * moments.leverages
        return max(change, self._update_noises(squares, self.tasks.rows - fitted_dof))

    def _update_coupling(self, observed: Vec, expected: Vec) -> None:
        """Take a step on the power c with which noisy tasks also deviate more, as they do with skewed targets.

        The ``observed`` squared deviations are regressed on the logarithm x_k of the excess noise, by half a step of
        Newton's method: c += (sum w_k x_k (observed_k - expected_k) - p c) / (2 (sum w_k x_k^2 expected_k + p)).
        """
        excess = self._log_noise_excess
        slope = (self.weights * excess) @ (observed - expected) - COUPLING_PRIOR * self.coupling
        curvature = (self.weights * excess**2) @ expected + COUPLING_PRIOR
        self.coupling = float(np.clip(self.coupling + 0.5 * slope / curvature, 0.0, 1.0))

    def _update_noises(self, squares: Vec, dof: Vec) -> float:
        """Shrink each task's residual variance towards the typical one, as far as they differ by chance alone.

        The typical variance s^2 is a weighted mean of squares_k / dof_k. The variances scatter around it as a scaled
        inverse chi-squared law with v degrees of freedom, and task k gets (v s^2 + squares_k) / (v + dof_k).
        """
        dof = np.maximum(dof, 1e-3)
        floor = 1e-12 * self.scales.target_variance
        own_noises = np.maximum(squares / dof, floor)
        # The precision of a task's own variance as an estimate of s^2. No task counts more than the upper quartile.
        counts = self.weights * dof / (1 + dof / self.noise_dof)
        counts = np.minimum(counts, screen.upper_quartile(counts) + screen.TINY)
        ratios = own_noises / self.noise
        if self.design.robust:
            chance = screen.chi_squared_quantile(1 / (1 / np.maximum(dof, 1.0) + 1 / self.noise_dof), screen.NO_TRUST)
            ratios = np.minimum(ratios, chance * max(float(np.median(ratios)), 1.0))
        ratio = float(counts @ ratios / counts.sum())
        self.noise = max(self.noise * ratio, floor)
        # Cube roots of variances are nearly normal, with a variance of 2 / (9 dof) by chance, and 2 / (9 v) beyond it.
        roots = np.cbrt(ratios / ratio)
        centred = roots - counts @ roots / counts.sum()
        excesses = 9 / 2 * centred**2 - 1 / np.maximum(dof, 1.0)
        excess = float(counts**2 @ excesses / (counts @ counts))
        self.noise_dof = 1 / min(max(excess, 1 / MOST_NOISE_DOF), 1.0)
        prior_dof = POOLED_DOF + self.noise_dof
        self.noises = (prior_dof * self.noise + squares) / (prior_dof + dof)
        self.residual_dof = dof
        return float(abs(np.log(ratio)) * np.sqrt(counts.sum()))

    def _update_weights(self, estimate: Estimate, moments: _Moments) -> float:
        """Set each weight to the product of the screens of leverage, distance and collusion; return the largest change.

        The influence of task k is C^(1/2) s_k, its score s_k in units of the mean's covariance C. Its squared length
        has the expectation tr(A_k) and tr(A_k)^2 / tr(A_k^2) degrees of freedom, with A_k = (I - w_k H_k) H_k: the
        influence of a task that counts is shortened by its own share of the mean.
        """
        mean = estimate.mean
        expected = np.maximum(moments.influence_means, 1e-12)
        dof = np.maximum(expected**2 / np.maximum(moments.influence_squares, 1e-24), 1.0)
        values, vectors = np.linalg.eigh(mean.covariance)
        influence = mean.scores @ (vectors * np.sqrt(np.maximum(values, 0.0)))
        score_variances = moments.score_variances
        z_scores = mean.scores / np.sqrt(np.maximum(score_variances, 1e-9 * score_variances.max() + screen.TINY))
        z_scores /= np.sqrt(self.tolerances)
        expected *= self.tolerances.mean(axis=1)
        self.collusion = screen.weigh_collusion(influence, float(np.median(dof)))
        # Outliers inflate the variance between tasks and hide in it, so tasks are compared with each other. But the
        # part of an influence that is due to the noise of rows is real, even if most tasks happen to be equal.
        between_shares = estimate.diagonal * moments.squares
        noise_shares = np.clip(1 - np.median(between_shares, axis=0), LEAST_SCALE, 1.0)
        distance = np.minimum(
            screen.weigh_influence(np.vecdot(influence, influence) / expected, dof, float(noise_shares.mean())),
            screen.weigh_coordinates(z_scores, noise_shares),
        )
        weights = screen.weigh_leverage(moments.leverages) * distance * self.collusion
        change = float(np.abs(weights - self.weights).max())
        # A weight falls at once and rises by half the way, which keeps the iteration from swinging.
        self.weights = np.maximum(np.minimum(weights, (weights + self.weights) / 2), 1e-12)
        return change


def _assign_terms(design: Design) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Return the term of each parameter and the kind of each term. The intercepts are the last of both."""
    slopes = design.features - design.has_intercept
    groups = list(design.groups or [(0, feature) for feature in range(slopes)])
    if design.has_intercept:
        groups.append((max((kind for kind, _ in groups), default=-1) + 1, 0))
    distinct, terms = np.unique(np.array(groups), axis=0, return_inverse=True)
    return np.repeat(terms.ravel(), design.scores), distinct[:, 0]


def _find_principal_axes(deviations: Block, count: int) -> Block:
    """Return the leading right singular vectors (F, d, count) of each matrix (F, n, d), times their values."""
    if deviations.shape[1] <= deviations.shape[2]:
        _, vectors = np.linalg.eigh(deviations @ deviations.mT)
        axes: Block = deviations.mT @ vectors
    else:
        values, vectors = np.linalg.eigh(deviations.mT @ deviations)
        axes = vectors * np.sqrt(np.maximum(values, 0.0))[:, None, :]
    return axes[:, :, ::-1][:, :, :count]
