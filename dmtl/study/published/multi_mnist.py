"""Two ranks each classify one of two digits in a picture, with a common trunk and methods that weight the tasks."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from dmtl.study.published import _mnist
from dmtl.study.published._published import Figure, Published, Source, extend_spec, make_decay_schedule
from dmtl.study.published._simulated import simulate_config

EPOCHS, QUICK_EPOCHS, BATCH, IMAGES = 2, 0.2, 64, 60000
FINAL_STEP_RATIO = 0.05
"""The ratio of the last step size to the first."""
SIDES = ("left", "right")
METHODS: Mapping[str, tuple[str, float]] = {
    "single task": ("local", 0.3),
    "uniform weights": ("diffusion", 0.5),
    "MGDA-UB": ("mgda-ub:smooth=0.9", 0.5),
    "FAMO": ("famo", 0.3),
    "UPGrad": ("upgrad", 0.3),
    "Nash-MTL": ("nash-mtl", 0.3),
}
"""The method of each row, and its chosen initial step size."""
ACCURACIES = {"single task": ("97.23", "95.90"), "uniform weights": ("96.46", "94.99"), "MGDA-UB": ("97.26", "95.90")}
"""The published accuracy on each of ``SIDES``. The other methods are more recent than the paper."""
TWO_ROUND_METHODS = ("mgda-ub", "upgrad", "cagrad", "nash-mtl", "aligned-mtl")
"""The methods that need two rounds for a step, because they exchange gradients in one and average in the other."""


def _make_settings(method: str, step_size: float) -> dict[str, Any]:
    return {"method": method, "step_size": step_size}


CANDIDATES = {
    row: [{**_make_settings(method, size), "held_out": True} for size in (0.1, 0.2, 0.3, 0.5)]
    for row, (method, _) in METHODS.items()
}


def _make_config(path: Path, row_settings: Mapping[str, Any], seed: int, epochs: float) -> dict[str, Any]:
    """Return the configuration of a run with one rank for each digit."""
    method = row_settings["method"]
    step_size = row_settings["step_size"]
    held_out = 0.1 if row_settings.get("held_out") else 0.0
    steps = round(epochs * IMAGES * (1 - held_out) / BATCH)
    rounds = steps * (2 if method.startswith(TWO_ROUND_METHODS) else 1)
    return {
        "data": {"name": "multi-mnist", "path": str(path), "tasks": len(SIDES)},
        "task": {"name": "torch", "module": f"{__package__}._networks:with_head", "batch": BATCH, "device": "cpu"},
        "standardise": False,
        "held_out": held_out,
        "dtype": "float32",
        "topology": "complete",
        "private": "head",
        "algorithm": extend_spec(method, step_size=make_decay_schedule(step_size, FINAL_STEP_RATIO, rounds)),
        "rounds": rounds,
        "ranks": len(SIDES),
        "seed": seed,
    }


def _run_experiment(row_settings: Mapping[str, Any], seed: int, is_quick: bool, path: Path) -> Mapping[str, float]:
    """Return the accuracy on each of the two digits. A run that chooses settings also scores held-out images.

    These are a tenth of the training images.
    """
    _, nodes, states = simulate_config(_make_config(path, row_settings, seed, QUICK_EPOCHS if is_quick else EPOCHS))
    rank_metrics = [node.task.evaluate(state.x) for node, state in zip(nodes, states, strict=True)]
    accuracies = {side: 100 * (1 - metrics["test_error"]) for side, metrics in zip(SIDES, rank_metrics, strict=True)}
    held_out = [100 * (1 - metrics["held_out_error"]) for metrics in rank_metrics if "held_out_error" in metrics]
    return {**accuracies, "held_out": float(np.mean(held_out)) if held_out else 0.0}


def _prepare_data(source_path: Path, out: Path) -> None:
    """Write MNIST as the data source 'multi-mnist' reads it."""
    _mnist.MNIST.prepare(source_path, out)
    with np.load(out) as file:
        x, y, test = file["x"], file["y"], file["test"]
    np.savez(out, x=x.reshape(-1, 28, 28), y=y, is_test=test)


STUDY = Published(
    "MultiMNIST: the left and the right digit of a picture, two ranks with a common trunk",
    "Sener and Koltun, Multi-task learning as multi-objective optimization, NeurIPS 2018",
    "test accuracy in %",
    [
        Figure("", row, side, accuracy, _make_settings(method, size), side)
        for row, (method, size) in METHODS.items()
        for side, accuracy in zip(SIDES, ACCURACIES.get(row, ("", "")), strict=True)
    ],
    _run_experiment,
    25.0,
    lambda figure: True,
    (
        f"{EPOCHS} epochs, published: 100. No dropout.",
        "The ranks average the trunk, and each keeps its head.",
        "The step size of each method is chosen from four on held-out pictures.",
    ),
    Source(_mnist.MNIST.where, _prepare_data),
)
