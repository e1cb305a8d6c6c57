"""A job ends with an exit code above 0 if one rank freezes, raises or finds its disk full, in any phase."""

from itertools import product

import numpy as np
import pytest

from tests.mpi.jobs import check_as_if_never_stopped, events
from tests.support.commands import dmtl
from tests.support.runs import final
from tests.support.waiting import TIMEOUT

pytestmark = pytest.mark.mpi

RUN = ("run", "--data", "synthetic:rows=20,features=4", "--topology", "ring")
PROGRAM = """
import errno, signal, sys
from dmtl.__main__ import main
from dmtl.cli import _closing
from dmtl.formats.host_files import HostFiles
from dmtl.mpi.backend import MpiBackend
from dmtl.mpi.launchers import detect_launcher
from dmtl.runtime.run_files import RunFiles

phase, fault, rank = sys.argv[1:4]
del sys.argv[1:4]
owner, name, calls_before = {
    "planning": (MpiBackend, "finish_planning", 0),
    "opening": (RunFiles, "open", 0),
    "rounds": (RunFiles, "on_evaluation", 3),
    "finishing": (RunFiles, "finish", 0),
    "leaving": (MpiBackend, "leave", 0),
    "summary": (_closing, "print_closing_lines", 0),
}[phase]
original, calls = getattr(owner, name), []

def fill_disk(*arguments):
    raise OSError(errno.ENOSPC, "No space left on device")

def fail(*arguments, **keywords):
    calls.append(None)
    if len(calls) > calls_before:
        if fault == "raises":
            raise RuntimeError("the rank fails")
        if fault == "full":
            HostFiles._append = fill_disk
        else:
            signal.raise_signal(signal.SIGSTOP if fault == "freezes" else signal.SIGKILL)
    return original(*arguments, **keywords)

def exit_sooner(backend, code, exit=MpiBackend.exit):
    sys.modules["dmtl.mpi.shutdown"].FINALIZE_TIMEOUT = 1
    exit(backend, code)

if str(detect_launcher().rank) in rank.split("+"):
    setattr(owner, name, fail)
if phase == "summary":
    MpiBackend.exit = exit_sooner
main()
"""
USUAL = [("rounds", "freezes", 2, True), ("finishing", "freezes", 0, True), ("finishing", "full", 2, True)]
CASES = [
    pytest.param(*case, marks=() if case in USUAL else pytest.mark.release)
    for case in product(
        ("planning", "opening", "rounds", "finishing", "leaving"), ("freezes", "raises", "full"), (0, 2), (True, False)
    )
    if case[:2] != ("leaving", "full")  # Nothing is written then.
]
CASES += [
    pytest.param("summary", "freezes", 0, True),
    pytest.param("summary", "freezes", 0, False, marks=pytest.mark.release),
    pytest.param("summary", "raises", 0, True, marks=pytest.mark.release),
    pytest.param("summary", "raises", 0, False, marks=pytest.mark.release),
]


@pytest.mark.parametrize(("phase", "fault", "rank", "is_tolerant"), CASES)
def test_the_job_ends_and_fails(phase, fault, rank, is_tolerant, mpirun, request, tmp_path):
    launcher = {"launcher": request.getfixturevalue("ulfm")} if is_tolerant else {}
    patience = 3 if fault == "freezes" else 10 * TIMEOUT  # After an error, nobody may wait out the patience.
    options = ("--algorithm", "diffusion", "--rounds", "8", "--patience", str(patience), "--out", str(tmp_path / "out"))
    job = mpirun(4, "-c", PROGRAM, phase, fault, str(rank), *RUN, *options, wait=False, **launcher)
    printed = job.communicate(timeout=TIMEOUT)[1]
    assert job.returncode, printed
    if is_tolerant and fault == "freezes" and phase in ("rounds", "finishing", "leaving"):
        assert all(events(tmp_path / "out", other)[-1]["event"] == "end" for other in {0, 1, 2, 3} - {rank})
        assert f"the job ends without rank {rank}" in printed
    assert printed.count("rank 0 has not ended") == ((phase, fault) == ("summary", "freezes")) or not is_tolerant


def test_the_job_ends_if_most_ranks_freeze(mpirun, ulfm, tmp_path):
    options = ("--algorithm", "diffusion", "--rounds", "8", "--patience", "3", "--out", str(tmp_path))
    job = mpirun(3, "-c", PROGRAM, "rounds", "freezes", "1+2", *RUN, *options, wait=False, launcher=ulfm)
    printed = job.communicate(timeout=TIMEOUT)[1]
    assert job.returncode, printed
    assert "the job ends without rank 1, rank 2" in printed


LOOP = """
import signal, sys, time
import numpy as np
import dmtl
from dmtl.mpi import shutdown

shutdown.EXIT_TIMEOUT = 3
folder, fault, ending = sys.argv[1:]
peer = dmtl.join(patience=3, screen="median", topology="complete", out=f"{folder}/out")
for round in range(20):
    if peer.rank == 2 and round >= 3:
        if fault == "freezes":
            signal.raise_signal(signal.SIGSTOP)
        time.sleep(5 if round == 3 else 0.6)
    peer.average(np.ones(5), kind="model")
if ending != "bare":
    peer.close()
if peer.rank == 1 and ending == "closes":
    time.sleep(10)
unclosed_file = open(f"{folder}/saved-{peer.rank}", "w")
unclosed_file.write("model")
if ending == "finalises":
    shutdown.MPI.Finalize()
"""


@pytest.mark.parametrize(
    ("fault", "ending", "is_tolerant"),
    [*product(["freezes"], ["closes", "bare"], [True, False]), ("lags", "closes", True), ("lags", "finalises", False)],
)
def test_a_loop_ends_without_a_frozen_rank_once_all_others_have_saved(
    fault, ending, is_tolerant, mpirun, request, tmp_path
):
    launcher = {"launcher": request.getfixturevalue("ulfm")} if is_tolerant else {}
    job = mpirun(3, "-c", LOOP, str(tmp_path), fault, ending, wait=False, **launcher)
    printed = job.communicate(timeout=TIMEOUT)[1]
    assert ("the job ends without rank 2" in printed) == (fault == "freezes"), printed
    assert [file.read_text() for file in tmp_path.glob("saved-*")] == ["model"] * (2 if fault == "freezes" else 3)


def test_a_plain_job_that_lost_a_rank_resumes_to_the_undisturbed_models(mpirun, tmp_path):
    options = ("--algorithm", "diffusion", "--rounds", "60", "--eval-every", "12", "--out", str(tmp_path))
    job = mpirun(3, "-c", PROGRAM, "rounds", "dies", "1", *RUN, *options, wait=False)
    job.communicate(timeout=TIMEOUT)
    assert job.returncode
    assert dmtl("run", "--resume", str(tmp_path)).code == 0
    check_as_if_never_stopped(tmp_path)
    assert np.any(final(tmp_path, 1)["model.x"])
