"""The data files below a folder: ``visits/north.csv``, ``visits/part-0.csv``, ``visits/clinic=north/000000_0``."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple
from urllib.parse import unquote

from dmtl._inputs.text import name_order, tidy
from dmtl.core.errors import ConfigError
from dmtl.data.tables._logged import find_log
from dmtl.data.tables.arrays import leaf_files
from dmtl.data.tables.streams import is_parquet, stem, suffix
from dmtl.data.tables.table import Reading

__all__ = ["Member", "list_folder"]

_NULL_PARTITION = "__HIVE_DEFAULT_PARTITION__"
"""The name that writers give to a missing value of a partition column."""
_PART = re.compile(r"part[-._]([mr]-)?\d|data_\d+\.parquet|\d+\.part$|0\d{5}_\d|\d{8}_\d{6}_\d{5}_")
"""How Spark, Hadoop, Arrow, DuckDB, Dask, Hive and Athena begin the names of the files of one table."""
_MARK = re.compile(r"\.|~\$|_[^.=]*$")
"""How programs name the files and folders that they make for themselves, such as _SUCCESS."""
_ARRAYS = (".npz", ".svm", ".libsvm", ".mat", ".h5", ".hdf5")


class Member(NamedTuple):
    """A file below a folder."""

    path: Path
    partition: Mapping[str, str]
    """The values of the columns that its path names."""

    @property
    def is_part(self) -> bool:
        """Whether its name or its place shows that it is a part of a table."""
        return bool(self.partition or _PART.match(self.path.name)) and suffix(self.path) not in _ARRAYS


def list_folder(folder: Path, how: Reading) -> tuple[list[Member], list[Path]]:
    """Return the data files below a folder in order, and all other files that may hold data."""
    table = next(path for path in (folder.resolve(), *folder.resolve().parents) if not re.search("=|^data$", path.name))
    if log := find_log(table):
        raise ConfigError(f"{str(folder)!r} lies in a table of {log}, and may hold deleted rows. Give {str(table)!r}.")
    members = [one for one in _walk(folder, {}, set()) if stem(one.path).upper() not in how.rules.ignored_stems]
    tiers = how.rules.suffix_tiers
    kinds = {one.path: _find_suffix(one) if how.revised else suffix(one.path) for one in members if one.path.is_file()}
    files = [one for one in members if any(kinds.get(one.path) in tier for tier in tiers)]
    at_top = [one for one in files if one.path.parent == folder]
    if not at_top and leaf_files(folder):  # LEAF keeps its raw data beside its results.
        files = [one for one in files if one.partition]
    parts = [one for one in files if one.is_part and (one.partition or one.path.parent == folder or not at_top)]
    if parts and (how.revised or not at_top):
        suffixes = {kinds[one.path] for one in parts}
        chosen = [one for one in files if kinds[one.path] in suffixes]
        chosen = [one for one in chosen if one.is_part or one.path.parent == folder or ".parquet" in suffixes]
    else:
        chosen = next(filter(None, ([one for one in at_top or files if kinds[one.path] in tier] for tier in tiers)), [])
        # A workbook gives way to a file of the same name that was exported from it.
        exported = {stem(one.path) for one in chosen if not kinds[one.path].startswith(".xls")}
        chosen = [one for one in chosen if not kinds[one.path].startswith(".xls") or stem(one.path) not in exported]
    return chosen, sorted({one.path for one in members} - {one.path for one in chosen})


def _find_suffix(member: Member) -> str:
    """Return the suffix that a file has, or should have."""
    if is_parquet(member.path):
        return ".parquet"
    return ".csv" if member.is_part and suffix(member.path) in ("", ".part") else suffix(member.path)


def _walk(folder: Path, partition: Mapping[str, str], visited: set[Path]) -> Iterator[Member]:
    """Yield the files below a folder, and the folders that cannot be read as a part of it."""
    visited.add(folder.resolve())
    for path in sorted(folder.iterdir(), key=lambda path: name_order(path.name)):
        if _MARK.match(path.name):
            continue
        if path.is_dir() and os.access(path, os.R_OK | os.X_OK) and not (path.resolve() in visited or find_log(path)):
            name, equals, value = path.name.partition("=")
            cell = "" if value == _NULL_PARTITION else tidy(unquote(value))
            yield from _walk(path, {**partition, tidy(unquote(name)): cell} if name and equals else partition, visited)
        else:
            yield Member(path, partition)
