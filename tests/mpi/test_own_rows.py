"""The rows of a task stay on its rank: no other one opens them, and the models are those of a run that has all."""

from __future__ import annotations

import ctypes
import os
import re
import struct
import sys
from pathlib import Path

import numpy as np
import pytest

from tests.support.commands import dmtl
from tests.support.runs import final

pytestmark = pytest.mark.mpi
pytest.importorskip("pandas", reason="tables are read by the optional package pandas")

OPENED = 0x20
"""the event IN_OPEN of inotify(7)"""
TASKS = ("b", "a10", "a9")


def rows(task, seed):
    """Rows with a text and a class that not every task has."""
    rng = np.random.default_rng(seed)
    kinds, names = ["uv", "vw", "u"][seed], ["low", "mid", "top"][: 2 + seed % 2]
    return [
        f"{task},{10 * rng.standard_normal():.3f},{rng.choice([*kinds])},{names[k % len(names)]}"
        for k in range(12 + seed)
    ]


def write_table(path):
    lines = [line for seed, task in enumerate(TASKS) for line in rows(task, seed)]
    path.write_text("\n".join(["task,size,kind,y", *np.random.default_rng(0).permutation(lines)]) + "\n")


def write_folder(folder):
    folder.mkdir(parents=True)
    for seed, task in enumerate(TASKS):
        lines = ["size,kind,y", *(line.partition(",")[2] for line in rows(task, seed))]
        (folder / f"{task}.csv").write_text("\n".join(lines) + "\n")


class Opened:
    """Which files are opened, as the operating system tells it."""

    def __init__(self, files):
        self._libc = ctypes.CDLL(None, use_errno=True)
        if not hasattr(self._libc, "inotify_init1"):
            pytest.skip("this system has no inotify")
        self._queue = self._libc.inotify_init1(os.O_NONBLOCK)
        self._names = {self._libc.inotify_add_watch(self._queue, bytes(file), OPENED): file for file in files}

    def read(self):
        files = set()
        while True:
            try:
                events = os.read(self._queue, 2**16)
            except BlockingIOError:
                os.close(self._queue)
                return files
            while events:
                watch, _, _, length = struct.unpack_from("iIII", events)
                files.add(self._names[watch])
                events = events[16 + length :]


def models(folder):
    return [final(folder, rank)["model.x"] for rank in range(3)]


def test_no_rank_opens_the_files_of_others_and_the_models_are_those_of_one_process(mpirun, tmp_path):
    command = ("-q", "--data", "file:tasks,categories=onehot", "--rounds", "30", "--topology", "complete")
    command = (*command, "--algorithm", "trace-norm", "--out", str(tmp_path / "out"))
    folders = [tmp_path / f"site{rank}" for rank in range(3)]
    for folder in folders:
        write_folder(folder / "tasks")
    opened = Opened([file for folder in folders for file in (folder / "tasks").iterdir()])
    start = (sys.executable, "-m", "dmtl", "run", *command)
    others = [part for folder in folders[1:] for part in (":", "-n", "1", "-wdir", str(folder), *start)]
    done = mpirun(1, *start[1:], *others, launcher=("-wdir", str(folders[0])))
    assert done.returncode == 0, done.stderr
    files = opened.read()
    assert {file.relative_to(tmp_path).as_posix() for file in files} == {
        "site0/tasks/a9.csv",
        "site1/tasks/a10.csv",
        "site2/tasks/b.csv",
    }
    ours = models(tmp_path / "out")
    alone = dmtl(
        "run", *command[:2], f"file:{folders[0] / 'tasks'},categories=onehot", *command[3:-1], str(tmp_path / "alone")
    )
    assert alone.code == 0, alone.stderr
    assert all(map(np.array_equal, ours, models(tmp_path / "alone")))


@pytest.mark.parametrize("suffix", ["csv", "parquet"])
def test_a_table_of_all_tasks_gives_the_same_models_with_chosen_settings(shared_job, tmp_path, suffix):
    write_table(tmp_path / "all.csv")
    if suffix == "parquet":
        pandas, _ = pytest.importorskip("pandas"), pytest.importorskip("pyarrow")
        pandas.read_csv(tmp_path / "all.csv").to_parquet(tmp_path / "all.parquet")
    data = f"{tmp_path / 'all'}.{suffix},categories=onehot"
    command = ("run", "-q", "--data", data, "--algorithm", "laplacian", "--tune", "l2=0.01:0.1", "--out")
    shared_job(3, *command, str(tmp_path / "out"))
    alone = dmtl(*command, str(tmp_path / "alone"))
    assert alone.code == 0, alone.stderr
    assert all(map(np.array_equal, models(tmp_path / "out"), models(tmp_path / "alone")))


def test_ranks_beside_a_two_faced_one_choose_settings_and_end_as_in_one_process(shared_job, tmp_path):
    write_table(tmp_path / "all.csv")
    attack = ("--byzantine", "1,", "--attack", "two-faced", "--screen", "median", "--tune", "l2=0.01:0.1")
    attack += ("--set", "truthful_scales=false")
    command = ("run", "--data", f"{tmp_path / 'all.csv'},categories=onehot", "--algorithm", "laplacian", *attack)
    done = shared_job(3, *command, "--out", str(tmp_path / "out"))
    assert "chosen by this rank" in done.stderr
    assert "goes on without" not in done.stderr
    alone = dmtl(*command, "--out", str(tmp_path / "alone"))
    assert alone.code == 0, alone.stderr
    assert all(map(np.array_equal, models(tmp_path / "out"), models(tmp_path / "alone")))


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        (
            lambda file: file.write_text("size,other,y\n1,2,0.5\n3,4,1.5\n"),
            r"rank 2 \('site \(2\)'\) .*'kind', 'other'",
        ),
        (Path.unlink, "there is no file"),
    ],
    ids=["other columns", "no file"],
)
def test_a_rank_whose_file_does_not_fit_leaves_no_other_waiting(mpirun, tmp_path, monkeypatch, fault, message):
    monkeypatch.chdir(tmp_path)  # the site writes its log there
    for rank in range(3):
        (tmp_path / f"{rank}").mkdir()
        (tmp_path / f"{rank}/site.csv").write_text("size,kind,y\n1,2,0.5\n3,4,1.5\n5,7,2.5\n")
    fault(tmp_path / "2/site.csv")
    data = str(tmp_path / "{rank}/site.csv")
    done = mpirun(3, "-m", "dmtl", "run", "--data", f"file:{data}", "--rounds", "3", "--out", str(tmp_path / "out"))
    assert done.returncode == 2, done.stderr
    assert done.stderr.count("error") == 1, done.stderr
    assert re.search(message, done.stderr), done.stderr


def run_with_secret(secret, *arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DMTL_SITE_SECRET", secret)
        return dmtl(*arguments)


@pytest.mark.parametrize("secret", ["", "0123456789abcdef" * 2], ids=["no secret", "secret"])
def test_ranks_have_the_noise_of_a_simulation_only_if_it_knows_their_secret(shared_job, secret, tmp_path):
    """All ranks know the seed, so noise from it would not protect their rows."""
    method = "private-coordinate-descent:epsilon=0.5,step_size=0.1"
    run = ("run", "--data", "synthetic:rows=20,features=4", "--algorithm", method, "--rounds", "2")
    job = shared_job(2, run_with_secret, secret, *run, "--out", str(tmp_path / "job"))
    assert "not private" not in job.stderr
    assert run_with_secret(secret, *run, "--ranks", "2", "--out", str(tmp_path / "simulated")).code == 0
    for rank in range(2):
        real, simulated = (final(tmp_path / name, rank)["model.x"] for name in ("job", "simulated"))
        assert (real == simulated).tolist() == [bool(secret)] * len(real)
