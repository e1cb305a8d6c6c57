"""Under error feedback, the methods that scale their features repeat the first message until it has arrived well."""

from dataclasses import replace

import numpy as np
import pytest

import dmtl
from dmtl.study.kept import build_linear_task
from tests.algorithms.auto.empirical_bayes.test_empirical_bayes import drawn
from tests.support import commands

pytestmark = pytest.mark.filterwarnings("ignore:.* is finished after")

METHODS = ["empirical-bayes", "laplacian:strength=auto"]


def simulate(algorithm, rounds, compressor=None):
    """Return a run on tasks whose intercepts dwarf their slopes, of which only the first differs."""
    rng = np.random.default_rng(0)
    tasks = [
        build_linear_task(replace(data, y=50 + rank * data.x[:, 0] + rng.normal(size=25)))
        for rank, data in enumerate(drawn(rows=25, ranks=5))
    ]
    return dmtl.simulate("complete", tasks, algorithm, rounds=rounds, compressor=compressor, curves=False)


@pytest.mark.parametrize(("algorithm", "field"), list(zip(METHODS, ["feature_scales", "scales"], strict=True)))
def test_four_bits_give_the_scales_of_exact_messages(algorithm, field):
    exact, rounded = (
        np.array([getattr(state.model, field) for state in result.states])
        for result in (simulate(algorithm, 1), simulate(algorithm, 6, "quantise:bits=4"))
    )
    assert exact[:, 0].min() > 2
    np.testing.assert_allclose(rounded, exact, rtol=0.01)


@pytest.mark.parametrize(
    ("algorithm", "compressor"),
    [(METHODS[1], "bfloat16"), ("laplacian:strength=1", "quantise")],
)
def test_other_runs_begin_at_once(algorithm, compressor):
    assert (simulate(algorithm, 1, compressor).models != simulate(algorithm, 5, compressor).models).any()


@pytest.mark.mpi
@pytest.mark.parametrize("algorithm", METHODS)
def test_mpi_ranks_continue_a_run_that_ended_while_it_repeated(algorithm, shared_job, tmp_path):
    options = "--data synthetic:rows=30,features=5 --ranks 4 --topology complete --screen auto --compress quantise"
    for rounds in ("3", "15"):
        words = ["--algorithm", algorithm, "--rounds", rounds, "--out", str(tmp_path / rounds)]
        done = commands.dmtl("run", *options.split(), *words)
        assert done.code == 0, done.stderr
    shared_job(4, "run", "--resume", str(tmp_path / "3"), "--rounds", "15")
    continued, whole = (dmtl.Trained(tmp_path / rounds) for rounds in ("3", "15"))
    for task in whole.tasks:
        np.testing.assert_array_equal(continued.model(task).models, whole.model(task).models)
