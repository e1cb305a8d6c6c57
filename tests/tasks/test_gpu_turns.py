"""The ranks of a machine and the workers of a study take its GPUs in turn. PyTorch is told that there are three."""

import os
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

import dmtl
from dmtl.study._single_run import Done
from dmtl.study._workers import _find_free_turn, compute_runs
from dmtl.tasks.gpus import choose_device
from tests.support.waiting import wait_until

CUDA = SimpleNamespace(is_available=lambda: True, device_count=lambda: 3, is_initialized=lambda: False)


def name_device(key, settings):
    """Return the devices of a run, once two runs have begun."""
    folder = Path(settings["folder"])
    (folder / key).touch()
    wait_until(lambda: len(os.listdir(folder)) == 2)
    with patch.dict(sys.modules, torch=SimpleNamespace(cuda=CUDA)):
        return Done(key, [{"auto": choose_device("auto"), "stated": choose_device("cuda:2")}])


def test_the_workers_of_a_study_take_different_gpus_unless_one_is_stated(tmp_path):
    runs = {key: {"folder": str(tmp_path)} for key in "ab"}
    rows = [run.rows[0] for run in compute_runs(runs, 2, name_device)]
    assert {row["auto"] for row in rows} == {"cuda:0", "cuda:1"}
    assert {row["stated"] for row in rows} == {"cuda:2"}


def test_a_new_worker_takes_a_turn_that_no_other_process_of_the_machine_has(monkeypatch):
    assert _find_free_turn({0, 2}) == 1
    monkeypatch.setattr("dmtl.study._workers.detect_launcher", lambda: SimpleNamespace(name="Open MPI"))
    monkeypatch.setenv("OMPI_COMM_WORLD_LOCAL_RANK", "1")
    monkeypatch.setenv("OMPI_COMM_WORLD_LOCAL_SIZE", "4")
    assert [_find_free_turn(set()), _find_free_turn({1})] == [1, 5]


def test_the_ranks_of_spawn_take_the_gpus_in_turn(monkeypatch):
    pytest.importorskip("torch")
    monkeypatch.setattr("dmtl.tasks.gpus.import_torch", lambda: SimpleNamespace(cuda=CUDA))

    def train():
        with dmtl.join() as peer:
            return peer.local_rank, str(peer.device)

    assert dmtl.spawn(train, ranks=4) == [(0, "cuda:0"), (1, "cuda:1"), (2, "cuda:2"), (3, "cuda:0")]
