"""The posterior mean of a task's slopes over many priors, and over a few features of its own.

Under one prior, w = U'g + v + b. The components g along the common directions U are normal, and so is v, with the
variances of a family; both are integrated out, as is the noise variance, in whose units they are. The sparse part b has
a spike-and-slab prior. A Gibbs sampler alternates between the prior and b, and averages conditional means.
Axes: n rows, c scores, p features, a spreads, s strengths.

George and McCulloch, "Variable selection via Gibbs sampling", JASA 88, 1993.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._empirical_bayes.candidates import Family, Support, make_plain_family
from dmtl.algorithms._empirical_bayes.rows import Rows
from dmtl.core.types import Block, Mat, Vec

__all__ = ["Average", "average_priors", "merge_supports"]

SPREADS = np.geomspace(0.003, 3e4, 13)
"""variances that v adds to a score, over that of the noise"""
STRENGTHS = np.array([0.5, 2.0, 8.0, 32.0])
"""the same for g; around a mean they are ``_NEAR_MEAN`` times as large"""
SLABS = np.array([[0.03], [0.25]])
"""variances that one own feature adds to a score, over that of the targets"""
SLOTS = 12
"""most own features"""
SWEEPS = 48
_CHAINS = 2
"""They share the sweeps. A single chain can stay for all of them on own features that fit a few rows by chance."""
_BURN_IN = 6
_NEAR_MEAN = 0.03
_NEW_FEATURE = 0.3
"""with u own features, a slot is filled with the odds (u + 0.3) / (SLOTS - u): a beta-binomial prior"""
_POOL = 64
"""features with the largest correlations that a sweep considers, for each of two residuals"""
_POOL_SWEEPS = 4
"""sweeps that share a pool after the burn-in; choosing it is the only part of a sweep that reads all columns"""
_LOG_SPREAD_PRIOR = np.log(np.sqrt(SPREADS) / (1 + SPREADS))[:, None, None]


class Average(NamedTuple):
    """Posterior means."""

    slopes: Mat
    """(p, c) w"""
    centre: Mat
    """(p, c) U'g + b"""
    variances: Vec
    """(p,) the prior variance of v"""
    error: float
    """the squared error of a score of a new row"""
    cooperation: float
    """the probability of the families that use records"""
    log_bayes_factor: float
    """of all priors against the first, alone"""


class _Prior(NamedTuple):
    family: int
    span: slice
    """its directions among those of the table"""
    combinations: Block
    """(a, k, r) the records in these directions"""


class _Table:
    """All priors, in a form that gives their evidence for any targets by a few products."""

    def __init__(self, rows: Rows, families: Sequence[Family]) -> None:
        self.rows = rows
        products = rows.y.T @ rows.y
        self.redundancy = len(products) * np.square(products / np.trace(products)).sum() if products.any() else 1.0
        """The number of scores over their effective number. Absent classes and repeated targets are no evidence."""
        self.redundancy *= rows.repeats
        self.bases: list[Mat] = []
        self.fitted: list[Mat] = []
        """(a, r) the share of each eigenvector of a family that v explains"""
        self.scores: list[Mat] = []
        """(n c, k) those of the records of each family"""
        self.priors: list[_Prior] = []
        self._parts: list[tuple[Mat, ...]] = []
        for family in families:
            self._add_family(family)
        merged = (np.concatenate(part, axis=-1) for part in zip(*self._parts, strict=True))
        self.solved, self.information, self.means, self.posterior_var, self._log_priors = merged
        self._parts = []
        self._basis = np.hstack(self.bases)
        self._fitted = np.hstack(self.fitted)
        self._family_starts = np.cumsum([0, *(basis.shape[1] for basis in self.bases[:-1])])
        self._starts = [prior.span.start for prior in self.priors]
        self.families = np.array([prior.family for prior in self.priors])

    def _add_family(self, family: Family) -> None:
        rows = self.rows
        n, c = rows.y.shape
        values = family.values
        basis = family.basis
        fitted = 1 - 1 / (1 + SPREADS[:, None] * values)
        log_determinant = c / self.redundancy * np.log1p(SPREADS[:, None] * values).sum(axis=1)[:, None, None]
        models = family.models.transpose(1, 0, 2).reshape(len(family.columns), -1)
        scores: Block = rows.predict(models, family.columns).reshape(n, -1, c).transpose(0, 2, 1)
        solved = scores.reshape(n, -1) - basis @ (fitted[..., None] * (basis.T @ scores.reshape(n, -1)))
        scores = scores.reshape(n * c, -1)
        solved = solved.reshape(len(SPREADS), n * c, -1)
        products = scores.T @ solved
        for probability, combinations, is_mean in family.directions:
            count, rank, _ = combinations.shape
            sizes = np.sqrt(np.square(combinations @ scores.T).sum(axis=(1, 2)) / (rows.dof * c))
            scaled = combinations / np.where(sizes > 0, sizes, np.inf)[:, None, None]
            # In the eigenbasis of their information, the components of g are independent.
            information = (scaled.reshape(count * rank, -1) @ products).reshape(-1, *scaled.shape) @ scaled.mT
            information, rotation = np.linalg.eigh(information) if rank > 1 else (information, 1 + 0 * information)
            rotated = (scaled.mT @ rotation).transpose(0, 2, 1, 3).reshape(len(SPREADS), -1, count * rank)
            information = np.maximum(information, 0).reshape(len(SPREADS), 1, -1)
            strengths = STRENGTHS[:, None] * (_NEAR_MEAN if is_mean else 1)
            volumes = np.log1p(strengths * information).reshape(len(SPREADS), -1, count, rank).sum(axis=3)
            log_priors = np.log(probability / count) + _LOG_SPREAD_PRIOR - (log_determinant + volumes) / 2
            means = np.tile(is_mean * sizes, (len(SPREADS), rank))
            variance = 1 / (1 / strengths + information)
            self._parts.append((solved @ rotated, information[:, 0], means, variance, log_priors))
            first = self.priors[-1].span.stop if self.priors else 0
            for start in range(0, count * rank, rank):
                span = slice(first + start, first + start + rank)
                self.priors.append(_Prior(len(self.bases), span, rotated[..., start : start + rank]))
        self.bases.append(basis)
        self.scores.append(scores)
        self.fitted.append(fitted)

    def weigh(self, y: Mat) -> tuple[Block, Block]:
        """Return the log posterior of each prior for the targets ``y`` (n, c), and its noise variance (a, s, .)."""
        rotated = self._basis.T @ y
        explained = np.add.reduceat(self._fitted * np.vecdot(rotated, rotated), self._family_starts, axis=1)
        products = y.ravel() @ self.solved
        pulls = products - self.means * self.information
        along = (self.means * (products + pulls))[:, None] + self.posterior_var * pulls[:, None] ** 2
        squares = np.vdot(y, y) - explained[:, None, self.families] - np.add.reduceat(along, self._starts, axis=2)
        noise_vars, log_likelihoods = self.rows.estimate_noise(squares + self.rows.outside)
        return self._log_priors + log_likelihoods / self.redundancy, noise_vars

    def solve(self, family: int, spread: int, y: Mat) -> Mat:
        """Return ``y`` (n, .) without what v explains of it."""
        basis = self.bases[family]
        residuals: Mat = y - basis @ (self.fitted[family][spread][:, None] * (basis.T @ y))
        return residuals

    def estimate_components(self, span: slice, spread: int, strength: int, y: Mat) -> Vec:
        """Return the posterior mean (r,) of g."""
        means = self.means[spread, span]
        pulls = y.ravel() @ self.solved[spread, :, span] - means * self.information[spread, span]
        components: Vec = means + self.posterior_var[spread, strength, span] * pulls
        return components


def merge_supports(rows: Rows, supports: Sequence[Support]) -> Family:
    """Return the family of the most probable of some ``supports``, with the posterior weight of them all."""
    logs = []
    for support in supports:
        explained, log_determinants = rows.explain(support.columns, support.variances, SPREADS)
        log_evidence = rows.estimate_noise(rows.squares - explained)[1] - rows.y.shape[1] * log_determinants / 2
        logs.append(np.logaddexp.reduce(_LOG_SPREAD_PRIOR.ravel() + log_evidence))
    best = supports[int(np.argmax(logs))]
    weight = float(np.exp(np.array(logs) - max(logs)).sum())
    return make_plain_family(rows, best._replace(probability=weight * best.probability))


def average_priors(rows: Rows, families: Sequence[Family], rng: np.random.Generator, has_own: bool = True) -> Average:
    """Return the posterior means under these priors, whose probabilities sum to 1; without ``has_own``, b is 0."""
    table = _Table(rows, families)
    c = rows.y.shape[1]
    duals = np.zeros((len(families), *rows.y.shape))
    amounts = [np.zeros(len(family.models)) for family in families]
    prior_variances = np.zeros(len(families))
    centre = np.zeros((len(rows.power), c))
    error = 0.0
    sweeps_without_own = 0
    cooperative_sweeps = 0
    first_logs, first_noise_vars = table.weigh(rows.y)
    first_sums = _accumulate(first_logs)
    for sweep in [*range(-_BURN_IN, SWEEPS // _CHAINS)] * _CHAINS:
        if sweep == -_BURN_IN:
            own = _OwnFeatures(rows)
        residuals: Mat = rows.y - own.scores
        logs, noise_vars = table.weigh(residuals) if own.sizes.any() else (first_logs, first_noise_vars)
        sums = first_sums if logs is first_logs else _accumulate(logs)
        spread, strength, index = map(int, np.unravel_index(_draw(sums, rng), logs.shape))
        family, span, combinations = table.priors[index]
        noise_var = noise_vars[spread, strength, index] * rows.dof * c / rng.chisquare(rows.dof * c)
        components = table.estimate_components(span, spread, strength, residuals)
        deviations = np.sqrt(noise_var * table.posterior_var[spread, strength, span])
        directions = table.scores[family] @ combinations[spread]
        residuals = rows.y
        if has_own:
            common = directions @ (components + deviations * rng.standard_normal(len(components)))
            unexplained = rows.y - common.reshape(-1, c)
            if sweep < 0 or sweep % _POOL_SWEEPS == 0:
                own.choose_pool(table.solve(family, spread, np.hstack((unexplained, unexplained - own.scores))))
            means, scores = own.resample(unexplained, table, family, spread, noise_var, rng)
            residuals = rows.y - scores
            centre[own.pool] += (sweep >= 0) * means
        if sweep < 0:
            continue
        components = table.estimate_components(span, spread, strength, residuals)
        residuals = residuals - (directions @ components).reshape(-1, c)
        duals[family] += SPREADS[spread] * table.solve(family, spread, residuals)
        amounts[family] += combinations[spread] @ components
        noise_var = noise_vars[spread, strength, index]
        prior_variances[family] += SPREADS[spread] * noise_var
        used = np.count_nonzero(own.sizes[:, 0])
        error += noise_var * (rows.dof + 2 * used) / max(rows.dof - table.fitted[family][spread].sum(), 1e-9)
        sweeps_without_own += not used
        cooperative_sweeps += bool(families[family].models.any())

    slopes = np.zeros(centre.shape)
    variances = np.zeros(len(centre))
    for family in np.flatnonzero(prior_variances).tolist():
        columns = families[family].columns
        centre[columns] += np.tensordot(amounts[family], families[family].models, 1)
        slopes[columns] += families[family].variances[:, None] * rows.correlate(duals[family])[columns]
        variances[columns] += prior_variances[family] * families[family].variances
    # The evidence with own features is that without them, over the posterior probability of having none.
    log_factor = np.log(first_sums[-1]) + first_logs.max() - np.logaddexp.reduce(first_logs[..., 0].ravel())
    log_factor -= np.log(sweeps_without_own / SWEEPS + 1e-100)
    parts = (slopes + centre) / SWEEPS, centre / SWEEPS, variances / SWEEPS
    return Average(*parts, error / SWEEPS, cooperative_sweeps / SWEEPS, float(log_factor))


class _OwnFeatures:
    """The sampler's state of b: slots that are empty, or hold a feature and its weights."""

    def __init__(self, rows: Rows) -> None:
        self._rows = rows
        self._eligible = np.flatnonzero(rows.is_dense if rows.is_dense.any() else rows.power)
        self._slabs = SLABS * rows.squares / (rows.dof * rows.y.shape[1] * rows.power[self._eligible].mean())
        self._features = np.full(min(SLOTS, len(self._eligible)), self._eligible[0])
        self.sizes = np.zeros((len(self._features), rows.y.shape[1]))
        self.scores = np.zeros(rows.y.shape)
        self._set_pool(self._eligible[: 2 * _POOL])

    def _set_pool(self, pool: NDArray[np.intp]) -> None:
        self.pool = pool
        self._columns = self._rows.take(pool)
        self._solved: dict[tuple[int, int], Mat] = {}

    def choose_pool(self, solved: Mat) -> None:
        """Consider the features in use, and those that correlate most with one of two residuals (n, 2 c)."""
        if len(self._eligible) <= 2 * _POOL:
            return
        products = self._rows.correlate(solved).T.take(self._eligible, axis=1)
        squares = np.square(products).reshape(2, -1, len(self._eligible)).sum(axis=1)
        strongest = np.argpartition(-squares / self._rows.power[self._eligible], _POOL)
        self._set_pool(np.union1d(self._eligible[strongest[:, :_POOL]], self._features))

    def resample(
        self, y: Mat, table: _Table, family: int, spread: int, noise_var: float, rng: np.random.Generator
    ) -> tuple[Mat, Mat]:
        """Draw each slot anew; return the conditional mean of b on the pool (k, c), and its scores."""
        residuals = y - self.scores
        pool = self.pool
        columns = self._columns
        if (family, spread) not in self._solved:
            self._solved[family, spread] = table.solve(family, spread, columns)
        solved = self._solved[family, spread].T / (table.redundancy * noise_var)
        variances = 1 / (1 / self._slabs + np.vecdot(solved, columns.T))
        log_odds = y.shape[1] / 2 * np.log(variances / self._slabs) - np.log(len(SLABS) * len(self._eligible))
        total = np.zeros((len(pool), y.shape[1]))
        logs = np.empty(variances.size + 1)
        gains = variances / 2
        is_filled = (self.sizes[:, 0] != 0).tolist()
        used = sum(is_filled)
        slot = 0
        while slot < len(is_filled):
            if is_filled[slot]:
                residuals += columns[:, pool.searchsorted(self._features[slot]), None] * self.sizes[slot]
                self.sizes[slot] = 0
                used -= 1
            products = solved @ residuals
            logs[:-1] = (log_odds + gains * np.vecdot(products, products)).ravel()
            logs[-1] = math.log((len(is_filled) - used) / (used + _NEW_FEATURE))
            weights = np.exp(logs - logs.max())
            sums = weights.cumsum()
            filled_weight, whole_weight = sums[-2:].tolist()
            # As long as slots stay empty, the next empty one has the same distribution.
            first_slot = slot
            position = rng.random() * whole_weight
            while position > filled_weight and slot + 1 < len(is_filled) and not is_filled[slot + 1]:
                slot += 1
                position = rng.random() * whole_weight
            factors = (weights[:-1].reshape(variances.shape) * variances).sum(axis=0)
            total += (factors * ((slot + 1 - first_slot) / whole_weight))[:, None] * products
            if position <= filled_weight:
                choice = int(sums.searchsorted(position))
                chosen = choice % len(pool)
                variance = variances.flat[choice]
                self._features[slot] = pool[chosen]
                self.sizes[slot] = variance * products[chosen] + np.sqrt(variance) * rng.standard_normal(y.shape[1])
                residuals -= columns[:, chosen, None] * self.sizes[slot]
                used += 1
            slot += 1
        self.scores = y - residuals
        return total, columns @ total


def _accumulate(logs: Block) -> Vec:
    sums: Vec = np.exp(logs - logs.max()).cumsum()
    return sums


def _draw(sums: Vec, rng: np.random.Generator) -> int:
    """Return a random index, given the cumulative ``sums`` of the weights."""
    return min(int(sums.searchsorted(rng.random() * sums[-1])), len(sums) - 1)
