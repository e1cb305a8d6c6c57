"""Ranks that are killed, and a network that goes on without them."""

from __future__ import annotations

import re
import signal
from pathlib import Path

import pytest

from dmtl.results.storage.checkpoints import Saved
from tests.mpi.jobs import DATA, check_survivors, events, send, wait_for_round
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi

WORKER = str(Path(__file__).with_name("worker_crash.py"))
FAILING = str(Path(__file__).with_name("worker_failing.py"))


@pytest.mark.parametrize(
    ("d", "deaths"),
    [("10000", ["0@0", "2@5", "4@5"]), ("10", ["0@3", "1@9", "2@12", "3@20", "4@30"])],
    ids=["two at once, long messages", "all but one"],
)
def test_survivors_end_bit_for_bit_as_if_the_dead_had_fallen_silent(mpirun, ulfm, d, deaths):
    done = mpirun(6, WORKER, d, *deaths, launcher=ulfm)
    assert done.returncode == 0, done.stderr
    lines = re.findall(r"rank (\d): (\w+); lost (.*)", done.stdout)
    dead = {int(text.split("@")[0]) for text in deaths}
    assert sorted(int(rank) for rank, _, _ in lines) == sorted(set(range(6)) - dead), done.stdout + done.stderr
    assert {verdict for _, verdict, _ in lines} == {"equal"}
    for rank, _, lost in lines:  # its neighbours on the ring, and nobody else
        assert {int(one) for one in re.findall(r"\d", lost)} == {(int(rank) + side) % 6 for side in (1, -1)} & dead


@pytest.mark.parametrize("victim", [1, *(pytest.param(rank, marks=pytest.mark.slow) for rank in (0, 4))])
def test_any_rank_may_be_killed_at_any_moment_and_one_line_names_it(mpirun, ulfm, gate, tmp_path, victim):
    gate.close(900)
    flags = ("--algorithm", "laplacian:strength=1", "--rounds", "1000", "--eval-every", "50", "--checkpoint-every", "5")
    process = mpirun(5, *DATA, *flags, "--out", str(tmp_path / "out"), launcher=ulfm, wait=False)
    wait_for_round(process, tmp_path / "out", [victim], 50 * (victim + 1))
    send(tmp_path / "out", signal.SIGKILL, victim)
    gate.open()
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
    missed = check_survivors(tmp_path / "out", {victim})
    assert printed.count("dmtl: warning: ") == 1, printed
    match = re.search(rf"dmtl: warning: rank {victim} died in round (\d+); the others went on", printed)
    assert match, printed
    assert int(match[1]) in missed[victim]


def test_a_rank_that_alone_gets_a_signal_saves_its_state_and_leaves(mpirun, ulfm, gate, tmp_path):
    gate.close(900)
    out = tmp_path / "out"
    flags = ("--algorithm", "laplacian:strength=1", "--rounds", "1000", "--eval-every", "50")
    process = mpirun(4, *DATA, *flags, "--out", str(out), launcher=ulfm, wait=False)
    wait_for_round(process, out, [2], 100)
    send(out, signal.SIGTERM, 2)
    gate.open()
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
    missed = check_survivors(out, {2})
    (saved,) = Saved(out).list_rounds(2)
    assert events(out, 2)[-1]["round"] == saved
    assert missed[2] == {saved}
    leaving = f"rank 2 leaves after {saved} rounds: it got SIGTERM"
    assert printed.count("dmtl: warning: ") == printed.count(leaving) == 1, printed


@pytest.mark.parametrize(("policy", "code", "ends"), [("abort", 1, 0), ("continue", 0, 3)])
def test_an_exception_on_one_rank_ends_the_job_or_only_that_rank(mpirun, ulfm, tmp_path, policy, code, ends):
    done = mpirun(4, FAILING, str(tmp_path / "out"), "2", policy, launcher=ulfm)
    assert done.returncode == code, done.stderr
    assert done.stderr.count("RuntimeError: the sensor is on fire") == 1, done.stderr
    logs = [events(tmp_path / "out", rank) for rank in range(4)]
    assert sum(log[-1]["event"] == "end" for log in logs) == ends
    assert logs[2][-1]["event"] == "failed"
    assert ("rank 2 died" in done.stderr) == (policy == "continue")


def test_a_death_before_mpi_has_started_is_printed_once_and_leaves_no_rank_waiting(mpirun, ulfm, tmp_path):
    """MPI_Init alone would wait for ever."""
    code = (
        "import os, runpy, signal\n"
        "if os.environ['OMPI_COMM_WORLD_RANK'] == '2': os.kill(os.getpid(), signal.SIGKILL)\n"
        "runpy.run_module('dmtl', run_name='__main__')"
    )
    done = mpirun(4, "-c", code, *DATA[2:], "--out", str(tmp_path / "out"), launcher=ulfm)
    assert done.returncode == 4, done.stderr
    assert done.stderr.count("rank 2 died before round 0") == 1, done.stderr


def test_a_death_after_the_last_round_leaves_no_rank_waiting(mpirun, ulfm, tmp_path):
    done = mpirun(4, FAILING, str(tmp_path / "out"), "1", "late", launcher=ulfm)
    assert done.returncode == 0, done.stderr
    assert "warning" not in done.stderr  # its results are complete
    check_survivors(tmp_path / "out", set())


def test_a_death_before_round_0_is_printed_once_and_leaves_no_rank_waiting(mpirun, ulfm, tmp_path):
    done = mpirun(4, FAILING, str(tmp_path / "out"), "1", "early", launcher=ulfm)
    assert done.returncode == 4, done.stderr
    assert done.stderr.count("rank 1 died before round 0") == 1, done.stderr
    assert "MPI_Finalize" not in done.stderr
