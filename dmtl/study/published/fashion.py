"""Fashion-MNIST on twenty ranks with unequal shares of its classes, which learn a common model or one model each."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
from numpy.typing import NDArray

from dmtl.api.simulate import simulate
from dmtl.study.published import _mnist
from dmtl.study.published._published import Figure, Published, extend_spec, make_dataset, make_decay_schedule
from dmtl.tasks._cnn import CNN, CNNTask

RANKS, ALPHA, BATCH = 20, 0.1, 32
ROUNDS, CHOOSING_ROUNDS, QUICK_ROUNDS = 15, 7, 2
"""The rounds of a full run, of a run that chooses settings, and of a quick run. Each round is one epoch."""
FINAL_STEP_RATIO = 0.2
"""The ratio of the last step size to the first."""
TEST, HELD_OUT = 0.25, 0.1
"""The shares of a rank's images for testing and for validation. None are held out once the settings are chosen."""
PLAIN, ADAM = (0.1, 0.2, 0.35), (0.003, 0.01, 0.02)
"""The candidate step sizes for plain gradient descent and for Adam."""
METHODS: Mapping[str, tuple[dict[str, Any], str]] = {
    "FedAvg": ({"method": "fedavg-gossip", "steps": 4, "step_size": 0.35}, "85.85"),
    "gradient tracking with Adam": ({"method": "gt-adam", "steps": 4, "step_size": 0.01}, ""),
    "Ditto": ({"method": "ditto:strength=0.01", "step_size": 0.2}, "97.47"),
    "FedALA": ({"method": "fedala:strength=0,layers=2,weight_steps=20", "step_size": 0.2}, "97.66"),
    "APFL": ({"method": "apfl:strength=0", "step_size": 0.2}, "97.25"),
    "no exchange": ({"method": "local", "step_size": 0.2}, ""),
}
"""The chosen settings and the published accuracy of each row. A round is an epoch unless ``steps`` is given."""
CANDIDATES = {
    row: [{**given, "step_size": size, "held_out": True} for size in (ADAM if given["method"] == "gt-adam" else PLAIN)]
    for row, (given, _) in METHODS.items()
}
"""The candidate settings of each row, from which one is chosen."""


def assign_images_to_ranks(y: NDArray[np.int64], ranks: int, alpha: float) -> NDArray[np.int64]:
    """Return the rank (m,) of each image, with as many of each class ``y`` (m,) on each rank as PFLlib's seed gives.

    Unlike the partition 'dirichlet', this function gives no further class to a rank that has its equal share of all
    images.
    """
    rng = np.random.RandomState(1)
    owner, sizes = np.empty(len(y), np.int64), np.zeros(ranks, np.int64)
    for label in np.unique(y):
        images = rng.permutation(np.flatnonzero(y == label))
        shares = np.where(sizes < len(y) / ranks, rng.dirichlet(np.full(ranks, alpha)), 0)
        cuts = np.floor(np.cumsum(shares / shares.sum())[:-1] * len(images))
        owner[images] = np.searchsorted(cuts, np.arange(len(images)), side="right")
        sizes += np.bincount(owner[images], minlength=ranks)
    return owner


def _build_tasks(path: Path, held_out: float) -> list[CNNTask]:
    """Return the tasks of the ranks, each of which holds out the share ``held_out`` of its images.

    A rank's test rows have the same distribution as its training rows.
    """
    data = _mnist.read_prepared_images(path)
    x, y = np.concatenate([data.x, data.test_x]), np.concatenate([data.y, data.test_y])
    network = CNN(batch=BATCH)
    # The test images are the same for all seeds, so that none of them has helped to choose a setting.
    rng, owner, tasks = np.random.default_rng(0), assign_images_to_ranks(y, RANKS, ALPHA), []
    for rank in range(RANKS):
        rows = rng.permutation(np.flatnonzero(owner == rank))
        cuts = (np.array([TEST, TEST + held_out]) * len(rows)).astype(int)
        test_rows, held_out_rows, training_rows = ((x[part], y[part]) for part in np.split(rows, cuts))
        tasks.append(network.build(make_dataset(training_rows, 10, held_out_rows, test_rows)))
    return tasks


def _run_experiment(settings: Mapping[str, Any], seed: int, is_quick: bool, path: Path) -> Mapping[str, float]:
    """Return the accuracy over the test images of all ranks, or over held-out ones if they are to choose settings."""
    part, share, rounds = ("held_out", HELD_OUT, CHOOSING_ROUNDS) if settings.get("held_out") else ("test", 0.0, ROUNDS)
    tasks, rounds = _build_tasks(path, share), QUICK_ROUNDS if is_quick else rounds
    # The method 'local' knows no epochs. FedAvg without neighbours takes the same steps as the other rows.
    is_local = settings["method"] == "local"
    graph, method = (nx.empty_graph(RANKS), "fedavg-gossip") if is_local else ("complete", settings["method"])
    if steps := settings.get("steps"):  # The rounds are scaled so that the total number of images stays the same.
        method = extend_spec(method, steps=steps)
        rounds = rounds * sum(task.batches for task in tasks) // (RANKS * steps)
    method = extend_spec(method, step_size=make_decay_schedule(settings["step_size"], FINAL_STEP_RATIO, rounds))
    models = simulate(graph, tasks, method, rounds=rounds, curves=False, seed=seed, dtype="float32").models
    errors = [task.evaluate(model)[f"{part}_error"] for task, model in zip(tasks, models, strict=True)]
    return {part: 100 * (1 - float(np.average(errors, weights=[task.training_rows for task in tasks])))}


STUDY = Published(
    "Fashion-MNIST, twenty ranks with unequal shares of the classes",
    "the table of PFLlib (Zhang, Liu, Hua, Wang, Song, Xue, Ma and Cao, JMLR 2025)",
    "accuracy in % on test images like a rank's own, over all images",
    [Figure("", row, "accuracy", published, given, "test") for row, (given, published) in METHODS.items()],
    _run_experiment,
    60.0,
    lambda figure: True,
    (
        "Without a server: neighbours on a complete graph.",
        f"{ROUNDS} epochs, published: 2,000. The network has a quarter of the published width.",
        "The first two rows learn one model and exchange every four steps, the others after each epoch.",
        "The ranks have the shares of classes that PFLlib's generator draws. Seeds change first models and batches.",
        "The step size of each method is chosen from three on held-out images.",
        "The last two rows have the next smaller one, because they diverged with 0.35 in some seeds.",
        "The best published method is FedCP with 97.89, which dmtl does not have.",
    ),
    _mnist.FASHION,
)
