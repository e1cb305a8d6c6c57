"""One ridge model for the rows of all tasks, from sums over these rows. It is a baseline, and has no defence.

A table is one task's rows or their summary, which is the quadratic form of their loss. A fold is a set of tables that
gets a model of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence

import numpy as np

from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Vec
from dmtl.stats.linear.posterior import compute_log_evidence, compute_posteriors
from dmtl.stats.linear.ridge_prior import SIGNAL_RATIOS, choose_signal_ratios
from dmtl.stats.mixed.alone import fit_ridges
from dmtl.stats.mixed.likelihoods import compute_negative_log_likelihood, expand_loss
from dmtl.stats.mixed.own_model import MAX_NEWTON_STEPS, MIN_NEWTON_GAIN
from dmtl.stats.mixed.population import FLAT_PRIOR_VARIANCE
from dmtl.stats.mixed.summary import Design

Tables = Sequence[Observations | Summary]


def fit_pooled(folds: Sequence[Tables], design: Design, add_up: Callable[[Vec], Vec]) -> list[Vec]:
    """Return for each fold the ridge model (d,) of all its rows, with a strength that the evidence chooses.

    The tables are those of this process, and ``add_up`` returns the sum of a vector over all processes. The folds take
    their steps together, so that a step needs one such sum.
    """
    return [model for model, _ in _fit_folds_together(folds, design, add_up)]


def fit_ridge(tables: Tables, design: Design) -> tuple[Vec, Vec]:
    """Return the ridge model (d,) of some ``tables``, and the prior variances (d,) under which it is the mode."""
    return _fit_folds_together([tables], design, np.asarray)[0]


def _fit_folds_together(folds: Sequence[Tables], design: Design, add_up: Callable[[Vec], Vec]) -> list[tuple[Vec, Vec]]:
    """Return the ridge model and its prior variances for each fold, with one call of ``add_up`` for each step."""
    size = design.parameters
    searches = [_take_newton_steps(design) for _ in folds]
    models = {fold: next(search) for fold, search in enumerate(searches)}
    results = {}
    while models:
        totals = np.zeros((len(models), size * size + size + 2))
        for total, (fold, model) in zip(totals, models.items(), strict=True):
            for rows in folds[fold]:
                if not isinstance(rows, Summary):  # For classes and counts the ``squares`` are their loss.
                    rows = Summary(*expand_loss(rows, model), compute_negative_log_likelihood(rows, model), len(rows.y))
                total += np.concatenate((rows.curvature.ravel(), rows.linear, (rows.squares, rows.rows)))
        for fold, fold_total in zip([*models], add_up(totals.ravel()).reshape(totals.shape), strict=True):
            curvature, linear_term, (squares, row_count) = np.split(fold_total, [size * size, -2])
            summary = Summary(curvature.reshape(size, size), linear_term, float(squares), int(row_count))
            try:
                models[fold] = searches[fold].send(summary)
            except StopIteration as stop:
                results[fold] = stop.value
                del models[fold]
    return [results[fold] for fold in range(len(folds))]


def _take_newton_steps(design: Design) -> Generator[Vec, Summary, tuple[Vec, Vec]]:
    """Yield each model at which the summary of all rows is needed, and return the ridge model and its variances."""
    size = design.parameters
    accepted_model: Vec = np.zeros(size)
    if design.has_noise:
        return next(fit_ridges([(yield accepted_model)], design.has_intercept))[:2]
    model = accepted_model
    ridges: Vec = np.zeros(size)
    objective = np.inf
    for _ in range(MAX_NEWTON_STEPS):
        summary = yield model
        if not summary.squares + ridges @ model**2 / 2 <= objective:
            model = (accepted_model + model) / 2
            continue
        accepted_model = model
        ridges = np.where(design.is_slope, _choose_ridge(summary, design), 1 / FLAT_PRIOR_VARIANCE)
        objective = summary.squares + float(ridges @ model**2) / 2
        curvature = summary.curvature + np.diag(ridges)
        model = np.linalg.solve(curvature, summary.linear)
        if (model - accepted_model) @ curvature @ (model - accepted_model) < MIN_NEWTON_GAIN:
            return model, 1 / ridges
    return accepted_model, 1 / ridges


def _choose_ridge(summary: Summary, design: Design) -> float:
    """Return the ridge strength L by Laplace's evidence, exp(g'(C + L I)^-1 g / 2) det(I + C / L)^(-1/2).

    C and g are the curvature and the linear part of the slopes, with the intercepts integrated out.
    """
    slope_count = int(design.is_slope.sum())
    cross_curvature = summary.curvature[:slope_count, slope_count:]
    intercept_curvature = summary.curvature[slope_count:, slope_count:]
    gain = cross_curvature @ np.linalg.inv(intercept_curvature + np.eye(len(intercept_curvature)) / FLAT_PRIOR_VARIANCE)
    eigenvalues, eigenvectors = np.linalg.eigh(summary.curvature[:slope_count, :slope_count] - gain @ cross_curvature.T)
    eigenvalues = np.maximum(eigenvalues, 0.0)
    rotated_gradient = (summary.linear[:slope_count] - gain @ summary.linear[slope_count:]) @ eigenvectors
    spread = float(eigenvalues.sum()) / (summary.rows * design.scores) or 1.0
    grid = compute_posteriors(eigenvalues, rotated_gradient, SIGNAL_RATIOS / spread)
    log_evidence = compute_log_evidence(grid.log_determinants, grid.square_changes)
    return spread / float(choose_signal_ratios(log_evidence[None])[0][0])
