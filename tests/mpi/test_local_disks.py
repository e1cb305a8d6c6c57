"""Hosts without a shared disk. Each process has a working folder and a host name of its own."""

from __future__ import annotations

import json
import shutil
from contextlib import chdir
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest

from dmtl import load
from dmtl.core.errors import ConfigError
from tests.mpi.jobs import DIFFUSION
from tests.support.commands import Done, dmtl
from tests.support.runs import check_equal

pytestmark = pytest.mark.mpi

RUN = ("run", "--data", "synthetic:rows=20,features=3,clusters=1", "--ranks", "9", "--rounds", "6", *DIFFUSION)
RESUME = ("run", "--resume", "run", "--rounds", "8")
TABLE = ("--data", "rows.csv", "--target", "y", "--task", "site")
COPY = "copy the files of all hosts into one folder"


def run_on_host(hosts, arguments):
    from mpi4py import MPI

    host = hosts[MPI.COMM_WORLD.rank]
    with (
        chdir(host),
        patch("socket.gethostname", lambda: host),
        patch("dmtl.formats.host_files.get_host_prefix", lambda: host),
    ):
        return tuple(dmtl(*arguments))


@pytest.fixture
def job(shared_job, tmp_path, monkeypatch):
    """``job("acb", *arguments)`` runs three processes on these hosts, and returns their output without line breaks."""
    monkeypatch.chdir(tmp_path)
    for host in "abcd":
        Path(host).mkdir()

    def run(hosts, *arguments, code=0):
        codes, *streams = zip(*shared_job(3, run_on_host, hosts, arguments), strict=True)
        assert set(codes) == {code}, streams
        return Done(code, *(" ".join("".join(stream).split()) for stream in streams))

    return run


def merge(name="all"):
    for folder in Path().glob("?/run"):
        shutil.copytree(folder, name, dirs_exist_ok=True)
    return Path(name)


def read_files():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def write_table(host, sites, seed=0, header="site,p,q,y"):
    rng = np.random.default_rng(seed)
    rows = [f"{site},{p},{q},{p + noise}" for site in sites for p, q, noise in rng.normal(size=(30, 3))]
    Path(host, "rows.csv").write_text("\n".join([header, *rows]))


def read_defence(folder):
    return json.loads(dmtl("report", str(folder), "--json").stdout)["runs"][0]["defence"]


@pytest.mark.parametrize("difference", [{"seed": 1}, {"header": "site,q,p,y"}])
def test_only_equal_tables_are_divided(job, difference):
    run = ("run", *TABLE, "--partition", "iid", "--rounds", "2")
    for host in "abc":
        write_table(host, "uvw")
    job("abc", *run)
    write_table("c", "uvw", **difference)
    assert "process 2 has read other rows or columns than process 0" in job("abc", *run, code=2).stderr


def test_a_verdict_needs_the_files_of_all_hosts(job):
    run = (*RUN, "--byzantine", "7,", "--attack", "gaussian", "--out", "run")
    ending = job("abc", *run).stderr
    assert "the harm of the attack is unknown" in ending
    assert f"which these lines leave out; for all ranks, {COPY}" in ending
    for host in "abc":
        defence = read_defence(f"{host}/run")
        assert (defence["harm"], defence["ranks"], COPY in defence["sentence"]) == ("unknown", [], True)
    assert dmtl("report", "a/run", "--all", "--html").code == 0
    assert COPY not in dmtl(*run).stderr
    assert read_defence(merge()) == read_defence("run")


def test_summaries_and_predictions_say_that_models_are_elsewhere(job):
    for host in "abc":
        write_table(host, "uvwxyz")
    fit = ("fit", *TABLE[1:], "--folds", "2", "--out", "run")
    assert COPY in job("aab", *fit).stdout
    assert COPY in " ".join(load("a/run").summary().notes)
    assert COPY not in " ".join(load(merge()).summary().notes)
    job("aab", "run", *TABLE, "--algorithm", "empirical-bayes", "--out", "bayes")
    most, few = load("a/bayes"), load("b/bayes")
    with pytest.warns(UserWarning, match="Only 4 of the run's 6 models are here"):
        most.predict(np.zeros((1, 2)), task=few.tasks[0])
    with pytest.raises(ConfigError, match=COPY):
        few.predict(np.zeros((1, 2)), task=most.tasks[0])


def test_hosts_with_different_earlier_runs_agree_on_a_new_folder(job):
    job("bbc", *RUN)
    (first,) = Path("b/runs").iterdir()
    job("abc", *RUN)
    assert all(Path(host, "runs", f"{first.name}-2").is_dir() for host in "abc")


@pytest.mark.parametrize(
    ("right", "wrong", "advice"),
    [
        ("abc", "acb", "processes: a:1, b:1, c:1."),
        ("abc", "bca", "processes: a:1, b:1, c:1."),
        ("aab", "abb", "processes: a:2, b:1."),
        ("abc", "aac", "Resume on the same hosts as before"),
    ],
)
def test_a_resume_on_other_hosts_names_the_right_ones_and_changes_no_file(job, right, wrong, advice):
    job(right, *RUN, "--out", "run")
    files = read_files()
    assert job(wrong, *RESUME, code=5).stderr.count(advice) == 1
    assert "finds no files of ranks" in dmtl("run", "--resume", "a/run", "--rounds", "8").stderr
    assert read_files() == files
    job(right, *RESUME)
    assert dmtl(*RUN, "--rounds", "8", "--out", "calm").code == 0
    check_equal(merge(), Path("calm"), 9)


def test_hosts_that_share_all_files_resume_in_any_order(job):
    job("abc", *RUN, "--out", "run")
    resumed = job("cab", "run", "--resume", str(merge().resolve()), "--rounds", "8").stderr
    calm = dmtl(*RUN, "--rounds", "8", "--out", "calm").stderr
    assert next(line for line in calm.splitlines() if "mean test" in line) in resumed


def test_copies_from_before_a_resume_enter_no_verdict(job):
    job("abc", *RUN, "--byzantine", "7,", "--attack", "gaussian", "--out", "run")
    shutil.copytree(merge(), "a/run", dirs_exist_ok=True)
    ending = job("abc", *RESUME).stderr
    assert "of 8 honest ranks" in ending.partition("mean test RMSE of ")[2]
    assert read_defence("a/run")["harm"] == "unknown"
    assert "from before the run last resumed" in dmtl("report", "a/run").stderr


def test_sites_with_their_own_rows_are_told_the_order_too(job):
    for seed, host in enumerate("abc"):
        write_table(host, host, seed)
    job("abc", "run", *TABLE, "--rounds", "6", "--out", "run")
    assert "a:1, b:1, c:1." in job("acb", *RESUME, code=5).stderr


@pytest.mark.parametrize(("lost", "flags"), [("c.*.tar", ()), ("c.*", ("--force",))])
def test_ranks_that_saved_nothing_start_anew(job, lost, flags):
    job("abc", *RUN, "--out", "run")
    for path in Path("c/run").glob(lost):
        path.unlink()
    assert job("abc", *RESUME, *flags).stderr.count("from its own round 0") == 3
    assert len(load(merge()).tasks) == 9


def test_a_stored_force_starts_no_rank_anew(job):
    job("abc", *RUN, "--force", "--out", "run")
    assert "finds no files of ranks" in job("abb", *RESUME, code=5).stderr


def test_an_empty_host_replaces_a_lost_one_on_request(job):
    job("abc", *RUN, "--force", "--out", "run")
    shutil.rmtree("c/run")
    files = read_files()
    assert "the host d has no files of this run" in job("abd", *RESUME, code=5).stderr
    assert read_files() == files
    assert job("abd", *RESUME, "--force").stderr.count("from its own round 0") == 3
    assert len(load(merge()).tasks) == 9
    assert dmtl("report", "all").stderr == ""


def test_hosts_of_two_equal_jobs_do_not_resume_together(job):
    job("abc", *RUN, "--out", "run")
    job("abd", *RUN, "--out", "run", "--overwrite")
    assert "files of different runs" in job("abc", *RESUME, code=5).stderr


def test_the_report_on_a_part_of_a_study_counts_the_missing_runs(job):
    study = ("study", *RUN[1:7], "--over", "algorithm=local,diffusion", "--seeds", "3", "--jobs", "1", "--out", "run")
    assert COPY in job("abc", *study).stderr
    assert "lacks 4 of the study's 6 runs" in dmtl("report", "a/run").stderr
    whole = dmtl("report", str(merge()))
    assert (whole.code, "lacks" in whole.stderr) == (0, False)
