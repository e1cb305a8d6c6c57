"""The estimators and ``simulate`` on the matrices of scipy.sparse."""

from __future__ import annotations

import tracemalloc

import numpy as np
import pytest
from scipy import sparse

pytest.importorskip("sklearn")

import dmtl
from dmtl import MultiTaskClassifier, MultiTaskRegressor


def draw_rows(columns, rows=240, seed=0):
    rng = np.random.default_rng(seed)
    frequent = rng.normal(size=(rows, 20)) * (rng.random((rows, 20)) < 0.5)
    x = sparse.hstack([frequent, sparse.random(rows, columns - 20, 10 / columns, random_state=rng)], format="csr")
    return x, frequent[:, :3].sum(axis=1) + 0.1 * rng.normal(size=rows), np.arange(rows) % 4


@pytest.mark.parametrize("kind", [sparse.csr_matrix, sparse.csc_array, sparse.coo_matrix])
def test_sparse_and_dense_rows_get_the_same_predictions(kind):
    x, y, tasks = draw_rows(30)
    model = MultiTaskRegressor("auto").fit(kind(x), y, tasks)
    predicted = model.predict(kind(x), tasks)
    np.testing.assert_allclose(predicted, model.predict(x.toarray(), tasks), atol=1e-10)
    assert np.mean((predicted - y) ** 2) < 0.02


def test_a_column_of_a_sparse_matrix_may_name_the_tasks():
    x, y, tasks = draw_rows(30)
    with_tasks = sparse.hstack([tasks[:, None], x])
    model = MultiTaskClassifier("auto", task=0).fit(with_tasks, y > 0)
    assert len(model.tasks_) == 4
    assert model.score(with_tasks, y > 0) > 0.85


def test_wide_rows_are_never_made_dense():
    x, y, tasks = draw_rows(10_000, rows=1000)
    tracemalloc.start()
    model = MultiTaskRegressor("auto").fit(x[:800], y[:800], tasks[:800])
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 800 * 10_000 * 8 * 0.75
    assert np.mean((model.predict(x[800:], tasks[800:]) - y[800:]) ** 2) < 0.05


def test_simulate_keeps_wide_rows_sparse_and_leaves_them_unchanged():
    x, y, _ = draw_rows(10_000, rows=500)
    stored_entries = x.data.copy()
    tasks = [(x[rank:400:4], y[rank:400:4], x[400:].tocoo(), y[400:]) for rank in range(4)]
    tracemalloc.start()
    result = dmtl.simulate("complete", tasks, "local:best=true")
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 800 * 10_000 * 8 * 0.75
    np.testing.assert_array_equal(x.data, stored_entries)
    predicted = result.predict(x[400:], 1)
    np.testing.assert_allclose(predicted, result.predict(x[400:].toarray(), 1), atol=1e-10)
    assert np.mean((predicted - y[400:]) ** 2) < 0.05
    x.data[0] = np.inf
    with pytest.raises(dmtl.ConfigError, match="infinite"):
        dmtl.simulate("complete", [(x, y)] * 2)
