"""From the rows of a rank to the data of its task: divided, filled, shifted, scaled, poisoned and mapped.

What all ranks have in common, such as the scale of the features, comes from a few numbers that each rank tells.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from itertools import pairwise
from math import hypot
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.stacked import each, number, unstacked
from dmtl.core._batched.stacked_task import FEWEST
from dmtl.core.errors import CompatibilityError, ConfigError, unknown
from dmtl.core.random import Purpose, stream
from dmtl.core.types import Mat, Vec
from dmtl.data.collective import ROWS, OwnRanks
from dmtl.data.features import mapped
from dmtl.data.pool import Dataset, Pool, Shift
from dmtl.data.scale import Scale, Statistics, common_scale, own_scale, standardise, statistics, with_targets
from dmtl.data.sparse import arrays, entries, is_sparse
from dmtl.data.split import (
    divided,
    divided_together,
    division,
    divisions,
    filled,
    filling,
    groups_of,
    in_precision,
    with_training_rows,
)
from dmtl.experiment.ahead import Ahead
from dmtl.experiment.config import Config
from dmtl.experiment.saved_models import Model, read_models
from dmtl.experiment.stages.data import NATURAL
from dmtl.experiment.stages.network import Byzantine

__all__ = ["Datasets"]

_BLOCK, _MOST = 2**18, 512
"""numbers and ranks whose rows are handled at once: they should stay in the processor's cache"""


@dataclass(frozen=True)
class Datasets:
    """The data of all ranks with one share of held-out rows; see ``Plan`` for the fields."""

    config: Config
    pool: Pool
    rows: list[NDArray[np.int64]]
    byzantine: Mapping[int, Byzantine]
    shift: Shift | None
    features: Callable[[Mat], Mat] | None
    own: OwnRanks | None
    apart: bool
    centred: bool
    """whether the task may have the mean of its targets subtracted"""

    def told(self, topic: str, fact: Callable[[int], Sequence[Vec]]) -> Sequence[Sequence[Vec]]:
        """Return what each rank says of its data: computed here, or told by its process."""
        if self.own is None:
            return [fact(rank) for rank in range(len(self.rows))]
        return self.own.ask_numbers(f"{topic}, {self.config.held_out:g}", fact)

    def agree(self) -> None:
        """Work out the common scales."""
        if not self.config.start_from:
            _ = self._scale, self._target_scale

    def attacks(self, rank: int) -> bool:
        """Return whether a rank has an attack; before round 0 it claims the most extreme numbers."""
        return rank in self.byzantine and self.byzantine[rank].attack is not None

    def label(self, rank: int) -> str:
        """Return the name of a rank's task."""
        return self.pool.labels[rank] if self.config.partition == NATURAL and self.pool.labels else f"rank {rank}"

    def digests(self) -> list[str]:
        """Return a hash of the rows of each rank; processes that share data do not ask, and must have the same."""
        if self.own and self.apart:
            return self.own.ask(ROWS, lambda rank: self._digests([rank])[0], str)
        ranks = range(len(self.rows))
        blocks = [ranks[first : first + self.block] for first in ranks[:: self.block]]
        return [digest for block in blocks for digest in self._digests(block)]

    def _digests(self, ranks: Sequence[int]) -> list[str]:
        pool, sizes = self.pool, np.array([len(self.rows[rank]) for rank in ranks])
        rows, owner = np.concatenate([self.rows[rank] for rank in ranks]), np.arange(len(ranks)).repeat(sizes)
        first, groups = groups_of(pool.group[rows], owner)
        groups -= np.searchsorted(owner[first], owner)  # each rank counts its own from 0
        marks = [column[rows] for column in (pool.test, pool.weights, pool.exposure) if column is not None]
        x, columns, found = pool.x[rows], (pool.y[rows], pool.task[rows], groups, *marks), []
        for start, end in pairwise([0, *sizes.cumsum().tolist()]):
            digest = hashlib.sha256()
            for array in (*arrays(x if len(ranks) == 1 else x[start:end]), *[own[start:end] for own in columns]):
                digest.update(np.ascontiguousarray(array).data)
            found.append(digest.hexdigest())
        return found

    @cached_property
    def ranks(self) -> Sequence[int]:
        """The ranks for which this process answers, ascending."""
        return self.own.ranks if self.own else range(len(self.rows))

    @cached_property
    def block(self) -> int:
        """The number of ranks whose rows are handled at once."""
        numbers = max(map(len, self.rows)) * (1 + self.pool.x.shape[1])
        return 1 if is_sparse(self.pool.x) else min(max(_BLOCK // max(numbers, 1), 1), _MOST)

    def dataset(self, rank: int) -> Dataset:
        """Return a rank's local data as its task sees them."""
        data = self._true_data(rank)
        if rank in self.byzantine and (poison := self.byzantine[rank].poison):
            if (source := poison.source(rank, len(self.rows))) != rank:
                data = with_training_rows(data, self._true_data(source))
            data = poison(data, stream(self.config.seed, Purpose.POISON, rank))
        return in_precision(mapped(data, self.features) if self.features else data, self.config.dtype)

    def stacks(self, ranks: Sequence[int]) -> Iterator[tuple[list[int], Dataset]]:
        """Yield groups of these ranks with their ``dataset`` as ``Stacked``, without names, truth and origin.

        A rank is in none if its rows are changed in a way of its own, or if few others have as many.
        """
        if not (self.features or self.config.start_from):
            for group, data in self._raw_stacks([rank for rank in ranks if not self._poisons(rank)]):
                yield group, in_precision(self._scaled(data, group[0]), self.config.dtype)

    def _raw_stacks(self, ranks: Sequence[int]) -> Iterator[tuple[list[int], Dataset]]:
        weighted = self.pool.weights is not None or self.pool.exposure is not None
        if self.shift or weighted or not self._complete or is_sparse(self.pool.x):
            return
        for equal in _groups(ranks, [len(self.rows[rank]) for rank in ranks]):
            rows, parts = np.array([self.rows[rank] for rank in equal]), np.array([*map(self._division, equal)])
            counts = zip(*[(parts == part).sum(axis=1).tolist() for part in (1, 2)], strict=True)
            for places in _groups(range(len(equal)), counts):
                yield [equal[place] for place in places], divided_together(self.pool, rows[places], parts[places])

    def _poisons(self, rank: int) -> bool:
        return rank in self.byzantine and bool(self.byzantine[rank].poison)

    def _true_data(self, rank: int) -> Dataset:
        return self._scaled(self._raw_data(rank), rank)

    def _scaled(self, data: Dataset, rank: int) -> Dataset:
        data = with_targets(data, *self.units(rank, data.y))
        if self.config.start_from:  # models mean something on their own scale only
            return standardise(data, self._earlier_scale(rank))
        return data if self.config.standardise == "none" else standardise(data, self._scale)

    def _raw_data(self, rank: int) -> Dataset:
        data = self.unscaled(rank)
        data = data if (row := self._filling(data)) is None else filled(data, row)
        return self.shift.shifted(data, rank, len(self.rows), self.config.seed) if self.shift else data

    def unscaled(self, rank: int) -> Dataset:
        """Return a rank's rows as they were read, divided into training, held-out and test rows."""
        if self.own and self.apart and rank not in self.own.ranks:
            raise CompatibilityError(
                f"the rows of rank {rank} are on that rank alone, and the method or an attack needs them here. "
                f"Start it without mpirun."
            )
        return divided(self.pool, self.rows[rank], self._division(rank))

    @cached_property
    def _division(self) -> Callable[[int], NDArray[np.int64]]:
        """From a rank to the part of each of its rows, drawn once: the common scale and the task both need it."""
        settings = self.config.test, self.config.held_out, self.config.seed

        def many(ranks: Sequence[int]) -> Iterable[tuple[int, NDArray[np.int64]]]:
            return zip(ranks, divisions(self.pool, [self.rows[rank] for rank in ranks], *settings, ranks), strict=True)

        return cache(Ahead(lambda rank: division(self.pool, self.rows[rank], *settings, rank), many, *self._blocks))

    @property
    def _blocks(self) -> tuple[Sequence[int], int]:
        return self.ranks, self.block

    def _filling(self, data: Dataset) -> Vec | None:
        return None if self._complete else filling(data)

    @cached_property
    def _complete(self) -> bool:
        """Whether no feature is missing."""
        return not np.isnan(entries(self.pool.x)).any()

    def scaling(self, rank: int) -> tuple[Scale, Vec | None]:
        """Return what ``Plan.scaling`` does."""
        if self._complete and not self.config.start_from and self._scale:
            return self._scale, None
        data = self.unscaled(rank)
        row, count = self._filling(data), data.x.shape[1]
        if self.config.start_from:
            return self._earlier_scale(rank), row
        if self.config.standardise == "none":
            return Scale(np.zeros(count), np.ones(count)), row
        return self._scale or own_scale((data if row is None else filled(data, row)).x), row

    def units(self, rank: int, y: Vec | None = None) -> tuple[float, float]:
        """Return what ``Plan.units`` does; ``y`` (m,) are the rank's training targets, where they are at hand."""
        if self.config.start_from:
            facts = self._earlier(rank).facts
            return facts.level, facts.unit
        if self.config.targets not in ("common", "own"):
            return 0.0, 1.0
        scale = self._target_scale or own_scale((self.unscaled(rank).y if y is None else y)[:, None])
        level, unit = number(scale.mean[0]), number(scale.deviation[0])
        return (level, unit) if self.centred else (0.0, each(hypot, level, unit))

    @cached_property
    def _scale(self) -> Scale | None:
        """The scale of the features on which all ranks agree; None: each rank has its own."""
        if self.config.standardise != "common":
            return None
        found = self._common("features", self.pool.x.shape[1], self._raw_data, lambda data: data.x)
        # A shift would fill sparse rows, and the intercept makes up for it.
        return found._replace(mean=np.zeros_like(found.mean)) if found and is_sparse(self.pool.x) else found

    @cached_property
    def _target_scale(self) -> Scale | None:
        """The same of the targets, as that of a feature."""
        if self.config.targets != "common":
            return None
        return self._common("targets", 1, self.unscaled, lambda data: data.y[:, None].astype(np.float64))

    def _common(
        self, topic: str, count: int, data: Callable[[int], Dataset], columns: Callable[[Dataset], Mat]
    ) -> Scale | None:
        def many(block: Sequence[int]) -> Iterator[tuple[int, Statistics]]:
            for ranks, together in self._raw_stacks(block):
                yield from zip(ranks, unstacked(statistics(columns(together)), len(ranks)), strict=True)

        own = Ahead(lambda rank: statistics(columns(data(rank))), many, *self._blocks)

        def fact(rank: int) -> Statistics:
            return Statistics(*np.full((2, count), np.inf)) if self.attacks(rank) else own(rank)

        return common_scale([Statistics(*told) for told in self.told(topic, fact)])

    def first_model(self, rank: int, parameters: int) -> Vec:
        """Return the model with which a rank begins, from --start-from."""
        found = self._earlier(rank)
        model: Vec = found.shares @ found.models
        if len(model) != parameters:
            raise ConfigError(
                f"--start-from {self.config.start_from}: the model of {self.label(rank)!r} has {len(model)} parameters "
                f"and this task has {parameters}. Use the same features and the same --task."
            )
        return model

    def _earlier_scale(self, rank: int) -> Scale:
        model = self._earlier(rank)
        if len(model.mean) != self.pool.x.shape[1]:
            raise ConfigError(
                f"--start-from {self.config.start_from}: that run had {len(model.mean)} features, and these data have "
                f"{self.pool.x.shape[1]}. Use the same."
            )
        return Scale(model.mean, model.deviation)

    def _earlier(self, rank: int) -> Model:
        """Return the model of this rank's task in the run from which this one starts."""
        label = self.label(rank)
        if label not in self._earlier_models:
            raise unknown(f"task in {self.config.start_from}:", label, self._earlier_models)
        return self._earlier_models[label]

    @cached_property
    def _earlier_models(self) -> Mapping[str, Model]:
        return read_models(Path(self.config.start_from))


def _groups(items: Iterable[int], keys: Iterable[Hashable]) -> list[list[int]]:
    """Return the items with equal keys, where there are enough for a stack."""
    found: dict[Hashable, list[int]] = {}
    for item, key in zip(items, keys, strict=True):
        found.setdefault(key, []).append(item)
    return [group for group in found.values() if len(group) >= FEWEST]
