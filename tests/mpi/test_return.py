"""Ranks that come back into a running job, or join it, and networks without MPI."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mpi.jobs import DATA, check_as_if_never_stopped, check_returned, events, has_event, send, wait_for_round
from tests.support.waiting import TIMEOUT, Gate, wait_until

pytestmark = pytest.mark.mpi

RUN = ("--rounds", "2500", "--eval-every", "10", "--quiet")


def dmtl(*arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "dmtl", *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


def kill_and_join(process: subprocess.Popen[str], gate: Gate, out: Path, victim: int) -> None:
    """Kill a rank in the middle of the run, let it join again, and wait until all have finished."""
    wait_for_round(process, out, range(5), 100)
    send(out, signal.SIGKILL, victim)
    wait_until(lambda: any(has_event(out, rank, "lost") for rank in range(5)), process)
    again = dmtl("rejoin", str(out), "--rank", str(victim))
    wait_until(lambda: has_event(out, victim, "joined"), again, process)
    gate.open()
    _, printed = again.communicate(timeout=TIMEOUT)
    assert again.returncode == 0, printed
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
    assert f"rank {victim} died" in printed


@pytest.mark.parametrize(
    "flags",
    [
        ("--algorithm", "diffusion", "--checkpoint-every", "30"),
        pytest.param(("--algorithm", "laplacian:strength=1"), marks=pytest.mark.slow),
    ],
    ids=["from its checkpoint", "from its neighbours' models"],
)
def test_a_dead_rank_returns_and_all_models_are_those_of_a_silent_interval(mpirun, ulfm, gate, tmp_path, flags):
    gate.slow_down(120)
    out = tmp_path / "out"
    process = mpirun(5, *DATA, *RUN, *flags, "--out", str(out), launcher=ulfm, wait=False)
    kill_and_join(process, gate, out, victim=2)
    check_returned(out, 2)


def test_a_network_without_mpi_goes_on_without_a_rank_and_takes_it_back(gate, tmp_path):
    gate.slow_down(120)
    out = tmp_path / "out"
    process = dmtl("launch", "-n", "5", "--", *DATA[3:], *RUN, "--checkpoint-every", "30", "--out", str(out))
    kill_and_join(process, gate, out, victim=0)
    check_returned(out, 0)


def test_a_new_rank_joins_a_running_job(mpirun, ulfm, gate, tmp_path):
    gate.slow_down(120)
    out = tmp_path / "out"
    process = mpirun(4, *DATA, *RUN, "--join", "4@any", "--out", str(out), launcher=ulfm, wait=False)
    wait_for_round(process, out, range(4), 100)
    joined = dmtl("rejoin", str(out), "--rank", "4")
    wait_until(lambda: has_event(out, 4, "joined"), joined, process)
    gate.open()
    _, printed = joined.communicate(timeout=TIMEOUT)
    assert joined.returncode == 0, printed
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
    check_returned(out, 4)


@pytest.mark.slow
def test_a_network_without_mpi_is_stopped_by_a_signal_and_resumed(gate, tmp_path):
    gate.slow_down(120)
    out = tmp_path / "out"
    launch, every = ("launch", "-n", "5", "--"), ("--checkpoint-every", "20")
    process = dmtl(*launch, *DATA[3:], *RUN, *every, "--out", str(out))
    wait_for_round(process, out, range(5), 100)
    process.send_signal(signal.SIGTERM)
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 128 + signal.SIGTERM, printed
    gate.open()
    again = dmtl(*launch, "--resume", str(out), "--rounds", "2500", "--quiet")
    _, printed = again.communicate(timeout=TIMEOUT)
    assert again.returncode == 0, printed
    check_as_if_never_stopped(out)


@pytest.mark.slow
def test_a_rank_of_an_mpi_job_that_was_cut_off_still_writes_its_model_and_the_exit_code_is_4(
    mpirun, ulfm, gate, tmp_path
):
    """It ends long after the others, whose exit code would make mpirun kill it."""
    gate.close(100)
    out = tmp_path / "out"
    flags = ("--algorithm", "laplacian:strength=1", "--topology", "complete", "--patience", "3", "--out", str(out))
    process = mpirun(3, *DATA, *RUN, "--pace", "0.002", *flags, launcher=ulfm, wait=False)
    wait_for_round(process, out, range(3), 10)
    send(out, signal.SIGSTOP, 2)
    gate.open()
    try:
        wait_for_round(process, out, range(2), 1500)
    finally:
        send(out, signal.SIGCONT, 2)
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 4, printed
    assert [events(out, rank)[-1]["event"] for rank in range(3)] == ["end"] * 3


def test_ranks_without_messages_that_terminate_in_different_rounds_all_write_their_models(tmp_path):
    process = dmtl(
        "launch", "-n", "2", "--", "--data", "synthetic", "--algorithm", "local:exact=false", "--out", str(tmp_path)
    )
    _, printed = process.communicate(timeout=TIMEOUT)
    assert process.returncode == 0, printed
    first, second = (events(tmp_path, rank)[-1] for rank in range(2))
    assert (first["event"], second["event"]) == ("end", "end")
    assert first["round"] != second["round"]
