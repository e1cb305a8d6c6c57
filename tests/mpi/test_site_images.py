"""Ranks that read only their own images reach the models of one process that reads all."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from tests.support import commands

pytestmark = pytest.mark.mpi


@pytest.mark.parametrize("data", [("sites/{rank}.npz", "--ranks", "2"), ("sites",), ("sites", "--tasks", "1-2")])
def test_models_are_bitwise_those_of_the_simulator(data, shared_job, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sites").mkdir()
    x = np.random.default_rng(0).integers(0, 256, (3, 30, 5, 6, 3), np.uint8)
    for site, images in enumerate((x[0], x[1].transpose(0, 3, 1, 2) / np.float32(255), x[2])):
        np.savez(f"sites/{site}.npz", x=images, y=np.arange(30) % 2 + site, group=np.arange(30) // 3)
    run = ("run", "--data", *data, "--rounds", "4", "--quiet", "--out")
    shared_job(2, *run, "mpi")
    assert commands.dmtl(*run, "one").code == 0
    job, simulated = map(dmtl.load, ("mpi", "one"))
    assert job.tasks == simulated.tasks
    for task in job.tasks:
        assert job.model(task).facts == simulated.model(task).facts
        assert np.array_equal(job.model(task).models, simulated.model(task).models)
