"""scikit-learn's searches around an estimator whose tasks are MPI ranks."""

import pytest

pytestmark = pytest.mark.mpi

PROGRAM = """
import dmtl
import numpy as np
from mpi4py import MPI
from sklearn.model_selection import cross_val_score

x = np.random.default_rng(0).normal(size=(20, 2))
rank = MPI.COMM_WORLD.rank
model = dmtl.MultiTaskRegressor(f"laplacian:strength={1 + rank}", topology="complete", rounds=3)
if rank == 0:
    cross_val_score(model, x, x[:, 0], cv=2, n_jobs=2, error_score="raise")
MPI.COMM_WORLD.Barrier()
model.fit(x, x[:, 0])
"""


def test_workers_say_that_they_learn_alone_and_ranks_with_different_values_get_a_remedy(mpirun):
    pytest.importorskip("sklearn", reason="estimators need the optional package scikit-learn")
    done = mpirun(2, "-c", PROGRAM)
    assert done.returncode != 0
    assert "n_jobs=1" in done.stderr
    assert "tune=" in done.stderr
