"""Real ranks never draw privacy noise from the seed, which all of them know."""

import pytest

from tests.mpi.jobs import DATA
from tests.support.commands import dmtl
from tests.support.runs import final

pytestmark = pytest.mark.mpi

RUN = (*DATA, "--algorithm", "private-coordinate-descent:epsilon=0.5,step_size=0.1", "--rounds", "2")


@pytest.mark.parametrize("secret", ["", "0123456789abcdef" * 2], ids=["no secret", "secret"])
def test_ranks_have_the_noise_of_a_simulation_only_if_it_knows_their_secret(mpirun, secret, tmp_path, monkeypatch):
    monkeypatch.setenv("DMTL_SITE_SECRET", secret)
    job = mpirun(2, *RUN, "--out", str(tmp_path / "job"))
    assert job.returncode == 0, job.stderr
    assert "not private" not in job.stderr
    assert dmtl(*RUN[RUN.index("run") :], "--ranks", "2", "--out", str(tmp_path / "simulated")).code == 0
    for rank in range(2):
        real, simulated = (final(tmp_path / name, rank)["model.x"] for name in ("job", "simulated"))
        assert (real == simulated).tolist() == [bool(secret)] * len(real)
