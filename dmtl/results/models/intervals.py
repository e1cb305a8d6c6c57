"""Prediction intervals: from the posterior of a mixed model, or by split conformal prediction."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from itertools import compress
from math import ceil
from numbers import Real

import numpy as np
from scipy.special import expit, logsumexp, ndtri, softmax, stdtrit

from dmtl.core._observations import COUNT_LOSSES
from dmtl.core.arrays import Mat, Vec
from dmtl.core.errors import ConfigError
from dmtl.data.sparse import get_stored_entries, to_dense
from dmtl.inputs.advice import advise
from dmtl.planner.common.saved_models import Model
from dmtl.results.models.contrasts import compute_contrast_variances, get_linear_layout, group_features_by_column
from dmtl.results.models.fit_record import FitRecord
from dmtl.results.models.model_choice import list_names
from dmtl.results.models.new_tasks import find_largest_population
from dmtl.tasks._count_limit import CountLimit

_MAX_GRADIENT_ENTRIES = 2**22
"""The number of entries of the gradients of class probabilities that are held in memory at a time."""
_MAX_LOG_VARIANCE = 25.0
"""Beyond this variance of a log rate, the interval of a count covers every realistic value anyway."""


def check_level(level: object) -> None:
    """Raise ConfigError unless ``level`` is a probability strictly between 0 and 1."""
    if not (isinstance(level, Real) and 0 < float(level) < 1):
        raise ConfigError(f"interval is {level!r}. Give a probability between 0 and 1, such as 0.9 for 90 %.")


def compute_posterior_bounds(
    model: Model, design: Mat, exposure: Vec, level: float, extra_variance: Vec | float = 0.0
) -> tuple[Vec, Vec]:
    """Return the lower and upper ends (m,) of the posterior interval for each row of the ``design`` matrix (m, q).

    The interval covers a new number or count with the probability ``level``. For a classifier it covers a probability:
    that of the second of two classes, and otherwise that of the predicted class. ``extra_variance`` (m,) is added to
    the variance of each score.

    Raises ConfigError if the method has given the model no posterior.
    """
    facts = model.facts
    posterior = model.own
    if posterior is None:
        method = f"the method {facts.method}" if facts.method else "the method of this run"
        conformal_advice = advise("calibration", 0.3, ", or fit with {}") + advise(
            "conformal", True, " and predict with {}"
        )
        raise ConfigError(
            f"{method} gave this model no uncertainty, so it has no interval. Train with the method mixed-model, "
            f"which 'dmtl fit' chooses where it can" + ("" if facts.classes else conformal_advice) + "."
        )
    upper_quantile = (1 + level) / 2
    scores = design @ (model.shares @ model.models).reshape(design.shape[1], -1)
    if facts.classes:
        log_odds, variance = _compute_log_odds(design, scores, posterior.covariance)
        margin = ndtri(upper_quantile) * np.sqrt(variance + extra_variance)
        return expit(log_odds - margin), expit(log_odds + margin)
    variance = compute_contrast_variances(design, posterior.covariance) + extra_variance
    if facts.task.get("name") in COUNT_LOSSES:
        log_rates = scores[:, 0]
        if model.count_limits is not None:
            log_rates = np.minimum(log_rates, CountLimit.unpack(model.count_limits[0]).evaluate(design))
        return _compute_count_bounds(
            log_rates + np.log(exposure), variance, max(posterior.noise - 1, 0.0), upper_quantile
        )
    centre = facts.level + facts.unit * scores[:, 0]
    margin = facts.unit * stdtrit(posterior.freedom, upper_quantile) * np.sqrt(variance + posterior.noise)
    return centre - margin, centre + margin


def compute_imputation_variance(model: Model, rows: Mat, notes: list[str]) -> Vec | float:
    """Return the variance that the missing values of ``rows`` (m, p) add to each score, for independent columns.

    It cannot be computed for mapped features or several scores. The result is then 0, and a note is added to ``notes``.
    """
    facts = model.facts
    if not np.isnan(get_stored_entries(rows)).any():
        return 0.0
    if facts.mapping or get_linear_layout(model)[1] > 1:
        notes.append("gaps are filled, and the intervals of their rows take the filled values as known")
        return 0.0
    slopes = (model.shares @ model.models)[: facts.columns] / model.deviation
    variance = np.zeros(rows.shape[0])
    for features in group_features_by_column(facts).values():
        effects = slopes[features]
        shares = model.mean[features]
        if len(features) == 1:
            column_variance = float(effects[0] * model.deviation[features[0]]) ** 2
        else:
            column_variance = float(np.cov(effects, aweights=shares if shares.sum() > 0 else None, ddof=0))
        variance += column_variance * np.isnan(to_dense(rows[:, features[:1]], "an interval")[:, 0])
    return variance


def _compute_log_odds(design: Mat, scores: Mat, covariance: Mat) -> tuple[Vec, Vec]:
    """Return the log odds of one class in each row, and their variance by the delta method.

    The class is the second of two classes, and otherwise the predicted class.
    """
    row_count, score_count = scores.shape
    if score_count == 1:
        return scores[:, 0], compute_contrast_variances(design, covariance)
    is_target_class = np.eye(score_count, dtype=bool)[
        scores.argmax(axis=1) if score_count > 2 else np.ones(row_count, np.int64)
    ]
    other_scores = np.where(is_target_class, -np.inf, scores)
    slopes = is_target_class - softmax(other_scores, axis=1)
    variance = np.empty(row_count)
    block_rows = max(1, _MAX_GRADIENT_ENTRIES // len(covariance))
    for start in range(0, row_count, block_rows):
        rows = slice(start, start + block_rows)
        gradients = design[rows, :, None] * slopes[rows, None, :]
        variance[rows] = compute_contrast_variances(gradients.reshape(-1, len(covariance)), covariance)
    return scores[is_target_class] - logsumexp(other_scores, axis=1), variance


def _compute_count_bounds(
    log_mean: Vec, log_variance: Vec, dispersion: float, upper_quantile: float
) -> tuple[Vec, Vec]:
    """Return the ends of an interval for a count whose mean is lognormal.

    They are quantiles of the negative binomial distribution with the same first two moments.
    """
    from scipy.stats import lognorm, nbinom

    log_variance = np.clip(log_variance, 1e-9, _MAX_LOG_VARIANCE)
    shape = 1 / np.expm1(log_variance + np.log1p(dispersion))
    success_probability = expit(np.log(shape) - log_mean - log_variance / 2)
    low = nbinom.ppf(1 - upper_quantile, shape, success_probability)
    # Overdispersed counts are often 0. The probability that the lower tail cannot use goes to the upper tail.
    unused_tail = 1 - upper_quantile - nbinom.cdf(low - 1, shape, success_probability) if dispersion else 0.0
    high = nbinom.ppf(upper_quantile - unused_tail, shape, success_probability)
    # Once the mean varies by more than its size, the negative binomial piles up at 0, unlike the lognormal.
    lognormal_high = np.floor(lognorm.ppf(upper_quantile - unused_tail, np.sqrt(log_variance), scale=np.exp(log_mean)))
    return low, np.where(log_variance > np.log(2), np.fmax(high, lognormal_high), high)


def compute_conformity_scores(targets: Vec, predictions: Vec, has_counts: bool) -> Vec:
    """Return the absolute errors of the predictions. Those of counts are taken on the scale of square roots."""
    scores: Vec = np.abs(np.sqrt(targets) - np.sqrt(predictions) if has_counts else targets - predictions)
    return scores


class Calibration:
    """Split conformal intervals at one coverage level, from the rows that each task has kept out of the fit."""

    def __init__(self, models: Mapping[str, Model], record: FitRecord, level: float) -> None:
        """Raise ConfigError if the tasks of the folder have too few calibration rows, even when these are pooled."""
        self._level = level
        self._counts = next(iter(models.values())).facts.task.get("name") in COUNT_LOSSES
        self._least = ceil(round(level / (1 - level), 9))
        self._scores = {name: record.tasks[name].calibration if name in record.tasks else () for name in models}
        largest_fit = find_largest_population(models)
        flagged_names = set(compress(largest_fit[1].names, largest_fit[1].flags)) if largest_fit else set()
        trusted_names = [name for name, model in models.items() if not (model.facts.byzantine or name in flagged_names)]
        trusted_scores = [self._scores[name] for name in trusted_names if self._scores[name]]
        self._pooled = np.array([score for scores in trusted_scores for score in scores])
        sizes = np.array([*map(len, trusted_scores)], np.int64)
        # No task has more weight in the pooled scores than the median task, however many rows it has.
        max_task_weight = np.median(sizes) if trusted_scores and record.limits_task_weights else np.inf
        self._weights = np.minimum(max_task_weight / sizes, 1.0).repeat(sizes)
        self._borrowing = list[str]()
        if (available_rows := max(len(self._pooled), *map(len, self._scores.values()))) < self._least:
            advice = advise("calibration", None, "a larger {}") if available_rows else advise("calibration", 0.3)
            raise ConfigError(
                f"a conformal interval of {level:g} needs {self._least} calibration rows, "
                f"and this folder has {available_rows}. "
                "Fit with " + advice + advise("conformal", True, ", or leave out {}.")
            )

    @property
    def notes(self) -> list[str]:
        """A note on the tasks whose intervals from ``compute_bounds`` have used the pooled calibration rows, if any."""
        if not self._borrowing:
            return []
        return [
            f"tasks with fewer than {self._least} calibration rows use those of all tasks here, so that their "
            f"intervals hold on average and not for each task: {list_names(self._borrowing, 5)}"
        ]

    @cached_property
    def _pooled_margin(self) -> float:
        """The half-width of the interval, as a weighted quantile of the pooled conformity scores."""
        order = np.argsort(self._pooled)
        cumulative_weights = np.cumsum(self._weights[order])
        index = np.searchsorted(cumulative_weights.round(9), round(self._level * (cumulative_weights[-1] + 1), 9))
        return float(self._pooled[order[min(index, len(order) - 1)]])

    def compute_bounds(self, task: str, predictions: Vec) -> tuple[Vec, Vec]:
        """Return the lower and upper ends (m,) of the intervals around a task's ``predictions``.

        A task with too few calibration rows uses the pooled ones. Raises ConfigError for a new task, or if even the
        pooled rows are too few.
        """
        scores = self._scores.get(task, ())
        if len(scores) >= self._least:
            margin = scores[max(ceil(round(self._level * (len(scores) + 1), 9)), 1) - 1]
        else:
            if task not in self._scores or len(self._pooled) < self._least:
                raise ConfigError(
                    f"task {task!r} has {len(scores)} calibration rows, and a conformal interval of {self._level:g} "
                    f"needs {self._least}. " + advise("conformal", True, "Leave out {}.")
                )
            self._borrowing.append(task)
            margin = self._pooled_margin
        if not self._counts:
            return predictions - margin, predictions + margin
        roots = np.sqrt(predictions)
        return np.floor(np.maximum(roots - margin, 0) ** 2), np.ceil((roots + margin) ** 2)
