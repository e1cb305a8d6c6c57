"""Asynchronous runs from the command line, on links that delay and lose messages: where they end, and how they stop."""

from __future__ import annotations

import re
import signal

import numpy as np
import pytest

from dmtl.results.storage.checkpoints import Saved
from dmtl.runtime.simulated import run_nodes
from tests.mpi.jobs import DATA, ENDLESS, events, has_event, plan_of, send, shorten, wait_for_round
from tests.support import abreast
from tests.support.runs import final
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

ASYNC = (*DATA, "--task", "least-squares:l2=0.1", "--transport", "async")
BAD = ("--link", "jitter=0.01,drop=0.1", "--pace", "0.0005")
"""Messages are up to 20 rounds late and a tenth of them is lost."""


def run_abreast(shared_job, out, *flags):
    """Run four ranks, of which rank 2 has half the speed of the others, whatever else the machine does."""
    program = (abreast.run_command, str(out.with_name("paces")))
    shared_job(4, *program, *ASYNC[2:], *BAD, *flags, "--slow", "2:2x", "--out", str(out))


def test_a_method_that_tolerates_late_messages_ends_where_synchronous_ranks_do(shared_job, tmp_path):
    out = tmp_path / "out"
    run_abreast(shared_job, out, "--algorithm", "amtl", "--rounds", "2000")
    ours = np.array([final(out, rank)["model.x"] for rank in range(4)])
    calm = plan_of(out, link="", transport="simulated")
    theirs = np.array([state.x for state in run_nodes([calm.node(rank) for rank in range(4)], 2000)])
    assert np.abs(ours - theirs).max() < 1e-4


@pytest.mark.parametrize("method", ["trace-norm", "joint-sparse"])
@pytest.mark.slow
def test_a_non_smooth_penalty_ends_where_the_exact_synchronous_form_does(shared_job, tmp_path, method):
    out = tmp_path / "out"
    run_abreast(shared_job, out, "--algorithm", method, "--rounds", "1000")
    ours = np.array([final(out, rank)["model.x"] for rank in range(4)])
    calm = plan_of(out, algorithm=method, link="", transport="simulated")
    theirs = np.array([state.x for state in run_nodes([calm.node(rank) for rank in range(4)], 200)])
    assert calm.config.algorithm["form"] == "replicated"
    assert np.abs(ours - theirs).max() < 1e-4


def test_a_signal_stops_it_and_each_rank_resumes_from_its_own_checkpoint(mpirun, shared_job, tmp_path):
    out = tmp_path / "out"
    flags = ("--rounds", str(ENDLESS), "--eval-every", "50", "--out", str(out))
    process = mpirun(3, *ASYNC, *BAD, *flags, wait=False)
    wait_for_round(process, out, range(3), 100)
    process.send_signal(signal.SIGUSR1)
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 128 + signal.SIGUSR1, printed
    announced = re.findall(r"stopped by SIGUSR1 after (\d+) rounds; go on with: mpirun -n 3 dmtl run --resume", printed)
    ends = [Saved(out).list_rounds(rank)[0] for rank in range(3)]
    assert [int(round) in ends for round in announced] == [True], printed
    shorten(out, max(ends) + 100)
    shared_job(3, "run", "--resume", str(out))
    logs = [events(out, rank) for rank in range(3)]
    assert [log[-1]["round"] for log in logs] == [max(ends) + 100] * 3
    again = [next(line for line in log if line["event"] == "start" and "resumed" in line) for log in logs]
    assert [line["resumed"] for line in again] == ends


def test_survivors_of_a_killed_rank_finish_and_one_of_them_names_it(mpirun, ulfm, gate, tmp_path):
    gate.slow_down(200)
    out = tmp_path / "out"
    flags = ("--rounds", "2000", "--eval-every", "50", "--out", str(out))
    process = mpirun(4, *ASYNC, *BAD, *flags, launcher=ulfm, wait=False)
    wait_for_round(process, out, [2], 100)
    send(out, signal.SIGKILL, 2)
    wait_until(lambda: all(has_event(out, rank, "lost") for rank in (1, 3)), process)
    gate.open()
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
    logs = [[line["event"] for line in events(out, rank)] for rank in (0, 1, 3)]
    assert [log[-1] for log in logs] == ["end"] * 3
    assert [log.count("lost") for log in logs] == [0, 1, 1]
    assert len(re.findall(r"dmtl: warning: rank 2 died( in round \d+)?; the others went on", printed)) == 1, printed


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "frozen"])
def test_ranks_that_wait_for_news_finish_without_a_neighbour(number, mpirun, ulfm, gate, tmp_path):
    gate.close(20)
    flags = ("--algorithm", "empirical-bayes", "--patience", "0" if number == signal.SIGKILL else "20")
    process = mpirun(3, *ASYNC, *BAD, *flags, "--eval-every", "1", "--out", str(tmp_path), launcher=ulfm, wait=False)
    wait_for_round(process, tmp_path, range(3), 2)
    send(tmp_path, number, 2)
    gate.open()
    try:
        wait_until(lambda: all(has_event(tmp_path, rank, "end") for rank in (0, 1)), process)
    finally:
        if number == signal.SIGSTOP:
            send(tmp_path, signal.SIGCONT, 2)
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
