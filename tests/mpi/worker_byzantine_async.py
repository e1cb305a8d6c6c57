"""Rank 0 violates the protocol, in plain mpi4py, among honest ranks that do not wait for it.

    worker_byzantine_async.py FOLDER WAY MODE,D ...

WAY: 'network', as between machines, or 'shared' memory. Networks and files are as in ``worker_byzantine``.
"""

from __future__ import annotations

import os
import sys
import time
import zlib

import numpy as np
from mpi4py import MPI

from tests.mpi.worker_byzantine import FLOOD, GRAPH, HUGE, PATIENCE, alive, at_the_end, be_honest, clock, leave

ROUNDS = 300


def frame(count: int, d: int, last: bool = False) -> np.ndarray:
    """A message as an honest neighbour sends it: counter, whether it is the last, numbers, checksum, counter."""
    words = np.zeros(d + 4, np.int64)
    words[0] = words[-1] = count
    words[1] = last
    words[2:-2] = np.ones(d).view(np.int64)
    words[-2] = zlib.crc32(words[:-2].data)
    return words


class Byzantine:
    """A rank that calls MPI as it likes, on the communicator that the others use."""

    def __init__(self, comm, d: int) -> None:
        self.comm, self.d = comm, d
        self.peers = sorted(GRAPH[0])
        self.sent: list = []
        alive.append(self.sent)

    def send(self, message, tag: int = 0) -> None:
        self.sent += [self.comm.Isend(message, peer, tag) for peer in self.peers]

    def progress(self) -> None:
        MPI.Request.Testall(self.sent)

    def flood(self, number: int, message, tag: int = 0) -> None:
        """Send the same so many times, at most 64 of them in flight, for as long as a neighbour receives them."""
        for _ in range(number // 64):
            window = [self.comm.Isend(message, self.peers[i % 2], tag) for i in range(64)]
            since = clock.now()
            while not MPI.Request.Testall(window):
                if clock.now() - since > 2 * PATIENCE:
                    self.sent += window
                    return

    # Modes.
    def honest(self):
        for peer in self.peers:
            self.sent.append(self.comm.Issend(frame(1, self.d, last=True), peer))
        received = [np.empty(self.d + 4, np.int64) for _ in self.peers]
        last = set[int]()
        while len(last) < len(self.peers):
            for row, peer in zip(received, self.peers, strict=True):
                if self.comm.Iprobe(peer):
                    self.comm.Recv(row, peer)
                    last |= {peer} if row[1] else set()
            self.progress()

    def deaf(self):
        self.send(frame(1, self.d, last=True))

    def silent(self):
        pass

    def layout(self):
        """Has not laid out its shared memory."""

    def bytes(self):
        self.send(b"\xff" * 8 * (self.d + 4))

    def long(self):
        self.send(np.ones(3 * self.d))

    def huge(self):
        self.send(np.ones(HUGE))

    def short(self):
        self.send(frame(1, self.d)[:-1])

    def tags(self):
        self.send(frame(1, self.d), 7)

    def twice(self):
        self.send(frame(1, self.d))
        self.send(frame(2, self.d))

    def flood_right(self):
        self.flood(FLOOD, np.ones(self.d + 4))

    def flood_other(self):
        self.flood(FLOOD, np.ones(self.d + 4), 7)

    def flood_large(self):
        self.flood(FLOOD // 20, np.ones(self.d + 4))

    def stalls(self):
        """The half of a long message, and no more until the others have ended."""
        self.send(frame(1, self.d))
        self.progress()
        clock.sleep(4 * PATIENCE)


def be_byzantine(mode: str, d: int, way: str) -> None:
    private = MPI.COMM_WORLD.Dup()
    private.Alltoall(np.zeros(private.size, np.int64), np.empty(private.size, np.int64))
    if way == "shared":
        node = private.Split_type(MPI.COMM_TYPE_SHARED)
        info = MPI.Info.Create({"alloc_shared_noncontig": "true"})  # MPICH needs the same on all ranks
        window = MPI.Win.Allocate_shared(64 * (2 + d // 4), 1, info, node)
        header = np.asarray(window.Shared_query(node.rank)[0]).view(np.int64)
        header[:] = 0
        header[3:5] = (0 if mode == "layout" else 1), os.getpid()  # rows of a slot, number of the process
        window.Lock_all(MPI.MODE_NOCHECK)
        node.Barrier()
    rank = Byzantine(private, d)
    getattr(rank, mode)()
    over = at_the_end()
    while not over():
        rank.progress()
        time.sleep(1e-3)


def main() -> None:
    from dmtl.mpi.asynchronous import connect_async
    from dmtl.mpi.world import start_mpi

    comm = start_mpi()
    folder, way, *networks = sys.argv[1:]
    clock.start(folder, comm)
    for network in networks:
        mode, d = network.split(",")
        if comm.rank:
            connect = lambda node: connect_async(comm, node, network=way == "network", patience=PATIENCE)  # noqa: E731
            be_honest(f"{folder}/{mode}-{d},{d}", connect, ROUNDS)
        else:
            be_byzantine(mode, int(d), way)
    leave()


if __name__ == "__main__":
    main()
