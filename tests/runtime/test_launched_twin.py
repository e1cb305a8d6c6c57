"""The ranks of ``dmtl launch`` measure an attack as one process does, and their twin never holds up the run."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from dmtl.results.verdict.defence import read_defence
from tests.mpi.jobs import events, send, wait_for_round
from tests.runtime.test_twin import FRAGILE, GOSSIP, RUNS, SMALL, read_influences
from tests.support.commands import dmtl
from tests.support.runs import check_equal
from tests.support.waiting import TIMEOUT

COMMON = [*SMALL, "--ranks", "4", "--byzantine", "1,", "--patience", "0"]
KINDS = RUNS | {"summaries": ["--algorithm", "auto", "--attack", "forge"]}
KINDS["joint relay"] = ["--algorithm", "mixed-model:flooding=processes", "--attack", "forge"]
KINDS["sealed lie"] = ["--algorithm", "auto", "--attack", "alie"]
FAILING_PLAN = """
from dmtl.runtime import _twin
plan_twin = _twin.plan_twin
_twin.plan_twin = lambda plan, collective: 1 / collective.rank and plan_twin(plan, collective)
"""
SMALL_BUFFERS = """
import socket
from dmtl.runtime.links.link import Keyed

def send(connection, content):
    connection.is_full = not getattr(connection, "is_full", False)
    if connection.is_full:
        raise BlockingIOError
    return socket.socket.send(connection, content[:16])

Keyed.send = send
"""


@pytest.fixture
def launch(tmp_path, monkeypatch):
    """Start four ranks, each of which first runs the code of ``preamble``."""
    jobs = []

    def start(*options, preamble=""):
        monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)
        if preamble:
            (tmp_path / "sitecustomize.py").write_text(preamble)
            monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
        command = [sys.executable, "-m", "dmtl", "launch", "-n", "4", "--", *map(str, options)]
        jobs.append(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
        return jobs[-1]

    yield start
    for job in jobs:
        job.terminate()


def finish(job, code=0):
    printed = job.communicate(timeout=TIMEOUT)[1]
    assert job.returncode == code, printed
    return printed


def check_models(folder, options):
    assert dmtl("run", *options, "--out", str(folder / "one")).code == 0
    check_equal(folder / "job", folder / "one", 4)


@pytest.mark.parametrize("kind", KINDS)
def test_launched_ranks_measure_what_one_process_does(kind, launch, tmp_path):
    options = [*COMMON, "--topology", "complete", *KINDS[kind]]
    finish(launch(*options, "--out", tmp_path / "job", preamble=SMALL_BUFFERS * (kind == "rushing")))
    check_models(tmp_path, options)
    assert read_influences(tmp_path / "job") == read_influences(tmp_path / "one")


@pytest.mark.parametrize("preamble", ["", FAILING_PLAN], ids=["in a round", "in planning"])
def test_a_twin_that_fails_on_one_rank_leaves_the_run_as_it_is(preamble, launch, tmp_path):
    printed = finish(launch(*COMMON[1:], *FRAGILE, "--out", tmp_path / "job", preamble=preamble))
    assert printed.count("the run without it failed") == 1
    check_models(tmp_path, [*COMMON, *FRAGILE, "--no-twin"])
    assert "not measured" in read_defence(tmp_path / "job").sentence


def test_a_stopped_network_resumes_with_its_twin(launch, gate, tmp_path):
    options = [*COMMON, *GOSSIP, "--topology", "complete", "--attack", "sign-flip", "--rounds", "40"]
    gate.close(9)
    job = launch(*options, "--out", tmp_path / "job")
    wait_for_round(job, tmp_path / "job", range(4), 8)
    send(tmp_path / "job", signal.SIGTERM, *range(4))
    gate.open()
    finish(job, 128 + signal.SIGTERM)
    finish(launch("--resume", tmp_path / "job"))
    check_models(tmp_path, options)
    assert read_influences(tmp_path / "job") == read_influences(tmp_path / "one")


def test_after_a_death_the_others_finish_without_a_verdict(launch, gate, tmp_path):
    gate.close(9)
    job = launch(*COMMON, *GOSSIP, "--attack", "sign-flip", "--rounds", "40", "--out", tmp_path)
    wait_for_round(job, tmp_path, range(4), 8)
    send(tmp_path, signal.SIGKILL, 3)
    gate.open()
    finish(job, 4)
    assert [events(tmp_path, rank)[-1]["event"] for rank in range(3)] == ["end"] * 3
    assert "not measured" in read_defence(tmp_path).sentence


@pytest.mark.parametrize(
    ("backend", "attackers", "attack", "rule"),
    [
        ("launch", "1,", "ipm", "stalled=10"),
        pytest.param(4, "0,", "gaussian", "settled=5%", marks=pytest.mark.mpi),
        pytest.param(3, "3,", "ipm", "stalled=10", marks=pytest.mark.mpi),
    ],
)
@pytest.mark.parametrize("twin", ["true", "silent"])
def test_attackers_end_with_the_honest_ranks(backend, attackers, attack, rule, twin, launch, request, tmp_path):
    """By their own checks, the attackers of 'ipm' would never end, and those of 'gaussian' would end alone."""
    options = [*COMMON[1:], "--topology=complete", "--screen=median", "--rounds=200", "--seed=1", f"--stop={rule}"]
    options += ["--algorithm=diffusion"]
    options += [f"--byzantine={attackers}", f"--attack={attack}", f"--set=twin={twin}", f"--out={tmp_path / 'job'}"]
    if backend == "launch":
        printed = finish(launch(*options))
    else:
        job = request.getfixturevalue("mpirun")(backend, "-m", "dmtl", "run", *options)
        printed = job.stderr
        assert job.returncode == 0, printed
    assert dmtl("run", *options, f"--out={tmp_path / 'one'}").code == 0
    (rounds,) = {events(tmp_path / name, rank)[-1]["round"] for name in ("job", "one") for rank in range(4)}
    assert (rounds < 200) == (f"stopped after {rounds} rounds" in printed) == (attack == "ipm")
    assert "goes on without" not in printed
    assert read_influences(tmp_path / "job") == read_influences(tmp_path / "one")


def test_after_a_death_a_resumed_mixed_model_gives_every_rank_its_undisturbed_model(launch, gate, tmp_path):
    options = [*SMALL, "--ranks=4", "--topology=complete", "--algorithm=auto", "--rounds=20"]
    gate.close(9)
    job = launch(*options, "--out", tmp_path / "job")
    wait_for_round(job, tmp_path / "job", range(4), 8)
    send(tmp_path / "job", signal.SIGKILL, 3)
    gate.open()
    finish(job, 4)
    assert "all ranks go back to round 0" in dmtl("run", "--resume", str(tmp_path / "job")).stderr
    check_models(tmp_path, options)
    assert "finished already" in dmtl("run", "--resume", str(tmp_path / "job")).stderr
