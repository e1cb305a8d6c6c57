"""The scales of features and targets: common ones, a rank's own, or those of ``--start-from``."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from dataclasses import replace
from functools import cached_property
from math import hypot
from typing import TYPE_CHECKING

import numpy as np

from dmtl.core._batched.values import each, number
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.pool import Dataset
from dmtl.data.scale import (
    STEEP_RATIO,
    Scale,
    Statistics,
    compute_common_scale,
    compute_deviation_ratios,
    compute_local_scale,
    compute_pixel_scale,
    compute_pooled_scale,
    compute_statistics,
    compute_steepness,
    is_scale_disputed,
    is_variation_hidden,
    rescale_targets,
    split_feature_blocks,
    standardise,
)
from dmtl.data.sparse import is_sparse
from dmtl.data.split import fill_missing_features
from dmtl.planner.checks.data_warnings import get_column_name
from dmtl.planner.common.caches import cache_on_instance
from dmtl.planner.common.saved_models import Model
from dmtl.planner.preprocessing.disclosure import Gather
from dmtl.planner.preprocessing.imputation import ImputedRows, has_gaps

if TYPE_CHECKING:
    from dmtl.planner.common.earlier_run import EarlierRun


class ScaledRows(ImputedRows):
    """Rows that are standardised."""

    @property
    def has_scale(self) -> bool:
        """Whether the rows can be scaled without a collective call, once ``agree_on_preprocessing`` has run.

        Here they always can.
        """
        return True

    @property
    def _has_pixels(self) -> bool:
        """Whether the rows are images, because their source says so or because the run rotates them."""
        is_rotated = (self.config.shift or {}).get("name") == "rotation"
        return bool(self.pool.image_shape) or is_rotated

    def _prepare_clean_data(self, rank: int) -> Dataset:
        """Return a rank's standardised data, before poisoning and the feature map."""
        return self._standardise_data(self._prepare_raw_data(rank), rank)

    def _standardise_data(self, data: Dataset, rank: int) -> Dataset:
        """Return a rank's raw data, which may be overwritten, on the earlier run's, the common or its own scale."""
        data = rescale_targets(data, *self.get_target_units(rank, data.y))
        if self.config.start_from:  # The earlier models are valid only on the earlier scale.
            return standardise(data, self._find_earlier_scale(rank))
        if self.config.standardise == "none":
            return data
        scale = self._agree_on_scale() or self._measure_own_scale(data.x, rank)
        if data.classes:
            data = replace(data, deviations=scale.deviation)
        if not self.pool.image_shape or self.shift or data.truth is not None:
            return standardise(data, scale)
        for images in (data.x, data.held_x, data.test_x):  # They are new, and a copy would double the time.
            images -= scale.mean
            images /= scale.deviation
        return data

    def _measure_own_scale(self, x: Mat, rank: int) -> Scale:
        """Return the scale of a rank's own training features ``x``. The pixels of images share one deviation."""
        observed_statistics = self._measure_without_gaps(rank) if self._has_gaps_to_ignore(rank) else None
        return (compute_pixel_scale([compute_statistics(x)]) if self._has_pixels else None) or compute_local_scale(
            x, strict=True, observed_statistics=observed_statistics
        )

    def get_feature_scaling(self, rank: int) -> tuple[Scale, Vec | None]:
        """Return the scale of a rank's features, and the values that replace missing ones; see ``Plan.scaling``."""
        is_imputed = self.pool.missing or (not self.is_complete and has_gaps(self.get_unscaled_data(rank)))
        imputed_values = self._get_imputed_values(rank) if is_imputed else None
        if self.config.start_from:
            scale = self._find_earlier_scale(rank)
        elif self.config.standardise == "none":
            scale = Scale(np.zeros(self.pool.x.shape[1]), np.ones(self.pool.x.shape[1]))
        else:
            scale = self._agree_on_scale()
        if scale:
            return scale, imputed_values
        data = self.get_unscaled_data(rank)
        if imputed_values is not None and has_gaps(data):
            data = fill_missing_features(data, imputed_values)
        return self._measure_own_scale(data.x, rank), imputed_values

    def get_target_units(self, rank: int, y: Vec | None = None) -> tuple[float, float]:
        """Return the offset and the unit of a rank's targets; see ``Plan.units``.

        ``y`` (m,) are the rank's training targets, if the caller has them already.
        """
        if model := self._find_earlier_model(rank):
            return model.facts.level, model.facts.unit
        if self.config.targets not in ("common", "own"):
            return 0.0, 1.0
        shared_scale = None if self.config.start_from else self._agree_on_target_scale()
        scale = shared_scale or compute_local_scale((self.get_unscaled_data(rank).y if y is None else y)[:, None])
        level = number(scale.mean[0])
        unit = number(scale.deviation[0])
        return (level, unit) if self.centred else (0.0, each(hypot, level, unit))

    @cache_on_instance
    def _agree_on_scale(self) -> Scale | None:
        """Return the scale of the features on which all ranks agree, or None if each rank has its own."""
        if self.config.standardise != "pooled":
            return self._agree_on_median_scale() if self.config.standardise == "common" else None
        counts = [values.count for values in self._gather_observed_values()]
        return self._drop_sparse_mean(compute_pooled_scale(self._gather_feature_statistics(), counts, self._has_pixels))

    def _agree_on_median_scale(self) -> Scale | None:
        """Return the scale of the features that a minority of the ranks cannot spoil."""
        statistics = self._gather_feature_statistics()
        if self._has_pixels:
            return compute_pixel_scale(statistics)
        scale = compute_common_scale(statistics, strict=True)
        if scale and self._gate.is_active and self.pool.schema:
            for feature in np.flatnonzero(scale.deviation == 1).tolist():  # No site has reported a variance.
                if get_column_name(self.pool, feature) in self.pool.schema.categories:
                    scale.deviation[feature] = 0.2  # That of a share of 4 %. With 1, priors would erase the effect.
        return self._drop_sparse_mean(scale)

    def _drop_sparse_mean(self, scale: Scale | None) -> Scale | None:
        """Return the scale without its mean if centring would make sparse rows dense. The intercept makes up for it."""
        return scale._replace(mean=np.zeros_like(scale.mean)) if scale and is_sparse(self.pool.x) else scale

    @cache_on_instance
    def find_steep_columns(self) -> Vec | None:
        """Return the ``compute_steepness`` of the tasks' features on the common scale, or None if none is steep."""
        if self.config.features or self.features or not (scale := self._get_median_scale_in_use()):
            return None
        steepness = compute_steepness(self._gather_feature_statistics(), scale)
        return steepness if (steepness > 1).any() else None

    def has_large_column(self) -> bool:
        """Return whether the common scale leaves a column of some rank large, by a few of its rows or by all."""
        if not (scale := self._get_median_scale_in_use()):
            return False
        statistics = self._gather_feature_statistics()
        blocks = split_feature_blocks(statistics)
        return any((compute_deviation_ratios(statistics, scale, block) > STEEP_RATIO**0.5).any() for block in blocks)

    def _get_median_scale_in_use(self) -> Scale | None:
        return self._agree_on_scale() if self.config.standardise == "common" and not self.config.start_from else None

    @cache_on_instance
    def _gather_feature_statistics(self) -> list[Statistics]:
        """Gather each rank's means and variances of the features, with NaN for those that it lacks or withholds."""
        observed_values = self._gather_observed_values() if self._has_population else None

        def is_measured(rank: int) -> Mask | bool:
            return True if not observed_values or observed_values[rank].count.all() else observed_values[rank].count > 0

        gather = self._send_statistics("features", slice(-1), self._make_feature_measure(), is_measured)
        return [Statistics(*moments) for moments in gather()]

    def _make_feature_measure(self) -> Callable[[int], Statistics]:
        """Return a function from a rank to the statistics of its features before they are scaled."""
        is_unchanged = self.is_complete and not self.shift
        measure_rank = (
            self._get_unscaled_statistics
            if is_unchanged
            else self._make_measure(self._prepare_raw_data, lambda data: data.x)
        )
        data = weakref.proxy(self)
        return lambda rank: data._measure_without_gaps(rank) if data._has_gaps_to_ignore(rank) else measure_rank(rank)

    @cache_on_instance
    def _agree_on_target_scale(self) -> Scale | None:
        """Return the scale of the targets on which all ranks agree, or None if there is no common one."""
        if self.config.targets != "common":
            return None
        return compute_common_scale(self._gather_target_statistics())

    @cache_on_instance
    def _gather_target_statistics(self) -> list[Statistics]:
        gather = self._send_target_statistics()
        return [Statistics(*moments) for moments in gather()]

    def _send_target_statistics(self) -> Gather:
        """Queue the statistics of the targets for the next collective call, and return a function that gathers them."""
        measure_rank = self._make_measure(self.get_unscaled_data, lambda data: data.y[:, None].astype(np.float64))
        return self._send_statistics("targets", slice(-1, None), measure_rank)

    def list_disputed_scales(self) -> list[str]:
        """Return the settings, of ``standardise`` and ``targets``, whose common scale fails for too many ranks.

        See ``is_scale_disputed`` for the test. The call is collective.
        """
        gathers = {"standardise": self._gather_feature_statistics, "targets": self._gather_target_statistics}
        return [
            name
            for name, gather in gathers.items()
            if getattr(self.config, name) == "common" and is_scale_disputed(gather())
        ]

    def has_flattened_targets(self) -> bool:
        """Return whether targets have a common scale on which those of many ranks look constant. It is collective."""
        return self.config.targets == "common" and is_variation_hidden(self._gather_target_statistics())

    def _find_earlier_scale(self, rank: int) -> Scale | None:
        """Return a rank's feature scale in the earlier run, or None for a new task if there was no common scale."""
        model = self._find_earlier_model(rank)
        if model and len(model.mean) != self.pool.x.shape[1]:
            raise ConfigError(
                f"--start-from {self.config.start_from}: that run had {len(model.mean)} features, and these data have "
                f"{self.pool.x.shape[1]}. Use the same."
            )
        return Scale(model.mean, model.deviation) if model else None

    def _find_earlier_model(self, rank: int) -> Model | None:
        """Return the model of ``--start-from`` whose scales a rank reuses, or None if there is none."""
        return self._earlier_run.find_scale_model(self.get_label(rank)) if self.config.start_from else None

    @cached_property
    def _earlier_run(self) -> EarlierRun:
        from dmtl.planner.common.earlier_run import EarlierRun  # Other runs need not load it.

        return EarlierRun(self.config.start_from)
