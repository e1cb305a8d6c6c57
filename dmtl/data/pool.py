"""The containers of data before and after their division among the ranks, and the base classes of data components."""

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
from dmtl.data.collective import OwnRanks
from dmtl.data.tables.schema import Schema

MAX_POOL_ENTRIES = 10**8
"""The largest number of entries in a generated pool. Each rank generates all of them, which takes up to 800 MB."""


@dataclass(frozen=True)
class Pool:
    """A whole data set of m rows, each with its task and its group. It is the same on every rank."""

    x: Mat
    """The features (m, p)."""
    y: Vec
    """The targets (m,), which are numbers for regression and 0 .. classes-1 for classification."""
    task: NDArray[np.int64]
    """The natural task (m,) of each row, such as a person, a school or a digit, numbered 0 .. T-1."""
    group: NDArray[np.int64]
    """The group (m,) of each row, such as a recording. No group is split between training, held-out and test data."""
    classes: int = 0
    """The number of classes, or 0 for regression."""
    labels: tuple[str, ...] = ()
    """The names of the T tasks. If this is empty, the tasks are numbered."""
    truth: Mat | None = None
    """The generating parameters (T, p + 1) of synthetic data, with the bias last."""
    test: Mask | None = None
    """A mask (m,) of the test rows if the source fixes them. If it is None, they are drawn at random."""
    features: tuple[str, ...] = ()
    """The names of the p features. If this is empty, the features are numbered."""
    kinds: tuple[str, ...] = ()
    """The names of the classes. If this is empty, the classes are numbered."""
    notes: tuple[str, ...] = ()
    """Notes for the user on how the source was interpreted."""
    undivided: str = ""
    """The error message for a run that needs natural tasks if the rows have none, or else an empty string."""
    schema: Schema | None = None
    """The record of how the columns of the user's files were read."""
    weights: Vec | None = None
    """The weight (m,) of each row's loss, at least 0. None means 1 for every row."""
    exposure: Vec | None = None
    """The time or size (m,) over which each row's events were counted, above 0. None means 1 for every row."""
    missing: str = ""
    """The imputation of NaN in ``x`` and in new rows: 'mean' or 'shrunk' as in ``File``, or empty for none."""
    min_count: int = 1
    """The fewest rows that a statistic must cover before a task may send it to others. With 1 nothing is withheld."""
    private_notes: tuple[str, ...] = ()
    """The notes that quote cells, and therefore stay at their site."""
    column_notes: tuple[str, ...] = ()
    """The subset of ``notes`` that only describes how the columns are read."""
    deciding_tasks: tuple[int, ...] = ()
    """For the intercept and each feature, the fewest tasks that can change the meaning of its effect, through the loss
    or through a transformation that a formula fits.

    A 0 means that no minority can, and an empty tuple means all 0.
    """
    image_shape: tuple[int, ...] = ()
    """The shape of each row as an image, whose pixels share one scale. It is empty if the rows are not images."""
    whole_hash: str = ""
    """The rounding-tolerant hash of all ranks' rows, if this process computed it before it dropped the others' rows."""
    pixel_bounds: tuple[float, float] | None = None
    """The rounded range of all ranks' pixels in the units of ``x``, or None if it is unknown or there are no images."""
    positions: tuple[int, ...] = ()
    """The index of each task in the data, which seeds the draw of its test rows. If this is empty, the rank is used."""
    folds: NDArray[np.int64] | None = None
    """The fold (m,) of each row, if this is one of several runs that each hold out a fold."""

    def take_rows(self, rows: NDArray[np.int64]) -> Pool:
        """Return the pool of these rows, with the same tasks and classes."""
        names = ("x", "y", "task", "group", "test", "weights", "exposure", "folds")
        columns = {name: getattr(self, name) for name in names}
        return replace(self, **{name: column[rows] for name, column in columns.items() if column is not None})

    @property
    def has_groups(self) -> bool:
        """Whether a column of the user's table says which rows belong together, such as the visits of one patient."""
        return bool(self.schema and self.schema.group)

    def get_stated_groups(self, rows: NDArray[np.int64]) -> NDArray[np.int64] | None:
        """Return the group of each of these rows, or None if the user has stated no groups."""
        return self.group[rows] if self.has_groups else None

    @property
    def is_nested(self) -> bool:
        """Whether the formula gives the rows of each group a shared random intercept."""
        return bool(self.schema and self.schema.formula and self.schema.formula.level)

    @cached_property
    def task_count(self) -> int:
        """The number T of natural tasks."""
        return max(len(self.labels), int(self.task.max(initial=-1)) + 1)


def get_pixel_range(pool: Pool) -> int:
    """Return the divisor of a pool's pixels, which is 255 for bytes and otherwise 1, or 0 if it has no images."""
    return (255 if pool.x.dtype == np.uint8 else 1) if pool.image_shape else 0


def take_features(pool: Pool, rows: NDArray[np.int64]) -> Mat:
    """Return the features of some rows. Images are converted to double precision, and bytes are scaled to [0, 1]."""
    return np.divide(pool.x[rows], get_pixel_range(pool), dtype=np.float64) if pool.image_shape else pool.x[rows]


def check_pool_size(name: str, *shape: int) -> None:
    """Raise ConfigError if the source ``name`` would generate too large an array of this ``shape``."""
    if prod(shape) > MAX_POOL_ENTRIES:
        raise ConfigError(
            f"{name!r} would draw {prod(shape):,} numbers, more than {MAX_POOL_ENTRIES:,}. "
            f"Lower its rows, tasks or features."
        )


class Origin(NamedTuple):
    """The natural tasks to which the rows of one rank belong."""

    train: NDArray[np.int64]
    """The natural task (m,) of each training row, from 0 to tasks - 1."""
    held: NDArray[np.int64]
    """The natural task (h,) of each held-out row."""
    test: NDArray[np.int64]
    """The natural task (t,) of each test row."""
    tasks: int
    """The number of natural tasks in the pool."""


class RowValues(NamedTuple):
    """One number for each row of a rank, such as its weight."""

    train: Vec
    """The values (m,) of the training rows."""
    held: Vec
    """The values (h,) of the held-out rows."""
    test: Vec
    """The values (t,) of the test rows."""


@dataclass(frozen=True, slots=True)
class Dataset:
    """The local data of one rank. They never leave the rank."""

    x: Mat
    """The training features (m, p)."""
    y: Vec
    """The training targets (m,)."""
    held_x: Mat
    """The held-out features (h, p), for tuning and for screens that validate models on data. They may be empty."""
    held_y: Vec
    test_x: Mat
    """The test features (t, p), which serve only for reported metrics."""
    test_y: Vec
    classes: int = 0
    label: str = ""
    truth: Vec | None = None
    """The generating parameters (p + 1,) in the units of ``x``, with the bias last."""
    half: Mask | None = None
    """A mask (m,) of the second half of the training rows, for screens that train on one half and validate on the
    other.

    The halves are stratified by class, and no group is in both. None means every second row.
    """
    origin: Origin | None = None
    """The natural task of each row, or None if the pool has a single task."""
    level: float = 0.0
    unit: float = 1.0
    """The scale of numeric targets. A stored target y stands for level + unit * y in the user's units."""
    weights: RowValues | None = None
    """The weight of each row's loss, at least 0. None means 1 for every row."""
    exposure: RowValues | None = None
    """The time or size over which each row's events were counted, above 0. None means 1 for every row."""
    groups: NDArray[np.int64] | None = None
    """The group (m,) of each training row, if the rows of a group share a random intercept."""
    split_groups: NDArray[np.int64] | None = None
    """The group (m,) of each training row, which is held out whole or not at all. None makes each row a group."""
    deviations: Vec | None = None
    """The numbers (p,) by which standardising has divided the features of a classification task, or None."""
    has_groups: bool = False
    """Whether the user has stated the ``split_groups``; see ``Pool.has_groups``."""
    discounts_groups: bool = False
    """Whether a linear task discounts the rows of each stated group; see ``stats.design_effect``."""
    discount_min_count: int = 1
    """The minimum count for that discount. Above 1 it is the same for all rows, so that no sum singles out a group."""

    @property
    def stated_groups(self) -> NDArray[np.int64] | None:
        """The group (m,) of each training row, such as its patient, or None if the user has stated no groups."""
        return self.split_groups if self.has_groups else None


class Data(Component, ABC):
    """A data source, which reads or generates a ``Pool``."""

    __slots__ = ()

    own: ClassVar[bool] = False
    """Whether the user chose the names of the tasks. A graph file must then use the same names."""

    @abstractmethod
    def load(self, ranks: int, seed: int) -> Pool:
        """Read or generate the pool. Only generators use ``seed`` and ``ranks``, the number of tasks to make."""

    @property
    def splits(self) -> bool:
        """Whether a rank can read the rows of its task alone, by ``load_ranks``."""
        return False

    def load_ranks(self, own: OwnRanks, arranged: Callable[[tuple[str, ...]], list[str]]) -> Pool:
        """Read only the rows of ``own.ranks``, and agree with the other ranks on columns, classes and the like.

        ``arranged`` maps the names of all tasks, in natural order, to the task of each rank. All processes call it
        together. The ``task`` of a row in the returned pool is its rank.

        Raises ConfigError if the data of the ranks are incompatible.
        """
        raise NotImplementedError


class Partition(Component, ABC):
    """A division of a pool among the ranks."""

    __slots__ = ()

    @abstractmethod
    def assign(self, pool: Pool, ranks: int, seed: int) -> list[NDArray[np.int64]]:
        """Return the row indices of each rank, ascending. They are disjoint, and no rank is left without rows."""


class FeatureMap(Component, ABC):
    """A map that computes new features row by row. It depends on no data, so it is the same on all ranks."""

    __slots__ = ()

    @abstractmethod
    def drawn(self, columns: int, seed: int) -> Callable[[Mat], Mat]:
        """Return the map of rows (m, columns) to rows (m, q); raise ConfigError where q is too large."""


class Shift(Component, ABC):
    """A change of the features, test rows included, that differs between ranks, such as a sensor's noise or angle."""

    __slots__ = ()

    @abstractmethod
    def shifted(self, data: Dataset, rank: int, ranks: int, seed: int) -> Dataset:
        """Return ``data`` with the shift of ``rank`` applied; raise ConfigError if the features are unsuitable."""


class Poison(Component, ABC):
    """A falsification of a Byzantine rank's training data; the rank then follows the protocol honestly."""

    __slots__ = ()

    def source(self, rank: int, ranks: int) -> int:
        """Return the rank whose true training rows are falsified; by default ``rank`` itself."""
        return rank

    @abstractmethod
    def __call__(self, data: Dataset, rng: np.random.Generator) -> Dataset:
        """Return ``data`` with false training rows."""
