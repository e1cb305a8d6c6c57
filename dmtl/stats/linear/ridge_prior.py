"""The prior of a ridge's strength, wherever the evidence of a task's rows chooses it.

The strength is expressed as a ratio of signal to noise. Under the prior, every share of the variance that the features
explain is equally likely.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np

from dmtl.core.arrays import Mat, Vec
from dmtl.stats.linear.numerics import normalise_log_weights
from dmtl.stats.linear.posterior import compute_log_evidence, compute_posteriors
from dmtl.stats.linear.spectrum import Spectrum

SIGNAL_RATIOS = np.geomspace(1e-4, 1e10, 14 * 16 + 1)
"""The ratios of signal to noise that are tried for least squares."""
_FITTED_RATIOS = np.geomspace(1e-4, 1e4, 8 * 3 + 1)
"""The ratios for classes and counts. They are few, because each needs a fit."""
_FIRST_RATIO = 0.2
_MAX_POSTERIOR_DROP = 6.0
"""No further ratio is tried in a direction once the log posterior has fallen this far below its maximum."""


def compute_log_prior(ratios: Vec) -> Vec:
    """Return the logarithm of the prior probability of each of the ``ratios``, which form a geometric series."""
    density = ratios / (1 + ratios) ** 2
    log_prior: Vec = np.log(density / density.sum())
    return log_prior


def choose_signal_ratios(log_evidence: Mat, ratios: Vec = SIGNAL_RATIOS) -> tuple[Vec, Vec]:
    """Return (n,) the geometric posterior mean of the ``ratios``, and the log evidence of all of them together.

    ``log_evidence`` has a row for each of n tasks and a column for each ratio.
    """
    shares, total_evidence = normalise_log_weights(log_evidence + compute_log_prior(ratios))
    return np.exp((shares * np.log(ratios)).sum(axis=1)), total_evidence


def search_signal_ratio(fit: Callable[[float, Vec], tuple[Vec, float]], start: Vec) -> tuple[float, Vec]:
    """Return the geometric posterior mean of the ratio for classes or counts, and the model of the nearest fitted one.

    ``fit`` maps a ratio and a start (d,) to a model and its log evidence. The search goes up from ``_FIRST_RATIO``, and
    then down, each fit starting at the last one.
    """
    log_prior = compute_log_prior(_FITTED_RATIOS)
    log_evidence = np.full(len(log_prior), -np.inf)
    first = int(np.searchsorted(_FITTED_RATIOS, _FIRST_RATIO))
    models: dict[int, Vec] = {}
    for indices in (range(first, len(log_prior)), reversed(range(first))):
        model = models.get(first, start)
        for index in indices:
            model, log_evidence[index] = fit(_FITTED_RATIOS[index], model)
            models[index] = model
            if log_evidence[index] + log_prior[index] < (log_evidence + log_prior).max() - _MAX_POSTERIOR_DROP:
                break
    ratio = choose_signal_ratios(log_evidence[None], _FITTED_RATIOS)[0].item()
    return ratio, models[min(models, key=lambda index: abs(np.log(_FITTED_RATIOS[index] / ratio)))]


def choose_ridges(spectrum: Spectrum, totals: Any, spreads: Vec, dof: Any) -> tuple[Mat, Vec, Vec, Mat]:
    """Return the slopes (n, p) of n tasks' ridges, the results of ``choose_signal_ratios``, and each ratio's evidence.

    ``totals`` are y'y, and a prior variance is a ratio over the task's spread. Equal targets prefer no ratio.
    """
    grid = compute_posteriors(spectrum.values, spectrum.products, SIGNAL_RATIOS / spreads[:, None])
    misfits = np.maximum((spectrum.unexplained + grid.squares.T) / np.where(totals, totals, 1.0), 1e-300)
    log_evidence = np.ascontiguousarray((compute_log_evidence(grid.log_determinants.T, misfits, dof) * (totals > 0)).T)
    ratios, total_evidence = choose_signal_ratios(log_evidence)
    variances = (ratios / spreads).reshape(*spectrum.values.shape[:-1], 1)
    slopes = spectrum.to_slopes(compute_posteriors(spectrum.values, spectrum.products, variances).means)
    return np.atleast_2d(slopes[..., 0, :]), ratios, total_evidence, log_evidence
