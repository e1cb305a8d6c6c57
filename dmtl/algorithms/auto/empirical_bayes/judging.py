"""The computation of a rank's own records and of its model, from its rows and the records of other ranks.

A record holds one task's slopes and the z-scores of its features, and ranks relay it to each other. Each rank issues a
first record and renews it twice. A family is a set of priors that share the variances of the features.

Theory of operation
-------------------
First records were sealed, or committed to by a hash, before round 0. So no prior that they propose depends on this
rank's targets, and the posterior mean m over these priors and learning alone is not fooled by an echo, which is a
record that feeds the rank's own noise back to it. Later records and the primal-dual method give a better model where
ranks are honest, but nothing protects their evidence. So ``limit_move`` shortens the step from m towards that model.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, partial
from typing import NamedTuple

import numpy as np

from dmtl.algorithms._relay.limit import RISKED_SHARE, limit_move
from dmtl.algorithms.auto.empirical_bayes.averaging import Average, average_priors, compute_log_evidence, merge_supports
from dmtl.algorithms.auto.empirical_bayes.candidates import (
    Family,
    add_directions,
    estimate_relevance,
    keep_common_mean,
    normalise_vectors,
    propose_directions,
    propose_local_ridges,
    propose_supports,
)
from dmtl.algorithms.auto.empirical_bayes.records import HEADER_LENGTH
from dmtl.algorithms.auto.empirical_bayes.rows import Rows, build_least_squares_rows, fit_classifier
from dmtl.core._observations import Observations
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Block, Mask, Mat, Vec, View
from dmtl.stats.linear.spectrum import CentredRows
from dmtl.stats.linear.task_posterior import TaskPosterior, make_task_posterior
from dmtl.stats.mixed.screen import TINY

INTERCEPT_RISK_SHARE = 0.5
"""The share of the variance of its mean target that a rank also risks to pool intercepts, which records lack."""
_PRIMAL_DUAL_ODDS = 30.0
"""The prior odds of the primal-dual model. Its hyperparameters rest on all tasks, a benefit that few rows cannot show.
"""
_MAX_UNLIKE_COSINE = 0.5
_MAX_SHARPENING = 8.0
"""The largest factor between the slopes of a classifier and those of the regression on its working responses."""
_LINK_VAR = 0.1
"""The relative variance of the difference between the slopes of a classifier and those of that regression."""
_CHANCE_LOG_FACTOR = 3.0
"""A log Bayes factor that is added to the gain of all priors, so that a small gain gives gossip a small share."""
_MAX_GOSSIP_DISTANCE = 0.75
"""The largest squared distance of gossip's model from m, over the mean squared score of m. Below 1, it cannot erase m.
"""

_TEST_LEVEL = 0.05
"""The nominal level of the tests of all columns together, by Bonferroni's correction."""


class SealedModel(NamedTuple):
    """The model that rests on the sealed first records only, and the distance by which the rank may leave it."""

    model: Vec
    """(d,) The posterior mean m."""
    allowance: float
    """The largest squared distance of the rank's model from m."""
    cooperation: float
    """The posterior probability of the priors that other ranks have proposed."""
    records: int
    """The number of first records that m rests on, or -1 before m has been computed."""


class Judge:
    """The estimator of one rank, which evaluates the records of other ranks on its own rows.

    In all methods, ``first_records`` and ``latest_records`` have one row for each of k other ranks. ``steps`` are the
    contributions of the rank's rows to its own earlier records.
    """

    def __init__(
        self, task: Likelihood, local_model: Vec, shares_rows: bool = False, posterior: TaskPosterior | None = None
    ) -> None:
        """Reduce the task's rows to a least-squares problem.

        If ``shares_rows`` is true, the other tasks are further targets of the same rows, and may have the same noise.
        ``posterior`` is that of the task, if an earlier stage has made it.
        """
        self._shares_rows = shares_rows
        self._task = task
        self._local_model = local_model
        posterior = posterior or make_task_posterior(task)
        self._sums = posterior.rows
        self.rows: Rows = build_least_squares_rows(task, local_model, posterior)
        self._shape = len(self.rows.power), self.rows.y.shape[1]

    @cached_property
    def _local_families(self) -> list[Family]:
        return propose_local_ridges(self.rows)

    def fit_without_records(self) -> tuple[Vec, float]:
        """Return the model (d,) of the rank's rows alone, and its log Bayes factor against a ridge.

        The rows must be informative. The result does not depend on the run's seed.
        """
        average = average_priors(self.rows, self._local_families, make_rng(0, Purpose.INIT, 0))
        return self._to_model(average), average.log_bayes_factor

    def compute_first_record(self) -> tuple[Vec, Vec]:
        """Return the slopes (p c,) and the z-scores (p,) of the rank's rows alone."""
        return self.rows.estimate_slopes(self.rows.y), self.rows.compute_z_scores()

    def prefers_few_features(self, rng: np.random.Generator) -> bool:
        """Return whether the rank's rows favour a few strong features over a ridge by a log Bayes factor above 3."""
        return (
            self.rows.is_informative and average_priors(self.rows, self._local_families[:1], rng).log_bayes_factor > 3
        )

    def refine_slopes(self, first_records: Mat, latest_records: Mat, steps: Mat, view: View) -> tuple[Vec, Vec]:
        """Return the slopes (p c,) that the records suggest, and the step on the rank's rows that debiases them.

        The sum of the two is the rank's next record. It is less noisy than the last, because the step has less left to
        explain.
        """
        rows = self.rows
        families = [
            *self._local_families,
            propose_directions(
                rows, self._local_families[0], self._remove_echo(first_records, latest_records, steps), 0.5
            ),
        ]
        common_slopes = average_priors(rows, families, view.rng(Purpose.INIT), has_own_features=False).centre
        return common_slopes.ravel(), rows.estimate_slopes(rows.y - rows.predict(common_slopes))

    def refine_z_scores(self, latest_records: Mat) -> Vec:
        """Return z-scores (p,) in which the features that other tasks have found no longer mask the weaker ones."""
        return self.rows.compute_z_scores(estimate_relevance(self._read_z_scores(latest_records)))

    def fit_sealed_model(self, first_records: Mat, view: View) -> SealedModel:
        """Return the posterior mean m from the first records, with the squared distance by which the rank may leave it.

        If the rank's rows are not informative, m is its local model.
        """
        rows = self.rows
        if not rows.is_informative:
            # One or two targets give no estimate of the noise. More targets that are all equal show that it is 0.
            allowance = (
                (0.0 if rows.dof >= 2 else np.inf) if self._task.has_noise else INTERCEPT_RISK_SHARE / (rows.dof + 1)
            )
            return SealedModel(self._local_model, allowance, 0.0, len(first_records))
        local_average = self._average_families([], view)
        sealed_average = (
            self._average_families(self._propose_families(first_records, self._read_slopes(first_records)), view)
            if len(first_records)
            else local_average
        )
        model = self._to_model(sealed_average)
        error = sealed_average.error if self._task.has_noise else 1.0
        allowance = RISKED_SHARE * rows.measure(
            model - self._to_model(local_average)
        ) + INTERCEPT_RISK_SHARE * error / (rows.dof + 1)
        return SealedModel(model, allowance, sealed_average.cooperation, len(first_records))

    def fit_final_model(
        self,
        sealed_model: SealedModel,
        first_records: Mat,
        latest_records: Mat,
        steps: Mat,
        rival: tuple[Vec, float] | None,
        view: View,
    ) -> Vec:
        """Return the final model (d,), which stays within the allowance around the ``sealed_model``.

        It mixes the posterior mean from the latest records with the rival by their evidence. If the tasks share their
        rows, it is the sealed model.

        ``rival`` is the model of the primal-dual method or of gossip, with its log Bayes factor, or None.
        """
        model = sealed_model.model
        log_factor = -np.inf
        if len(first_records) and self.rows.is_informative and not self._shares_rows:
            families = self._propose_families(
                latest_records, self._remove_echo(first_records, latest_records, steps), 0.8
            )
            families.append(
                propose_directions(self.rows, self._local_families[0], self._read_slopes(first_records), 0.1)
            )
            average = self._average_families(families, view)
            model = self._to_model(average)
            log_factor = average.log_bayes_factor
        if rival and not self._shares_rows:
            from scipy.special import expit

            model = model + expit(rival[1] - log_factor + np.log(_PRIMAL_DUAL_ODDS)) * (rival[0] - model)
        return limit_move(sealed_model.model, model, sealed_model.allowance, self.rows.measure)

    def read_classifiers(self, records: Mat) -> Mat:
        """Return the slopes of the ``records`` as models (k, d) whose intercepts are 0. They are too short."""
        slopes = (self._read_slopes(records) @ self.rows.to_scores).reshape(-1, self._task.dim - self._task.intercepts)
        return np.pad(slopes, ((0, 0), (0, self._task.intercepts)))

    def make_sealed_refit(self, first_records: Mat, view: View) -> Callable[[Observations], Vec]:
        """Return a function that fits a classifier (d,) to some of the rank's rows, under the sealed records' priors.

        The priors get no features of the rank's own, since all its rows would choose these.
        """
        families = self._propose_families(first_records, self._read_slopes(first_records)) if len(first_records) else []
        rng = make_rng(view.seed, Purpose.INIT, view.rank)
        average = average_priors(self.rows, [*self._local_families, *families], rng, has_own_features=False)
        return partial(self._fit_classifier, average=average)

    def assess_common_mean(self, first_records: Mat) -> tuple[float, float]:
        """Return the log Bayes factor of the sealed records' mean against a ridge, and its share of that of all priors.

        The share lies from 0 to 1. It is small if the tasks form clusters, share only the choice of features, or have
        nothing in common.
        """
        if not (len(first_records) and self.rows.is_informative):
            return 0.0, 0.0
        families = self._propose_families(first_records, self._read_slopes(first_records))
        local_evidence = compute_log_evidence(self.rows, self._local_families)
        mean_gain = compute_log_evidence(self.rows, [keep_common_mean(families[0])]) - local_evidence
        if not mean_gain > 0:
            return mean_gain, 0.0
        total_gain = compute_log_evidence(self.rows, families) - local_evidence
        return mean_gain, mean_gain / (total_gain + _CHANCE_LOG_FACTOR)

    def limit_gossip_model(self, sealed_model: SealedModel, model: Vec) -> Vec:
        """Return the ``model`` (d,) of the gossip, at a limited distance from the ``sealed_model``."""
        allowance = _MAX_GOSSIP_DISTANCE * self.rows.measure(sealed_model.model)
        return limit_move(sealed_model.model, model, allowance, self.rows.measure)

    def add_shared_effects(self, slopes: Vec, model: Vec, all_first_records: Mat) -> Vec:
        """Return a record's ``slopes`` (p c,) with some entries replaced by the weights of the ``model``.

        These are the columns that have a significant effect and vary in the rank's rows, but are constant in another
        task.
        """
        is_varying = self._read_z_scores(all_first_records) != 0
        sealed_slopes = self._read_slopes(all_first_records)
        effects = _estimate_significant_effects(
            sealed_slopes, sealed_slopes, is_varying, (self.rows.power > 0) & ~is_varying.all(axis=0)
        )
        return np.where(effects.ravel(), self.to_slopes(model).ravel(), slopes)

    def adopt_unseen_effects(self, model: Vec, first_records: Mat, latest_records: Mat) -> Vec:
        """Return the ``model`` with the significant effects that other tasks find for its constant columns.

        A weight only moves in the direction of the effect's sign, until it reaches the effect. The scores of the rank's
        own rows do not change.
        """
        rows = self.rows
        is_varying = self._read_z_scores(first_records) != 0
        effects = _estimate_significant_effects(
            self._read_slopes(first_records), self._read_slopes(latest_records), is_varying, rows.power == 0
        )
        shortfalls = effects - self.to_slopes(model)
        centred_rows = rows._replace(mean_y=np.zeros_like(rows.mean_y))
        return model + centred_rows.to_model(shortfalls * (shortfalls * effects > 0))

    def to_slopes(self, model: Vec) -> Mat:
        """Return the slopes (p, c) of a ``model`` (d,)."""
        return model.reshape(-1, self.rows.to_scores.shape[1])[: self._shape[0]] @ self.rows.to_scores.T

    def _read_slopes(self, records: Mat) -> Block:
        """Return the slopes (k, p, c) of the ``records``."""
        return (
            records[:, HEADER_LENGTH : HEADER_LENGTH + np.prod(self._shape)]
            .astype(np.float64)
            .reshape(-1, *self._shape)
        )

    def _read_z_scores(self, records: Mat) -> Mat:
        """Return the z-scores (k, p) of the ``records``."""
        return records[:, HEADER_LENGTH + self._task.dim :][:, : self._shape[0]].astype(np.float64)

    def _propose_families(self, records: Mat, models: Block, share: float = 1.0) -> list[Family]:
        """Return the families of priors that the z-scores of ``records`` and the slopes ``models`` (k, p, c) suggest.

        ``share`` scales their prior probabilities.
        """
        z_scores = self._read_z_scores(records)
        if self._shares_rows:
            # Shared noise acts as an echo that sealing cannot prevent. It would pass for a common direction, and for
            # common features where targets are alike. So only dissimilar tasks propose priors, and only of features.
            cosines = normalise_vectors(models.reshape(len(models), -1)) @ normalise_vectors(
                self.rows.estimate_slopes(self.rows.y)
            )
            z_scores = z_scores[np.abs(cosines) < _MAX_UNLIKE_COSINE]
            models = np.zeros_like(models[:1])
            if not len(z_scores):
                return []
        supports = [
            merge_supports(self.rows, supports_of_size) for supports_of_size in propose_supports(self.rows, z_scores)
        ]
        sparse_families = add_directions(self.rows, supports, models, share / 4)
        return [
            propose_directions(self.rows, self._local_families[0], models, share / (4 if sparse_families else 2)),
            *sparse_families,
        ]

    def _average_families(self, families: list[Family], view: View) -> Average:
        """Return the posterior means over the local ridges and these ``families`` of priors."""
        rng = make_rng(view.seed, Purpose.INIT, view.rank)
        return average_priors(self.rows, [*self._local_families, *families], rng)

    def _remove_echo(self, first_records: Mat, latest_records: Mat, steps: Mat) -> Block:
        """Return the latest slopes (k, p, c), with their moves along the rank's ``steps`` clipped at the median.

        This keeps the gain of later records where few ranks echo. The bound on the harm does not depend on it.
        """
        sealed_models, latest_models = (
            self._read_slopes(records).reshape(len(first_records), -1) for records in (first_records, latest_records)
        )
        basis = np.linalg.qr(steps.T).Q
        changes = (normalise_vectors(latest_models) - normalise_vectors(sealed_models)) @ basis
        limits = np.median(np.abs(changes), axis=0)
        excess = (changes - np.clip(changes, -limits, limits)) * np.linalg.norm(latest_models, axis=1, keepdims=True)
        clipped_models: Block = (latest_models - excess @ basis.T).reshape(-1, *self._shape)
        return clipped_models

    def _to_model(self, average: Average) -> Vec:
        """Return the task's model (d,) for an ``average``. A classifier is refitted with the average as its prior."""
        observations = self._sums.observations
        if observations.family in ("gaussian", "poisson"):
            return self.rows.to_model(average.slopes)
        return self._fit_classifier(observations, average, self._sums.centred)

    def _fit_classifier(self, observations: Observations, average: Average, centred: CentredRows | None = None) -> Vec:
        """Return the classifier (d,) of these rows, with the ``average`` as its prior."""
        # As in discriminant analysis, log odds are the regression's scores over its unexplained share of variance.
        target_var = self.rows.squares / (self.rows.dof * self._shape[1])
        sharpening = np.clip(target_var / average.error, 1, _MAX_SHARPENING)
        link_variances = _LINK_VAR * self.rows.invert_ridge_kernel()[1] * np.square(average.centre).mean(axis=1)
        variances = average.variances + link_variances
        return fit_classifier(observations, centred, self.rows, average.centre, variances, sharpening)


def _estimate_significant_effects(first_slopes: Block, latest_slopes: Block, is_varying: Mask, is_wanted: Mask) -> Mat:
    """Return the mean (p, c) of the ``latest_slopes`` (k, p, c) over the tasks in which a column ``is_varying`` (k, p).

    This serves columns that are constant in a rank's rows, such as the treatment at a site with one arm. The rows carry
    no information on their weights, so the priors keep them small. A rank that trusts the majority takes significant
    effects from the ranks in which the column varies. The ridge of a record would understate such an effect, so these
    ranks put the weight of their model into their last record. Shapes count k records, p features and c scores, which
    are linear predictors.

    The mean is 0 unless the column ``is_wanted`` (p,) and its ``first_slopes``, which are independent, pass a t-test.
    All slopes are clipped to the sizes that over a quarter of the tasks reach.
    """
    effects = np.zeros(first_slopes.shape[1:])
    quarter = (len(first_slopes) + 1) // 4
    columns = np.flatnonzero(is_wanted & (is_varying.sum(axis=0) > max(quarter, 1)))
    if not len(columns):
        return effects
    from scipy.special import stdtr

    first_slopes, latest_slopes = (
        _winsorise_slopes(slopes[:, columns], quarter) for slopes in (first_slopes, latest_slopes)
    )
    is_informed = is_varying[:, columns, None]
    counts = is_informed.sum(axis=0)
    standard_errors = np.sqrt(first_slopes.var(axis=0, ddof=1, where=is_informed) / counts + TINY)
    p_values = 2 * stdtr(counts - 1, -np.abs(first_slopes.mean(axis=0, where=is_informed)) / standard_errors)
    effects[columns] = (p_values < _TEST_LEVEL / p_values.size) * latest_slopes.mean(axis=0, where=is_informed)
    return effects


def _winsorise_slopes(slopes: Block, count: int) -> Block:
    """Clip the ``count`` highest and lowest ``slopes`` of each column, to a range that always includes 0."""
    lower_limits, upper_limits = np.sort(slopes, axis=0)[[count, -1 - count]]
    clipped_slopes: Block = slopes.clip(np.minimum(lower_limits, 0), np.maximum(upper_limits, 0))
    return clipped_slopes
