"""A classifier of a default method returns to a cross-validated baseline as far as that predicts better."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_alone
from dmtl.algorithms.auto.baseline_check import (
    choose_share,
    compute_validated_share,
    measure_likeness,
    validate_neighbours,
)
from dmtl.tasks import Logistic, Softmax
from tests.algorithms.auto.adaptive_gossip.test_adaptive import build_task

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

MEANS = 0.4 * np.random.default_rng(0).normal(size=(3, 60))


def draw_task(seed, loss, classes, shift=0):
    labels = np.arange(45) % classes
    features = MEANS[labels] + np.random.default_rng(seed).normal(size=(45, 60))
    return build_task(loss, features, (labels + shift) % classes, classes)


def pick_digits(choices, rows):
    """Return a task for each choice of digits, with test rows that it does not train on."""
    x, y = pytest.importorskip("sklearn.datasets").load_digits(return_X_y=True)
    owners = np.random.default_rng(0).integers(len(choices), size=len(y))
    tasks = []
    for rank, classes in enumerate(choices):
        labels = np.array([classes.get(digit, classes.get("rest", -1)) for digit in y])
        train = np.flatnonzero((labels >= 0) & (owners == rank))[:rows]
        test = np.flatnonzero((labels >= 0) & (owners != rank))[:300]
        tasks.append((x[train], labels[train], x[test], labels[test]))
    return tasks


def measure_log_loss(tasks, algorithm):
    losses = []
    for model, (_, _, x, y) in zip(dmtl.simulate("complete", tasks, algorithm, every=1000).models, tasks, strict=True):
        scores = np.column_stack((x, np.ones(len(x)))) @ model.reshape(x.shape[1] + 1, -1)
        losses.append(np.mean(np.logaddexp.reduce(scores, axis=1) - scores[np.arange(len(y)), y]))
    return np.mean(losses)


@pytest.mark.parametrize(("loss", "classes"), [(Logistic(), 2), (Softmax(), 2), (Softmax(), 3)])
def test_only_neighbours_that_predict_held_out_rows_keep_their_share_of_the_move(loss, classes):
    task = draw_task(0, loss, classes)
    baseline_loss = fit_alone([task])[0].held_out_loss
    like, unlike = (
        np.array([fit.model for fit in fit_alone([draw_task(seed, loss, classes, shift) for seed in range(1, 6)])])
        for shift in (0, 1)
    )
    assert validate_neighbours(task, baseline_loss, like) > 0.9
    assert validate_neighbours(task, baseline_loss, unlike) < 0.2
    assert validate_neighbours(task, baseline_loss, np.vstack((like, -1e300 * like[:2]))) > 0.8
    assert validate_neighbours(task, baseline_loss, 1e300 * unlike) == 0


@pytest.mark.parametrize(("loss", "classes"), [(Logistic(), 2), (Softmax(), 3)])
def test_only_models_that_predict_the_labels_show_likeness(loss, classes):
    task = draw_task(0, loss, classes)
    like, unlike = (
        np.array([fit.model for fit in fit_alone([draw_task(seed, loss, classes, shift) for seed in range(1, 6)])])
        for shift in (0, 1)
    )
    for models in like, 1e-3 * like, np.vstack((like, -1e300 * like[:2])):
        assert measure_likeness(task, models) == 1
    for models in unlike, like[:0], 0 * like, np.nan * like, 1e300 * unlike:
        assert measure_likeness(task, models) == 0


def test_likeness_gives_a_model_of_two_classes_only_a_lead_in_the_folds():
    task = draw_task(0, Logistic(), 2)
    like = np.array([fit.model for fit in fit_alone([draw_task(seed, Logistic(), 2) for seed in range(1, 6)])])
    assert choose_share(task, like, lambda lead: 0.0) == 0
    assert choose_share(task, like, lambda lead: float(lead > 0)) == 1
    assert choose_share(task, -like, lambda lead: float(lead > 0)) == 0


def test_equal_losses_give_half_of_the_move():
    task = draw_task(0, Softmax(), 3)
    model = fit_alone([task])[0].model
    share = compute_validated_share(task, task.misfit(model), lambda x, labels: model.reshape(1, 61, 3))
    assert share == pytest.approx(0.5)


def test_no_rank_returns_to_a_baseline_that_predicts_no_better_than_the_frequencies_of_the_classes():
    task = draw_task(0, Softmax(), 3)
    model = -fit_alone([task])[0].model.reshape(1, 61, 3)
    assert compute_validated_share(task, 1.01 * 45 * np.log(3), lambda x, labels: model) == 1
    assert compute_validated_share(task, 0.99 * 45 * np.log(3), lambda x, labels: model) < 0.01


@pytest.mark.parametrize("algorithm", ["empirical-bayes", "empirical-bayes:sealed=true", "adaptive-gossip"])
def test_related_tasks_keep_their_move_however_badly_the_stand_in_predicts(algorithm, monkeypatch):
    tasks = pick_digits([{digit: digit for digit in range(4)}] * 5, 40)
    monkeypatch.setattr("dmtl.algorithms.auto.baseline_check.cross_validate", lambda *_: np.array([np.inf]))
    assert measure_log_loss(tasks, algorithm) < 0.7 * measure_log_loss(tasks, "local:best=true")


def test_sealed_tasks_of_other_digits_end_near_learning_alone():
    tasks = pick_digits([{(rank + 3 * label) % 10: label for label in range(3)} for rank in (0, 1, 2, 5, 8)], 50)
    assert measure_log_loss(tasks, "empirical-bayes:sealed=true") < 1.15 * measure_log_loss(tasks, "local:best=true")


def test_three_classes_of_other_digits_end_at_learning_alone_without_seals(monkeypatch):
    tasks = pick_digits([{(rank + 3 * label) % 10: label for label in range(3)} for rank in (0, 1, 2, 5, 8)], 50)
    limit = 1.03 * measure_log_loss(tasks, "local:best=true")
    assert measure_log_loss(tasks, "empirical-bayes") < limit
    monkeypatch.setattr("dmtl.algorithms.auto.empirical_bayes.method.cross_validate_prior", lambda *_: 1.0)
    assert measure_log_loss(tasks, "empirical-bayes") > limit


def test_gossip_ends_near_learning_alone_on_two_digits_against_the_rest(monkeypatch):
    tasks = pick_digits([{"rest": 0, rank: 1, (rank + 5) % 10: 2} for rank in range(6)], 100)
    limit = 1.06 * measure_log_loss(tasks, "local:best=true")
    assert measure_log_loss(tasks, "adaptive-gossip") < limit
    monkeypatch.setattr("dmtl.algorithms.auto.baseline_check.validate_neighbours", lambda *_: 1.0)
    assert measure_log_loss(tasks, "adaptive-gossip") > limit
