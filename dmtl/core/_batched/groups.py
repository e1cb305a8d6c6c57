"""Compute for a batch in as few groups as its nodes allow, and join the results again."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

from dmtl.core._batched.ragged import Ragged, find_layout, make_layout
from dmtl.core._batched.values import (
    Batched,
    BatchError,
    Indices,
    PerNode,
    SplitError,
    from_batch,
    joined,
    list_children,
    pick,
    rebuild,
    taken,
    to_batch,
)

__all__ = ["FEWEST", "Piece", "Unjoined", "call_in_groups", "call_singly", "join_pieces", "make_pieces", "split_after"]

FEWEST = 8
"""The smallest number of nodes for which a batch is faster than single nodes."""


class Piece(NamedTuple):
    """The result of some nodes of a batch: a batched value, or the plain value of one node."""

    indices: Indices
    value: Any


def make_pieces(values: Sequence[Any]) -> list[Piece]:
    """Return a piece for the value of each node."""
    return list(map(Piece, np.arange(len(values))[:, None], values))


def split_after(error: Exception, indices: Indices) -> tuple[list[Indices], Indices]:
    """Divide the nodes of a failed computation into groups that are worth another try, and those that go alone."""
    if not (isinstance(error, SplitError) and len(error.keys) == len(indices)):
        return [], indices
    groups = []
    singles = [indices[:0]]
    for group in error.groups():
        if FEWEST <= len(group) < len(indices):
            groups.append(indices[group])
        else:
            singles.append(indices[group])
    return groups, np.sort(np.concatenate(singles))


def call_singly(function: Callable[..., Any], arguments: tuple[Any, ...], indices: Indices) -> list[Piece]:
    """Call a function for each of these nodes, with the plain values of that node."""
    calls = zip(indices[:, None], pick(arguments, indices), strict=True)
    return [Piece(index, function(*own_arguments)) for index, own_arguments in calls]


def call_in_groups(
    function: Callable[..., Any],
    arguments: tuple[Any, ...],
    nodes: int,
    report: Callable[[Exception], None],
    fewest: int = FEWEST,
) -> list[Piece]:
    """Call a pure function for all nodes at once, or else for groups that take the same branches and for single nodes.

    If most nodes of a batch are left alone, ``report`` is told why before they are called. It may raise the error.
    With less than the ``fewest`` nodes no batch is tried.
    """
    everyone = np.arange(nodes)
    if nodes < fewest:
        return call_singly(function, arguments, everyone)
    pending = [everyone]
    singles = [everyone[:0]]
    pieces = []
    failure = None
    # More failed attempts than this would take longer than calling all nodes alone.
    attempts = FEWEST + nodes // (2 * FEWEST)
    while pending and attempts:
        indices = pending.pop()
        try:
            pieces.append(Piece(indices, function(*(arguments if indices is everyone else taken(arguments, indices)))))
        except Exception as error:  # A real error is raised again when a node computes alone.
            failure = error
            attempts -= 1
            groups, left_over = split_after(error, indices)
            pending += groups
            singles.append(left_over)
    if failure is None:
        return pieces
    alone = np.sort(np.concatenate(singles + pending))
    if 2 * len(alone) > nodes >= FEWEST:
        report(failure)
    del failure  # Its traceback refers to this frame, and the cycle would keep the arrays of a round alive.
    return pieces + call_singly(function, arguments, alone) if len(alone) else pieces


def join_pieces(pieces: Sequence[Piece], select: Callable[[Any], Any] = lambda value: value) -> Any:
    """Join what ``select`` takes of each piece. Arrays of different lengths become ``Ragged``.

    Raises BatchError if the values differ in any other way.
    """
    return _join_trees([select(piece.value) for piece in pieces], [piece.indices for piece in pieces])


def _join_trees(trees: Sequence[Any], groups: Sequence[Indices]) -> Any:
    first = trees[0]
    if all(tree is first for tree in trees):
        return first
    if list_children(first) is None:
        return _join_leaves(trees, groups)
    if any(type(tree) is not type(first) or len(tree) != len(first) for tree in trees):
        raise BatchError("nodes have values of different types")
    if type(first) is dict and len(set(map(tuple, trees))) > 1:
        raise BatchError("nodes have dictionaries with different keys")
    return rebuild(first, [_join_trees(column, groups) for column in zip(*map(list_children, trees), strict=True)])


def _join_leaves(leaves: Sequence[Any], groups: Sequence[Indices]) -> Any:
    pieces = []
    singles_by_shape: dict[Any, dict[int, Any]] = {}
    for leaf, indices in zip(leaves, groups, strict=True):
        if len(indices) > 1 or type(leaf) is Batched:
            pieces.append(Piece(indices, leaf))
        else:
            singles_by_shape.setdefault(getattr(leaf, "shape", None), {})[indices.item()] = leaf
    for singles in singles_by_shape.values():
        order = sorted(singles)
        pieces.append(Piece(np.array(order), to_batch([singles[index] for index in order])))
    values = [piece.value for piece in pieces]
    are_arrays = all(isinstance(value, np.ndarray) and value.ndim for value in values)
    if are_arrays and (any(type(value) is Ragged for value in values) or len(set(map(len, values))) > 1):
        return _join_ragged(pieces)
    return joined(values, [piece.indices for piece in pieces])


def _join_ragged(pieces: Sequence[Piece]) -> Any:
    lengths = np.empty(sum(len(piece.indices) for piece in pieces), np.intp)
    arrays = []
    for indices, value in pieces:
        if (value.rows[0] if type(value) is Batched else value).flags.fnc:
            raise BatchError("matrices of different lengths are stored by columns")
        own_layout = find_layout(value, len(indices))
        lengths[indices] = own_layout.lengths
        arrays.append(own_layout.flatten(value))
    if len({(array.shape[1:], array.dtype) for array in arrays}) > 1:
        raise BatchError("nodes have arrays of different shapes")
    layout = make_layout(lengths)
    entries = np.empty((layout.total, *arrays[0].shape[1:]), arrays[0].dtype)
    entries[layout.find_entries(np.concatenate([piece.indices for piece in pieces]))] = np.concatenate(arrays)
    return layout.unflatten(entries)


class Unjoined(PerNode):
    """Values that are only carried along, because they cannot be joined or are rarely needed."""

    def __init__(self, pieces: Sequence[Piece], select: Callable[[Any], Any] = lambda value: value) -> None:
        self._pieces: list[Piece] = []
        for indices, value in pieces:
            selected = select(value)
            if type(selected) is Unjoined:
                self._pieces += [Piece(indices[inner.indices], inner.value) for inner in selected._pieces]
            else:
                self._pieces.append(Piece(indices, selected))

    def try_to_join(self) -> Any:
        """Return the joined values, or this object if they do not match."""
        try:
            return join_pieces(self._pieces)
        except BatchError:
            return self

    def list_values(self, as_lists: bool = False) -> list[Any]:
        """Return the value of each node. With ``as_lists``, batched arrays become lists."""
        values: list[Any] = [None] * self._count()
        for indices, value in self._pieces:
            own_values = from_batch(value, len(indices), as_lists) if len(indices) > 1 else [value]
            for index, own_value in zip(indices.tolist(), own_values, strict=True):
                values[index] = own_value
        return values

    def _count(self) -> int:
        return sum(len(piece.indices) for piece in self._pieces)

    def _subset(self, indices: Indices) -> Unjoined:
        return Unjoined(make_pieces(self._pick(indices)))

    def _pick(self, indices: Indices) -> list[Any]:
        values = self.list_values()
        return [values[index] for index in indices.tolist()]
