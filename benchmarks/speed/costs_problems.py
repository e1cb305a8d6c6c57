"""The problems of ``costs.py``, each with the methods that solve it and the same problem for a central solver."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

import dmtl
from dmtl.algorithms.penalties.network import Fused
from dmtl.algorithms.penalties.norms import Columns, Entries, Peaks, Rows
from dmtl.algorithms.penalties.penalty import Gauge
from dmtl.algorithms.penalties.quadratic import Mean, OnGraph
from dmtl.algorithms.penalties.spectral import Clustered, LowRank, Relationship
from dmtl.algorithms.penalties.sums import Dirty, Robust, RobustFeatures
from dmtl.algorithms.penalties.tree import Tree
from dmtl.algorithms.regularised.central import Problem, make_problem
from dmtl.core.task import Smooth, Task
from tests.tools import exactness
from tests.tools.exactness import (
    Builder,
    collaborative,
    common,
    coupled,
    graph_relations,
    mixed_effect_kernel,
    mixing_distance,
    penalised,
)

SHARE = 0.1


class Block(NamedTuple):
    """Methods that solve the same problem."""

    title: str
    problem: Callable[[Mapping[str, Any]], Builder]
    """from the values of the placeholders in ``methods``"""
    methods: Sequence[str]
    """specifications with placeholders in braces"""
    units: Mapping[str, Gauge] = {}
    """penalties of strength 1; their placeholders are a tenth of the smallest strength that makes all models 0"""

    def fill(self, tasks: Sequence[Task]) -> dict[str, Any]:
        """Return the values of the placeholders for these tasks."""
        slope = np.stack([task.grad(np.zeros(task.dim)) for task in tasks], axis=1)
        strengths = {name: SHARE * float(unit.dual(slope)) for name, unit in self.units.items()}
        return {"groups": groups(len(tasks)), **strengths}


def groups(ranks: int) -> str:
    """Return two groups of two groups each, in the notation of 'hierarchical'."""
    ends = [ranks * quarter // 4 for quarter in range(5)]
    levels = (ends[::2], ends)
    return "/".join("|".join(f"{a}-{b - 1}" for a, b in pairwise(cut)) for cut in levels)


def fixed(penalty: Any) -> Callable[[Mapping[str, Any]], Builder]:
    """Return a problem whose strengths do not depend on the tasks."""
    return lambda values: partial(penalised, penalty)


def engines(penalty: str, *names: str) -> tuple[str, ...]:
    """Return consensus solvers with a penalty; by default 'nids', 'pg-extra' and 'dadmm'."""
    return tuple(f"{name}:penalty=({penalty})" for name in names or ("nids", "pg-extra", "dadmm"))


BLOCKS = (
    Block(
        "joint sparsity",
        lambda values: partial(penalised, Rows(values["s"])),
        ("joint-sparse:strength={s}", "smtl:penalty=(l21:strength={s})", *engines("l21:strength={s}")),
        {"s": Rows(1.0)},
    ),
    Block(
        "trace norm",
        lambda values: partial(penalised, LowRank(values["s"])),
        (
            "trace-norm:strength={s}",
            "smtl:penalty=(nuclear:strength={s})",
            "trace-norm:strength={s},form=factorised,rank=8",
            *engines("nuclear:strength={s}"),
        ),
        {"s": LowRank(1.0)},
    ),
    Block(
        "mean-regularised",
        fixed(Mean(1.0)),
        (
            "smtl:penalty=(mean:strength=1.0),accelerate=true",
            *(f"mean-regularised:strength=1.0,engine={name}" for name in ("nids", "pg-extra", "extra", "dadmm")),
        ),
    ),
    Block(
        "relations on the graph",
        lambda values: partial(coupled, graph_relations),
        tuple(f"{name}:strength=1.0,delta=0.1" for name in ("dmtrl", "mocha", "pmtl")),
    ),
    Block(
        "l1-infinity norm",
        lambda values: partial(penalised, Peaks(values["s"])),
        engines("l1inf:strength={s}"),
        {"s": Peaks(1.0)},
    ),
    Block(
        "robust, low rank",
        lambda values: partial(penalised, Robust(values["s"], values["o"])),
        (
            "robust-mtl:low_rank={s},outliers={o}",
            "robust-mtl:low_rank={s},outliers={o},form=lifted,engine=nids",
            "robust-mtl:low_rank={s},outliers={o},form=lifted,engine=dadmm",
        ),
        {"s": LowRank(1.0), "o": Columns(1.0)},
    ),
    Block(
        "robust, features",
        lambda values: partial(penalised, RobustFeatures(values["s"], values["o"])),
        (
            "rmtfl:features={s},outliers={o}",
            "rmtfl:features={s},outliers={o},form=lifted,engine=nids",
            "rmtfl:features={s},outliers={o},form=lifted,engine=dadmm",
        ),
        {"s": Rows(1.0), "o": Columns(1.0)},
    ),
    Block(
        "dirty model",
        lambda values: partial(penalised, Dirty(values["s"], values["o"])),
        ("dirty:shared={s},own={o},engine=nids", "dirty:shared={s},own={o},engine=dadmm"),
        {"s": Peaks(1.0), "o": Entries(1.0)},
    ),
    Block(
        "clusters",
        fixed(Clustered(3, 0.1, 0.5)),
        (
            "clustered:k=3,strength=0.1,eta=0.5",
            "clustered:k=3,strength=0.1,eta=0.5,form=lifted,engine=nids",
            "clustered:k=3,strength=0.1,eta=0.5,form=lifted,engine=dadmm",
        ),
    ),
    Block(
        "learned relations",
        fixed(Relationship(0.01)),
        (
            "relationship:strength=0.01",
            "smtl:penalty=(squared-nuclear:strength=0.01),accelerate=true",
            *engines("squared-nuclear:strength=0.01", "dadmm"),
        ),
    ),
    Block(
        "hierarchy",
        lambda values: partial(penalised, Tree(values["groups"])),
        ("hierarchical:groups={groups}", "smtl:penalty=(tree:groups={groups})"),
    ),
    Block(
        "network lasso",
        fixed(Fused(0.05)),
        ("network-lasso:strength=0.05", "pdmm:cap=0.05", "pdmm:cap=0.05,theta=0.9"),
    ),
    Block(
        "Laplacian", lambda values: partial(coupled, mixing_distance), ("laplacian:strength=0.5", "amtl:strength=0.5")
    ),
    Block(
        "collaborative learning",
        lambda values: partial(coupled, collaborative),
        ("collaborative:strength=0.5", "private-coordinate-descent:strength=0.5"),
    ),
    Block(
        "mixed-effect kernel", lambda values: partial(coupled, mixed_effect_kernel), ("dinuzzo:strength=0.1,share=0.5",)
    ),
    Block(
        "one model for all",
        lambda values: common,
        ("nids", "extra", "pg-extra", "dadmm", "pdmm", "pdmm:theta=0.9", "gradient-tracking"),
    ),
)


@dataclass(frozen=True)
class Scaled(Smooth):
    """A task whose loss is multiplied by ``factor``."""

    task: Any
    factor: float

    def loss(self, w: np.ndarray, rng: Any = None) -> float:
        return self.factor * self.task.loss(w)

    def grad(self, w: np.ndarray, rng: Any = None) -> np.ndarray:
        return self.factor * self.task.grad(w)

    @property
    def dim(self) -> int:
        return self.task.dim

    @property
    def smoothness(self) -> float:
        return self.factor * self.task.smoothness


@dataclass(frozen=True)
class Sum(Smooth):
    """The sum of all tasks as one task."""

    tasks: Sequence[Any]

    def loss(self, w: np.ndarray, rng: Any = None) -> float:
        return sum(task.loss(w) for task in self.tasks)

    def grad(self, w: np.ndarray, rng: Any = None) -> np.ndarray:
        return np.sum([task.grad(w) for task in self.tasks], axis=0)

    @property
    def dim(self) -> int:
        return self.tasks[0].dim

    @property
    def smoothness(self) -> float:
        """The largest eigenvalue of the Hessian, which is constant for least squares."""
        return float(np.linalg.eigvalsh(sum(task.curvature(np.zeros(self.dim)) for task in self.tasks))[-1])


def central(builder: Any, plan: dmtl.Plan, tasks: Sequence[Task]) -> Problem:
    """Return the problem of a builder for a central solver."""
    if builder is common:
        return Problem([Sum(tasks)], Entries(0.0))
    (form,) = builder.args
    if builder.func is penalised:
        return make_problem(tasks, form, plan.info)
    factors, coupling = form(plan.topology)
    scaled = [Scaled(task, float(c)) for task, c in zip(tasks, np.broadcast_to(factors, len(tasks)), strict=True)]
    return Problem(scaled, OnGraph(1.0, *np.linalg.eigh(coupling)))


def missing() -> list[str]:
    """Return the methods of ``exactness.py`` that are in no block."""
    known = {spec.split(":")[0] for block in BLOCKS for spec in block.methods}
    return sorted({spec.split(":")[0] for spec in exactness.METHODS} - known)
