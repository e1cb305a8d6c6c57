"""Named sites have the same ranks, attackers and models under MPI as in one process."""

import numpy as np
import pytest

from dmtl.results.scores.reader import read_run
from tests.support.commands import dmtl
from tests.support.named_sites import NODES, SITES, write_sites

pytestmark = pytest.mark.mpi


@pytest.mark.parametrize(
    ("data", "attackers", "order"),
    [
        ("rows.csv", "Birr", SITES),
        ("sites", "Birr", SITES),
        ("sites", "1,", NODES),
        ("rank-{rank}.csv", "Birr", SITES),
        ("rank-{rank}.csv", "0,", SITES),
    ],
)
def test_processes_agree_with_the_simulator(data, attackers, order, shared_job, tmp_path):
    write_sites(tmp_path)
    command = ["run", "--topology", str(tmp_path / "ring.edges"), "--ranks", "6"]
    command += ["--algorithm", "laplacian", "--rounds", "5", "--byzantine", attackers, "--out"]
    on_mpi = shared_job(2, *command, str(tmp_path / "job"), "--data", f"file:{tmp_path / data}")
    settings = ["--data", str(tmp_path / "sites")]
    if "{rank}" in data:  # Such a path implies the minimum count.
        settings = ["--data", f"{tmp_path / 'sites'},min_count=3", "--set", "rank_order=tasks"]
    for done in (on_mpi, dmtl(*command, str(tmp_path / "one"), *settings)):
        assert "; Birr sends negated messages\n" in done.stderr
    job, one = (read_run(tmp_path / name).ranks for name in ("job", "one"))
    assert [rank.label for rank in job] == order
    assert {order[source] for source in job[order.index("Birr")].sources} == {"Malin", "Valentia"}
    assert np.array_equal([rank.model for rank in job], [rank.model for rank in one])
