"""The same configuration gives bitwise equal states on MPI ranks and in the simulator."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.commands import dmtl
from tests.support.runs import check_equal, final

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

WORKER = str(Path(__file__).with_name("worker_equal.py"))


def test_states_on_mpi_are_bitwise_equal_to_the_simulators(mpirun):
    done = mpirun(6, WORKER)
    assert done.returncode == 0, done.stderr
    lines = re.findall(r"rank (\d+): (\d+) of (\d+) equal", done.stdout)
    assert sorted(int(rank) for rank, _, _ in lines) == list(range(6)), done.stdout + done.stderr
    assert all(equal == total for _, equal, total in lines), done.stdout
    assert min(int(total) for _, _, total in lines) > 30


def test_processes_with_unequal_numbers_of_tasks_reach_the_models_of_one_process(mpirun, tmp_path):
    run = ("run", "--data", "exam", "--tasks", "0-9", "--algorithm", "auto", "--topology", "random-regular:d=6")
    done = mpirun(3, "-m", "dmtl", *run, "--out", str(tmp_path / "job"))
    assert done.returncode == 0, done.stderr
    assert dmtl(*run, "--out", str(tmp_path / "alone")).code == 0
    for rank in range(10):
        assert (
            final(tmp_path / "job", rank)["model.x"].tobytes() == final(tmp_path / "alone", rank)["model.x"].tobytes()
        )


def test_the_shortest_attacked_command_has_the_bits_of_the_simulator(shared_job, tmp_path):
    run = ("run", "--ranks", "4", "--byzantine", "1", "--out")
    job, alone = shared_job(4, *run, str(tmp_path / "job")), dmtl(*run, str(tmp_path / "alone"))
    assert "the method is empirical-bayes" in job.stderr
    assert job.stderr.splitlines()[:2] == alone.stderr.splitlines()[:2]
    check_equal(tmp_path / "job", tmp_path / "alone", 4)
