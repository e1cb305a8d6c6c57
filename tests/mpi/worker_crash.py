"""Ranks that kill themselves in a known round, and survivors who compare themselves with the simulator's.

    worker_crash.py D RANK@ROUND ...

A rank dies in the middle of its round, after it has sent and received: its neighbours miss it in the next one. Each
survivor prints whether its state is, bit for bit, that of a simulation in which those ranks fell silent.
"""

from __future__ import annotations

import os
import signal
import sys

import networkx as nx
import numpy as np

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.core.loop import run
from dmtl.core.task import Smooth
from dmtl.mpi.notices import Notice, Notices, Status
from dmtl.mpi.shutdown import exit_at_once, wait_for_finish
from dmtl.mpi.sync import connect
from dmtl.mpi.world import start_mpi
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint
from dmtl.runtime.simulated import run_nodes
from tests.support.networks import network

ROUNDS = 40


class Mortal(Smooth):
    """f(w) = |w - b|^2 / 2; kills its process when its gradient is computed in round ``last``."""

    smoothness = 1.0

    def __init__(self, rank: int, d: int, last: int = -1) -> None:
        self.b = np.random.default_rng(rank).standard_normal(d)
        self.dim = d
        self.last = last
        self.round = 0

    def loss(self, w, rng=None):
        return float((w - self.b) @ (w - self.b)) / 2

    def grad(self, w, rng=None):
        if self.round == self.last:
            os.kill(os.getpid(), signal.SIGKILL)
        self.round += 1
        return w - self.b


def main() -> None:
    d, *deaths = sys.argv[1:]
    last = {int(rank): int(round) for rank, round in (text.split("@") for text in deaths)}
    comm = start_mpi()
    graph = nx.cycle_graph(comm.size)
    tasks = [Mortal(rank, int(d), last.get(rank, -1)) for rank in range(comm.size)]
    node = network(graph, Laplacian(), tasks)[comm.rank]
    notices = Notices(comm)
    exchange = connect(comm, node, poll=notices.read)
    ours = run(node, exchange, ROUNDS)
    notices.publish_notice(Notice(Status.FINISHED), node.view.targets)
    assert wait_for_finish(notices, node.view.targets, 0, exchange)

    def age(round: int, source: int, target: int) -> int:
        return -1 if round > last.get(source, ROUNDS) else 0

    immortal = [Mortal(rank, int(d)) for rank in range(comm.size)]
    theirs = run_nodes(network(graph, Laplacian(), immortal, age=age), ROUNDS)[comm.rank]
    pairs = zip(
        flatten_to_arrays(make_checkpoint(ours)).items(),
        flatten_to_arrays(make_checkpoint(theirs)).items(),
        strict=True,
    )
    equal = all(one == two and np.array_equal(a, b) for (one, a), (two, b) in pairs)
    print(f"rank {comm.rank}: {'equal' if equal else 'different'}; lost {sorted(exchange.lost)}", flush=True)
    exit_at_once(0)


if __name__ == "__main__":
    main()
