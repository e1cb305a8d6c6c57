"""The rows that a likelihood hands to a mixed model."""

from __future__ import annotations

import numpy as np
import pytest
from scipy import sparse
from scipy.special import logsumexp

from dmtl.data.pool import Dataset
from dmtl.tasks import LeastSquares, Logistic, Softmax


@pytest.mark.parametrize("layout", [np.asarray, sparse.csr_array])
@pytest.mark.parametrize(
    ("settings", "classes", "family"),
    [
        (LeastSquares(), 0, "gaussian"),
        (LeastSquares(), 2, "gaussian"),
        (Logistic(), 2, "bernoulli"),
        (Softmax(), 3, "categorical"),
    ],
)
def test_the_observations_give_the_misfit_of_the_task(settings, classes, family, layout):
    rng = np.random.default_rng(0)
    x = layout(rng.standard_normal((20, 3)).astype(np.float32))
    y = rng.integers(classes, size=20).astype(float) if classes else rng.standard_normal(20)
    task = settings.build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes))
    w = rng.standard_normal(task.dim)
    rows = task._get_observations()
    scores = rows.x @ w.reshape(4, -1) + rows.offsets[:, None]
    if family == "gaussian":
        losses = (scores[:, 0] - rows.y) ** 2 / 2
    elif family == "bernoulli":
        losses = np.logaddexp(0, scores[:, 0]) - rows.y * scores[:, 0]
    else:
        losses = logsumexp(scores, axis=1) - scores[np.arange(20), rows.y.astype(int)]
    assert rows.family == family
    assert all(type(array) is np.ndarray and array.dtype == np.float64 for array in rows[1:5])
    assert rows.weights @ losses == pytest.approx(task.misfit(w), rel=1e-6)
