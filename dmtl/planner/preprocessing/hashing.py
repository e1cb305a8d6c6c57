"""The hashes by which processes and resumed runs recognise their rows."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from itertools import pairwise

import numpy as np

from dmtl.data.sparse import get_storage_arrays
from dmtl.data.split import number_groups
from dmtl.disclosure.exposure import count_all_units
from dmtl.planner.common.caches import cache_on_instance
from dmtl.planner.common.rough import hash_distributed_rows, hash_rows_roughly
from dmtl.planner.preprocessing.disclosure import DisclosedRows


class HashedRows(DisclosedRows):
    """Rows that can be hashed."""

    @cache_on_instance
    def hash_roughly(self) -> str:
        """Return a hash of all rows that tolerates rounding errors. With several processes it may be collective."""
        if self.pool.whole_hash:
            return self.pool.whole_hash
        if self.own and self.local_rows_only:
            return hash_distributed_rows(self.pool, self.own)
        return hash_rows_roughly(self.pool, self.rows)

    def _hash_rows(self, ranks: Sequence[int]) -> list[str]:
        """Return the hash of the rows of each of these local ranks, or only their count if they are few or private."""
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
            unit_count = count_all_units(pool.get_stated_groups(rows[start:end]), end - start)
            is_disclosed = self._gate.can_disclose(unit_count) and not self._is_private
            digests.append(digest.hexdigest() if is_disclosed else f"{end - start} rows")
        return digests
