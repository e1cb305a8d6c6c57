"""Run experiments on MPI ranks and compare each rank's state with the simulator's, bit for bit.

Started by test_equal.py on six ranks; prints one line per rank: how many experiments were equal. There is one
experiment for each kind of message and each way in which it is transported. What a method or a screen computes from
its messages is the same code on MPI and in the simulator, so other tests cover that.
"""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Iterator
from typing import Any

import numpy as np

from dmtl.core.errors import CompatibilityError
from dmtl.core.loop import run
from dmtl.mpi.sync import connect
from dmtl.mpi.world import start_mpi
from dmtl.planner.plan import Plan, plan
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config

ROUNDS = 8
BASE = {
    "data": "synthetic:rows=20,features=5",
    "algorithm": "diffusion",
    "topology": "complete",
    "seed": 3,
    "rounds": ROUNDS,
    "force": True,
}
LONG = {
    "data": "synthetic:rows=20,features=5,classes=2",
    "task": "mlp:hidden=1500,batch=5",
    "algorithm": "diffusion:step_size=0.1",
}
"""Messages above 64 KiB are matched before they are received."""
MESSAGES = (
    {"algorithm": "diffusion"},
    {"algorithm": "diffusion", "dtype": "float32", "topology": "path"},
    {"algorithm": "gradient-tracking", "task": "least-squares:batch=3"},  # several vectors in a message
    {"algorithm": "pdmm"},  # a message per edge
    {"algorithm": "local"},  # no messages
    {"algorithm": "joint-sparse", "stop": "gap=100", "task": "least-squares:l2=0.1"},  # terminates by itself
    LONG,
)
LINKS = (
    {"link": "age=4,drop=0.1"},
    {"time_varying": "matching"},
    {"time_varying": "activation:p=0.5", "link": "drop=0.1", "join": "0@3"},
    {"topology": "exponential:directed=true", "weights": "uniform", "time_varying": "one-peer-exponential"},
)
COMPRESSORS = ({"compressor": "top-k"}, {"compressor": "quantise:feedback=false", "time_varying": "matching"})


def experiments(n: int) -> Iterator[dict[str, Any]]:
    """Every kind of message on perfect links, then on others, then with attacks where there are ranks to spare."""
    yield from MESSAGES
    if n == 1:
        return
    for links in LINKS + COMPRESSORS:
        yield links
        yield {**links, "algorithm": "pdmm"}
    if n == 2:
        return
    rushing = {"screen": "median", "byzantine": [{"count": 2 if n > 4 else 1, "attack": "alie"}]}
    for links in ({}, LONG, *LINKS, *COMPRESSORS):
        yield {**links, **rushing}
    yield {"algorithm": "empirical-bayes", "link": "drop=0.1", "byzantine": [{"count": 1, "attack": "forge"}]}
    for data in ("synthetic:rows=20,features=2", "synthetic:rows=20,features=2,classes=2"):  # sealed, and signed
        summaries = {"algorithm": "mixed-model", "data": data, "rounds": 0}
        yield {**summaries, "topology": "ring", "link": "drop=0.1", "dtype": "float32"}
        yield {**summaries, "byzantine": [{"count": 1, "attack": "forge:relay=equivocate"}]}
        screened = {"algorithm": "trace-norm", "screen": "auto", "byzantine": [{"count": 1, "attack": "forge"}]}
        yield summaries | screened
    for attack in ("two-faced", "silent"):  # a message per edge, and none
        for links in ({}, LONG, COMPRESSORS[0]):
            yield {**links, "byzantine": [{"count": 1, "attack": attack}]}


def digest(state: Any) -> str:
    """Of every number that the state carries to the next round."""
    hasher = hashlib.sha256()
    for key, value in sorted(flatten_to_arrays(make_checkpoint(state)).items()):
        hasher.update(f"{key} {value.dtype} {value.shape} ".encode() + value.tobytes())
    return hasher.hexdigest()


def simulated(planned: Plan) -> list[str]:
    return [
        digest(state)
        for state in run_nodes([planned.node(rank) for rank in range(planned.topology.size)], planned.config.rounds)
    ]


def compare(comm: Any) -> tuple[int, int]:
    """Run all experiments on MPI, then in the simulator, of which each rank takes its share; count the equal ones."""
    jobs, ours = [], []
    for settings in experiments(comm.size):
        try:
            planned = plan(parse_config({**BASE, **settings}), comm.size)
        except CompatibilityError:  # a method that needs every message, or too few neighbours
            continue
        node = planned.node(comm.rank)
        exchange = connect(comm, node)
        jobs.append((settings, planned))
        ours.append(digest(run(node, exchange, planned.config.rounds)))
        exchange.close()
    share = {at: simulated(jobs[at][1]) for at in range(comm.rank, len(jobs), comm.size)}
    theirs = {at: by_rank[comm.rank] for part in comm.allgather(share) for at, by_rank in part.items()}
    for at, (settings, _) in enumerate(jobs):
        if ours[at] != theirs[at]:
            print(f"rank {comm.rank} of {comm.size} differs: {settings}", flush=True)
    return sum(ours[at] == theirs[at] for at in range(len(jobs))), len(jobs)


def main() -> None:
    """All six ranks together, then networks of one, two and three ranks beside each other."""
    comm = start_mpi()
    together = compare(comm)
    apart = compare(comm.Split((0, 1, 1, 2, 2, 2)[comm.rank]))
    print(f"rank {comm.rank}: {together[0] + apart[0]} of {together[1] + apart[1]} equal", flush=True)


if __name__ == "__main__":
    np.seterr(all="ignore")
    sys.exit(main())
