"""The candidate of learning alone whose features are scaled by how well they separate the classes."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.sparse import csr_array
from scipy.special import softmax

from dmtl import simulate
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.core._observations import Observations
from dmtl.core.likelihood import LEVEL_VAR
from dmtl.data import Dataset
from dmtl.stats.mixed import scaled_classifier
from dmtl.stats.mixed.scaled_classifier import fit_candidates
from dmtl.stats.mixed.summary import Design
from dmtl.tasks import Logistic, Softmax


def fit_scaled_modes(x, labels, scales):
    variances = scaled_classifier._SCORE_VARIANCES
    return scaled_classifier._fit_models(lambda *rows: [scales], variances, np.ones((1, 3), bool), x, labels)[0]


def draw_sensors(seed, count, features, classes, noise=0.1):
    """Return rows whose first six features have only this noise within a class, and their labels."""
    rng = np.random.default_rng(seed)
    y = np.arange(count) % classes
    deviations = np.where(np.arange(features) < 6, noise, 3.0)
    x = rng.normal(size=(classes, features))[y] + deviations * rng.normal(size=(count, features))
    return x / x.std(axis=0), y


def mix_with_zero(x, y, layout=np.asarray, **fields):
    table = layout(np.column_stack((x, np.ones(len(y)))))
    rows = Observations("categorical", table, y, np.ones(len(y)), np.zeros(len(y)), **fields)
    design = Design("categorical", table.shape[1], int(y.max()), True)
    return fit_candidates(rows, design, design.parameters).mix(np.zeros(design.parameters)).reshape(table.shape[1], -1)


def test_cross_validation_finds_no_signal_in_noise():
    """Scales from all rows would favour the features that happen to separate the held-out rows too."""
    x = np.random.default_rng(0).normal(size=(30, 1000))
    assert scaled_classifier.find_loss_alone(x, np.eye(2)[np.arange(30) % 2]) > 0.9 * 30 * np.log(2)


@pytest.mark.parametrize(("features", "classes"), [(30, 2), (30, 5), (120, 5)])
def test_the_baseline_gains_where_some_features_separate_the_classes(features, classes, monkeypatch):
    tasks = []
    for seed in range(3):
        x, y = draw_sensors(seed, 330, features, classes)
        data = Dataset(x[:30], y[:30], x[:0], y[:0], x[30:], y[30:], classes=classes)
        tasks.append((Softmax() if classes > 2 else Logistic()).build(data))

    def measure_loss():
        pairs = zip(tasks, fit_baseline_models([*map(replace, tasks)]), strict=True)
        return np.mean([task.evaluate(model)["test_loss"] for task, model in pairs])

    loss = measure_loss()
    monkeypatch.setattr(scaled_classifier, "_MAX_ENTRIES", 0)
    assert loss < 0.8 * measure_loss()


@pytest.mark.parametrize("features", [4, 30])
def test_the_steps_approach_the_posterior_mode_of_weighted_rows(features, monkeypatch):
    monkeypatch.setattr("dmtl.stats.linear.classifier._TOLERANCE", 1e-12)
    x, y = draw_sensors(0, 15, features, 3, noise=2.0)
    weights = np.linspace(0.5, 3, 15)
    scales = np.linspace(0.2, 2, features)
    model = fit_scaled_modes(x, weights[:, None] * np.eye(3)[y], scales)[0]
    centre = np.average(x, axis=0, weights=weights)
    spread = np.average((x - centre) ** 2, axis=0, weights=weights) @ scales**2
    variances = scaled_classifier._SCORE_VARIANCES[0] * scales**2 / spread
    residuals = weights[:, None] * (np.eye(3)[y] - softmax(x @ model[:-1] + model[-1], axis=1))
    np.testing.assert_allclose(model[:-1], variances[:, None] * (x - centre).T @ residuals, atol=1e-3)
    np.testing.assert_allclose(centre @ model[:-1] + model[-1], LEVEL_VAR * residuals.sum(axis=0), atol=1e-3)


@pytest.mark.parametrize(("count", "features"), [(3, 5), (10, 20), (12, 500), (40, 1), (40, 50)])
def test_noise_gets_no_candidate(count, features):
    for x in np.random.default_rng(0).normal(size=(20, count, features)):
        assert not mix_with_zero(x, np.arange(count) % 3).any()


def test_cross_validation_rejects_scales_that_hide_a_needed_feature():
    """The last features say nothing of the class by themselves, but they cancel the noise of the first."""
    y = np.arange(150) % 3
    noise = np.random.default_rng(0).normal(size=(150, 2))
    x = np.column_stack((y[:, None] + 0.4 * noise, noise))
    labels = np.eye(3)[y]
    scales, _ = scaled_classifier._propose_scales(x, labels)
    flattest_candidate = fit_scaled_modes(x, labels, scales)[0]
    assert 0 < np.linalg.norm(mix_with_zero(x, y)) < 0.5 * np.linalg.norm(flattest_candidate)


def test_rows_in_groups_get_no_candidate():
    x, y = draw_sensors(0, 30, 20, 3)
    assert mix_with_zero(x, y).any()
    assert not mix_with_zero(x, y, repeats=10.0).any()


def test_sparse_rows_and_other_units_give_the_same_slopes_and_a_constant_column_gets_none():
    x, y = draw_sensors(0, 30, 40, 3)
    x[:, -1] = 0.3
    slopes = mix_with_zero(x, y)[:-1]
    assert slopes[:-1].all()
    assert not slopes[-1].any()
    np.testing.assert_allclose(1e3 * mix_with_zero(1e3 * x + 50, y, csr_array)[:-1], slopes, atol=1e-9)


def test_the_mixed_model_keeps_a_part_of_the_candidate_where_tasks_differ(monkeypatch):
    rng = np.random.default_rng(0)
    y = np.arange(336) % 3
    class_means = 2 * rng.normal(size=(3, 3))
    tables = rng.normal(size=(8, len(y), 15))
    tables[..., :3] += (class_means + 1.5 * rng.normal(size=(8, 3, 3)))[:, y]
    tables /= tables.std(axis=(0, 1))

    def measure_loss():
        tasks = [Softmax().build(Dataset(x[:36], y[:36], x[:0], y[:0], x[36:], y[36:], classes=3)) for x in tables]
        return simulate("complete", tasks, "mixed-model").history["test_loss"][-1].mean()

    monkeypatch.setattr("dmtl.stats.mixed.wider_priors._MAX_WORK", 0)  # Wider priors recover a part of the same gain.
    loss = measure_loss()
    monkeypatch.setattr(
        "dmtl.stats.mixed.alone_by_laplace.fit_candidates",
        lambda *arguments: fit_candidates(*arguments)._replace(scaled_share=0.0),
    )
    assert loss < 0.98 * measure_loss()
