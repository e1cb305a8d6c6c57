"""Sparse tables: the same results as their dense twins, and rows that an array could not hold."""

from dataclasses import replace

import numpy as np
import pytest

from dmtl.core.errors import ConfigError
from dmtl.core.task import Clipping, Curved, Proximable, Reweighting, Weighted
from dmtl.data._gaps import describe_observed_values
from dmtl.data.file import File
from dmtl.data.pool import Dataset
from dmtl.data.scale import standardise
from dmtl.data.split import fill_missing_features
from dmtl.planner.plan import plan
from dmtl.results.models.trained import Trained
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.tasks import Hinge, LeastSquares, Logistic, Softmax

sparse = pytest.importorskip("scipy.sparse")
datasets = pytest.importorskip("sklearn.datasets", reason="sparse rows are read by the optional package scikit-learn")


def twins(rows=60, columns=12, classes=0, seed=0):
    """Return the same data with sparse and with dense rows."""
    rng = np.random.default_rng(seed)
    x = sparse.random(rows, columns, density=0.2, random_state=seed, format="csr")
    y = rng.integers(0, classes, rows).astype(float) if classes else x @ rng.standard_normal(columns)
    parts = [(sparse.csr_array(x[part]), y[part]) for part in (slice(40), slice(40, 50), slice(50, None))]
    data = Dataset(*(array for part in parts for array in part), classes=classes)
    return data, replace(data, x=data.x.toarray(), held_x=data.held_x.toarray(), test_x=data.test_x.toarray())


@pytest.mark.parametrize("columns", [12, 70])
@pytest.mark.parametrize(
    ("settings", "classes"), [(LeastSquares(), 0), (Hinge(), 2), (Logistic(), 2), (Softmax(), 3)], ids=repr
)
def test_a_task_of_sparse_rows_is_that_of_the_dense_ones(settings, classes, columns):
    thin, thick = (settings.build(data) for data in twins(columns=columns, classes=classes))
    rng = np.random.default_rng(1)
    w, other = rng.standard_normal((2, thick.dim))
    weights = rng.random(thick.training_rows)
    functions = {
        "loss": lambda task: task.loss(w),
        "grad": lambda task: task.grad(w),
        "batch": lambda task: task.grad(w, np.random.default_rng(2)),
        "halves": lambda task: task.half_grads(np.stack((w, other))),
        "rows": lambda task: task.held_out_losses(np.stack((w, other))),
        "metrics": lambda task: list(task.evaluate(w).values()),
        "predictions": lambda task: task.predictions(w),
    }
    if isinstance(thick, Curved):
        functions["curvature"] = lambda task: task.curvature(w)
        functions["on a basis"] = lambda task: task.curvature_on(w, np.stack((w, other), axis=1))
        functions["smoothness"] = lambda task: task.smoothness
    if isinstance(thick, Proximable):
        functions["prox"] = lambda task: task.prox(w, 0.3)
    if isinstance(thick, Weighted):
        functions["weighted"] = lambda task: task.weighted_grad(w, weights)
    if isinstance(thick, Clipping):
        functions["clipped"] = lambda task: task.clipped_grad(w, 0.1, 2)
    if isinstance(thick, Reweighting):
        functions["reweighted"] = lambda task: task.reweighted_grad(w, np.tanh)
    for name, function in functions.items():
        np.testing.assert_allclose(function(thin), function(thick), rtol=1e-9, atol=1e-9, err_msg=name)


def test_gaps_and_scales_are_those_of_the_dense_rows_without_their_shift():
    data, twin = twins()
    holes = data.x.copy()
    holes.data[::7] = np.nan
    data, twin = replace(data, x=holes), replace(twin, x=holes.toarray())
    row = describe_observed_values(data.x).mean
    np.testing.assert_allclose(describe_observed_values(data.x), describe_observed_values(twin.x), rtol=1e-12)
    data, twin = fill_missing_features(data, row), fill_missing_features(twin, row)
    assert np.array_equal(data.x.toarray(), twin.x)
    scaled, thick = standardise(data).x, standardise(twin).x
    np.testing.assert_allclose(scaled.toarray() - scaled.toarray().mean(axis=0), thick, atol=1e-12)


def test_a_run_and_its_predictions_are_those_of_the_dense_table(tmp_path):
    data, _ = twins(rows=120, columns=30)
    x, y = sparse.vstack([data.x, data.held_x, data.test_x]).tocsr(), np.concatenate([data.y, data.held_y, data.test_y])
    task = np.repeat([1, 2, 3, 4], 30)
    datasets.dump_svmlight_file(x, y, str(tmp_path / "rows.svm"), query_id=task)
    np.savez(tmp_path / "rows.npz", x=x.toarray(), y=y, task=task)
    for algorithm in ("local", "trace-norm", "laplacian:solver=gradient", "mocha"):  # mocha reads single rows
        models = []
        for kind in ("svm", "npz"):
            config = parse_config({"data": f"{tmp_path}/rows.{kind}", "algorithm": algorithm, "standardise": "none"})
            assert isinstance(plan(config).pool.x, np.ndarray) == (kind == "npz" or algorithm == "mocha")
            planned = plan(config)
            models.append([state.model.x for state in run_nodes([planned.node(rank) for rank in range(4)], 40)])
        np.testing.assert_allclose(*models, rtol=1e-7, atol=1e-8)


def test_many_categories_stay_sparse_and_come_back_in_predictions(tmp_path):
    pytest.importorskip("pandas", reason="tables are read by the optional package pandas")
    from click.testing import CliRunner

    from dmtl.cli.main import cli

    rng = np.random.default_rng(0)
    rows = [f"{row % 2},place{rng.integers(900)},{rng.random():.3f},{rng.random():.3f}" for row in range(4000)]
    (tmp_path / "rows.csv").write_text("task,city,a,y\n" + "\n".join(rows) + "\n")
    spec = f"{tmp_path}/rows.csv,categories=onehot"
    pool = File(f"{tmp_path}/rows.csv", categories="onehot").load(0, 0)
    assert not isinstance(pool.x, np.ndarray)
    assert pool.x.nnz <= 2 * 4000
    folder = tmp_path / "run"
    done = CliRunner().invoke(
        cli, ["run", "--data", spec, "--algorithm", "local", "--rounds", "5", "--out", str(folder)]
    )
    assert done.exit_code == 0, done.output
    run = Trained(folder)
    planned = plan(parse_config({"data": spec, "algorithm": "local", "rounds": 5}))
    test = planned._data.get_unscaled_data(1)
    node = planned.node(1)
    expected = node.task.predictions(run.model("1").models[0])
    np.testing.assert_allclose(run.predict(test.test_x, "1"), expected, atol=1e-12)


def test_rows_that_no_array_could_hold_are_refused_in_one_sentence_where_one_is_needed(tmp_path):
    rows = [f"{row % 2} qid:{row // 10 + 1} {row}000000:1.5" for row in range(40)]
    (tmp_path / "rows.svm").write_text("\n".join(rows))
    with pytest.raises(ConfigError, match=r"40 rows and 39,000,001 features, too many .* task 'mlp' needs"):
        plan(parse_config({"data": str(tmp_path / "rows.svm"), "task": "mlp"}))
