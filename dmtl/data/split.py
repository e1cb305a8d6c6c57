"""The division of one rank's rows into training, held-out and test data, and the choice of tasks."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import fields, replace
from itertools import pairwise
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl._inputs.advice import advise
from dmtl.core._batched.values import Batched
from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, streams
from dmtl.core.types import Mask, Vec
from dmtl.data._holding_out import hold_out_groups
from dmtl.data.pool import Dataset, Origin, Pool, RowValues, take_features
from dmtl.data.sparse import filled_with

__all__ = [
    "FIRST_HALF",
    "HELD_OUT",
    "TEST",
    "choose_tasks",
    "chosen",
    "divided",
    "divided_together",
    "division",
    "divisions",
    "draw_held_out",
    "filled",
    "groups_of",
    "in_precision",
    "is_training",
    "keep_classes",
    "reordered",
    "share",
    "spread_out",
    "with_training_rows",
]

Rows = NDArray[np.int64]

FIRST_HALF, HELD_OUT, TEST, SECOND_HALF = range(4)
"""The parts of a rank's rows. The training rows are in two random halves, which some methods and screens compare."""


def is_training(part: Rows) -> Mask:
    """Return which rows of a ``division`` are training rows."""
    training: Mask = (part == FIRST_HALF) | (part == SECOND_HALF)
    return training


def _turns(code: Rows, shuffled: Rows) -> tuple[Rows, Rows]:
    """Return the position 0, 1 .. of each item among those of its code in the order ``shuffled``, and their number."""
    counts = np.bincount(code)
    by_code = shuffled[code[shuffled].argsort(kind="stable")]
    turn = np.empty(len(code), dtype=np.int64)
    turn[by_code] = _number_within(counts)
    return turn, counts[code]


def _number_within(counts: Rows) -> Rows:
    """Return 0, 1 .. for each of some stretches of these lengths, one after the other."""
    positions: Rows = np.arange(counts.sum()) - (counts.cumsum() - counts).repeat(counts)
    return positions


def _shuffle(counts: Rows, rngs: Sequence[np.random.Generator]) -> Rows:
    """Return an order in which each stretch of these lengths is shuffled by its own generator."""
    orders = np.concatenate([rng.permutation(count) for rng, count in zip(rngs, counts.tolist(), strict=True)])
    order: Rows = orders + (counts.cumsum() - counts).repeat(counts)
    return order


def spread_out(labels: Vec, rng: np.random.Generator, reserve: bool = False) -> Rows:
    """Return a random order in which every stretch has the labels, 0, 1 .., in about the same proportions.

    With ``reserve`` one item of each label comes after all others.
    """
    return _spread_out(labels.astype(np.int64), np.array([len(labels)]), [rng], reserve)


def _spread_out(code: Rows, counts: Rows, rngs: Sequence[np.random.Generator], reserve: bool) -> Rows:
    """Return ``spread_out`` of each stretch of these lengths; no two have a code in common."""
    turn, count = _turns(code, _shuffle(counts, rngs))
    last = (turn == count - 1) & reserve
    stretch = np.arange(len(counts)).repeat(counts)
    return np.lexsort((_shuffle(counts, rngs), (turn + 0.5) / count, last, stretch))


def draw_held_out(labels: Rows, groups: Rows, most: int, rng: np.random.Generator) -> Mask:
    """Return (m,) about ``most`` rows in whole ``groups`` (m,), such that each of the ``labels`` (m,) remains."""
    _, first, member, sizes = np.unique(groups, return_index=True, return_inverse=True, return_counts=True)
    order = spread_out(labels[first].astype(np.float64), rng, reserve=True)
    is_drawn = np.isin(member, order[:-1][(sizes[order].cumsum() - sizes[order] / 2 <= most)[:-1]])
    return np.asarray(hold_out_groups(np.where(is_drawn, 0, -1), groups, labels.astype(np.int64)) == 0)


def keep_classes(part: Rows, groups: Rows, labels: Rows) -> Rows:
    """Return a ``division`` (m,) whose held-out rows take none of the ``labels`` (m,) from training; test rows stay."""
    free = part != TEST
    # The complement makes the two halves negative, which marks them as always learnt.
    settled = hold_out_groups(np.where(is_training(part), ~part, part)[free], groups[free], labels[free])
    part = part.copy()
    part[free] = np.where(settled < 0, ~settled, settled)
    return part


def share(pool: Pool, rows: Rows, test: float, held_out: float, seed: int, rank: int) -> Dataset:
    """Return the data of one rank, with its ``rows`` divided as ``division`` does."""
    return divided(pool, rows, division(pool, rows, test, held_out, seed, rank))


def division(pool: Pool, rows: Rows, test: float, held_out: float, seed: int, rank: int, mends: bool = True) -> Rows:
    """Divide one rank's ``rows`` (m,) by groups, at random and with the classes in proportion; return (m,) their parts.

    ``test`` is the share of all groups used for testing, unless the source fixes the test rows; 0: none are, and rows
    that the source fixes are learnt too. ``held_out`` is the share of the others that is kept out of training. One
    group of each class stays in training where possible, so fewer groups are held out, or none, where a class has a
    single group left. A rank with a single group has no test rows. Without ``mends``, as in earlier formats, a group
    counts only for the class of its first row.
    """
    (part,) = divisions(pool, [rows], test, held_out, seed, [rank], mends)
    return part


def divisions(
    pool: Pool, rows: Sequence[Rows], test: float, held_out: float, seed: int, ranks: Sequence[int], mends: bool = True
) -> list[Rows]:
    """Return the ``division`` of each of some ranks, which have these ``rows``."""
    if not (0 <= test < 1 and 0 <= held_out < 1):
        raise ConfigError(f"test={test} and held_out={held_out} are shares of the rows, at least 0 and below 1.")
    every = np.concatenate(rows)
    sizes = np.array([*map(len, rows)])
    owner = np.arange(len(rows)).repeat(sizes)
    fixed = None if pool.test is None or not test else pool.test[every]
    positions = [pool.positions[rank] for rank in ranks] if pool.positions else ranks
    part = _parts(pool, every, owner, (test, held_out), fixed, list(streams(seed, Purpose.PARTITION, positions)))
    training = np.bincount(owner[is_training(part)], minlength=len(rows))
    for index in np.flatnonzero(training == 0).tolist():
        task = _single_task(pool, rows[index])
        label = f" ({pool.labels[task]!r})" if task is not None and pool.labels else ""
        raise ConfigError(
            f"rank {ranks[index]}{label} has no rows to train on. Give it more groups of rows, or leave out its task."
        )
    parts = [part[start:end] for start, end in pairwise([0, *sizes.cumsum().tolist()])]
    if not (mends and held_out and pool.classes):
        return parts
    pairs = zip(parts, rows, strict=True)
    return [keep_classes(drawn, pool.group[own], pool.y[own].astype(np.int64)) for drawn, own in pairs]


def groups_of(group: Rows, owner: Rows) -> tuple[Rows, Rows]:
    """Number the groups of some rows by their ``owner`` (m,) and then by ``group`` (m,).

    Return the first row of each, and (m,) the number of each row's.
    """
    order = np.lexsort((group, owner))
    new = np.ones(len(order), bool)
    new[1:] = (group[order[1:]] != group[order[:-1]]) | (owner[order[1:]] != owner[order[:-1]])
    member = np.empty(len(order), np.int64)
    member[order] = new.cumsum() - 1
    return order[new], member


def divided(pool: Pool, rows: Rows, part: Rows, test_rows: Rows | None = None) -> Dataset:
    """Return the data of one rank from its ``rows`` (m,) and their ``division`` (m,), or with other ``test_rows``."""
    task = _single_task(pool, rows)
    count = pool.task_count
    learn = is_training(part)
    train = rows[learn]
    held = rows[part == HELD_OUT]
    tested = rows[part == TEST] if test_rows is None else test_rows
    x, held_x, test_x = (take_features(pool, own) for own in (train, held, tested))
    return Dataset(
        *(x, pool.y[train], held_x, pool.y[held], test_x, pool.y[tested]),
        classes=pool.classes,
        label=pool.labels[task] if task is not None and pool.labels else "",
        truth=pool.truth[task].copy() if task is not None and pool.truth is not None else None,
        half=part[learn] == SECOND_HALF,
        origin=Origin(pool.task[train], pool.task[held], pool.task[tested], count) if count > 1 else None,
        weights=_row_values(pool.weights, train, held, tested),
        exposure=_row_values(pool.exposure, train, held, tested),
        groups=pool.group[train] if pool.is_nested else None,
        split_groups=pool.group[train],
    )


def _row_values(column: Vec | None, train: Rows, held: Rows, test: Rows) -> RowValues | None:
    return None if column is None else RowValues(column[train], column[held], column[test])


def divided_together(pool: Pool, rows: Rows, part: Rows) -> Dataset:
    """Return the ``Batched`` data of n ranks whose ``rows`` (n, m) have equally many in each ``part`` (n, m).

    They are dense, and lack names, truth, origin, weights and exposure.
    """
    learn = is_training(part)
    chosen = [rows[mask].reshape(len(rows), -1) for mask in (learn, part == HELD_OUT, part == TEST)]
    arrays: list[Any] = [Batched(table) for own in chosen for table in (take_features(pool, own), pool.y[own])]
    half: Any = Batched((part[learn] == SECOND_HALF).reshape(len(rows), -1))
    return replace(Dataset(*arrays), classes=pool.classes, half=half)


def _single_task(pool: Pool, rows: Rows) -> int | None:
    """Return the natural task of all these rows; None if they have several, or there are none."""
    tasks = pool.task[rows]
    return int(tasks[0]) if len(tasks) and (tasks == tasks[0]).all() else None


def filled(data: Dataset, row: Vec) -> Dataset:
    """Return the data with the numbers in ``row`` (p,) for missing features."""
    x, held_x, test_x = (filled_with(part, row) for part in (data.x, data.held_x, data.test_x))
    return replace(data, x=x, held_x=held_x, test_x=test_x)


def _parts(
    pool: Pool,
    rows: Rows,
    owner: Rows,
    fractions: tuple[float, float],
    fixed: Mask | None,
    rngs: Sequence[np.random.Generator],
) -> Rows:
    """Return the part of each row, such as ``TEST``.

    ``owner`` (m,), ascending, is the place of each row's rank among the ``rngs``.
    """
    first, member = groups_of(pool.group[rows], owner)
    part = np.full(len(first), FIRST_HALF, np.int64)
    whose = owner[first]
    ranks = len(rngs)
    if fixed is not None:
        part[fixed[first]] = TEST
        divided = np.flatnonzero((part[member] == TEST) != fixed)
        if len(divided):
            group = pool.group[rows[divided[0]]]
            raise ConfigError(f"group {group} of the data has rows in the fixed test set and others outside it.")
    label = pool.y[rows[first]].astype(np.int64) if pool.classes else np.zeros(len(first), np.int64)
    kinds = int(label.max(initial=0)) + 1
    code = whose * kinds + label
    free = np.flatnonzero(part == FIRST_HALF)
    count = np.bincount(whose[free], minlength=ranks)
    order = free[_spread_out(code[free], count, rngs, reserve=True)]
    spare = count - np.count_nonzero(np.bincount(code[free], minlength=ranks * kinds).reshape(ranks, kinds), axis=1)
    drawn = fixed is None and fractions[0] > 0
    tested = np.maximum(1, np.minimum(_whole(fractions[0], count), spare)) * drawn
    tested = np.maximum(0, np.minimum(tested, count - 1))
    held = np.maximum(0, np.minimum(_whole(fractions[1], count - tested), spare - tested))
    position = _number_within(count)
    part[order[position < (tested + held).repeat(count)]] = HELD_OUT
    part[order[position < tested.repeat(count)]] = TEST
    learn = np.flatnonzero(part == FIRST_HALF)
    turn, _ = _turns(code[learn], _shuffle(count - tested - held, rngs))
    # The odd groups of the classes go to the two halves in turn.
    part[learn[(turn + label[learn]) % 2 == 1]] = SECOND_HALF
    return part[member]


def _whole(fraction: float, counts: Rows) -> Rows:
    """Return ``fraction`` of each count, rounded to nearest, halves upwards."""
    return (fraction * counts + 0.5).astype(np.int64)


def with_training_rows(data: Dataset, other: Dataset) -> Dataset:
    """Return ``data`` with the training rows of ``other``."""
    origin = data.origin._replace(train=other.origin.train) if data.origin and other.origin else None
    weights = data.weights._replace(train=other.weights.train) if data.weights and other.weights else None
    exposure = data.exposure._replace(train=other.exposure.train) if data.exposure and other.exposure else None
    data = replace(data, x=other.x, y=other.y, half=other.half, groups=other.groups, split_groups=other.split_groups)
    return replace(data, origin=origin, weights=weights, exposure=exposure)


def choose_tasks(pool: Pool, spec: str) -> Pool:
    """Return the pool of the tasks in ``spec``, renumbered in that order: ``0-7``, ``0,3,5-9`` or ``north,south``."""
    return reordered(pool, chosen(spec, pool.labels, pool.task_count))


def reordered(pool: Pool, order: list[int]) -> Pool:
    """Return the pool of the tasks with the numbers ``order``, renumbered in that order."""
    count = pool.task_count
    labels = pool.labels or tuple(str(task) for task in range(count))
    if order == list(range(count)):  # a copy could be too large
        return replace(pool, labels=labels)
    number = np.full(count, -1, dtype=np.int64)
    number[order] = np.arange(len(order))
    kept = pool.take_rows(np.flatnonzero(number[pool.task] >= 0))
    return replace(
        kept,
        task=number[kept.task],
        labels=tuple(labels[task] for task in order),
        truth=None if pool.truth is None else pool.truth[order],
    )


def chosen(spec: str, labels: tuple[str, ...], count: int) -> list[int]:
    """Return the task numbers in ``spec``, in its order; 0, 1 .. are numbers and never names."""
    hint = f"Allowed: numbers and ranges from 0-{count - 1}, each task once, such as 0-7 or 0,3,5-9."
    if labels and not all(map(str.isdecimal, labels)):
        hint = f"{hint[:-1]}, or names such as {labels[0]}."
    named = {label: number for number, label in enumerate(labels) if not re.fullmatch(r"0|[1-9][0-9]*", label)}
    numbers: list[int] = []
    for part in map(str.strip, spec.split(",")):
        if part in named:
            numbers.append(named[part])
            continue
        part = part.replace(" ", "")
        match = re.fullmatch(r"([0-9]{1,9})(?:-([0-9]{1,9}))?", part)
        if not match:
            raise ConfigError(f"{advise('tasks')} {spec!r} is malformed at {part!r}. {hint}")
        low = int(match[1])
        high = int(match[2] or match[1])
        if not low <= high < count:
            raise ConfigError(
                f"{advise('tasks')} {spec!r} is out of range at {part!r}: there are {count} tasks. {hint}"
            )
        numbers.extend(range(low, high + 1))
    if len(set(numbers)) < len(numbers):
        raise ConfigError(f"{advise('tasks')} {spec!r} names a task twice. {hint}")
    return numbers


def in_precision(data: Dataset, dtype: str) -> Dataset:
    """Return ``data`` with all floating-point arrays in the precision of the run."""
    floats: dict[str, Any] = {}
    for field in fields(data):
        value = getattr(data, field.name)
        if isinstance(value, RowValues):
            floats[field.name] = RowValues(*(part.astype(dtype, copy=False) for part in value))
        elif getattr(value, "ndim", 0) and value.dtype.kind == "f" and value.dtype != dtype:
            floats[field.name] = value.astype(dtype)
    return replace(data, **floats) if floats else data
