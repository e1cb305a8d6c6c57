"""Partitions: the division of a pool's rows among the ranks. Whole groups move, so no recording is on two ranks."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.random import Purpose, stream
from dmtl.core.types import Vec
from dmtl.data.pool import Partition, Pool

__all__ = ["IID", "Dirichlet", "DirichletGroups", "Natural", "QuantitySkew", "Shards", "check_count"]

Rows = NDArray[np.int64]
DRAWS = 100
"""largest number of Dirichlet draws until no rank has too few rows"""


class MoreTasksError(ConfigError):
    """There are more tasks than ranks, which several tasks in one process can mend."""

    def __init__(self, message: str, tasks: int) -> None:
        super().__init__(message)
        self.tasks = tasks


def check_count(tasks: int, ranks: int) -> None:
    """Raise ConfigError unless there are as many ranks as tasks."""
    fix = f"Give --tasks 0-{ranks - 1}, or start {tasks} ranks."
    if tasks < ranks:
        fix = f"Start {tasks} {'rank' if tasks == 1 else 'ranks'}, or choose --partition iid, dirichlet or shards."
    if tasks != ranks:
        have = f"{tasks} {'task' if tasks == 1 else 'tasks'}"
        message = f"data has {have} and there {'is 1 rank' if ranks == 1 else f'are {ranks} ranks'}. {fix}"
        raise MoreTasksError(message, tasks) if tasks > ranks else ConfigError(message)


def _groups(pool: Pool) -> tuple[list[Rows], Vec]:
    """Return the rows of each group, ascending, and the target of each group's first row."""
    _, first, inverse = np.unique(pool.group, return_index=True, return_inverse=True)
    order = np.argsort(inverse, kind="stable")
    ends = np.cumsum(np.bincount(inverse))
    return [order[start:end] for start, end in pairwise([0, *ends.tolist()])], pool.y[first]


def _collect(groups: list[Rows], shares: Sequence[Rows]) -> list[Rows]:
    """Return the rows of each rank, ascending, from the numbers of its groups."""
    return [np.sort(np.concatenate([groups[g] for g in share])) for share in shares]


def _group_by_owner(owner: Rows, ranks: int) -> list[Rows]:
    """Return the numbers of each rank's groups from the rank of each group."""
    return np.split(np.argsort(owner, kind="stable"), np.cumsum(np.bincount(owner, minlength=ranks))[:-1])


def _check_enough(name: str, groups: int, needed: int, fix: str) -> None:
    """Raise ConfigError if there are too few groups."""
    if groups < needed:
        raise ConfigError(
            f"partition {name!r} needs {needed} groups of rows and the data have {groups}: a rank would be empty. {fix}"
        )


def _check_skew(name: str, alpha: float, least: int) -> None:
    """Raise ConfigError unless ``alpha`` is a concentration and ``least`` a number of rows."""
    if not 0 < alpha < np.inf:
        raise ConfigError(f"{name!r} has alpha={alpha}. alpha is the concentration, above 0.")
    if least < 1:
        raise ConfigError(f"{name!r} has least={least}. least is the fewest rows of a rank, at least 1.")


def _check_classes(name: str, pool: Pool) -> None:
    if not pool.classes:
        raise ConfigError(f"partition {name!r} divides classes, and the data are for regression. Use iid.")


@dataclass(frozen=True, slots=True)
class Natural(Partition):
    """Rank r has the r-th natural task: a person, a school, a digit.

    There must be as many ranks as tasks. Nothing is drawn.

    Smith, Chiang, Sanjabi, Talwalkar, Federated Multi-Task Learning, NeurIPS 2017.
    """

    def assign(self, pool: Pool, ranks: int, seed: int) -> list[Rows]:
        check_count(pool.task_count, ranks)
        shares = _group_by_owner(pool.task, ranks)
        for rank, rows in enumerate(shares):
            if not len(rows):
                raise ConfigError(f"task {rank} of the data has no rows. Number the tasks without a gap.")
        return shares


@dataclass(frozen=True, slots=True)
class IID(Partition):
    """Every rank gets a random sample of the same distribution; all samples have nearly the same size.

    The groups are shuffled, and each in turn goes to the rank with the fewest rows, the lowest of them: sizes differ by
    no more than the largest group, that is by 1 where each row is a group.
    Differences from the paper: the balance by groups.

    McMahan, Moore, Ramage, Hampson, Aguera y Arcas, Communication-Efficient Learning of Deep Networks from
    Decentralized Data, AISTATS 2017.
    """

    def assign(self, pool: Pool, ranks: int, seed: int) -> list[Rows]:
        groups, _ = _groups(pool)
        _check_enough("iid", len(groups), ranks, f"Start at most {len(groups)} ranks.")
        shares: list[list[int]] = [[] for _ in range(ranks)]
        loads = [(0, rank) for rank in range(ranks)]
        for g in stream(seed, Purpose.PARTITION).permutation(len(groups)):
            load, rank = loads[0]
            shares[rank].append(int(g))
            heapq.heapreplace(loads, (load + len(groups[g]), rank))
        return _collect(groups, [np.array(share) for share in shares])


@dataclass(frozen=True, slots=True)
class Shards(Partition):
    """Pathological label skew: sort by label, cut into n * per_rank shards of equal size, assign them at random.

    A rank has few classes, about ``per_rank``. The rows of a label are shuffled first. If the data mark their test
    rows, the shards are cut from the training rows, and the test rows of each label are shared out in the same
    proportions. So a rank is tested on the classes that it trains on, whatever the order of the rows.
    Differences from the paper: a group counts as its first row, the shards have equally many groups, to within one, and
    for regression the rows are sorted by target.

    McMahan, Moore, Ramage, Hampson, Aguera y Arcas, Communication-Efficient Learning of Deep Networks from
    Decentralized Data, AISTATS 2017.
    """

    per_rank: int = 2
    """shards of each rank"""
    keep_order: bool = False
    """cut all rows, marked test rows included, in their given order within each label"""

    def __post_init__(self) -> None:
        if self.per_rank < 1:
            raise ConfigError(f"'shards' has per_rank={self.per_rank}. per_rank is the shards of a rank, at least 1.")

    def assign(self, pool: Pool, ranks: int, seed: int) -> list[Rows]:
        groups, label = _groups(pool)
        count = ranks * self.per_rank
        rng = stream(seed, Purpose.PARTITION)
        is_test = np.zeros(len(groups), bool)
        if pool.test is not None and not (self.keep_order or pool.test.all()):
            is_test = pool.test[[rows[0] for rows in groups]]
        _check_enough("shards", int(np.count_nonzero(~is_test)), count, "Lower per_rank or start fewer ranks.")
        owner_of_shard = np.argsort(rng.permutation(count)) // self.per_rank
        order = np.arange(len(groups)) if self.keep_order else rng.permutation(len(groups))
        order = order[np.argsort(label[order], kind="stable")]
        training = order[~is_test[order]]
        test = order[is_test[order]]
        owner = np.empty(len(groups), np.int64)
        owner[training] = owner_of_shard.repeat([len(shard) for shard in np.array_split(training, count)])
        owner[test] = owner[training[_match_quantiles(label[test], label[training])]]
        return _collect(groups, _group_by_owner(owner, ranks))


def _match_quantiles(labels: Vec, others: Vec) -> Rows:
    """Return for each of the sorted ``labels`` the index of an equal among the sorted ``others``, evenly spread.

    A label that has no equal gets the index of the next larger one, or the last index.
    """
    first = np.searchsorted(labels, labels)
    quantile = (np.arange(len(labels)) - first + 0.5) / (np.searchsorted(labels, labels, "right") - first)
    start = np.searchsorted(others, labels)
    equals = np.searchsorted(others, labels, "right") - start
    indices: Rows = np.minimum(start + (quantile * equals).astype(np.int64), len(others) - 1)
    return indices


def _draw(name: str, alpha: float, least: int, groups: list[Rows], ranks: int, draw: Callable[[], Rows]) -> list[Rows]:
    """Draw the rank of each group until every rank has ``least`` rows; raise ConfigError after ``DRAWS`` draws."""
    sizes = np.array([len(rows) for rows in groups])
    for _ in range(DRAWS):
        owner = draw()
        if np.bincount(owner, weights=sizes, minlength=ranks).min() >= least:
            return _collect(groups, _group_by_owner(owner, ranks))
    raise ConfigError(
        f"partition {name!r} with alpha={alpha} gives one of {ranks} ranks fewer than least={least} rows in each of "
        f"{DRAWS} draws. Raise alpha, lower least, or start fewer ranks."
    )


@dataclass(frozen=True, slots=True)
class Dirichlet(Partition):
    """Label skew: the groups of each class are shuffled and divided among the n ranks by p ~ Dir(alpha, .., alpha).

    For alpha to infinity every rank has the same mix of classes, for alpha to 0 each class is on one rank. The draw is
    repeated, at most 100 times, until no rank has fewer than ``least`` rows. For classification only.
    Differences from the paper: a group counts as the class of its first row.

    Yurochkin, Agarwal, Ghosh, Greenewald, Hoang, Khazaeni, Bayesian Nonparametric Federated Learning of Neural
    Networks, ICML 2019; the draw of each rank's classes instead of each class's ranks is Hsu, Qi, Brown, 2019.
    """

    alpha: float = 0.5
    """concentration: the smaller, the fewer classes on a rank"""
    least: int = 5
    """fewest rows that a rank may have"""

    def __post_init__(self) -> None:
        _check_skew("dirichlet", self.alpha, self.least)

    def assign(self, pool: Pool, ranks: int, seed: int) -> list[Rows]:
        _check_classes("dirichlet", pool)
        groups, label = _groups(pool)
        rng = stream(seed, Purpose.PARTITION)

        def draw() -> Rows:
            owner = np.empty(len(label), dtype=np.int64)
            for value in np.unique(label):
                members = rng.permutation(np.flatnonzero(label == value))
                cuts = np.rint(np.cumsum(rng.dirichlet(np.full(ranks, self.alpha)))[:-1] * len(members))
                owner[members] = np.searchsorted(cuts, np.arange(len(members)), side="right")
            return owner

        return _draw("dirichlet", self.alpha, self.least, groups, ranks, draw)


@dataclass(frozen=True, slots=True)
class DirichletGroups(Partition):
    """Label skew by groups of classes: the classes are cut into sets, and each set is divided among the ranks.

    The classes are shuffled and cut into ``groups`` sets of nearly equal size. For each set, p ~ Dir(alpha, .., alpha)
    over the n ranks, and the rows of the set are divided among the ranks with Multinomial(size, p) counts. A rank with
    many rows of a set has many of all its classes: few sets make a few kinds of ranks. With one set for each class this
    is the label skew of ``dirichlet``, with random counts where that one cuts at p. The draw is repeated, at most 100
    times, until no rank has fewer than ``least`` rows. For classification only.
    Differences from the paper: ``least``; and rows of a group, such as a recording, stay together and count as the
    class of the first one.

    Marfoq, Neglia, Bellet, Kameni and Vidal, "Federated multi-task learning under a mixture of distributions",
    NeurIPS 2021.
    """

    groups: int = -1
    """sets of classes, 1 to the number of classes; -1: one for each class"""
    alpha: float = 0.4
    """concentration: the smaller, the fewer ranks have rows of a set"""
    least: int = 5
    """fewest rows that a rank may have"""

    def __post_init__(self) -> None:
        if self.groups < 1 and self.groups != -1:
            raise ConfigError(
                f"'dirichlet-groups' has groups={self.groups}. groups is a number of sets of classes, at least 1, or "
                f"-1 for one of each class."
            )
        _check_skew("dirichlet-groups", self.alpha, self.least)

    def assign(self, pool: Pool, ranks: int, seed: int) -> list[Rows]:
        _check_classes("dirichlet-groups", pool)
        groups, label = _groups(pool)
        classes = np.unique(label)
        if self.groups > len(classes):
            raise ConfigError(
                f"partition 'dirichlet-groups' has groups={self.groups}, and the data have {len(classes)} classes. "
                f"Lower groups, or give -1 for one of each class."
            )
        rng = stream(seed, Purpose.PARTITION)
        sets = np.array_split(rng.permutation(classes), len(classes) if self.groups < 0 else self.groups)

        def draw() -> Rows:
            owner = np.empty(len(label), dtype=np.int64)
            for chosen in sets:
                members = rng.permutation(np.flatnonzero(np.isin(label, chosen)))
                counts = rng.multinomial(len(members), rng.dirichlet(np.full(ranks, self.alpha)))
                owner[members] = np.repeat(np.arange(ranks), counts)
            return owner

        return _draw("dirichlet-groups", self.alpha, self.least, groups, ranks, draw)


@dataclass(frozen=True, slots=True)
class QuantitySkew(Partition):
    """Quantity skew: every rank has a random sample of the same distribution, and the sizes differ.

    The groups are shuffled. Each rank first gets ``least`` rows, and of the others the share p_r, p ~ Dir(alpha, ..,
    alpha) over the n ranks: equal sizes for alpha to infinity, one rank with nearly all rows for alpha to 0. The sizes
    are met to within the largest group, or one row where each row is a group.
    Differences from the paper: ``least``, so that no draw is rejected and every alpha has a partition.

    Li, Diao, Chen and He, "Federated learning on non-IID data silos: an experimental study", ICDE 2022.
    """

    alpha: float = 0.5
    """concentration: the smaller, the more the sizes differ"""
    least: int = 5
    """fewest rows of a rank"""

    def __post_init__(self) -> None:
        _check_skew("quantity-skew", self.alpha, self.least)

    def assign(self, pool: Pool, ranks: int, seed: int) -> list[Rows]:
        groups, _ = _groups(pool)
        sizes = np.array([len(rows) for rows in groups])
        rng = stream(seed, Purpose.PARTITION)
        order, part = rng.permutation(len(groups)), rng.dirichlet(np.full(ranks, self.alpha))
        owner, loads, next_group = np.empty(len(groups), dtype=np.int64), np.zeros(ranks), 0

        def give(group: int, lacks: Vec) -> None:
            """Give a group to the rank that lacks most."""
            owner[group] = rank = int(lacks.argmax())
            loads[rank] += sizes[group]

        while loads.min() < self.least:
            if next_group == len(order):
                raise ConfigError(
                    f"partition 'quantity-skew' cannot give each of {ranks} ranks least={self.least} rows: the data "
                    f"have {len(pool.y)} rows in {len(groups)} groups. Lower least or start fewer ranks."
                )
            give(order[next_group], self.least - loads)
            next_group += 1
        wanted: Vec = loads + part * (len(pool.y) - loads.sum())
        for group in order[next_group:]:
            give(group, wanted - loads)
        return _collect(groups, _group_by_owner(owner, ranks))
