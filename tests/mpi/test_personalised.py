"""--personalise on MPI ranks: the bits of the simulator, and the last step however the run ends."""

from __future__ import annotations

import signal

import pytest

from tests.mpi.jobs import DATA, send, wait_for_round
from tests.support.commands import dmtl
from tests.support.runs import check_equal, final
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi

RUN = ("run", "--data", "synthetic:clusters=1,rows=16,features=6", "--screen", "auto", "--topology", "complete")


def test_ranks_have_the_bits_of_the_simulator(shared_job, tmp_path):
    command = (
        *RUN,
        "--ranks=10",
        "--algorithm=pdmm",
        "--link=drop=0.3",
        "--byzantine=1",
        "--attack=lure",
        "--rounds=9",
    )
    shared_job(3, *command, "--out", str(tmp_path / "ranks"))
    dmtl(*command, "--out", str(tmp_path / "simulated"))
    assert final(tmp_path / "ranks", 0)["model.is_finished"]
    check_equal(tmp_path / "ranks", tmp_path / "simulated", 10)


def test_asynchronous_ranks_personalise_at_their_time_limit(shared_job, tmp_path):
    flags = ("--algorithm=diffusion", "--transport=async")
    shared_job(3, *RUN, *flags, "--seconds=1", "--rounds=1000000", f"--out={tmp_path}")
    assert all(final(tmp_path, rank)["model.is_finished"] for rank in range(3))


@pytest.mark.parametrize("screen", ["average", "auto"])
def test_survivors_personalise_whether_they_regroup_or_stop(mpirun, ulfm, gate, tmp_path, screen):
    gate.close(30)
    out = tmp_path / "out"
    flags = ("--algorithm=dadmm", f"--screen={screen}", "--personalise", "--rounds=150", "--eval-every=10")
    process = mpirun(4, *DATA, *flags, "--topology=complete", f"--out={out}", launcher=ulfm, wait=False)
    wait_for_round(process, out, [3], 20)
    send(out, signal.SIGKILL, 3)
    gate.open()
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode in (0, 4), printed
    for rank in range(3):
        assert [bool(value) for name, value in final(out, rank).items() if name.endswith("is_finished")] == [True]
