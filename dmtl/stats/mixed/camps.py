"""The search for camps: clusters of tasks, of any size, that resemble each other more than the population implies.

Each task is given by its pseudo-rows, a few artificial rows with the same quadratic loss as its real ones. A start is
one initial guess of a camp's members, and a width is a factor of the population's variances.

Theory of operation
-------------------
The screen trusts the majority. If the majority is Byzantine, or uses other units, the remaining tasks still have common
slopes. A camp is such a group: it has a mean of its own, and the population's variances times a factor. Its members are
the tasks that the other members predict better than the population does. Classification EM finds it, from a few starts
that the fit of the population suggests. It counts only if the mixture of camp and population, or of two camps, predicts
all tasks clearly better than the population alone, each task without its own summary.

Intercepts and the size of the noise are ignored, since honest tasks differ in both. Camps are only proposals: every
rank weighs all of them on its own rows; see ``evidence``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.linear.numerics import normalise_log_weights
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.marginal import MANY_PARAMETERS, Batch, compute_hat_blocks, invert_in_row_space, list_batches
from dmtl.stats.mixed.population import WIDTHS
from dmtl.stats.mixed.summary import Design, Tasks, remove_intercepts
from dmtl.stats.mixed.units import MIN_VARYING_SHARE

MIN_CAMP_SIZE = 3
MAX_SEARCHED_TASKS = 96
"""The largest number of tasks among which a camp is sought. The remaining tasks are only tested for membership."""
CAMP_WIDTHS = 4.0 ** np.arange(-4, 5)
"""Factors of the population's variances that a camp may have."""
SURVIVING_STARTS = (3, 2, 1, 1, 1)
"""The number of starts that are kept after each step of the search."""
UNITS_GAP = 8.0
"""Two groups of tasks have different units if the standard deviations of a column differ by at least this factor."""
MAX_UNEXPLAINED_SHARE = 0.2
"""The share of a model's squared predictions that a multiple of another may leave unexplained, to count as a copy."""
SIZE_GAP = 4.0
"""Tasks form no continuum if the sorted standard deviations of their targets jump by this factor."""
MIN_EVIDENCE_GAIN = 4.0
"""The least gain in the log evidence of all tasks that makes a camp. A tenth per task is added, to ignore tiny gains.
"""


class Fitted(NamedTuple):
    """The input of the search for a camp: n tasks and their fitted population."""

    tasks: Tasks
    column_variances: Mat
    """(n, p) The variance of each feature within each task, in any units."""
    design: Design
    noises: Vec
    """(n,) The noise variance of each task, or 0 for a task that has not entered the fit."""
    diagonal: Vec
    """(d,) The variances of single parameters between tasks."""
    width_shares: Vec
    """The probability of each of ``WIDTHS``."""
    leave_out: Callable[[int], tuple[Vec, Mat, Mat]]
    """Maps a task's index to the mean of the other tasks, the covariance between them, and the covariance of that mean.
    """


class _Rows(NamedTuple):
    """The pseudo-rows of n tasks with their intercepts projected out, in units of each task's noise."""

    x: Block
    """(n, r, d) The rows, rotated so that their random deviations are independent under the population's variances."""
    y: Mat
    """(n, r)"""
    spectra: Mat
    """(n, r) The variances of these deviations."""
    residuals: Vec
    dof: Vec
    """(n,) The degrees of freedom that remain for the noise variance, or 0 where that variance is known."""
    squares: Mat
    """(n, d) The sum of squares of each column."""
    batches: list[Batch]

    def score(self, squares: Mat, log_determinants: Mat) -> Mat:
        """Return the log evidence (..., n) from the squared whitened residuals; an unknown noise is integrated out."""
        misfits = self.dof * np.log(squares + self.residuals + screen.TINY) if self.dof.any() else squares
        log_evidence: Mat = -(log_determinants + misfits) / 2
        return log_evidence


class _Step(NamedTuple):
    """The state of the search from s starts, each of which holds one candidate camp."""

    members: Mask
    """(s, n) Whether each task belongs to the camp."""
    widths: Vec
    """(s,) The factor of the population's variances within the camp."""
    gains: Vec
    """(s,) The gain in log evidence of the mixture with the camp over the population alone."""
    log_joint: Mat = np.zeros((0, 0))
    """(s, n) The logarithm of the camp's share times each task's evidence ratio of camp to population."""

    def has_same_camps(self, other_step: _Step, starts: NDArray[np.intp] | slice = slice(None)) -> bool:
        """Return whether the ``starts`` have the same members and widths as in ``other_step``."""
        has_same_members = np.array_equal(self.members[starts], other_step.members[starts])
        return has_same_members and np.array_equal(self.widths[starts], other_step.widths[starts])


def find_camp(fit: Fitted) -> Mask | None:
    """Return a mask (n,) of the members of the camp with the most evidence, or None if the tasks have no camp.

    If a gap in a column's standard deviations shows other units, the tasks above it are returned without a search.
    """
    task_count = len(fit.noises)
    if task_count <= MIN_CAMP_SIZE or not fit.design.is_slope.any():
        return None
    # A basis function of mapped features may be next to zero at some tasks.
    if not fit.design.groups and (camp := _divide_by_units(fit)) is not None:
        return camp
    is_searched = np.zeros(task_count, np.bool_)
    is_searched[np.random.default_rng(0).permutation(task_count)[:MAX_SEARCHED_TASKS]] = True
    rows, population_evidence, scores = _compare_with_population(fit, is_searched)
    members = _list_starts(rows, scores, population_evidence)
    step = _Step(members, np.full(len(members), 0.25), np.zeros(len(members)))
    for survivor_count in SURVIVING_STARTS:
        next_step = _improve_camps(rows, population_evidence, step)
        best_starts = np.argsort(-next_step.gains, kind="stable")[:survivor_count]
        has_settled = next_step.has_same_camps(step, best_starts[:1])
        step = _Step(next_step.members[best_starts], next_step.widths[best_starts], next_step.gains[best_starts])
        if has_settled and survivor_count == 1:
            break
    step = max(step, _fit_two_camps(rows, population_evidence, step), key=lambda candidate: candidate.gains[0])
    if not step.gains[0] > MIN_EVIDENCE_GAIN + len(population_evidence) / 10:
        return None
    if not is_searched.all():
        members = np.zeros((1, task_count), np.bool_)
        members[:, is_searched] = step.members
        rows, population_evidence, _ = _compare_with_population(fit, np.ones(task_count, np.bool_))
        step = _improve_camps(rows, population_evidence, step._replace(members=members), float(step.members.mean()))
    camp = step.members[0]
    return camp if MIN_CAMP_SIZE <= camp.sum() < task_count else None


def _fit_two_camps(rows: _Rows, population_evidence: Vec, step: _Step) -> _Step:
    """Refit the camp of ``step`` and the remaining tasks as two camps, and return the larger with their joint gain.

    Two camps widen the population and so hide in it. If either has fewer than two members, ``step`` is returned.
    """
    pair = _Step(np.concatenate((step.members, ~step.members)), step.widths.repeat(2), np.zeros(2))
    for _ in range(3):
        previous_pair = pair
        pair = _improve_camps(rows, population_evidence, previous_pair)
        pair = pair._replace(members=pair.log_joint > pair.log_joint[::-1])
        if pair.members.sum(axis=1).min() < 2:
            return step
        if pair.has_same_camps(previous_pair):
            break
    larger_index = [pair.members.sum(axis=1).argmax()]
    return _Step(
        pair.members[larger_index], pair.widths[larger_index], np.logaddexp(*pair.log_joint).sum(keepdims=True)
    )


def is_scaled_copy(tasks: Tasks, design: Design, models: Mat, noises: Vec, all_tasks: Tasks) -> bool:
    """Return whether two groups of ``tasks``, with ``models`` (2, d) and ``noises`` (2,), differ only in scale.

    They do if one is a smaller copy of the other, in its noise and its slopes, and the sizes of the tasks form a
    continuum. Small and large shops, for example, are one population however far apart the extremes are, whereas
    different units leave a gap. The sizes are those of ``all_tasks``, which includes the rejected tasks.
    """
    small_predictions, large_predictions = (
        models[np.argsort(noises)] @ remove_intercepts(tasks, design)[0].reshape(-1, design.parameters).T
    )
    residuals = small_predictions - large_predictions * max(
        small_predictions @ large_predictions / (large_predictions @ large_predictions + screen.TINY), 0.0
    )
    # Slopes that are slight beside the noise have no direction to compare.
    is_copy = residuals @ residuals < MAX_UNEXPLAINED_SHARE * (
        small_predictions @ small_predictions + noises.min() * tasks.rows.sum() / 4
    )
    targets = remove_intercepts(all_tasks, design)[1]
    variances = (np.vecdot(targets, targets) + all_tasks.residuals) / all_tasks.rows
    inner_variances = np.sort(np.maximum(variances, noises.min()))[1:-1]
    return bool(
        is_copy and noises.max() > 2 * noises.min() and (inner_variances[1:] < SIZE_GAP**2 * inner_variances[:-1]).all()
    )


def _divide_by_units(fit: Fitted) -> Mask | None:
    """Return a mask (n,) of the tasks above the widest gap in any column's standard deviations.

    The result is None if that gap is below ``UNITS_GAP``, and so implies no other units.
    """
    variances = fit.column_variances
    log_sizes = np.log(np.where((variances > 0) & (fit.tasks.rows > MIN_CAMP_SIZE)[:, None], variances, np.nan)) / 2
    sorted_sizes = np.sort(log_sizes, axis=0)
    gaps = np.nan_to_num(np.diff(sorted_sizes, axis=0))
    counts_below = np.arange(1, len(log_sizes))[:, None]
    gaps *= (counts_below >= MIN_CAMP_SIZE) & (np.isfinite(log_sizes).sum(axis=0) - counts_below >= MIN_CAMP_SIZE)
    # The tasks at which a column does not vary would belong to neither side.
    gaps *= np.isfinite(log_sizes).sum(axis=0) >= MIN_VARYING_SHARE * len(log_sizes)
    if gaps.max(initial=0.0) < np.log(UNITS_GAP):
        return None
    gap_index, column = np.unravel_index(gaps.argmax(), gaps.shape)
    is_above: Mask = variances[:, column] > np.exp(
        sorted_sizes[gap_index, column] + sorted_sizes[gap_index + 1, column]
    )
    return is_above


def _compare_with_population(fit: Fitted, is_selected: Mask) -> tuple[_Rows, Vec, Mat]:
    """Return the selected tasks' rows, their log evidence (n,) under the population, and their gradients (n, d)."""
    design = fit.design
    tasks = fit.tasks.select(is_selected)
    x, y = remove_intercepts(tasks, design)
    x = x * (np.square(x).sum(axis=1) > 1e-20 * np.square(tasks.x).sum(axis=1))[:, None, :]
    noises: Vec = np.ones(len(x))
    if design.has_noise:
        own_variances = (np.vecdot(y, y) + tasks.residuals) / tasks.rows
        noises = np.where(
            fit.noises[is_selected] > 0, fit.noises[is_selected], own_variances + 1e-12 * fit.noises.max()
        )
    x = x / np.sqrt(noises)[:, None, None]
    y = y / np.sqrt(noises)[:, None]
    batches = list_batches(tasks.ranks, x.shape[1])
    indices = np.flatnonzero(is_selected)
    spectra = np.zeros_like(y)
    residuals = np.zeros_like(y)
    rotated_residuals = np.zeros_like(y)
    eigenvalues = np.zeros_like(y)
    for batch in batches:
        spectra[batch], eigenvectors = np.linalg.eigh((x[batch] * fit.diagonal) @ x[batch].mT)
        x[batch] = eigenvectors.mT @ x[batch]
        y[batch] = np.vecdot(eigenvectors.mT, y[batch][:, None, :])
        covariances = np.empty_like(eigenvectors)
        for index, (task, task_x, task_y) in enumerate(zip(indices[batch[0]], x[batch], y[batch], strict=True)):
            mean, between_covariance, mean_covariance = fit.leave_out(int(task))
            covariances[index] = task_x @ (between_covariance + mean_covariance) @ task_x.T
            residuals[batch][index] = task_y - task_x @ mean
        eigenvalues[batch], eigenvectors = np.linalg.eigh(covariances)
        rotated_residuals[batch] = np.vecdot(eigenvectors.mT, residuals[batch][:, None, :])
    dof = (tasks.rows - design.has_intercept) * design.has_noise
    column_squares = np.einsum("nrd,nrd->nd", x, x)
    rows = _Rows(x, y, np.maximum(spectra, 0.0), tasks.residuals / noises, dof, column_squares, batches)
    variances = 1 + WIDTHS[:, None, None] * np.maximum(eigenvalues, 0.0)
    squares = (rotated_residuals**2 / variances).sum(axis=2)
    log_evidence = rows.score(squares, np.log(variances).sum(axis=2)).T + np.log(fit.width_shares)
    return rows, normalise_log_weights(log_evidence)[1], np.vecdot(x.mT, (residuals / (1 + rows.spectra))[:, None, :])


def _list_starts(rows: _Rows, scores: Mat, population_evidence: Vec) -> Mask:
    """Return initial camps (s, n): the tasks at either extreme of misfit, gradient direction and column sizes."""
    sizes = rows.squares + screen.TINY
    directions = scores / np.sqrt(sizes)
    directions /= np.linalg.norm(directions, axis=1, keepdims=True) + screen.TINY
    log_sizes = np.log(np.maximum(sizes, 1e-30 * sizes.max(axis=1, keepdims=True))) * (sizes > screen.TINY)
    log_sizes -= log_sizes.mean(axis=1, keepdims=True)
    null_evidence = rows.score(np.vecdot(rows.y, rows.y), np.zeros(len(scores)))
    measures = [population_evidence - null_evidence]
    for vectors in (directions, log_sizes):
        centred_vectors = vectors - vectors.mean(axis=0)
        measures.append(np.linalg.svd(centred_vectors, full_matrices=False)[0][:, 0])
    positions = np.argsort(np.argsort(np.array(measures), axis=1, kind="stable"), axis=1)
    camp_size = max(len(scores) // 4, MIN_CAMP_SIZE)
    return np.concatenate((positions < camp_size, positions >= len(scores) - camp_size))


def _improve_camps(rows: _Rows, population_evidence: Vec, step: _Step, share: float | None = None) -> _Step:
    """Take one EM step: fit each camp's mean, predict each task from the other members, and update width and members.

    ``share`` is the prior probability of membership, by default the share of the tasks that are members now.

    With the hat block H of a task, its whitened residual e has the covariance I + H if it is no member. For a member,
    (I - H)^-1 is the covariance of its residual from the others' mean, and that matrix times e is this residual.
    """
    task_count = len(rows.x)
    variances = 1 + step.widths[:, None, None] * rows.spectra
    means, covariances = _fit_means(rows, step.members, variances)
    signs = np.where(step.members, -1.0, 1.0)
    roots = np.sqrt(variances)
    residuals = (rows.y - (rows.x @ means[..., 0].T).transpose(2, 0, 1)) / roots
    solutions = np.zeros_like(variances)
    spreads = np.ones_like(variances)
    log_determinants = np.log(variances).sum(axis=2)
    for start, covariance in enumerate(covariances):
        hat_blocks = compute_hat_blocks(rows.x, covariance, rows.batches)
        for (tasks, real_rows), blocks in zip(rows.batches, hat_blocks, strict=True):
            index = (start, tasks, real_rows)
            blocks *= (signs[start, tasks, None] / roots[index])[:, :, None]
            blocks *= 1 / roots[index][:, None, :]
            diagonal = np.arange(blocks.shape[1])
            blocks[:, diagonal, diagonal] += 1 + 1e-9
            solutions[index], spreads[index], block_log_determinants = _solve_blocks(
                blocks, residuals[index], step.members[start, tasks]
            )
            log_determinants[start, tasks] += signs[start, tasks] * block_log_determinants
    log_ratios = rows.score(np.abs(np.vecdot(residuals, solutions)), log_determinants) - population_evidence
    shares = np.clip(
        step.members.mean(axis=1, keepdims=True) if share is None else share, 1 / task_count, 1 - 1 / task_count
    )
    log_odds = log_ratios + np.log(shares / (1 - shares))
    gains = (np.logaddexp(0.0, log_odds) + np.log1p(-shares)).sum(axis=1)
    members = log_odds > 0

    held_out_squares = np.where(step.members[..., None], solutions, residuals) ** 2 * variances
    spreads *= variances
    trial_variances = np.maximum(spreads + (CAMP_WIDTHS[:, None] - step.widths)[..., None, None] * rows.spectra, 1.0)
    log_evidence = rows.score((held_out_squares / trial_variances).sum(axis=3), np.log(trial_variances).sum(axis=3))
    widths = CAMP_WIDTHS[(log_evidence * members).sum(axis=2).argmax(axis=0)]
    is_large = members.sum(axis=1) >= MIN_CAMP_SIZE
    return _Step(members, widths, np.where(is_large & np.isfinite(gains), gains, -np.inf), log_ratios + np.log(shares))


def _fit_means(rows: _Rows, members: Mask, variances: Block) -> tuple[Block, Block]:
    """Return the mean (s, d, 1) of each camp and its covariance (s, d, d), for rows with ``variances`` (s, n, r)."""
    parameter_count = rows.x.shape[2]
    # Under the prior of the mean, its slopes explain the members' targets, each column an equal part.
    sizes = members @ rows.squares
    signal = members @ np.vecdot(rows.y, rows.y) + screen.TINY
    ridges = np.where(sizes > 0, sizes * np.count_nonzero(sizes, axis=1)[:, None] / signal[:, None], 1.0)
    if parameter_count > max(members.sum(axis=1).max() * rows.y.shape[1], MANY_PARAMETERS):
        camps = zip(members, np.sqrt(variances)[..., None], strict=True)
        camp_rows = ((rows.x[camp] / roots[camp]).reshape(-1, parameter_count) for camp, roots in camps)
        inverses = [*map(invert_in_row_space, camp_rows, 1 / ridges)]
        if all(inverse is not None for inverse in inverses):
            covariances = np.array(inverses)
            return covariances @ np.tensordot(members[..., None] * rows.y / variances, rows.x)[..., None], covariances
    precisions = np.zeros((len(members), parameter_count, parameter_count))
    linear_terms = np.zeros((len(members), 1, parameter_count))
    for tasks, real_rows in rows.batches:
        starts = np.flatnonzero(members[:, tasks].any(axis=1))
        if not len(starts):
            continue
        factors = members[starts, tasks, None] / np.sqrt(variances[starts, tasks, real_rows])
        x = (rows.x[tasks, real_rows] * factors[..., None]).reshape(len(starts), -1, parameter_count)
        precisions[starts] += x.mT @ x
        linear_terms[starts] += (rows.y[tasks, real_rows] * factors).reshape(len(starts), 1, -1) @ x
    covariances = np.linalg.inv(precisions + ridges[:, None, :] * np.eye(parameter_count))
    return covariances @ linear_terms.mT, covariances


def _solve_blocks(blocks: Block, residuals: Mat, is_member: Mask) -> tuple[Mat, Mat, Vec]:
    """Solve the ``blocks`` (k, r, r) for the ``residuals`` (k, r); return solutions, diagonals and log determinants.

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
