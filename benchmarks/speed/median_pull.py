"""Processor time and memory of an exchange under 'auto', beside those of the average with the screen 'median'.

    python benchmarks/speed/median_pull.py [--numbers 10000000] [--ranks 5]

The ranks are threads on a complete graph, and their updates agree, so that every neighbour enters the median. The time
is the median over the ranks and three exchanges. The memory is the peak of new allocations, in models for each rank.
"""

from __future__ import annotations

import sys
import time
import tracemalloc
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

import dmtl
from benchmarks import harness


@cache
def draw_updates(numbers: int, ranks: int) -> list[Any]:
    """Return an update for each rank, half of whose variance is common."""
    rng = np.random.default_rng(0)
    common = rng.standard_normal(numbers, np.float32)
    return [common + rng.standard_normal(numbers, np.float32) for _ in range(ranks)]


def measure(numbers: int, ranks: int, traces: bool, **settings: Any) -> float:
    """Return the seconds of an exchange; if it ``traces``, which is slow, the copies of the model that a rank needs."""
    updates = draw_updates(numbers, ranks)
    models = [np.ones(numbers, np.float32) for _ in range(ranks)]

    def site() -> list[float]:
        seconds = []
        with dmtl.join(topology="complete", **settings) as peer:
            peer.average(models[peer.rank])
            for _ in range(3):
                models[peer.rank] += updates[peer.rank]
                began = time.thread_time()
                peer.average(models[peer.rank])
                seconds.append(time.thread_time() - began)
            assert min(peer.trust.values()) > 0
        return seconds

    if not traces:
        return float(np.median(dmtl.spawn(site, ranks=ranks)))
    tracemalloc.start()
    dmtl.spawn(site, ranks=ranks)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return peak / (4 * numbers * ranks)


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("--numbers", type=int, default=10**7)
    parser.add_argument("--ranks", type=int, default=5)
    given = parser.parse_args()
    ways: dict[str, dict[str, str]] = {"median": {"screen": "median"}, "auto": {"method": "auto"}}
    for settings in ways.values():  # This loads the code.
        measure(1000, given.ranks, False, **settings)
    rows = []
    for name, settings in ways.items():
        seconds = measure(given.numbers, given.ranks, False, **settings)
        copies = measure(given.numbers, given.ranks, True, **settings)
        rows.append([name, f"{seconds:.3f}", f"{copies:.2f}"])
    print(harness.table(["", "seconds", "copies of the model"], rows))
    print(harness.computer(harness.load()))


if __name__ == "__main__":
    main()
