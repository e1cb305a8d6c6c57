"""Recovery of known structure from related tasks: subspaces, relations, clusters, features and outliers.

    python benchmarks/accuracy/recovered.py [--seeds 3] [--blocks low-rank clustered joint-sparse]

20 ranks in a small world with one task each: 40 features, no bias, noise 0.3, and 30 rows, of which 20 (14 in the block
'clustered') are for training and the others select the strength. The tasks have rank 3; or form 4 clusters with two
outliers; or all use the same 8 features; or all but two do. Each method runs on the network in the simulator. A central
solver, which has the same minimiser, selects the strength from 10 candidates, or from 21 pairs if there are two; the
last column is the distance of the network's models from that minimiser. Rules: 'best' has the smallest error on the
selection rows, 'strongest' the largest strength within a standard error of it. 'alone' is ridge regression per task,
with the best of 10 ridges.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from functools import partial
from itertools import product
from pathlib import Path
from time import perf_counter
from typing import Any, NamedTuple

import numpy as np
from scipy.cluster.hierarchy import fcluster, linkage

from dmtl.algorithms.consensus.graph_info import graph_info
from dmtl.algorithms.penalties import spectral, sums
from dmtl.algorithms.penalties.norms import Peaks, Rows
from dmtl.algorithms.penalties.penalty import columns
from dmtl.algorithms.regularised.central import CentralFISTA, Problem
from dmtl.algorithms.regularised.clustered import ClusteredMTL
from dmtl.algorithms.regularised.dirty import DirtyModel
from dmtl.algorithms.regularised.dmtrl import DMTRL
from dmtl.algorithms.regularised.joint_sparse import JointSparse
from dmtl.algorithms.regularised.relationship import Relationship
from dmtl.algorithms.regularised.robust_mtl import RMTFL, RobustMTL
from dmtl.algorithms.regularised.trace_norm import TraceNorm
from dmtl.core.node import Node
from dmtl.data.pool import Dataset
from dmtl.data.synthetic import Synthetic
from dmtl.network.generators.drawn import SmallWorld
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.tasks.least_squares import LeastSquares

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import metropolis, parser, say, table
from benchmarks.tools.exactness import variables

T, D, RANK, CLUSTERS, SUPPORT, INLIERS = 20, 40, 3, 4, 8, 18
"""in blocks with outliers, the tasks from INLIERS on are the outliers"""
NONZERO = 1e-3
"""share of the largest singular value, or of the largest row, above which one counts as nonzero"""
L2 = 1e-4
STEPS = 300
"""of FISTA on the network; methods with other steps get as many rounds"""
SHARES = [0.001 * 2.0**step for step in range(10)]
STRENGTHS = [10 ** (-3 + step / 2) for step in range(10)]
PAIR_SHARES = [0.01 * 2.0**step for step in range(7)]


class Tasks(NamedTuple):
    """Tasks and the models that generated them."""

    truth: np.ndarray
    """(d, T) the true models"""
    tasks: list[Any]
    rows: list[tuple[np.ndarray, np.ndarray]]
    """of each task, for the selection of strengths"""


def draw(block: str, seed: int) -> Tasks:
    """Draw the tasks of a block. The data source 'synthetic' has no sparse tasks and no outliers: these replace its."""
    shape = "low-rank" if block == "low-rank" else "clustered"
    made = Synthetic(shape=shape, features=D, rows=30, rank=RANK, clusters=CLUSTERS).load(T, seed)
    assert made.truth is not None
    original = made.truth[:, :-1].T
    w, rng = original.copy(), np.random.default_rng([5, seed])
    if block.startswith("joint-sparse"):
        w[:] = 0
        w[rng.permutation(D)[:SUPPORT]] = rng.standard_normal((SUPPORT, T)) / SUPPORT**0.5
    if block in ("clustered", "joint-sparse with outliers"):
        w[:, INLIERS:] = rng.standard_normal((D, T - INLIERS)) * 2 / D**0.5
    y = made.y + np.sum(made.x * (w - original).T[made.task], axis=1)
    tasks, rows, none = [], [], (np.empty((0, D)), np.empty(0))
    learn = 14 if block == "clustered" else 20  # with 20, models learnt alone show the clusters as well
    for t in range(T):
        x, labels = made.x[made.task == t], y[made.task == t]
        tasks.append(LeastSquares(l2=L2, bias=False).build(Dataset(x[:learn], labels[:learn], *none, *none)))
        rows.append((x[learn:], labels[learn:]))
    return Tasks(w, tasks, rows)


class Method(NamedTuple):
    """A method for networks and the penalty of the central solver, both functions of the strengths of a candidate."""

    network: Callable[..., Any]
    penalty: Callable[..., Any]
    unit: Callable[[np.ndarray], float]
    """from the gradient at 0 to the factor of all strengths"""
    candidates: Sequence[tuple[float, ...]]


def largest(penalty: Any) -> Callable[[np.ndarray], float]:
    """Return a function of the gradient at 0: the smallest strength of a norm that makes all models 0."""
    return lambda slope: penalty(1.0).dual(slope)


def single(network: Any, penalty: Any) -> Method:
    """Return a method with one norm."""
    return Method(network, penalty, largest(penalty), [(share,) for share in SHARES])


def double(network: Any, penalty: Any, first: Any, ratios: Sequence[float] = (0.4, 0.8, 1.6)) -> Method:
    """Return a method with a penalty of two parts; ``ratios`` are those of the second strength to the first."""
    candidates = [(share, ratio * share) for share, ratio in product(PAIR_SHARES, ratios)]
    return Method(network, penalty, largest(first), candidates)


def free(network: Any, penalty: Any) -> Method:
    """Return a method whose penalty is no norm."""
    return Method(network, penalty, lambda slope: 1.0, [(strength,) for strength in STRENGTHS])


METHODS = {
    "trace-norm": single(TraceNorm, spectral.LowRank),
    "relationship": free(Relationship, spectral.Relationship),
    "dmtrl, learned": free(
        lambda s: DMTRL(s, 0.1, relations="learned"), lambda s: spectral.Relationship(s, ridge=0.1 * s)
    ),
    "clustered, k = 4": free(partial(ClusteredMTL, CLUSTERS), partial(spectral.Clustered, CLUSTERS)),
    "robust-mtl": double(RobustMTL, sums.Robust, spectral.LowRank),
    "joint-sparse": single(JointSparse, Rows),
    "rmtfl": double(RMTFL, sums.RobustFeatures, Rows),
    "dirty": double(DirtyModel, sums.Dirty, Peaks, (0.15, 0.3, 0.6)),
}
BLOCKS = {
    "low-rank": ("trace-norm", "relationship", "dmtrl, learned", "clustered, k = 4"),
    "clustered": ("clustered, k = 4", "robust-mtl", "trace-norm", "relationship"),
    "joint-sparse": ("joint-sparse", "rmtfl", "dirty", "trace-norm"),
    "joint-sparse with outliers": ("joint-sparse", "rmtfl", "dirty", "robust-mtl"),
}


def selection_error(models: np.ndarray, made: Tasks) -> tuple[float, float]:
    """Return the mean squared error on the selection rows, and its standard error."""
    each = np.concatenate([(x @ w - y) ** 2 for (x, y), w in zip(made.rows, models.T, strict=True)])
    return float(each.mean()), float(each.std() / len(each) ** 0.5)


def alone(made: Tasks) -> np.ndarray:
    """Return the models of tasks without cooperation, with the best of the ridges."""
    candidates = [np.stack([task.prox(np.zeros(D), ridge) for task in made.tasks], axis=1) for ridge in STRENGTHS]
    return min(candidates, key=lambda models: selection_error(models, made))


def central(made: Tasks, method: Method) -> list[tuple[tuple[float, ...], np.ndarray]]:
    """Return strengths and the central minimiser by both rules: 'best' and 'strongest'."""
    slope, warm = np.stack([task.grad(np.zeros(D)) for task in made.tasks], axis=1), None
    candidates = []
    for candidate in sorted(method.candidates, reverse=True):
        strengths = tuple(float(number * method.unit(slope)) for number in candidate)
        penalty = method.penalty(*strengths)
        problem, fista = Problem(made.tasks, penalty), CentralFISTA(penalty)
        state = fista.begin(problem, np.zeros((penalty.copies * D, T)) if warm is None else warm)
        for _ in range(3000):
            before, state = state.w, fista.move(problem, state)
            if np.abs(state.w - before).max() <= 1e-8 * max(np.abs(state.w).max(), 1e-3):
                break
        warm, models = state.w, columns(state.w, penalty.copies)
        candidates.append((selection_error(models, made), strengths, models))
    best = min(candidates, key=lambda each: each[0])
    strongest = next(each for each in candidates if each[0][0] <= sum(best[0]))
    return [best[1:], strongest[1:]]


class Final(NamedTuple):
    """The final models of a network."""

    models: np.ndarray
    """(d, T)"""
    parts: np.ndarray
    """(D, T) the same, or both parts of each model"""
    reported: list[tuple[int, int, float]]
    """(rank, neighbour, entry of the tasks' covariance) as the ranks report them"""


def network(made: Tasks, method: Any, steps: int) -> Final:
    """Run a method on the small world for as many rounds as ``steps`` of FISTA take."""
    graph = SmallWorld(k=4, p=0.3).graph(T, 1)
    topology, info = metropolis(graph), graph_info(graph)
    algorithm = method.on_graph(info)
    nodes = [Node(topology.view(rank), task, algorithm, Average()) for rank, task in enumerate(made.tasks)]
    states = run_nodes(nodes, info.diameter + steps * len(info.roots))
    reported = []
    for rank, state in enumerate(states):
        row = algorithm.metrics(state.model, state.view).get("relations", [])
        reported += [(rank, other, value) for other, value in zip(state.view.sources, row[1:], strict=False)]
    return Final(np.stack([state.x for state in states], axis=1), variables(nodes, states), reported)


def relations(w: np.ndarray) -> np.ndarray:
    """Return the covariance (T, T) of the tasks, (W'W)^(1/2), scaled to ones on the diagonal."""
    _, sigma, right = np.linalg.svd(w, full_matrices=False)
    root = (right.T * sigma) @ right
    size = np.sqrt(np.maximum(np.diag(root), 1e-12))
    return root / np.outer(size, size)


def relations_correlation(w: np.ndarray, truth: np.ndarray) -> float:
    """Return the correlation of the relations of two matrices of models, over all pairs of tasks."""
    pairs = np.triu_indices(T, 1)
    return float(np.corrcoef(relations(w)[pairs], relations(truth)[pairs])[0, 1])


def rand_index(one: np.ndarray, two: np.ndarray) -> float:
    """Return the adjusted Rand index of two partitions: 1 if they are equal, 0 on average by chance."""
    count = np.array([[np.sum((one == a) & (two == b)) for b in np.unique(two)] for a in np.unique(one)])

    def choose(n: np.ndarray) -> float:
        return float(np.sum(n * (n - 1) / 2))

    same, rows, cols = choose(count), choose(count.sum(axis=1)), choose(count.sum(axis=0))
    chance = rows * cols / choose(np.array([len(one)]))
    return (same - chance) / ((rows + cols) / 2 - chance)


def structure(block: str, w: np.ndarray, parts: np.ndarray, truth: np.ndarray) -> dict[str, float]:
    """Return the measures of a block's structure, by the names of ``HEADS``, for models ``w`` with ``parts``."""
    left, sigma, _ = np.linalg.svd(w, full_matrices=False)
    if block == "low-rank":
        basis = np.linalg.svd(truth, full_matrices=False)[0][:, :RANK]
        cosines = np.linalg.svd(left[:, :RANK].T @ basis, compute_uv=False)
        sine, rank = float(np.sqrt(max(1 - cosines.min() ** 2, 0))), float(np.sum(sigma > NONZERO * sigma[0]))
        return {"rank": rank, "subspace": sine, "relations": relations_correlation(w, truth)}
    if block == "clustered":
        ward = fcluster(linkage(w[:, :INLIERS].T, "ward"), CLUSTERS, "maxclust")
        figures = {
            "Rand": rand_index(ward, np.arange(INLIERS) % CLUSTERS),
            "relations": relations_correlation(w, truth),
        }
    else:
        size, used = np.linalg.norm(parts[:D], axis=1), np.linalg.norm(truth[:, :INLIERS], axis=1) > 0
        chosen, top = size > NONZERO * size.max(), used[np.argsort(size)[-SUPPORT:]]
        hits = float(np.sum(chosen & used))
        figures = {"chosen": float(chosen.sum()), "precision": hits / chosen.sum(), "recall": hits / SUPPORT}
        figures |= {"of the 8 largest": float(top.sum())}
    if len(parts) == 2 * D and block != "joint-sparse":
        second = np.linalg.norm(parts[D:], axis=0) > 1e-6
        figures |= {"outliers": float(second[INLIERS:].sum()), "others": float(second[:INLIERS].sum())}
    return figures


HEADS = {
    "low-rank": ("rank", "subspace", "relations", "reported"),
    "clustered": ("Rand", "relations", "reported", "outliers", "others"),
    "joint-sparse": ("chosen", "precision", "recall", "of the 8 largest"),
    "joint-sparse with outliers": ("chosen", "precision", "recall", "of the 8 largest", "outliers", "others"),
}


def measures(block: str, name: str, seed: int) -> list[dict[str, float]]:
    """Return the measures of a method on one draw, by each of the two rules."""
    made = draw(block, seed)
    local, by_rule = alone(made), []
    local_error = float(np.linalg.norm(local - made.truth))
    if name == "alone":
        return [{"error": 1.0, **structure(block, local, local, made.truth)}]
    best, strongest = central(made, METHODS[name])
    for strengths, minimiser in [best] if best[0] == strongest[0] else [best, strongest]:
        models, parts, reported = network(made, METHODS[name].network(*strengths), STEPS)
        each = {"error": float(np.linalg.norm(models - made.truth)) / local_error}
        each |= structure(block, models, parts, made.truth)
        if reported:
            true, values = relations(made.truth), [value for *_, value in reported]
            each["reported"] = float(np.corrcoef(values, [true[one, two] for one, two, _ in reported])[0, 1])
        by_rule.append(each | {"gap": float(np.linalg.norm(models - minimiser) / np.linalg.norm(minimiser))})
    return [by_rule[0], by_rule[-1]]


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=3, help="draws")
    flags.add_argument("--blocks", nargs="+", default=list(BLOCKS), choices=BLOCKS)
    given = flags.parse_args()
    start = perf_counter()
    for block in given.blocks:
        heads, rows = ("error", *HEADS[block], "gap"), []
        for name in ("alone", *BLOCKS[block]):
            draws = [measures(block, name, seed) for seed in range(given.seeds)]
            for rule, measured in zip(("best", "strongest"), zip(*draws, strict=True), strict=False):
                means = [
                    f"{np.mean([each[key] for each in measured]):.2g}" if key in measured[0] else "" for key in heads
                ]
                rows.append([f"`{name}`", rule, *means])
                say(f"{block}: {', '.join(rows[-1])}  {perf_counter() - start:.0f} s")
        print(f"\n{block}, {given.seeds} draws:\n")
        print(table(["method", "rule", *heads], rows), flush=True)


if __name__ == "__main__":
    main()
