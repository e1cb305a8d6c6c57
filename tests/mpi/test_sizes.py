"""Messages and files above 2 GiB, where MPI's counts and one call of write end."""

from __future__ import annotations

import os
import shutil

import pytest

from tests.support.shortcuts import find_run_members

MEMORY = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi, pytest.mark.slow]
pytestmark += [pytest.mark.skipif(MEMORY < 12 * 2**30, reason="needs 12 GiB of memory")]

EDGE = """
import sys, networkx as nx, numpy as np
from dmtl.mpi.world import start_mpi
comm = start_mpi()
from dmtl.core.mailbox import Mailbox
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.mpi.remote import Incoming, Outgoing
from dmtl.mpi.requests import Connections

shape, graph = (1, 2**29 + 2), nx.path_graph(2)
view = Topology(graph, metropolis(graph)).view(comm.rank, 0, False, ())

def one_way(shape):
    box = Mailbox(view, shape, "float32")
    box.sent[0, -1] = 7.0
    edges = Connections(comm.Dup(), view, box)
    return box, edges, edges.start(*(([], [1]), ([0], []))[comm.rank], False)

if sys.argv[1] == "sync":
    box, edges, batch = one_way(shape)
    edges.wait(batch)
    correct = box.received[0, 0, -1] == 7.0 and not edges.lost
elif sys.argv[1] == "too-long":
    box, edges, batch = one_way((1, 2**15) if comm.rank else shape)
    if comm.rank:
        edges.wait(batch)
    else:
        stray = edges.send_raw(box.sent, 1, 5)
    comm.Barrier()
    edges.discard_from_lost()
    correct = [loss.why for loss in edges.lost.values()] == ["sent a message that is too long"]
else:
    message, private = np.zeros(shape, "float32"), comm.Dup()
    if comm.rank:
        end = Incoming(private, 0, shape, "float32")
        while not end.read(message) and not end.describe_failure():
            pass
    else:
        message[0, -1] = 7.0
        end = Outgoing(private, 1, shape, "float32")
        end.send(message)
    comm.Barrier()
    correct = message[0, -1] == 7.0
if comm.rank:
    print("right" if correct else "wrong", flush=True)
comm.Barrier()
comm.Abort(0)  # a message that was refused would keep MPI from finalising
"""
SAVE = """
import sys
from pathlib import Path
from mpi4py import MPI
from dmtl.formats.host_files import HostFiles
rank, state = MPI.COMM_WORLD.rank, bytearray(2**31 + 512)
state[-8:] = b"end of %d" % rank
MPI.COMM_WORLD.Barrier()
HostFiles(Path(sys.argv[1]), 1).add(f"rank-{rank:04d}.ckpt-000010.npz", state, 10)
"""


@pytest.mark.parametrize("kind", ["sync", "async", "too-long"])
def test_a_message_above_2_gib_arrives_if_it_has_the_right_length(mpirun, kind):
    done = mpirun(2, "-c", EDGE, kind)
    assert done.stdout.startswith("right"), done.stdout + done.stderr


def test_two_ranks_save_more_than_2_gib_each_at_once(mpirun, tmp_path):
    try:
        done = mpirun(2, "-c", SAVE, str(tmp_path))
        assert done.returncode == 0, done.stderr
        stored = [member for _, member in sorted(find_run_members(tmp_path).items())]
        ends = [member._replace(start=member.start + member.size - 8, size=8).read() for member in stored]
        assert ends == [b"end of 0", b"end of 1"]
    finally:
        shutil.rmtree(tmp_path)
