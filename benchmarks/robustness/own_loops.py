"""Measure users' loops behind screen="auto": averaged gradients beside averaged models, and sites of unequal size.

    python benchmarks/robustness/own_loops.py gradients [--steps 600] [--columns honest] [--seeds 21]
    python benchmarks/robustness/own_loops.py sizes

It needs PyTorch. guarantees.md explains the tables.
"""

from __future__ import annotations

import copy
import sys
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import torch
from sklearn.datasets import load_digits
from torch import nn

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, say, table

ATTACKERS = [2, 5]
SIX = {"topology": "random-regular:d=6"}
COLUMNS: dict[str, dict[str, Any]] = {
    "ring": {"topology": "ring"},
    "honest": SIX,
    "complete": {"topology": "complete"},
    "attacked": SIX | {"byzantine": ATTACKERS, "attack": "sign-flip"},
}
OPTIMISERS = ("SGD", "momentum", "Adam", "falling step size", "falling, as updates", "clipped before", "clipped after")
SIZES = {
    "one large site, from scratch": ([500, *[20] * 5], 0, {"lr": 0.05, "momentum": 0.9, "weight_decay": 5e-4}),
    "one large site, fine-tuning": ([500, *[20] * 5], 60, {"lr": 0.1, "weight_decay": 0.01}),
    "two large sites, fine-tuning": ([300, 300, *[20] * 4], 60, {"lr": 0.1, "weight_decay": 0.03}),
}
"""The sites' numbers of rows, the steps of pretraining, and the settings of SGD."""


class Digits:
    """Shuffled digits with pixels between 0 and 1, and the first model. The last 700 rows are the test set."""

    def __init__(self, seed: int) -> None:
        torch.manual_seed(seed)
        pixels, labels = map(torch.as_tensor, load_digits(return_X_y=True))
        order = torch.randperm(len(labels))
        self.pixels = pixels[order].float() / 16
        self.labels = labels[order]
        self.first_model = nn.Sequential(nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10))

    def compute_gradients(self, model: nn.Module, rows: Any, shift: int = 0) -> None:
        model.zero_grad()
        nn.functional.cross_entropy(model(self.pixels[rows].roll(shift, 1)), self.labels[rows]).backward()

    def measure_error(self, model: nn.Module) -> float:
        return (model(self.pixels[-700:]).argmax(dim=1) != self.labels[-700:]).double().mean().item()


def make_optimiser(name: str, model: nn.Module) -> torch.optim.Optimizer:
    if name == "Adam":
        return torch.optim.Adam(model.parameters(), 0.01)
    return torch.optim.SGD(model.parameters(), *((0.1, 0.9) if name == "momentum" else (0.5,)))


def make_stepping_loop(name: str, kind: str, steps: int, seed: int) -> Callable[[], float]:
    """Return a loop that exchanges in each step. Each of ten ranks has 60 rows of about three classes."""
    digits = Digits(seed)
    sites = digits.labels[:600].argsort(stable=True).reshape(30, 20)[torch.randperm(30)].reshape(10, 60)

    def train() -> float:
        with dmtl.join() as peer:
            model = copy.deepcopy(digits.first_model)
            optimiser = make_optimiser(name, model)
            rng = np.random.default_rng([seed, peer.rank])
            for step in range(steps):
                digits.compute_gradients(model, sites[peer.rank][rng.permutation(60)[:30]])
                if name == "falling step size":
                    optimiser.param_groups[0]["lr"] = 0.5 * (1 - step / steps)
                for parameter in model.parameters() if name == "falling, as updates" else ():
                    parameter.grad *= 1 - step / steps
                if name == "clipped before":
                    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
                if kind == "gradient":
                    peer.average({"model": [parameter.grad for parameter in model.parameters()]}, kind="gradient")
                if name == "clipped after":
                    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
                optimiser.step()
                if kind == "model":
                    peer.average(model)
        return digits.measure_error(model)

    return train


def make_epoch_loop(sizes: list[int], pretraining: int, settings: dict[str, Any], seed: int) -> Callable[[], float]:
    """Return a loop that exchanges after each of 20 epochs, with the sizes as weights."""
    digits = Digits(seed)
    first_optimiser = torch.optim.Adam(digits.first_model.parameters(), 0.02)
    for _ in range(pretraining):
        digits.compute_gradients(digits.first_model, slice(700, 1000), shift=1)
        first_optimiser.step()
    sites = torch.arange(sum(sizes)).split(sizes)

    def train() -> float:
        with dmtl.join() as peer:
            model = copy.deepcopy(digits.first_model)
            optimiser = torch.optim.SGD(model.parameters(), **settings)
            rng = np.random.default_rng([seed, peer.rank])
            rows = sites[peer.rank]
            for _ in range(20):
                for batch in rows[rng.permutation(len(rows))].split(20):
                    digits.compute_gradients(model, batch)
                    optimiser.step()
                peer.average(model, weight=len(rows))
        return digits.measure_error(model)

    return train


def measure_kinds(name: str, column: str, steps: int, seeds: list[int]) -> str:
    """Return the honest ranks' error if they average their gradients, and in brackets if they average their models."""
    errors = [
        [
            np.delete(dmtl.spawn(loop, ranks=10, screen="auto", **COLUMNS[column]), ATTACKERS).mean()
            for loop in (make_stepping_loop(name, kind, steps, seed) for kind in ("gradient", "model"))
        ]
        for seed in seeds
    ]
    cell = "{:.2f} ({:.2f})".format(*np.mean(errors, axis=0))
    say(f"{name}, {column}: {cell}")
    return cell


def measure_sizes(name: str, screen: str, seeds: list[int]) -> str:
    loops = [make_epoch_loop(*SIZES[name], seed) for seed in seeds]
    return f"{np.mean([dmtl.spawn(loop, ranks=6, topology='complete', screen=screen) for loop in loops]):.3f}"


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("table", choices=["gradients", "sizes"])
    flags.add_argument("--rows", nargs="+", choices=OPTIMISERS, default=OPTIMISERS)
    flags.add_argument("--columns", nargs="+", choices=COLUMNS, default=[*COLUMNS])
    flags.add_argument("--steps", type=int, default=60)
    flags.add_argument("--seeds", nargs="+", type=int, default=[21, 22])
    options = flags.parse_args()
    warnings.simplefilter("ignore")  # No attacked neural network has a guarantee.
    torch.set_num_threads(1)
    if options.table == "sizes":
        columns = ["auto", "step-clipping"]
        rows = [[name, *(measure_sizes(name, screen, options.seeds) for screen in columns)] for name in SIZES]
    else:
        columns = options.columns
        rows = [
            [name, *(measure_kinds(name, column, options.steps, options.seeds) for column in columns)]
            for name in options.rows
        ]
    print(table(["loop", *columns], rows))


if __name__ == "__main__":
    main()
