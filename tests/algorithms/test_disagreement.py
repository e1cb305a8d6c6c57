"""The disagreement of a primal-dual method is the distance between its models, although its messages may be duals."""

import numpy as np
import pytest

import dmtl
from dmtl.results.scores.reader import read_run
from dmtl.results.verdict.metrics import compute_series

pytestmark = pytest.mark.filterwarnings("ignore")


@pytest.mark.parametrize(
    ("method", "rounds", "tolerance"),
    [
        ("pdmm", 20, 0.5),
        ("pdmm:rho=30", 40, 0.5),
        ("pdmm:cap=0.1", 200, 0.01),
        ("mocha", 100, 0.01),
        ("mocha:cap=0.01", 20, 0.05),
    ],
)
def test_the_curve_ends_at_the_distance_between_neighbouring_models(method, rounds, tolerance, tmp_path):
    result = dmtl.simulate("ring", "synthetic", method, ranks=8, rounds=rounds, out=tmp_path / "run", baseline=False)
    models = np.array([state.x for state in result.states])
    distance = np.sqrt(np.mean(np.sum((models - np.roll(models, 1, axis=0)) ** 2, axis=1)))
    curve = compute_series(read_run(tmp_path / "run")).disagreement
    assert np.isfinite(curve[1:]).all()
    assert curve[-1] == pytest.approx(distance, rel=tolerance)
