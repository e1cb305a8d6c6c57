"""Torch modules on MPI ranks: the models of the simulator, to the last bit."""

from __future__ import annotations

import pytest

from tests.support.runs import final

pytest.importorskip("torch", reason="PyTorch is not installed: pip install 'dmtl[torch]'")
pytestmark = pytest.mark.mpi

NETS = """
from torch import nn

def dropping(features, classes):
    convolution = nn.Sequential(nn.Unflatten(1, (1, 8, 8)), nn.Conv2d(1, 4, 3), nn.ReLU(), nn.Flatten())
    return nn.Sequential(convolution, nn.Dropout(0.3), nn.Linear(144, classes))
"""


def test_models_on_mpi_are_bitwise_those_of_the_simulator(shared_job, tmp_path):
    from dmtl.cli.main import cli

    (tmp_path / "nets.py").write_text(NETS)
    run = ("run", "--data", "digits", "--algorithm", "diffusion:step_size=0.1", "--topology", "path", "--rounds", "6")
    task = ("--task", f"torch:{tmp_path}/nets.py:dropping,batch=16", "--private", "2", "--dtype", "float32", "--quiet")
    shared_job(2, *run, *task, "--out", str(tmp_path / "mpi"))
    assert not cli.main([*run, *task, "--ranks", "2", "--out", str(tmp_path / "one")], standalone_mode=False)
    for rank in range(2):
        ours, theirs = (final(tmp_path / name, rank) for name in ("mpi", "one"))
        assert ours.keys() == theirs.keys()
        assert all(ours[key].tobytes() == theirs[key].tobytes() for key in ours)
