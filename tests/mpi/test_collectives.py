"""What ranks do together before round 0, after a signal and at the end, and receives that keep within their bounds."""

from __future__ import annotations

from pathlib import Path

import pytest

pytestmark = pytest.mark.mpi

WORKER = str(Path(__file__).with_name("worker_collectives.py"))
COUNTING = """
import os
from dmtl.__main__ import main
from dmtl.mpi.world import start_mpi

everybody = start_mpi()
from mpi4py import MPI

def note(call, content):
    with open(os.path.join(os.environ["SENT"], f"sent-{everybody.rank}"), "a") as file:
        print(call, memoryview(content).nbytes, file=file)

class Counting(MPI.Intracomm):
    def Allgather(self, content, table):
        note("record", content)
        super().Allgather(content, table)

    def Allgatherv(self, content, table):
        note("content", content)
        super().Allgatherv(content, table)

    def Ialltoallv(self, content, table):
        note("direct", content[0])
        return super().Ialltoallv(content, table)

MPI.COMM_WORLD = Counting(everybody)
main()
"""
RESIZING = """
import numpy as np
from dmtl.__main__ import main
from dmtl.mpi.world import start_mpi

everybody = start_mpi()
from mpi4py import MPI

class Resizing(MPI.Intracomm):
    def Ialltoallv(self, content, table):
        if self.rank == 1 and len(content[0]) == 16:
            content = np.resize(content[0], 99), ([{length}, 16], [0, 0])
            table = table[0].copy(), table[1]  # This rank too finds the records at odds, and compares errors.
        return super().Ialltoallv(content, table)

MPI.COMM_WORLD = Resizing(everybody)
main()
"""


@pytest.mark.parametrize("launcher", [(), ("--mca", "pml", "ob1", "--mca", "btl", "self,tcp")], ids=["shared", "tcp"])
def test_every_rank_learns_what_it_must(mpirun, tmp_path, launcher):
    done = mpirun(4, WORKER, str(tmp_path / "done"), launcher=launcher)
    assert (tmp_path / "done").is_file(), done.stdout + done.stderr


@pytest.mark.parametrize(("twin", "scales"), [("silent", 1), ("true", 2)])
def test_a_rank_sends_all_others_little_more_than_its_means_and_variances(twin, scales, mpirun, tmp_path, monkeypatch):
    """Beside false scales an honest twin agrees on a scale of its own, since its attackers report their true one."""
    monkeypatch.setenv("SENT", str(tmp_path))
    features = 20
    options = f"--data synthetic:rows=30,features={features} --standardise common --rounds 2"
    attack = f"--topology complete --byzantine 1 --screen auto --set twin={twin} --set truthful_scales=false"
    options += " --algorithm laplacian:strength=1"
    done = mpirun(4, "-c", COUNTING, "run", *options.split(), *attack.split(), "--out", str(tmp_path / "run"))
    assert done.returncode == 0, done.stderr
    calls = [line.split() for line in (tmp_path / "sent-3").read_text().splitlines()]
    assert {size for call, size in calls if call == "record"} == {"16"}
    # Each of these takes several flights. In one of them, all wait until the first process has claimed the folder.
    assert sum(call != "direct" for call, _ in calls) <= 9, calls
    statistics_bytes = scales * 2 * features * 8
    assert statistics_bytes < sum(int(size) for _, size in calls) < statistics_bytes + 512


@pytest.mark.parametrize(("length", "complaint"), [(3, "the ranks run different things"), (99, "an overlong record")])
def test_a_record_of_another_length_ends_the_start_with_one_sentence(length, complaint, mpirun, tmp_path):
    job = mpirun(2, "-c", RESIZING.format(length=length), "run", "--rounds=1", f"--out={tmp_path}")
    assert job.returncode
    assert (job.stderr.count(complaint), "Traceback" in job.stderr) == (1, False), job.stderr
