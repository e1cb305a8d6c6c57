"""A queued job resumes only the experiment that it was submitted for."""

from __future__ import annotations

import re

import pytest

from tests.support.commands import dmtl

RUN = ("run", "--data", "synthetic:rows=9,features=2", "--rounds", "2", "--ranks", "4", "--out", "results")


@pytest.fixture
def submit(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def read_hash(*changes):
        script = dmtl("slurm", "--ranks", "2", "--", *RUN, *changes).stdout
        assert re.search(r"declare -p .*DMTL_EXPERIMENT", script)
        return re.search(r"export DMTL_EXPERIMENT=(\S+)", script)[1]

    return read_hash


@pytest.mark.parametrize("change", [("--screen", "median"), ("--ranks", "5")])
def test_a_job_refuses_the_folder_that_another_experiment_has_taken(submit, monkeypatch, change):
    same = submit()
    other = submit(*change)
    assert dmtl(*RUN).code == 0
    monkeypatch.setenv("DMTL_EXPERIMENT", other)
    refused = dmtl("run", "--resume", "results")
    assert (refused.code, "results of another experiment" in refused.stderr) == (5, True)
    monkeypatch.setenv("DMTL_EXPERIMENT", same)
    assert dmtl("run", "--resume", "results").code == 0


def test_a_job_resumes_its_own_run_although_its_settings_changed_in_the_queue(submit, monkeypatch):
    monkeypatch.setenv("DMTL_EXPERIMENT", submit())
    assert dmtl(*RUN, "--seed", "7").code == 0
    assert dmtl("run", "--resume", "results").code == 0


@pytest.mark.parametrize("out", [(), ("--out", "results")], ids=["default folder", "named folder"])
@pytest.mark.parametrize("relay", ["ranks", "processes"])
def test_a_repeated_command_finds_its_job_whichever_relay_that_has(relay, out, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("dmtl.planner.methods.mixed_setup.MAX_SEPARATE_RANKS", 2)
    run = ("run", "--data", "synthetic:rows=9,features=2", "--ranks", "4", *out)
    assert dmtl(*run, "-q", "--algorithm", f"mixed-model:flooding={relay}").code == 0
    folder = next(tmp_path.rglob("config.toml")).parent.relative_to(tmp_path)
    command = ("slurm", "--", *run, "--algorithm", "auto")
    for change in ("--seed=1", "--rounds=50"):
        assert f"out={folder}\n" not in dmtl(*command, change).stdout
    script = dmtl(*command).stdout
    assert f"out={folder}\n" in script
    monkeypatch.setenv("DMTL_EXPERIMENT", re.search(r"export DMTL_EXPERIMENT=(\S+)", script)[1])
    assert dmtl("run", "--resume", str(folder)).code == 0


@pytest.mark.parametrize("out", [(), ("--out", "results")], ids=["default folder", "named folder"])
def test_a_repeated_command_does_not_take_the_job_of_other_scales(out, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    run = ("run", "--ranks", "4", "--topology", "complete", "--byzantine", "1", "--rounds", "3", *out)
    assert dmtl(*run, "-q", "--set", "truthful_scales=false").code == 0
    settings = next(tmp_path.rglob("config.toml"))
    line = f"out={settings.parent.relative_to(tmp_path)}\n"
    assert line not in dmtl("slurm", "--", *run).stdout
    assert line not in dmtl("slurm", "--", *run, "--set", "truthful_scales=true").stdout


@pytest.mark.parametrize(
    ("scheduler", "directive", "has_memory"),
    [
        ("slurm", "--constraint=highmem", False),
        ("slurm", "--mem-bind=local", False),
        ("slurm", "--mem-per-cpu=2G", True),
        ("slurm", "--mem 2G", True),
        ("pbs", "-l bigmem=true", False),
        ("pbs", "-l pmem=2gb", True),
        ("lsf", "-R rusage[mem=2GB]", True),
    ],
)
def test_only_a_directive_on_memory_replaces_the_request_for_it(scheduler, directive, has_memory, submit, monkeypatch):
    monkeypatch.setattr("dmtl.cli.batch.estimate_process_bytes", lambda *_: 111 * 2**20)
    result = dmtl(scheduler, "--ranks=2", "--time=01:00:00", f"--directive={directive}", "--", *RUN)
    assert (result.code, "mem=444" in result.stdout) == (0, not has_memory)
