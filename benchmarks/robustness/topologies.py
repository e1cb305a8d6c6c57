"""The test error of a primal-dual method under attack, on three graphs.

python benchmarks/robustness/topologies.py [--seeds 5]

defence.md explains the table.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path
from statistics import fmean
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks.harness import parser, table
from benchmarks.robustness.personalised import evaluate

PRODUC = {"data": "produc", "tasks": "0-9", "test": 0.7}
ATTACKERS = (2, 7)
TOPOLOGIES = ("ring", "random-regular:d=6", "complete")
ATTACKS = ("push", "lure", "hug")
ROUNDS = 300
Metrics = list[dict[str, float]]


def evaluate_honest_ranks(settings: dict[str, Any], seeds: int) -> Metrics:
    """Return the final metrics of each honest rank with each seed."""
    return [rank for seed in range(seeds) for rank in evaluate(PRODUC | settings | {"seed": seed}, ATTACKERS)]


def evaluate_attacks(settings: dict[str, Any], seeds: int) -> list[Metrics]:
    """Return the metrics of 'pdmm' under each attack."""
    method = settings | {"algorithm": "pdmm", "rounds": ROUNDS}
    attacked = (method | {"byzantine": [{"ranks": ATTACKERS, "attack": attack}]} for attack in ATTACKS)
    return [evaluate_honest_ranks(run, seeds) for run in attacked]


def format_worst(runs: list[Metrics], name: str = "test_rmse") -> str:
    """Return the largest of the runs' means of a metric, as a cell of the table."""
    return f"{max(fmean(rank[name] for rank in metrics) for metrics in runs):.2f}"


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, default=5)
    given = flags.parse_args()
    warnings.simplefilter("ignore")  # The runs without a screen are meant to fail.
    alone = format_worst([evaluate_honest_ranks({"algorithm": "local:best=true"}, given.seeds)])
    rows = []
    for topology in TOPOLOGIES:
        undefended = evaluate_attacks({"topology": topology}, given.seeds)
        defended = evaluate_attacks({"topology": topology, "screen": "auto"}, given.seeds)
        screened = format_worst(defended, "method_test_rmse")
        rows.append([f"`{topology}`", alone, format_worst(undefended), screened, format_worst(defended)])
    print(table(["topology", "learning alone", "no screen", "screen alone", "screened and personalised"], rows))


if __name__ == "__main__":
    main()
