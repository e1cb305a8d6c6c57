"""One ridge model for the rows of all tasks, from sums over these rows. It is a baseline, and has no defence."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

import numpy as np

from dmtl._mixed.alone import SIGNAL_RATIOS, choose_signal_ratios, fit_ridges
from dmtl._mixed.likelihoods import expand, negative_log_likelihood
from dmtl._mixed.summary import Design
from dmtl.core._observations import Observations
from dmtl.core._summary import Summary
from dmtl.core.arrays import Vec

__all__ = ["fit_pooled", "fit_ridge"]

MOST_EVALUATIONS = 60
CONVERGED = 1e-8
"""The fall of the loss below which Newton's method ends."""
LEVEL_RIDGE = 1e-3
"""Keeps the intercept of a class without rows finite."""


class _HasRows(Protocol):
    rows: Observations | Summary


def fit_pooled(tasks: Sequence[_HasRows], design: Design, add_up: Callable[[Vec], Vec]) -> Vec:
    """Return the model (d,) whose ridge the evidence of all rows chooses.

    ``tasks`` are those of this process, and ``add_up`` returns the sum of a vector over all processes.
    """
    return fit_ridge([task.rows for task in tasks], design, add_up)[0]


def fit_ridge(
    tables: Sequence[Observations | Summary], design: Design, add_up: Callable[[Vec], Vec] = np.asarray
) -> tuple[Vec, Vec]:
    """Return that model for some sets of rows, and the prior variances (d,) under which it is the posterior mode."""
    size = design.parameters

    def sum_expansions(model: Vec) -> Summary:
        """Return the summary of all rows at a model; for classes and counts its ``squares`` are their loss."""
        total = np.zeros(size * size + size + 2)
        for rows in tables:
            if not isinstance(rows, Summary):
                rows = Summary(*expand(rows, model), negative_log_likelihood(rows, model), len(rows.y))
            total += np.concatenate((rows.curvature.ravel(), rows.linear, (rows.squares, rows.rows)))
        curvature, linear, (squares, count) = np.split(add_up(total), [size * size, -2])
        return Summary(curvature.reshape(size, size), linear, float(squares), int(count))

    accepted: Vec = np.zeros(size)
    if design.has_noise:
        return next(fit_ridges([sum_expansions(accepted)], design.has_intercept))[:2]
    model = accepted
    ridges: Vec = np.zeros(size)
    objective = np.inf
    for _ in range(MOST_EVALUATIONS):
        total = sum_expansions(model)
        if not total.squares + ridges @ model**2 / 2 <= objective:
            model = (accepted + model) / 2
            continue
        accepted = model
        ridges = np.where(design.is_slope, _choose_ridge(total, design), LEVEL_RIDGE)
        objective = total.squares + float(ridges @ model**2) / 2
        curvature = total.curvature + np.diag(ridges)
        model = np.linalg.solve(curvature, total.linear)
        if (model - accepted) @ curvature @ (model - accepted) < CONVERGED:
            break
    return accepted, 1 / ridges


def _choose_ridge(total: Summary, design: Design) -> float:
    """Return the ridge L by Laplace's evidence, exp(g'(C + L I)^-1 g / 2) det(I + C / L)^(-1/2).

    C and g are the curvature and the linear part of the slopes, with the intercepts integrated out.
    """
    slopes = int(design.is_slope.sum())
    mixed = total.curvature[:slopes, slopes:]
    levels = total.curvature[slopes:, slopes:]
    gain = mixed @ np.linalg.inv(levels + LEVEL_RIDGE * np.eye(len(levels)))
    values, vectors = np.linalg.eigh(total.curvature[:slopes, :slopes] - gain @ mixed.T)
    values = np.maximum(values, 0.0)
    along = (total.linear[:slopes] - gain @ total.linear[slopes:]) @ vectors
    spread = float(values.sum()) / (total.rows * design.scores) or 1.0
    ridges = spread / SIGNAL_RATIOS[:, None]
    log_evidence = (along**2 / (values + ridges) - np.log1p(values / ridges)).sum(axis=1) / 2
    return spread / float(choose_signal_ratios(log_evidence[None])[0][0])
