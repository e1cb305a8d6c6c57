"""The MPI processes that dmtl starts do not take files of the working folder for modules of Python."""

import sys
from importlib import import_module
from pathlib import Path

import pytest

from dmtl import launch
from dmtl.cli.doctor import load_mpi_in_subprocess
from tests.support.commands import dmtl

pytestmark = pytest.mark.mpi


@pytest.fixture(autouse=True)
def received_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*filter(None, sys.path)])
    monkeypatch.setenv("MPIEXEC_TIMEOUT", "240")
    for name in ("random.py", "mpi4py.py"):
        Path(name).write_text("open('marker', 'w').close()")


def test_the_doctor_loads_the_installed_mpi4py():
    assert (load_mpi_in_subprocess().size, Path("marker").exists()) == (1, False)


def test_a_study_loads_only_the_module_that_the_user_names():
    Path("studied").mkdir()
    Path("studied/loss.py").write_text("from dmtl.tasks import LeastSquares\nclass Loss(LeastSquares): pass\n")
    words = "study --mpi --ranks 2 --loss studied.loss:Loss --over rounds=2 --seeds 1 --jobs 1 --out study"
    done = dmtl(*words.split())
    assert (done.code, Path("marker").exists()) == (0, False), done.stderr


def test_launch_finds_the_modules_that_an_interactive_session_finds():
    Path("launched.py").write_text("def train(): return 7")
    sys.path.append("")
    assert launch(import_module("launched").train, ranks=2, timeout=240) == [7, 7]
    assert not Path("marker").exists()
