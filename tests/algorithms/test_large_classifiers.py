"""The shortcuts of classifiers with many rows, against the exact computations that they replace."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.adaptive_gossip import method as adaptive
from dmtl.algorithms.auto.adaptive_gossip import posteriors
from dmtl.planner.methods import default_method as _default_method
from dmtl.settings.config import parse_config
from dmtl.stats.linear import classifier, quadratic
from dmtl.stats.mixed import scaled_classifier

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")


def fit_scaled_modes(x, labels, scales):
    variances = scaled_classifier._SCORE_VARIANCES
    return scaled_classifier._fit_models(lambda *rows: [scales], variances, np.ones((1, 3), bool), x, labels)[0]


def write_table(folder, classes, offset=0.0, count=1600):
    """Write four tasks whose 60 columns share a few strong factors, which slows down plain gradient steps."""
    rng = np.random.default_rng(0)
    x = rng.normal(size=(count, 5)) @ rng.normal(size=(5, 60)) + 0.5 * rng.normal(size=(count, 60))
    y = (0.3 * x @ rng.normal(size=(60, classes)) + rng.gumbel(size=(count, classes))).argmax(axis=1)
    np.savez(folder / "table.npz", X=x + offset, y=y, task=np.arange(count) % 4)
    return str(folder / "table.npz")


def measure_losses(data, algorithm, **settings):
    return np.array(dmtl.simulate(data=data, algorithm=algorithm, baseline=False, **settings).history["test_loss"][-1])


def count_calls(monkeypatch, owner, name):
    calls = []
    function = getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(1) or function(*arguments))
    return calls


@pytest.mark.parametrize("offset", [0.0, 1e7])
def test_few_steps_in_single_precision_reach_the_exact_local_classifier(tmp_path, monkeypatch, offset):
    data = write_table(tmp_path, 8, offset)
    monkeypatch.setattr(scaled_classifier, "_MAX_ENTRIES", 0)
    calls = count_calls(monkeypatch, classifier.ClassRows, "assess")
    losses = measure_losses(data, "local:best=true", standardise="none")
    assert 0 < len(calls) < 4 * 30
    monkeypatch.setattr(classifier, "_MANY_PRODUCTS", np.inf)
    monkeypatch.setattr(classifier, "_TOLERANCE", 1e-9)
    np.testing.assert_allclose(losses, measure_losses(data, "local:best=true", standardise="none"), rtol=5e-3)


@pytest.mark.parametrize("unit", [1.0, 1e25])
def test_single_precision_leaves_the_cross_validated_ridges_as_they_are(monkeypatch, unit):
    rng = np.random.default_rng(0)
    x = unit * rng.normal(size=(100, 60))
    labels = np.eye(3)[x[:, :3].argmax(axis=1)]
    exact_modes = fit_scaled_modes(x, labels, 1 / x.std(axis=0))
    monkeypatch.setattr(classifier, "_MANY_PRODUCTS", 0)
    modes = fit_scaled_modes(x, labels, 1 / x.std(axis=0))
    np.testing.assert_allclose(x @ modes[:, :-1], x @ exact_modes[:, :-1], atol=1e-2)


@pytest.mark.parametrize("classes", [2, 4])
def test_gossip_keeps_its_gain_with_fewer_searches_in_single_precision(tmp_path, monkeypatch, classes):
    data = write_table(tmp_path, classes, count=4000)
    calls = count_calls(monkeypatch, posteriors._OfClasses, "_condition")
    monkeypatch.setattr(adaptive, "_PERIOD_GROWTH", 100)
    exact_loss = measure_losses(data, "gossip").mean()
    exact_count = len(calls)
    monkeypatch.setattr(classifier, "_MANY_PRODUCTS", 0)
    monkeypatch.setattr(quadratic, "_MANY_PRODUCTS", 0)
    monkeypatch.setattr(adaptive, "LARGE_WORK", 0)
    loss = measure_losses(data, "gossip").mean()
    assert len(calls) - exact_count < exact_count / 2
    assert loss < 1.02 * exact_loss


@pytest.mark.parametrize(("settings", "method"), [({}, "adaptive-gossip"), ({"test_set": "common"}, "diffusion")])
def test_many_evenly_dealt_rows_get_gossip_that_starts_at_learning_alone(tmp_path, monkeypatch, settings, method):
    config = parse_config({"data": write_table(tmp_path, 8), "partition": "iid", **settings})
    assert dmtl.plan(config).config.algorithm["name"] == "diffusion"
    monkeypatch.setattr(_default_method, "LARGE_WORK", 10_000)
    assert dmtl.plan(config).config.algorithm["name"] == method
