"""The division of each rank's rows into training, held-out and test rows, for single ranks and for batches."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.groups import MIN_BATCH_NODES
from dmtl.core._batched.values import from_batch
from dmtl.core.errors import CompatibilityError
from dmtl.core.types import Mat
from dmtl.data._shared_rows import draw_shared_parts
from dmtl.data.collective import OwnRanks
from dmtl.data.pool import Dataset, Pool, Shift
from dmtl.data.scale import Statistics, compute_image_statistics, compute_statistics
from dmtl.data.sparse import get_stored_entries, is_sparse
from dmtl.data.split import (
    FIRST_HALF,
    HELD_OUT,
    TEST,
    divide_rows,
    divide_rows_batched,
    draw_parts,
    draw_parts_of_ranks,
    is_training,
)
from dmtl.planner.common.caches import BatchedCache, bind_weakly
from dmtl.planner.stages.data import NATURAL
from dmtl.planner.stages.network import Byzantine
from dmtl.settings.config import Config

_MAX_BLOCK_ENTRIES = 2**18
"""The maximum number of data entries in a block of ranks, so that the block stays in the processor's cache."""
_MIN_STATISTICS_BATCH = 64
"""The minimum batch of ranks for statistics. Fewer take less time than checking that the batch is bitwise exact."""


@dataclass(frozen=True)
class SplitRows:
    """The rows as they were read; see ``Plan`` for the fields."""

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
    sends_models: bool = False
    """Whether the ranks send each other models or gradients, from which sums over their rows follow."""
    uses_evidence: bool = False
    """Whether the method learns from the likelihood how far it can trust a task's rows."""
    _withheld: dict[int, int] = field(default_factory=dict)
    """For each rank with too few rows to send a summary, the number of parameters of that summary."""
    summed_rows: dict[tuple[int, bool], Any] = field(default_factory=dict)
    """The cache of ``choose_summed_rows``."""
    summary_notes: dict[int, str] = field(default_factory=dict)
    """For each rank that keeps rows out of its summaries or blends them, a note for its site."""
    stream_notes: dict[int, str] = field(default_factory=dict)
    """What the site of a rank is told if its stream completes no block."""
    thinning_notes: dict[int, str] = field(default_factory=dict)
    """What the site of a rank is told if the rows of a group in its stream may not be independent."""

    def __deepcopy__(self, memo: object) -> SplitRows:
        """Let copies of a plan share these rows, whose cached functions refer weakly to this object."""
        return self

    @property
    def _is_private(self) -> bool:
        """Whether an epsilon forbids sending exact statistics and hashes of the rows."""
        return bool(self.own and self.local_rows_only and self.own.is_private)

    def get_label(self, rank: int) -> str:
        """Return the name of a rank's task."""
        return self.pool.labels[rank] if self.config.partition == NATURAL and self.pool.labels else f"rank {rank}"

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

    @cached_property
    def is_complete(self) -> bool:
        """Whether no feature is missing."""
        return self.pool.x.dtype == np.uint8 or not np.isnan(get_stored_entries(self.pool.x)).any()

    @cached_property
    def parts(self) -> Callable[[int], NDArray[np.int64]]:
        """A function from a rank to the part (training half, held-out or test) of each of its rows.

        It is cached, because both the scale and the task need it.
        """
        pool, rows = self.pool, self.rows
        settings = self.config.test, self.config.held_out, self.config.seed
        if not (self.config.test or self.config.held_out or self.has_halves):
            return lambda rank: np.full(len(rows[rank]), FIRST_HALF, np.int64)
        if self.config.shared_rows == "together":
            return draw_shared_parts(pool, rows, *settings).__getitem__

        def split_many(ranks: Sequence[int]) -> Iterable[tuple[int, NDArray[np.int64]]]:
            block = [rows[rank] for rank in ranks]
            return zip(ranks, draw_parts_of_ranks(pool, block, *settings, ranks), strict=True)

        def split_one(rank: int) -> NDArray[np.int64]:
            return draw_parts(pool, rows[rank], *settings, rank)

        return cache(BatchedCache(split_one, split_many, self.ranks, self.block_size))

    def get_unscaled_data(self, rank: int, test_rows: NDArray[np.int64] | None = None) -> Dataset:
        """Return a rank's rows as they were read, divided into training, held-out and test rows."""
        if self.local_rows_only and rank not in self._loaded_ranks:
            raise CompatibilityError(
                f"the rows of rank {rank} are on that rank alone, and the method or an attack needs them here. "
                f"Start it without mpirun."
            )
        return divide_rows(self.pool, self.rows[rank], self.parts(rank), test_rows)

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

    @cached_property
    def _get_unscaled_statistics(self) -> Callable[[int], Statistics]:
        """A cached function from a rank to the statistics of its features as they were read."""
        pool, rows, parts = self.pool, self.rows, self.parts
        if pool.image_shape and pool.x.dtype == np.uint8 and pool.x.shape[1] > 1 and not self.local_rows_only:
            return cache(lambda rank: compute_image_statistics(pool, rows[rank][is_training(parts(rank))]))
        return cache(self._make_measure(self.get_unscaled_data, lambda data: data.x))

    def _make_measure(
        self, get_data: Callable[[int], Dataset], select_columns: Callable[[Dataset], Mat]
    ) -> BatchedCache[Statistics]:
        """Return a function that computes the column statistics of a rank, in batches of ranks where possible.

        The method ``get_data`` returns a rank's data set, and ``select_columns`` takes the matrix to measure from it.
        """
        get_data = bind_weakly(get_data)
        make_batches = bind_weakly(self._make_raw_batches)

        def compute_many(block: Sequence[int]) -> Iterator[tuple[int, Statistics]]:
            for ranks, batch in make_batches(block, _MIN_STATISTICS_BATCH):
                yield from zip(ranks, from_batch(compute_statistics(select_columns(batch)), len(ranks)), strict=True)

        return BatchedCache(
            lambda rank: compute_statistics(select_columns(get_data(rank))), compute_many, self.ranks, self.block_size
        )


def _group_by_key(items: Iterable[int], keys: Iterable[Hashable], min_size: int) -> list[list[int]]:
    """Group the items by their keys, and return the groups with at least ``min_size`` items."""
    groups: dict[Hashable, list[int]] = {}
    for item, key in zip(items, keys, strict=True):
        groups.setdefault(key, []).append(item)
    return [group for group in groups.values() if len(group) >= min_size]
