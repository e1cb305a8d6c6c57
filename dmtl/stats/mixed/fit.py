"""The fit of the population to the summaries that a rank holds.

A summary is the quadratic form of one task's loss, given as a few pseudo-rows. The used tasks are those that were not
rejected for their units. A camp is a cluster of tasks that resemble each other more than the population implies, and
the rivals of a prior are the priors from such clusters. ``WIDTHS`` are factors of the covariance between tasks.

The fit is a pure function of the summaries. So ranks that hold the same summaries get bitwise equal results, and in one
process they share the computation.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import numpy as np
from numpy.typing import NDArray

from dmtl.core.arrays import Block, Mask, Mat, Vec
from dmtl.stats.mixed import screen
from dmtl.stats.mixed.camps import MIN_CAMP_SIZE, Fitted, find_camp, is_scaled_copy
from dmtl.stats.mixed.classical import estimate_classical
from dmtl.stats.mixed.common_slopes import NO_COMMON_SLOPES, compute_cost_ratios, fit_common_slopes, measure_flattening
from dmtl.stats.mixed.dispersion import estimate_dispersion
from dmtl.stats.mixed.groups import Strata, measure_strata
from dmtl.stats.mixed.marginal import MANY_PARAMETERS, MANY_ROWS, Batch, eigendecompose_in_batches
from dmtl.stats.mixed.population import MAX_ITERATIONS, WIDTHS, Scales, estimate_population
from dmtl.stats.mixed.summary import LARGEST_NUMBER, ROUNDING, Design, PseudoRows, Tasks, stack_tasks
from dmtl.stats.mixed.units import Units, find_other_units
from dmtl.stats.mixed.unseen import compute_attested_sizes, measure_reaches

WIDTH_COUNTS = np.array([0.5, 4.0, 0.5, 0.15, 0.05, 0.02, 0.01])
"""The Dirichlet prior of the shares of ``WIDTHS``."""
MAX_CAMPS = 4
FEW_TASKS = 8
WIDE_FEATURES = 50
"""With at most ``FEW_TASKS`` tasks and more than this many features, the fit is repeated without each task."""
LATENT_VARIANCE = 3.0
"""The value that stands for the variance of the targets where these are classes or counts."""
COLLINEAR_SHARE = 0.01
"""A column is collinear if others leave less than this share of its variance. Its slope is then ten times as large."""


class Prior(NamedTuple):
    """The prior of one task's model, estimated from the other tasks."""

    mean: Vec
    """(d,) The mean of the population."""
    between: Mat
    """(d, d) The covariance between tasks."""
    uncertainty: Mat
    """(d, d) The covariance of the mean."""
    width_shares: Vec
    """The probability of each of ``WIDTHS``."""
    noise: float
    """The typical noise variance."""
    noise_freedom: float
    """The degrees of freedom with which the tasks' noise variances scatter around the typical one."""
    dispersion: float = 0.0
    """See ``dmtl.stats.mixed.dispersion``."""
    rivals: tuple[Prior, ...] = ()
    """The priors from separate groups of the other tasks, if these groups disagree."""
    has_majority: bool = True
    """Whether the prior rests on enough agreeing tasks for the screen to be reliable."""
    attested_sizes: Vec = np.full(1, LARGEST_NUMBER)
    """(d,) The largest size of each slope in directions that a task's rows do not determine; see ``unseen``."""
    reaches: Vec = np.full(1, LARGEST_NUMBER)
    """(d,) How far each column's values reach from the typical one; see ``unseen``."""
    common_slopes: Mat = NO_COMMON_SLOPES
    """(3, p) The common slope of each column, its cost ratio, and the evidence of flattening; see ``common_slopes``."""
    column_variances: Vec = np.zeros(1)
    """(p,) How much each feature usually varies within a task."""


class _Group(NamedTuple):
    """A subset of the tasks of a fit, with a population that is fitted to these tasks only."""

    members: NDArray[np.int64]
    """The indices of the tasks, in ascending order."""
    fit: Fit
    camp: int = 0
    """The number of the camp. Groups that differ only in scale have the same number."""

    def compute_prior(self, task: int | None, task_count: int) -> Prior:
        """Return the prior from the group's members other than ``task``.

        The prior has a majority if ``task`` is a member and the group has over half of all ``task_count`` tasks.
        """
        index = int(np.searchsorted(self.members, task or 0))
        is_member = index < len(self.members) and self.members[index] == task
        has_majority = bool(is_member) and 2 * len(self.members) > task_count
        return self.fit.compute_base_prior(index if is_member else None)._replace(has_majority=has_majority)


class Fit:
    """The population that is fitted to the summaries of n tasks.

    The iteration works on features that are centred and scaled robustly. ``to_model`` (d, d) takes its vectors to the
    coordinates of the ranks' models, to whose intercept ``origin`` (d,) is added.
    """

    def __init__(self, summaries: Sequence[PseudoRows], design: Design) -> None:
        self.design = design
        self._means_without: dict[int, tuple[Vec, Mat]] = {}
        raw_tasks = stack_tasks(summaries)
        self._summaries = summaries
        self.given_columns = screen.describe_columns(raw_tasks, design, unit=0.0)
        """The statistics of the uncentred features.

        Beside the majority's means, other tasks' columns may look constant.
        """
        self.to_model = _make_standardising_map(self.given_columns, design)
        x = raw_tasks.x @ self.to_model
        self.origin = _fit_median_intercept(raw_tasks._replace(x=x), design)
        self.tasks = raw_tasks._replace(x=x, y=raw_tasks.y - x @ self.origin)
        del raw_tasks, x  # Each is as large as all summaries.
        self.units = find_other_units(self.tasks, design)
        self.used: Mask = ~self.units.rejected if design.robust else np.ones(len(summaries), np.bool_)
        """(n,) The tasks that enter the iteration."""
        self._change_coordinates(_make_rescaling_map(self.tasks, self.units, design))
        self._change_coordinates(_make_decorrelating_map(self.tasks.select(self.used), design))
        self.screened = self.tasks.select(self.used)
        self.scales = _find_scales(self.screened, design)
        if design.is_classical:
            self.independent = estimate_classical(self.screened, design, self.scales)
            self.estimate = self.independent
            return
        if design.robust:
            self.screened = screen.cap_information(self.screened, design)
        self.independent, self.estimate = estimate_population(self.screened, design, self.scales)

    def _change_coordinates(self, transform: Mat | None) -> None:
        """Multiply the tasks' pseudo-rows and ``to_model`` by a ``transform`` (d, d), unless it is None."""
        if transform is not None:
            self.to_model = self.to_model @ transform
            self.tasks = self.tasks._replace(x=self.tasks.x @ transform)

    def compute_prior(self, task: int | None) -> Prior:
        """Return the prior of ``task`` from the other tasks, with its rivals. None means a task outside the fit."""
        rivals = [group.compute_prior(task, len(self.used)) for group in self._groups]
        return self.compute_base_prior(task)._replace(rivals=tuple(rivals), has_majority=self.has_majority)

    @cached_property
    def has_majority(self) -> bool:
        """Whether at most a quarter of the tasks are rejected or outside the largest camp, as the screen assumes."""
        members = self.camps[0] if self.camps else slice(None)
        return bool(len(self.used) - self.used[members].sum() <= len(self.used) // 4)

    def compute_base_prior(self, task: int | None) -> Prior:
        """Return the prior from all tasks other than ``task``, without rivals. None leaves out no task."""
        return self._outside_prior if task is None else self._build_prior_without(task)

    @cached_property
    def _outside_prior(self) -> Prior:
        """The prior of a task that is not part of the fit, without rivals."""
        return self._build_prior_without(None)

    def _build_prior_without(self, task: int | None) -> Prior:
        """Return the prior without ``task`` and without rivals, in the coordinates of the ranks' models."""
        estimate = self.estimate
        other_fit = self if task is None else self._refit_without(task)
        mean, between_covariance, mean_covariance = other_fit.leave_task_out(task if other_fit is self else None)
        if task is not None and self.used[task] and estimate.opposition is not None:
            # The screen has kept such a task from widening the population, but it may be honest and have the opposite
            # slopes, which lie twice the mean away.
            reversal = 2 * mean * self.design.is_slope * self.scales.varying
            if lost_weight := 1 - estimate.opposition[self._used_indices[task]]:
                between_covariance = between_covariance + lost_weight * np.outer(reversal, reversal)
        return Prior(
            other_fit.origin + other_fit.to_model @ mean,
            other_fit.convert_covariance(between_covariance),
            other_fit.convert_covariance(mean_covariance),
            self.width_shares,
            estimate.noise,
            estimate.noise_dof,
            self.dispersion,
            attested_sizes=self._attested_sizes,
            reaches=self._reaches,
            common_slopes=self._common_slopes,
            column_variances=self._column_variances,
        )

    @cached_property
    def _column_variances(self) -> Vec:
        return screen.compute_upper_quartile(self.given_columns.variances)

    @cached_property
    def _reaches(self) -> Vec:
        return measure_reaches(self.given_columns, self.design)

    @cached_property
    def _attested_sizes(self) -> Vec:
        """(d,) The size of each slope that over a fifth of the tasks find, or a huge number if the screen is off."""
        if not self.design.robust:
            return np.full(self.design.parameters, LARGEST_NUMBER)
        from_columns = _make_standardising_map(self.given_columns, self.design)
        return compute_attested_sizes(
            self.tasks, self.estimate, self.to_model, from_columns, self.scales.target_variance, self.design
        )

    @cached_property
    def _common_slopes(self) -> Mat:
        """(3, p) The slopes of a model in which only intercepts differ, their cost ratios and their log Bayes factors.

        All are 0 where the fit offers no such candidate; see ``common_slopes``.
        """
        design = self.design
        # Probabilities and mapped features are bounded, and a user who names the random slopes has chosen the model.
        is_bounded = design.family in ("bernoulli", "categorical") or design.groups
        if is_bounded or design.random is not None or not design.has_intercept:
            return NO_COMMON_SLOPES
        cost_ratios = compute_cost_ratios(self.given_columns, self.tasks.rows, design)
        if not cost_ratios.any():
            return np.repeat(NO_COMMON_SLOPES, len(cost_ratios), axis=1)
        slopes = fit_common_slopes(self.tasks, self.units, self.to_model, design)
        log_factors = measure_flattening(self.given_columns.variances[self.used], self.estimate, cost_ratios > 0)
        return np.array([slopes, cost_ratios, log_factors])

    def _refit_without(self, task: int) -> Fit:
        """Return a new fit without ``task`` if a few tasks have many features, and otherwise this fit.

        ``leave_task_out`` keeps the variance of each feature. Among few tasks these variances follow the chance
        correlations of each task, so a task's rows would confirm their own noise.
        """
        design = self.design
        is_wide = design.features > max(self.tasks.rows[task], WIDE_FEATURES)
        if design.robust and design.is_exact and is_wide and 1 < len(self.used) <= FEW_TASKS:
            with suppress(np.linalg.LinAlgError):
                return Fit([*self._summaries[:task], *self._summaries[task + 1 :]], design)
        return self

    def leave_task_out(self, task: int | None) -> tuple[Vec, Mat, Mat]:
        """Return the mean, the covariance between tasks and the covariance of the mean, all without ``task``.

        The task is removed by Woodbury's identity, without a new fit. The classical model leaves out no task, and takes
        the mean as known.
        """
        estimate = self.estimate
        mean = estimate.mean
        if self.design.is_classical:  # The classical predictor takes the fitted mean as known.
            return mean.value, estimate.covariance(), np.zeros_like(mean.covariance)
        if task is None or not self.used[task]:
            return mean.value, estimate.covariance(), mean.covariance
        index = self._used_indices[task]
        mean_value, covariance = self._means_without.get(index) or self._estimate_mean_without(index)
        # Camps and priors both need this result. It is cached where it is slow and takes little more memory than the
        # rows.
        if estimate.rows.x.shape[1] >= max(MANY_ROWS, self.design.parameters / 2):
            self._means_without[index] = mean_value, covariance
        return mean_value, estimate.covariance(index), covariance

    def _estimate_mean_without(self, index: int) -> tuple[Vec, Mat]:
        """Return the population mean and its covariance without the used task that has this ``index``."""
        estimate = self.estimate
        mean = estimate.mean
        x = estimate.rows.x[index]
        x = x[: self.screened.ranks[index] if len(x) >= MANY_ROWS else None] * np.sqrt(estimate.weights[index])
        cross_covariance = x @ mean.covariance
        residual_matrix = (1 + 1e-12) * np.eye(len(x)) - cross_covariance @ x.T
        covariance = mean.covariance + cross_covariance.T @ np.linalg.solve(residual_matrix, cross_covariance)
        mean_value = mean.value - estimate.weights[index] * covariance @ mean.scores[index]
        return mean_value, covariance

    @cached_property
    def _used_indices(self) -> list[int]:
        """The index of each task among the tasks that are used."""
        indices: list[int] = (np.cumsum(self.used) - 1).tolist()
        return indices

    @cached_property
    def camps(self) -> list[NDArray[np.int64]]:
        """The members of each camp, the largest camp first. The list is empty if the tasks form a single camp."""
        members: dict[int, list[int]] = {}
        for group in self._groups:
            members.setdefault(group.camp, []).extend(group.members)
        return sorted(map(np.sort, members.values()), key=len, reverse=True) if len(members) > 1 else []

    @cached_property
    def _groups(self) -> tuple[_Group, ...]:
        """The groups into which the tasks fall. There are none if the tasks are one population or the screen is off.

        A group is divided into its clearest camp and the rest, as long as it has one.
        """
        if not self.design.robust:
            return ()
        queue = [_Group(np.arange(len(self.used)), self)]
        groups: list[_Group] = []
        while queue:
            group = queue.pop(0)
            group_count = len(groups) + len(queue) + 1
            parts = self._split_group(group, new_camp=group_count) if group_count < MAX_CAMPS else []
            queue += parts
            if not parts and group.fit is not self:
                groups.append(group)
        return tuple(groups)

    @cached_property
    def _clearest_camp(self) -> Mask | None:
        """(n,) Whether each task belongs to the camp with the most evidence, or None if there is no camp."""
        noises = self.expand_to_all_tasks(self.estimate.noises, 0.0)
        population = noises, self.estimate.diagonal, self.width_shares, self.leave_task_out
        return find_camp(Fitted(self.tasks, self.given_columns.variances, self.design, *population))

    def _split_group(self, group: _Group, new_camp: int) -> list[_Group]:
        """Return the clearest camp of a ``group`` and its other tasks as groups, or an empty list if none is found.

        The smaller part gets the number ``new_camp``, unless it consists of a few outliers or differs only in scale. A
        part with a single task is dropped.
        """
        fit = group.fit
        with suppress(np.linalg.LinAlgError), np.errstate(all="ignore"):  # Hostile numbers can break the arithmetic.
            if (is_member := fit._clearest_camp) is not None:
                parts = sorted((group.members[is_member], group.members[~is_member]), key=len, reverse=True)
                fits = [
                    fit_population([self._summaries[task] for task in part], self.design)
                    for part in parts
                    if len(part) > 1
                ]
                models = np.array(
                    [np.linalg.solve(fit.to_model, part_fit.compute_base_prior(None).mean) for part_fit in fits]
                )
                noises = np.array([part_fit.estimate.noise for part_fit in fits])
                is_few_outliers = len(parts[1]) < np.clip(len(is_member) / 10, 2, MIN_CAMP_SIZE)
                is_one_camp = is_few_outliers or is_scaled_copy(fit.screened, self.design, models, noises, fit.tasks)
                return [*map(_Group, parts, fits, (group.camp, group.camp if is_one_camp else new_camp))]
        return []

    @cached_property
    def dispersion(self) -> float:
        """The dispersion that the tasks share, or 0 if the design has none."""
        if self.design.dispersion == "none":
            return 0.0
        sums = self._dispersion_sums
        return estimate_dispersion(sums, self.strata, self.screened.rows, self.estimate.weights, self.design)

    @cached_property
    def _dispersion_sums(self) -> Mat:
        sums: Mat = np.array([summary.dispersion_sums for summary in self._summaries])[self.used]
        return sums

    @cached_property
    def strata(self) -> Strata | None:
        """The tasks' scores and information on the variance of their groups of rows, or None without groups."""
        if self.design.is_exact or not self.design.has_noise:
            return None
        tasks = self.tasks.select(self.used)
        return measure_strata(tasks, self._dispersion_sums, self.estimate, self.to_model, self.origin)

    def expand_to_all_tasks(self, values: Vec, fill_value: float) -> Vec:
        """Return an array (n,) with the ``values`` of the used tasks, and ``fill_value`` for the rejected ones."""
        all_values = np.full(len(self.used), fill_value)
        all_values[self.used] = values
        return all_values

    @cached_property
    def columns(self) -> screen.Columns:
        """The means and variances of the centred and scaled features of all tasks."""
        return screen.describe_columns(self.tasks, self.design)

    def convert_covariance(self, covariance: Mat) -> Mat:
        """Return a covariance (d, d) in the coordinates of the ranks' models."""
        model_covariance: Mat = self._compact_to_model @ covariance @ self._compact_to_model.T
        return model_covariance

    @cached_property
    def _compact_to_model(self) -> Any:
        """The nearly diagonal ``to_model``, as a sparse matrix if it is large."""
        if self.design.features <= MANY_PARAMETERS:
            return self.to_model
        from scipy.sparse import csr_array

        return csr_array(self.to_model)

    @cached_property
    def width_shares(self) -> Vec:
        """The shares of ``WIDTHS`` among the tasks, by expectation maximisation; each task has one vote."""
        if self.design.is_classical:
            return np.where(WIDTHS == 1, 1.0, 0.0)
        estimate = self.estimate

        def compute_covariances(batch: Batch) -> Block:
            loadings = estimate.compute_loadings(batch)
            return loadings @ loadings.mT

        eigenvalues, eigenvectors = eigendecompose_in_batches(
            self.screened.ranks, self.screened.x.shape[1], compute_covariances
        )
        squares = np.square(estimate.mean.residuals[:, None, :] @ eigenvectors)
        variances = np.maximum(1 + (WIDTHS[:, None] - 1) * eigenvalues[:, None, :], 1e-12)
        log_evidence = -(np.log(variances) + squares / variances).sum(axis=2) / 2
        evidence = np.exp(log_evidence - log_evidence.max(axis=1, keepdims=True))
        shares: Vec = WIDTH_COUNTS / WIDTH_COUNTS.sum()
        for _ in range(MAX_ITERATIONS):
            memberships = evidence * shares / (evidence @ shares)[:, None]
            counts = memberships.sum(axis=0) + WIDTH_COUNTS
            shares = counts / counts.sum()
        return shares


_living_fits = WeakValueDictionary[tuple[int, ...], Fit]()
"""Fits by the ``id`` of their design and summaries. A fit holds these objects, so that no ``id`` is reused."""


def fit_population(summaries: Sequence[PseudoRows], design: Design) -> Fit:
    """Return the fit of the ``summaries``, which is computed unless the process still holds one of the same objects.

    The same honest camp recurs in an attacker's trials, and a rank without a majority returns to its first pass.
    """
    key = (id(design), *map(id, summaries))
    return _living_fits.get(key) or _living_fits.setdefault(key, Fit(tuple(summaries), design))


def _make_standardising_map(columns: screen.Columns, design: Design) -> Mat:
    """Return the map (d, d) from parameters of centred and scaled features to those of the given ones."""
    transform = np.eye(design.features)
    slope_indices = np.arange(columns.means.shape[1])
    centres = np.median(columns.means, axis=0)
    squares = columns.variances + (columns.means - centres) ** 2
    is_varying = squares > (1e-7 * centres) ** 2 + 1e-24
    scales = np.ones(len(slope_indices))
    if not design.groups:  # The scale of a mapped feature encodes its prior.
        for column in np.flatnonzero(is_varying.any(axis=0)):
            scales[column] = np.sqrt(screen.compute_upper_quartile(squares[is_varying[:, column], column]))
    transform[slope_indices, slope_indices] = 1 / scales
    if design.has_intercept:
        transform[-1, slope_indices] = -centres / scales
    return np.kron(transform, np.eye(design.scores))


def _make_rescaling_map(tasks: Tasks, units: Units, design: Design) -> Mat | None:
    """Return a map (d, d) that divides each column by its root mean square over the tasks, where that is above 1.

    The result is None for mapped features and for the classical model.

    The slopes of all columns share a prior. On the scale of the typical task, that prior would allow absurd predictions
    at the few tasks where a skewed column is large. A task whose size lies beyond a gap does not count.
    """
    if design.groups or design.is_classical:
        return None
    columns = screen.describe_columns(tasks, design)
    is_ordinary = ~units.is_unusual_feature & ~units.rejected[:, None]
    squares = ((columns.variances + columns.means**2) * is_ordinary).sum(axis=0) / len(is_ordinary)
    scales = np.ones(design.features)
    scales[: len(squares)] = np.sqrt(np.maximum(squares, 1.0))
    return np.diag(np.repeat(1 / scales, design.scores))


def _make_decorrelating_map(tasks: Tasks, design: Design) -> Mat | None:
    """Return a map (d, d) that replaces nearly collinear columns by their residuals on earlier columns, or None.

    A column is replaced only if its residual clearly explains a part of the targets.

    A year and its square are nearly the same column, so their slopes are huge and opposite, and the prior would shrink
    the curve away. Columns that differ by mere noise stay as they are, since there shrinking is right.
    """
    if design.scores > 1 or design.groups or not design.has_intercept or design.features > MANY_PARAMETERS:
        return None
    sizes = np.einsum("nrd,nrd->n", tasks.x, tasks.x)
    shares = np.minimum(1.0, np.median(sizes) / np.maximum(sizes, screen.TINY))
    rows = np.concatenate((tasks.x, tasks.y[:, :, None]), axis=2) * np.sqrt(shares)[:, None, None]
    gram = np.tensordot(rows, rows, ((0, 1), (0, 1)))
    gram[-1, -1] += shares @ tasks.residuals
    squares = np.diagonal(gram).copy()
    remainders = np.eye(len(gram))
    transform = np.eye(design.features)
    explained_squares = np.zeros(design.features)
    # Gram-Schmidt, with the constant first and the targets last.
    for column in np.roll(np.arange(design.features), 1):
        residual_square = gram[column, column]
        if residual_square <= ROUNDING * squares[column]:
            continue
        if residual_square < COLLINEAR_SHARE * squares[column] and column not in (design.random or ()):
            transform[:, column] = remainders[:-1, column] * np.sqrt(squares[column] / residual_square)
            explained_squares[column] = gram[column, -1] ** 2 / residual_square
        slopes = gram[column] / residual_square
        remainders -= np.outer(remainders[:, column], slopes)
        gram -= np.outer(gram[column], slopes)
    noise = max(gram[-1, -1], 0.0) / (shares @ tasks.rows) if design.has_noise else 1.0
    is_significant = explained_squares > screen.CLEAR_Z_SCORE**2 * noise
    return np.where(is_significant, transform, np.eye(design.features)) if is_significant.any() else None


def _fit_median_intercept(tasks: Tasks, design: Design) -> Vec:
    """Return the model (d,) that predicts the median of the tasks' mean targets; zeros for classes and counts."""
    origin = np.zeros(design.parameters)
    if design.has_noise and design.has_intercept:
        constant_column = tasks.x[:, :, -1]
        origin[-1] = np.median(
            np.vecdot(constant_column, tasks.y) / (np.vecdot(constant_column, constant_column) + screen.TINY)
        )
    return origin


def _find_scales(tasks: Tasks, design: Design) -> Scales:
    """Return the typical variances of targets and slopes, and a mask of the parameters that may differ by task."""
    columns = screen.describe_columns(tasks, design)
    squares = (np.vecdot(tasks.y, tasks.y) + tasks.residuals) / tasks.rows
    typical_square = float(screen.compute_upper_quartile(squares)) or float(squares.max()) or 1.0
    target_variance = typical_square if design.has_noise else LATENT_VARIANCE
    feature_variance = float(np.median((columns.variances + columns.means**2).sum(axis=1))) or 1.0
    # A slope cannot differ between tasks if its column hardly ever varies within one.
    is_varying = (columns.variances > 0).sum(axis=0) >= 2
    if design.random is not None:
        is_varying = np.isin(np.arange(len(is_varying)), design.random)
    if design.has_intercept:
        is_varying = np.append(is_varying, design.has_levels)
    return Scales(target_variance, target_variance / feature_variance, np.repeat(is_varying, design.scores))
