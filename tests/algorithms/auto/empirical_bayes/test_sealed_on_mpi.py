"""Wide tasks with a file for each site, on real ranks."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl import Trained
from tests.support.commands import dmtl

pytestmark = pytest.mark.mpi


@pytest.mark.parametrize("features", [130, 410], ids=["records", "records-and-gossip"])
def test_sites_on_mpi_ranks_have_the_bits_of_the_simulation(features, shared_job, tmp_path):
    rng = np.random.default_rng(0)
    header = ",".join([*(f"x{column}" for column in range(features)), "y"])
    for site in range(4):
        x = rng.normal(size=(30, features)) + (features > 400) * rng.normal(size=(30, 1))
        rows = np.c_[x, x[:, :2].sum(axis=1) > 0]
        np.savetxt(tmp_path / f"{site}.csv", rows, "%.4g", delimiter=",", header=header, comments="")
    options = ["--data", f"file:{tmp_path}/{{rank}}.csv,target=y", "--algorithm", "auto", "--topology", "complete"]
    options += ["--ranks", "4", "--byzantine", "1", "--attack", "forge", "--link", "drop=0.1"]
    shared_job(4, "run", *options, "--out", str(tmp_path / "mpi"))
    assert dmtl("run", *options, "--out", str(tmp_path / "local")).code == 0
    on_mpi, simulated = (Trained(tmp_path / name) for name in ("mpi", "local"))
    assert on_mpi.facts.method == "empirical-bayes"
    for task in simulated.tasks:
        np.testing.assert_array_equal(on_mpi.model(task).models, simulated.model(task).models)
