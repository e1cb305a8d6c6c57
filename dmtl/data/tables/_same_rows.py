"""Whether processes that find the same tasks have the same rows.

Each process keeps only the rows of its own tasks. If the processes held shards of one table, or unrelated tables, the
rest would be lost without a word.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path
from typing import Any
from zlib import crc32

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.data.collective import OwnRanks
from dmtl.data.tables._formula.agreement import select_columns
from dmtl.data.tables.formats import read
from dmtl.data.tables.table import Reading, Table, Text

__all__ = ["check_same_files", "check_same_rows", "hash_rows", "hash_sample"]

_SAMPLES = 9
_SAMPLE_BYTES = 2**13
_MULTIPLIER = np.uint64(0x9E3779B97F4A7C15)
"""An odd number near 2^64 divided by the golden ratio, which spreads the bits of what it multiplies."""


def check_same_rows(own: OwnRanks, hash_of: Callable[[int], tuple[int, int]], source: str, remedy: str = "") -> None:
    """Raise ConfigError unless all ranks have the same result of ``hash_rows``; collective."""
    answers = own.ask("copy of the table", hash_of, tuple[int, int])
    for rank, answer in enumerate(answers):
        if answer != answers[0]:
            first, other = own.process[[0, rank]]
            who = f"ranks 0 and {rank}" if first == other else f"processes {first} and {other}"
            raise ConfigError(
                f"{who} find the same tasks in {source}, but different rows ({answers[0][0]:,} and {answer[0]:,}), of "
                f"which some would be lost. Give all processes the whole table, or each the rows of one task.{remedy}"
            )


def check_same_files(own: OwnRanks, path_of: Callable[[int], Path], how: Reading, source: str) -> None:
    """Raise ConfigError unless all ranks have the same table, which each of them reads for that."""
    hash_file = cache(lambda path: hash_rows(read(path, how), how))
    check_same_rows(own, lambda rank: hash_file(path_of(rank)), source)


def hash_rows(tables: Iterable[Table], how: Reading) -> tuple[int, int]:
    """Return the number of rows and a hash of the cells that are used, in which the order of rows plays no part."""
    count = total = 0
    for table in tables:
        columns = select_columns(table, how).columns
        used = [columns[name] for name in sorted(columns) if name not in how.drop and columns[name].ndim]
        rows = columns[how.task].shape[0] if how.task in columns else max((one.shape[0] for one in used), default=0)
        hashes = np.full(rows, crc32(table.name.encode(errors="replace")), np.uint64)
        for column in used:
            if column.shape[0] == rows:
                hashes ^= _to_bits(column)
                for _ in range(2):
                    hashes ^= hashes >> np.uint64(32)
                    hashes *= _MULTIPLIER
        count += rows
        total += int(hashes.sum())
    return count, total % 2**63


def _to_bits(column: Any) -> NDArray[np.uint64]:
    """Return a number for each row of a column; that of an array of features stands for the sum of the row."""
    if isinstance(column, Text):
        return np.array([crc32(text.encode(errors="replace")) for text in column.values], np.uint64)[column.codes]
    if column.dtype.kind not in "biufM":
        return np.zeros(column.shape[0], np.uint64)
    while column.ndim > 1:
        column = np.asarray(column.sum(axis=1))
    numbers = column.astype(np.float64) + 0.0  # -0.0 becomes 0.0.
    numbers[np.isnan(numbers)] = np.nan
    bits: NDArray[np.uint64] = numbers.view(np.uint64)
    return bits


def hash_sample(path: Path, as_proof: bool = False) -> str:
    """Return a hash of the names and sizes of the files under a path, and of evenly spaced samples of the largest.

    The hash ``as_proof`` must stay secret, and does not follow from the other.
    """
    files = sorted(file for file in path.rglob("*") if file.is_file()) if path.is_dir() else [path]
    sizes = [(file.stat().st_size, str(file.relative_to(path))) for file in files]
    digest = hashlib.sha256(ascii((as_proof, sizes)).encode())
    if as_proof or not path.is_dir():  # In a partitioned folder, a process opens no file of another's task.
        size, name = max(sizes)
        with (path / name).open("rb", buffering=0) as file:
            for offset in np.linspace(0, max(size - _SAMPLE_BYTES, 0), _SAMPLES):
                file.seek(round(offset))
                digest.update(file.read(_SAMPLE_BYTES))
    return digest.hexdigest()
