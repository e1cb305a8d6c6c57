"""Data before and after they are divided among the ranks, and the base classes of the components that make them."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property
from math import prod
from typing import ClassVar, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.core._component import Component
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mask, Mat, Vec
from dmtl.data.collective import Collective, OwnRanks
from dmtl.data.tables.schema import Schema

__all__ = [
    "Data",
    "Dataset",
    "FeatureMap",
    "Origin",
    "Partition",
    "Poison",
    "Pool",
    "RowValues",
    "Shift",
    "check_size",
    "get_pixel_range",
    "take_features",
]

MOST_NUMBERS = 10**8
"""largest pool that is drawn: each rank draws all of it, 800 MB"""


@dataclass(frozen=True)
class Pool:
    """A whole data set, the same on every rank: rows, each with its task and its group."""

    x: Mat
    """(m, p) features"""
    y: Vec
    """(m,) targets: numbers for regression, 0 .. classes-1 for classification"""
    task: NDArray[np.int64]
    """(m,) natural task of each row, 0 .. T-1: a person, a school, a digit"""
    group: NDArray[np.int64]
    """(m,) rows of one group, such as a recording, are never divided between training, held-out and test data"""
    classes: int = 0
    """number of classes; 0 for regression"""
    labels: tuple[str, ...] = ()
    """names of the T tasks; empty: they are numbered"""
    truth: Mat | None = None
    """(T, p + 1) generating parameters, bias last, where the data are synthetic"""
    test: Mask | None = None
    """(m,) the test rows, where the source fixes them; None: drawn by the split"""
    features: tuple[str, ...] = ()
    """names of the p features; empty: they are numbered"""
    kinds: tuple[str, ...] = ()
    """names of the classes; empty: they are numbered"""
    notes: tuple[str, ...] = ()
    """how the source was understood, for the user"""
    undivided: str = ""
    """what to do if the ranks are to have different tasks and the rows have none; empty: they have"""
    schema: Schema | None = None
    """how the columns of the user's files were read"""
    weights: Vec | None = None
    """(m,) the factor of each row's loss, at least 0; None: 1"""
    exposure: Vec | None = None
    """(m,) the time or size over which each row's events were counted, above 0; None: 1"""
    missing: str = ""
    """what replaces NaN in ``x``, also in new rows: 'mean' or 'shrunk' as in ``File``; empty: no gaps are expected"""
    min_count: int = 1
    """fewest rows of a task from which a statistic may be told to others; 1: the tasks keep nothing from each other"""
    private_notes: tuple[str, ...] = ()
    """notes that quote cells, and so stay at their site"""
    column_notes: tuple[str, ...] = ()
    """those of the ``notes`` that only say how the columns are read"""
    deciding_tasks: tuple[int, ...] = ()
    """for the intercept and each feature, the fewest tasks that can change what its effect means, through the loss or
    through what a formula learns; 0, or empty for all: no minority can"""
    image_shape: tuple[int, ...] = ()
    """the axes of each row as an image, whose pixels share one scale; empty: the rows are no images"""
    whole_hash: str = ""
    """the rough hash of all ranks' rows, if a process has computed it and then kept only its own"""
    pixel_bounds: tuple[float, float] | None = None
    """the rounded range of the pixels of all ranks, in the units of ``x``; None: unknown, or the rows are no images"""
    positions: tuple[int, ...] = ()
    """the position of each task in the data, by which it draws its test rows; empty if that is its rank"""

    def take_rows(self, rows: NDArray[np.int64]) -> Pool:
        """Return the pool of these rows, with the same tasks and classes."""
        columns = {name: getattr(self, name) for name in ("x", "y", "task", "group", "test", "weights", "exposure")}
        return replace(self, **{name: column[rows] for name, column in columns.items() if column is not None})

    @property
    def is_nested(self) -> bool:
        """Whether the rows of each group share a random intercept, as a formula has asked."""
        return bool(self.schema and self.schema.formula and self.schema.formula.level)

    @cached_property
    def task_count(self) -> int:
        """The number T of natural tasks."""
        return max(len(self.labels), int(self.task.max(initial=-1)) + 1)


def get_pixel_range(pool: Pool) -> int:
    """Return the number by which the pixels of a pool are divided: 255 for bytes, otherwise 1; 0 without images."""
    return (255 if pool.x.dtype == np.uint8 else 1) if pool.image_shape else 0


def take_features(pool: Pool, rows: NDArray[np.int64]) -> Mat:
    """Return the features of some rows. Those of images are in double precision, and bytes become 0 to 1."""
    return np.divide(pool.x[rows], get_pixel_range(pool), dtype=np.float64) if pool.image_shape else pool.x[rows]


def check_size(name: str, *sides: int) -> None:
    """Raise ConfigError where the product of ``sides`` is more numbers than a rank should draw."""
    if prod(sides) > MOST_NUMBERS:
        raise ConfigError(
            f"{name!r} would draw {prod(sides):,} numbers, more than {MOST_NUMBERS:,}. "
            f"Lower its rows, tasks or features."
        )


class Origin(NamedTuple):
    """The natural tasks to which the rows of one rank belong."""

    train: NDArray[np.int64]
    """(m,) natural task of each training row, 0 .. tasks - 1"""
    held: NDArray[np.int64]
    """(h,) of each held-out row"""
    test: NDArray[np.int64]
    """(t,) of each test row"""
    tasks: int
    """number of natural tasks in the pool"""


class RowValues(NamedTuple):
    """One number for each row of a rank, such as its weight."""

    train: Vec
    """(m,) of the training rows"""
    held: Vec
    """(h,) of the held-out rows"""
    test: Vec
    """(t,) of the test rows"""


@dataclass(frozen=True, slots=True)
class Dataset:
    """The local data of one rank. They never leave the rank."""

    x: Mat
    """(m, p) training features"""
    y: Vec
    """(m,) training targets"""
    held_x: Mat
    """(h, p) held out of training, for tuning and for screens that judge models by data; may be empty"""
    held_y: Vec
    test_x: Mat
    """(t, p) for reported figures only"""
    test_y: Vec
    classes: int = 0
    label: str = ""
    truth: Vec | None = None
    """(p + 1,) generating parameters, bias last, in the units of ``x``"""
    half: Mask | None = None
    """(m,) training rows of the second half, for screens that train on one half and judge on the other: no group is in
    both, and the classes are in proportion; None: every second row"""
    origin: Origin | None = None
    """natural task of each row; None where the pool has a single task"""
    level: float = 0.0
    unit: float = 1.0
    """a numeric target y stands for level + unit y in the units of the user"""
    weights: RowValues | None = None
    """the factor of each row's loss, at least 0; None: 1"""
    exposure: RowValues | None = None
    """the time or size over which each row's events were counted, above 0; None: 1"""
    groups: NDArray[np.int64] | None = None
    """(m,) the group of each training row, if the rows of a group share a random intercept"""
    split_groups: NDArray[np.int64] | None = None
    """(m,) the group of each training row, which is held out whole or not at all; None: each row is one"""


class Data(Component, ABC):
    """A source of a pool."""

    __slots__ = ()

    own: ClassVar[bool] = False
    """whether the user chose the names of the tasks: those of a graph file must then be the same"""

    @abstractmethod
    def load(self, ranks: int, seed: int) -> Pool:
        """Read or draw the pool; only generators use ``ranks`` (how many tasks to make) and ``seed``."""

    @property
    def splits(self) -> bool:
        """Whether a rank can read the rows of its task alone, by ``load_ranks`` or ``load_own``."""
        return False

    def load_ranks(self, own: OwnRanks, arranged: Callable[[tuple[str, ...]], list[str]]) -> Pool:
        """Read only the rows of ``own.ranks``; the ranks tell each other what they must have in common.

        ``arranged`` returns the task of each rank, from the names of all tasks in natural order. All processes call it
        together. The ``task`` of a row in the pool is its rank.
        Raises ConfigError where the data of the ranks do not fit to each other.
        """
        if type(self).load_own is Data.load_own:
            raise NotImplementedError
        return self.load_own(own.single(), arranged)

    def load_own(self, seat: Collective, arranged: Callable[[tuple[str, ...]], list[str]]) -> Pool:
        """Read the rows of a process that is one rank; a source with this method alone splits in such runs only."""
        return self.load_ranks(OwnRanks(seat), arranged)


class Partition(Component, ABC):
    """A division of a pool among the ranks."""

    __slots__ = ()

    @abstractmethod
    def assign(self, pool: Pool, ranks: int, seed: int) -> list[NDArray[np.int64]]:
        """Return the row numbers of each rank, ascending: disjoint, none empty."""


class FeatureMap(Component, ABC):
    """New features computed from the old ones row by row; it depends on no data, so all ranks have the same."""

    __slots__ = ()

    @abstractmethod
    def drawn(self, columns: int, seed: int) -> Callable[[Mat], Mat]:
        """Return the map of rows (m, columns) to rows (m, q); raise ConfigError where q is too large."""


class Shift(Component, ABC):
    """A change of the features that differs between ranks and affects test rows too: another sensor, another angle."""

    __slots__ = ()

    @abstractmethod
    def shifted(self, data: Dataset, rank: int, ranks: int, seed: int) -> Dataset:
        """Return the data of ``rank`` under its change; raise ConfigError where they do not have the form for it."""


class Poison(Component, ABC):
    """A falsification of a Byzantine rank's training data; the rank then follows the protocol honestly."""

    __slots__ = ()

    def source(self, rank: int, ranks: int) -> int:
        """Return the rank whose true training rows are falsified; by default ``rank`` itself."""
        return rank

    @abstractmethod
    def __call__(self, data: Dataset, rng: np.random.Generator) -> Dataset:
        """Return ``data`` with false training rows."""
