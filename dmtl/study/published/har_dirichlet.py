"""Activity recognition on ten ranks with very unequal shares of the classes, under rules that decide whom to trust."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from dmtl.study.published._activities import ACTIVITIES
from dmtl.study.published._published import Figure, Published, extend_spec
from dmtl.study.published._simulated import make_byzantine_groups, simulate_config

RANKS, ROUNDS, QUICK_ROUNDS = 10, 50, 10
EPOCHS, BATCHES = 2, 26
"""The epochs in a round, and the mini-batches of an average rank in an epoch."""
BYZANTINE = (2, 7)
RULES = {
    "evidential trust": ("evidential", "92.5"),
    "SketchGuard": ("sketch-guard:gamma=2", "89.7"),
    "FedAvg": ("average", "85.3"),
    "BALANCE": ("balance:gamma=2", "83.7"),
    "UBAR": ("ubar", "83.5"),
    "Krum": ("krum:f=2", "46.8"),
    "no exchange": ("", ""),
}
"""The screen of each row, and its published accuracy without Byzantine ranks."""
STEPS = (0.01, 0.03, 0.1)
STEP = 0.03


def _make_settings(screen: str, attack: str = "", step_size: float = STEP) -> dict[str, Any]:
    return {"screen": screen, "attack": attack, "step_size": step_size}


CANDIDATES = {"all": [_make_settings("average", step_size=size) for size in STEPS]}
"""The candidate settings. All rows take the step size that is best for FedAvg, as in the published program."""


def _run_experiment(row_settings: Mapping[str, Any], seed: int, is_quick: bool, path: Path) -> Mapping[str, float]:
    """Return the mean and the lowest accuracy of the honest ranks, each on rows from its own distribution."""
    rounds, method = QUICK_ROUNDS if is_quick else ROUNDS, f"fedavg-gossip:epochs={EPOCHS}"
    if not row_settings["screen"]:  # A round of 'local' is a single step.
        rounds, method = rounds * EPOCHS * BATCHES, "local"
    settings = {
        "data": {"name": "file", "path": str(path)},
        "partition": "dirichlet:alpha=0.1",
        "test": 0.2,
        "held_out": 0.1,
        "task": "mlp:hidden=64,batch=32",
        "topology": "complete",
        "algorithm": extend_spec(method, step_size=row_settings["step_size"]),
        "screen": row_settings["screen"] or "average",
        "byzantine": make_byzantine_groups(BYZANTINE if row_settings["attack"] else (), row_settings["attack"]),
        "truthful_scales": False,
        "rounds": rounds,
        "ranks": RANKS,
        "seed": seed,
        "dtype": "float32",
    }
    plan, nodes, states = simulate_config(settings)
    honest_ranks = [rank for rank in range(RANKS) if rank not in plan.byzantine]
    rank_metrics = [nodes[rank].task.evaluate(states[rank].model.x) for rank in honest_ranks]
    test, held_out = (
        [100 * (1 - metrics[name]) for metrics in rank_metrics if name in metrics]
        for name in ("test_error", "held_out_error")
    )
    return {"mean": float(np.mean(test)), "lowest": float(np.min(test)), "held_out": float(np.mean(held_out))}


STUDY = Published(
    "Ten ranks with unequal shares of six activities",
    "Results of the program Murmura (github.com/Cloudslab/murmura), 2025",
    "accuracy in %, on rows like a rank's own: mean over honest ranks, and the lowest",
    [
        Figure(
            "",
            row,
            f"{column}, {metric}",
            published if column == "no attack" and metric == "mean" else "",
            _make_settings(screen, attack),
            metric,
        )
        for row, (screen, published) in RULES.items()
        for column, attack in {"no attack": "", "two Byzantine": "gaussian:sigma=10"}.items()
        for metric in ("mean", "lowest")
    ],
    _run_experiment,
    11.0,
    lambda figure: True,
    (
        "The shares of each activity are Dirichlet(0.1). The published numbers are those without an attack.",
        "One hidden layer of 64 units; published are two, of 256 and 128, with dropout.",
        "Byzantine ranks send noise of standard deviation 10, as in that program.",
    ),
    ACTIVITIES,
)
