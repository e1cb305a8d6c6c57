"""Advice for a run in which a published method has missed its purpose, with the setting that helps."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean, median
from typing import Any

import numpy as np

from dmtl.core.types import Vec
from dmtl.results.scores.class_scores import PROBABILISTIC_LOSSES
from dmtl.results.scores.metric import WORSE_THAN_ALONE_RATIO

Evaluation = Mapping[str, Any]

_MAX_DISAGREEMENT = 0.2
"""Models count as one if their root mean square distance from their mean is at most this share of their length."""


def advise_on_clusters(config: Mapping[str, Any], last_evaluations: Sequence[Evaluation]) -> str:
    """Return advice if 'clustered-fl' has never split or 'ifca' ends with an unused model, or else an empty string.

    All ranks of the run must be honest, and have an evaluation.
    """
    algorithm = config.get("algorithm", {})
    if algorithm.get("name") == "clustered-fl" and set(_collect(last_evaluations, "cut_links")) == {0}:
        return _propose_thresholds(*(_collect(last_evaluations, key) for key in ("mean_update", "largest_update")))
    if algorithm.get("name") != "ifca" or "components" in config.get("tune", ""):
        return ""
    used_count = len(set(_collect(last_evaluations, "cluster")))
    if not 0 < used_count < algorithm.get("components", 0):
        return ""
    return (
        f"the ranks chose only {used_count} of the {algorithm['components']} models of 'ifca'. If the tasks form more "
        "clusters, try another --seed, or more components."
    )


def _propose_thresholds(mean_norms: list[float], largest_norms: list[float]) -> str:
    """Return the advice for a run without a split, from the norms of each rank's last mean and longest update.

    The same run with the proposed thresholds splits by its last round. ``tol2`` is near the longest update, so that
    the shorter updates within a true cluster do not split it again.
    """
    if not (mean_norms and largest_norms and (largest := median(largest_norms)) > 0):
        return ""
    tol1 = max(largest / 5, 1.2 * median(mean_norms))
    tol2 = 0.7 * largest
    finding = "'clustered-fl' never split, so it trained one model."
    if not tol1 < tol2:
        return f"{finding} The ranks' updates still agree; if the tasks differ, try more --rounds."
    return f"{finding} If the tasks differ, its updates suggest clustered-fl:tol1={tol1:.2g},tol2={tol2:.2g}."


@np.errstate(all="ignore")  # The models may be 0, or overflow.
def advise_on_disagreement(config: Mapping[str, Any], models: Iterable[Vec | None]) -> str:
    """Return advice if the final models of 'diffusion' differ much, or else an empty string.

    Screens, personalising and private layers may be meant to keep models apart, and a stream keeps them moving.
    """
    has_average = config.get("screen") == [{"name": "average"}]
    is_plain = has_average and not any(map(config.get, ("byzantine", "personalise", "private", "stream")))
    if config.get("algorithm", {}).get("name") != "diffusion" or not is_plain:
        return ""
    count, total, squares = 0, np.zeros(0), 0.0
    for model in models:
        if model is None or (count and model.shape != total.shape):
            return ""
        total = total + model if count else model.astype(np.float64)
        squares += np.square(model, dtype=np.float64).sum()
        count += 1
    share = np.sqrt(1 - total @ total / (count * squares))
    if not share > _MAX_DISAGREEMENT:
        return ""
    return (
        f"the ranks' models differ: they lie about {share:.0%} of their length from their average. With convex "
        "losses and two-way links, the method 'pdmm' agrees exactly."
    )


def advise_on_overfitting(
    config: Mapping[str, Any], last_evaluations: Sequence[Evaluation], baselines: Sequence[Evaluation]
) -> str:
    """Return advice if 'fedem' fits its training rows, yet has a higher test log loss than learning alone."""
    is_classifier = (config.get("task") or {}).get("name") in PROBABILISTIC_LOSSES
    if config.get("algorithm", {}).get("name") != "fedem" or not is_classifier or config.get("personalise"):
        return ""
    training_losses = _collect(last_evaluations, "loss")
    test_losses = _collect(last_evaluations, "test_loss")
    baseline_losses = _collect(baselines, "test_loss")
    if config.get("stream") or not (training_losses and test_losses and baseline_losses):
        return ""
    if not fmean(training_losses) < fmean(baseline_losses) < fmean(test_losses) / WORSE_THAN_ALONE_RATIO:
        return ""
    return "'fedem' has overfitted, so its log loss is worse than alone. Try --personalise, or a larger l2 in --loss."


def _collect(evaluations: Sequence[Evaluation], key: str) -> list[float]:
    """Return a metric of all ranks, or an empty list if some rank lacks it."""
    values = [evaluation.get(key) for evaluation in evaluations]
    numbers = [value for value in values if isinstance(value, int | float)]
    return numbers if len(numbers) == len(values) else []
