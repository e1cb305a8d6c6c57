"""``run_mpi.sh`` has its own help, and starts the ranks that a job needs."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dmtl.results.storage.files import read_rank_logs
from tests.support.pages import copy_run_script

pytestmark = pytest.mark.mpi

ROOT = Path(__file__).parents[2]


@pytest.fixture
def script(tmp_path):
    """Run a copy of the script, whose environment is that of the tests."""
    copy_run_script(tmp_path)
    own = Path(sys.executable).parent
    environment = {**os.environ, "PATH": f"{own}:{os.environ['PATH']}", "MPIEXEC_TIMEOUT": "240", "SLURM_JOB_ID": ""}

    def run(options, start=("./run_mpi.sh",)):
        command = [*start, *options.split()]
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=280)

    return run


@pytest.mark.parametrize("options", ["--help", "-n 4 --data digits -h"])
def test_the_help_is_printed_once_and_installs_nothing(script, options, tmp_path):
    shutil.rmtree(tmp_path / ".venv")
    done = script(options)
    assert (done.returncode, done.stderr, done.stdout.count("Usage: ./run_mpi.sh")) == (0, "", 1)
    assert not (tmp_path / ".venv").exists()


def test_a_mistake_is_reported_before_any_rank_starts(script):
    done = script("--attack alie")
    assert done.returncode == 2
    (line,) = done.stderr.splitlines()
    assert line.endswith("Try: ./run_mpi.sh run --attack alie --byzantine 2")


def test_sh_runs_the_script_and_its_advice_names_a_path(script):
    done = script("--attack alie", start=("sh", "run_mpi.sh"))
    assert done.returncode == 2
    assert done.stderr.endswith("Try: ./run_mpi.sh run --attack alie --byzantine 2\n")


@pytest.mark.parametrize("option", ["--hostfile hosts", "--machinefile=hosts"])
def test_a_hostfile_is_answered_with_a_command_of_mpirun_that_works(script, option, tmp_path):
    (tmp_path / "hosts").write_text("localhost\n")
    done = script(f"-n 2 {option} --rounds 2 --no-baseline --out it's")
    assert (done.returncode, (tmp_path / "it's").exists()) == (2, False)
    advice = done.stderr.partition("Try: ")[2]
    assert " --hostfile hosts -n 2 " in advice
    followed = script("", start=("bash", "-c", advice))
    assert followed.returncode == 0, followed.stderr
    assert len(read_rank_logs(tmp_path / "it's")) == 2


def test_a_number_of_processes_leaves_out_no_task_of_a_printed_configuration(script):
    assert "\nranks = 65\n" in script("-n 3 --data exam --print-config").stdout
    assert "\nranks = 3\n" in script("-n 3 --print-config").stdout


def test_the_job_decides_its_ranks_and_gets_a_new_folder_when_it_is_repeated(script, tmp_path):
    options = "--byzantine 2 --rounds 3"
    assert script(f"{options} --transport simulated").returncode == 0
    done = script(options)
    assert done.returncode == 0, done.stderr
    assert "starting 8 processes for 8 ranks" in done.stderr
    assert done.stderr.count("the attack 'sign-flip'") == 1
    assert [len(read_rank_logs(folder)) for folder in (tmp_path / "runs").iterdir()] == [8, 8]


def test_an_environment_without_pip_gets_one(tmp_path):
    for name in ("run_mpi.sh", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / ".venv"], check=True)
    environment = {**os.environ, "PIP_NO_INDEX": "1", "PIP_CONFIG_FILE": os.devnull, "PIP_FIND_LINKS": ""}
    subprocess.run(["./run_mpi.sh", "--setup"], cwd=tmp_path, env=environment, capture_output=True, timeout=280)
    subprocess.run([tmp_path / ".venv/bin/python", "-m", "pip", "--version"], check=True)


def test_with_only_an_old_python_the_advice_is_all_that_is_printed(tmp_path):
    for name in ("run_mpi.sh", "pyproject.toml"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "bin").mkdir()
    for name in ("bash", "cksum", "cut", "dirname"):
        (tmp_path / "bin" / name).symlink_to(shutil.which(name))
    (tmp_path / "bin" / "python3").symlink_to(shutil.which("false"))  # It fails the check of its version.
    done = subprocess.run(["./run_mpi.sh"], cwd=tmp_path, env={"PATH": f"{tmp_path}/bin"}, capture_output=True)
    assert (done.returncode, done.stdout, done.stderr.count(b"\n")) == (1, b"", 1)
    assert b"Python 3.11 or later is needed" in done.stderr
