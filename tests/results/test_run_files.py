"""Folders that mix runs or starts, with the stamps of format 11 and without them."""

from __future__ import annotations

import json
import re
import shutil
import tarfile
from functools import partial
from itertools import count
from pathlib import Path

import numpy as np
import pytest

from dmtl import join, load, spawn
from dmtl.formats import host_files
from dmtl.formats._archives import Stamp
from dmtl.formats._run_files import choose_files, compute_start_key
from dmtl.formats.host_files import HostFiles
from dmtl.results.scores.reader import read_run
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.storage.resumed_loops import append_continuations
from dmtl.results.verdict.ending import _read_last_evaluations
from dmtl.runtime import run_files
from tests.support.commands import dmtl
from tests.support.runs import check_equal
from tests.support.shortcuts import read_rank_states

RUN = ("run", "-q", "--data", "synthetic:rows=20,features=2", "--algorithm", "laplacian", "--rounds", "4")
ROWS = np.ones((1, 2))


@pytest.fixture(params=["stamped", "format 10"])
def on(request, tmp_path, monkeypatch):
    """``on(host, *arguments)`` runs a command on that host, a minute after the last one."""
    monkeypatch.chdir(tmp_path)
    minutes = count()
    if request.param != "stamped":
        monkeypatch.setattr(Stamp, "__str__", lambda stamp: "")

    def run(host, *arguments, code=0):
        now = 1.8e9 + 60 * next(minutes)
        monkeypatch.setattr(host_files, "time", lambda: now)
        for module in (host_files, run_files):
            monkeypatch.setattr(module, "get_host_prefix", lambda: host)
        done = dmtl(*arguments)
        assert done.code == code, done.stderr
        return done

    return run


def collect(*folders):
    for folder in folders:
        shutil.copytree(folder, "all", dirs_exist_ok=True)
    return Path("all")


def report(folder):
    done = dmtl("report", str(folder), "--json")
    (run,) = json.loads(done.stdout)["runs"]
    return (run["ranks"], run["error"], run["defence"]), " ".join(done.stderr.split())


def drop_ranks(folder, host, ranks):
    """Remove some ranks from the files of a host, as if they had run on another one."""
    events = Path(folder, f"{host}.1.jsonl")
    lines = [line for line in events.read_text().splitlines() if line and json.loads(line)["rank"] not in ranks]
    events.write_text("\n".join(lines) + "\n")
    archive = Path(folder, f"{host}.1.tar")
    with tarfile.open(archive) as file:
        members = [(member, file.extractfile(member).read()) for member in file if int(member.name[5:9]) not in ranks]
    archive.write_bytes(
        b"".join(member.tobuf(tarfile.GNU_FORMAT) + data + bytes(-len(data) % 512) for member, data in members)
    )


@pytest.mark.parametrize(
    "flags", [("--ranks", "4", "--byzantine", "1"), ("--byzantine", "1"), ("--rounds", "9")], ids="".join
)
def test_the_later_of_two_jobs_is_read_alone(on, flags):
    on("bert", *RUN, "--ranks", "6", "--out", "first")
    on("anna", *RUN, "--ranks", "6", *flags, "--out", "second")
    folder = collect("first", "second")
    figures, warnings = report(folder)
    assert figures == report("second")[0]
    assert "another run, which are left out: bert.1.jsonl" in warnings
    with pytest.warns(UserWarning, match="another run"):
        predictions = load(folder).predict(ROWS, load(folder).tasks[0])
    assert predictions == load("second").predict(ROWS, load(folder).tasks[0])
    assert "another run" in " ".join(load(folder).summary().notes)
    assert [state[:6] for state in read_rank_states(folder)] == [state[:6] for state in read_rank_states("second")]


def test_the_run_is_that_of_the_configuration_whatever_its_age_and_number(on):
    on("anna", *RUN, "--ranks", "4", "--out", "first")
    for _ in range(2):
        on("bert", *RUN, "--ranks", "6", "--out", "second", "--overwrite")
    assert report(collect("second", "first"))[0] == report("first")[0]


def test_parts_of_two_jobs_are_not_joined(on):
    on("anna", *RUN, "--ranks", "6", "--out", "first")
    on("bert", *RUN, "--ranks", "6", "--byzantine", "1", "--out", "second")
    drop_ranks("first", "anna", range(3))
    drop_ranks("second", "bert", range(3, 6))
    assert [rank.rank for rank in read_run(collect("first", "second")).ranks] == [0, 1, 2]


def test_the_archives_that_an_earlier_job_of_the_same_host_has_left_are_not_used(on):
    on("anna", *RUN, "--ranks", "4", "--out", "first")
    on("anna", *RUN, "--ranks", "4", "--seed", "1", "--out", "second")
    Path("second/anna.1.tar").unlink()  # It has not finished.
    assert not choose_files(collect("first", "second")).members
    assert re.search("no trained models.*another run", dmtl("summary", "all").stderr)


def test_a_mixed_folder_resumes_its_own_run(on):
    on("anna", *RUN, "--ranks", "4", "--seed", "1", "--rounds", "6", "--out", "first")
    on("bert", *RUN, "--ranks", "4", "--out", "second")
    resume = ("run", "--resume", str(collect("first", "second")), "--rounds", "8")
    assert "different runs" in on("anna", *resume, code=5).stderr
    on("carl", *resume)
    on("carl", *RUN, "--ranks", "4", "--rounds", "8", "--out", "calm")
    check_equal(Path("all"), Path("calm"), 4)
    assert {state.round for state in read_rank_states("all")} == {8}


@pytest.mark.parametrize("has_hidden_files", [True, False])
def test_results_from_before_a_resume_are_left_out(on, has_hidden_files):
    on("carl", *RUN, "--ranks", "4", "--out", "run")
    on("bert", "run", "--resume", "run", "--rounds", "6")
    for marker in [] if has_hidden_files else Path("run").glob(".start-*"):
        marker.unlink()
    on("anna", "run", "--resume", "run", "--rounds", "8")
    whole = load("run")
    drop_ranks("run", "anna", (2, 3))
    part = load("run")
    assert part.tasks == whole.tasks[:2]
    with pytest.warns(UserWarning, match="ranks 2, 3 in run are from before the run last resumed"):
        assert part.predict(ROWS, part.tasks[0]) == whole.predict(ROWS, part.tasks[0])
    assert [(rank.rank, rank.round) for rank in read_run("run").ranks] == [(0, 8), (1, 8)]
    assert [state.state for state in read_rank_states("run")] == ["ended", "ended", "waiting", "waiting"]
    assert set(part.history["task"]) == set(part.tasks)


def test_the_earlier_models_serve_with_a_warning_until_a_resumed_run_has_finished(on):
    on("anna", *RUN, "--ranks", "4", "--out", "run")
    before = load("run")
    on("bert", "run", "--resume", "run", "--rounds", "8")
    Path("run/bert.1.tar").unlink()
    with pytest.warns(UserWarning, match="no rank has finished here since"):
        assert load("run").predict(ROWS, before.tasks[0]) == before.predict(ROWS, before.tasks[0])
    assert all(rank.model is None for rank in read_run("run").ranks)


def test_starts_without_numbers_are_told_apart_by_round_and_time(tmp_path, monkeypatch):
    starts = {0: [(0, None), (100, 4), (200, 9)], 1: [(1, None), (101, 4)], 2: [(0, None), (99, 4), (198, 8)]}
    for rank, own in starts.items():
        monkeypatch.setattr(host_files, "get_host_prefix", lambda rank=rank: f"host{rank}")
        files = HostFiles(tmp_path, 1)
        for time, resumed in own:
            monkeypatch.setattr(host_files, "time", lambda time=time: time)
            files.log(rank, {"event": "start", "resumed": resumed})
        if rank == 0:  # It dies and returns, which is no new start of the others.
            monkeypatch.setattr(host_files, "time", lambda: 900)
            files.log_all([(0, {"event": "start", "resumed": 12}), (0, {"event": "joined"})])
        files.close()
    assert choose_files(tmp_path).outdated_ranks == [1]


@pytest.mark.parametrize("hosts", [("anna", "bert", "carl"), ("carl", "bert", "anna"), ("bert", "anna", "bert")])
def test_a_run_that_moves_to_hosts_with_slower_clocks_reads_as_one_that_stayed(hosts, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first = (*RUN, "--ranks", "3", "--eval-every", "1")
    assert dmtl(*first, "--rounds", "12", "--out", "stayed").code == 0
    for index, host in enumerate(hosts):
        monkeypatch.setattr(host_files, "time", lambda index=index: 1.8e9 - 3600 * index)
        for module in (host_files, run_files):
            monkeypatch.setattr(module, "get_host_prefix", lambda host=host: host)
        later = ("run", "-q", "--resume", "moved", "--rounds", str(4 + 4 * index))
        assert dmtl(*(later if index else (*first, "--out", "moved"))).code == 0
    events = read_events(read_rank_logs(Path("moved"))[0])[0]
    assert [event.get("resumed") for event in events if event["event"] == "start"] == [None, 4, 8]
    assert report("moved") == report("stayed")
    assert [state[:6] for state in read_rank_states("moved")] == [state[:6] for state in read_rank_states("stayed")]
    for last_round in (3, 7, 8, 12):
        assert _read_last_evaluations(read_rank_logs(Path("moved")), last_round)[0]["round"] == last_round
    assert {model.stamp.number for model in choose_files(Path("moved")).models.values()} == {3}
    assert load("moved").predict(ROWS, load("moved").tasks[0]) == load("stayed").predict(ROWS, load("moved").tasks[0])


def test_the_returns_of_a_rank_are_ordered_by_round_and_unnumbered_starts_by_time():
    starts = [{"event": "start", "resumed": 20, "time": 1.0}, {"event": "start", "resumed": 10, "time": 2.0}]
    assert max(starts, key=compute_start_key)["resumed"] == 10
    assert max(({**start, "start_number": 1} for start in starts), key=compute_start_key)["resumed"] == 20


def test_the_starts_of_a_loop_are_joined_in_their_order_whatever_their_clocks_and_rounds(tmp_path, monkeypatch):
    def train(subfolder, exchanges):
        with join(out=str(tmp_path)) as peer:
            peer.begin_in(str(tmp_path / subfolder))
            for _ in range(exchanges):
                peer.average(np.ones(1))

    for index, (subfolder, exchanges) in enumerate([("", 4), ("from-4", 4), ("from-8", 0), ("from-2", 3)]):
        monkeypatch.setattr(host_files, "time", lambda index=index: 1e9 - 3600 * index)
        spawn(partial(train, subfolder, exchanges), ranks=2)
        last_event = read_events(append_continuations(tmp_path, read_rank_logs(tmp_path))[0])[0][-1]
        assert (last_event["event"], last_event["round"]) == ("end", int(subfolder[5:] or 0) + exchanges)
