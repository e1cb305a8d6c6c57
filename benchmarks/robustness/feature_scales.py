"""What classifiers gain by the gossip that learns which features matter, also under attack and compression.

    dmtl fetch wisdm landmine
    python benchmarks/robustness/feature_scales.py [--seeds 41 42]

Ten ranks have six neighbours each. A cell has the honest ranks' test log loss over that of ``local:best=true``: the
mean over the draws, and in brackets the worst draw. Under attack two ranks are Byzantine.
"""

from __future__ import annotations

import sys
import warnings
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table
from benchmarks.robustness.learnt_strength import LEARNT, Settings, measure_ratio
from benchmarks.robustness.real_tables import RANKS
from dmtl.core.types import Block, Inbox, Task, View

GOSSIP = {"algorithm": LEARNT, "screen": "median"}
COLUMNS: dict[str, tuple[Settings, list[str]]] = {
    "median": (GOSSIP, []),
    "`ipm`": (GOSSIP, ["ipm"]),
    "false relevance": (GOSSIP, ["benchmarks.robustness.feature_scales:FalseRelevance"]),
    "`--compress top-k`": (GOSSIP | {"compressor": "top-k"}, []),
    "`auto`": ({"algorithm": "auto"}, []),
}
SETS: dict[str, Settings] = {
    "WISDM": {"data": "wisdm", "tasks": f"0-{RANKS - 1}", "test": 0.8},
    "digits": {"data": "digits", "partition": "dirichlet:alpha=1", "test": 0.75},
    "Landmine": {"data": "landmine", "tasks": f"0-{RANKS - 1}", "test": 0.85},
    "100 features, little signal": {
        "data": "synthetic:rows=200,features=100,classes=2,clusters=1,noise=3",
        "test": 0.8,
    },
}


@dataclass(frozen=True)
class FalseRelevance(dmtl.Attack):
    """The honest proposal without the slopes of its stronger half of features, and with large ones for the others."""

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        slopes = outbox[0, 0, : -task.intercepts].reshape(-1, task.intercepts)
        lengths = np.linalg.norm(slopes, axis=1, keepdims=True)
        forged = outbox.copy()
        forged[:, 0, : slopes.size] = ((lengths < np.median(lengths)) * lengths.max() * np.sign(slopes)).ravel()
        return forged, memory


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[41, 42])
    seeds = flags.parse_args().seeds
    warnings.simplefilter("ignore")  # A named screen has no guarantee, and each run says so.
    rows = []
    for name, data in SETS.items():
        draws = [data | {"ranks": RANKS, "seed": seed} for seed in seeds]
        columns = ([measure_ratio(draw, *column) for draw in draws] for column in COLUMNS.values())
        rows.append([name, *(f"{np.mean(ratios):.2f} ({max(ratios):.2f})" for ratios in columns)])
    print(table(["tasks", *COLUMNS], rows))


if __name__ == "__main__":
    main()
