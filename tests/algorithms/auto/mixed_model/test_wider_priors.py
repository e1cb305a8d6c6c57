"""The last step of classifiers, in which cross-validation may choose a wider prior."""

from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from scipy.sparse import csr_array
from scipy.special import log_softmax, softmax

import dmtl
from dmtl.algorithms.auto.empirical_bayes.method import UnhedgedBayes
from dmtl.core._observations import Observations
from dmtl.data import Dataset
from dmtl.stats.mixed import scaled_classifier
from dmtl.stats.mixed import wider_priors as _wider_priors
from dmtl.stats.mixed.fit import WIDTH_COUNTS, Prior
from dmtl.stats.mixed.likelihoods import make_class_contrasts
from dmtl.stats.mixed.own_task import fit_own_tasks, make_own_tasks
from dmtl.stats.mixed.summary import Design
from dmtl.stats.mixed.wider_priors import fit_wider_priors
from dmtl.tasks import Softmax

FEATURES = 20
MEAN = np.random.default_rng(0).normal(size=(FEATURES + 1, 3))
VARIANCES = np.append([1.0, 1.0], np.full(FEATURES - 1, 1e-3))
"""Tasks differ in two features."""


def draw_task(count, spread=3.0, seed=1, classes=3):
    """Return rows whose model deviates from ``MEAN`` by ``spread`` times the prior's deviations."""
    rng = np.random.default_rng(seed)
    model = MEAN + spread * np.sqrt(VARIANCES)[:, None] * rng.normal(size=MEAN.shape)
    x = np.column_stack((rng.normal(size=(count, FEATURES)), np.ones(count)))
    y = (x @ model + rng.gumbel(size=(count, 3)))[:, :classes].argmax(axis=1)
    return Observations("categorical", x, y, np.ones(count), np.zeros(count))


def build_task(rows):
    x = rows.x[:, :-1]
    return Softmax().build(Dataset(x, rows.y, x[:0], rows.y[:0], x, rows.y, classes=3))


def fit_mixed_model(rows, prior, arrived_share=1.0, is_last=True, **fields):
    design = Design("categorical", FEATURES + 1, 2, True)._replace(**fields)
    return fit_own_tasks(make_own_tasks([build_task(rows)], design), [prior], arrived_share, is_last)[0]


def make_prior(mean=MEAN, **fields):
    covariance = np.diag(VARIANCES.repeat(2))
    contrasts = (mean @ make_class_contrasts(3)).ravel()
    prior = Prior(contrasts, covariance, 0 * covariance, WIDTH_COUNTS / WIDTH_COUNTS.sum(), 1.0, 2.0)
    return prior._replace(attested_sizes=np.full(len(contrasts), 5.0), **fields)


@pytest.mark.parametrize("count", [60, 300])
def test_rows_widen_a_prior_that_is_too_narrow(count):
    share, model = fit_wider_priors(draw_task(count), MEAN, VARIANCES / 100)
    new_rows = draw_task(2000)
    wider_loss, mean_loss = (
        -log_softmax(new_rows.x @ w, axis=1)[range(2000), new_rows.y].mean() for w in (model, MEAN)
    )
    assert share > 0.8
    assert wider_loss < 0.6 * mean_loss


def test_a_wider_prior_needs_a_lead():
    share, _ = fit_wider_priors(draw_task(60, spread=0.0), MEAN, VARIANCES * 1e-12)  # All widths give the same model.
    assert share == pytest.approx(4 / (4 + np.exp(3.5 / 2)), abs=1e-4)


def test_a_small_gain_counts_by_its_tempered_likelihood_ratio(monkeypatch):
    monkeypatch.setattr(_wider_priors, "_cross_validate_widths", lambda *given: np.array([10.0, 8.0, 9.0, 9.0, 9.0]))
    monkeypatch.setattr(scaled_classifier, "find_loss_alone", lambda x, labels: 20.0)
    full, discounted = (fit_wider_priors(draw_task(40), MEAN, VARIANCES, needs_gain)[0] for needs_gain in (False, True))
    assert discounted / full == pytest.approx(1 - np.exp(-1))


def test_empirical_bayes_keeps_its_model_unless_widening_gains():
    rows = draw_task(60, spread=0.0)
    assert fit_wider_priors(rows, MEAN, VARIANCES * 1e-12)[0] > 0.3
    assert fit_wider_priors(rows, MEAN, VARIANCES * 1e-12, needs_gain=True)[0] < 1e-6
    assert fit_wider_priors(draw_task(60), MEAN, VARIANCES / 100, needs_gain=True)[0] > 0.8


def test_a_wider_prior_must_also_beat_learning_alone():
    assert fit_wider_priors(draw_task(60), -MEAN, VARIANCES)[0] < 0.01


def test_the_fits_are_posterior_modes(monkeypatch):
    monkeypatch.setattr("dmtl.stats.linear.classifier._TOLERANCE", 1e-12)
    rows = draw_task(30)
    labels = np.eye(3)[rows.y]
    modes = _wider_priors._fit_around(MEAN, VARIANCES / 100, _wider_priors._WIDTHS, rows.x[:, :-1], labels)
    for width, mode in zip([1, 4, 16, 64, 256], modes, strict=True):
        gradient = rows.x.T @ (labels - softmax(rows.x @ mode, axis=1))
        np.testing.assert_allclose(mode - MEAN, width * VARIANCES[:, None] / 100 * gradient, atol=1e-3)


def test_the_default_steps_come_close_to_the_modes(monkeypatch):
    rows = draw_task(60)
    arguments = MEAN, VARIANCES, _wider_priors._WIDTHS, rows.x[:, :-1], np.eye(3)[rows.y]
    modes = _wider_priors._fit_around(*arguments)
    monkeypatch.setattr("dmtl.stats.linear.classifier._TOLERANCE", 1e-12)
    assert np.linalg.norm(modes - (exact := _wider_priors._fit_around(*arguments))) < np.linalg.norm(exact - MEAN) / 200


@pytest.mark.parametrize("count", [12, 60, 600])
def test_one_search_gives_the_losses_of_folds_that_are_fitted_separately(count, monkeypatch):
    monkeypatch.setattr("dmtl.stats.linear.classifier._TOLERANCE", 1e-12)
    rows = draw_task(count)
    x, labels = rows.x[:, :-1], np.linspace(0.5, 2, count)[:, None] * np.eye(3)[rows.y]
    fit = partial(_wider_priors._fit_around, MEAN, VARIANCES / 10, _wider_priors._WIDTHS)
    expected_losses = scaled_classifier.cross_validate(fit, x, labels)
    monkeypatch.setattr(np.linalg, "eigh", Mock(wraps=np.linalg.eigh))
    losses = _wider_priors._cross_validate_widths(MEAN, VARIANCES / 10, x, labels)
    np.testing.assert_allclose(losses, expected_losses, rtol=1e-3)
    assert np.linalg.eigh.call_count == 1


def test_a_failed_decomposition_leaves_the_step_out(monkeypatch):
    monkeypatch.setattr(np.linalg, "eigh", lambda *arguments: np.linalg.inv(np.zeros((2, 2))))
    assert fit_wider_priors(draw_task(40), MEAN, VARIANCES)[0] == 0


def test_sparse_rows_give_the_same_result():
    rows = draw_task(40)
    dense, sparse = (fit_wider_priors(rows._replace(x=x), MEAN, VARIANCES) for x in (rows.x, csr_array(rows.x)))
    np.testing.assert_allclose(np.append(*dense), np.append(*sparse), atol=1e-9)


def test_heavy_rows_are_no_more_evidence(monkeypatch):
    losses = np.array([0.5, 0.4, 0.5, 0.6, 0.7])
    monkeypatch.setattr(_wider_priors, "_cross_validate_widths", lambda *given: given[-1].sum() * losses)
    monkeypatch.setattr(scaled_classifier, "find_loss_alone", lambda x, labels: labels.sum())
    rows = draw_task(40)
    light, heavy = (fit_wider_priors(rows._replace(weights=w * rows.weights), MEAN, VARIANCES)[0] for w in (1, 50))
    assert light == pytest.approx(heavy)


@pytest.mark.parametrize(
    ("rows", "mean", "variances"),
    [
        (draw_task(40, classes=2), MEAN[:, :2], VARIANCES),
        (draw_task(40, classes=1), MEAN, VARIANCES),
        (draw_task(4), MEAN, VARIANCES),
        (draw_task(900), MEAN, VARIANCES),
        (draw_task(900), np.tile(MEAN, 14), VARIANCES),
        (draw_task(40)._replace(repeats=4.0), MEAN, VARIANCES),
        (draw_task(40), MEAN, VARIANCES * 1e308),
        (draw_task(40), MEAN * np.nan, VARIANCES),
    ],
    ids=["binary", "one class", "four rows", "many rows", "costly", "groups", "huge variances", "no mean"],
)
def test_the_step_is_left_out(rows, mean, variances):
    assert fit_wider_priors(rows, mean, variances)[0] == 0


@pytest.fixture
def wider_model(monkeypatch):
    """Give the mixed model's whole weight to the returned array, which a test may fill."""
    model = 2 * MEAN
    monkeypatch.setattr("dmtl.stats.mixed.posterior.fit_wider_priors", lambda *arguments: (1.0, model))
    return model


def has_taken(posterior, model):
    return np.allclose(posterior.model, (model @ make_class_contrasts(3)).ravel())


def test_the_mixed_model_takes_the_step_only_at_the_end_and_with_a_trusted_majority(wider_model):
    rows = draw_task(60, spread=1.0)
    assert has_taken(fit_mixed_model(rows, make_prior()), wider_model)
    assert not has_taken(fit_mixed_model(rows, make_prior(), is_last=False), wider_model)
    assert not has_taken(fit_mixed_model(rows, make_prior(), arrived_share=0.5), wider_model)
    assert not has_taken(fit_mixed_model(rows, make_prior(), trust_majority=False), wider_model)
    assert not has_taken(fit_mixed_model(rows, make_prior(has_majority=False)), wider_model)
    assert not has_taken(fit_mixed_model(rows, make_prior(-MEAN, rivals=(make_prior(),))), wider_model)


def test_slopes_that_the_user_leaves_out_of_the_random_effects_get_no_wider_prior(wider_model):
    assert not has_taken(fit_mixed_model(draw_task(60, spread=1.0), make_prior(), random=(FEATURES,)), wider_model)


def test_the_mixed_model_also_widens_its_uncertainty_about_the_mean(monkeypatch):
    calls = []
    monkeypatch.setattr(
        "dmtl.stats.mixed.posterior.fit_wider_priors", lambda *given: calls.append(given) or (0.0, MEAN)
    )
    fit_mixed_model(draw_task(60, spread=1.0), make_prior(uncertainty=0.01 * np.eye(42)))
    np.testing.assert_allclose(calls[0][2], VARIANCES + 0.01)


def test_empirical_bayes_widens_the_scaled_prior_of_the_fold_that_lacks_its_rows(monkeypatch):
    from dmtl.algorithms.auto.empirical_bayes import method

    calls = []
    monkeypatch.setattr(method, "fit_wider_priors", lambda *given, needs_gain: calls.append(given) or (0.0, MEAN))
    hyper = method.Hyperparameters(*np.zeros(8))._replace(mean_scale=0.5, log_weight_var=np.log(3.0))
    common = np.array([[-MEAN.ravel()], [MEAN.ravel()]])
    state = SimpleNamespace(x=MEAN.ravel(), relation=hyper, common=common, feature_scales=np.sqrt(VARIANCES))
    method._mix_in_wider_priors(state, build_task(draw_task(20)), 1)
    np.testing.assert_allclose(calls[0][1], MEAN / 2)
    np.testing.assert_allclose(calls[0][2], VARIANCES * np.append(np.full(FEATURES, 3.0), 1.0))


def test_intervals_allow_for_the_model_before_the_step(wider_model):
    before, after = (fit_mixed_model(draw_task(60), make_prior(), is_last=is_last) for is_last in (False, True))
    move = after.model - before.model
    np.testing.assert_allclose(after.covariance - before.covariance, np.outer(move, move), atol=1e-9)


def test_the_bound_on_unseen_effects_spares_steep_slopes_that_the_rows_see(wider_model):
    rows = draw_task(60, spread=1.0)
    rows.x[:, 5] = rows.x[:, 6] + rows.x[:, 7]
    wider_model[5:8] = np.outer([100, 50, 50], [1, 0, -1])
    slopes = fit_mixed_model(rows, make_prior()._replace(attested_sizes=np.full(42, 30.0))).model.reshape(-1, 2)
    np.testing.assert_allclose(slopes, wider_model @ make_class_contrasts(3), atol=1e-6)


def test_the_step_keeps_the_bound_on_unseen_effects(wider_model):
    rows = draw_task(60, spread=1.0)
    rows.x[:, 5] = 0
    wider_model[5] = [5000, 0, -5000]
    slopes = fit_mixed_model(rows, make_prior()).model.reshape(-1, 2)
    np.testing.assert_allclose(np.abs(slopes[5]), 5.0)


@pytest.mark.parametrize(
    ("algorithm", "late_rounds", "steps"),
    [("empirical-bayes", 0, 1), ("empirical-bayes", 2, 1), (UnhedgedBayes(), 0, 0)],
)
def test_empirical_bayes_takes_the_step_once_also_after_a_late_start(monkeypatch, algorithm, late_rounds, steps):
    from dmtl.algorithms.auto.empirical_bayes import method

    calls = []
    step = method.EmpiricalBayes.step
    monkeypatch.setenv("DMTL_BATCHING", "off")
    monkeypatch.setattr(
        method, "fit_wider_priors", lambda *arguments, needs_gain: calls.append(needs_gain) or (1.0, MEAN)
    )
    monkeypatch.setattr(
        method.EmpiricalBayes, "step", lambda *given: given[1] if given[-1].round < late_rounds else step(*given)
    )
    result = dmtl.simulate("complete", [build_task(draw_task(20, seed=seed)) for seed in range(3)], algorithm)
    assert calls == [True] * 3 * steps
    assert np.allclose(result.models, MEAN.ravel()) == bool(steps)


def test_a_long_run_of_empirical_bayes_renews_its_wider_fits_only_once_in_each_last_third(monkeypatch):
    calls = []
    monkeypatch.setattr(
        "dmtl.algorithms.auto.empirical_bayes.method.fit_wider_priors",
        lambda *arguments, needs_gain: calls.append(needs_gain) or (0.5, MEAN),
    )
    tasks = [build_task(draw_task(20, seed=seed)) for seed in range(2)]
    losses = dmtl.simulate("complete", tasks, "empirical-bayes", rounds=130, every=1).history["test_loss"][:, 0]
    assert len(calls) == 2 * 3
    assert (np.flatnonzero(np.diff(losses[55:])) + 56).tolist() == [60, 85, 120]


@pytest.mark.parametrize("jitter", [0.0, 0.05])
def test_copies_of_rows_do_not_widen_a_right_prior(jitter):
    rows = draw_task(40, spread=1.0)
    rows = Observations("categorical", *(np.repeat(field, 3, axis=0) for field in rows[1:5]))
    rows.x[:, :-1] += jitter * np.random.default_rng(2).normal(size=(120, FEATURES))
    assert fit_wider_priors(rows, MEAN / 3, VARIANCES + 0.3)[0] < 0.2


def test_folds_are_even_and_keep_copies_together_in_any_units():
    rows = draw_task(60)
    order = np.random.default_rng(0).permutation(120) % 60
    x = rows.x[:, :-1] * np.geomspace(1e-6, 1e6, FEATURES)
    folds = scaled_classifier._assign_folds(x[order], rows.y[order])
    assert all(len(set(folds[order == row])) == 1 for row in range(60))
    assert np.bincount(folds).tolist() == [24] * 5
