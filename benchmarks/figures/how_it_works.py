"""The figures of docs/how-it-works.md, drawn from exact computations and from runs of the simulator.

    python benchmarks/figures/how_it_works.py [--out docs/images] [--only mixing neighbours coupling sums waiting]

Each function below returns the numbers of one figure, and ``tests/docs/test_site.py`` compares the text with them.
The script takes a quarter of a minute.
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import matplotlib.pyplot as plt
import networkx as nx
import numpy as np
from matplotlib.figure import Figure
from numpy.typing import NDArray

from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.coupled.amtl import AMTL
from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.network.topology import Topology
from dmtl.runtime.local.simulated_async import compute_synchronous_times, simulate_async
from dmtl.settings.registry import find_component

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import drawn, metropolis
from benchmarks.speed import stragglers

Array = NDArray[np.float64]
RANKS = 16
GRAPHS = {"ring": "#E69F00", "torus": "#009E73", "exponential": "#0072B2", "complete": "#000000"}
BLUE, ORANGE, RED, GREY = "#0072B2", "#E69F00", "#D55E00", "#777777"


def distances(matrix: Array, rounds: int) -> Array:
    """Return how far 16 models are from their mean after each round of averaging, relative to the start."""
    x = np.random.default_rng(0).normal(size=(len(matrix), 100))
    norms = []
    for _ in range(rounds + 1):
        norms.append(np.linalg.norm(x - x.mean(0)))
        x = matrix @ x
    return np.array(norms) / norms[0]


def gap(matrix: Array) -> float:
    """Return the spectral gap of symmetric mixing weights."""
    return float(1 - np.sort(np.abs(np.linalg.eigvalsh(matrix)))[-2])


def mixing() -> dict[str, tuple[float, Array]]:
    """Return the spectral gap of each graph, and the distances."""
    matrices = {name: metropolis(drawn(name, RANKS)).matrix for name in GRAPHS}
    return {name: (gap(matrix), distances(np.asarray(matrix), 40)) for name, matrix in matrices.items()}


class Neighbours(NamedTuple):
    """What one rank receives from eleven neighbours, and what it makes of it."""

    models: Array
    """(12, 2) row 0 is its own"""
    kinds: NDArray[np.str_]
    losses: Array
    """(12,) of each model on its held-out rows"""
    answers: dict[str, Array]
    truth: Array


def neighbours() -> Neighbours:
    """Return the models of ranks that have learnt alone from twelve rows each, six of them another task."""
    rng = np.random.default_rng(5)
    tasks = {"same task": np.array([1.0, 0.5]), "other task": np.array([-1.0, -0.4])}
    kinds = np.array(["same task"] * 4 + ["other task"] * 6 + ["Byzantine"] * 2)
    models = []
    for kind in kinds[:10]:
        x = rng.normal(size=(12, 2))
        models.append(np.linalg.lstsq(x, x @ tasks[kind] + rng.normal(size=12), rcond=None)[0])
    models += [np.array([-1.2, 0.9]), np.array([-1.25, 0.95])]
    held = rng.normal(size=(12, 2))
    y = held @ tasks["same task"] + rng.normal(size=12)
    rows, weights = np.array(models), np.full(len(models), 1 / len(models))
    answers = {
        name: find_component("screen", name)()(rows, weights, (), None, None).value for name in ("average", "median")
    }
    losses = ((held @ rows.T - y[:, None]) ** 2).mean(0)
    return Neighbours(rows, kinds, losses, answers, tasks["same task"])


STRENGTHS = np.geomspace(1e-3, 1e3, 25)
DIFFERENCES = {"equal tasks": 0.0, "related tasks": 0.3, "unrelated tasks": 1.0}
"""how much of a task's parameters is its own"""


def coupling(draws: int = 30) -> dict[str, Array]:
    """Return the error of coupled models for each strength, relative to that of models learnt alone.

    16 ranks on a complete graph have twelve rows each for ten parameters. The models minimise the objective of the
    method ``laplacian``, which for least squares is a linear system, with the ridge that is best without cooperation.
    """
    features, rows = 10, 12
    couple = np.kron(np.eye(RANKS) - np.full((RANKS, RANKS), 1 / RANKS), np.eye(features))
    by_name = {}
    for name, own in DIFFERENCES.items():
        errors = np.zeros(1 + len(STRENGTHS))
        for seed in range(draws):
            rng = np.random.default_rng(seed)
            truth = np.sqrt(1 - own**2) * rng.normal(size=features) + own * rng.normal(size=(RANKS, features))
            x = rng.normal(size=(RANKS, rows, features))
            y = np.einsum("tij,tj->ti", x, truth) + rng.normal(size=(RANKS, rows))
            hessian = np.zeros((RANKS * features,) * 2)
            for task in range(RANKS):
                block = slice(task * features, (task + 1) * features)
                hessian[block, block] = x[task].T @ x[task] / rows + np.eye(features) / rows
            slope = np.einsum("tij,ti->tj", x, y).ravel() / rows
            for index, strength in enumerate([0.0, *STRENGTHS]):
                errors[index] += np.sum((np.linalg.solve(hessian + strength * couple, slope) - truth.ravel()) ** 2)
        by_name[name] = errors[1:] / errors[0]
    return by_name


def sums() -> dict[str, tuple[Array, Array]]:
    """Return the error of the mean after each round: by averaging with mixing weights, and by exact averages."""
    by_name = {}
    for name in ("ring", "torus"):
        graph = drawn(name, RANKS)
        values = np.random.default_rng(0).normal(size=(RANKS, 100))
        states = [Averaging(value) for value in values]
        order = GraphInfo(Topology(graph, metropolis(graph).matrix), False).roots
        errors = [values - values.mean(0)]
        for _ in order:
            sent = np.array([state.x for state in states])
            states = [
                state.advance(sent[list(graph[rank])], np.ones(graph.degree[rank], bool), order)
                for rank, state in enumerate(states)
            ]
            errors.append(np.array([state.x for state in states]) - values.mean(0))
        exact = np.array([np.linalg.norm(error) for error in errors])
        by_name[name] = distances(np.asarray(metropolis(graph).matrix), 20), exact / exact[0]
    return by_name


FACTORS = (1, 3, 10, 30)


def waiting(tasks: int = 15, factors: Sequence[int] = FACTORS) -> tuple[Array, Array]:
    """Return the seconds until all models are good if one rank is slower: synchronous and asynchronous ranks."""
    problem = stragglers.Problem(nx.cycle_graph(tasks))
    waits, method = Laplacian(stragglers.STRENGTH), AMTL(stragglers.STRENGTH, relaxation=1.0)
    rounds = stragglers.synchronous_rounds(problem, waits, 1e-3)
    views = [node.view for node in problem.nodes(waits)]
    together, apart = [], []
    for factor in factors:
        timing = stragglers.Slow(factor)
        together.append(compute_synchronous_times(views, rounds, timing)[-1].max())
        first = stragglers.FirstTime(problem, 1e-3)
        simulate_async(problem.nodes(method), 10**9, timing, record=first, until=together[-1] * 2)
        apart.append(first.time)
    return np.array(together), np.array(apart)


def draw_mixing() -> Figure:
    figure = plt.figure(figsize=(5.6, 4.4), layout="constrained")
    grid = figure.add_gridspec(2, len(GRAPHS), height_ratios=(1, 2.2))
    below = figure.add_subplot(grid[1, :])
    for index, (name, (gap, errors)) in enumerate(mixing().items()):
        axes, colour = figure.add_subplot(grid[0, index]), GRAPHS[name]
        graph = drawn(name, RANKS)
        where = nx.circular_layout(graph)
        if name == "torus":
            bent = [0.2 * (index - 1.5) ** 2 for index in range(4)]  # or links around the torus would lie on others
            where = {rank: (rank % 4 + bent[rank // 4], rank // 4 + bent[rank % 4]) for rank in graph}
        nx.draw_networkx_edges(graph, where, ax=axes, edge_color=colour, width=0.7, alpha=0.7)
        nx.draw_networkx_nodes(graph, where, ax=axes, node_color=colour, node_size=12)
        axes.set_title(f"{name}\ngap {gap:.2f}", fontsize=9)
        axes.set_aspect("equal")
        axes.axis("off")
        below.semilogy(np.maximum(errors, 1e-15), color=colour, label=name, marker="o", markersize=2.5)
    below.set(xlabel="round", ylabel="distance from the mean", ylim=(1e-7, 2), xlim=(0, 40))
    below.legend(frameon=False)
    return figure


def draw_neighbours() -> Figure:
    example = neighbours()
    figure, (left, right) = plt.subplots(1, 2, figsize=(5.6, 3.1), layout="constrained")
    colours = {"same task": BLUE, "other task": ORANGE, "Byzantine": RED}
    left.plot(*example.models[1:].T, "o", color=GREY, label="received")
    left.plot(*example.models[0], "o", color="black", label="own")
    left.plot(*example.answers["median"], "P", color="black", markersize=9, markerfacecolor="white", label="median")
    left.plot(*example.truth, "*", color="black", markersize=11, markerfacecolor="white", label="to be learnt")
    left.set(title="the models", xlabel="first parameter", ylabel="second parameter", ylim=(-1.2, 2.1))
    left.legend(frameon=False, fontsize=8, ncols=2, loc="upper center", handletextpad=0.1, columnspacing=0.8)
    order = np.argsort(example.losses[1:]) + 1
    for index, one in enumerate(order):
        right.barh(index, example.losses[one], color=colours[example.kinds[one]])
    for kind, colour in colours.items():
        right.barh(0, 0, color=colour, label=kind)
    right.axvline(example.losses[0], color="black", linewidth=1)
    right.invert_yaxis()
    right.set(title="their losses on own rows", xlabel="held-out loss", yticks=[])
    right.legend(frameon=False, fontsize=8, loc="upper right")
    return figure


def draw_coupling() -> Figure:
    figure, axes = plt.subplots(figsize=(5.6, 3), layout="constrained")
    for (name, errors), colour in zip(coupling().items(), (BLUE, "#009E73", RED), strict=True):
        axes.loglog(STRENGTHS, errors, color=colour, label=name)
        best = np.argmin(errors)
        axes.plot(STRENGTHS[best], errors[best], "o", color=colour)
    axes.axhline(1, color="black", linewidth=1, linestyle=":")
    axes.set(xlabel="strength of the coupling", ylabel="error relative to\nno cooperation")
    axes.legend(frameon=False)
    return figure


def draw_sums() -> Figure:
    figure, axes = plt.subplots(figsize=(5.6, 2.8), layout="constrained")
    for name, (mixed, exact) in sums().items():
        axes.semilogy(mixed, color=GRAPHS[name], linestyle=":", label=f"{name}, mixing")
        axes.semilogy(exact, color=GRAPHS[name], marker="o", markersize=4, label=f"{name}, exact")
    axes.set(xlabel="round", ylabel="error of the mean", xticks=range(0, 21, 4))
    axes.legend(frameon=False)
    return figure


def draw_waiting() -> Figure:
    figure, axes = plt.subplots(figsize=(5.6, 2.8), layout="constrained")
    for times, name, colour in zip(waiting(), ("every rank waits", "no rank waits"), (RED, BLUE), strict=True):
        axes.loglog(FACTORS, times, color=colour, marker="o", label=name)
    axes.set(xlabel="one rank of 15 is so many times slower", ylabel="time until the\nmodels are good, s")
    axes.set_xticks(FACTORS, [str(factor) for factor in FACTORS], minor=False)
    axes.set_xticks([], minor=True)
    axes.legend(frameon=False)
    return figure


FIGURES = {
    "mixing": draw_mixing,
    "neighbours": draw_neighbours,
    "coupling": draw_coupling,
    "sums": draw_sums,
    "waiting": draw_waiting,
}
STYLE: dict[str, Any] = {"svg.hashsalt": "dmtl", "font.size": 10, "axes.spines.top": False, "axes.spines.right": False}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--out", type=Path, default=Path("docs/images"))
    parser.add_argument("--only", nargs="+", choices=FIGURES, default=list(FIGURES))
    asked = parser.parse_args()
    plt.rcParams.update(STYLE)
    for name in asked.only:
        FIGURES[name]().savefig(asked.out / f"how-{name}.svg", metadata={"Date": None})


if __name__ == "__main__":
    main()
