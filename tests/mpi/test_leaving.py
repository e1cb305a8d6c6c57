"""A rank that leaves its loop in any way, or hangs before round 0, lets no other wait for ever."""

from __future__ import annotations

import re

import pytest

pytestmark = [pytest.mark.mpi, pytest.mark.every_mpi]

LEAVES = """
import os, sys, time, numpy as np, dmtl
way, when, out = sys.argv[1], int(sys.argv[2]), sys.argv[3]
try:
    with dmtl.join(topology="complete", out=out) as peer:
        for round in range(5):
            if round == when and (peer.rank == 1 or way == "all"):
                if way == "all":
                    time.sleep(peer.rank)  # while it saves
                    print("saved\\n", end="", flush=True)
                    sys.exit(7)
                sys.excepthook = sys.__excepthook__  # as a framework may
                raise {"exit": SystemExit(7), "exit-0": SystemExit(0), "caught": KeyError(), "hook": OSError()}[way]
            peer.average(np.ones(3))
except KeyError:
    while len([name for name in os.listdir(os.path.dirname(out)) if name.startswith("done")]) < 2:
        time.sleep(0.05)  # the script goes on, for as long as the others need
else:
    time.sleep(1)  # while it saves its model
    open(f"{os.path.dirname(out)}/done-{peer.rank}", "w").close()
"""
FROZEN = """
import os, signal, threading, time
from pathlib import Path
from dmtl.mpi import stalls

rank = int(os.environ.get("OMPI_COMM_WORLD_RANK", os.environ.get("PMI_RANK")))

class InStep(threading.Event):
    "Ranks 0 and 2 take each look at the stalled call together, and their clock counts these looks."
    looks = 0
    def wait(self, seconds):
        InStep.looks += 1
        Path(__file__).with_name(f"look-{rank}-{InStep.looks}").touch()
        while not Path(__file__).with_name(f"look-{2 - rank}-{InStep.looks}").exists():
            time.sleep(0.01)
        return super().wait(seconds)

class Frozen:
    def __init__(self, data):
        self.dim = 1
        if rank == 1:
            os.kill(os.getpid(), signal.SIGSTOP)
        stalls.MIN_PATIENCE = 0.0
        stalls.Event = InStep
        stalls.read_waiting_clock = lambda: InStep.looks * stalls.PAUSE
    def loss(self, w, rng=None): return float(w @ w)
    def grad(self, w, rng=None): return 2 * w
    def evaluate(self, w): return {}
"""
NEVER_STARTS = """
import itertools, os, time
if os.environ.get("OMPI_COMM_WORLD_RANK", os.environ.get("PMI_RANK")) == "1":
    launcher = os.getppid()
    while os.getppid() == launcher:  # Under ULFM the launcher ends without killing this rank.
        time.sleep(0.05)
    os._exit(1)
from dmtl.__main__ import main
from dmtl.mpi import stalls
stalls.read_waiting_clock = itertools.count(0, stalls.PAUSE / 2).__next__  # A late look cannot skip the warning.
main()
"""
SLOW_LAUNCHER = """
import fcntl, os, signal, subprocess, sys
from mpi4py import MPI
from dmtl.mpi.shutdown import terminate_job

MPI.COMM_WORLD.Barrier()
if MPI.COMM_WORLD.rank == 1:
    fcntl.fcntl(2, getattr(fcntl, "F_SETPIPE_SZ", 1031), 2**20)  # Some builds lack Linux's name for it.
    launcher = os.getppid()
    subprocess.Popen(["sh", "-c", f"sleep 0.5; kill -CONT {launcher}"], start_new_session=True)
    os.kill(launcher, signal.SIGSTOP)
    sys.stderr.write("more than the launcher reads at once\\n" * 10_000 + "the reason\\n")
    terminate_job(4)
signal.pause()
"""
FUNNELED = """
import sys, threading, mpi4py
mpi4py.rc.thread_level = sys.argv[1]
from mpi4py import MPI
import numpy as np, dmtl
from dmtl.mpi.requests import Connections

threads, wait = set(), Connections.wait
Connections.wait = lambda *given: (threads.add(threading.current_thread()), wait(*given))[1]
with dmtl.join(topology="complete", out=sys.argv[2]) as peer:
    w = np.full(2, float(peer.rank))
    peer.begin(w)
    peer.finish(w)
print(f"{w[0]:g} {MPI.Query_thread() == MPI.THREAD_MULTIPLE or threads == {threading.main_thread()}}\\n", end="")
"""


@pytest.fixture(params=["plain", "ulfm"])
def flags(request) -> tuple[str, ...]:
    return request.getfixturevalue("ulfm") if request.param == "ulfm" else ()


@pytest.mark.parametrize(
    ("way", "code"),
    [("exit", 7), ("caught", 0), *(pytest.param(*one, marks=pytest.mark.slow) for one in [("exit-0", 0), ("hook", 1)])],
)
def test_the_others_go_on_without_a_rank_that_leaves_its_block(mpirun, flags, tmp_path, way, code):
    done = mpirun(3, "-c", LEAVES, way, "2", str(tmp_path / "out"), launcher=flags)
    assert sorted(path.name for path in tmp_path.glob("done-*")) == ["done-0", "done-2"], done.stderr
    assert done.returncode == code, done.stderr
    assert way == "exit-0" or "rank 0 goes on without rank 1 from round" in done.stderr, done.stderr


def test_a_rank_that_leaves_before_round_0_ends_the_job(mpirun, flags, tmp_path):
    done = mpirun(3, "-c", LEAVES, "exit", "0", str(tmp_path / "out"), launcher=flags)
    assert done.returncode, done.stderr
    assert "rank 1 left before round 0" in done.stderr


@pytest.mark.parametrize("when", [pytest.param("0", marks=pytest.mark.slow), "2"])
def test_ranks_that_all_exit_do_not_kill_those_that_still_save(mpirun, flags, tmp_path, when):
    done = mpirun(3, "-c", LEAVES, "all", when, str(tmp_path / "out"), launcher=flags)
    assert (done.returncode, done.stdout.count("saved")) == (7, 3), done.stdout + done.stderr


def test_a_rank_that_freezes_before_round_0_is_named_and_the_job_ends(mpirun, flags, tmp_path):
    (tmp_path / "frozen.py").write_text(FROZEN)
    run = ("-m", "dmtl", "run", "--task", f"{tmp_path}/frozen.py:Frozen", "--algorithm", "diffusion:step_size=0.1")
    limits = ("--rounds", "5", "--stall-warn", "1", "--patience", "4", "--out", str(tmp_path / "out"))
    done = mpirun(3, *run, *limits, launcher=flags)
    assert done.returncode == 4, done.stderr
    assert re.search(r"rank 2 has waited \d+ s for rank 1 before round 0\.\n", done.stderr), done.stderr
    assert len(re.findall(r"for rank 1 before round 0, and the job ends.*--patience", done.stderr)) == 1, done.stderr


def test_the_reason_for_an_abort_survives_a_slow_launcher(mpirun):
    done = mpirun(2, "-c", SLOW_LAUNCHER)
    assert done.returncode == 4
    assert "the reason" in done.stderr, done.stderr[-200:]


def test_a_rank_that_never_starts_mpi_is_waited_for_with_a_warning_and_a_limit(mpirun, flags, tmp_path, monkeypatch):
    monkeypatch.setenv("DMTL_START_LIMIT", "3")
    done = mpirun(2, "-c", NEVER_STARTS, "run", "--stall-warn", "1", "--out", str(tmp_path), launcher=flags)
    assert done.returncode, done.stderr
    assert re.search(r"rank 0 has waited \d+ s for other ranks to start MPI before round 0\.\n", done.stderr), (
        done.stderr
    )
    assert "DMTL_START_LIMIT=SECONDS" in done.stderr


def test_no_other_thread_calls_an_mpi_that_was_started_for_one(mpirun, tmp_path):
    done = mpirun(2, "-c", FUNNELED, "funneled", str(tmp_path))
    assert done.stdout.splitlines() == ["0.5 True"] * 2, done.stderr
