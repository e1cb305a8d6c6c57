"""``adaptive-gossip``: the scales of its features, the steps of its centre, and ranks that have settled."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_alone
from dmtl.algorithms.auto.adaptive_gossip import method as adaptive
from dmtl.algorithms.auto.adaptive_gossip import posteriors
from dmtl.algorithms.auto.adaptive_gossip.method import AdaptiveGossip
from dmtl.algorithms.auto.adaptive_gossip.posteriors import make_posterior
from dmtl.algorithms.auto.feature_scales import estimate_scales_from_centre, estimate_scales_from_spread
from dmtl.tasks import LeastSquares, Logistic, Softmax
from tests.algorithms.auto.adaptive_gossip.test_adaptive import METHOD, SIX_NEIGHBOURS, build_task, draw_regressions

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

FEW_FEATURES = np.pad(4 * np.eye(3), ((0, 27), (0, 0)))
"""The slopes of three classes, which depend on the first three of 30 features."""


def draw_classes(slopes, rows, tasks=12, seed=0):
    rng = np.random.default_rng(seed)
    features, classes = slopes.shape
    tables = rng.normal(size=(tasks, rows, features))
    labels = (tables @ slopes + rng.gumbel(size=(tasks, rows, classes))).argmax(axis=2)
    loss = Logistic() if classes == 2 else Softmax()
    return [build_task(loss, *pair, classes) for pair in zip(tables, labels, strict=True)]


def gossip(tasks, rounds=30, **options):
    settings = {"screen": "median", "every": 10**6, "force": True}
    return np.array(dmtl.simulate(SIX_NEIGHBOURS, tasks, METHOD, rounds=rounds, **settings, **options).models)


def measure_log_loss(slopes, rows=20, **options):
    (new_rows,) = draw_classes(slopes, 2000, tasks=1, seed=1)
    models = np.delete(gossip(draw_classes(slopes, rows), **options), [0, 6], axis=0)
    return np.mean([new_rows.misfit(model) for model in models]) / 2000


class FalseRelevance(dmtl.Attack):
    """Send zeros for the features that matter, and large slopes for three others."""

    def __call__(self, outbox, inbox, memory, task, view):
        forged = outbox.copy()
        forged[:, 0, : FEW_FEATURES.size] = 10 * FEW_FEATURES[::-1].ravel()
        return forged, memory


def test_classes_gain_by_the_scales_even_if_a_minority_aims_at_them(monkeypatch):
    runs = ({}, {"byzantine": [0, 6], "attack": FalseRelevance()})
    scaled = np.array([measure_log_loss(FEW_FEATURES, **options) for options in runs])
    monkeypatch.setattr(adaptive, "_RENEWALS", ())
    equal = np.array([measure_log_loss(FEW_FEATURES, **options) for options in runs])
    np.testing.assert_array_less(scaled, 0.9 * equal)


def test_classes_gain_if_new_scales_shrink_the_centre(monkeypatch):
    log_loss = measure_log_loss(FEW_FEATURES)
    renew = AdaptiveGossip._renew_classifier
    monkeypatch.setattr(AdaptiveGossip, "_renew_classifier", lambda *given: (renew(*given)[0], *given[2:4]))
    assert log_loss < 0.97 * measure_log_loss(FEW_FEATURES)


@pytest.mark.parametrize("features", [20, 150])
def test_labels_without_signal_get_no_confident_model(features):
    assert measure_log_loss(np.zeros((features, 2)), rows=30, rounds=60) < 1.08 * np.log(2)


def test_slopes_that_differ_by_chance_or_by_a_shift_of_all_classes_get_nearly_equal_scales():
    rng = np.random.default_rng(0)
    assert estimate_scales_from_centre(rng.normal(size=(100, 1))).min() > 0.9
    slopes = rng.normal(size=(20, 3))
    shifted = slopes + 100 * rng.normal(size=(20, 1))
    np.testing.assert_allclose(estimate_scales_from_centre(shifted), estimate_scales_from_centre(slopes))


@pytest.mark.parametrize("slope", [0.0, 1e100, np.inf, np.nan])
def test_no_centre_takes_all_variance_from_a_feature(slope):
    scales = estimate_scales_from_centre(np.append(slope, np.zeros(30))[:, None])
    assert scales.min() > 0.2
    assert np.square(scales).mean() == pytest.approx(1)


def test_a_minority_cannot_enlarge_the_spread_of_a_slope():
    slopes = np.tile(np.arange(7.0)[:, None], 10)
    slopes[5:, 0] = 1e6
    np.testing.assert_allclose(estimate_scales_from_spread(slopes[0], slopes[1:]), 1)


@pytest.mark.parametrize("links", [{"compress": "top-k"}, {"link": "drop=0.5"}, {"link": "age=3"}], ids=str)
def test_faulty_links_leave_a_regression_the_gain_of_equal_scales(links, monkeypatch):
    def measure_error():
        data = "synthetic:clusters=1,features=40,rows=30"
        result = dmtl.simulate(SIX_NEIGHBOURS, data=data, algorithm=METHOD, rounds=60, every=60, **links)
        return result.history["test_rmse"][-1].mean()

    error = measure_error()
    monkeypatch.setattr(adaptive, "_list_candidate_scales", lambda state, *_: state.scales[None])
    assert error < 1.1 * measure_error()


def update(task, centre, proposals, **fields):
    method = AdaptiveGossip()
    state = method.init(np.zeros(task.dim), task, None)._replace(**fields)
    messages = np.stack((proposals, np.tile(state.ballot, (len(proposals), 1))), axis=1)
    return method.update(state, centre, messages, np.ones(len(proposals), bool), task)


def test_a_regression_replaces_scales_that_its_rows_refute():
    (task, *_), truths = draw_regressions(rows=40, spread=1.0)
    false_scales = np.sqrt([6, *[1e-3] * 5])
    assert update(task, truths.mean(axis=0), truths[1:], scales=false_scales, updates=6).scales.min() > 0.3


def test_the_step_of_the_centre_is_halved_after_20_updates_and_again_after_60():
    (task, *_), truths = draw_regressions()
    centre = truths[1]
    for updates, share in ((20, 1 / 2), (60, 1 / 4)):
        state = update(task, centre, truths[1:4], updates=updates)
        assert (state.proposal - centre)[-1] == pytest.approx(share * (state.mode - centre)[-1])


def test_rows_stretch_a_centre_towards_its_true_length():
    (task,) = draw_classes(FEW_FEATURES[:3], 2000, tasks=1)
    posterior = make_posterior(task, *fit_alone([task]))
    for factor in (0.7, 1.2):
        stretched = posterior.stretch(factor * np.append(FEW_FEATURES[:3], np.zeros(3)))
        assert abs(stretched[0] / 4 - 1) < abs(factor - 1) / 2


def test_the_least_variance_grows_as_the_centre_leaves_fewer_rows_in_doubt():
    table = np.repeat([[-1.0], [1.0]], 20, axis=0)
    task = build_task(Logistic(bias=False), table, (table[:, 0] > 0).astype(int), 2)
    posterior = make_posterior(task, *fit_alone([task]))
    for slope in (0.0, 6.0):
        least_variance = 1 / (1 + 40 / np.cosh(slope / 2) ** 2)
        vote = posterior.condition(np.array([slope]), np.full(2, -20.0), np.zeros(1)).vote
        assert least_variance <= np.exp(vote[0]) <= 5 * least_variance


@pytest.mark.parametrize("classes", [0, 2])
def test_a_row_of_weight_three_counts_as_three_rows(classes, monkeypatch):
    rng = np.random.default_rng(0)
    table = rng.normal(size=(12, 3))
    targets = np.arange(12) % 2
    counts = np.array([3, 3, 3, 1, 1, 1, 0, 0, 0, 0, 0, 0])  # Their mean is 1, so both tasks have 12 rows.
    loss = Logistic() if classes else LeastSquares()
    repeated = build_task(loss, table.repeat(counts, axis=0), targets.repeat(counts), classes)
    (local,) = fit_alone([repeated])
    centre = rng.normal(size=4)

    def condition(task):
        posterior = make_posterior(task, local).rescale(np.array([0.5, 1.0, 1.5]))
        return np.hstack(posterior.condition(posterior.stretch(centre), np.zeros(2), centre))

    expected = condition(repeated)
    weighted = build_task(loss, table, targets, classes)
    rows = weighted._get_observations()._replace(weights=counts.astype(float))
    monkeypatch.setattr(type(weighted), "_get_observations", lambda *_, **__: rows)
    np.testing.assert_allclose(condition(weighted), expected, atol=1e-8)


def test_ranks_with_many_rows_skip_most_searches_and_reach_the_same_models(monkeypatch):
    tasks = draw_classes(np.array([[0, 1.0], [0, -0.5], [0, 0.2]]), 1000)
    condition = posteriors._OfClasses._condition
    calls = []
    monkeypatch.setattr(posteriors._OfClasses, "_condition", lambda *given: calls.append(1) or condition(*given))
    models = gossip(tasks, 60)
    assert len(calls) < 12 * 60 / 3
    monkeypatch.setattr(adaptive, "_SETTLED_PERIOD", 1)
    np.testing.assert_allclose(models, gossip(tasks, 60), atol=0.01)  # A local slope has a standard error of 0.08.
