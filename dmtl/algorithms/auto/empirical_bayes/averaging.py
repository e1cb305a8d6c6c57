"""Bayesian model averaging of a task's slopes, over many priors and over a few task-specific features.

A record holds the slopes that another task has sent, and a score is a linear predictor. A family is a set of priors
that share the variances of the features, and a support is a prior on a subset of the features.

Under one prior, the slopes are w = U'g + v + b. The components g along the common directions U are normal, and so is
the dense deviation v, whose variances are those of a ``Family`` times a factor, the spread. Both g and v are measured
in units of the noise, and are integrated out together with the noise variance. The sparse part b holds the task's own
features, and has a spike-and-slab prior. A Gibbs sampler alternates between the prior and b, and averages conditional
means. Shapes count n rows, c scores of a row, p features, k records, r directions, a spreads and s strengths.

George and McCulloch, "Variable selection via Gibbs sampling", JASA 88, 1993.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.auto.empirical_bayes.candidates import Family, Support, make_plain_family
from dmtl.algorithms.auto.empirical_bayes.numbers import ROUNDING
from dmtl.algorithms.auto.empirical_bayes.rows import Rows
from dmtl.core.types import Block, Mat, Vec
from dmtl.stats.linear.posterior import compute_posteriors
from dmtl.stats.linear.spectrum import CHANCE_FACTOR

SPREADS = np.geomspace(0.003, 3e4, 13)
"""The grid of the variance that v adds to a score, relative to the noise variance."""
STRENGTHS = np.array([0.5, 2.0, 8.0, 32.0])
"""The grid of the relative variance that g adds to a score.

Around a mean it is multiplied by ``_MEAN_STRENGTH_FACTOR``.
"""
SLAB_VARIANCES = np.array([[0.03], [0.25]])
"""The grid of the variance that one task-specific feature adds to a score, relative to that of the targets."""
MAX_OWN_FEATURES = 12
"""The largest number of task-specific features."""
SWEEPS = 48
_CHAINS = 2
"""The number of chains that share the sweeps. A single chain can get stuck on features that fit a few rows by chance.
"""
_BURN_IN = 6
_MEAN_STRENGTH_FACTOR = 0.03
_FEATURE_PSEUDO_COUNT = 0.3
"""The parameter of a beta-binomial prior. If u of m slots are in use, one is filled at odds (u + 0.3) / (m - u)."""
_POOL_SIZE = 64
"""The number of candidate features for each of two residuals. A sweep considers those with the largest correlations."""
_POOL_SWEEPS = 4
"""The number of sweeps that share a pool of candidates after the burn-in. Only choosing a pool reads all columns."""
_LOG_SPREAD_PRIOR = np.log(np.sqrt(SPREADS) / (1 + SPREADS))[:, None, None]


class Average(NamedTuple):
    """The posterior means that result from averaging over the priors."""

    slopes: Mat
    """(p, c) The slopes w."""
    centre: Mat
    """(p, c) The slopes without the dense deviation, U'g + b."""
    variances: Vec
    """(p,) The prior variance of v."""
    error: float
    """The expected squared error of a score of a new row."""
    cooperation: float
    """The posterior probability of the families that use the records of other tasks."""
    log_bayes_factor: float
    """The log Bayes factor of the average against the first prior, the ridge, without task-specific features."""


class _Prior(NamedTuple):
    """One prior of a ``_Table``, with the index of its family."""

    family: int
    span: slice
    """The indices of the prior's directions among all directions of the table."""
    combinations: Block
    """(a, k, r) The coefficient of each record in each of these directions, for each spread."""


class _Table:
    """All priors, factorised so that a few matrix products give their evidence for any targets."""

    def __init__(self, rows: Rows, families: Sequence[Family]) -> None:
        self.rows = rows
        products = rows.y.T @ rows.y
        self.redundancy = len(products) * np.square(products / np.trace(products)).sum() if products.any() else 1.0
        """The number of scores over their effective number. Absent classes and repeated targets add no evidence."""
        self.redundancy *= rows.repeats
        self.bases: list[Mat] = []
        self.fitted: list[Mat] = []
        """For each family, the share (a, eigenvectors) of each of its eigenvectors that v explains."""
        self.scores: list[Mat] = []
        """For each family, the scores (n c, k) that its records predict for the rows."""
        self.priors: list[_Prior] = []
        self._parts: list[tuple[Mat, ...]] = []
        for family in families:
            self._add_family(family)
        concatenated_parts = (np.concatenate(part, axis=-1) for part in zip(*self._parts, strict=True))
        self.solved, self.information, self.means, self.posterior_var, self._log_priors = concatenated_parts
        self._parts = []
        self._basis = np.hstack(self.bases)
        self._fitted = np.hstack(self.fitted)
        self._family_starts = np.cumsum([0, *(basis.shape[1] for basis in self.bases[:-1])])
        self._starts = [prior.span.start for prior in self.priors]
        self.families = np.array([prior.family for prior in self.priors])

    def _add_family(self, family: Family) -> None:
        """Factorise the priors of a ``family``, and append them to the table."""
        rows = self.rows
        n, c = rows.y.shape
        basis = family.basis
        grid = compute_posteriors(family.values, np.zeros_like(family.values), SPREADS)
        explained_shares = 1 - grid.prior_shares
        log_determinant = c / self.redundancy * grid.log_determinants[:, None, None]
        models = family.models.transpose(1, 0, 2).reshape(len(family.columns), -1)
        scores: Block = rows.predict(models, family.columns).reshape(n, -1, c).transpose(0, 2, 1)
        residual_scores = scores.reshape(n, -1) - basis @ (
            explained_shares[..., None] * (basis.T @ scores.reshape(n, -1))
        )
        scores = scores.reshape(n * c, -1)
        residual_scores = residual_scores.reshape(len(SPREADS), n * c, -1)
        products = scores.T @ residual_scores
        typical_products = _compute_typical_products(rows, family)
        for probability, combinations, is_mean in family.directions:
            count, rank, _ = combinations.shape
            score_sizes = np.sqrt(np.square(combinations @ scores.T).sum(axis=(1, 2)) / (rows.dof * c))
            typical_sizes = np.sqrt(np.vecdot(combinations @ typical_products, combinations).sum(axis=1))
            # A direction that few distinct rows hardly show must not be stretched until it explains their targets.
            score_sizes = np.maximum(score_sizes, typical_sizes / CHANCE_FACTOR)
            unit_combinations = combinations / np.where(score_sizes > 0, score_sizes, np.inf)[:, None, None]
            # In the eigenbasis of their information, the components of g are independent.
            information = (unit_combinations.reshape(count * rank, -1) @ products).reshape(
                -1, *unit_combinations.shape
            ) @ unit_combinations.mT
            information, rotation = np.linalg.eigh(information) if rank > 1 else (information, 1 + 0 * information)
            eigen_combinations = (
                (unit_combinations.mT @ rotation).transpose(0, 2, 1, 3).reshape(len(SPREADS), -1, count * rank)
            )
            information = np.maximum(information, 0).reshape(len(SPREADS), 1, -1)
            strengths = STRENGTHS[:, None] * (_MEAN_STRENGTH_FACTOR if is_mean else 1)
            direction_log_determinants = (
                np.log1p(strengths * information).reshape(len(SPREADS), -1, count, rank).sum(axis=3)
            )
            log_priors = (
                np.log(probability / count) + _LOG_SPREAD_PRIOR - (log_determinant + direction_log_determinants) / 2
            )
            means = np.tile(is_mean * score_sizes, (len(SPREADS), rank))
            variance = 1 / (1 / strengths + information)
            self._parts.append((residual_scores @ eigen_combinations, information[:, 0], means, variance, log_priors))
            offset = self.priors[-1].span.stop if self.priors else 0
            for start in range(0, count * rank, rank):
                span = slice(offset + start, offset + start + rank)
                self.priors.append(_Prior(len(self.bases), span, eigen_combinations[..., start : start + rank]))
        self.bases.append(basis)
        self.scores.append(scores)
        self.fitted.append(explained_shares)

    def compute_log_posteriors(self, y: Mat) -> tuple[Block, Block]:
        """Return the unnormalised log posteriors and the noise variances (a, s, priors) for targets ``y`` (n, c)."""
        coordinates = self._basis.T @ y
        dense_squares = np.add.reduceat(self._fitted * np.vecdot(coordinates, coordinates), self._family_starts, axis=1)
        products = y.ravel() @ self.solved
        innovations = products - self.means * self.information
        direction_squares = (self.means * (products + innovations))[:, None] + self.posterior_var * innovations[
            :, None
        ] ** 2
        residual_squares = (
            np.vdot(y, y)
            - dense_squares[:, None, self.families]
            - np.add.reduceat(direction_squares, self._starts, axis=2)
        )
        noise_vars, log_likelihoods = self.rows.estimate_noise(residual_squares + self.rows.outside)
        return self._log_priors + log_likelihoods / self.redundancy, noise_vars

    def solve(self, family: int, spread: int, y: Mat) -> Mat:
        """Return ``y`` (n, m) minus the part that v explains, for the family and the spread with these indices."""
        basis = self.bases[family]
        residuals: Mat = y - basis @ (self.fitted[family][spread][:, None] * (basis.T @ y))
        return residuals

    def estimate_components(self, span: slice, spread: int, strength: int, y: Mat) -> Vec:
        """Return the posterior mean (r,) of g, for the prior whose directions are at ``span``."""
        means = self.means[spread, span]
        innovations = y.ravel() @ self.solved[spread, :, span] - means * self.information[spread, span]
        components: Vec = means + self.posterior_var[spread, strength, span] * innovations
        return components


def _compute_typical_products(rows: Rows, family: Family) -> Mat:
    """Return the mean products (k, k) of the records' scores on new rows, if the features were independent.

    A feature that is constant in the rows gets the mean variance of all. The diagonal allows for rounding errors.
    """
    deviations = np.sqrt(np.where(rows.power > 0, rows.power, rows.power.mean())[family.columns])
    scaled_models = (family.models * deviations[:, None]).reshape(len(family.models), -1)
    products: Mat = scaled_models @ scaled_models.T / rows.y.shape[1]
    products += ROUNDING * products.trace() * np.eye(len(products))
    return products


def compute_log_evidence(rows: Rows, families: Sequence[Family]) -> float:
    """Return the log evidence of the ``families`` without task-specific features, up to a constant of the rows."""
    return float(np.logaddexp.reduce(_Table(rows, families).compute_log_posteriors(rows.y)[0].ravel()))


def merge_supports(rows: Rows, supports: Sequence[Support]) -> Family:
    """Return the family of the most probable of the ``supports``, weighted to carry the posterior mass of them all."""
    log_evidences = []
    for support in supports:
        explained_squares, log_determinants = rows.compute_evidence_terms(support.columns, support.variances, SPREADS)
        log_evidence = rows.estimate_noise(rows.squares - explained_squares)[1] - rows.y.shape[1] * log_determinants / 2
        log_evidences.append(np.logaddexp.reduce(_LOG_SPREAD_PRIOR.ravel() + log_evidence))
    best_support = supports[int(np.argmax(log_evidences))]
    weight = float(np.exp(np.array(log_evidences) - max(log_evidences)).sum())
    return make_plain_family(rows, best_support._replace(probability=weight * best_support.probability))


def average_priors(
    rows: Rows, families: Sequence[Family], rng: np.random.Generator, has_own_features: bool = True
) -> Average:
    """Return the posterior means over all priors of the ``families``, whose probabilities sum to 1, by Gibbs sampling.

    If ``has_own_features`` is false, there are no task-specific features, so b is 0.
    """
    table = _Table(rows, families)
    c = rows.y.shape[1]
    duals = np.zeros((len(families), *rows.y.shape))
    record_coefficients = [np.zeros(len(family.models)) for family in families]
    prior_variances = np.zeros(len(families))
    centre = np.zeros((len(rows.power), c))
    error = 0.0
    sweeps_without_own = 0
    cooperative_sweeps = 0
    base_log_posteriors, base_noise_vars = table.compute_log_posteriors(rows.y)
    base_cumulative_weights = _accumulate_weights(base_log_posteriors)
    for sweep in [*range(-_BURN_IN, SWEEPS // _CHAINS)] * _CHAINS:
        if sweep == -_BURN_IN:
            own_features = _OwnFeatures(rows)
        residuals: Mat = rows.y - own_features.scores
        log_posteriors, noise_vars = (
            table.compute_log_posteriors(residuals)
            if own_features.sizes.any()
            else (base_log_posteriors, base_noise_vars)
        )
        cumulative_weights = (
            base_cumulative_weights if log_posteriors is base_log_posteriors else _accumulate_weights(log_posteriors)
        )
        spread, strength, index = map(int, np.unravel_index(_draw_index(cumulative_weights, rng), log_posteriors.shape))
        family, span, combinations = table.priors[index]
        noise_var = noise_vars[spread, strength, index] * rows.dof * c / rng.chisquare(rows.dof * c)
        components = table.estimate_components(span, spread, strength, residuals)
        deviations = np.sqrt(noise_var * table.posterior_var[spread, strength, span])
        directions = table.scores[family] @ combinations[spread]
        residuals = rows.y
        if has_own_features:
            common_scores = directions @ (components + deviations * rng.standard_normal(len(components)))
            own_targets = rows.y - common_scores.reshape(-1, c)
            if sweep < 0 or sweep % _POOL_SWEEPS == 0:
                own_features.choose_pool(
                    table.solve(family, spread, np.hstack((own_targets, own_targets - own_features.scores)))
                )
            means, scores = own_features.resample(own_targets, table, family, spread, noise_var, rng)
            residuals = rows.y - scores
            centre[own_features.pool] += (sweep >= 0) * means
        if sweep < 0:
            continue
        components = table.estimate_components(span, spread, strength, residuals)
        residuals = residuals - (directions @ components).reshape(-1, c)
        duals[family] += SPREADS[spread] * table.solve(family, spread, residuals)
        record_coefficients[family] += combinations[spread] @ components
        noise_var = noise_vars[spread, strength, index]
        prior_variances[family] += SPREADS[spread] * noise_var
        own_feature_count = np.count_nonzero(own_features.sizes[:, 0])
        error += (
            noise_var * (rows.dof + 2 * own_feature_count) / max(rows.dof - table.fitted[family][spread].sum(), 1e-9)
        )
        sweeps_without_own += not own_feature_count
        cooperative_sweeps += bool(families[family].models.any())

    slopes = np.zeros(centre.shape)
    variances = np.zeros(len(centre))
    for family in np.flatnonzero(prior_variances).tolist():
        columns = families[family].columns
        centre[columns] += np.tensordot(record_coefficients[family], families[family].models, 1)
        slopes[columns] += families[family].variances[:, None] * rows.correlate(duals[family])[columns]
        variances[columns] += prior_variances[family] * families[family].variances
    # The evidence with own features is the evidence without them, divided by the posterior probability of having none.
    log_factor = (
        np.log(base_cumulative_weights[-1])
        + base_log_posteriors.max()
        - np.logaddexp.reduce(base_log_posteriors[..., 0].ravel())
    )
    log_factor -= np.log(sweeps_without_own / SWEEPS + 1e-100)
    posterior_means = (slopes + centre) / SWEEPS, centre / SWEEPS, variances / SWEEPS
    return Average(*posterior_means, error / SWEEPS, cooperative_sweeps / SWEEPS, float(log_factor))


class _OwnFeatures:
    """The sampler's state of the sparse part b, as slots that are empty or hold a feature and its weights."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._eligible = np.flatnonzero(rows.is_dense if rows.is_dense.any() else rows.power)
        self._slabs = SLAB_VARIANCES * rows.squares / (rows.dof * rows.y.shape[1] * rows.power[self._eligible].mean())
        self._features = np.full(min(MAX_OWN_FEATURES, len(self._eligible)), self._eligible[0])
        self.sizes = np.zeros((len(self._features), rows.y.shape[1]))
        self.scores = np.zeros(rows.y.shape)
        self._set_pool(self._eligible[: 2 * _POOL_SIZE])

    def _set_pool(self, pool: NDArray[np.intp]) -> None:
        """Make the features ``pool`` the candidates for the slots, and clear the cache of their solved columns."""
        self.pool = pool
        self._columns = self._rows.take(pool)
        self._solved: dict[tuple[int, int], Mat] = {}

    def choose_pool(self, residuals: Mat) -> None:
        """Choose as candidates the features in use and those most correlated with two ``residuals`` (n, 2 c)."""
        if len(self._eligible) <= 2 * _POOL_SIZE:
            return
        products = self._rows.correlate(residuals).T.take(self._eligible, axis=1)
        squares = np.square(products).reshape(2, -1, len(self._eligible)).sum(axis=1)
        strongest_indices = np.argpartition(-squares / self._rows.power[self._eligible], _POOL_SIZE)
        self._set_pool(np.union1d(self._eligible[strongest_indices[:, :_POOL_SIZE]], self._features))

    def resample(
        self, y: Mat, table: _Table, family: int, spread: int, noise_var: float, rng: np.random.Generator
    ) -> tuple[Mat, Mat]:
        """Resample each slot, and return the conditional mean (pool size, c) of b and its scores (n, c)."""
        residuals = y - self.scores
        pool = self.pool
        columns = self._columns
        if (family, spread) not in self._solved:
            self._solved[family, spread] = table.solve(family, spread, columns)
        precision_columns = self._solved[family, spread].T / (table.redundancy * noise_var)
        variances = 1 / (1 / self._slabs + np.vecdot(precision_columns, columns.T))
        log_odds = y.shape[1] / 2 * np.log(variances / self._slabs) - np.log(len(SLAB_VARIANCES) * len(self._eligible))
        conditional_mean = np.zeros((len(pool), y.shape[1]))
        log_weights = np.empty(variances.size + 1)
        gains = variances / 2
        is_filled = (self.sizes[:, 0] != 0).tolist()
        filled_count = sum(is_filled)
        slot = 0
        while slot < len(is_filled):
            if is_filled[slot]:
                residuals += columns[:, pool.searchsorted(self._features[slot]), None] * self.sizes[slot]
                self.sizes[slot] = 0
                filled_count -= 1
            products = precision_columns @ residuals
            log_weights[:-1] = (log_odds + gains * np.vecdot(products, products)).ravel()
            log_weights[-1] = math.log((len(is_filled) - filled_count) / (filled_count + _FEATURE_PSEUDO_COUNT))
            weights = np.exp(log_weights - log_weights.max())
            cumulative_weights = weights.cumsum()
            filled_weight, total_weight = cumulative_weights[-2:].tolist()
            # As long as slots stay empty, the next empty one has the same distribution.
            first_slot = slot
            position = rng.random() * total_weight
            while position > filled_weight and slot + 1 < len(is_filled) and not is_filled[slot + 1]:
                slot += 1
                position = rng.random() * total_weight
            factors = (weights[:-1].reshape(variances.shape) * variances).sum(axis=0)
            conditional_mean += (factors * ((slot + 1 - first_slot) / total_weight))[:, None] * products
            if position <= filled_weight:
                choice = int(cumulative_weights.searchsorted(position))
                pool_index = choice % len(pool)
                variance = variances.flat[choice]
                self._features[slot] = pool[pool_index]
                self.sizes[slot] = variance * products[pool_index] + np.sqrt(variance) * rng.standard_normal(y.shape[1])
                residuals -= columns[:, pool_index, None] * self.sizes[slot]
                filled_count += 1
            slot += 1
        self.scores = y - residuals
        return conditional_mean, columns @ conditional_mean


def _accumulate_weights(log_weights: Block) -> Vec:
    """Return the flat cumulative sums of the weights with these logarithms, scaled so that the largest weight is 1."""
    cumulative_weights: Vec = np.exp(log_weights - log_weights.max()).cumsum()
    return cumulative_weights


def _draw_index(cumulative_weights: Vec, rng: np.random.Generator) -> int:
    """Draw an index with a probability that is proportional to its weight."""
    return min(int(cumulative_weights.searchsorted(rng.random() * cumulative_weights[-1])), len(cumulative_weights) - 1)
