"""Attacks and a screen that remember earlier rounds, on MPI ranks."""

import numpy as np
import pytest

from tests.support.commands import dmtl
from tests.support.runs import final

pytestmark = pytest.mark.mpi

WATCHED = "--screen step-clipping:tolerance=0.3 --loss mlp:hidden=8,batch=4 --lr 0.1 --time-varying activation:p=0.8"


@pytest.mark.parametrize(
    "attack",
    ["rewind", "tests.settings.test_function_attack:fade", pytest.param(f"rewind {WATCHED}", id="tolerance")],
)
def test_a_resumed_job_gives_the_models_of_one_process(shared_job, tmp_path, attack):
    options = "run --data synthetic:rows=20,features=3 --ranks 4 --topology complete --byzantine 2 --link drop=0.2"
    command = [*options.split(), "--algorithm", "diffusion", "--attack", *attack.split()]
    dmtl(*command, "--rounds", "8", "--out", str(tmp_path / "one"))
    shared_job(4, *command, "--rounds", "4", "--out", str(tmp_path / "mpi"))
    shared_job(4, "run", "--resume", str(tmp_path / "mpi"), "--rounds", "8", "--trust-code")
    for rank in range(4):
        np.testing.assert_array_equal(*(final(tmp_path / name, rank)["model.x"] for name in ("mpi", "one")))
