"""Preprocessing: the rows of each rank are split, imputed, shifted, standardised, poisoned and mapped to features.

The pool holds all rows that this process has read, and the dictionary is the feature map of ``--features auto``.

Quantities that all ranks share, such as the scale of the features, come from a few statistics that each rank sends.
These all pass through ``Datasets.allgather``, and so through the disclosure rules of ``disclosure.gate``. In a job of
several processes the methods ``agree_on_...`` and ``_gather_...`` are therefore collective on their first call.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Iterator, Sequence
from dataclasses import fields, replace
from typing import Any

import msgspec
import numpy as np

from dmtl.core._observations import COUNT_LOSSES, LINEAR_LOSSES
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Mat, Vec
from dmtl.data._auto_features import coarsen_report, is_dictionary, make_dictionary, make_empty_report
from dmtl.data._dictionary import Dictionary, agree_on_marginals, describe_marginals
from dmtl.data.collective import ROWS
from dmtl.data.pool import Dataset
from dmtl.data.sparse import is_costly_as_array
from dmtl.data.split import cast_dataset, count_repeats, replace_training_rows
from dmtl.inputs.text import quote_names
from dmtl.planner.checks.data_warnings import warn_of_large_inputs, warn_of_missing_values, warn_of_scales
from dmtl.planner.common.caches import cache_on_instance
from dmtl.planner.preprocessing.baseline import BaselineRows
from dmtl.planner.preprocessing.hashing import HashedRows
from dmtl.planner.preprocessing.scales import is_scale_part_of_model
from dmtl.planner.preprocessing.scaling import ScaledRows


class Datasets(ScaledRows, HashedRows):
    """The data of all ranks for one fraction of held-out rows."""

    def list_warnings(self) -> list[str]:
        """Return warnings about the user's columns, equal in all processes; call ``agree_on_preprocessing`` first."""
        if not (self.pool.schema or self.pool.missing):
            return []
        names = [self.get_label(rank) for rank in range(len(self.rows))]
        warnings = (
            warn_of_missing_values(self.pool, names, self._gather_observed_values()) if self._has_population else []
        )
        if self.config.start_from:
            if new_tasks := self._gather_new_tasks():
                warnings.append(f"new tasks begin at the mean of the earlier models: {quote_names(new_tasks)}.")
        elif scale := self._agree_on_scale():
            if self.config.standardise == "pooled":  # One task in other units would make all others look wrong.
                scale = self._agree_on_median_scale() or scale
            warnings += warn_of_scales(self.pool, names, self._gather_feature_statistics(), scale)
            if (self.config.task or {}).get("name") in ("mlp", "torch") and not self._has_pixels:
                warnings += warn_of_large_inputs(self.pool, names, self._gather_feature_statistics(), scale)
        return warnings

    def agree_on_preprocessing(self) -> None:
        """Compute the common scales, the means for imputation and the feature map. All processes must call it."""
        if self.own and self.local_rows_only:
            self.own.send_ahead(ROWS, lambda rank: self._hash_rows([rank])[0])
        if self.config.targets == "common" and not self.config.start_from:
            self._send_target_statistics()
        self._queue_baseline_statistics()
        self._agree_on_population()
        if self.config.start_from:
            self._gather_new_tasks()
        else:
            self._agree_on_scale()
            self._agree_on_target_scale()
        self.agree_on_dictionary()

    @cache_on_instance
    def prepare_baseline(self) -> Datasets | None:
        """Return the data on which the baseline of learning alone is fitted, or None if the run has no baseline.

        The result is this object or a ``_BaselineData``. The baseline keeps the scale of the run if that scale is part
        of the model, or comes from ``--start-from``. Sites with disclosure limits send no extra statistics, so they
        have a baseline only if the run uses the common scale and holds out no rows. A stream keeps its
        ``--standardise`` too, because the common scale would show later rows to the baseline alone.
        """
        config = self.config
        if not config.baseline:
            return None
        is_common = config.standardise == "common"
        is_linear = (config.task or {}).get("name") in LINEAR_LOSSES
        if not is_linear or config.start_from or is_dictionary(config.features):
            return self
        if not is_common and (config.stream or is_scale_part_of_model(config.task, config.features)):
            return self
        has_usual_scale = is_common and not config.held_out
        if has_usual_scale and not any(map(self._has_false_scales, self.byzantine)):
            return self
        if self._gate.is_active or self._is_private:
            return self if has_usual_scale else None
        members: dict[str, Any] = {member.name: getattr(self, member.name) for member in fields(self)}
        members["config"] = msgspec.structs.replace(config, standardise="common", held_out=0.0)
        members["byzantine"] = {}
        members["uses_evidence"] = True
        return _BaselineData(**members, run=weakref.proxy(self))

    def _queue_baseline_statistics(self) -> None:
        """Queue any statistics that only the baseline needs, to be sent with the next collective call."""
        if self.own and (baseline := self.prepare_baseline()) and baseline is not self:
            baseline.agree_on_preprocessing()

    @cache_on_instance
    def _gather_new_tasks(self) -> list[str]:
        """Return the names of the tasks that have no model in the run of ``--start-from``.

        Each process checks its own ranks, because its folder may lack the models of other ranks.
        """

        def is_new(rank: int) -> bool:
            return self.get_label(rank) not in self._earlier_run.models

        flags = self.own.ask("new task", is_new, bool) if self.own else map(is_new, self.ranks)
        return [self.get_label(rank) for rank, is_new_task in enumerate(flags) if is_new_task]

    @cache_on_instance
    def agree_on_dictionary(self) -> Dictionary | None:
        """Return the map of ``--features auto``, on which all ranks agree; None for other features."""
        if not is_dictionary(self.config.features):
            return None
        if self.config.start_from:
            marginals = self._earlier_run.get_marginals()
        else:
            reports = self.allgather("marginals", lambda rank: [self._report_marginals(rank).ravel()])
            marginals = agree_on_marginals([report.reshape(-1, self.pool.x.shape[1]) for (report,) in reports])
        return make_dictionary(marginals, self.feature_seed, self.pool.classes)

    @property
    def feature_seed(self) -> int:
        """The seed of the feature map. A run that starts from models with ``--features auto`` reuses their seed."""
        is_seed_reused = self.config.start_from and self._earlier_run.marginals is not None
        return self._earlier_run.seed if is_seed_reused else self.config.seed

    def _report_marginals(self, rank: int) -> Mat:
        """Return a rank's report on the marginal distribution of each feature, for ``--features auto``."""
        data = self._prepare_clean_data(rank)  # An attacker, too, must join the collective calls for the scale.
        if self._has_false_scales(rank) or not self.can_disclose(rank):
            return make_empty_report(data.x.shape[1])
        # With the held-out rows, the trials of --tune and the final run get dictionaries of the same size.
        rows = np.vstack((data.x, data.held_x))
        unit_count = self._count_training_units(rank) if self.pool.has_groups and self._gate.is_active else len(rows)
        return coarsen_report(describe_marginals(rows), unit_count, self.pool.min_count)

    def gather_row_hashes(self) -> list[str]:
        """Return a hash of the rows of each rank. Processes that read the same data compute all hashes locally."""
        if self.own and self.local_rows_only:
            self._queue_baseline_statistics()
            return self.own.ask(ROWS, lambda rank: self._hash_rows([rank])[0], str)
        ranks = range(len(self.rows))
        blocks = [ranks[start : start + self.block_size] for start in ranks[:: self.block_size]]
        return [digest for block in blocks for digest in self._hash_rows(block)]

    def prepare_dataset(
        self, rank: int, is_alone: bool = False, must_blend: bool = False, has_whole_groups: bool = False
    ) -> Dataset:
        """Return a rank's local data as its task sees them. A rank that ``is_alone`` has no rows to hide."""
        data = (
            self._prepare_with_common_test_set(rank)
            if self.config.test_set == "common"
            else self._prepare_clean_data(rank)
        )
        features = self.agree_on_dictionary() or self.features
        if self.thins_groups and not has_whole_groups:
            data = self._thin_stream(data, rank, features)
        if must_blend or (self.guards_models and not is_alone):
            data = self._blend_exposed_rows(data, rank, features)
        if rank in self.byzantine and (poison := self.byzantine[rank].poison):
            if (source := poison.source(rank, len(self.rows))) != rank:
                data = replace_training_rows(data, self._prepare_clean_data(source))
            from dmtl.data.poison import LabelFlip, reverse_counts  # Runs without poison need not load it.

            rng = make_rng(self.config.seed, Purpose.POISON, rank)
            if type(poison) is LabelFlip and (self.config.task or {}).get("name") in COUNT_LOSSES:
                data = reverse_counts(data, poison.share, rng)
            else:
                data = poison(data, rng)
        if self.can_discount_groups and (self.uses_evidence or is_alone):
            data = replace(data, discounts_groups=True, discount_min_count=1 if is_alone else self.pool.min_count)
        if features:
            from dmtl.data.features import map_features

            data = map_features(data, features)
        return cast_dataset(data, self.config.dtype)

    @property
    def can_discount_groups(self) -> bool:
        """Whether a likelihood must allow for stated groups. A stream thins them instead."""
        return self.pool.has_groups and not (self.pool.is_nested or self.config.stream)

    @property
    def thins_groups(self) -> bool:
        """Whether a stream leaves out rows of stated groups if they are much alike; see ``thinning``."""
        return bool(self.config.stream) and self.pool.has_groups

    def _thin_stream(self, data: Dataset, rank: int, features: Callable[[Mat], Mat] | None) -> Dataset:
        """Return a rank's data with the rows that its stream takes, and keep a note for its site."""
        from dmtl.data.features import map_features  # Runs without groups need not load these.
        from dmtl.planner.preprocessing.thinning import (
            WHOLE_GROUPS_NOTE,
            describe_thinning,
            limit_group_size,
            thin_groups,
        )

        loss = (self.config.task or {}).get("name")
        if loss not in (*LINEAR_LOSSES, "hinge") or is_costly_as_array(data.x):
            self.thinning_notes[rank] = WHOLE_GROUPS_NOTE
            return data
        max_size = limit_group_size(map_features(data, features) if features else data, loss in COUNT_LOSSES)
        if max_size is None:
            return data
        thinned_data = thin_groups(data, max_size)
        self.thinning_notes[rank] = describe_thinning(len(thinned_data.y), len(data.y), max_size)
        return thinned_data

    def _prepare_with_common_test_set(self, rank: int) -> Dataset:
        """Return a rank's unpoisoned data with the test rows of all ranks. Images on one scale are prepared once."""
        pool = self.pool
        is_single_image_task = pool.image_shape and pool.classes and pool.task_count == 1
        if not is_single_image_task or self.shift or self.config.start_from or not self._agree_on_scale():
            return self._standardise_data(self._prepare_raw_data(rank, self._common_test_rows), rank)
        return replace(
            self._prepare_clean_data(rank), test_x=self._scale_test_images(), test_y=pool.y[self._common_test_rows]
        )

    @cache_on_instance
    def _scale_test_images(self) -> Mat:
        """Return the standardised images of the common test set, which all ranks of this process share."""
        return self._standardise_data(
            self._prepare_raw_data(self.ranks[0], self._common_test_rows), self.ranks[0]
        ).test_x

    def make_node_batches(self, ranks: Sequence[int]) -> Iterator[tuple[list[int], Dataset]]:
        """Yield groups of these ranks, each with one ``Batched`` data set that omits names, truth and origin.

        A rank is in no group if its rows need special treatment, or if few other ranks have as many rows.
        """
        has_own_steps = self.config.features or self.features or self.config.start_from or self.guards_models
        if not (has_own_steps or self.can_discount_groups or self.thins_groups or self.config.test_set == "common"):
            batchable_ranks = [rank for rank in ranks if not (self._is_poisoned(rank) or self._has_repeats(rank))]
            for group, data in self._make_raw_batches(batchable_ranks):
                yield group, cast_dataset(self._standardise_data(data, group[0]), self.config.dtype)

    def _has_repeats(self, rank: int) -> bool:
        """Return whether some rows of a rank repeat one observation, by being a group with a single target value."""
        rows = self.rows[rank]
        return count_repeats(self.pool.y[rows], self.pool.group[rows]) > 1

    def _is_poisoned(self, rank: int) -> bool:
        return rank in self.byzantine and bool(self.byzantine[rank].poison)

    def blend_unsent_rows(self, rank: int) -> Dataset | None:
        """Return the blended data of a rank that learns from rare rows because it sends no models, or else None."""
        if self.sends_models or not self._hides_rows:
            return None
        x, blended = self.prepare_dataset(rank).x, self.prepare_dataset(rank, must_blend=True)
        return blended if blended.x.shape != x.shape or (blended.x != x).sum() else None

    def first_model(self, rank: int, parameter_count: int) -> Vec:
        """Return a rank's initial model from ``--start-from``; raise ConfigError if it has the wrong size."""
        model = self._earlier_run.first_model(self.get_label(rank))
        if len(model) != parameter_count:
            raise ConfigError(
                f"--start-from {self.config.start_from}: the model of {self.get_label(rank)!r} has {len(model)} "
                f"parameters and this task has {parameter_count}. Use the same features and the same --loss."
            )
        return model


class _BaselineData(BaselineRows, Datasets):
    """The data of all ranks on the scale of the baseline."""
