"""A classifier with ``adaptive-gossip`` keeps its own model beside unlike neighbours, and only then."""

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_baseline_models
from dmtl.algorithms.auto.adaptive_gossip import method as adaptive
from dmtl.algorithms.auto.adaptive_gossip import unlike
from dmtl.algorithms.auto.adaptive_gossip.unlike import are_neighbours_unlike
from dmtl.tasks import Logistic, Softmax
from tests.algorithms.auto.adaptive_gossip.test_adaptive import METHOD, build_task, make_nodes
from tests.support.node_batches import compare

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

CLASSES = 6
MEANS = np.random.default_rng(0).normal(size=(CLASSES, 12))


def draw_task(seed, shift=0, counts=(5,) * CLASSES):
    """Return a task that calls each class by the number of the ``shift``-th next one."""
    classes = np.repeat(np.arange(CLASSES), counts)
    features = MEANS[classes] + np.random.default_rng(seed).normal(size=(len(classes), 12))
    return build_task(Softmax(), features, (classes + shift) % CLASSES, CLASSES)


def run(tasks, **options):
    return dmtl.simulate(nx.complete_graph(len(tasks)), tasks, METHOD, rounds=4, every=4, force=True, **options)


def list_unlike_ranks(result):
    return [rank for rank, state in enumerate(result.states) if state.model.is_unlike]


def judge(task, model, neighbours=6):
    return are_neighbours_unlike(task, np.tile(model, (neighbours, 1)))


def test_left_out_scores_are_those_of_ridges_that_are_fitted_without_each_row():
    rng = np.random.default_rng(0)
    features = rng.normal(size=(9, 4))
    labels = rng.normal(size=(9, 3))
    labels -= labels.mean(axis=0)
    for row, scores in enumerate(unlike._predict_left_out(features, labels)):
        x, y = np.delete(features, row, 0), np.delete(labels, row, 0)
        centred = x - x.mean(axis=0)
        slopes = np.linalg.solve(centred.T @ centred + np.eye(4), centred.T @ y)
        np.testing.assert_allclose(scores, (features[row] - x.mean(axis=0)) @ slopes, atol=1e-12)


def test_sites_with_permuted_labels_keep_the_models_that_they_learn_alone():
    tasks = [draw_task(rank, shift=rank) for rank in range(6)]
    np.testing.assert_array_equal(run(tasks).models, fit_baseline_models(tasks))


def test_one_unlike_site_changes_no_bit_of_the_others(monkeypatch):
    tasks = [draw_task(rank, shift=rank == 0) for rank in range(6)]
    result = run(tasks)
    assert list_unlike_ranks(result) == [0]
    monkeypatch.setattr(unlike, "are_neighbours_unlike", lambda *_: False)
    np.testing.assert_array_equal(result.models[1:], run(tasks).models[1:])


def test_a_screen_that_drops_neighbours_may_still_find_a_cluster():
    tasks = [draw_task(rank, shift=rank) for rank in range(6)]
    assert not list_unlike_ranks(run(tasks, screen="step-clipping"))


def test_a_compressor_does_not_make_related_sites_unlike():
    assert not list_unlike_ranks(run([draw_task(rank) for rank in range(6)], compressor="top-k:share=0.02"))


def test_a_site_with_rare_classes_goes_on_borrowing():
    (other_model,) = fit_baseline_models([draw_task(1, shift=1)])
    assert judge(draw_task(0), other_model)
    assert not judge(draw_task(0, counts=(20, 20, 1, 1, 1, 1)), other_model)


@pytest.mark.parametrize(("rows", "is_unlike"), [(6, False), (60, True)])
def test_a_few_rows_cannot_show_that_a_model_is_unlike(rows, is_unlike):
    labels = np.arange(rows) % 2
    features = 3 * labels[:, None] + np.random.default_rng(0).normal(size=(rows, 2))
    assert judge(build_task(Logistic(), features, labels, 2), np.array([-1.0, -1.0, 0.0])) == is_unlike


@pytest.mark.parametrize(("unlike_share", "is_unlike"), [(0.33, False), (0.6, True)])
def test_a_large_site_accepts_a_centre_that_is_only_somewhat_worse(unlike_share, is_unlike):
    like, unlike = fit_baseline_models([draw_task(1, shift, counts=(30,) * CLASSES) for shift in (0, 1)])
    assert judge(draw_task(0, counts=(30,) * CLASSES), like + unlike_share * (unlike - like)) == is_unlike


def test_classes_that_the_neighbours_have_not_seen_do_not_count_against_them():
    (model,) = fit_baseline_models([draw_task(1, counts=(30, 30, 30, 0, 0, 0))])
    assert not judge(draw_task(0, counts=(30,) * CLASSES), model)


def test_a_huge_false_proposal_does_not_make_related_neighbours_unlike():
    models = np.array(fit_baseline_models([draw_task(seed) for seed in range(1, 6)]))
    assert not are_neighbours_unlike(draw_task(0), np.vstack((models, -1e6 * models[0])))


def test_copies_of_rows_do_not_make_a_site_seem_to_know_more():
    labels = np.arange(20) % 2
    features = np.random.default_rng(0).normal(size=(20, 100))
    task = build_task(Logistic(), np.tile(features, (3, 1)), np.tile(labels, 3), 2)
    assert not judge(task, np.zeros(101))


def test_two_neighbours_may_predict_worse_than_six():
    like, unlike = fit_baseline_models([draw_task(1, shift, counts=(30,) * CLASSES) for shift in (0, 1)])
    task = draw_task(0, counts=(30,) * CLASSES)
    assert [judge(task, like + unlike, count) for count in (2, 6)] == [False, True]
    assert judge(task, unlike, 2)


def test_a_trained_model_from_which_all_start_is_not_judged():
    method = adaptive.AdaptiveGossip()
    task = draw_task(0)
    (start,) = fit_baseline_models([draw_task(1, shift=1)])
    messages = np.tile(start, (6, 2, 1))
    states = (method.init(x0, task, None) for x0 in (0 * start, start))
    assert [adaptive._check_likeness(state, messages, np.ones(6, bool), task) for state in states] == [True, False]


def test_rows_in_groups_are_not_judged(monkeypatch):
    task = draw_task(0)
    (other_model,) = fit_baseline_models([draw_task(1, shift=1)])
    rows = task._get_observations()._replace(repeats=5.0)
    monkeypatch.setattr(type(task), "_get_observations", lambda *_, **__: rows)
    assert not judge(task, other_model)


def test_batches_with_unlike_sites_have_the_bits_of_single_nodes():
    compare(make_nodes([draw_task(rank, shift=rank % 4 == 0) for rank in range(16)]), 3)
