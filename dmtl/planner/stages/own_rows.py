"""Let each process of a job discard the rows of other processes, once it has read all rows in order to divide them.

A partition depends on the targets and groups of all rows, so every process reads the whole source. Afterwards the job
goes on as if each process had read only its own rows. Until then the features keep the dtype of their file, which for
pixels takes an eighth of the memory.

Later comparisons see only the rows that each process has kept, so the whole tables are compared here.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from dmtl.attacks.omniscient import Omniscient, walk_attacks
from dmtl.core._needs import Sharing
from dmtl.core.errors import ConfigError
from dmtl.core.types import Method
from dmtl.data.collective import ROWS, OwnRanks
from dmtl.data.pool import Poison, Pool
from dmtl.data.sparse import get_storage_arrays, get_stored_entries
from dmtl.inputs.text import join_first_items
from dmtl.planner.common.rough import hash_rows_roughly
from dmtl.planner.stages.data import NATURAL, Rows
from dmtl.planner.stages.network import Byzantine
from dmtl.settings.config import Config
from dmtl.settings.specs import make_from_spec

_BLOCK_BYTES = 2**20
"""An array is hashed in blocks of rows of about this size, because a column-major array must be copied."""


def keep_own_rows(data: Rows, config: Config, method: Method, byzantine: Mapping[int, Byzantine]) -> Rows:
    """Return the data with only the rows that this process needs, and with features in double precision.

    ``config`` has the settings of the data stage. No rows are discarded outside a job, if honest ranks need the rows of
    others, or if the partition is the natural one and no Byzantine rank uses the rows of others.

    A process also keeps all rows if one of its Byzantine ranks uses the rows of other ranks.
    """
    own_ranks = data.own
    omniscient_ranks = {rank for rank, faults in byzantine.items() if _is_using_other_rows(faults)}
    is_divided = config.partition != NATURAL or bool(omniscient_ranks)
    if not own_ranks or data.local_rows_only or not is_divided or _is_whole_table_needed(data, config, method):
        return data._replace(pool=_convert_to_float64(data.pool, data))
    pool = data.pool
    rows = data.rows
    if omniscient_ranks.isdisjoint(own_ranks.ranks):
        local_indices = np.sort(np.concatenate([rows[rank] for rank in own_ranks.ranks]))
        pool = pool.take_rows(local_indices)
        rows = [np.arange(0)] * len(rows)
        for rank in own_ranks.ranks:
            rows[rank] = np.searchsorted(local_indices, data.rows[rank])
    pool = _convert_to_float64(pool, data)
    source = make_from_spec("data", config.data)
    if source.own or source.splits:
        _check_same_table(data.pool, own_ranks, config)
    else:
        own_ranks.assume(ROWS, "")
        pool = replace(pool, whole_hash=hash_rows_roughly(data.pool, data.rows))
    vars(pool)["task_count"] = data.pool.task_count  # Unnamed tasks cannot be counted from a subset of the rows.
    own_ranks.has_whole_table = True
    return data._replace(pool=pool, rows=rows, local_rows_only=True)


def _check_same_table(pool: Pool, own_ranks: OwnRanks, config: Config) -> None:
    """Raise ConfigError unless all processes have read the same table in the same order. The call is collective."""
    local_hash = _hash_table(pool)
    hashes = own_ranks.ask("whole table", lambda _: local_hash, str)
    hash_by_process = dict(zip(own_ranks.process.tolist(), hashes, strict=True))
    if differing_processes := sorted(
        process for process, table_hash in hash_by_process.items() if table_hash != hash_by_process[0]
    ):
        subject = (
            f"process {differing_processes[0]} has"
            if len(differing_processes) == 1
            else f"processes {join_first_items(differing_processes, 8)} have"
        )
        raise ConfigError(
            f"--data {config.data.get('path') or config.data['name']}: {subject} read other rows or columns than "
            "process 0. Give each host the same copy of the whole table. Hosts can have their own rows only without "
            "--partition, and without an attack or poison that uses the rows of other ranks."
        )


def _hash_table(pool: Pool) -> str:
    """Return the exact hexadecimal hash of a pool's arrays and of the names of its features, tasks and classes."""
    labels = pool.labels if pool.task_count > 1 else ()  # A single task may be named after its copy of the file.
    digest = hashlib.sha256(repr((pool.x.shape, pool.features, labels, pool.kinds)).encode())
    for array in (*get_storage_arrays(pool.x), pool.y, pool.task, pool.group, pool.test, pool.weights, pool.exposure):
        if array is not None:
            for block in np.array_split(array, 1 + array.nbytes // _BLOCK_BYTES):
                digest.update(block.tobytes())
    return digest.hexdigest()


def _is_using_other_rows(faults: Byzantine) -> bool:
    """Return whether the attack or the poisoning of a Byzantine rank reads the rows of other ranks."""
    is_omniscient = any(isinstance(part, Omniscient) for part in walk_attacks(faults.attack))
    return is_omniscient or bool(faults.poison and type(faults.poison).source is not Poison.source)


def _is_whole_table_needed(data: Rows, config: Config, method: Method) -> bool:
    """Return whether every process must keep all rows. All processes come to the same answer.

    That is so if ranks share rows or a test set, in a job of one process, and if features are missing although the
    source does not declare that they may be.
    """
    if method._sharing is Sharing.ROWS or config.shared_rows or config.test_set == "common":
        return True
    if data.own and data.own.collective.size == 1:
        return True
    # Processes with only their own rows impute missing values jointly only if the source declares that it may have
    # some.
    return (
        not data.pool.missing
        and data.pool.x.dtype.kind == "f"
        and bool(np.isnan(get_stored_entries(data.pool.x)).any())
    )


def _convert_to_float64(pool: Pool, data: Rows) -> Pool:
    """Return the pool with its features in double precision, if they still have the dtype of their file."""
    return replace(pool, x=pool.x.astype(np.float64)) if data.has_stored_type and pool.x.dtype != np.float64 else pool
