"""Ranks that read their own data find a void bound together."""

import numpy as np
import pytest

from tests.support.commands import dmtl
from tests.support.runs import final

pytestmark = pytest.mark.mpi


def test_ranks_give_the_warning_and_the_models_of_one_process(shared_job, tmp_path):
    options = "run --data synthetic:rows=10,features=14 --ranks 4 --topology ring --algorithm dadmm --screen median"
    command = [*options.split(), "--byzantine", "1", "--attack", "mirror", "--rounds", "10", "--out"]
    runs = shared_job(4, *command, str(tmp_path / "mpi")), dmtl(*command, str(tmp_path / "one"))
    there, here = ([line for line in done.stderr.splitlines() if "this run has no guarantee" in line] for done in runs)
    assert len(there) == 1, runs[0].stderr
    assert there == here
    for rank in range(4):
        np.testing.assert_array_equal(*(final(tmp_path / name, rank)["model.x"] for name in ("mpi", "one")))
