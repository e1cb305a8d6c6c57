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
