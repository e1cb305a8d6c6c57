"""Ten ranks with a single digit each learn all ten in fifty rounds."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

from dmtl.api.simulate import simulate
from dmtl.core.task import Task
from dmtl.core.types import Mat
from dmtl.study.published import _mnist
from dmtl.study.published._published import Figure, Published, make_dataset
from dmtl.tasks.torch import Torch

ROUNDS, QUICK_ROUNDS, IMAGES = 50, 20, 256
"""The rounds of a full and of a quick run, and the images that each rank uses in a round, in one step or several."""
HELD_OUT = 100
"""The number of training images of each digit that are held out to choose settings."""
METHODS: Mapping[str, tuple[str, str, int, float, str]] = {
    "FedAvg": ("fedavg-gossip", "complete", 4, 0.1, "19.3 +- 11.8"),
    "FedProx": ("fedprox-gossip", "complete", 4, 0.1, "51.8 +- 26.8"),
    "FedNova": ("fedavg-gossip", "complete", 4, 0.1, "52.6 +- 14.1"),
    "SCAFFOLD": ("scaffold-gossip", "complete", 4, 0.01, "9.9"),
    "gradient tracking with Adam": ("gt-adam", "complete", 1, 0.01, ""),
    "the same, exponential graph": ("gt-adam", "exponential", 1, 0.01, ""),
}
"""For each row, the method, the graph, the local steps in a round, the chosen step size and the published accuracy."""
STEP_SIZES = {"gt-adam": (0.005, 0.01, 0.02), "": (0.01, 0.03, 0.1)}


def _make_settings(method: str, graph: str, steps: int, step_size: float) -> dict[str, Any]:
    return {"method": f"{method}:steps={steps},step_size={step_size}", "graph": graph, "batch": IMAGES // steps}


CANDIDATES = {
    row: [_make_settings(method, graph, steps, size) for size in STEP_SIZES.get(method, STEP_SIZES[""])]
    for row, (method, graph, steps, *_) in METHODS.items()
    if row != "FedNova"
}
"""The candidate settings of each row, from which one is chosen."""


@cache
def _build_tasks(path: Path, batch: int) -> tuple[list[Task], Task]:
    """Return the tasks of the ranks, and one with all held-out and all test images."""
    data, network = _mnist.read_prepared_images(path), Torch(f"{__package__}._networks:lenet", batch=batch)
    rows = [np.flatnonzero(data.y == digit) for digit in range(10)]
    held_out_indices = np.concatenate([indices[:HELD_OUT] for indices in rows])
    held_out = data.x[held_out_indices], data.y[held_out_indices]
    evaluation_data = make_dataset((data.x[:1], data.y[:1]), 10, held_out, (data.test_x, data.test_y))
    training_indices = [indices[HELD_OUT:] for indices in rows]
    return [
        network.build(make_dataset((data.x[indices], data.y[indices]), 10)) for indices in training_indices
    ], network.build(evaluation_data)


def _run_experiment(settings: Mapping[str, Any], seed: int, is_quick: bool, path: Path) -> Mapping[str, float]:
    """Return the accuracy of the ranks' models on the images of all digits."""
    tasks, evaluation_task = _build_tasks(path, settings["batch"])
    rounds = QUICK_ROUNDS if is_quick else ROUNDS
    all_models = simulate(
        settings["graph"], tasks, settings["method"], rounds=rounds, curves=False, seed=seed, dtype="float32"
    ).models
    models: Mat
    models, counts = np.unique(all_models, axis=0, return_counts=True)  # They are equal on a complete graph.
    errors = [evaluation_task.evaluate(model) for model in models]
    return {
        name: 100 * (1 - float(np.average([metrics[f"{name}_error"] for metrics in errors], weights=counts)))
        for name in ("test", "held_out")
    }


STUDY = Published(
    "MNIST, ten ranks with a single digit each, fifty rounds",
    "Li, Diao, Chen and He, Federated learning on non-IID data silos, ICDE 2022, as repeated in Flower's baselines",
    "accuracy on the test images of all digits, in %",
    [
        Figure("", row, "accuracy", published, _make_settings(method, graph, steps, size), "test")
        for row, (method, graph, steps, size, published) in METHODS.items()
    ],
    _run_experiment,
    8.0,
    lambda figure: True,
    (
        "Without a server: neighbours on a complete graph where nothing else is said.",
        "FedNova is FedAvg here, as all ranks take the same number of steps.",
        f"A rank uses {IMAGES} images in a round, published: ten passes over its 6,000. Steps and their size are "
        "chosen for each method on training images that are held out.",
    ),
    _mnist.MNIST,
)
