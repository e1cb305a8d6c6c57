"""The last step of ``laplacian:strength=auto`` on classifiers: what it keeps of the gain, and what it still limits."""

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_alone
from dmtl.algorithms.wrappers._personalised.limiting_step import limit_model
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.data import Dataset
from dmtl.tasks import LeastSquares, Logistic, Softmax

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

METHOD = "laplacian:strength=auto"
DIGITS = {"data": "digits", "partition": "iid", "test": 0.5, "screen": "auto"}


def draw_own_rows(settings, classes):
    """Return the analysis of rows that a linear model predicts almost without error."""
    rng = np.random.default_rng(0)
    features = rng.normal(size=(200, 4))
    scores = features @ rng.normal(size=(4, max(classes, 1)))
    targets = scores.argmax(axis=1) if classes else rng.normal(scores[:, 0], 0.1)
    task = settings.build(Dataset(features, targets, *(features[:0], targets[:0]) * 2, classes))
    return OwnRows(task, *fit_alone([task]))


def limit(own_rows, model):
    return limit_model(own_rows.task, own_rows.local, model, None, np.tile(model, (6, 1)), 12)


@pytest.mark.parametrize(("settings", "classes"), [(Logistic(), 2), (Softmax(), 4)], ids=["logistic", "softmax"])
def test_a_classifier_keeps_twice_its_confidence_and_any_model_ends_within_the_limit_at_some_such_length(
    settings, classes
):
    own_rows = draw_own_rows(settings, classes)
    local_model = own_rows.local.model
    measure = own_rows.geometry.measure
    assert measure(local_model) > 2 * own_rows.error
    np.testing.assert_allclose(limit(own_rows, 2 * local_model), 2 * local_model, atol=1e-6)
    noise = np.random.default_rng(1).normal(size=len(local_model))
    for model in (0 * noise, -local_model, 1e6 * local_model, 3 * local_model + 10 * noise, 1e100 * noise):
        final_model = limit(own_rows, model)
        distances = [measure(final_model / stretch - local_model) for stretch in np.linspace(1, 2, 101)]
        assert min(distances) <= 2 * own_rows.error


def test_a_regression_is_not_lengthened():
    own_rows = draw_own_rows(LeastSquares(), 0)
    local_model = own_rows.local.model
    assert own_rows.geometry.measure(limit(own_rows, 2 * local_model) - local_model) <= 2 * own_rows.error


@pytest.mark.parametrize(("task", "is_stated"), [("softmax", True), ("least-squares", False)])
def test_the_guarantee_of_a_classifier_states_the_lengthening(task, is_stated):
    data = DIGITS if task == "softmax" else {"data": "synthetic:rows=20,features=3", "screen": "auto"}
    plan = dmtl.plan(dmtl.load(data | {"ranks": 6, "topology": "complete", "algorithm": METHOD, "task": task}))
    assert ("double a classifier's scores" in plan.guarantee) == is_stated


@pytest.mark.parametrize(
    ("settings", "is_personalised"),
    [
        ({"algorithm": METHOD}, True),
        ({"algorithm": "laplacian"}, True),
        ({"algorithm": "laplacian:strength=1"}, False),
        ({"algorithm": METHOD, "test_set": "common"}, False),
    ],
    ids=str,
)
def test_equal_classifiers_are_personalised_if_they_learn_their_strength(settings, is_personalised):
    plan = dmtl.plan(dmtl.load(DIGITS | {"ranks": 6, "topology": "complete"} | settings))
    assert bool(plan.config.personalise) == is_personalised


def test_evenly_split_digits_gain_and_the_last_step_keeps_nine_tenths_of_it():
    result = dmtl.simulate("random-regular:d=6", algorithm=METHOD, ranks=10, seed=17, **DIGITS)
    alone, error = result.summary()[["alone", "test_error"]].mean()
    assert error < 0.6 * alone
    assert alone - error > 0.9 * (alone - result.history["method_test_error"][-1].mean())


def test_noise_at_an_outnumbered_rank_leaves_equal_classifiers_better_than_alone():
    attack = {"byzantine": [2, 3, 9, 10], "attack": "gaussian:sigma=100", "twin": False}
    summary = dmtl.simulate(nx.circulant_graph(12, [1, 2, 3]), algorithm="laplacian", **DIGITS, **attack).summary()
    honest_ranks = summary[~summary.byzantine]
    assert honest_ranks.test_error.mean() < honest_ranks.alone.mean()
    assert (honest_ranks.test_error < 1.5 * honest_ranks.alone).all()
