"""The run folder: which files a run writes, what it overwrites, and what remains when writing fails."""

from __future__ import annotations

import json
import os
import resource
import signal
import subprocess
import sys

import numpy as np
import pytest

from dmtl.formats.host_files import HostFiles, get_host_prefix
from dmtl.results.storage.files import read_events, read_rank_logs
from dmtl.results.storage.folder import EventLog
from tests.support.commands import dmtl
from tests.support.shortcuts import find_run_members

SMALL = ("run", "-q", "--data", "synthetic:rows=12,features=3", "--algorithm", "diffusion")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_a_run_writes_configuration_graph_events_and_final_states(tmp_path):
    flags = ("--ranks", "4", "--topology", "ring", "--rounds", "30", "--byzantine", "1,", "--attack", "silent")
    assert dmtl(*SMALL, *flags, "--name", "first") == (0, "", "")
    (folder,) = (tmp_path / "runs").iterdir()
    assert folder.name.startswith("first-")
    assert len(folder.name) == len("first-") + 8
    files = {f"{get_host_prefix()}.1.{kind}" for kind in ("jsonl", "tar")}
    assert {path.name for path in folder.iterdir()} == {".start-0001", "config.toml", "graph.json"} | files
    (start, *rounds, end), invalid = read_events(read_rank_logs(folder)[2])
    assert (start["event"], start["versions"]["numpy"], end["event"], invalid) == ("start", np.__version__, "end", 0)
    first, last = rounds[0], rounds[-1]
    assert (first["round"], first["rejected"], first["status"], first["distance"]) == (0, 0, [], [])
    assert (last["round"], last["rejected"], last["bytes"]) == (30, 1, 30 * 2 * 4 * 8)
    assert last["status"] == ["rejected: absent", "kept"]
    assert len(last["trust"]) == len(last["age"]) == len(last["distance"]) == 2


def test_bytes_are_those_of_the_links_that_were_active(tmp_path):
    """Each rank has seven links, and sends on two of them in a round."""
    assert dmtl(*SMALL, "--ranks", "8", "--topology", "epidemic:s=2", "--rounds", "30", "--out", "run")[0] == 0
    for log in read_rank_logs(tmp_path / "run").values():
        assert read_events(log)[0][-2]["bytes"] == 30 * 2 * 4 * 8


def test_existing_results_are_kept_unless_the_user_overwrites_them(tmp_path):
    flags = ("--rounds", "3", "--out", "here", "--ranks")
    folder = tmp_path / "here"
    assert dmtl(*SMALL, *flags, "4").code == 0
    (folder / "notes.txt").write_text("mine")
    before = {path.name: path.read_bytes() for path in folder.iterdir()}
    again = dmtl(*SMALL, *flags, "4", "--seed", "1")
    assert again.code == 5
    assert "here has results already" in again.stderr
    assert {path.name: path.read_bytes() for path in folder.iterdir()} == before
    assert dmtl(*SMALL, *flags, "3", "--seed", "1", "--overwrite").code == 0
    assert [path.name for path in folder.glob("*.jsonl")] == [f"{get_host_prefix()}.2.jsonl"]
    assert list(read_rank_logs(folder)) == [0, 1, 2]
    assert list(find_run_members(folder)) == [
        f"rank-000{rank}.{kind}" for rank in range(3) for kind in ("npz", "safetensors")
    ]
    assert (folder / "notes.txt").read_text() == "mine"


@pytest.mark.parametrize("out", ["file", "file/deeper"])
def test_a_folder_that_cannot_be_made_is_named(tmp_path, out):
    (tmp_path / "file").write_text("")
    done = dmtl(*SMALL, "--rounds", "3", "--out", out)
    assert done.code == 5
    assert done.stderr.startswith("dmtl: error: ")
    assert out in done.stderr


def limit_file_size() -> None:
    """Make writes of this process fail beyond 32 kB per file, as on a full disk."""
    signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    resource.setrlimit(resource.RLIMIT_FSIZE, (2**15, 2**15))


def test_a_full_disk_ends_the_run_and_complete_events_remain(tmp_path):
    command = [sys.executable, "-m", "dmtl", *SMALL, "--rounds", "300", "--eval-every", "1", "--out", "out"]
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    done = subprocess.run(command, capture_output=True, text=True, preexec_fn=limit_file_size, env=environment)
    assert done.returncode == 5, done.stderr
    assert "cannot write to out: " in done.stderr
    for rank in range(8):
        events, invalid = read_events(read_rank_logs(tmp_path / "out")[rank])
        assert invalid <= 1
        rounds = [event["round"] for event in events if event["event"] == "round"]
        assert rounds == list(range(len(rounds)))
        assert len(rounds) > 5


def test_values_that_json_lacks_become_null(tmp_path):
    with EventLog(tmp_path, 7) as log:
        log.write("round", loss=float("nan"), trust=np.array([1.0, np.inf]), age=np.array([-1]), ok=np.bool_(True))
    line = (tmp_path / "rank-0007.jsonl").read_text()
    assert json.loads(line) == {"event": "round", "loss": None, "trust": [1.0, None], "age": [-1], "ok": True}


def test_a_rank_that_is_killed_while_it_writes_costs_the_others_nothing(tmp_path):
    """Whatever it leaves of a line or of a state, at any byte."""
    files = HostFiles(tmp_path, 1)
    files.log(5, {"event": "start"})
    files.add("rank-0005.npz", b"5" * 700)
    line, state = ((tmp_path / f"{get_host_prefix()}.1.{kind}").read_bytes() for kind in ("jsonl", "tar"))
    for number, cut in enumerate((1, 20, len(line) - 1, 300, 512, 900, len(state) - 1)):
        for kind, content in (("jsonl", line), ("tar", state)):
            with (tmp_path / f"{get_host_prefix()}.1.{kind}").open("ab") as file:
                file.write(content.replace(b"5", b"6")[:cut])
        files.log(number, {"event": "end"})
        files.add(f"rank-{number:04d}.npz", bytes([number]) * 700)
        stored = find_run_members(tmp_path)
        for rank in range(number + 1):
            assert stored[f"rank-{rank:04d}.npz"].read() == bytes([rank]) * 700
            assert read_events(read_rank_logs(tmp_path)[rank])[0][-1]["event"] == "end"


def test_single_ranks_can_be_unpacked(tmp_path):
    assert dmtl(*SMALL, "--rounds", "3", "--out", "here", "--ranks", "3").code == 0
    assert dmtl("unpack", "here", "2", "--out", "apart").code == 0
    apart = {path.name: path for path in (tmp_path / "apart").iterdir()}
    assert set(apart) == {"rank-0002.jsonl", "rank-0002.npz", "rank-0002.safetensors"}
    with np.load(apart["rank-0002.npz"]) as state:
        assert state["round"] == 3
    wrong = dmtl("unpack", "here", "7")
    assert wrong.code == 5
    assert "nothing of rank 7" in wrong.stderr
