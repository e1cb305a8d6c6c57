"""Each write of a run or a fit fails in turn. The command says so in a line, and afterwards reaches its result."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from dmtl import load
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.verdict.defence import read_defence
from tests.api.test_complete_rows import confounded
from tests.support.commands import Done, dmtl
from tests.support.runs import final
from tests.support.waiting import TIMEOUT
from tests.support.write_faults import Fault, dmtl_with_fault

RANKS = 4
RUN = (
    *("run", "--data", "synthetic:rows=20,features=3", "--ranks", str(RANKS), "--topology", "complete"),
    *("--byzantine", "1", "--attack", "alie", "--screen", "median"),
    *("--rounds", "6", "--eval-every", "3", "--checkpoint-every", "2"),
)
FIT = ("fit", "table.csv", "--target", "y", "--task", "site", "--folds", "2")
COMMANDS = {
    "run": RUN,
    "unsaved-run": RUN[:-2],
    "fit": FIT,
    "gossip-fit": (*FIT, "--algorithm", "laplacian", "--rounds", "4"),
}
DURATIONS = ("once", "lasting")


@pytest.fixture(autouse=True)
def _in_a_folder_with_a_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    confounded("least-squares", RANKS).to_csv("table.csv", index=False)


def read_result(folder: Path, command: str) -> object:
    """Return the bits of the final states, and the verdict and the curves of a run or the summary of a fit."""
    states = [{key: array.tobytes() for key, array in final(folder, rank).items()} for rank in range(RANKS)]
    assert (folder / "graph.json").exists()
    if "fit" in command:
        return states, replace(load(folder).summary(), notes=())  # A resumed fit lacks the notes of the planner.
    curves = [
        {event["round"]: event["loss"] for event in events if event["event"] == "round"}
        for events, _ in (read_events(log) for _, log in sorted(read_rank_logs(folder).items()))
    ]
    return states, curves, read_defence(folder, None).sentence


def check_failure(done: Done, target: str) -> None:
    """Check the exit code and the message after a write to this target has failed."""
    errors = [line for line in done.stderr.splitlines() if "dmtl: error: " in line]
    assert "Traceback" not in done.stderr
    assert (done.code, len(errors)) == ((5, 1) if done.code or target == "stdout" else (0, 0))
    assert not (done.code and target == "stderr")
    assert all("cannot write to " in line and "No space left on device" in line for line in errors)


def choose_next_command(folder: Path, command: str) -> tuple[str, ...]:
    """Return the same command if the folder has no run, or else the command that goes on with it."""
    if not (folder / "config.toml").exists():
        return (*COMMANDS[command], "--out", str(folder))
    if command == "gossip-fit":  # Only the fit itself cross-validates such a method.
        return (*COMMANDS[command], "--out", str(folder), "--overwrite")
    return ("run", "--resume", str(folder))


@pytest.mark.parametrize("stride", [7, pytest.param(1, marks=pytest.mark.release)])
@pytest.mark.parametrize("duration", DURATIONS)
@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.every_case
def test_no_failed_write_loses_a_run(tmp_path, command, duration, stride):
    counter = Fault(tmp_path)
    assert dmtl_with_fault(counter, *COMMANDS[command], "--out", "undisturbed").code == 0
    expected = read_result(Path("undisturbed"), command)
    assert len(counter.writes) > 20
    for number in sorted({*range(1 + 3 * (stride > 1), len(counter.writes), stride), len(counter.writes)}):
        folder = Path(f"write-{number}")
        fault = Fault(tmp_path, number, duration == "lasting")
        done = dmtl_with_fault(fault, *COMMANDS[command], "--out", str(folder))
        print(number, fault.target, done.stderr)
        assert fault.target
        assert "Try:" not in done.stderr
        if not (fault.is_lasting and fault.target in ("stdout", "stderr")):  # Otherwise no message gets through.
            check_failure(done, fault.target)
        if done.code and fault.target not in ("stdout", "stderr"):
            again = dmtl(*choose_next_command(folder, command))
            assert again.code == 0, again.stderr
        assert read_result(folder, command) == expected


@pytest.mark.parametrize("flags", [(), ("-u",)])
def test_a_run_with_its_log_on_a_full_device_ends_well_and_a_lost_result_is_an_error(flags):
    command = [sys.executable, *flags, "-m", "dmtl"]
    with open("/dev/full", "w") as full:
        done = subprocess.run([*command, *RUN, "--out", "run"], stdout=full, stderr=full, timeout=TIMEOUT)
        assert done.returncode == 0
        assert read_defence(Path("run"), None)
        done = subprocess.run([*command, "--help"], stdout=full, stderr=subprocess.PIPE, text=True, timeout=TIMEOUT)
    check_failure(Done(done.returncode, "", done.stderr), "stdout")


def test_a_reader_that_has_gone_ends_the_output_without_a_message():
    reader, writer = os.pipe()
    os.close(reader)
    with open(writer, "w") as pipe:
        command = [sys.executable, "-m", "dmtl", "--help"]
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, text=True, timeout=TIMEOUT)
    assert (done.returncode, done.stderr) == (1, "")


def test_the_commands_in_advice_work_in_a_shell(tmp_path):
    counter = Fault(tmp_path)
    done = dmtl_with_fault(counter, *RUN, "--out", "läuf 1")
    assert shlex.split(done.stderr.rpartition("see: ")[2]) == ["dmtl", "report", "läuf 1"]
    done = dmtl_with_fault(Fault(tmp_path, len(counter.writes) // 2), *RUN, "--out", "läuf 2")
    assert shlex.split(done.stderr.rpartition("go on: ")[2]) == ["dmtl", "run", "--resume", "läuf 2"]


def test_a_start_that_fails_removes_nothing_of_an_earlier_run(tmp_path):
    assert dmtl(*RUN, "--out", "run").code == 0
    for arguments in (("run", "--resume", "run", "--rounds", "8"), (*RUN, "--out", "run", "--overwrite")):
        fault = Fault(tmp_path, 5)
        assert dmtl_with_fault(fault, *arguments).code == 5
        assert ".config.toml" in fault.target
        assert Path("run/config.toml").exists()


@pytest.mark.mpi
@pytest.mark.parametrize("rank", [0, 1])
@pytest.mark.parametrize(
    ("duration", "stride"), [("lasting", 0), *(pytest.param(name, 1, marks=pytest.mark.release) for name in DURATIONS)]
)
def test_no_failed_write_of_a_real_rank_loses_a_run(mpirun, shared_job, tmp_path, rank, duration, stride):
    def run_job(number: int) -> tuple[Path, Done, list[list[str]]]:
        folder = tmp_path / f"write-{number}"
        fault = (str(folder), str(rank), str(number), duration)
        done = mpirun(2, "-m", "tests.support.write_faults", *fault, *RUN, "--out", str(folder))
        writes = [line.split(" ", 1) for line in Path(f"{folder}.writes").read_text().splitlines()]
        return folder, Done(done.returncode, done.stdout, done.stderr), writes

    folder, done, writes = run_job(0)
    assert done.code == 0, done.stderr
    expected = read_result(folder, "run")
    for number in range(1, len(writes) + 1) if stride else (len(writes) // 4, len(writes) // 2):
        folder, done, writes = run_job(number)
        if number > len(writes):  # The first process to write to a file creates it, so the number of writes varies.
            continue
        target = writes[number - 1][1]
        print(number, target, done.stderr)
        check_failure(done, target)
        if done.code:
            shared_job(2, *choose_next_command(folder, "run"))
        assert read_result(folder, "run") == expected
