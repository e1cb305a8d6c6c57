"""Poisson regression against scikit-learn, and in runs."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

import dmtl
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.data.pool import Dataset, RowValues
from dmtl.tasks import LeastSquares, Poisson
from tests.support.commands import dmtl as command

SLOPES = np.array([0.5, -0.4, 0.3, 0.0, 0.2])


def counts(seed, rows=60, unit=1.0):
    """Return a site's counts over exposures of different sizes; sites differ in their level alone."""
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((rows + 200, 5))
    exposure = rng.lognormal(size=rows + 200)
    y = rng.poisson(exposure * np.exp(x @ SLOPES + 0.3 * rng.standard_normal())).astype(float)
    exposures = RowValues(unit * exposure[:rows], exposure[:0], unit * exposure[rows:])
    return Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:], exposure=exposures)


def test_minimiser_predictions_and_deviance_are_those_of_scikit_learn():
    linear_model = pytest.importorskip("sklearn.linear_model")
    from sklearn.metrics import mean_poisson_deviance

    rng = np.random.default_rng(0)
    data = replace(counts(1), weights=RowValues(rng.uniform(0.2, 3, 60), np.zeros(0), rng.uniform(0.2, 3, 200)))
    task = Poisson(l2=0.0).build(data)
    # A count over an exposure has the likelihood of its rate, with the exposure as a weight.
    oracle = linear_model.PoissonRegressor(alpha=0, solver="newton-cholesky", tol=1e-12)
    oracle.fit(data.x, data.y / data.exposure.train, data.weights.train * data.exposure.train)
    np.testing.assert_allclose(task.solution, [*oracle.coef_, oracle.intercept_], atol=1e-8)
    np.testing.assert_allclose(task.grad(task.solution), 0, atol=1e-10)
    expected = data.exposure.test * oracle.predict(data.test_x)
    np.testing.assert_allclose(task.predictions(task.solution), expected, rtol=1e-7)
    metrics = task.evaluate(task.solution)
    deviance = mean_poisson_deviance(data.test_y, expected, sample_weight=data.weights.test)
    assert metrics["test_deviance"] == pytest.approx(deviance)
    assert metrics["test_rmse"] ** 2 == pytest.approx(
        np.average((expected - data.test_y) ** 2, weights=data.weights.test)
    )
    np.testing.assert_array_equal(task._get_observations().offsets, np.log(data.exposure.train))


def test_the_ceiling_spares_a_fit_that_expects_far_more_than_any_count():
    x, y, exposure = np.zeros((101, 1)), np.full(101, 10.0), np.append(np.ones(100), 1000.0)
    data = Dataset(x, y, x[:0], y[:0], x[:0], y[:0], exposure=RowValues(exposure, y[:0], y[:0]))
    task = Poisson(l2=0.0).build(data)
    np.testing.assert_allclose(task.grad(np.array([0.0, np.log(1010 / 1100)])), 0, atol=1e-12)
    far = np.array([0.0, 5.0])
    expected = exposure * np.exp(5.0)
    assert task.misfit(far) == pytest.approx(np.sum(expected - y + y * np.log(y / expected)))


@pytest.mark.parametrize("unit", [1e-9, 1e9])
@pytest.mark.parametrize("has_events", [True, False])
def test_with_the_ridge_by_evidence_the_unit_of_the_exposure_has_no_effect(unit, has_events):
    tasks = []
    for data in (counts(2), counts(2, unit=unit)):
        tasks.append(Poisson(l2="auto").build(replace(data, y=data.y * has_events)))
    plain, scaled = (task.predictions(task.solution) for task in tasks)
    np.testing.assert_allclose(scaled, plain, rtol=1e-6)
    total = tasks[0]._predict(tasks[0].parts.train, tasks[0].solution).sum()
    assert total == pytest.approx(counts(2).y.sum()) if has_events else 0.05 < total < 0.5


def test_sites_with_few_counts_gain_from_empirical_bayes():
    tasks = [Poisson(l2="auto").build(counts(seed, rows=10, unit=1e4)) for seed in range(10)]

    def deviance(method):
        run = dmtl.simulate("complete", tasks, method, curves=False)
        return np.median(
            [task.evaluate(state.x)["test_deviance"] for task, state in zip(tasks, run.states, strict=True)]
        )

    # The true model has a mean deviance of about 1.
    assert deviance("empirical-bayes") < 1.3 < 1.5 < deviance("local")


def test_gradient_steps_of_the_default_size_reach_the_pooled_fit():
    sites = [counts(seed) for seed in range(3)]
    run = dmtl.simulate("complete", [Poisson().build(site) for site in sites], "diffusion", curves=False)
    x, y = (np.concatenate([getattr(site, name) for site in sites]) for name in "xy")
    exposure = RowValues(np.concatenate([site.exposure.train for site in sites]), y[:0], y[:0])
    pooled = Poisson().build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0], exposure=exposure))
    np.testing.assert_allclose(run.states[0].x, pooled.solution, atol=0.01)


def test_negative_counts_empty_exposures_and_other_losses_are_refused():
    data = counts(0)
    with pytest.raises(ConfigError, match="is for counts; the data have the target -1"):
        Poisson().build(replace(data, y=data.y - 1))
    with pytest.raises(ConfigError, match=r"the exposure 0\. Each exposure is a finite number above 0"):
        Poisson().build(replace(data, exposure=data.exposure._replace(train=np.zeros(60))))
    with pytest.raises(CompatibilityError, match="an exposure, which task 'least-squares' would ignore"):
        LeastSquares().build(data)


def test_an_exported_model_predicts_the_count_for_an_exposure_of_one(tmp_path):
    pytest.importorskip("onnx")
    runtime = pytest.importorskip("onnxruntime")
    data = counts(0)
    np.savez(tmp_path / "counts.npz", x=data.test_x, y=data.test_y, task=np.arange(200) % 2)
    options = ["--data", f"{tmp_path}/counts.npz,target_kind=numbers", "--task", "poisson:l2=auto"]
    assert command("run", "-q", *options, "--algorithm", "local", "--out", str(tmp_path / "run")).code == 0
    run = dmtl.load(tmp_path / "run")
    run.export(tmp_path / "model.onnx", "1")
    session = runtime.InferenceSession(tmp_path / "model.onnx", providers=["CPUExecutionProvider"])
    coefficients = run.models.loc["1"].to_numpy()
    expected = np.exp(data.x @ coefficients[:-1] + coefficients[-1])
    np.testing.assert_allclose(session.run(None, {"x": data.x})[0], expected)
    np.testing.assert_allclose(run.predict(data.x, "1"), expected)
