"""The state of a rank of ``mixed-model``.

A record holds one task's summaries of its rows. A pass is one cycle of summarising, relaying and fitting.
"""

from __future__ import annotations

from math import log, nan
from typing import NamedTuple

import numpy as np

from dmtl.algorithms._relay.store import Store
from dmtl.algorithms.auto.mixed_model.records import Record
from dmtl.core._inference import Inference
from dmtl.core.arrays import Mat, Vec


class State(NamedTuple):
    """The state of one rank."""

    x: Vec
    """(d,) The rank's model, which is that of learning alone until the first pass has ended."""
    store: Store[Record]
    """The records that the rank holds. The store is empty after the last pass."""
    sent: int
    """The number of records that the rank has relayed."""
    passes: int
    """The number of passes that have ended, plus one once the inference has moved into the model file."""
    trust: Vec
    """(k,) The weight of each neighbour's summary in the last fit."""
    cooperation: float
    """The probability that the task is like the others."""
    inference: Inference
    """The inference, which is empty until the last pass has ended. In a large run most ranks keep only their own part.
    """
    complete: Inference | None = None
    """The inference from the rows without gaps. It is empty if they determine no effect, and None without that subset.
    """
    fold_models: Mat | None = None
    """(folds, d) The model that has learnt from the rows outside each fold."""
    readiness: Vec | None = None
    """(1 + k,) The readiness of an asynchronous rank, and the highest that each neighbour has sent; see ``gossip``."""

    @property
    def relation(self) -> Vec:
        """The hyperparameters (8,) in the order of ``empirical-bayes``, which programs read from states of ``auto``.

        The first two are the log variances of a slope and of the intercept, relative to the noise variance, and index 4
        holds the log noise variance. The others have no counterpart here and are NaN.
        """
        values = np.full(8, nan)
        between_covariance = self.inference.between
        variances = (
            between_covariance[0] if len(between_covariance) == 1 else np.diagonal(between_covariance)
        ) / self.inference.noise
        if len(variances) > 1:
            values[:2] = np.log(np.maximum([variances[:-1].mean(), variances[-1]], 1e-300))
            values[4] = log(self.inference.noise)
        return values


def _make_empty_inference() -> Inference:
    """Return an ``Inference`` whose arrays are all empty, which stands for a fit that has no result yet."""
    vector = np.zeros(0)
    matrix = np.zeros((0, 0))
    integers = np.zeros(0, np.int64)
    table = np.zeros((0, 0), np.float32)
    population = (vector, matrix, vector, vector, matrix, matrix, 1.0, 1.0, matrix, 1.0, 1.0)
    return Inference(*population, integers, integers, table, table, table.ravel(), integers, integers.reshape(0, 0))


NO_INFERENCE = _make_empty_inference()


def select_rank_inference(inference: Inference, rank: int) -> Inference:
    """Return the part of an ``inference`` that concerns one rank.

    For ``State.relation`` it also has the variances between tasks, as a single row.
    """
    rank_slice = slice(*inference.ranks.searchsorted((rank, rank + 1)).tolist())
    return NO_INFERENCE._replace(
        between=np.diagonal(inference.between)[None],
        noise=inference.noise,
        own_covariance=inference.own_covariance,
        own_noise=inference.own_noise,
        own_freedom=inference.own_freedom,
        ranks=inference.ranks[rank_slice],
        rows=inference.rows[rank_slice],
        task_weights=inference.task_weights[rank_slice],
        flags=inference.flags[rank_slice],
        flagged_columns=inference.flagged_columns[rank_slice],
    )
