"""A known hierarchy of tasks: groups within groups, each with a common part."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any, ClassVar

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.penalties.checks import check_positive
from dmtl.algorithms.penalties.penalty import Linked, Placed, Summed
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec

__all__ = ["Rooted", "Tree", "parse_groups"]


@dataclass(frozen=True, slots=True)
class Tree(Linked):
    """Taxonomy: w_t = u_t + sum_{groups g with t} u_g + u_0, each part with a ridge of its own, at the best parts.

    g(W) = 1/2 tr(W K^-1 W'), K = I / own + sum_g 1_g 1_g' / group + 1 1' / common, 1_g the members of a group.
    Groups are written level by level, from coarse to fine, each within one group of every level before it:
    0-3|4-7/0-1|2-3|4-7. A task in no group of a level is a group by itself there.

    Its proximal map is V K (K + step I)^-1. Two tasks of the same finest groups have the same row in K (K + step I)^-1
    except on the diagonal, so a task needs of the others only the sum of each finest group.
    Evgeniou, Micchelli and Pontil, JMLR 6, 2005 (kernels of tasks); Widmer, Leiva, Altun and Ratsch, "Leveraging
    sequence classification by taxonomy-based multitask learning", RECOMB 2010.
    """

    groups: str = ""
    """groups of ranks, such as 0-3|4-7, with / between levels; empty: all are one group"""
    own: float = 1.0
    """ridge on the part of a single task, above 0"""
    group: float = 0.1
    """ridge on the common part of a group, above 0"""
    common: float = 0.01
    """ridge on the common part of all tasks, above 0"""

    example: ClassVar[Mapping[str, Any]] = {"groups": "0-3|4-6/0-1|2-3"}

    def __post_init__(self) -> None:
        for name in ("own", "group", "common"):
            check_positive("tree", getattr(self, name), name)
        parse_groups(self.groups)

    def linked(self, info: GraphInfo) -> Rooted:
        """Return the penalty for that many tasks; raise ConfigError for a group with a rank beyond them."""
        levels, tasks = parse_groups(self.groups), info.ranks
        last = max((task for level in levels for group in level for task in group), default=0)
        if last >= tasks:
            raise ConfigError(f"'tree' has a group with rank {last}; there are {tasks} ranks, 0 .. {tasks - 1}.")
        relation = np.eye(tasks) / self.own + np.ones((tasks, tasks)) / self.common
        finest = np.zeros(tasks, np.int64)
        for level in levels:
            member = _members(level, tasks)
            relation += np.equal.outer(member, member) / self.group
            finest = np.unique(np.stack((finest, member)), axis=1, return_inverse=True)[1].ravel()
        return Rooted(relation, finest)


@dataclass(frozen=True, slots=True, eq=False)
class Rooted(Summed, Placed):
    """The penalty of a hierarchy for a known number of tasks."""

    relation: Mat
    """(T, T) K"""
    finest: NDArray[np.int64]
    """(T,) the finest group of each task, numbered from 0"""
    rank: int = -1
    """the task for which ``summary`` and ``shrink`` are; -1: none"""

    def placed(self, rank: int) -> Rooted:
        """Return the penalty for the task of that rank."""
        return replace(self, rank=rank)

    def value(self, w: Mat) -> float:
        """Return the penalty of W (d, T)."""
        return float(np.sum(w * np.linalg.solve(self.relation, w.T).T)) / 2

    def prox(self, v: Mat, step: float) -> Mat:
        """Return V K (K + step I)^-1."""
        near: Mat = v @ self._map(step)
        return near.astype(v.dtype, copy=False)

    def length(self, d: int) -> int:
        """Return the length of one sum for each of the finest groups."""
        return d * (int(self.finest.max()) + 1)

    def summary(self, v: Vec) -> Vec:
        """Return the column in the place of its group, with zeros in the others."""
        sums = np.zeros((int(self.finest.max()) + 1, len(v)), v.dtype)
        sums[self.finest[self.rank]] = v
        return sums.ravel()

    def shrink(self, v: Vec, total: Vec, step: float) -> Vec:
        """Return the column of the map from the sums of all groups."""
        row, groups = self._map(step)[self.rank], int(self.finest.max()) + 1
        others = np.zeros(groups, v.dtype)  # the common entry of each group's tasks other than this one
        for group in range(groups):
            members = np.flatnonzero(self.finest == group)
            there = members[members != self.rank]
            others[group] = row[there[0]] if len(there) else 0.0
        mine = self.finest[self.rank]
        column: Vec = others @ total.reshape(groups, -1) + (row[self.rank] - others[mine]) * v
        return column.astype(v.dtype, copy=False)

    def _map(self, step: float) -> Mat:
        """Return K (K + step I)^-1, (T, T) and symmetric."""
        whole: Mat = np.linalg.solve(self.relation + step * np.eye(len(self.relation)), self.relation)
        return whole


def parse_groups(text: str) -> list[list[list[int]]]:
    """Return levels of groups of ranks; raise ConfigError for other text, or groups that cross."""
    levels = [[_ranks(group, text) for group in level.split("|")] for level in text.split("/")] if text else []
    for index, level in enumerate(levels):
        ranks = [rank for group in level for rank in group]
        if len(ranks) != len(set(ranks)):
            raise ConfigError(f"groups {text!r} has a rank twice on a level. Put each in one group.")
        for wider in levels[:index]:
            for group in level:
                if any(set(group) & set(other) and not set(group) <= set(other) for other in wider):
                    raise ConfigError(f"groups {text!r} cross: a group lies within one of each level before. Split it.")
    return levels


def _ranks(text: str, whole: str) -> list[int]:
    """Return the ranks of text such as 0-3 or 1,4,6-7."""
    ranks = list[int]()
    for part in text.split(","):
        first, dash, last = part.strip().partition("-")
        if not (first.isdigit() and (last.isdigit() if dash else True)) or (dash and int(last) < int(first)):
            raise ConfigError(f"groups {whole!r}: {text!r} names no ranks. Write groups such as 0-3|4-7/0-1|2-3|4-7.")
        ranks += range(int(first), int(last if dash else first) + 1)
    return ranks


def _members(level: list[list[int]], tasks: int) -> NDArray[np.int64]:
    """Return the number of each task's group on a level, (T,); a task in no group has a number of its own."""
    member = np.arange(len(level), len(level) + tasks)
    for number, group in enumerate(level):
        member[group] = number
    return member
