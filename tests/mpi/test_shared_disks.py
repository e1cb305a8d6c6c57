"""The first process claims the folder before the others, and reads their events only once they have finished."""

from __future__ import annotations

import os
import signal

import pytest

from tests.mpi.jobs import events
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.mpi

RUN = (
    "run",
    "--data",
    "synthetic:rows=20,features=4",
    "--algorithm",
    "diffusion",
    "--topology",
    "ring",
    "--rounds",
    "6",
)
LATE = """
import os, signal, sys
from pathlib import Path
from dmtl.__main__ import main
from dmtl.cli import _closing
from dmtl.mpi import notices, shutdown
from dmtl.mpi.launchers import detect_launcher
from dmtl.runtime.run_files import RunFiles
from tests.support.waiting import wait_until

fate, folder = sys.argv.pop(1), Path(sys.argv[-1]).parent
finish, wait, print_lines = RunFiles.finish, shutdown.wait_for_finish, _closing.print_closing_lines

def finish_late(*arguments):
    wait_until((folder / "awaited").exists)
    if fate != "slow":
        signal.raise_signal(signal.Signals[fate])
    finish(*arguments)

def wait_and_tell(channel, ranks, *arguments, **options):
    if 2 in ranks:
        (folder / "awaited").touch()
        if fate == "SIGSTOP":  # The patience passes in no time.
            notices.read_waiting_clock = iter(range(0, 10**9, 10)).__next__
    return wait(channel, ranks, *arguments, **options)

def print_and_tell(*arguments):
    print_lines(*arguments)
    (folder / "awaited").touch()
    (folder / "printed").touch()

if detect_launcher().rank == 0:
    shutdown.wait_for_finish, _closing.print_closing_lines = wait_and_tell, print_and_tell
if detect_launcher().rank == 2:
    RunFiles.finish = finish_late
main()
"""
SLOW_CLAIM = """
import sys, time
from pathlib import Path
from dmtl.__main__ import main
from dmtl.runtime import run_files
from dmtl.mpi.launchers import detect_launcher

claim_start = run_files.claim_start

def claim_and_tell(folder, number):
    time.sleep(0 if detect_launcher().rank else 0.3)
    print(f"{detect_launcher().rank} finds {[path.stat().st_size > 0 for path in folder.glob('.start-*')]}\\n", end="")
    return claim_start(folder, number)

run_files.claim_start = claim_and_tell
main()
"""


@pytest.mark.parametrize("fate", ["slow", "SIGKILL", "SIGSTOP"])
@pytest.mark.every_case
def test_closing_lines_await_a_distant_rank_unless_it_is_dead_or_silent(mpirun, ulfm, tmp_path, fate):
    job = mpirun(4, "-c", LATE, fate, *RUN, "--out", str(tmp_path / "out"), launcher=ulfm, wait=False)
    wait_until((tmp_path / "printed").exists, job)
    if fate == "SIGSTOP":
        os.kill(events(tmp_path / "out", 2)[0]["pid"], signal.SIGKILL)
    printed = job.communicate(timeout=TIMEOUT)[1]
    assert f"mean test RMSE of {'4' if fate == 'slow' else '3 of 4'} ranks" in printed
    assert ("leave out rank 2, whose last events are missing" in printed) == (fate != "slow")


def test_no_process_looks_for_the_claim_before_the_first_has_written_it(mpirun, tmp_path):
    done = mpirun(2, "-c", SLOW_CLAIM, *RUN, "--ranks", "4", "--out", str(tmp_path / "out"))
    assert (done.returncode, sorted(done.stdout.splitlines())) == (0, ["0 finds []", "1 finds [True]"]), done.stderr
