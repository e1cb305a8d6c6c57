"""Asynchronous exchanges on real ranks; argv is WAY MODE[,ARGUMENT...] ..., modes one after the other.

WAY is 'shared' for shared memory, 'network' as between machines, 'mixed' as on two machines, odd and even ranks.
"""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path
from typing import Any, NamedTuple

import networkx as nx
import numpy as np

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.coupled.local import Local
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.attacks.alie import ALIE
from dmtl.attacks.silent import Silent
from dmtl.attacks.two_faced import TwoFaced
from dmtl.core.loop import run
from dmtl.core.node import Node
from dmtl.core.task import Smooth
from dmtl.core.types import Outbox
from dmtl.mpi.asynchronous import connect_async
from dmtl.mpi.world import start_mpi
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from tests.support.networks import network, quadratics

LAST = -1.0


class Halves(NamedTuple):
    """A communicator whose odd ranks share no memory with the even ones."""

    comm: Any

    def __getattr__(self, name):
        return getattr(self.comm, name)

    def Dup(self):
        return Halves(self.comm.Dup())

    def Split_type(self, kind):
        return self.comm.Split(self.comm.rank % 2)


def connect(comm, node, way, max_age=0):
    return connect_async(Halves(comm) if way == "mixed" else comm, node, max_age, network=way == "network")


class Flat(Smooth):
    """|w - 1|^2 / 2, whose gradient does something at its n-th call."""

    smoothness = 1.0

    def __init__(self, dim, at=0, action=None) -> None:
        self.dim, self.left, self.action = dim, at, action

    def loss(self, w, rng=None):
        return float((w - 1.0) @ (w - 1.0)) / 2

    def grad(self, w, rng=None):
        self.left -= 1
        if self.left == 0:
            self.action()
        return w - 1.0


def node_of(comm, graph, task, attack=None, dtype=np.float64):
    view = Topology(graph, metropolis(graph)).view(comm.rank)
    return Node(view, task, Diffusion(0.5), Average(), attack, None, dtype)


def whole(comm, way, *sizes) -> None:
    """Rank 0 sends rows of one number as quickly as it can; the others look whether they are whole and in order."""
    for size in sizes:
        d, reads = map(int, size.split(":"))
        exchange = connect(comm, node_of(comm, nx.star_graph(comm.size - 1), Flat(d)), way)
        row, done, last = np.zeros(d), False, 0.0
        while comm.rank == 0 and not done:
            for _ in range(20):
                row += 1
                exchange.send(Outbox((row,)))
            inbox = exchange.receive()
            done = (inbox.age >= 0).all() and (inbox.messages[:, 0, 0] == LAST).all()
        while comm.rank and reads:
            inbox = exchange.receive()
            if inbox.age[0] == 0:
                received = inbox.messages[0, 0]
                assert received.min() == received.max() > last
                last = received.max()
                reads -= 1
        if comm.rank:
            exchange.send(Outbox((np.full(d, LAST),)))
        exchange.close()


def stop(comm, way, fifo) -> None:
    """Rank 2 of a ring stands still inside its round 3 until somebody writes to ``fifo``."""
    task = Flat(3, 4 if comm.rank == 2 else 0, lambda: Path(fifo).read_text())
    exchange = connect(comm, node := node_of(comm, nx.cycle_graph(comm.size), task), way)
    state = run(node, exchange, 500)
    print("ran", comm.rank, state.view.round, flush=True)
    exchange.close()


def kill(comm, way, *victims) -> None:
    """The victims kill themselves; their neighbours go on until they have noticed, and 50 rounds longer."""
    dead = sorted(map(int, victims))
    task = Flat(3, 50 if comm.rank in dead else 0, lambda: os.kill(os.getpid(), signal.SIGKILL))
    node = node_of(comm, nx.cycle_graph(comm.size), task)
    exchange = connect(comm, node, way)
    missed = [rank for rank in node.view.sources if rank in dead]
    state = run(node, exchange, 300)
    while not (exchange.lost.keys() >= set(missed) and np.allclose(state.x, 1.0)):
        state = run(node, exchange, state.view.round + 1, state=state)
    rows = [node.view.sources.index(rank) for rank in missed]
    ages = []
    state = run(node, exchange, state.view.round + 50, lambda state: ages.append(state.inbox.age[rows]), state=state)
    assert (np.array(ages) == -1).all()
    assert all(0 <= loss.round < state.view.round - 50 for loss in exchange.lost.values())
    exchange.leave()
    print("survived", comm.rank, *exchange.lost, flush=True)
    os._exit(0)


def ages(comm, way) -> None:
    """Rank 0 sends the values that rank 1 asks for; rank 1 knows what it must receive."""
    exchange = connect(comm, node_of(comm, nx.path_graph(2), Flat(2)), way, 3)
    if comm.rank == 0:
        while True:
            while not comm.Iprobe(1):
                exchange.receive()  # between machines this transmits what could not leave at once
            values = comm.recv(source=1)
            for value in values:
                exchange.send(Outbox((np.full(2, value),)))
            if not values:
                return exchange.close()
            comm.send(None, 1)

    def look():
        inbox = exchange.receive()
        return int(inbox.age[0]), float(inbox.messages[0, 0, 0]), bool(inbox.valid[0])

    def ask(*values):
        comm.send(values, 0)
        comm.recv(source=0)
        seen = look()
        while way == "network" and seen[:2] != (0, values[-1]):
            seen = look()
        return seen

    assert [look()[0] for _ in range(5)] == [-1] * 5
    assert ask(1.0) == (0, 1.0, True)
    assert [look() for _ in range(2)] == [(1, 1.0, True), (2, 1.0, True)]
    assert ask(2.0, 3.0) == (0, 3.0, True)
    assert [look()[::2] for _ in range(5)] == [(1, True), (2, True), (3, True), (-1, False), (-1, False)]
    assert not np.isfinite(exchange.mailbox.received).all()  # or a plain sum would use it
    assert ask(4.0) == (0, 4.0, True)
    assert ask(np.nan)[::2] == (0, False) if way == "shared" else True
    assert ask(5.0) == (0, 5.0, True)
    assert [look()[0] for _ in range(5)] == [1, 2, 3, -1, -1]
    comm.send((), 0)
    while look()[0] != 0:
        pass
    assert [look() for _ in range(20)] == [(0, 5.0, True)] * 20  # the last message does not age
    assert exchange.lost == {}
    exchange.close()


def edges(comm, way) -> None:
    """A message per edge, then one for all; every rank has other neighbours, so that places differ."""
    for dtype in (np.float32, np.float64):
        graph = nx.gnp_random_graph(comm.size, 0.6, seed=3)
        node = node_of(comm, graph, Flat(7), Silent(), dtype)
        exchange = connect(comm, node, way)
        block = np.empty((len(node.view.targets), 1, 7), dtype)
        block[:] = np.reshape([100 * comm.rank + target for target in node.view.targets], (-1, 1, 1))
        for outbox, to_me in ((Outbox((), block), comm.rank), (Outbox((np.full(7, 100 * comm.rank + 99),)), 99)):
            exchange.send(outbox)
            expected = np.reshape([100 * source + to_me for source in node.view.sources], (-1, 1, 1))
            inbox = exchange.receive()
            while not (inbox.messages == expected).all():
                inbox = exchange.receive()
            assert inbox.messages.dtype == dtype
            comm.Barrier()
        exchange.close()


def kinds(comm, way) -> None:
    """Every kind of message and attack gets through its rounds; the silent rank is never received."""
    attacks = {0: ALIE(), 2: Silent(), 4: TwoFaced(0.1)}
    for method in (Diffusion(0.1), PDMM(), Local()):
        node = network(nx.complete_graph(comm.size), method, quadratics(comm.size), byzantine=attacks)[comm.rank]
        exchange = connect(comm, node, way, 1000)
        received = np.zeros((comm.size - 1,), bool)

        def record(state, received=received) -> None:
            received |= state.inbox.age >= 0

        state = run(node, exchange, 50, record)
        while node.message_shape[0] and sum(received) < comm.size - 2 + (comm.rank == 2):
            state = run(node, exchange, state.view.round + 1, record, state=state)
        exchange.close()
        assert np.isfinite(state.x).all()
        if node.message_shape[0] and comm.rank != 2:
            assert [rank for rank, was in zip(node.view.sources, received, strict=True) if not was] == [2]


def converge(comm, way) -> None:
    """In each phase the error of the worst rank falls by at least 1 - mu = 0.75, however old the messages are."""
    nodes = network(nx.cycle_graph(comm.size), Laplacian(0.5, 0.25), quadratics(comm.size))
    node = nodes[comm.rank]
    exchange = connect(comm, node, way)
    state = node.start()
    for _ in range(40):
        state = phase(comm, node, exchange, state)
    state = run(node, exchange, state.view.round + 40, state=state)
    exchange.close()
    assert np.abs(state.x - run_nodes(nodes, 200)[comm.rank].x).max() < 1e-4


def phase(comm, node, exchange, state):
    """Go on until every rank has received three new messages of each neighbour since all had done the last phase."""
    news = np.zeros(len(node.view.sources))

    def record(state) -> None:
        nonlocal news
        news += state.inbox.age == 0

    while news.min(initial=3) < 3:
        state = run(node, exchange, state.view.round + 1, record, state=state)
    all_have = comm.Ibarrier()
    while not all_have.Test():
        state = run(node, exchange, state.view.round + 1, state=state)
    return state


if __name__ == "__main__":
    comm = start_mpi()
    for mode in sys.argv[2:]:
        name, *arguments = mode.split(",")
        globals()[name](comm, sys.argv[1], *arguments)
        print(f"rank {comm.rank}: {name} is right", flush=True)
