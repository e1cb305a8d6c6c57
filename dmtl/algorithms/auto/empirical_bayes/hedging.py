"""The weight with which a rank mixes the posterior under the common prior into its best local model.

A vote is the set of hyperparameters that a rank proposes, and a spectrum is the eigendecomposition of its Hessian.

Theory of operation
-------------------
The evidence alone is a poor criterion in two cases. For many classes it rests on a Kronecker factorisation of the
Hessian, which favours priors that are too narrow. And false votes can make the prior rigid and the noise large, so that
a bad fit looks like chance. Either way the posterior fits the rank's rows much worse than its few degrees of freedom
explain, which the exact loss reveals. So the two models are averaged by a criterion of the type of Mallows's C_p.

A local classifier that cross-validation has chosen has no evidence at all, and can be far better than the ridge that
stands for it. So the rank finally checks the common prior against it, by the labels and in the same folds;
see ``auto.baseline_check``.
"""

from __future__ import annotations

from functools import partial
from math import exp, log

import numpy as np

from dmtl.algorithms._alone import LocalFit, fit_alone
from dmtl.algorithms.auto.baseline_check import compute_validated_share, fit_around, to_class_scores
from dmtl.algorithms.auto.empirical_bayes.numbers import ROUNDING, maximum
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum
from dmtl.algorithms.auto.empirical_bayes.votes import ABSTAIN
from dmtl.core._batched.values import number
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Mat, Vec
from dmtl.stats.mixed.screen import TINY

POSTERIOR_LOG_ODDS = 2.0
"""The log prior odds of the posterior against the local model. Without them the noise of a few rows would decide."""
QUIET_NOISE_SHARE = 0.4
"""The share of the typical noise variance below which a task counts as quiet."""
QUIET_TEST_LEVEL = 0.05
"""The likelihood ratio down to which few rows may look quiet by chance."""
KRONECKER_SHARE = 0.5
"""The discount on the degrees of freedom of a factorised Hessian, which lets every row inform on all classes."""


def fit_baseline(task: Likelihood, ridge_model: Vec) -> tuple[Vec, float]:
    """Return the model of ``local:best=true``, and the excess of its log evidence over that of a ridge, at least 0.

    For a user-defined likelihood the baseline is ``ridge_model``.
    """
    fit = LocalFit(ridge_model) if task._get_observations(keeps_sparse=True) is None else fit_alone([task])[0]
    return np.asarray(fit.model, np.float64), max(float(fit.log_gain), 0.0)


def find_baseline_loss(task: Likelihood) -> float:
    """Return the held-out log loss of the model of ``local:best=true``, or infinity if it was not cross-validated."""
    return np.inf if task._get_observations(keeps_sparse=True) is None else fit_alone([task])[0].held_out_loss


def count_dof(spectrum: Spectrum) -> float:
    """Return the degrees of freedom of the posterior under the prior of a spectrum."""
    return number(spectrum.information.sum()) * (KRONECKER_SHARE if len(spectrum.scores) > 1 else 1.0)


def limit_quiet_share(log_local_var: float, log_typical_var: float, rows: int) -> float:
    """Return the largest share of the posterior for a task with this log noise variance, beside the typical one.

    The errors of the common mean have the size of the typical noise. They would swamp a quiet task's own errors in the
    directions that its rows do not show. The share falls with the likelihood ratio of not being quiet.
    """
    if log_local_var == ABSTAIN:
        return 1.0
    log_ratio = min(log_local_var - log_typical_var - log(QUIET_NOISE_SHARE), 0.0)
    return min(exp((rows - 1) / 2 * (1 + log_ratio - exp(log_ratio))) / QUIET_TEST_LEVEL, 1.0)


def choose_posterior_share(
    task: Likelihood, local_model: Vec, local_misfit: float, posterior_model: Vec, noise_var: float, saved_dof: float
) -> float:
    """Return the share s in [0, 1] of the posterior that minimises misfit / noise - s (saved_dof + log odds).

    The model is (1 - s) local + s posterior, ``saved_dof`` is the local model's degrees of freedom minus the
    posterior's, and the log odds are ``POSTERIOR_LOG_ODDS``. The misfit, or negative log-likelihood, is interpolated by
    a parabola, which is exact for least squares.
    """
    midpoint_misfit = task.misfit((local_model + posterior_model) / 2)
    posterior_misfit = task.misfit(posterior_model)
    curvature = maximum(4 * (local_misfit - 2 * midpoint_misfit + posterior_misfit), ROUNDING * noise_var + TINY)
    reward = noise_var * (saved_dof + POSTERIOR_LOG_ODDS)
    return number(np.clip(0.5 + (reward + local_misfit - posterior_misfit) / curvature, 0.0, 1.0))


@np.errstate(all="ignore")  # Byzantine ranks can make the prior extreme.
def cross_validate_prior(
    task: Likelihood,
    baseline_loss: float,
    mean: Vec,
    deviations: Vec,
    directions: Mat,
    posterior_model: Vec,
    lead: float,
) -> float:
    """Return the share of its move from the local model that a classifier takes, by the held-out losses of both.

    The prior has the ``mean`` (d,), independent ``deviations`` (q,) of the features and the intercept, and the
    ``directions`` (r, d). Their few coefficients are those of the ``posterior_model`` (d,) in all folds.
    The ``lead`` is taken off the prior's loss.
    """
    precisions = np.repeat(deviations, task.intercepts) ** -2
    products = (directions * precisions) @ np.vstack((directions, posterior_model - mean)).T
    if not np.isfinite(products).all():
        return 0.0
    mean = mean + np.linalg.lstsq(products[:, :-1], products[:, -1])[0] @ directions
    if task.intercepts == 1:  # Each of two classes gets half of the variance of their log odds.
        deviations = deviations / np.sqrt(2)
    refit = partial(fit_around, to_class_scores(mean, task), deviations[:-1], np.ones(1), deviations[-1] ** 2)
    return compute_validated_share(task, baseline_loss, refit, lead)
