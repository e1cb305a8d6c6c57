"""A rank at its limit of processor time stops the job, and one that was given up is not awaited again."""

import signal

import pytest

from tests.mpi.jobs import send, wait_for_round
from tests.support.waiting import TIMEOUT, wait_until

pytestmark = pytest.mark.mpi

RUN = ("run", "--data", "synthetic:rows=20,features=4", "--algorithm", "diffusion", "--topology", "ring")
FROZEN = """
import signal, sys
from pathlib import Path
from dmtl.__main__ import main
from dmtl.cli import _closing
from dmtl.mpi import notices
from dmtl.mpi.backend import MpiBackend
from dmtl.mpi.launchers import detect_launcher

run_rounds, limit_patience = MpiBackend.run_rounds, notices.Notices._limit_patience
print_lines = _closing.print_closing_lines
folder = Path(sys.argv[-1]).parent

def freeze(*arguments):
    signal.raise_signal(signal.SIGSTOP)

def record_limit(self, rank, patience):
    limit = limit_patience(self, rank, patience)
    if rank == 2 and not (folder / "printed").exists():
        (folder / "limit").write_text(str(limit))
    return limit

def print_and_tell(*arguments):
    print_lines(*arguments)
    (folder / "printed").touch()

if detect_launcher().rank == 2:
    MpiBackend.run_rounds = freeze
if detect_launcher().rank == 0:
    notices.Notices._limit_patience, _closing.print_closing_lines = record_limit, print_and_tell
main()
"""


def test_sigxcpu_at_one_rank_stops_all_at_a_checkpoint(mpirun, ulfm, tmp_path):
    options = ("--rounds", "100000", "--eval-every", "1", "--pace", "0.05", "--out", str(tmp_path))
    job = mpirun(3, "-m", "dmtl", *RUN, *options, launcher=ulfm, wait=False)
    wait_for_round(job, tmp_path, range(3), 1)
    send(tmp_path, signal.SIGXCPU, 2)
    printed = job.communicate(timeout=TIMEOUT)[1]
    assert job.returncode
    assert "--resume" in printed
    assert "leaves after" not in printed


def test_the_first_rank_has_no_second_patience_with_a_distant_frozen_rank(mpirun, ulfm, tmp_path):
    options = ("--rounds", "6", "--patience", "5", "--out", str(tmp_path / "out"))
    job = mpirun(4, "-c", FROZEN, *RUN, *options, launcher=ulfm, wait=False)
    wait_until((tmp_path / "printed").exists, job)
    job.communicate(timeout=TIMEOUT)
    assert float((tmp_path / "limit").read_text()) < 5
