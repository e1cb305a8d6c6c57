"""The state of a rank of ``mixed-model``."""

from __future__ import annotations

from math import log, nan
from typing import NamedTuple

import numpy as np

from dmtl.algorithms._mixed_model.records import Record
from dmtl.algorithms._relay.store import Store
from dmtl.core._inference import Inference
from dmtl.core.arrays import Mat, Vec

__all__ = ["NO_INFERENCE", "State", "keep_own_part"]


class State(NamedTuple):
    """The state of one rank."""

    x: Vec
    """(d,) Its model; that of learning alone until the first pass has ended."""
    store: Store[Record]
    """The records that it holds; none after the last pass."""
    sent: int
    """How many of them it has relayed."""
    passes: int
    """The number of passes that have ended; one more once the inference has moved into the file of the model."""
    trust: Vec
    """(k,) The weight of each neighbour's summary in the last fit."""
    cooperation: float
    """The probability that the task is like the others."""
    inference: Inference
    """Its arrays are empty until the last pass has ended. In a large run most ranks keep only their own part."""
    complete: Inference | None = None
    """The same from the complete rows, and empty if these determine no effect. None in a run without that subset."""
    fold_models: Mat | None = None
    """(folds, d) The model that has learnt from the rows outside each fold."""

    @property
    def relation(self) -> Vec:
        """(8,) The hyperparameters in the order of ``empirical-bayes``, which programs read from states of ``auto``.

        They are the logarithms of the variances of a slope and of the intercept over the noise, and at index 4 that of
        the noise. The others have no counterpart here and are NaN.
        """
        values = np.full(8, nan)
        between = self.inference.between
        variances = (between[0] if len(between) == 1 else np.diagonal(between)) / self.inference.noise
        if len(variances) > 1:
            values[:2] = np.log(np.maximum([variances[:-1].mean(), variances[-1]], 1e-300))
            values[4] = log(self.inference.noise)
        return values


def _make_empty_inference() -> Inference:
    vector = np.zeros(0)
    matrix = np.zeros((0, 0))
    numbers = np.zeros(0, np.int64)
    table = np.zeros((0, 0), np.float32)
    population = (vector, matrix, vector, vector, matrix, matrix, 1.0, 1.0, matrix, 1.0, 1.0)
    return Inference(*population, numbers, numbers, table, table, table.ravel(), numbers, numbers.reshape(0, 0))


NO_INFERENCE = _make_empty_inference()


def keep_own_part(inference: Inference, rank: int) -> Inference:
    """Return what an inference says about one rank, and for ``State.relation`` the variances between tasks as a row."""
    own = slice(*inference.ranks.searchsorted((rank, rank + 1)).tolist())
    return NO_INFERENCE._replace(
        between=np.diagonal(inference.between)[None],
        noise=inference.noise,
        own_covariance=inference.own_covariance,
        own_noise=inference.own_noise,
        own_freedom=inference.own_freedom,
        ranks=inference.ranks[own],
        rows=inference.rows[own],
        task_weights=inference.task_weights[own],
        flags=inference.flags[own],
        flagged_columns=inference.flagged_columns[own],
    )
