"""What a rank knows without any message, and the parts of a last step that follow from it."""

from __future__ import annotations

from functools import cached_property
from typing import cast

import numpy as np

from dmtl._mixed.evidence import normalise
from dmtl.algorithms._alone import LocalFit
from dmtl.algorithms._relay.limit import limit_move
from dmtl.algorithms.wrappers._personalised.geometry import Geometry
from dmtl.algorithms.wrappers._personalised.posterior import RATIOS, Posterior, Quadratic
from dmtl.core._observations import Observations
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Block, Mat, Vec

__all__ = ["OwnRows", "compute_median", "examine_own_rows"]

_ECHO = 0.25
_ECHO_GROWTH = 6.0
"""The step against the echo, in fits to the residuals, and how it grows with the squared leverage of the rows."""


class OwnRows:
    """A task with its model of learning alone, and with the evidence and the estimated error of that model."""

    def __init__(self, task: Likelihood, local: LocalFit) -> None:
        self.task = task
        self.local = local
        self.geometry = Geometry(task)
        self._local_level = self.geometry.compute_levels(local.model)
        self.around_local = Quadratic(task, self.geometry, local.model)
        # As for l2=auto, every share of explained variance is equally probable.
        ridge_prior = RATIOS / (1 + RATIOS) ** 2
        no_slopes = np.zeros((1, *self.geometry.shape))
        self.alone = self.around_local.average(no_slopes, ridge_prior[None] / ridge_prior.sum())
        self.error = self._estimate_error()
        """The squared error of the local model on a new row, on the scale of the scores."""
        self.target_variance = float(self.geometry.measure_slopes(self.geometry.get_slopes(local.model))) + self.error
        """The variance of the targets on that scale, which the scores of a related model hardly exceed."""

    @property
    def _lacks_residuals(self) -> bool:
        """Whether the targets are numbers, and too few to show their noise."""
        return self.task.has_noise and self.task.training_rows <= 2

    def _estimate_error(self) -> float:
        task = self.task
        if self._lacks_residuals:
            return 2 * task.misfit(np.zeros(task.dim)) / (task.training_rows * task._mean_weight())
        # The logarithm of a large count has little noise.
        row_precision = max(float(self.around_local.level_values.sum()) / task.training_rows, 1.0)
        return self.alone.noise_var / row_precision + self.alone.uncertainty

    def centre_classes(self, models: Mat) -> Mat:
        """Return ``models`` (k, d) without what they add to the scores of all classes, which changes no prediction."""
        classes = self.geometry.shape[1]
        if classes == 1:
            return models
        by_class = models.reshape(len(models), -1, classes)
        centred: Mat = (by_class - by_class.mean(axis=2, keepdims=True)).reshape(models.shape)
        return centred

    def add_level(self, slopes: Block) -> Mat:
        """Return the models (..., d) with these ``slopes`` (..., p, c) and the level of the local model."""
        return self.geometry.join(slopes, self._local_level)

    def estimate_leverage(self, neighbours: int, ranks: int) -> float:
        """Return the share of its own prediction that a row decides in a fit to the ranks within two hops."""
        return self.geometry.shape[0] / (self.task.training_rows * min(ranks, 1 + neighbours**2))

    def estimate_echoes(self, centres: Block, leverage: float) -> Block:
        """Return the parts (a, p, c) of some ``centres`` of the neighbours' slopes that stem from the rank's rows."""
        models = self.add_level(centres)
        if self._has_classes:
            # A local model of classes may separate its rows, and then has no curvature by which to scale a step.
            return _ECHO * self._around_zero.fit_residuals(models)
        return (_ECHO + _ECHO_GROWTH * min(leverage, 1.0) ** 2) * self.around_local.fit_residuals(models)

    @cached_property
    def _has_classes(self) -> bool:
        if self.task.has_noise:
            return False
        return cast(Observations, self.task._observations(keeps_sparse=True)).family in ("bernoulli", "categorical")

    @cached_property
    def _around_zero(self) -> Quadratic:
        return Quadratic(self.task, self.geometry, np.zeros(self.task.dim))

    def conclude(
        self,
        related: Posterior,
        unrelated: float,
        models: Mat,
        stake: float,
        sparse_gain: float = 0.0,
        ties_level: bool = False,
    ) -> Vec:
        """Average the local model and that of a ``related`` task by their evidence, and limit the move.

        ``unrelated`` is the prior probability of learning alone, and ``models`` (k, d) give the neighbours' level. The
        squared move is at most the ``stake`` times ``error``. ``sparse_gain`` is added to ``LocalFit.log_gain``.
        With ``ties_level``, a task of numbers shares its level only as far as its slopes are related.
        """
        task = self.task
        geometry = self.geometry
        local_model = self.local.model
        alone_evidence = self.alone.log_evidence + max(self.local.log_gain + sparse_gain, 0.0)
        log_prior = np.log([[unrelated, 1 - unrelated]])
        (shares,), _ = normalise(log_prior + np.array([alone_evidence, related.log_evidence]))
        model = local_model + shares[1] * (related.model - local_model)
        if task.intercepts:
            offset = compute_median(geometry.compute_levels(models)) - geometry.compute_levels(model)
            noise_var = self.error if self._lacks_residuals else shares @ [self.alone.noise_var, related.noise_var]
            around_model = self.around_local if task.has_noise else Quadratic(task, geometry, model)
            # Rows of classes and counts have other levels under other slopes, so only a related task shares its level.
            sharing = 1.0 if task.has_noise and not ties_level else shares[1]
            model[-task.intercepts :] += sharing * around_model.share_level(offset, noise_var)
        limited = limit_move(local_model, model, stake * self.error, geometry.measure)
        return limited if np.isfinite(limited).all() else local_model


def compute_median(values: Mat) -> Vec:
    """Return the median of ``values`` (k, ...); for so few numbers, ``np.median`` takes several times as long."""
    ascending = np.sort(values, axis=0)
    median: Vec = (ascending[(len(values) - 1) // 2] + ascending[len(values) // 2]) / 2
    return median


def examine_own_rows(task: Likelihood, local: LocalFit, neighbours: int) -> OwnRows | None:
    """Return what the rank knows, or None if it keeps its local model for lack of neighbours, slopes or any error."""
    if not neighbours or task.dim == task.intercepts:
        return None
    examined = [] if local.examined is None else local.examined
    if not examined:
        examined.append(OwnRows(task, local))
    own: OwnRows = examined[0]
    return own if own.error > 0 else None
