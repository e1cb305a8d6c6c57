"""Preprocessing: the rows of each rank are split, imputed, shifted, standardised, poisoned and mapped to features.

The pool holds all rows that this process has read, and a gap is a missing value. The population is the distribution of
the column means over all ranks, which guides imputation. The dictionary is the feature map of ``--features auto``.

Quantities that all ranks share, such as the scale of the features, come from a few statistics that each rank sends.
These all pass through ``Datasets.allgather``, and so through the disclosure rules of ``data._disclosure``. In a job of
several processes the methods ``agree_on_...`` and ``_gather_...`` are therefore collective on their first call. A
``Gate`` applies these rules, by which a rank with too few rows withholds its statistics.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import cache, cached_property, partial
from itertools import pairwise
from math import hypot
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl._inputs.text import quote_names
from dmtl.core._batched.groups import MIN_BATCH_NODES
from dmtl.core._batched.values import each, from_batch, number
from dmtl.core._observations import COUNT_LOSSES, LINEAR_LOSSES
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data._auto_features import coarsen_report, is_dictionary, make_dictionary, make_empty_report
from dmtl.data._dictionary import Dictionary, agree_on_marginals, describe_marginals
from dmtl.data._disclosure import ROWS_PER_PARAMETER, Gate
from dmtl.data._gaps import KnownValues, Population, describe_observed_values, estimate_population
from dmtl.data._repeats import count_repeats
from dmtl.data._shared_rows import draw_shared_parts
from dmtl.data.collective import ROWS, OwnRanks
from dmtl.data.features import map_features
from dmtl.data.pool import Dataset, Pool, Shift
from dmtl.data.scale import (
    Scale,
    Statistics,
    compute_common_scale,
    compute_local_scale,
    compute_pixel_scale,
    compute_statistics,
    is_scale_disputed,
    is_variation_hidden,
    rescale_targets,
    standardise,
)
from dmtl.data.sparse import get_storage_arrays, get_stored_entries, is_sparse
from dmtl.data.split import (
    FIRST_HALF,
    HELD_OUT,
    TEST,
    cast_dataset,
    divide_rows,
    divide_rows_batched,
    draw_parts,
    draw_parts_of_ranks,
    fill_missing_features,
    is_training,
    number_groups,
    replace_training_rows,
)
from dmtl.experiment._caches import BatchedCache, cache_on_instance
from dmtl.experiment._data_warnings import get_column_name, warn_of_missing_values, warn_of_scales
from dmtl.experiment._earlier_run import EarlierRun
from dmtl.experiment._planner.scales import is_scale_part_of_model
from dmtl.experiment.config import Config, get_true_format
from dmtl.experiment.rough import hash_distributed_rows, hash_rows_roughly
from dmtl.experiment.saved_models import Model
from dmtl.experiment.stages.data import NATURAL
from dmtl.experiment.stages.network import Byzantine
from dmtl.formats.table import FIRST_FORMAT_WITH_KEPT_CLASSES, FIRST_FORMAT_WITH_ONE_BASELINE

__all__ = ["Datasets"]

_Gather = Callable[[], Sequence[Sequence[Vec]]]

_BASELINE_TOPIC = "features of all training rows"
_MAX_BLOCK_ENTRIES = 2**18
"""The maximum number of data entries in a block of ranks, so that the block stays in the processor's cache."""
_MIN_STATISTICS_BATCH = 64
"""The minimum batch of ranks for statistics. Fewer take less time than checking that the batch is bitwise exact."""


@dataclass(frozen=True)
class Datasets:
    """The data of all ranks for one fraction of held-out rows; see ``Plan`` for the fields."""

    config: Config
    pool: Pool
    rows: list[NDArray[np.int64]]
    byzantine: Mapping[int, Byzantine]
    shift: Shift | None
    features: Callable[[Mat], Mat] | None
    own: OwnRanks | None
    local_rows_only: bool
    """Whether the pool holds only the rows of this process."""
    centred: bool
    """Whether the loss allows the mean of the targets to be subtracted."""
    has_halves: bool = True
    """Whether the training rows are divided into two random halves; otherwise the second one may be empty."""
    _withheld: dict[int, int] = field(default_factory=dict)
    """For each rank with too few rows to send a summary, the number of parameters of that summary."""

    def allgather(self, topic: str, statistic: Callable[[int], Sequence[Vec]]) -> Sequence[Sequence[Vec]]:
        """Gather a statistic of every rank. It is computed here, or received from the process of that rank.

        The statistic of a rank with too few rows is replaced by a placeholder; see ``Gate.mask_numbers``.
        """
        rank_arrays = self._defer_allgather(topic, statistic)()
        # Received arrays are copied, because they may be unaligned, and their sums could then round differently.
        return [[*map(np.array, array_list)] for array_list in rank_arrays] if self.own else rank_arrays

    def _defer_allgather(self, topic: str, statistic: Callable[[int], Sequence[Vec]]) -> _Gather:
        """Return a function that completes an ``allgather``. The values are sent with the next collective call."""

        def disclose_statistic(rank: int) -> Sequence[Vec]:
            arrays = statistic(rank)  # Every rank computes it, because that may be a collective call.
            return arrays if self.can_disclose(rank) else [*map(Gate.mask_numbers, arrays)]

        if self.own is None:
            return lambda: [disclose_statistic(rank) for rank in range(len(self.rows))]
        topic = f"{topic}, {self.config.held_out:g}"
        self.own.send_numbers_ahead(topic, disclose_statistic)
        return partial(self.own.ask_numbers, topic, disclose_statistic)

    def can_disclose(self, rank: int, parameter_count: int = 0) -> bool:
        """Return whether a local rank has enough rows to disclose a statistic.

        To disclose the sufficient statistics of a model, pass its ``parameter_count``. If the rank has too few
        rows, ``list_private_notes`` reports that to its site.
        """
        if not self._gate.is_active or self._gate.can_disclose(self._count_training_rows(rank), parameter_count):
            return True
        self._withheld[rank] = max(parameter_count, self._withheld.get(rank, 0))
        return False

    def list_private_notes(self, ranks: Sequence[int]) -> list[str]:
        """Return the notes that are shown only at the sites of these local ranks."""
        notes = []
        for rank in ranks:
            if not self.can_disclose(rank):
                requirement = (
                    f"min_count={self.pool.min_count} {'groups of ' if self.pool.is_nested else ''}training rows"
                )
                effect = "adds nothing to common statistics"
            elif rank in self._withheld:
                requirement = f"{ROWS_PER_PARAMETER} training rows for each of {self._withheld[rank]} parameters"
                effect = "sends no summary"
            else:
                continue
            notes.append(
                f"{self.get_label(rank)!r} has fewer than {requirement}, so it {effect}; it still learns from others"
            )
        return [*self.pool.private_notes, *notes] if self.ranks[0] in ranks else notes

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
            warnings += warn_of_scales(self.pool, names, self._gather_feature_statistics(), scale)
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
        have a baseline only if the run uses the common scale and holds out no rows.
        """
        config = self.config
        if not config.baseline or config.stream:
            return None
        is_common = config.standardise == "common"
        is_linear = (config.task or {}).get("name") in LINEAR_LOSSES
        if not is_linear or config.start_from or is_dictionary(config.features):
            return self
        if not is_common and is_scale_part_of_model(config.task, config.features):
            return self
        has_usual_scale = is_common and not config.held_out
        if has_usual_scale and not any(map(self._has_false_scales, self.byzantine)):
            return self
        if get_true_format(config) < FIRST_FORMAT_WITH_ONE_BASELINE:
            return self
        if self._gate.is_active:
            return self if has_usual_scale else None
        members: dict[str, Any] = {member.name: getattr(self, member.name) for member in fields(self)}
        members["config"] = msgspec.structs.replace(config, standardise="common", held_out=0.0, strict_scales=True)
        members["byzantine"] = {}
        return _BaselineData(**members, run=self)

    def _queue_baseline_statistics(self) -> None:
        """Queue any statistics that only the baseline needs, to be sent with the next collective call."""
        if self.own and (baseline := self.prepare_baseline()) and baseline is not self:
            baseline.agree_on_preprocessing()

    @property
    def has_scale(self) -> bool:
        """Whether the rows can be scaled without a collective call, once ``agree_on_preprocessing`` has run.

        Here they always can.
        """
        return True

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
        return coarsen_report(describe_marginals(rows), len(rows), self.pool.min_count)

    @cached_property
    def _gate(self) -> Gate:
        return Gate(self.pool.min_count)

    def _count_training_rows(self, rank: int) -> int:
        """Return the number of a rank's training rows with positive weight, or 0 if too few groups hold them."""
        is_training_row = is_training(self.parts(rank))
        if self.pool.weights is not None:
            is_training_row &= self.pool.weights[self.rows[rank]] > 0
        if self.pool.is_nested and not self._gate.can_disclose(
            len(np.unique(self.pool.group[self.rows[rank]][is_training_row]))
        ):
            return 0  # The rows of one or two patients would describe those patients.
        return int(is_training_row.sum())

    def is_attacker(self, rank: int) -> bool:
        """Return whether a rank has an attack. By default such a rank reports extreme statistics before round 0."""
        return rank in self.byzantine and self.byzantine[rank].attack is not None

    def _has_false_scales(self, rank: int) -> bool:
        """Return whether a rank is an attacker that reports extreme statistics in place of those of its rows."""
        return self.is_attacker(rank) and not self.config.truthful_scales

    def get_label(self, rank: int) -> str:
        """Return the name of a rank's task."""
        return self.pool.labels[rank] if self.config.partition == NATURAL and self.pool.labels else f"rank {rank}"

    @cache_on_instance
    def hash_roughly(self) -> str:
        """Return a hash of all rows that tolerates rounding errors. With several processes it may be collective."""
        if self.pool.whole_hash:
            return self.pool.whole_hash
        if self.own and self.local_rows_only:
            return hash_distributed_rows(self.pool, self.own)
        return hash_rows_roughly(self.pool, self.rows)

    def gather_row_hashes(self) -> list[str]:
        """Return a hash of the rows of each rank. Processes that read the same data compute all hashes locally."""
        if self.own and self.local_rows_only:
            self._queue_baseline_statistics()
            return self.own.ask(ROWS, lambda rank: self._hash_rows([rank])[0], str)
        ranks = range(len(self.rows))
        blocks = [ranks[start : start + self.block_size] for start in ranks[:: self.block_size]]
        return [digest for block in blocks for digest in self._hash_rows(block)]

    def _hash_rows(self, ranks: Sequence[int]) -> list[str]:
        """Return the hash of the rows of each of these local ranks, or only their count if they are too few."""
        pool = self.pool
        sizes = np.array([len(self.rows[rank]) for rank in ranks])
        rows = np.concatenate([self.rows[rank] for rank in ranks])
        rank_of_row = np.arange(len(ranks)).repeat(sizes)
        first_rows, groups = number_groups(pool.group[rows], rank_of_row)
        groups -= np.searchsorted(rank_of_row[first_rows], rank_of_row)  # Each rank numbers its groups from 0.
        optional_columns = [column[rows] for column in (pool.test, pool.weights, pool.exposure) if column is not None]
        x = pool.x[rows]
        columns = (pool.y[rows], pool.task[rows], groups, *optional_columns)
        digests = []
        for start, end in pairwise([0, *sizes.cumsum().tolist()]):
            digest = hashlib.sha256()
            features = x if len(ranks) == 1 else x[start:end]
            for array in (*get_storage_arrays(features), *[column[start:end] for column in columns]):
                digest.update(np.ascontiguousarray(array).data)
            # A few rows could be guessed from their hash.
            digests.append(digest.hexdigest() if self._gate.can_disclose(end - start) else f"{end - start} rows")
        return digests

    @cached_property
    def ranks(self) -> Sequence[int]:
        """The ranks of this process, in ascending order."""
        return self.own.ranks if self.own else range(len(self.rows))

    @cached_property
    def _loaded_ranks(self) -> set[int]:
        """The ranks whose rows are in the pool. The process of an omniscient attacker has more than its own."""
        return {*self.ranks, *(rank for rank, rows in enumerate(self.rows) if len(rows))}

    @cached_property
    def block_size(self) -> int:
        """The number of ranks that are processed at once. A larger block has more ranks with equally many rows."""
        cumulative_entries = np.cumsum(sorted(map(len, self.rows), reverse=True)) * (1 + self.pool.x.shape[1])
        return 1 if is_sparse(self.pool.x) else max(int(np.count_nonzero(cumulative_entries <= _MAX_BLOCK_ENTRIES)), 1)

    def prepare_dataset(self, rank: int) -> Dataset:
        """Return a rank's local data as its task sees them."""
        data = (
            self._prepare_with_common_test_set(rank)
            if self.config.test_set == "common"
            else self._prepare_clean_data(rank)
        )
        if rank in self.byzantine and (poison := self.byzantine[rank].poison):
            if (source := poison.source(rank, len(self.rows))) != rank:
                data = replace_training_rows(data, self._prepare_clean_data(source))
            from dmtl.data.poison import LabelFlip, reverse_counts  # Runs without poison need not load it.

            rng = make_rng(self.config.seed, Purpose.POISON, rank)
            if type(poison) is LabelFlip and (self.config.task or {}).get("name") in COUNT_LOSSES:
                data = reverse_counts(data, poison.share, rng)
            else:
                data = poison(data, rng)
        features = self.agree_on_dictionary() or self.features
        return cast_dataset(map_features(data, features) if features else data, self.config.dtype)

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

    @cached_property
    def _common_test_rows(self) -> NDArray[np.int64]:
        """The test rows of all ranks, Byzantine ones included, in the order of the pool."""
        if self.local_rows_only:
            raise CompatibilityError("the common test set needs the rows of all ranks here. Start it without mpirun.")
        return np.unique(np.concatenate([rows[self.parts(rank) == TEST] for rank, rows in enumerate(self.rows)]))

    def count_foreign_test_rows(self, rank: int) -> int:
        """Return the number of other ranks' test rows on which a rank is scored."""
        if self.config.test_set != "common":
            return 0
        return len(self._common_test_rows) - int(np.count_nonzero(self.parts(rank) == TEST))

    def make_node_batches(self, ranks: Sequence[int]) -> Iterator[tuple[list[int], Dataset]]:
        """Yield groups of these ranks, each with one ``Batched`` data set that omits names, truth and origin.

        A rank is in no group if its rows need special treatment, or if few other ranks have as many rows.
        """
        if not (self.config.features or self.features or self.config.start_from or self.config.test_set == "common"):
            batchable_ranks = [rank for rank in ranks if not (self._is_poisoned(rank) or self._has_repeats(rank))]
            for group, data in self._make_raw_batches(batchable_ranks):
                yield group, cast_dataset(self._standardise_data(data, group[0]), self.config.dtype)

    def _make_raw_batches(
        self, ranks: Sequence[int], min_size: int = MIN_BATCH_NODES
    ) -> Iterator[tuple[list[int], Dataset]]:
        """Yield groups of at least ``min_size`` ranks with equally many rows in each part, and their unscaled data."""
        is_weighted = self.pool.weights is not None or self.pool.exposure is not None
        if self.shift or is_weighted or not self.is_complete or is_sparse(self.pool.x) or self.pool.image_shape:
            return
        for group in _group_by_key(ranks, [len(self.rows[rank]) for rank in ranks], min_size):
            rows = np.array([self.rows[rank] for rank in group])
            parts = np.array([self.parts(rank) for rank in group])
            counts = zip(*[(parts == part).sum(axis=1).tolist() for part in (HELD_OUT, TEST)], strict=True)
            for indices in _group_by_key(range(len(group)), counts, min_size):
                yield [group[index] for index in indices], divide_rows_batched(self.pool, rows[indices], parts[indices])

    def _has_repeats(self, rank: int) -> bool:
        """Return whether some rows of a rank repeat one observation, by being a group with a single target value."""
        rows = self.rows[rank]
        return count_repeats(self.pool.y[rows], self.pool.group[rows]) > 1

    def _is_poisoned(self, rank: int) -> bool:
        return rank in self.byzantine and bool(self.byzantine[rank].poison)

    def _prepare_clean_data(self, rank: int) -> Dataset:
        """Return a rank's standardised data, before poisoning and the feature map."""
        return self._standardise_data(self._prepare_raw_data(rank), rank)

    def _standardise_data(self, data: Dataset, rank: int) -> Dataset:
        """Return a rank's data with scaled targets and features, on the earlier run's, the common or its own scale."""
        data = rescale_targets(data, *self.get_target_units(rank, data.y))
        if self.config.start_from:  # The earlier models are valid only on the earlier scale.
            return standardise(data, self._find_earlier_scale(rank))
        if self.config.standardise == "none":
            return data
        return standardise(data, self._agree_on_scale() or self._measure_own_scale(data.x, rank))

    def _measure_own_scale(self, x: Mat, rank: int) -> Scale:
        """Return the scale of a rank's own training features ``x``. The pixels of images share one deviation."""
        observed_statistics = self._measure_without_gaps(rank) if self._has_gaps_to_ignore(rank) else None
        is_strict = self.config.strict_scales
        return (compute_pixel_scale([compute_statistics(x)]) if self.pool.image_shape else None) or compute_local_scale(
            x, is_strict, observed_statistics
        )

    def _has_gaps_to_ignore(self, rank: int) -> bool:
        """Return whether a rank has missing values whose imputations must not enter the scale."""
        return self.config.strict_scales and not self.is_complete and _has_gaps(self.get_unscaled_data(rank))

    def _measure_without_gaps(self, rank: int) -> Statistics:
        """Return the statistics of a rank's observed values. Imputation would make a constant column vary slightly."""
        observed_values = self._describe_observed(rank)
        mean = np.where(observed_values.count > 0, observed_values.mean, self._get_imputed_values(rank))
        if not self.shift:
            return Statistics(mean, observed_values.variance)
        # A shift needs complete rows, and imputing the rank's own means adds no variation to them.
        data = fill_missing_features(self.get_unscaled_data(rank), mean)
        return compute_statistics(self.shift.shifted(data, rank, len(self.rows), self.config.seed).x)

    def _prepare_raw_data(self, rank: int, test_rows: NDArray[np.int64] | None = None) -> Dataset:
        """Return a rank's data after imputation and the covariate shift, but before standardisation."""
        data = self.get_unscaled_data(rank, test_rows)
        self._agree_on_population()  # A process without missing values must join the collective call too.
        if not self.is_complete and _has_gaps(data):
            data = fill_missing_features(data, self._get_imputed_values(rank))
        return self.shift.shifted(data, rank, len(self.rows), self.config.seed) if self.shift else data

    def get_unscaled_data(self, rank: int, test_rows: NDArray[np.int64] | None = None) -> Dataset:
        """Return a rank's rows as they were read, divided into training, held-out and test rows."""
        if self.local_rows_only and rank not in self._loaded_ranks:
            raise CompatibilityError(
                f"the rows of rank {rank} are on that rank alone, and the method or an attack needs them here. "
                f"Start it without mpirun."
            )
        return divide_rows(self.pool, self.rows[rank], self.parts(rank), test_rows)

    @cached_property
    def parts(self) -> Callable[[int], NDArray[np.int64]]:
        """A function from a rank to the part (training half, held-out or test) of each of its rows.

        It is cached, because both the scale and the task need it.
        """
        settings = self.config.test, self.config.held_out, self.config.seed
        if not (self.config.test or self.config.held_out or self.has_halves):
            return lambda rank: np.full(len(self.rows[rank]), FIRST_HALF, np.int64)
        must_keep_classes = get_true_format(self.config) >= FIRST_FORMAT_WITH_KEPT_CLASSES
        if self.config.shared_rows == "together":
            return draw_shared_parts(self.pool, self.rows, *settings, must_keep_classes).__getitem__

        def split_many(ranks: Sequence[int]) -> Iterable[tuple[int, NDArray[np.int64]]]:
            rows = [self.rows[rank] for rank in ranks]
            return zip(ranks, draw_parts_of_ranks(self.pool, rows, *settings, ranks, must_keep_classes), strict=True)

        def split_one(rank: int) -> NDArray[np.int64]:
            return draw_parts(self.pool, self.rows[rank], *settings, rank, must_keep_classes)

        return cache(BatchedCache(split_one, split_many, *self._ranks_and_block_size))

    @property
    def _ranks_and_block_size(self) -> tuple[Sequence[int], int]:
        return self.ranks, self.block_size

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
            # The mean of too few values would disclose them in the model file.
            observed_values = observed_values.mask_features(
                (observed_values.count >= self.pool.min_count) | np.isnan(population.mean)
            )
            rows = population.compute_fill_values(
                observed_values, self.pool.missing == "shrunk", keeps_constant=self.config.strict_scales
            )
        else:
            rows = np.where(observed_values.count > 0, observed_values.mean, np.nan)
        return dict(zip(ranks, rows, strict=True))

    @cached_property
    def _describe_observed(self) -> Callable[[int], KnownValues]:
        """A cached function from a rank to the statistics of the non-missing values in its training rows."""

        def describe_rank(rank: int) -> KnownValues:
            if not self.is_complete:
                return describe_observed_values(self.get_unscaled_data(rank).x)
            mean, variance = self._get_unscaled_statistics(rank)
            count = np.full(len(mean), np.count_nonzero(is_training(self.parts(rank))), np.float64)
            return KnownValues(mean, variance * count / count, count)

        return cache(describe_rank)

    @cached_property
    def _get_unscaled_statistics(self) -> Callable[[int], Statistics]:
        """A cached function from a rank to the statistics of its features as they were read."""
        return cache(self._make_measure(self.get_unscaled_data, lambda data: data.x))

    @property
    def _has_population(self) -> bool:
        """Whether ranks exchange column means for imputation. This never depends on rows that others cannot see."""
        return bool(self.pool.missing) or not (self.local_rows_only or self.is_complete)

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
            return observed_values.mask_features(
                (observed_values.count >= self.pool.min_count) & self.can_disclose(rank)
            )

        return [KnownValues(*moments) for moments in self.allgather("known values", describe_rank)]

    @cached_property
    def is_complete(self) -> bool:
        """Whether no feature is missing."""
        return self.pool.x.dtype == np.uint8 or not np.isnan(get_stored_entries(self.pool.x)).any()

    def get_feature_scaling(self, rank: int) -> tuple[Scale, Vec | None]:
        """Return the scale of a rank's features, and the values that replace missing ones; see ``Plan.scaling``."""
        is_imputed = self.pool.missing or (not self.is_complete and _has_gaps(self.get_unscaled_data(rank)))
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
        if imputed_values is not None and _has_gaps(data):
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
        if self.config.standardise != "common":
            return None
        if self.pool.image_shape:
            return compute_pixel_scale(self._gather_feature_statistics())
        is_robust = self.config.preprocessing == "robust"
        scale = compute_common_scale(self._gather_feature_statistics(), is_robust, self.config.strict_scales)
        # Centring would make sparse rows dense, and the intercept makes up for it.
        return scale._replace(mean=np.zeros_like(scale.mean)) if scale and is_sparse(self.pool.x) else scale

    @cache_on_instance
    def _gather_feature_statistics(self) -> list[Statistics]:
        """Gather each rank's means and variances of the features, with NaN for those that it lacks or withholds."""
        observed_values = self._gather_observed_values() if self._has_population else None

        def is_measured(rank: int) -> Mask | bool:
            return True if not observed_values or observed_values[rank].count.all() else observed_values[rank].count > 0

        gather = self._send_statistics("features", self.pool.x.shape[1], self._make_feature_measure(), is_measured)
        return [Statistics(*moments) for moments in gather()]

    def _make_feature_measure(self) -> Callable[[int], Statistics]:
        """Return a function from a rank to the statistics of its features before they are scaled."""
        is_unchanged = self.is_complete and not self.shift
        measure_rank = (
            self._get_unscaled_statistics
            if is_unchanged
            else self._make_measure(self._prepare_raw_data, lambda data: data.x)
        )
        return lambda rank: self._measure_without_gaps(rank) if self._has_gaps_to_ignore(rank) else measure_rank(rank)

    @cache_on_instance
    def _agree_on_target_scale(self) -> Scale | None:
        """Return the scale of the targets on which all ranks agree, or None if there is no common one."""
        if self.config.targets != "common":
            return None
        return compute_common_scale(self._gather_target_statistics(), self.config.preprocessing == "robust")

    @cache_on_instance
    def _gather_target_statistics(self) -> list[Statistics]:
        gather = self._send_target_statistics()
        return [Statistics(*moments) for moments in gather()]

    @cache_on_instance
    def _send_target_statistics(self) -> _Gather:
        """Queue the statistics of the targets for the next collective call, and return a function that gathers them."""
        measure_rank = self._make_measure(self.get_unscaled_data, lambda data: data.y[:, None].astype(np.float64))
        return self._send_statistics("targets", 1, measure_rank)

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

    def _make_measure(
        self, get_data: Callable[[int], Dataset], select_columns: Callable[[Dataset], Mat]
    ) -> BatchedCache[Statistics]:
        """Return a function that computes the column statistics of a rank, in batches of ranks where possible.

        ``get_data`` returns the data set of a rank, and ``select_columns`` takes the matrix to be measured from it.
        """

        def compute_many(block: Sequence[int]) -> Iterator[tuple[int, Statistics]]:
            for ranks, batch in self._make_raw_batches(block, _MIN_STATISTICS_BATCH):
                yield from zip(ranks, from_batch(compute_statistics(select_columns(batch)), len(ranks)), strict=True)

        return BatchedCache(
            lambda rank: compute_statistics(select_columns(get_data(rank))), compute_many, *self._ranks_and_block_size
        )

    def _send_statistics(
        self,
        topic: str,
        column_count: int,
        measure_rank: Callable[[int], Statistics],
        is_measured: Callable[[int], Mask | bool] = lambda rank: True,
    ) -> _Gather:
        """Queue the statistics of ``column_count`` columns, and return a function that gathers them from all ranks.

        ``measure_rank`` computes the statistics of a rank, and ``is_measured`` marks the columns for which it has any.
        Other columns, and those that the rank must not disclose, are sent as NaN.
        """

        def describe_rank(rank: int) -> Statistics:
            if self._has_false_scales(rank):
                return Statistics(*np.full((2, column_count), np.inf))
            is_disclosed = is_measured(rank) & self.can_disclose(rank)
            return (
                measure_rank(rank)
                if is_disclosed is True
                else Statistics(*np.where(is_disclosed, measure_rank(rank), np.nan))
            )

        return self._defer_allgather(topic, describe_rank)

    def first_model(self, rank: int, parameter_count: int) -> Vec:
        """Return a rank's initial model from ``--start-from``; raise ConfigError if it has the wrong size."""
        model = self._earlier_run.first_model(self.get_label(rank))
        if len(model) != parameter_count:
            raise ConfigError(
                f"--start-from {self.config.start_from}: the model of {self.get_label(rank)!r} has {len(model)} "
                f"parameters and this task has {parameter_count}. Use the same features and the same --loss."
            )
        return model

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
        return EarlierRun(self.config.start_from)


@dataclass(frozen=True)
class _BaselineData(Datasets):
    """The data of the baseline of learning alone, for a ``run`` that preprocesses its own rows differently.

    In ``local:best=true`` every rank fits all its training rows, on the common scale of all training rows. The run that
    is compared with it may have another ``--standardise``, hold rows out for its screen, or have attackers that shift
    its scale. None of this affects the baseline's rows. Their targets keep the units of the run, on which the
    predictions do not depend.

    The statistics for the baseline's scale cause no extra collective call. They are sent with one that the run makes
    anyway, and if none follows, a process that has all rows computes them itself. A run without a common scale sends
    them only if all processes could read all rows.
    """

    run: Datasets = field(kw_only=True)

    def agree_on_preprocessing(self) -> None:
        """Queue the feature statistics of this process, to be sent with the next collective call."""
        if self.shift:  # A shift needs complete rows, so all processes must first agree on the imputed values.
            self._agree_on_population()
        is_secret = self.local_rows_only and not (self.own and self.own.has_whole_table)
        if self.own and (self.run.config.standardise == "common" or not is_secret):
            self.own.send_ahead(_BASELINE_TOPIC, self._encode_features)

    @property
    def has_scale(self) -> bool:
        """Whether the statistics of all ranks have arrived, or can be computed here."""
        return self._has_received_statistics or not self.local_rows_only

    @property
    def _has_received_statistics(self) -> bool:
        return bool(self.own and self.own.has_answers(_BASELINE_TOPIC))

    @cache_on_instance
    def _gather_feature_statistics(self) -> list[Statistics]:
        if self.own and self._has_received_statistics:
            payloads = self.own.ask(_BASELINE_TOPIC, self._encode_features, bytes)
        else:
            payloads = [*map(self._encode_features, range(len(self.rows)))]
        return [self._decode_features(rank, payload) for rank, payload in enumerate(payloads)]

    def _is_gathered_by_run(self, rank: int) -> bool:
        """Return whether the run itself gathers the true statistics of all training rows of a rank."""
        config = self.run.config
        return config.standardise == "common" and not (config.held_out or self.run._has_false_scales(rank))

    def _encode_features(self, rank: int) -> bytes:
        """Return a rank's feature statistics as bytes, or empty bytes if the run gathers the same ones anyway."""
        return b"" if self._is_gathered_by_run(rank) else np.array(self._describe_features(rank), np.float64).tobytes()

    def _decode_features(self, rank: int, payload: bytes) -> Statistics:
        """Return a rank's feature statistics from its payload, or those of the run if they are the same."""
        if self._is_gathered_by_run(rank):
            return self.run._gather_feature_statistics()[rank]
        if len(payload) != 2 * self.pool.x.shape[1] * np.dtype(np.float64).itemsize:
            raise ConfigError(f"rank {rank} has other features than this one. Give all ranks the same columns.")
        # Sums of unaligned numbers can round differently, so the received numbers are copied.
        return Statistics(*np.frombuffer(payload, np.float64).reshape(2, -1).copy())

    def _describe_features(self, rank: int) -> Statistics:
        """Return the means and variances of a rank's training features. Under strict scales, gaps do not enter them."""
        if not self._has_gaps_to_ignore(rank):
            return self._measure_features(rank) if self.shift else self._get_unscaled_statistics(rank)
        observed_values = self._describe_observed(rank)
        statistics = (
            self._measure_features(rank) if self.shift else Statistics(observed_values.mean, observed_values.variance)
        )
        return Statistics(*np.where(observed_values.count > 0, statistics, np.nan))

    @cached_property
    def _measure_features(self) -> Callable[[int], Statistics]:
        return self._make_feature_measure()

    @cached_property
    def parts(self) -> Callable[[int], NDArray[np.int64]]:
        """A function from a rank to the part (training half or test) of each of its rows."""
        return super().parts if self.run.config.held_out else self.run.parts

    def _agree_on_population(self) -> Population | None:
        return self.run._agree_on_population()

    def _agree_on_target_scale(self) -> Scale | None:
        return self.run._agree_on_target_scale()


def _has_gaps(data: Dataset) -> bool:
    return any(np.isnan(get_stored_entries(part)).any() for part in (data.x, data.held_x, data.test_x))


def _group_by_key(items: Iterable[int], keys: Iterable[Hashable], min_size: int) -> list[list[int]]:
    """Group the items by their keys, and return the groups with at least ``min_size`` items."""
    groups: dict[Hashable, list[int]] = {}
    for item, key in zip(items, keys, strict=True):
        groups.setdefault(key, []).append(item)
    return [group for group in groups.values() if len(group) >= min_size]
