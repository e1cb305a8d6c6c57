"""A run that kills its process costs only itself, and no worker outlives its study."""

import os
import signal
import subprocess
from pathlib import Path

import pytest

from dmtl.study.runs import read_stored_runs
from tests.support.studies import CALLS_PER_RUN, COMMAND, STUDY, Project
from tests.support.waiting import TIMEOUT, wait_until

FATAL_SCREEN = "import os\ndef screen(rows):\n    os.kill(os.getpid(), 9)\n"
ARGUMENTS = (*STUDY, "--seeds", "2", "--out", "kept")
SLEEP = "Path('pid').write_text(str(os.getpid())); Path('asleep').touch(); time.sleep(3600)"


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Project(tmp_path)


def start(*arguments):
    return subprocess.run([*COMMAND, *ARGUMENTS, *arguments], capture_output=True, text=True, timeout=TIMEOUT)


def count_results(project):
    return sum(bool(run.rows) for run in read_stored_runs(project.folder / "kept").values())


def has_ended(pid):
    try:
        os.kill(int(pid), 0)
        return "State:\tZ" in Path("/proc", pid, "status").read_text()  # No parent may be left to collect it.
    except ProcessLookupError:
        return True
    except FileNotFoundError:  # It has just ended, or the system has no /proc. The next call will tell.
        return False


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_the_other_runs_are_computed_and_the_fatal_ones_are_named(project, jobs):
    (project.folder / "mine.py").write_text(FATAL_SCREEN)
    if jobs == "1":
        assert start("--jobs", jobs).returncode == -signal.SIGKILL
    done = start("--jobs", jobs)
    assert (done.returncode, count_results(project)) == (4, 4)
    for seed in (0, 1):
        assert f"(screen=mine.py:screen, seed={seed})" in " ".join(done.stderr.split("error:")[1].split())


def test_a_script_without_a_guard_is_told_so_at_once(project):
    (project.folder / "script.py").write_text("import dmtl\ndmtl.run_study({'screen': ['median']}, ranks=3, jobs=2)")
    done = subprocess.run([COMMAND[0], "script.py"], capture_output=True, text=True, timeout=TIMEOUT)
    assert "could not start (exit code 1). A script needs the guard" in done.stderr


@pytest.mark.parametrize(
    ("number", "flags"),
    [(signal.SIGINT, ()), (signal.SIGKILL, ()), pytest.param(signal.SIGKILL, ("--mpi",), marks=pytest.mark.mpi)],
)
def test_a_signal_to_the_study_ends_a_busy_worker(project, number, flags):
    project.plan_accident(2, SLEEP)
    study = subprocess.Popen([*COMMAND, *ARGUMENTS, "--jobs", "2", *flags], stderr=subprocess.PIPE)
    wait_until((project.folder / "asleep").exists, study)
    if not flags:
        wait_until(lambda: count_results(project), study)
    study.send_signal(number)
    study.communicate(timeout=TIMEOUT)  # The workers share the pipe.
    wait_until(lambda: has_ended((project.folder / "pid").read_text()))
    assert study.returncode == (130 if number == signal.SIGINT else -number)
    assert flags or count_results(project)


@pytest.mark.mpi
def test_under_ulfm_a_killed_process_gives_an_exit_code_and_the_next_start_finishes(project, mpirun, ulfm):
    project.plan_accident(CALLS_PER_RUN, "os.kill(os.getpid(), signal.SIGKILL)")
    done = mpirun(2, *COMMAND[1:], *ARGUMENTS, "--jobs", "1", launcher=ulfm)
    assert (done.returncode, done.stderr.count("was killed before its end")) == (4, 1)
    assert mpirun(2, *COMMAND[1:], *ARGUMENTS, "--jobs", "1", launcher=ulfm).returncode == 0
    assert os.path.exists("kept/table.csv")


@pytest.mark.mpi
def test_under_mpirun_the_next_start_gets_past_a_fatal_run(project, mpirun):
    (project.folder / "mine.py").write_text(FATAL_SCREEN)
    codes = [mpirun(2, *COMMAND[1:], *ARGUMENTS, "--seeds", "1", "--jobs", "1").returncode for _ in range(2)]
    assert (bool(codes[0]), codes[1], count_results(project)) == (True, 4, 2)


@pytest.mark.mpi
def test_under_ulfm_a_script_can_start_two_studies(project, mpirun, ulfm):
    command = [*COMMAND, *STUDY, "--seeds", "1", "--jobs", "1", "--out"]
    script = f"import subprocess\nfor out in 'ab': subprocess.run([*{[*map(str, command)]}, out], check=True)"
    assert mpirun(2, "-c", script, launcher=ulfm).returncode == 0
    assert os.path.exists("b/table.csv")


@pytest.mark.mpi
def test_under_mpirun_a_former_death_does_not_end_the_process_that_tries_the_run_again(project, mpirun):
    (project.folder / "mine.py").write_text(
        "import os, time\n"
        "def screen(rows):\n"
        "    if os.path.exists('full'):\n"
        "        os.kill(os.getpid(), 9)\n"
        "    while os.environ.get('OMPI_COMM_WORLD_RANK') == '1' and not os.path.exists('kept/table.csv'):\n"
        "        time.sleep(0.05)\n"
        "    return rows[0]\n"
    )
    (project.folder / "full").touch()
    assert start("--jobs", "2").returncode == 4
    (project.folder / "full").unlink()
    (project.folder / "kept/table.csv").unlink()
    assert mpirun(2, *COMMAND[1:], *ARGUMENTS, "--jobs", "1").returncode == 0
    assert count_results(project) == 6
