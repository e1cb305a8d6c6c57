"""Tasks that are mixtures of three linear classifiers."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
from scipy.special import ndtr

from dmtl.algorithms.mixtures.mixture import fit_shares
from dmtl.data.mixture import Mixture
from dmtl.study.published._published import Figure, Published
from dmtl.study.published._simulated import simulated

__all__ = ["STUDY"]

TASKS, QUICK_TASKS, ROUNDS = 300, 60, 200
TRUE = "true components"
METHODS = {
    "local": ("path", 0.1, 5e-4),
    "diffusion": ("complete", 10.0, 5e-4),
    "ifca": ("erdos-renyi:p=0.5", 3.0, 5e-4),
    "fedspd": ("erdos-renyi:p=0.5", 0.3, 5e-4),
    "fedem, ring": ("ring", 0.3, 0.0),
    "fedem, random graph": ("erdos-renyi:p=0.5", 30.0, 0.0),
    "fedem": ("complete", 30.0, 0.0),
    TRUE: ("", 0.0, 0.0),
}
"""method -> graph, step size and ridge (both chosen on held-out rows of 60 tasks)"""


def _run(given: Mapping[str, Any], seed: int, quick: bool, path: Path) -> Mapping[str, float]:
    """Return the mean accuracy of all tasks, and that of the worst tenth of them."""
    tasks = QUICK_TASKS if quick else TASKS
    if given["method"] == TRUE:
        return _numbers(_bound(tasks, seed))
    method = given["method"].partition(",")[0]
    graph, step, l2 = METHODS[given["method"]]
    settings = {
        "data": "mixture",
        "task": {"name": "logistic", "l2": l2, "batch": 128},
        "standardise": False,
        "dtype": "float32",
        "topology": graph,
        "algorithm": {"name": method, "step_size": step},
        "rounds": ROUNDS,
        "ranks": tasks,
        "seed": seed,
    }
    _, nodes, states = simulated(settings)
    errors = [
        node.algorithm.evaluate(state.model, node.task)["test_error"] for node, state in zip(nodes, states, strict=True)
    ]
    return _numbers(100 * (1 - np.array(errors)))


def _bound(tasks: int, seed: int) -> Any:
    """Return the accuracies (tasks,) of the true components, with the most likely shares on its training rows."""
    source = Mixture(tasks=tasks)
    pool, known = source.load(tasks, seed), source.recipe(tasks, seed)
    assert pool.test is not None
    ones = ndtr(pool.x @ known.components.T / source.noise)
    accuracies = []
    for task in range(tasks):
        train, test = (np.flatnonzero((pool.task == task) & (pool.test == tested)) for tested in (False, True))
        likely = np.where(pool.y[train, None], ones[train], 1 - ones[train])
        shares = fit_shares(-np.log(np.maximum(likely.T, 1e-12)))
        accuracies.append(100 * np.mean((ones[test] @ shares > 0.5) == pool.y[test]))
    return np.array(accuracies)


def _numbers(accuracies: Any) -> Mapping[str, float]:
    worst = np.sort(accuracies)[: max(1, len(accuracies) // 10)]
    return {"mean": float(accuracies.mean()), "worst tenth": float(worst.mean())}


STUDY = Published(
    "300 tasks that are mixtures of three linear classifiers",
    "Marfoq, Neglia, Bellet, Kameni and Vidal, Federated multi-task learning under a mixture of distributions, NeurIPS "
    "2021",
    "test accuracy in %: mean over tasks, and over the worst tenth of them",
    [
        Figure("", f"{method} ({graph})" if graph else method, column, "", {"method": method}, column)
        for method, (graph, *_) in METHODS.items()
        for column in ("mean", "worst tenth")
    ],
    _run,
    15.0,
    lambda figure: True,
    (
        "No server: diffusion stands for FedAvg.",
        "1,000 test rows a task, published: 5,000; the paper gives no step size for these data.",
        "The true components, with shares fitted to each task's training rows, are a bound for every method.",
    ),
)
