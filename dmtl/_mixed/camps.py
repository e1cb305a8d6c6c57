"""Camps: groups of tasks that resemble each other more than the population says, however few or many they are.

Theory of operation
-------------------
The screen believes the majority. If that is false, or in other units, the other tasks still have common slopes. A camp
is such a group: it has a mean of its own, and the population's variances times a factor. Its members are the tasks that
the other members predict better than the population does. Classification EM finds it, from a few starts that the fit of
the population suggests. It counts only if the mixture of camp and population, or of two camps, predicts all tasks
clearly better than the population alone, each task without its own summary.

Levels and the size of the noise have no say, since honest tasks differ in both. Camps are only proposals: every rank
weighs all of them on its own rows; see ``evidence``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl._mixed import screen
from dmtl._mixed.evidence import normalise
from dmtl._mixed.marginal import Batch, compute_hat_blocks, list_batches
from dmtl._mixed.population import WIDTHS
from dmtl._mixed.summary import Design, Tasks, remove_levels
from dmtl._mixed.units import LEAST_PRESENT
from dmtl.core.arrays import Block, Mask, Mat, Vec

__all__ = ["SMALLEST_CAMP", "Fitted", "differ_in_degree", "find_camp"]

SMALLEST_CAMP = 3
SEARCHED_TASKS = 96
"""Most tasks among which a camp is sought. The others are only asked whether they belong to it."""
CAMP_WIDTHS = 4.0 ** np.arange(-4, 5)
"""Factors of the population's variances that a camp may have."""
SURVIVING_STARTS = (3, 2, 1, 1, 1)
"""How many starts go on after each step."""
UNITS_GAP = 8.0
"""The factor between the deviations of a column at two groups of tasks from which on these have other units."""
UNEXPLAINED = 0.2
"""The share of a model's scores that another may leave unexplained, if the two differ only in strength."""
SIZE_GAP = 4.0
"""The factor between the deviations of the targets at two tasks, with none between them, that ends a continuum."""
CLEAR_GAIN = 4.0
"""Of the log evidence of all tasks. A tenth is added for each task, so that a gain must also matter."""


class Fitted(NamedTuple):
    """n tasks and their population."""

    tasks: Tasks
    column_variances: Mat
    """(n, p) Within each task, in any units."""
    design: Design
    noises: Vec
    """(n,) 0 for a task that has not entered the fit."""
    diagonal: Vec
    """(d,) The variances of single parameters between tasks."""
    width_shares: Vec
    leave_out: Callable[[int], tuple[Vec, Mat, Mat]]
    """From a task to the mean of the others, the covariance between them and that of their mean."""


class _Rows(NamedTuple):
    """Pseudo-rows without their levels, in units of each task's noise."""

    x: Block
    """(n, r, d) Rotated so that the population's variances of single slopes give them independent deviations."""
    y: Mat
    """(n, r)"""
    spectra: Mat
    """(n, r) The variances of these deviations."""
    residuals: Vec
    dof: Vec
    """(n,) The rows that remain for the noise; 0 where it is known."""
    squares: Mat
    """(n, d) The sum of squares of each column."""
    batches: list[Batch]

    def score(self, squares: Mat, log_determinants: Mat) -> Mat:
        """Return the log evidence (..., n) from the squared whitened residuals; an unknown noise is integrated out."""
        misfits = self.dof * np.log(squares + self.residuals + screen.TINY) if self.dof.any() else squares
        log_evidence: Mat = -(log_determinants + misfits) / 2
        return log_evidence


class _Step(NamedTuple):
    """The state of s starts."""

    members: Mask
    """(s, n)"""
    widths: Vec
    """(s,)"""
    gains: Vec
    """(s,) Of the log evidence over the population's."""
    log_joint: Mat = np.zeros((0, 0))
    """(s, n) The log evidence of each task under the camp over that under the population, times the camp's share."""

    def has_camps_of(self, other: _Step, starts: NDArray[np.intp] | slice = slice(None)) -> bool:
        """Return whether some ``starts`` have the members and widths of another step, and so the same successor."""
        has_members = np.array_equal(self.members[starts], other.members[starts])
        return has_members and np.array_equal(self.widths[starts], other.widths[starts])


def find_camp(fit: Fitted) -> Mask | None:
    """Return the members (n,) of the clearest camp among the tasks of a fit, or None."""
    count = len(fit.noises)
    if count <= SMALLEST_CAMP or not fit.design.is_slope.any():
        return None
    # A basis function of mapped features may be next to zero at some tasks.
    if not fit.design.groups and (camp := _divide_by_units(fit)) is not None:
        return camp
    is_searched = np.zeros(count, np.bool_)
    is_searched[np.random.default_rng(0).permutation(count)[:SEARCHED_TASKS]] = True
    rows, background, scores = _compare_with_population(fit, is_searched)
    members = _list_starts(rows, scores, background)
    step = _Step(members, np.full(len(members), 0.25), np.zeros(len(members)))
    for survivors in SURVIVING_STARTS:
        improved = _improve(rows, background, step)
        best = np.argsort(-improved.gains, kind="stable")[:survivors]
        has_settled = improved.has_camps_of(step, best[:1])
        step = _Step(improved.members[best], improved.widths[best], improved.gains[best])
        if has_settled and survivors == 1:
            break
    step = max(step, _fit_pair(rows, background, step), key=lambda one: one.gains[0])
    if not step.gains[0] > CLEAR_GAIN + len(background) / 10:
        return None
    if not is_searched.all():
        members = np.zeros((1, count), np.bool_)
        members[:, is_searched] = step.members
        rows, background, _ = _compare_with_population(fit, np.ones(count, np.bool_))
        step = _improve(rows, background, step._replace(members=members), float(step.members.mean()))
    camp = step.members[0]
    return camp if SMALLEST_CAMP <= camp.sum() < count else None


def _fit_pair(rows: _Rows, background: Vec, step: _Step) -> _Step:
    """Return the larger camp if the tasks outside one are a second. Two camps widen the population and hide in it."""
    pair = _Step(np.concatenate((step.members, ~step.members)), step.widths.repeat(2), np.zeros(2))
    for _ in range(3):
        before = pair
        pair = _improve(rows, background, before)
        pair = pair._replace(members=pair.log_joint > pair.log_joint[::-1])
        if pair.members.sum(axis=1).min() < 2:
            return step
        if pair.has_camps_of(before):
            break
    larger = [pair.members.sum(axis=1).argmax()]
    return _Step(pair.members[larger], pair.widths[larger], np.logaddexp(*pair.log_joint).sum(keepdims=True))


def differ_in_degree(tasks: Tasks, design: Design, models: Mat, noises: Vec, with_rejected: Tasks) -> bool:
    """Return whether two groups of ``tasks``, with these ``models`` (2, d) and ``noises`` (2,), are of one kind.

    They are if one is a smaller copy of the other, in its noise and its slopes, and the sizes of the tasks form a
    continuum. Small and large shops contradict nobody, however far apart the ends are. Other units leave a gap.
    """
    small, large = models[np.argsort(noises)] @ remove_levels(tasks, design)[0].reshape(-1, design.parameters).T
    unexplained = small - large * max(small @ large / (large @ large + screen.TINY), 0.0)
    # Slopes that are slight beside the noise have no direction to compare.
    is_copy = unexplained @ unexplained < UNEXPLAINED * (small @ small + noises.min() * tasks.rows.sum() / 4)
    targets = remove_levels(with_rejected, design)[1]
    variances = (np.vecdot(targets, targets) + with_rejected.residuals) / with_rejected.rows
    inner = np.sort(np.maximum(variances, noises.min()))[1:-1]
    return bool(is_copy and noises.max() > 2 * noises.min() and (inner[1:] < SIZE_GAP**2 * inner[:-1]).all())


def _divide_by_units(fit: Fitted) -> Mask | None:
    """Return the tasks above the widest gap in the deviations of a column, if that is too wide for the same units."""
    variances = fit.column_variances
    sizes = np.log(np.where((variances > 0) & (fit.tasks.rows > SMALLEST_CAMP)[:, None], variances, np.nan)) / 2
    ascending = np.sort(sizes, axis=0)
    gaps = np.nan_to_num(np.diff(ascending, axis=0))
    below = np.arange(1, len(sizes))[:, None]
    gaps *= (below >= SMALLEST_CAMP) & (np.isfinite(sizes).sum(axis=0) - below >= SMALLEST_CAMP)
    # The tasks at which a column does not vary would belong to neither side.
    gaps *= np.isfinite(sizes).sum(axis=0) >= LEAST_PRESENT * len(sizes)
    if gaps.max(initial=0.0) < np.log(UNITS_GAP):
        return None
    place, column = np.unravel_index(gaps.argmax(), gaps.shape)
    is_above: Mask = variances[:, column] > np.exp(ascending[place, column] + ascending[place + 1, column])
    return is_above


def _compare_with_population(fit: Fitted, chosen: Mask) -> tuple[_Rows, Vec, Mat]:
    """Return the rows of the ``chosen`` tasks, their log evidence (n,) under the population, and their pull (n, d)."""
    design = fit.design
    tasks = fit.tasks.select(chosen)
    x, y = remove_levels(tasks, design)
    x = x * (np.square(x).sum(axis=1) > 1e-20 * np.square(tasks.x).sum(axis=1))[:, None, :]
    noises: Vec = np.ones(len(x))
    if design.has_noise:
        own_variances = (np.vecdot(y, y) + tasks.residuals) / tasks.rows
        noises = np.where(fit.noises[chosen] > 0, fit.noises[chosen], own_variances + 1e-12 * fit.noises.max())
    x = x / np.sqrt(noises)[:, None, None]
    y = y / np.sqrt(noises)[:, None]
    batches = list_batches(tasks.ranks, x.shape[1])
    indices = np.flatnonzero(chosen)
    spectra = np.zeros_like(y)
    residuals = np.zeros_like(y)
    rotated_residuals = np.zeros_like(y)
    values = np.zeros_like(y)
    for batch in batches:
        spectra[batch], vectors = np.linalg.eigh((x[batch] * fit.diagonal) @ x[batch].mT)
        x[batch] = vectors.mT @ x[batch]
        y[batch] = np.vecdot(vectors.mT, y[batch][:, None, :])
        covariances = np.empty_like(vectors)
        for index, (task, task_x, task_y) in enumerate(zip(indices[batch[0]], x[batch], y[batch], strict=True)):
            mean, between, uncertainty = fit.leave_out(int(task))
            covariances[index] = task_x @ (between + uncertainty) @ task_x.T
            residuals[batch][index] = task_y - task_x @ mean
        values[batch], vectors = np.linalg.eigh(covariances)
        rotated_residuals[batch] = np.vecdot(vectors.mT, residuals[batch][:, None, :])
    dof = (tasks.rows - design.has_intercept) * design.has_noise
    column_squares = np.einsum("nrd,nrd->nd", x, x)
    rows = _Rows(x, y, np.maximum(spectra, 0.0), tasks.residuals / noises, dof, column_squares, batches)
    variances = 1 + WIDTHS[:, None, None] * np.maximum(values, 0.0)
    squares = (rotated_residuals**2 / variances).sum(axis=2)
    log_evidence = rows.score(squares, np.log(variances).sum(axis=2)).T + np.log(fit.width_shares)
    return rows, normalise(log_evidence)[1], np.vecdot(x.mT, (residuals / (1 + rows.spectra))[:, None, :])


def _list_starts(rows: _Rows, scores: Mat, background: Vec) -> Mask:
    """Return groups (s, n) of the tasks that lie at either end of some measure: pull, misfit or size of the columns."""
    sizes = rows.squares + screen.TINY
    pulls = scores / np.sqrt(sizes)
    pulls /= np.linalg.norm(pulls, axis=1, keepdims=True) + screen.TINY
    log_sizes = np.log(np.maximum(sizes, 1e-30 * sizes.max(axis=1, keepdims=True))) * (sizes > screen.TINY)
    log_sizes -= log_sizes.mean(axis=1, keepdims=True)
    without_slopes = rows.score(np.vecdot(rows.y, rows.y), np.zeros(len(scores)))
    measures = [background - without_slopes]
    for vectors in (pulls, log_sizes):
        centred = vectors - vectors.mean(axis=0)
        measures.append(np.linalg.svd(centred, full_matrices=False)[0][:, 0])
    places = np.argsort(np.argsort(np.array(measures), axis=1, kind="stable"), axis=1)
    size = max(len(scores) // 4, SMALLEST_CAMP)
    return np.concatenate((places < size, places >= len(scores) - size))


def _improve(rows: _Rows, background: Vec, step: _Step, share: float | None = None) -> _Step:
    """Fit the mean of each camp, predict each task from the other members, and choose width and members anew.

    With the hat block H of a task, its whitened residual e has the covariance I + H if it is no member. For a member,
    (I - H)^-1 is the covariance of its residual from the others' mean, and that matrix times e is this residual.
    """
    count = len(rows.x)
    variances = 1 + step.widths[:, None, None] * rows.spectra
    means, covariances = _fit_means(rows, step.members, variances)
    signs = np.where(step.members, -1.0, 1.0)
    roots = np.sqrt(variances)
    residuals = (rows.y - (rows.x @ means[..., 0].T).transpose(2, 0, 1)) / roots
    solved = np.zeros_like(variances)
    spreads = np.ones_like(variances)
    log_determinants = np.log(variances).sum(axis=2)
    for start, covariance in enumerate(covariances):
        hat_blocks = compute_hat_blocks(rows.x, covariance, rows.batches)
        for (tasks, kept_rows), blocks in zip(rows.batches, hat_blocks, strict=True):
            index = (start, tasks, kept_rows)
            blocks *= (signs[start, tasks, None] / roots[index])[:, :, None]
            blocks *= 1 / roots[index][:, None, :]
            diagonal = np.arange(blocks.shape[1])
            blocks[:, diagonal, diagonal] += 1 + 1e-9
            solved[index], spreads[index], volumes = _solve_blocks(blocks, residuals[index], step.members[start, tasks])
            log_determinants[start, tasks] += signs[start, tasks] * volumes
    log_ratios = rows.score(np.abs(np.vecdot(residuals, solved)), log_determinants) - background
    shares = np.clip(step.members.mean(axis=1, keepdims=True) if share is None else share, 1 / count, 1 - 1 / count)
    log_odds = log_ratios + np.log(shares / (1 - shares))
    gains = (np.logaddexp(0.0, log_odds) + np.log1p(-shares)).sum(axis=1)
    members = log_odds > 0

    held_out = np.where(step.members[..., None], solved, residuals) ** 2 * variances
    spreads *= variances
    tried = np.maximum(spreads + (CAMP_WIDTHS[:, None] - step.widths)[..., None, None] * rows.spectra, 1.0)
    log_evidence = rows.score((held_out / tried).sum(axis=3), np.log(tried).sum(axis=3))
    widths = CAMP_WIDTHS[(log_evidence * members).sum(axis=2).argmax(axis=0)]
    is_large = members.sum(axis=1) >= SMALLEST_CAMP
    return _Step(members, widths, np.where(is_large & np.isfinite(gains), gains, -np.inf), log_ratios + np.log(shares))


def _fit_means(rows: _Rows, members: Mask, variances: Block) -> tuple[Block, Block]:
    """Return the mean (s, d, 1) of each camp and its covariance (s, d, d), for rows with ``variances`` (s, n, r)."""
    parameters = rows.x.shape[2]
    precisions = np.zeros((len(members), parameters, parameters))
    linear = np.zeros((len(members), 1, parameters))
    for tasks, kept_rows in rows.batches:
        starts = np.flatnonzero(members[:, tasks].any(axis=1))
        if not len(starts):
            continue
        factors = members[starts, tasks, None] / np.sqrt(variances[starts, tasks, kept_rows])
        x = (rows.x[tasks, kept_rows] * factors[..., None]).reshape(len(starts), -1, parameters)
        precisions[starts] += x.mT @ x
        linear[starts] += (rows.y[tasks, kept_rows] * factors).reshape(len(starts), 1, -1) @ x
    # Under the prior of the mean, its slopes explain the members' targets, each column an equal part.
    sizes = members @ rows.squares
    signal = members @ np.vecdot(rows.y, rows.y) + screen.TINY
    ridges = np.where(sizes > 0, sizes * np.count_nonzero(sizes, axis=1)[:, None] / signal[:, None], 1.0)
    covariances = np.linalg.inv(precisions + ridges[:, None, :] * np.eye(parameters))
    return covariances @ linear.mT, covariances


def _solve_blocks(blocks: Block, residuals: Mat, is_member: Mask) -> tuple[Mat, Mat, Vec]:
    """Return the solutions for ``residuals`` (k, r), a diagonal, and the log determinants of ``blocks`` (k, r, r).

    The diagonal is that of the inverse for a member, and otherwise that of the block itself.
    """
    diagonals = np.diagonal(blocks, axis1=1, axis2=2).copy()
    if len(blocks) == 1:
        from scipy.linalg.lapack import dpotrf, dpotrs, dtrtri

        factor, failure = dpotrf(blocks[0].T, lower=True)
        if not failure:  # Rounding can make the block of a member indefinite.
            if is_member[0]:
                inverse_factor = dtrtri(factor, lower=True)[0]
                diagonals[0] = np.einsum("rs,rs->s", inverse_factor, inverse_factor)
            log_determinants = 2 * np.log(np.diagonal(factor)).sum(keepdims=True)
            return dpotrs(factor, residuals.T, lower=True)[0].T, diagonals, log_determinants
    inverses = np.linalg.inv(blocks)
    diagonals[is_member] = np.diagonal(inverses, axis1=1, axis2=2)[is_member]
    return np.vecdot(inverses, residuals[:, None, :]), diagonals, np.linalg.slogdet(blocks).logabsdet
