"""Rank 0 violates the protocol, in plain mpi4py; the others are honest. One network after the other in the same job.

    worker_byzantine.py FOLDER MODE,D,ROUNDS ...

Rank 0 meets the others where ``connect`` does, sends correct messages of D numbers in the first rounds and then does
what MODE names. Each honest rank writes its model, the edges that it has given up, and by how many bytes its memory
grew, to FOLDER.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import networkx as nx
import numpy as np
from mpi4py import MPI

from dmtl.core.task import Smooth
from tests.support.fair_clock import FairClock

HONEST_ROUNDS = 4
"""after which the next message has tag 0"""
GRAPH = nx.Graph([(0, 1), (0, 2), (1, 2), (2, 3), (3, 4)])
FAULT_TOLERANT = os.environ.get("OMPI_MCA_mpi_ft_enable", "0") != "0"  # noqa: SIM112
FLOOD = 100_000
"""messages of a flood"""
HUGE = 1_000_000
"""numbers of a message that is much too long"""
PATIENCE = 2.0
"""Seconds of the fair clock."""
LIMIT = 10.0
"""Seconds that MPI_Finalize may take."""
INTEGERS = np.int64(12345)
"""Sent as integers it is a very small number to a receiver of floats."""

alive: list[Any] = []
"""what MPI may still read from or write to after a network has ended"""
clock = FairClock()


def honest_message(round: int, d: int) -> np.ndarray:
    return np.full(d, 0.1 * round)


class Byzantine:
    """A rank that calls MPI as it likes, on the communicator that the others use."""

    def __init__(self, comm, d: int, rounds: int) -> None:
        self.comm, self.d, self.rounds = comm, d, rounds
        self.peers = sorted(GRAPH[0])

    def complete(self, requests) -> bool:
        """Wait for requests for as long as a neighbour might still answer."""
        alive.append(requests)
        since = clock.now()
        while not MPI.Request.Testall(requests):
            if clock.now() - since > 2 * PATIENCE:
                return False
        return True

    def round(self, round: int, *messages) -> bool:
        """Send (tag, message) to all neighbours and receive theirs."""
        sends = [self.comm.Isend(message, peer, tag) for peer in self.peers for tag, message in messages]
        receives = [self.comm.Irecv(np.empty(self.d), peer, round & 1) for peer in self.peers]
        return self.complete(sends + receives)

    def each_round(self, make) -> None:
        for round in range(HONEST_ROUNDS, self.rounds):
            if not self.round(round, *make(round)):
                return

    def once(self, *messages) -> None:
        """Send to all neighbours and do nothing more."""
        alive.append([self.comm.Isend(message, peer, tag) for peer in self.peers for tag, message in messages])

    def flood(self, number: int, *tags: int) -> None:
        """Send the same so many times, at most 64 of them in flight."""
        message = np.ones(self.d)
        for first in range(0, number, 64):
            tag = [tags[i // 2 % len(tags)] for i in range(first, first + 64)]
            if not self.complete([self.comm.Isend(message, self.peers[i % 2], tag[i]) for i in range(64)]):
                return

    # Modes.
    def honest(self):
        self.each_round(lambda t: [(t & 1, honest_message(t, self.d))])

    def long(self):
        self.once((0, np.ones(3 * self.d)))

    def huge(self):
        self.once((0, np.ones(HUGE)))

    def complex(self):
        self.once((0, np.ones(self.d, complex)))

    def short(self):
        self.each_round(lambda t: [(t & 1, np.ones(self.d - 1))])

    def empty(self):
        self.each_round(lambda t: [(t & 1, np.ones(0))])

    def halves(self):
        self.each_round(lambda t: [(t & 1, np.ones(self.d, np.float32))])

    def integers(self):
        self.each_round(lambda t: [(t & 1, np.full(self.d, INTEGERS))])

    def tags(self):
        self.once((7, honest_message(HONEST_ROUNDS, self.d)))

    def twice(self):
        self.once((0, np.ones(self.d)), (0, np.ones(self.d)))

    def more(self):
        self.once((0, honest_message(HONEST_ROUNDS, self.d)), (7, honest_message(HONEST_ROUNDS, self.d)))

    def flood_right(self):
        self.flood(FLOOD, 0, 1)

    def flood_same(self):
        self.flood(FLOOD, 0)

    def flood_other(self):
        self.flood(FLOOD, 7, 8, 30_000)

    def flood_heartbeats(self):
        self.flood(FLOOD, 2)

    def flood_large(self):
        self.flood(FLOOD // 20, 0, 1, 2, 7)

    def heartbeats(self, over):
        """Heartbeats and no messages, until the others are at the end."""
        while not over():
            alive.append([self.comm.Isend(b"", peer, 2) for peer in self.peers])
            time.sleep(0.1)

    def silent(self):
        pass

    def deaf(self):
        """One message in each round, sent when the one before has been received; receives none."""
        for round in range(HONEST_ROUNDS, self.rounds):
            message = honest_message(round, self.d)
            if not self.complete([self.comm.Issend(message, peer, round & 1) for peer in self.peers]):
                return

    def stalls(self):
        """The half of a long message, then nothing for longer than the patience, then the rest."""
        sends = [self.comm.Isend(np.ones(self.d), peer, HONEST_ROUNDS & 1) for peer in self.peers]
        MPI.Request.Testall(sends)
        clock.sleep(2.5 * PATIENCE)
        self.complete(sends)


def at_the_end():
    """Come to where ranks leave together; return a function that returns whether all have."""
    flag = np.ones(1, np.intc)
    request = MPI.COMM_WORLD.Iagree(flag) if FAULT_TOLERANT else MPI.COMM_WORLD.Iallreduce(MPI.IN_PLACE, flag, MPI.BAND)
    return lambda flag=flag: request.Test()


def be_byzantine(mode: str, d: int, rounds: int) -> None:
    private = MPI.COMM_WORLD.Dup()
    MPI.COMM_WORLD.Barrier()
    rank = Byzantine(private, d, rounds)
    for round in range(HONEST_ROUNDS):
        rank.round(round, (round & 1, honest_message(round, d)))
    if mode == "heartbeats":
        return rank.heartbeats(at_the_end())
    getattr(rank, mode)()
    over = at_the_end()
    while not over():
        time.sleep(1e-3)


def peak() -> int:
    """Most bytes of memory that this process has had so far."""
    lines = Path("/proc/self/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) * 1024


class Quadratic(Smooth):
    """f(w) = |w - b|^2 / 2."""

    smoothness = 1.0

    def __init__(self, rank: int, d: int) -> None:
        self.b = np.random.default_rng(rank).standard_normal(d)
        self.dim = d

    def loss(self, w, rng=None):
        return float((w - self.b) @ (w - self.b)) / 2

    def grad(self, w, rng=None):
        return w - self.b


def be_honest(name: str, connect, rounds: int) -> None:
    """Run a network and write what became of it; ``connect`` opens the exchange for a node."""
    from dmtl.algorithms.coupled.laplacian import Laplacian
    from dmtl.core.loop import run
    from tests.support.networks import network

    stem, _, d = name.rpartition(",")
    rank, tasks = MPI.COMM_WORLD.rank, [Quadratic(rank, int(d)) for rank in range(len(GRAPH))]
    node = network(GRAPH, Laplacian(), tasks)[rank]
    exchange = connect(node)
    alive.append(exchange)
    before = peak()
    state = run(node, exchange, rounds)
    exchange.leave()
    over = at_the_end()
    while not over():
        exchange.drain()
    np.save(f"{stem}-{rank}.npy", state.x)
    report = {"lost": {rank: list(loss) for rank, loss in exchange.lost.items()}, "grown": peak() - before}
    Path(f"{stem}-{rank}.json").write_text(json.dumps(report))


def leave() -> None:
    """Without fault tolerance all finalise; with it a finalize might wait for ever."""
    from dmtl.mpi.shutdown import exit_at_once, finalize

    clock.stop()
    exit_at_once(0) if FAULT_TOLERANT else finalize(0, LIMIT)


def main() -> None:
    from dmtl.mpi.sync import connect
    from dmtl.mpi.world import start_mpi

    comm = start_mpi()
    clock.start(sys.argv[1], comm)
    for network in sys.argv[2:]:
        mode, d, rounds = network.split(",")
        if comm.rank:
            name = f"{sys.argv[1]}/{mode}-{d},{d}"
            be_honest(name, lambda node: connect(comm, node, None, PATIENCE), int(rounds))
        else:
            be_byzantine(mode, int(d), int(rounds))
    leave()


if __name__ == "__main__":
    main()
