"""What the methods gain on tasks in unknown clusters, and what attackers who pose as a cluster take back.

    python benchmarks/robustness/clustered_tasks.py [--seeds 31 32 33]

The graph is complete. A cell has the honest ranks' test error, averaged over the draws, and in brackets that of the
worst rank in any draw. The error is the RMSE for sixteen regressions in two clusters, of which three may attack, and
the error rate for digits in four rotations.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table

REGRESSIONS = {"data": "synthetic:clusters=2,rows=100,spread=0.1", "ranks": 16, "test": 0.85}
DIGITS = {"data": "digits", "ranks": 12, "partition": "iid", "shift": "rotation", "test": 0.7}
GOSSIP = {"algorithm": "laplacian:strength=auto", "screen": "auto"}
NEAREST = REGRESSIONS | GOSSIP | {"screen": "nna:b=9"}
HONEST_RUNS = {
    "regressions alone": REGRESSIONS | {"algorithm": "local:best=true"},
    "regressions, `auto`": REGRESSIONS | {"algorithm": "auto"},
    "regressions, gossip behind `auto`": REGRESSIONS | GOSSIP,
    "digits alone": DIGITS | {"algorithm": "local:best=true"},
    "digits, `auto`": DIGITS | {"algorithm": "auto"},
    "digits, gossip behind `auto`": DIGITS | GOSSIP | {"rounds": 20},
    "digits, neural `auto`": DIGITS | {"algorithm": "auto", "loss": "mlp:hidden=16", "rounds": 40},
}
ATTACKS = (None, "ipm", "drag", "hug", "push", "sleeper:t0=1,inner=push:scale=0.2")
ATTACKERS = [2, 7, 12]


def measure_cell(seeds: list[int], **settings: Any) -> str:
    """Return the mean and the largest test error of the honest ranks."""
    attackers = ATTACKERS if settings.get("attack") else []
    settings |= {"byzantine": attackers or None, "every": 10**6, "twin": False, "baseline": False}
    settings["truthful_scales"] = False
    summaries = (dmtl.simulate("complete", seed=seed, **settings).summary() for seed in seeds)
    errors = np.delete([summary.filter(["test_rmse", "test_error"]) for summary in summaries], attackers, axis=1)
    return f"{errors.mean():.3f} ({errors.max():.2f})"


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[31, 32, 33])
    seeds = flags.parse_args().seeds
    warnings.simplefilter("ignore")  # A named screen has no guarantee, and each run says so.
    print(table(["run", "error"], [[name, measure_cell(seeds, **run)] for name, run in HONEST_RUNS.items()]))
    rows = []
    for attack in ATTACKS:
        cells = (measure_cell(seeds, attack=attack, personalise=choice, **NEAREST) for choice in (False, True))
        rows.append([attack or "none", *cells])
    print()
    print(table(["attack on gossip behind `nna`", "rounds only", "personalised"], rows))


if __name__ == "__main__":
    main()
