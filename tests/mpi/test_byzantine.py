"""A rank in plain mpi4py that violates the protocol, and a network that loses its edges to it and nothing else."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.core.mailbox import make_silence_marker
from dmtl.core.types import Attack
from dmtl.runtime.simulated import run_nodes
from tests.mpi.worker_byzantine import GRAPH, HONEST_ROUNDS, INTEGERS, Quadratic, honest_message
from tests.support.networks import network

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

SYNC = str(Path(__file__).with_name("worker_byzantine.py"))
ASYNC = str(Path(__file__).with_name("worker_byzantine_async.py"))
ULFM = ("--with-ft", "ulfm")
TCP = ("--mca", "pml", "ob1", "--mca", "btl", "self,tcp")
NEIGHBOURS = (1, 2)
MEMORY = 100 * 2**20
"""Most by which memory may grow in a flood of 250 MB for each neighbour, in long messages."""

TOO_LONG, FLOODS, QUIET = "sent a message that is too long", "sent more than it was asked for", "did not answer"
OTHER, LAYOUT = "sent a message of another size or kind", "laid out its memory in another way"


@dataclass(frozen=True)
class Malicious(Attack):
    """What the attacker sends in a mode, as its neighbours read it."""

    mode: str

    def __call__(self, outbox, inbox, memory, task, view):
        d = outbox.shape[2]
        if view.round < HONEST_ROUNDS or self.mode in ("honest", "deaf", "more"):
            message = honest_message(view.round, d)
        elif self.mode == "integers":
            message = np.full(d, INTEGERS).view(float)
        elif self.mode == "twice" or self.mode.startswith("flood"):
            message = np.ones(d)
        else:
            message = np.full(d, make_silence_marker(float))
        return np.broadcast_to(message, outbox.shape), ()


def check_losses(folder, network, reason, in_step=True):
    """The attacker's edges are lost for such a reason, or none is; return the rounds, and check the memory."""
    name = "-".join(network.split(",")[:2])
    reports = {rank: json.loads((folder / f"{name}-{rank}.json").read_text()) for rank in range(1, len(GRAPH))}
    lost = {rank: {int(peer): why for peer, (_, why) in one["lost"].items()} for rank, one in reports.items()}
    assert {rank: set(peers) for rank, peers in lost.items()} == {
        rank: {0} if reason and rank in NEIGHBOURS else set() for rank in reports
    }, f"{network}: {reports}"
    whys = [why for peers in lost.values() for why in peers.values()]
    # Out of step, an attacker that one neighbour has given up may wait for it, and so fall silent for the other.
    assert all(why.startswith(reason) or (not in_step and why.startswith(QUIET)) for why in whys), f"{network}: {lost}"
    assert not reason or any(why.startswith(reason) for why in whys), f"{network}: {lost}"
    if "flood_large" in network:
        assert max(one["grown"] for one in reports.values()) < MEMORY, network
    return {rank: {int(peer): round for peer, (round, _) in one["lost"].items()} for rank, one in reports.items()}


SYNCHRONOUS = {
    "honest,10,100": "",
    "short,10,100": "",
    "integers,10,100": "",
    "deaf,10,100": "",
    "long,10,100": TOO_LONG,
    "long,10000,8": TOO_LONG,
    "tags,10,100": FLOODS,
    "twice,10,100": FLOODS,
    "flood_right,400,100": FLOODS,
    "silent,10,100": QUIET,
    "heartbeats,10,100": QUIET,
}
MORE_SYNCHRONOUS = {
    "empty,10,100": "",
    "halves,10,100": "",
    "complex,10,100": TOO_LONG,
    "huge,10,100": TOO_LONG,
    "huge,100000,8": TOO_LONG,
    "more,10,100": FLOODS,
    "flood_same,400,100": FLOODS,
    "flood_other,400,100": FLOODS,
    "flood_large,12500,100": FLOODS,
    "silent,1000000,8": QUIET,
    "stalls,1000000,8": QUIET,
    "deaf,1000000,8": QUIET,
    "flood_heartbeats,400,100": (FLOODS, QUIET),
}
"""modes in which nothing happens that does not happen in another one too, or that take long"""
WITH_ULFM = ("long,10,100", "deaf,10,100", "twice,10,100", "silent,10,100")


@pytest.mark.parametrize(
    ("networks", "launcher"),
    [
        (SYNCHRONOUS, ()),
        ({name: (SYNCHRONOUS | MORE_SYNCHRONOUS)[name] for name in WITH_ULFM}, (*ULFM, *TCP)),
        pytest.param(MORE_SYNCHRONOUS, (), marks=pytest.mark.slow),
        pytest.param(SYNCHRONOUS | MORE_SYNCHRONOUS, TCP, marks=pytest.mark.slow),
    ],
    ids=["plain", "ulfm", "more", "tcp"],
)
def test_a_rank_that_violates_the_protocol_costs_its_neighbours_one_edge_at_most(mpirun, tmp_path, networks, launcher):
    """Models are bitwise those of a simulation in which it falls silent where its neighbours gave it up."""
    if "ulfm" in launcher and not mpirun.fault_tolerant:
        pytest.skip("this MPI cannot outlive its ranks")
    done = mpirun(len(GRAPH), SYNC, str(tmp_path), *networks, launcher=launcher)
    assert done.returncode == 0, done.stdout + done.stderr
    for name, reason in networks.items():
        mode, d, rounds = name.split(",")
        lost = check_losses(tmp_path, name, reason)

        def age(round: int, source: int, target: int, lost=lost, rounds=int(rounds)) -> int:
            return -1 if source == 0 and round >= lost.get(target, {}).get(0, rounds) else 0

        tasks = [Quadratic(rank, int(d)) for rank in range(len(GRAPH))]
        states = run_nodes(network(GRAPH, Laplacian(), tasks, byzantine={0: Malicious(mode)}, age=age), int(rounds))
        for rank in range(1, len(GRAPH)):
            assert np.array_equal(np.load(tmp_path / f"{mode}-{d}-{rank}.npy"), states[rank].x), f"{name}, rank {rank}"


ASYNCHRONOUS = {
    "honest,10": "",
    "deaf,10": QUIET,
    "silent,10": QUIET,
    "bytes,10": QUIET,
    "short,10": OTHER,
    "tags,10": OTHER,
    "twice,10": FLOODS,
    "flood_right,400": FLOODS,
}
MORE_ASYNCHRONOUS = {
    "long,10": OTHER,
    "huge,10": OTHER,
    "flood_other,400": FLOODS,
    "flood_large,12500": FLOODS,
    "stalls,200000": QUIET,
}
SHARED = {"layout,10": LAYOUT, "flood_other,400": FLOODS, "silent,10": QUIET}


@pytest.mark.parametrize(
    ("way", "networks", "launcher"),
    [
        ("network", ASYNCHRONOUS, ()),
        ("shared", SHARED, ()),
        pytest.param("network", ASYNCHRONOUS | MORE_ASYNCHRONOUS, TCP, marks=pytest.mark.slow),
        pytest.param("network", ASYNCHRONOUS, ULFM, marks=pytest.mark.slow),
    ],
    ids=["network", "shared", "tcp", "ulfm"],
)
def test_so_it_does_among_ranks_that_do_not_wait(mpirun, tmp_path, way, networks, launcher):
    if "ulfm" in launcher and not mpirun.fault_tolerant:
        pytest.skip("this MPI cannot outlive its ranks")
    done = mpirun(len(GRAPH), ASYNC, str(tmp_path), way, *networks, launcher=launcher)
    assert done.returncode == 0, done.stdout + done.stderr
    for name, reason in networks.items():
        check_losses(tmp_path, name, reason, in_step=False)
