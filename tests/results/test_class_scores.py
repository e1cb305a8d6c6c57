"""Log loss, AUC and calibration: against scikit-learn, and from a run to its report."""

import json

import numpy as np
import pytest

import dmtl
from dmtl.results.scores.class_scores import pool_calibration, score_classes
from tests.support import commands

metrics = pytest.importorskip("sklearn.metrics", reason="the oracle is the optional package scikit-learn")
calibration = pytest.importorskip("sklearn.calibration", reason="the oracle is the optional package scikit-learn")


@pytest.mark.parametrize("classes", [2, 4])
def test_log_loss_and_auc_are_those_of_scikit_learn_with_ties_and_weights(classes):
    rng = np.random.default_rng(0)
    probabilities = rng.dirichlet(np.ones(classes), 12)[rng.integers(12, size=200)]
    labels = np.array([rng.choice(classes, p=row) for row in probabilities])
    weights = rng.uniform(0.1, 2, 200)
    scores = score_classes(probabilities, labels, weights)
    ranked = probabilities[:, 1] if classes == 2 else probabilities
    assert scores.log_loss == pytest.approx(metrics.log_loss(labels, probabilities, sample_weight=weights))
    assert scores.auc == pytest.approx(metrics.roc_auc_score(labels, ranked, sample_weight=weights, multi_class="ovr"))


def test_the_calibration_of_parts_adds_up_to_the_curve_of_all_rows():
    rng = np.random.default_rng(0)
    shares = rng.uniform(size=300)
    labels = rng.uniform(size=300) < shares**2
    probabilities = np.column_stack([1 - shares, shares])
    parts = [score_classes(probabilities[rows], labels[rows]).calibration for rows in (slice(40), slice(40, None))]
    pooled = pool_calibration(parts)
    predicted, observed, rows = np.transpose(pooled.curve)
    expected = calibration.calibration_curve(labels, shares, n_bins=10, strategy="uniform")
    np.testing.assert_allclose([observed, predicted], expected)
    assert pooled.error == pytest.approx(np.abs(predicted - observed) @ rows / 300)


def test_rows_of_one_class_have_no_auc():
    assert score_classes(np.array([[0.0, 1.0], [0.3, 0.7]]), np.ones(2)).auc is None


@pytest.mark.parametrize(("classes", "loss"), [(2, "logistic"), (3, "softmax"), (2, "mlp"), (2, "hinge")])
def test_a_report_has_the_scores_of_the_saved_models_on_the_test_rows(classes, loss, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    x = rng.normal(size=(240, 3))
    y = (x[:, :classes] + rng.normal(size=(240, classes))).argmax(axis=1)
    task = np.arange(240) % 3
    test = np.arange(240) >= 120
    np.savez("rows.npz", x=x, y=y, task=task, test=test)
    options = ("--task", loss, "--algorithm", "diffusion:0.1", "--rounds", "10", "--out", "run")
    assert commands.dmtl("run", "--data", "rows.npz", *options).code == 0
    (run,) = json.loads(commands.dmtl("report", "run", "--json").stdout)["runs"]
    if loss == "hinge":  # It predicts no probabilities.
        assert run["classes"] is None
        return
    for outcome in run["outcomes"]:
        rows = test & (task == outcome["rank"])
        probabilities = dmtl.load("run").probabilities(x[rows], outcome["label"])
        ranked = probabilities[:, 1] if classes == 2 else probabilities
        assert outcome["log_loss"] == pytest.approx(metrics.log_loss(y[rows], probabilities))
        assert outcome["auc"] == pytest.approx(metrics.roc_auc_score(y[rows], ranked, multi_class="ovr"))
    assert sum(rows for _, _, rows in run["classes"]["calibration"]) == test.sum()
