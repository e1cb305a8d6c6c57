"""The last step of a site whose rounds have seen only the means of several rows; see ``disclosure.sparse_rows``.

Means of rows with similar targets have less noise than new rows, so the model of the rounds is too steep. It has also
learnt from the site's rows, so these cannot judge it. They can judge the neighbours' first messages, which in the
default methods are the models that the neighbours have learnt alone. These messages only decide how far the site
leaves its own model. Where it goes is decided by the rounds, behind their screen.
"""

from __future__ import annotations

import numpy as np

from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Block, Mask, Mat, Vec
from dmtl.stats.linear.task_posterior import TaskPosterior, make_task_posterior

_SHRINKAGE_FACTORS = np.linspace(0.1, 1.0, 10)
_MAX_SHARE = 0.5
"""The largest weight of the model of the rounds. The local model knows words and contrasts that the means have lost."""
_EVEN_Z_SCORE = 2.0
"""The z-score at which the neighbours are as likely to be related as not."""


def keep_first_vectors(first_vectors: Mat, messages: Block, is_valid: Mask) -> Mat:
    """Return the ``first_vectors`` (k, d), in which each that is still 0 is taken from a valid one of ``messages``."""
    length = first_vectors.shape[1]
    is_new = is_valid & ~first_vectors.any(axis=1)
    if messages.shape[2] < length or not is_new.any():
        return first_vectors
    return np.where(is_new[:, None], messages[:, 0, :length], first_vectors).astype(first_vectors.dtype)


@np.errstate(all="ignore")  # False messages may overflow.
def combine_with_local_model(model: Vec, task: Likelihood, local_model: Vec, first_vectors: Mat) -> Vec:
    """Return the final model (d,), between the ``local_model`` of the true ``task`` and the ``model`` of the rounds."""
    posterior = make_task_posterior(task)
    slopes = posterior.get_slopes(model)
    level = posterior.compute_levels(local_model)
    flatter_models = [posterior.join(factor * slopes, level) for factor in _SHRINKAGE_FACTORS]
    calibrated_model = min(flatter_models, key=task.misfit)
    z_score = max(_test_neighbours(posterior, first_vectors.astype(np.float64)), 0.0)
    share = _MAX_SHARE / (1 + np.exp((_EVEN_Z_SCORE**2 - z_score**2) / 2))
    combined_model: Vec = local_model + share * (calibrated_model - local_model)
    return combined_model if np.isfinite(combined_model).all() else local_model


def _test_neighbours(posterior: TaskPosterior, models: Mat) -> float:
    """Return the z-score of the correlation between the targets and the scores of the ``models`` (k, d).

    All models count alike, whatever their length, so a false one outweighs only one other.
    """
    rows = posterior.rows
    observations = rows.observations
    class_count = rows.shape[1]
    targets = observations.y[:, None] / np.exp(observations.offsets[:, None])
    if class_count > 1:
        targets = 1.0 * (targets == np.arange(class_count))

    def normalise(columns: Mat) -> Vec:
        centred = columns - np.average(columns, axis=0, weights=rows.weights)
        weighted = (centred * np.sqrt(rows.weights)[:, None]).ravel()
        return np.nan_to_num(weighted / np.linalg.norm(weighted), posinf=0.0, neginf=0.0)

    scores = np.sum([normalise(rows.table @ slopes) for slopes in posterior.get_slopes(models)], axis=0)
    correlation = np.nan_to_num(scores @ normalise(targets) / np.linalg.norm(scores))
    return float(correlation * np.sqrt(len(targets) / observations.repeats * max(class_count - 1, 1)))
