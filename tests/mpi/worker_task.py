"""A quadratic task whose gradient waits on rank 2 until somebody writes to a file, and then fails: argv is the file."""

from __future__ import annotations

import sys
from pathlib import Path

import networkx as nx

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.loop import run
from dmtl.core.task import Smooth
from dmtl.mpi.sync import connect
from dmtl.mpi.world import start_mpi
from tests.support.networks import network


class Faulty(Smooth):
    dim = 3
    smoothness = 1.0
    calls = 0

    def loss(self, w, rng=None):
        return float(w @ w) / 2

    def grad(self, w, rng=None):
        self.calls += 1
        if self.calls == 4:
            Path(sys.argv[1]).read_text()
            raise RuntimeError("the sensor is on fire")
        return w


class Sound(Faulty):
    def grad(self, w, rng=None):
        return w


if __name__ == "__main__":
    comm = start_mpi()
    tasks = [Faulty() if rank == 2 else Sound() for rank in range(comm.size)]
    node = network(nx.cycle_graph(comm.size), Diffusion(0.5), tasks)[comm.rank]
    run(node, connect(comm, node, stall_warning=0.2), 8)
    print("finished", flush=True)
