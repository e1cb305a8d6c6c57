"""The model for a task that was not in a run and has no rows.

The *population* is the distribution of the tasks' parameters that a mixed model has estimated.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

import numpy as np

from dmtl.planner.common.saved_models import Model
from dmtl.planner.common.stored_inference import OwnPosterior, Population
from dmtl.results.models.extrapolation import use_scale_of_run

_MAX_DOF = 1e6
"""The substitute for infinitely many degrees of freedom, which occur if all tasks have the same residual variance."""


def find_largest_population(models: Mapping[str, Model]) -> tuple[Model, Population] | None:
    """Return the honest model whose population rests on the most tasks, and that population, or None without any.

    Models that name the same file share one population. If most models do, no other one counts, whatever it claims.
    """
    candidates = [(model, model.population) for model in models.values() if model.population]
    honest_candidates = [pair for pair in candidates if not pair[0].facts.byzantine]
    votes = Counter(id(population) for _, population in honest_candidates)
    majority = [pair for pair in honest_candidates if 2 * votes[id(pair[1])] > len(models)]
    return max(
        majority or honest_candidates,
        key=lambda pair: (np.count_nonzero(pair[1].rows), votes[id(pair[1])]),
        default=None,
    )


def build_population_model(model: Model, population: Population) -> Model:
    """Return the population mean as the model for a task without rows, on the scale of ``model``.

    Its covariance is the uncertainty of the population mean plus the covariance between tasks.
    """
    # These are Satterthwaite's degrees of freedom at a typical row, where only the intercept varies.
    between_variance = float(population.between[-1, -1])
    between_dof = max(int(np.count_nonzero(population.rows)) - 1, 1)
    noise_dof = min(population.noise_freedom, _MAX_DOF)
    dof_denominator = between_variance**2 / between_dof + population.noise**2 / noise_dof
    dof = (between_variance + population.noise) ** 2 / dof_denominator if dof_denominator > 0 else between_dof
    noise = population.noise * (1 + population.dispersion)
    posterior = OwnPosterior(population.mean_covariance + population.between, noise, dof)
    filling = None if model.filling is None else model.mean
    model = use_scale_of_run(model)
    return model._replace(
        models=population.mean[None], shares=np.ones(1), filling=filling, own=posterior, complete_own=None
    )


def build_median_model(models: Mapping[str, Model]) -> Model | None:
    """Return the coordinate-wise median of the honest models of a Bayesian method.

    The result is None unless ``models`` holds most tasks of the run, and at least two honest ones, all on one scale.
    """
    honest_models = [model for model in models.values() if not model.facts.byzantine]
    if len(honest_models) < 2 or honest_models[0].facts.method not in ("auto", "empirical-bayes"):
        return None
    first_model = honest_models[0]
    scales = np.array([[*model.mean, *model.deviation, model.facts.level, model.facts.unit] for model in honest_models])
    if 2 * len(models) <= first_model.facts.ranks or np.ptp(scales, axis=0).any():
        return None
    filling = None if first_model.filling is None else first_model.mean
    medians = np.median([model.models for model in honest_models], axis=0)
    return use_scale_of_run(first_model)._replace(models=medians, filling=filling, own=None)
