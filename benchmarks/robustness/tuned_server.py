"""Central fits with the rows of all tasks, whose penalties are chosen by cross-validation on the training rows.

They share nothing with dmtl's methods. Task t has the model m + v_t, with a ridge on the common part m and another on
its own part v_t (Evgeniou and Pontil, KDD 2004). Models have the shape (tasks, features + 1, scores), intercepts last.
Classifiers may weigh their features, by how well each one separates the classes within the tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from typing import Any

import numpy as np

import dmtl
from benchmarks.robustness.server import Server
from dmtl.data import Dataset

FOLDS = 3
EM_STEPS = 100
START = {"common": 1.0, "slopes": 0.1, "intercept": 10.0}
"""The prior variances, or inverse ridges, of the common slopes and of a task's own slopes and intercept."""
FACTOR = 4.0
MAX_MOVES = 10
MIN_VARIANCE = 0.01
MIN_BETWEEN_SHARE = 0.1
"""These keep a standardised feature from seeming perfect or useless."""

Fit = Callable[[Server], np.ndarray]


def read_tasks(settings: dict[str, Any], standardise: str) -> list[Dataset]:
    """Return the training and test rows of each task, as the runs with these settings divide them."""
    plan = dmtl.plan(dmtl.load(settings | {"algorithm": "local", "standardise": standardise}))
    return [plan.dataset(rank) for rank in range(plan.topology.size)]


def solve_least_squares(server: Server, common: np.ndarray, own: np.ndarray) -> tuple[np.ndarray, ...]:
    """Return m, all v_t and their covariances for unit noise, given the prior standard deviations of both parts."""
    grams = server.x.mT @ server.x
    moments = server.x.mT @ server.y
    scales = own * own.T
    covariances = scales * np.linalg.inv(scales * grams + np.eye(len(own)))
    gains = grams @ covariances
    precision = (grams - gains @ grams).sum(axis=0) + np.diag(common[:, 0] ** -2)
    mean = np.linalg.solve(precision, (moments - gains @ moments).sum(axis=0))
    return mean, covariances @ (moments - grams @ mean), covariances


def weigh_features(server: Server) -> np.ndarray:
    """Return the size (features + 1, 1) that a discriminant analysis expects of each slope, and 1 for the intercept.

    It follows from the share of the feature's variance that lies within the classes, in the median task.
    """
    shares = []
    for x, y in zip(server.x, server.y, strict=True):
        is_row = x[:, -1] > 0
        rows = x[is_row, :-1]
        labels, classes = np.unique(y[is_row] @ np.arange(1, y.shape[1] + 1), return_inverse=True)
        if 1 < len(labels) < len(rows):
            means = np.array([rows[classes == index].mean(axis=0) for index in range(len(labels))])
            within = (rows - means[classes]).var(axis=0, ddof=len(labels))
            shares.append((within + MIN_VARIANCE) / (rows.var(axis=0, ddof=1) + MIN_VARIANCE))
    share = np.minimum(np.median(shares, axis=0), 1) if shares else np.ones(server.shape[1] - 1)
    variances = (1 - share + MIN_BETWEEN_SHARE) / share**2
    return np.sqrt(np.append(variances / variances.mean(), 1))[:, None]


def fit_mean_regularised(
    server: Server, common: float, slopes: float = 0.0, intercept: float = 0.0, is_weighted: bool = False
) -> np.ndarray:
    """Return the models for these prior variances. By default all tasks have one model."""
    weights = weigh_features(server) if is_weighted else 1.0
    deviations = weights * server.deviations(common, 100.0), weights * server.deviations(slopes, intercept)
    if server.classes:
        return server.fit(*deviations, np.zeros((server.shape[0] + 1, *server.shape[1:])))[0]
    mean, own_parts, _ = solve_least_squares(server, *deviations)
    return mean + own_parts


def fit_random_slopes(server: Server, common: float) -> np.ndarray:
    """Return regressions in which each feature has its own ridge on v_t, learnt by expectation maximisation."""
    grams = server.x.mT @ server.x
    own = server.deviations(0.1, 10.0)
    noise = 0.1
    for _ in range(EM_STEPS):
        mean, own_parts, covariances = solve_least_squares(server, server.deviations(common, 100.0), own)
        variances = own_parts[..., 0] ** 2 + noise * covariances.diagonal(axis1=1, axis2=2)
        residuals = server.y - server.x @ (mean + own_parts)
        noise = (np.vdot(residuals, residuals) + noise * np.vdot(grams, covariances)) / grams[:, -1, -1].sum()
        own = np.sqrt(variances.mean(axis=0) / noise)[:, None]
    return mean + own_parts


def select_fold(tasks: Sequence[Dataset], fold: int, is_held_out: bool) -> Server:
    """Return the rows of a fold, or all other training rows."""
    masks = ((np.arange(len(data.y)) % FOLDS == fold) == is_held_out for data in tasks)
    return Server([replace(data, x=data.x[mask], y=data.y[mask]) for data, mask in zip(tasks, masks, strict=True)])


def make_validator(tasks: Sequence[Dataset]) -> Callable[[Fit], float]:
    """Return a function that gives the loss of all training rows, each under the models fitted without its fold."""
    folds = [[select_fold(tasks, fold, is_held_out) for is_held_out in (False, True)] for fold in range(FOLDS)]
    return lambda fit: sum(held_out.loss(fit(training))[0] for training, held_out in folds)


def choose_variances(tasks: Sequence[Dataset], start: dict[str, float]) -> dict[str, float]:
    """Return the variances at which a coordinate search no longer lowers the cross-validated loss.

    For classifiers, the search also decides whether the features are weighted.
    """
    cross_validate = make_validator(tasks)

    @cache
    def compute_loss(**variances: float) -> float:
        return cross_validate(partial(fit_mean_regularised, **variances))

    choice = start
    for _ in range(MAX_MOVES):  # Once the search has ended, the cache answers.
        if tasks[0].classes:
            candidates = [choice | {"is_weighted": is_weighted} for is_weighted in (False, True)]
            choice = min(candidates, key=lambda variances: compute_loss(**variances))
        for name in start:
            candidates = [choice | {name: choice[name] * factor} for factor in (1, 1 / FACTOR, FACTOR)]
            choice = min(candidates, key=lambda variances: compute_loss(**variances))
    return choice


def fit_one_model(tasks: Sequence[Dataset]) -> np.ndarray:
    """Return the same ridge model for each task."""
    return fit_mean_regularised(Server(tasks), **choose_variances(tasks, {"common": START["common"]}))


def fit_all_tasks(tasks: Sequence[Dataset]) -> np.ndarray:
    """Return the mean-regularised models, or for regressions random slopes if these validate better."""
    variances = choose_variances(tasks, START)
    fit: Fit = partial(fit_mean_regularised, **variances)
    if not tasks[0].classes:
        fit = min(fit, partial(fit_random_slopes, common=variances["common"]), key=make_validator(tasks))
    return fit(Server(tasks))


CENTRAL_FITS = {"one model": fit_one_model, "server": fit_all_tasks}


def measure_test_errors(tasks: Sequence[Dataset], models: np.ndarray) -> np.ndarray:
    """Return the test RMSE or the error rate of each task."""
    errors = []
    for data, model in zip(tasks, models, strict=True):
        scores = data.test_x @ model[:-1] + model[-1]
        if data.classes:
            labels = scores.argmax(axis=1) if data.classes > 2 else scores[:, 0] > 0
            errors.append(np.mean(labels != data.test_y))
        else:
            errors.append(data.unit * np.sqrt(np.mean((scores[:, 0] - data.test_y) ** 2)))
    return np.array(errors)
