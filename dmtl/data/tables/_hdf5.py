"""HDF5 files with a group of arrays for each task."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from math import prod
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from dmtl._inputs.files import NESTING, check_unpacked
from dmtl._inputs.text import name_order, tidy
from dmtl.core.errors import ConfigError
from dmtl.data.optional import optional_module
from dmtl.data.tables._notes import list_names
from dmtl.data.tables.table import Reading, Table, Text, unreadable

__all__ = ["DatasetReader", "flatten_rows", "list_members", "read_hdf5"]

GroupPath = tuple[str, ...]

_TRAINING = frozenset({"train", "training"})
_VALIDATION = frozenset({"val", "valid", "validation"})
_TEST = frozenset({"test", "testing"})
_MOST_NAMES = 5


class DatasetReader:
    """Reads the data sets of one HDF5 file, which may declare any size."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._size = path.stat().st_size
        self._unpacked = 0

    def __call__(self, dataset: Any) -> Any:
        if dataset.external or dataset.is_virtual:
            raise ValueError(f"the data of {dataset.name} are in another file")
        self._unpacked += prod(dataset.shape) * dataset.dtype.itemsize
        check_unpacked(self._path, self._size, self._unpacked)
        return np.asarray(dataset[()])


class _Group(NamedTuple):
    path: GroupPath
    datasets: Mapping[str, Any]
    links: list[str]
    """names of its soft and external links, which are never followed: they could lead to any file of the machine"""


class _Splits(NamedTuple):
    """The names of groups that divide the rows of a task, in lower case."""

    names: frozenset[str]
    test: frozenset[str]
    note: str


def flatten_rows(array: Any) -> Any:
    """Return an array with the numbers of each row, such as the pixels of an image, side by side."""
    return array.reshape(len(array), prod(array.shape[1:])) if array.ndim > 2 else array


def list_members(h5py: Any, group: Any) -> dict[str, Any]:
    """Return the members of a group without its links to other places."""
    return {name: group[name] for name in group if isinstance(group.get(name, getlink=True), h5py.HardLink)}


def read_hdf5(path: Path, how: Reading) -> list[Table]:
    """Read a group of arrays for each task, at any depth, or the arrays at the top."""
    h5py = optional_module("file", "h5py", "h5py", "formats")
    read_dataset = DatasetReader(path)
    tables = []
    try:
        with h5py.File(path, "r") as file:
            groups, notes = _choose_groups(path, list(_walk(h5py, path, file, (), set())), how)
            splits = _find_splits(groups)
            task_paths = {at: tuple(part for part in at if part.lower() not in splits.names) for at in groups}
            names = _name_tasks({*task_paths.values()})
            notes += filter(None, [splits.note])
            for number, at in enumerate(sorted(groups, key=lambda at: [*map(name_order, at)]), 1):
                name = names[task_paths[at]]
                if how.keep and name and not how.keep(name):
                    continue
                columns = _read_columns(groups[at], read_dataset)
                if splits.names and columns:
                    is_test = any(part.lower() in splits.test for part in at)
                    columns["test"] = np.full(len(next(iter(columns.values()))), is_test)
                unit = "array" if any(column.ndim > 1 for column in columns.values()) else "column"
                part = f"group {'/'.join(at)!r}" if at else ""
                tables.append(Table(str(path), unit, columns, name, part, number, notes=tuple(notes)))
    except Exception as error:
        raise unreadable(repr(str(path)), error, "Write a group with arrays x and y for each task.") from error
    return tables


def _walk(h5py: Any, path: Path, group: Any, at: GroupPath, visited: set[Any]) -> Iterator[_Group]:
    """Yield a group and all groups below it, each once."""
    NESTING.check(path, len(at))
    visited.add(group.id)
    members = list_members(h5py, group)
    datasets = {name: member for name, member in members.items() if isinstance(member, h5py.Dataset)}
    yield _Group(at, datasets, [name for name in group if name not in members])
    for name, member in members.items():
        if isinstance(member, h5py.Group) and member.id not in visited:
            yield from _walk(h5py, path, member, (*at, name), visited)


def _choose_groups(
    path: Path, groups: list[_Group], how: Reading
) -> tuple[dict[GroupPath, Mapping[str, Any]], list[str]]:
    """Return the data sets of the groups that hold rows, and a note on links; raise ConfigError if rows are links."""
    wanted = {*how.wanted, "x", "X"}
    filled = {group.path: group.datasets for group in groups if group.datasets}
    chosen = {at: datasets for at, datasets in filled.items() if wanted & datasets.keys()}
    chosen = chosen or {at: datasets for at, datasets in filled.items() if at or len(filled) == 1}
    links = [(*group.path, name) for group in groups for name in group.links]
    if needed := [link for link in links if link[-1] in wanted or not chosen]:
        raise ConfigError(
            f"{str(path)!r} has its data in links, which are not followed: {_list_paths(needed)}. "
            f"Copy them into the file, or give a folder with one file for each task."
        )
    return chosen, [f"links are not followed, so these are left out: {_list_paths(links)}"] if links else []


def _list_paths(paths: list[GroupPath]) -> str:
    return list_names(map("/".join, paths), _MOST_NAMES)


def _find_splits(paths: Collection[GroupPath]) -> _Splits:
    """Return the groups that stand for training, validation and test rows. A group 'train' alone may be a task."""
    parts = frozenset(part.lower() for path in paths for part in path)
    validation = parts & _VALIDATION
    test = parts & _TEST
    if not (parts & _TRAINING and (validation or test)):
        return _Splits(frozenset(), frozenset(), "")
    note = f"the rows of the groups {min(validation)!r} are {'training' if test else 'test'} rows" if validation else ""
    return _Splits(_TRAINING | validation | test, test or validation, note)


def _name_tasks(paths: Collection[GroupPath]) -> dict[GroupPath, str]:
    """Name each task by its group; if two would have one name, by the parts of the paths in which tasks differ."""
    names = {path: tidy(path[-1]) if path else "" for path in paths}
    if len({*names.values()}) == len(names):
        return names
    shortest = min(map(len, paths))
    start = min(_count_common_parts(paths), max(shortest - 1, 0))
    end = min(_count_common_parts([path[::-1] for path in paths]), max(shortest - start - 1, 0))
    return {path: tidy("/".join(path[start : len(path) - end])) for path in paths}


def _count_common_parts(paths: Collection[GroupPath]) -> int:
    """Return the number of leading parts that all paths share."""
    levels = [{*parts} for parts in zip(*paths, strict=False)]
    return next((index for index, parts in enumerate(levels) if len(parts) > 1), len(levels))


def _read_columns(datasets: Mapping[str, Any], read_dataset: DatasetReader) -> dict[str, Any]:
    """Return the arrays of a group, without single numbers."""
    arrays = {name: flatten_rows(read_dataset(dataset)) for name, dataset in datasets.items() if dataset.shape}
    return {name: Text.of(array) if array.dtype.kind == "O" else array for name, array in arrays.items()}
