"""Measure --screen auto where skewed classes and pixels between 0 and 1 keep a model short, and try three remedies.

    python benchmarks/robustness/short_models.py [--models linear] [--defences auto momentum] [--seeds 31]

guarantees.md explains the table.
"""

from __future__ import annotations

import sys
import tempfile
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from sklearn.datasets import load_digits

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, say, table
from dmtl.attacks.common.directions import normalise_vector
from dmtl.attacks.common.echo import iterate_victims
from dmtl.attacks.common.received import Rushing
from dmtl.core.types import Block, Inbox, Task, View

ATTACKERS = [2, 7]
MODELS = {"linear": ("softmax", 0.5), "MLP": ("mlp:hidden=16,batch=16", 0.3)}
"""The loss and the step size of each model."""
DEFENCES: dict[str, dict[str, Any]] = {
    "auto": {},
    "centred inputs": {"data": "centred.npz"},
    "momentum": {"momentum": 0.9},
    "NNM": {"screen": "nnm:f=2+trimmed-mean:b=2"},
}


@dataclass(frozen=True)
class Lean(Rushing):
    """Pull each victim towards its first model, and a little along its step, so that the message seems to lie ahead."""

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        malicious = outbox.copy()
        first_mean, last_mean = memory or (None, None)
        mean = last_mean
        for victim in iterate_victims(outbox, inbox, view):
            model = victim.message[0]
            mean = np.mean([model, *victim.others[:-1, 0]], axis=0)
            if first_mean is not None:
                direction = normalise_vector(first_mean - model) + 0.3 * normalise_vector(model - last_mean)
                malicious[victim.row, 0] = model + 1.5 * victim.spread[0, 0] * direction
        return malicious, (mean if first_mean is None else first_mean, mean)


COLUMNS: dict[str, list[Any]] = {
    "no attack": [None],
    "silent": ["silent"],
    "`sign-flip`, `ipm`": ["sign-flip", "ipm"],
    "`rewind`": ["rewind:reach=0.5", "rewind:reach=2"],
    "disguised `rewind`": [Lean()],
}


def measure_error(folder: Path, model: str, defence: str, attack: Any, seed: int) -> float:
    """Return the mean error rate of the ranks that never attack."""
    loss, step_size = MODELS[model]
    job = {"data": "raw.npz", "screen": "auto", "momentum": 0.0} | DEFENCES[defence]
    job |= {"data": str(folder / job["data"]), "loss": loss, "partition": "shards", "test_set": "common"}
    job["algorithm"] = f"diffusion:step_size={step_size},momentum={job.pop('momentum')}"
    job |= {"byzantine": ATTACKERS, "attack": attack} if attack else {}
    job |= {"ranks": 10, "rounds": 100, "standardise": "none", "every": 10**6, "twin": False, "baseline": False}
    summary = dmtl.simulate("complete", seed=seed, force=True, **job).summary()
    return float(np.delete(summary["test_error"].to_numpy(), ATTACKERS).mean())


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--models", nargs="+", choices=MODELS, default=[*MODELS])
    flags.add_argument("--defences", nargs="+", choices=DEFENCES, default=[*DEFENCES])
    flags.add_argument("--seeds", nargs="+", type=int, default=[31, 32, 33])
    options = flags.parse_args()
    warnings.simplefilter("ignore")  # No attacked neural network has a guarantee.
    pixels, labels = load_digits(return_X_y=True)
    rows = []
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        np.savez(folder / "raw.npz", X=pixels / 16, y=labels)
        np.savez(folder / "centred.npz", X=(pixels - pixels.mean(axis=0)) / 16, y=labels)
        for model in options.models:
            for defence in options.defences:
                cells = []
                for attacks in COLUMNS.values():
                    errors = [
                        max(measure_error(folder, model, defence, attack, seed) for attack in attacks)
                        for seed in options.seeds
                    ]
                    cells.append(f"{np.mean(errors):.2f} ({max(errors):.2f})")
                rows.append([model, defence, *cells])
                say(" ".join(rows[-1]))
    print(table(["model", "defence", *COLUMNS], rows))


if __name__ == "__main__":
    main()
