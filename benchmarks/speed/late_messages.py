"""The gain and the time of asynchronous ranks on a virtual clock, beside those of synchronous ranks.

    python benchmarks/speed/late_messages.py [--seeds 71 72 73]

benchmarks/speed.md explains the table.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks.harness import parser, table
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Vec
from dmtl.runtime.local.simulated_async import compute_synchronous_times, simulate_async
from dmtl.runtime.simulated import run_nodes

RANKS = 8
METHODS = {
    "auto": {"algorithm": "auto"},
    "empirical-bayes": {"algorithm": "empirical-bayes"},
    "gossip": {"algorithm": "laplacian:strength=auto"},
}
DATA = {"data": "synthetic:clusters=1,rows=120,features=20", "test": 0.8, "ranks": RANKS}
GRAPHS = ("ring", "random-regular:d=4")


@dataclass(frozen=True)
class Timing:
    """Durations, as multiples of the time for which a rank computes. Ranks 0 and 1 share a host, and 0 may be slow."""

    flight: float = 0.0
    jitter: float = 0.0
    distant_flight: float = 0.0
    slowness: float = 1.0

    def cost(self, rank: int, round: int) -> float:
        return 1.0 if rank else self.slowness

    def delay(self, round: int, source: int, target: int) -> float:
        jitter = self.jitter and self.jitter * np.random.default_rng([round, source, target]).random()
        return self.flight + jitter + self.distant_flight * ((source < 2) != (target < 2))


TIMINGS = {
    "delays of 50": Timing(flight=50),
    "delays of 50 to 100": Timing(flight=50, jitter=50),
    "one host at 100": Timing(distant_flight=100),
    "one rank ten times slower": Timing(slowness=10),
}


def plan_nodes(settings: dict[str, object]) -> tuple[Sequence[Node], int]:
    """Return the nodes of a run, and its default number of rounds."""
    plan = dmtl.plan(dmtl.load(settings))
    return [plan.node(rank) for rank in range(RANKS)], plan.config.rounds


def measure_error(nodes: Sequence[Node], models: Sequence[Vec]) -> float:
    """Return the mean RMSE of all ranks but the one that may be slow."""
    return float(np.mean([nodes[rank].task.evaluate(models[rank])["test_rmse"] for rank in range(1, RANKS)]))


def run_asynchronously(nodes: Sequence[Node], rounds: int, timing: Timing) -> tuple[float, float]:
    """Return the final error, and the time at which all ranks but the one that may be slow have finished."""
    end_times = {}

    def record(rank: int, state: NodeState, now: float) -> None:
        end_times[rank] = now if rank else 0.0

    states = simulate_async(nodes, rounds, timing, record=record, every=rounds, news_delay=timing.delay)
    return measure_error(nodes, [state.x for state in states]), max(end_times.values())


def measure_draw(settings: dict[str, object]) -> Iterator[tuple[float, float, float]]:
    """Yield for each timing the gain, the error and the time, each over that of the same method's synchronous run."""
    nodes, rounds = plan_nodes(settings)
    alone_error = measure_error(nodes, fit_baseline_models([node.task for node in nodes]))
    synchronous_error = measure_error(nodes, [state.x for state in run_nodes(nodes, rounds)])
    for timing in TIMINGS.values():
        nodes, max_rounds = plan_nodes(settings | {"transport": "simulated-async"})
        error, seconds = run_asynchronously(nodes, max_rounds, timing)
        synchronous_seconds = compute_synchronous_times([node.view for node in nodes], rounds, timing)[-1, 1:].max()
        kept_gain = (alone_error - error) / (alone_error - synchronous_error)
        yield kept_gain, error / synchronous_error, seconds / synchronous_seconds


def main() -> None:
    flags = parser(__doc__)
    flags.add_argument("--seeds", type=int, nargs="+", default=[71, 72, 73])
    flags.add_argument("--methods", nargs="+", choices=METHODS, default=list(METHODS))
    given = flags.parse_args()
    rows = []
    for method in given.methods:
        settings = DATA | METHODS[method]
        draws = [
            [*measure_draw(settings | {"topology": graph, "seed": seed})]
            for graph, seed in product(GRAPHS, given.seeds)
        ]
        for name, (gains, errors, times) in zip(TIMINGS, np.transpose(draws, (1, 2, 0)), strict=True):
            cells = [f"{gains.mean():.2f} ({gains.min():.2f})", f"{errors.mean():.3f} ({errors.max():.3f})"]
            rows.append([method, name, *cells, f"{times.mean():.2f}"])
    print(table(("method", "timing", "gain", "error", "time"), rows))


if __name__ == "__main__":
    main()
