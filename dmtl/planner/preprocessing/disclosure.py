"""The exchange of statistics, under the rules of a ``Gate``, by which a rank with too few rows withholds them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, cached_property, partial
from typing import Literal

import numpy as np
from numpy.typing import NDArray

from dmtl.core._observations import COUNT_LOSSES, LINEAR_LOSSES
from dmtl.core.errors import CompatibilityError
from dmtl.core.random import Purpose, make_rng
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.pool import Dataset, RowValues
from dmtl.data.scale import Statistics
from dmtl.data.sparse import is_costly_as_array, is_sparse, to_csr, to_dense
from dmtl.data.split import is_training
from dmtl.disclosure.exposure import code_targets, count_all_units, find_rare_columns, find_rare_words, name_units
from dmtl.disclosure.gate import ROWS_PER_PARAMETER, Gate
from dmtl.inputs.advice import advise
from dmtl.inputs.text import quote_names
from dmtl.planner.checks.data_warnings import get_column_name
from dmtl.planner.common.caches import bind_weakly
from dmtl.planner.preprocessing.splitting import SplitRows

Gather = Callable[[], Sequence[Sequence[Vec]]]
Indices = NDArray[np.int64]


class DisclosedRows(SplitRows):
    """Rows whose statistics can be gathered from all ranks."""

    def allgather(self, topic: str, statistic: Callable[[int], Sequence[Vec]]) -> Sequence[Sequence[Vec]]:
        """Gather a statistic of every rank. It is computed here, or received from the process of that rank.

        The statistic of a rank with too few rows is replaced by a placeholder; see ``Gate.mask_numbers``.
        """
        rank_arrays = self._defer_allgather(topic, statistic)()
        # Received arrays are copied, because they may be unaligned, and their sums could then round differently.
        return [[*map(np.array, array_list)] for array_list in rank_arrays] if self.own else rank_arrays

    def _defer_allgather(self, topic: str, statistic: Callable[[int], Sequence[Vec]]) -> Gather:
        """Return a function that completes an ``allgather``. The values are sent with the next collective call."""

        def disclose_statistic(rank: int) -> Sequence[Vec]:
            arrays = statistic(rank)  # Every rank computes it, because that may be a collective call.
            return arrays if self.can_disclose(rank) else [*map(Gate.mask_numbers, arrays)]

        if self.own is None:
            return lambda: [disclose_statistic(rank) for rank in range(len(self.rows))]
        topic = f"{topic}, {self.config.held_out:g}"
        self.own.send_numbers_ahead(topic, disclose_statistic)
        return partial(self.own.ask_numbers, topic, disclose_statistic)

    def _send_statistics(
        self,
        topic: str,
        columns: slice,
        measure_rank: Callable[[int], Statistics],
        is_measured: Callable[[int], Mask | bool] = lambda rank: True,
    ) -> Gather:
        """Queue the statistics of some ``columns``, and return a function that gathers them from all ranks.

        The columns are the features, followed by the target.
        ``measure_rank`` computes the statistics of a rank, and ``is_measured`` marks the columns for which it has any.
        Other columns, and those that the rank must not disclose, are sent as NaN.
        """

        def describe_rank(rank: int) -> Statistics:
            if self._has_false_scales(rank):
                return Statistics(*np.full((2, self.pool.x.shape[1] + 1), np.inf)[:, columns])
            is_disclosed = is_measured(rank)
            if self._gate.is_active:
                is_disclosed = is_disclosed & ~self.find_withheld_columns(rank)[columns]
            return (
                measure_rank(rank)
                if is_disclosed is True
                else Statistics(*np.where(is_disclosed, measure_rank(rank), np.nan))
            )

        return self._defer_allgather(topic, describe_rank)

    @cached_property
    def find_withheld_columns(self) -> Callable[[int], Mask]:
        """A function from a rank to whether it withholds the mean and variance of each feature, and of the target."""
        return cache(bind_weakly(self._find_rare_columns))

    def _find_rare_columns(self, rank: int) -> Mask:
        pool = self.pool
        rows = self.rows[rank]
        is_rare = np.full(pool.x.shape[1] + 1, not self.can_disclose(rank))
        row_sets = [rows[is_training(self.parts(rank))]]
        if pool.folds is not None:  # The sums of two runs differ by those of folds.
            row_sets += [rows[pool.folds[rows] == fold] for fold in np.unique(pool.folds[rows])]
        for summed in row_sets:
            groups = pool.get_stated_groups(summed)
            is_rare[:-1] |= find_rare_columns(pool.x[summed], groups, pool.min_count)
            is_rare[-1:] |= find_rare_columns(pool.y[summed, None], groups, pool.min_count)
        return is_rare

    def can_disclose(self, rank: int, parameter_count: int = 0) -> bool:
        """Return whether a local rank has enough rows to disclose a statistic.

        To disclose the sufficient statistics of a model, pass its ``parameter_count``. If the rank has too few
        rows, ``list_private_notes`` reports that to its site.
        """
        if not self._gate.is_active or self._gate.can_disclose(self._count_training_units(rank), parameter_count):
            return True
        self._withheld[rank] = max(parameter_count, self._withheld.get(rank, 0))
        return False

    @property
    def guards_models(self) -> bool:
        """Whether models must not show rows. With an epsilon noise hides them, and no row may change another."""
        return self.sends_models and self._hides_rows

    @property
    def guards_sparse_rows(self) -> bool:
        """Whether the rounds see only the means of a rank's rows if these are wide, or too many to blend."""
        is_linear = (self.config.task or {}).get("name") in (*LINEAR_LOSSES, "hinge")
        return self.guards_models and is_linear and is_sparse(self.pool.x) and not self.config.stream

    @property
    def _hides_rows(self) -> bool:
        return self._gate.is_active and not self.config.algorithm.get("epsilon")

    def may_average_and_refit(self) -> bool:
        """Return whether some rank's sparse rows need averaging and allow a last step, or are not in this process."""
        if len(self._loaded_ranks) < len(self.rows):
            return True
        datasets = map(self.get_unscaled_data, range(len(self.rows)))
        return any(allows_last_step(data) and not _is_plain_table(data) for data in datasets)

    def check_row_count(self, rank: int) -> None:
        """Raise CompatibilityError if a local rank would send models of fewer rows than the minimum count."""
        if self.guards_models and not (self.can_disclose(rank) or self.config.force):
            raise CompatibilityError(
                f"{self.get_label(rank)!r} has fewer than min_count={self.pool.min_count} training {self._units}, "
                "which its models would show to its neighbours. Leave that site out"
                + advise("algorithm", "mixed-model", ", or give {}, with which it only listens")
                + advise("data.min_count", 1, "; {} lifts this protection")
                + "."
            )

    def _blend_exposed_rows(self, data: Dataset, rank: int, features: Callable[[Mat], Mat] | None) -> Dataset:
        """Return a rank's data, changed so that the linear models of all rounds together single out no row."""
        from dmtl.disclosure.blending import blend_exposed_rows  # Only a minimum count needs that module.

        loss = (self.config.task or {}).get("name")
        if loss not in (*LINEAR_LOSSES, "hinge"):
            return data
        true_data = data
        groups, min_count = data.stated_groups, self.pool.min_count
        if is_sparse(data.x):
            if self.config.stream:  # No word is rare in any of its blocks.
                return data
            if _is_plain_table(data):
                data = self._blend_exposed_rows(replace(data, x=to_dense(data.x, "blending")), rank, features)
                return replace(data, x=to_csr(data.x))
            return self._average_sparse_rows(data, rank, loss in COUNT_LOSSES)
        extremes: Literal["none", "features", "all"] = "features"
        if self.config.stream:  # Its sender skips such rows, and it is scored on the true ones.
            extremes = "none"
        elif loss != "least-squares":
            data = self._cap_extreme_numbers(data, loss in COUNT_LOSSES)
        elif not data.classes:
            extremes = "all"
        targets = code_targets(data.y, data.classes)
        rng = make_rng(self.config.seed, Purpose.PARTITION, round=2)
        x, cells, is_left_out = blend_exposed_rows(data.x, targets, min_count, rng, groups, extremes)
        is_blended = (cells >= 0) & (x != data.x)[:, ~is_left_out].any(axis=1)
        is_capped = (data.x != true_data.x).any(axis=1) | (cells < 0) & (x != data.x)[:, ~is_left_out].any(axis=1)
        capped_count = int(np.count_nonzero(is_capped))
        if self.sends_models and (is_blended.any() or is_left_out.any() or capped_count):
            self.summary_notes[rank] = self._describe_blending(int(is_blended.sum()), is_left_out, capped_count)
        if loss != "least-squares" or data.classes or self.config.stream:
            return replace(data, x=x)
        # With its own target a blended row would look like noise. The mean target leaves the gradient as it is.
        # A stream keeps its targets, because it is scored on these rows.
        y = data.y.astype(np.float64)
        cells = np.unique(cells[is_blended], return_inverse=True)[1]
        # Equal rows have no residual, so they would pass for a lack of noise where few others have one.
        if len(y) - (features(x[:1]) if features else x).shape[1] > 2 * (len(cells) - len({*cells})):
            y[is_blended] = (np.bincount(cells, y[is_blended]) / np.bincount(cells))[cells]
        return replace(data, x=x, y=y)

    def _average_sparse_rows(self, data: Dataset, rank: int, has_counts: bool) -> Dataset:
        """Return the data with one training row for each cell of people; see ``disclosure.sparse_rows``."""
        from dmtl.disclosure.sparse_rows import average_sparse_rows, stratify_numbers  # Only sparse rows need these.

        min_count = self.pool.min_count
        rows = np.flatnonzero(data.weights.train > 0) if data.weights else np.arange(len(data.y))
        groups = None if data.stated_groups is None else data.stated_groups[rows]
        x = data.x[rows]
        y = data.y[rows]
        if self.sends_models:
            self.summary_notes[rank] = self._describe_blending(len(rows), find_rare_words(x, groups, min_count), 0)
        strata = y.astype(np.int64) if data.classes else np.zeros(len(y), np.int64)
        # Cells of similar numbers tell the neighbours more, but give steep slopes that only the last step corrects.
        if self.uses_evidence and allows_last_step(data) and not (data.classes or has_counts):
            strata = stratify_numbers(y, groups, min_count)
        means, cells = average_sparse_rows(x, strata, groups, min_count)
        return _merge_training_rows(data, rows, cells, means, has_counts)

    def _cap_extreme_numbers(self, data: Dataset, has_counts: bool) -> Dataset:
        """Return the data of classes or counts without dominant cells. Their mean with others would flatten a slope."""
        from dmtl.disclosure.dominance import clip_dominant_cells

        x = clip_dominant_cells(data.x, data.stated_groups, self.pool.min_count)
        if not has_counts:
            return replace(data, x=x)
        from dmtl.disclosure.extreme_targets import blend_extreme_counts  # Only counts need that module.

        exposure = data.exposure.train if data.exposure else 1.0
        y = data.y
        if (is_capped := (x != data.x).any(axis=1)).any():  # The extreme feature may have caused an extreme count.
            limit = np.ceil((y / exposure)[~is_capped].max(initial=0) * exposure)
            y = np.where(is_capped, np.minimum(y, limit), y).astype(y.dtype)
        return replace(data, x=blend_extreme_counts(x, y, exposure, data.stated_groups, self.pool.min_count), y=y)

    def _describe_blending(self, row_count: int, is_left_out: Mask, capped_count: int) -> str:
        """Return the note for a site that blends and caps so many rows, and leaves out these features."""
        changes = []
        if is_left_out.any():
            names = {get_column_name(self.pool, int(feature)) for feature in np.flatnonzero(is_left_out)}
            changes.append(
                f"leaves {is_left_out.sum()} of its features, from {quote_names(sorted(names))}, out of the rounds"
            )
        if capped_count:
            changes.append(f"changes {capped_count} of its rows in the rounds because of extreme numbers")
        if row_count:
            changes.append(
                f"enters {row_count} of its rows into the rounds with features averaged over min_count="
                f"{self.pool.min_count} {self._units} or more"
            )
        return " and ".join(changes) + ", lest its messages show a row with a rare class or an unusual value"

    def list_private_notes(self, ranks: Sequence[int]) -> list[str]:
        """Return the notes that are shown only at the sites of these local ranks."""
        notes = []
        for rank in ranks:
            if self._gate.is_active and self.can_disclose(rank) and not self.pool.image_shape:
                *features, is_target_withheld = self.find_withheld_columns(rank)
                names = [get_column_name(self.pool, int(feature)) for feature in np.flatnonzero(features)]
                if is_target_withheld and self.config.targets == "common":
                    names += self.pool.schema.targets if self.pool.schema else ["y"]
                if names:
                    notes.append(
                        f"{self.get_label(rank)!r} sends no mean or variance of {quote_names(sorted({*names}))}, "
                        f"where fewer than min_count={self.pool.min_count} training {self._units} stand out from the "
                        "rest"
                    )
            if rank in self.summary_notes:
                notes.append(f"{self.get_label(rank)!r} {self.summary_notes[rank]}")
            if rank in self.thinning_notes:
                notes.append(f"{self.get_label(rank)!r} {self.thinning_notes[rank]}")
            if rank in self.stream_notes:
                notes.append(f"{self.get_label(rank)!r} {self.stream_notes[rank]}")
            # Blocks belong to 'hedged-stream', whereas they make another method differ from its paper.
            elif self.config.stream and self.guards_models and self.config.algorithm["name"] != "hedged-stream":
                from dmtl.disclosure.stream_blocks import BLOCK_FACTOR  # Only streams need that module.

                notes.append(
                    f"{self.get_label(rank)!r} sends a new model only after each block of at least "
                    f"{BLOCK_FACTOR * self.pool.min_count} {self._units}, lest its messages show a row"
                )
            if not self.can_disclose(rank):
                requirement = f"min_count={self.pool.min_count} training {self._units}"
                effect = "adds nothing to common statistics"
            elif rank in self._withheld:
                requirement = (
                    f"{ROWS_PER_PARAMETER} training {self._units} for each of {self._withheld[rank]} parameters"
                )
                effect = "sends no summary"
            else:
                continue
            notes.append(
                f"{self.get_label(rank)!r} has fewer than {requirement}, so it {effect}; it still learns from others"
            )
        return [*self.pool.private_notes, *notes] if self.ranks[0] in ranks else notes

    @cached_property
    def _gate(self) -> Gate:
        return Gate(self.pool.min_count)

    @property
    def _units(self) -> str:
        return name_units(self.pool.has_groups)

    def _count_training_units(self, rank: int) -> int:
        """Return the number of a rank's training rows with positive weight, or of their groups if these are stated."""
        is_training_row = is_training(self.parts(rank))
        if self.pool.weights is not None:
            is_training_row &= self.pool.weights[self.rows[rank]] > 0
        rows = self.rows[rank][is_training_row]
        return count_all_units(self.pool.get_stated_groups(rows), len(rows))

    def is_attacker(self, rank: int) -> bool:
        """Return whether a rank has an attack."""
        return rank in self.byzantine and self.byzantine[rank].attack is not None

    def _has_false_scales(self, rank: int) -> bool:
        """Return whether a rank is an attacker that reports extreme statistics in place of those of its rows."""
        return self.is_attacker(rank) and not self.config.truthful_scales


def _is_plain_table(data: Dataset) -> bool:
    """Return whether sparse rows are narrow and few enough to be blended like dense ones, instead of averaged."""
    return 2 * data.x.shape[1] <= len(data.y) and not is_costly_as_array(data.x)


def allows_last_step(data: Dataset) -> bool:
    """Return whether a site can learn from these true rows alone, as its last step on them does."""
    from dmtl.algorithms._alone import MAX_FEATURES  # Runs without a minimum count need not load it.

    return not is_sparse(data.x) or min(len(data.y) + len(data.held_y), data.x.shape[1]) <= MAX_FEATURES


def _merge_training_rows(data: Dataset, rows: Indices, cells: Indices, means: Mat, has_counts: bool) -> Dataset:
    """Return the data with the ``means`` of the ``cells`` of some training ``rows``, in place of all training rows."""
    sizes = np.bincount(cells)
    totals = np.bincount(cells, data.y[rows])
    y = (totals / sizes).astype(data.y.dtype if data.classes else np.float64)
    weights = data.weights and data.weights._replace(train=np.bincount(cells, data.weights.train[rows]) / sizes)
    exposure = data.exposure
    if has_counts:  # A mean of counts is no count, so a cell has their total over the total of their exposures.
        y = totals.astype(data.y.dtype)
        exposure = exposure or RowValues(*(np.ones(len(part)) for part in (data.y, data.held_y, data.test_y)))
    exposure = exposure and exposure._replace(train=np.bincount(cells, exposure.train[rows]).astype(float))
    ungrouped = replace(data, half=None, origin=None, groups=None, split_groups=None, has_groups=False)
    return replace(ungrouped, x=means, y=y, weights=weights, exposure=exposure)
