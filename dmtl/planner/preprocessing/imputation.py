"""The imputation of gaps, or missing values, guided by the population: the distribution of the ranks' column means."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, cached_property

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.data._gaps import KnownValues, Population, describe_observed_values, estimate_population
from dmtl.data.pool import Dataset
from dmtl.data.scale import Statistics, compute_statistics
from dmtl.data.sparse import get_stored_entries
from dmtl.data.split import fill_missing_features, is_training
from dmtl.inputs.advice import advise
from dmtl.planner.checks.data_warnings import get_column_name
from dmtl.planner.common.caches import bind_weakly, cache_on_instance
from dmtl.planner.preprocessing.disclosure import DisclosedRows


class ImputedRows(DisclosedRows):
    """Rows whose gaps are filled."""

    def _prepare_raw_data(self, rank: int, test_rows: NDArray[np.int64] | None = None) -> Dataset:
        """Return a rank's data after imputation and the covariate shift, but before standardisation."""
        data = self.get_unscaled_data(rank, test_rows)
        self._agree_on_population()  # A process without missing values must join the collective call too.
        if not self.is_complete and has_gaps(data):
            data = fill_missing_features(data, self._get_imputed_values(rank))
        return self.shift.shifted(data, rank, len(self.rows), self.config.seed) if self.shift else data

    def _get_imputed_values(self, rank: int) -> Vec:
        """Return the (p,) values that replace a rank's missing features. Raises ConfigError if a column has none."""
        imputed_values: Vec = self._imputed_values[rank]
        if np.isnan(imputed_values).any():
            column = get_column_name(self.pool, int(np.isnan(imputed_values).argmax()))
            label = self.get_unscaled_data(rank).label
            task = f" of {label!r}" if label else ""
            raise ConfigError(
                f"{column!r} has no value in the training rows{task}, and no other task tells a mean of it. Leave it "
                "out" + advise("data.drop", (column,), ": {}") + "."
            )
        return imputed_values

    @cached_property
    def _imputed_values(self) -> dict[int, Vec]:
        """The values that replace missing features, for each loaded rank. They are NaN if a column has no value."""
        ranks = sorted(self._loaded_ranks)
        observed_values = KnownValues(*map(np.array, zip(*map(self._describe_observed, ranks), strict=True)))
        if population := self._agree_on_population():
            if self._gate.is_active:  # A withheld mean would show in the model file and in the summaries.
                is_withheld = np.array([self.find_withheld_columns(rank)[:-1] for rank in ranks])
                observed_values = observed_values.mask_features(~is_withheld | np.isnan(population.mean))
            rows = population.compute_fill_values(observed_values, self.pool.missing == "shrunk")
        else:
            rows = np.where(observed_values.count > 0, observed_values.mean, np.nan)
        return dict(zip(ranks, rows, strict=True))

    @cached_property
    def _describe_observed(self) -> Callable[[int], KnownValues]:
        """A cached function from a rank to the statistics of the non-missing values in its training rows."""
        return cache(bind_weakly(self._measure_observed))

    def _measure_observed(self, rank: int) -> KnownValues:
        if not self.is_complete:
            return describe_observed_values(self.get_unscaled_data(rank).x)
        mean, variance = self._get_unscaled_statistics(rank)
        count = np.full(len(mean), np.count_nonzero(is_training(self.parts(rank))), np.float64)
        return KnownValues(mean, variance * count / count, count)

    @property
    def _has_population(self) -> bool:
        """Whether ranks exchange column means for imputation. This never depends on rows that others cannot see."""
        return not self._is_private and (bool(self.pool.missing) or not (self.local_rows_only or self.is_complete))

    @cache_on_instance
    def _agree_on_population(self) -> Population | None:
        """Return the distribution of the column means over all ranks, or None if imputation does not need it."""
        return estimate_population(self._gather_observed_values()) if self._has_population else None

    @cache_on_instance
    def _gather_observed_values(self) -> list[KnownValues]:
        """Gather the mean, variance and count of the non-missing values in each column of every rank."""

        def describe_rank(rank: int) -> KnownValues:
            if self._has_false_scales(rank):
                return KnownValues(*np.full((3, self.pool.x.shape[1]), np.inf))
            observed_values = self._describe_observed(rank)
            if not self._gate.is_active:
                return observed_values
            mean, variance = np.where(self.find_withheld_columns(rank)[:-1], np.nan, observed_values[:2])
            has_enough_values = (observed_values.count >= self.pool.min_count) & self.can_disclose(rank)
            return KnownValues(mean, variance, observed_values.count).mask_features(has_enough_values)

        return [KnownValues(*moments) for moments in self.allgather("known values", describe_rank)]

    def _has_gaps_to_ignore(self, rank: int) -> bool:
        """Return whether a rank has missing values whose imputations must not enter the scale."""
        return not self.is_complete and has_gaps(self.get_unscaled_data(rank))

    def _measure_without_gaps(self, rank: int) -> Statistics:
        """Return the statistics of a rank's observed values. Imputation would make a constant column vary slightly."""
        observed_values = self._describe_observed(rank)
        mean = np.where(observed_values.count > 0, observed_values.mean, self._get_imputed_values(rank))
        if not self.shift:
            return Statistics(mean, observed_values.variance)
        # A shift needs complete rows, and imputing the rank's own means adds no variation to them.
        data = fill_missing_features(self.get_unscaled_data(rank), mean)
        return compute_statistics(self.shift.shifted(data, rank, len(self.rows), self.config.seed).x)


def has_gaps(data: Dataset) -> bool:
    """Return whether a feature is missing in any row."""
    return any(np.isnan(get_stored_entries(part)).any() for part in (data.x, data.held_x, data.test_x))
