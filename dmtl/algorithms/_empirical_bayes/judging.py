"""What a rank makes of its rows and of the others' records: its own records, and its model.

Theory of operation
-------------------
First records were sealed, so no prior that they propose depends on this rank's targets, and the posterior mean m over
these priors and learning alone is not fooled by an echo. Later records and the primal-dual method give a better model
where ranks are honest, but nothing protects their evidence. So ``limit_move`` cuts the step from m towards it.
"""

from __future__ import annotations

from functools import cached_property
from typing import NamedTuple

import numpy as np
from scipy.special import expit

from dmtl.algorithms._empirical_bayes.averaging import Average, average_priors, merge_supports
from dmtl.algorithms._empirical_bayes.candidates import (
    Family,
    add_directions,
    estimate_relevance,
    normalise,
    propose_alone,
    propose_directions,
    propose_supports,
)
from dmtl.algorithms._empirical_bayes.records import HEADER
from dmtl.algorithms._empirical_bayes.rows import Rows, fit_classes, read_rows
from dmtl.algorithms._empirical_bayes.unseen import estimate_clear_effects
from dmtl.algorithms._relay.limit import STAKE, limit_move
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import Purpose, stream
from dmtl.core.types import Block, Mat, Vec, View

__all__ = ["Judge", "SealedModel"]

LEVEL_STAKE = 0.5
"""Records have no intercepts. To share these, a rank also risks this share of the variance of its mean target."""
_PRIMAL_DUAL_ODDS = 30.0
"""prior odds of the primal-dual model: its hyperparameters rest on all tasks, which a few rows cannot show"""
_UNLIKE = 0.5
_MOST_SHARPENING = 8.0
"""largest factor between the slopes of classes and those of their working responses"""
_LINK_VAR = 0.1
"""relative variance of the difference between these two"""


class SealedModel(NamedTuple):
    """The conclusion from the first records."""

    model: Vec
    """(d,) m"""
    allowance: float
    """the squared distance from it within which the rank's model stays"""
    cooperation: float
    """posterior probability of the priors that other ranks have proposed"""
    records: int
    """how many first records it rests on; -1 before the first conclusion"""


class Judge:
    """The computations of one rank. Arguments ``first`` and ``latest`` are the records (k, .) of other ranks."""

    def __init__(self, task: Likelihood, local_model: Vec, shares_rows: bool = False, is_former: bool = False) -> None:
        """With ``shares_rows`` the other tasks are further targets of the same rows, and may have the same noise.

        A run of format 6 ``is_former``, and takes the rows of a group for independent.
        """
        self._shares_rows = shares_rows
        self._task = task
        self._local_model = local_model
        self.rows: Rows = read_rows(task, local_model, counts_repeats=not is_former)
        self._shape = len(self.rows.power), self.rows.y.shape[1]

    @cached_property
    def _alone(self) -> list[Family]:
        return propose_alone(self.rows)

    def learn_alone(self) -> tuple[Vec, float]:
        """Return the model (d,) of informative rows without any record or seed, and its log Bayes factor."""
        average = average_priors(self.rows, self._alone, stream(0, Purpose.INIT, 0))
        return self._to_model(average), average.log_bayes_factor

    def compute_first_record(self) -> tuple[Vec, Vec]:
        """Return the slopes (p c,) and the z-scores (p,) of the rank's rows alone."""
        return self.rows.estimate_slopes(self.rows.y), self.rows.compute_z_scores()

    def prefers_few_features(self, rng: np.random.Generator) -> bool:
        """Return whether the rank's rows alone give a ridge without own features less than 5 % of the probability."""
        return self.rows.is_informative and average_priors(self.rows, self._alone[:1], rng).log_bayes_factor > 3

    def refine(self, first: Mat, latest: Mat, steps: Mat, view: View) -> tuple[Vec, Vec]:
        """Return what the others say about the rank's slopes (p c,), and the step on its rows that removes their bias.

        Their sum is its next record. That is less noisy than the last, because the step has less left to explain.
        """
        rows = self.rows
        families = [
            *self._alone,
            propose_directions(rows, self._alone[0], self._remove_echo(first, latest, steps), 0.5),
        ]
        common = average_priors(rows, families, view.rng(Purpose.INIT), has_own=False).centre
        return common.ravel(), rows.estimate_slopes(rows.y - rows.predict(common))

    def refine_z_scores(self, latest: Mat) -> Vec:
        """Return z-scores (p,) in which the features that others have found no longer mask the weaker ones."""
        return self.rows.compute_z_scores(estimate_relevance(self._read_z_scores(latest)))

    def conclude_sealed(self, first: Mat, view: View) -> SealedModel:
        """Return m, and how far the rank may leave it."""
        rows = self.rows
        if not rows.is_informative:
            # One or two numbers say nothing about their noise, and equal ones that there is none.
            allowance = (0.0 if rows.dof >= 2 else np.inf) if self._task.has_noise else LEVEL_STAKE / (rows.dof + 1)
            return SealedModel(self._local_model, allowance, 0.0, len(first))
        alone = self._average([], view)
        sealed = self._average(self._propose(first, self._read_slopes(first)), view) if len(first) else alone
        model = self._to_model(sealed)
        error = sealed.error if self._task.has_noise else 1.0
        allowance = STAKE * rows.measure(model - self._to_model(alone)) + LEVEL_STAKE * error / (rows.dof + 1)
        return SealedModel(model, allowance, sealed.cooperation, len(first))

    def conclude(
        self, sealed: SealedModel, first: Mat, latest: Mat, steps: Mat, rival: tuple[Vec, float] | None, view: View
    ) -> Vec:
        """Return the model (d,); ``rival`` is that of the primal-dual method, and its log Bayes factor."""
        model = sealed.model
        log_factor = -np.inf
        if len(first) and self.rows.is_informative and not self._shares_rows:
            families = self._propose(latest, self._remove_echo(first, latest, steps), 0.8)
            families.append(propose_directions(self.rows, self._alone[0], self._read_slopes(first), 0.1))
            average = self._average(families, view)
            model = self._to_model(average)
            log_factor = average.log_bayes_factor
        if rival and not self._shares_rows:
            model = model + expit(rival[1] - log_factor + np.log(_PRIMAL_DUAL_ODDS)) * (rival[0] - model)
        return limit_move(sealed.model, model, sealed.allowance, self.rows.measure)

    def offer_unseen(self, slopes: Vec, model: Vec, all_first: Mat) -> Vec:
        """Return the ``slopes`` (p c,) of a record with the ``model``'s clear effects of columns that others lack."""
        varies = self._read_z_scores(all_first) != 0
        sealed = self._read_slopes(all_first)
        effects = estimate_clear_effects(sealed, sealed, varies, (self.rows.power > 0) & ~varies.all(axis=0))
        return np.where(effects.ravel(), self._to_slopes(model).ravel(), slopes)

    def adopt_unseen(self, model: Vec, first: Mat, latest: Mat) -> Vec:
        """Return the ``model`` with at least the clear effects of its constant columns; its rows keep their scores."""
        rows = self.rows
        varies = self._read_z_scores(first) != 0
        effects = estimate_clear_effects(self._read_slopes(first), self._read_slopes(latest), varies, rows.power == 0)
        shortfalls = effects - self._to_slopes(model)
        centred = rows._replace(mean_y=np.zeros_like(rows.mean_y))
        return model + centred.to_model(shortfalls * (shortfalls * effects > 0))

    def _to_slopes(self, model: Vec) -> Mat:
        return model.reshape(-1, self.rows.to_scores.shape[1])[: self._shape[0]] @ self.rows.to_scores.T

    def _read_slopes(self, records: Mat) -> Block:
        return records[:, HEADER : HEADER + np.prod(self._shape)].astype(np.float64).reshape(-1, *self._shape)

    def _read_z_scores(self, records: Mat) -> Mat:
        return records[:, HEADER + self._task.dim :][:, : self._shape[0]].astype(np.float64)

    def _propose(self, records: Mat, models: Block, share: float = 1.0) -> list[Family]:
        z_scores = self._read_z_scores(records)
        if self._shares_rows:
            # The same noise is an echo that no seal prevents. It would pass for a common direction, and for common
            # features where targets are alike. So only unlike tasks propose, and only features.
            cosines = normalise(models.reshape(len(models), -1)) @ normalise(self.rows.estimate_slopes(self.rows.y))
            z_scores = z_scores[np.abs(cosines) < _UNLIKE]
            models = np.zeros_like(models[:1])
            if not len(z_scores):
                return []
        supports = [merge_supports(self.rows, of_size) for of_size in propose_supports(self.rows, z_scores)]
        sparse = add_directions(self.rows, supports, models, share / 4)
        return [propose_directions(self.rows, self._alone[0], models, share / (4 if sparse else 2)), *sparse]

    def _average(self, proposed: list[Family], view: View) -> Average:
        rng = stream(view.seed, Purpose.INIT, view.rank)
        return average_priors(self.rows, [*self._alone, *proposed], rng)

    def _remove_echo(self, first: Mat, latest: Mat, steps: Mat) -> Block:
        """Return the latest slopes (k, p, c), which may have moved along the rank's own ``steps`` as far as most have.

        This keeps the gain where few ranks echo. The promise does not rest on it.
        """
        sealed, models = (self._read_slopes(records).reshape(len(first), -1) for records in (first, latest))
        basis = np.linalg.qr(steps.T).Q
        changes = (normalise(models) - normalise(sealed)) @ basis
        limits = np.median(np.abs(changes), axis=0)
        excess = (changes - np.clip(changes, -limits, limits)) * np.linalg.norm(models, axis=1, keepdims=True)
        cleaned: Block = (models - excess @ basis.T).reshape(-1, *self._shape)
        return cleaned

    def _to_model(self, average: Average) -> Vec:
        observations = self._task._observations(keeps_sparse=True)
        if observations is None or observations.family in ("gaussian", "poisson"):
            return self.rows.to_model(average.slopes)
        # As in discriminant analysis, log odds are the regression's scores over the share of variance that it leaves.
        explainable = self.rows.squares / (self.rows.dof * self._shape[1])
        sharpening = np.clip(explainable / average.error, 1, _MOST_SHARPENING)
        link_variances = _LINK_VAR * self.rows.invert_ridge()[1] * np.square(average.centre).mean(axis=1)
        return fit_classes(observations, self.rows, average.centre, average.variances + link_variances, sharpening)
