"""The posterior of a classifier against dense formulas, and the work that its users skip."""

from functools import partial

import numpy as np
import pytest
from scipy.sparse import csr_array
from scipy.special import expit, log_softmax, softmax

import dmtl
from dmtl.algorithms._alone import fit_alone
from dmtl.algorithms.auto.adaptive_gossip import posteriors
from dmtl.algorithms.auto.empirical_bayes import hedging
from dmtl.algorithms.auto.empirical_bayes.judging import Judge
from dmtl.data import Dataset
from dmtl.stats.linear import classifier
from dmtl.stats.linear.classifier import ClassRows, fit_classifiers
from dmtl.stats.mixed import scaled_classifier
from dmtl.tasks import Logistic, Softmax


def draw_rows(count, features, classes, distance=1.0):
    rng = np.random.default_rng(0)
    y = np.arange(count) % classes
    return distance * rng.normal(size=(classes, features))[y] + rng.normal(size=(count, features)), y


def build_task(x, y):
    data = Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=int(y.max()) + 1)
    return (Softmax() if y.max() > 1 else Logistic()).build(data)


@pytest.mark.parametrize("layout", [np.asarray, csr_array])
@pytest.mark.parametrize(("features", "classes", "scores"), [(4, 2, 1), (4, 3, 3), (40, 2, 1), (40, 3, 3)])
def test_the_gradient_of_the_posterior_vanishes_at_the_modes(features, classes, scores, layout, monkeypatch):
    monkeypatch.setattr(classifier, "_TOLERANCE", 1e-14)
    x, y = draw_rows(20, features, classes)
    weights = np.linspace(0, 2, 20)[:, None]
    scales = np.linspace(0, 1, features)
    offsets = np.random.default_rng(1).normal(size=(20, scores))
    variances = np.array([0.1, 3.0])
    centre = (weights * x).sum(axis=0) / weights.sum()
    modes = fit_classifiers(layout(x), weights * np.eye(classes)[y], scales, variances, 5.0, offsets)
    for variance, mode in zip(variances, modes, strict=True):
        logits = offsets + x @ mode[:-1] + mode[-1]
        residuals = weights * (y[:, None] - expit(logits) if scores == 1 else np.eye(3)[y] - softmax(logits, axis=1))
        np.testing.assert_allclose(mode[:-1], variance * scales[:, None] ** 2 * ((x - centre).T @ residuals), atol=1e-4)
        np.testing.assert_allclose(centre @ mode[:-1] + mode[-1], 5.0 * residuals.sum(axis=0), atol=1e-4)


def test_misfits_stay_exact_for_huge_scores():
    scores = np.array([[1e3, -1e3, 0.3, 60.0], [0.0, 0.0, 0.0, 0.0]])
    labels = np.eye(2)[[1, 1, 0, 0]].T
    expected = -(log_softmax(scores, axis=0) * labels).sum()
    for count in (1, 2):
        rows = ClassRows(np.ones((1, 4)), labels[:count], np.ones(4))
        assert rows.assess(scores[:count]).misfits == pytest.approx(expected)


def test_the_baseline_samples_no_model_that_cross_validation_has_rejected(monkeypatch):
    x, y = draw_rows(90, 150, 3, distance=0.0)
    x[:, :4] = np.eye(3, 4)[y] + 0.1 * x[:, :4]
    monkeypatch.setattr(Judge, "fit_without_records", None)
    task = build_task(x, y)
    assert task.misfit(fit_alone([task])[0].model) < 0.1 * 90


def test_a_model_that_falls_behind_leaves_the_race_and_keeps_its_lag():
    y = np.arange(100) % 2
    x = (2.0 * y - 1 + np.random.default_rng(0).normal(size=100))[:, None]
    is_racing = np.ones(2, bool)
    races = []

    def fit(x, labels):
        races.append(is_racing.tolist())
        return np.array([[[0, 2.0], [0, 0]], [[0, -2.0], [0, 0]]]) * is_racing[:, None, None]

    losses = scaled_classifier.cross_validate(fit, x, np.eye(2)[y], is_racing)
    assert races == [[True, True], *[[True, False]] * 4]
    assert losses[0] == pytest.approx(np.logaddexp(0, -2 * x[:, 0] * (2 * y - 1)).sum())
    assert losses[1] > 150


def test_gossip_renews_its_posterior_ever_more_rarely(monkeypatch):
    calls = []
    condition = posteriors._OfNumbers._condition
    monkeypatch.setenv("DMTL_BATCHING", "off")
    monkeypatch.setattr(posteriors._OfNumbers, "_condition", lambda *given: calls.append(1) or condition(*given))
    dmtl.simulate("complete", data="synthetic", ranks=3, algorithm="adaptive-gossip", rounds=200, every=200)
    assert 3 * 20 < len(calls) < 3 * 60


def test_only_a_prior_that_predicts_held_out_rows_keeps_its_share_of_the_move():
    x, y = draw_rows(40, 60, 2, distance=0.3)
    task = build_task(x, y)
    truth = np.append(0.3 * np.diff(np.random.default_rng(0).normal(size=(2, 60)), axis=0), 0)
    deviations = np.full(61, 0.01)
    no_directions = np.zeros((0, 61))
    validate = partial(hedging.cross_validate_prior, task, hedging.find_baseline_loss(task), lead=0.0)
    assert validate(truth, deviations, no_directions, truth) > 0.9
    assert validate(0 * truth, deviations, -truth[None], truth) > 0.9
    assert validate(0 * truth, deviations, no_directions, truth) < 0.1
    assert validate(1e200 * -truth, deviations, no_directions, truth) == 0


def test_the_default_stays_near_learning_alone_on_one_versus_rest_digits():
    result = dmtl.simulate(data="digits-one-vs-rest", tasks="0-7", test=0.7, seed=2, every=1000)
    alone, error = result.summary()[["alone", "test_error"]].mean()
    assert error < 1.3 * alone  # One test row is 0.03 of this ratio, which is 1.7 by the evidence alone.
