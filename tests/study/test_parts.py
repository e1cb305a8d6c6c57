"""A study under a scheduler: each part plans its own runs, and a fault of the machine is no result."""

from __future__ import annotations

import os
import signal
from subprocess import CompletedProcess

import pytest

from dmtl.cli.main import cli
from dmtl.core.errors import TransportError
from dmtl.study import _mpi_run, _planning, runs

OPTIONS = ("study", "--data", "synthetic:rows=20,tasks=4", "--topology", "complete", "--rounds", "3", "--jobs", "1")
METHODS = "algorithm=" + ",".join(f"laplacian:strength={strength}" for strength in range(1, 7))


def start(*arguments: str) -> int:
    return cli([*OPTIONS, *arguments], standalone_mode=False) or 0


@pytest.mark.parametrize("attacks", [(), ("--byzantine", "1", "--over", "attack=sign-flip,silent")])
def test_a_part_plans_its_own_runs_and_has_the_grid_of_the_whole_study(tmp_path, monkeypatch, attacks):
    options = ("--over", METHODS, *attacks, "--seeds", "2", "--out")
    start(*options, str(tmp_path / "whole"))
    planned = []
    plan = _planning.plan
    monkeypatch.setattr(_planning, "plan", lambda config: planned.append(config) or plan(config))
    start(*options, str(tmp_path / "part"), "--part", "9/30")
    assert len(runs.read_stored_runs(tmp_path / "part")) == 1
    assert len(planned) == 2  # One more plan tells how ranks learn alone.
    assert (tmp_path / "part" / "study.json").read_text() == (tmp_path / "whole" / "study.json").read_text()


@pytest.mark.parametrize(("code", "fault"), [(14, "could not start"), (137, "was killed")])
def test_a_job_that_fails_for_the_machine_is_not_stored(tmp_path, monkeypatch, code, fault):
    message = "------------\nNo components were able to be opened.\n------------\n"
    monkeypatch.setattr("dmtl.mpi.local_job.build_mpirun_command", lambda ranks, arguments: arguments)
    monkeypatch.setattr(_mpi_run, "run_job", lambda job, _: CompletedProcess(job, code, "", message))
    with pytest.raises(TransportError, match=f"{fault} .*No components were able to be opened. .*again"):
        start("--over", METHODS, "--mpi", "--out", str(tmp_path))
    assert not runs.read_stored_runs(tmp_path)


def die(key: str, raw: dict) -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def test_a_killed_worker_gives_one_sentence(tmp_path):
    with pytest.raises(TransportError, match=r"worker process of the study was killed \(signal 9\).*'seed': 3"):
        list(runs.compute_and_store_runs({"key": {"seed": 3}}, tmp_path, 2, run=die))
    assert not runs.read_stored_runs(tmp_path)


def test_jobs_of_mpi_ranks_share_the_cores_also_if_the_data_decide_their_ranks(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("dmtl.cli.study.count_workers", lambda: 8)
    monkeypatch.setattr("dmtl.cli.study.estimate_cost", lambda *_: (1.0, 1))
    start("--over", METHODS, "--mpi", "--jobs", "0", "--dry-run", "--out", str(tmp_path))
    assert "2 side by side" in capsys.readouterr().err
