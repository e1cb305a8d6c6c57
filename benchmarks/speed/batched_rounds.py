"""The processor time of a round of many tasks in one process, against plain numpy.

    python benchmarks/speed/batched_rounds.py [--tasks 1000] [JOB ...]

Each job, the floor of gossip_floor.py on the same graph, and the job with batching switched off are timed in turns.
Planning, evaluations and files are left out.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from statistics import median
from time import process_time
from typing import Any
from unittest.mock import patch

import numpy as np
from threadpoolctl import threadpool_limits

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from benchmarks import harness
from benchmarks.speed.gossip_floor import Options, time_round
from dmtl.runtime._influence import Shifts
from dmtl.runtime.simulated import connect_nodes


def attack_by(name: str) -> dict[str, Any]:
    return {**TRIMMED, "byzantine": [{"count": "20%", "attack": name}]}


PLAIN = {"algorithm": "laplacian:solver=gradient", "topology": "torus", "twin": False, "force": True}
TRIMMED = {"screen": "trimmed-mean:b=1"}
MINI_BATCHES = {"task": "least-squares:batch=8"}
LOSSES = {"link": "drop=0.01"}
SCALE_FREE = {"topology": "barabasi-albert:m=3"}
JOBS: dict[str, tuple[dict[str, Any], Options | None]] = {
    "plain": ({}, Options()),
    "trimmed-mean": (TRIMMED, Options(trimmed=True)),
    "sign-flip": (attack_by("sign-flip"), Options(True, 0.2)),
    "sign-flip-with-twin": ({**attack_by("sign-flip"), "twin": True}, Options(True, 0.2)),
    "mini-batches": (MINI_BATCHES, Options(batch=8)),
    "lost-messages": (LOSSES, Options(drop=0.01)),
    "scale-free": (SCALE_FREE, Options()),
    "all-together": ({**attack_by("sign-flip"), **MINI_BATCHES, **LOSSES, **SCALE_FREE}, Options(True, 0.2, 8, 0.01)),
    "alie": (attack_by("alie"), None),
    "forge": (attack_by("forge"), None),
    "forge-scale-free": ({**attack_by("forge"), **SCALE_FREE}, None),
    "top-k": ({"compressor": "top-k"}, None),
    "gate-cap-anchor": ({"screen": "gate-cap-anchor"}, None),
    "logistic-pdmm": ({"algorithm": "pdmm", "data": "synthetic:classes=2"}, None),
}
SECONDS = 0.2
"""The least time of one measurement."""
WARM_UP_ROUNDS = 8
"""After so many rounds, screens have begun to use their neighbours."""


def prepare_rounds(settings: dict[str, Any]) -> tuple[list[Callable[[], None]], Any]:
    """Return functions that play a round in batches and task by task, and the links of the graph."""
    variants = [settings, settings | attack_by("silent")] if settings["twin"] else [settings]
    runs = [harness.planned(variant) for variant in variants]

    def connect(states: list[Any]) -> Callable[[], None]:
        networks = [connect_nodes(nodes, own_states) for (_, nodes), own_states in zip(runs, states, strict=True)]
        shifts = Shifts(states[-1])

        def play() -> None:
            states[:] = [network.play(own_states) for network, own_states in zip(networks, states, strict=True)]
            if settings["twin"]:
                shifts.update(*states)

        return play

    batched_states = [[node.start() for node in nodes] for _, nodes in runs]
    play_batched = connect(batched_states)
    for _ in range(WARM_UP_ROUNDS):
        play_batched()
    with patch.dict(os.environ, DMTL_BATCHING="off"):
        play_singly = connect([list(states) for states in batched_states])
    return [play_batched, play_singly], runs[0][0].topology.mixing.links.pairs


def measure_round(play: Callable[[], None]) -> float:
    began = process_time()
    rounds = 0
    while process_time() - began < SECONDS:
        play()
        rounds += 1
    return (process_time() - began) / rounds


def main() -> None:
    parser = harness.parser(__doc__)
    parser.add_argument("jobs", nargs="*", default=list(JOBS), help=f"any of {', '.join(JOBS)}")
    parser.add_argument("--tasks", type=int, default=1000)
    parser.add_argument("--repeats", type=int, default=5)
    given = parser.parse_args()
    print(harness.computer(harness.load()), end="\n\n")
    rows = []
    for job in given.jobs:
        settings, options = JOBS[job]
        players, links = prepare_rounds({**PLAIN, **settings, "ranks": given.tasks})
        turns = [
            (*map(measure_round, players), time_round(links, options) if options else np.nan)
            for _ in range(given.repeats)
        ]
        batched, single, floor = np.transpose(turns)
        against_floor = [f"{1e3 * median(floor):.2f}", harness.spread(batched / floor, 1)] if options else ["", ""]
        rows.append([job, f"{1e3 * median(batched):.1f}", *against_floor, harness.spread(single / batched, 0)])
    print(harness.table(["job", "ms a round", "floor, ms", "over the floor", "speed-up over single tasks"], rows))


if __name__ == "__main__":
    with np.errstate(all="ignore"), threadpool_limits(1):
        main()
