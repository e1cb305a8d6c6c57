"""A task of classes is fitted alone once, and many rows are summed in blocks."""

import gc
import weakref
from unittest.mock import patch

import numpy as np
import pytest

import dmtl
from dmtl.core import arrays
from dmtl.data import Dataset
from dmtl.stats.mixed import own_task, propagation
from dmtl.tasks import Logistic, Softmax
from dmtl.tasks._evidence import ClassTask


def draw_rows(classes, count=90):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(count, 4))
    return x, (x[:, :classes] + rng.gumbel(size=(count, classes))).argmax(axis=1)


def build_task(classes):
    x, y = draw_rows(classes)
    data = Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes=classes)
    return (Softmax() if classes > 2 else Logistic()).build(data)


@pytest.mark.parametrize("method", ["auto", "empirical-bayes"])
def test_the_method_and_the_baseline_share_one_local_fit(method, tmp_path):
    x, y = draw_rows(2)
    np.savez(tmp_path / "rows.npz", X=x, y=y, task=np.arange(len(y)) % 3)
    with (
        patch.object(ClassTask, "by_evidence", autospec=True, side_effect=ClassTask.by_evidence) as search,
        patch.object(own_task, "average_own_models", wraps=own_task.average_own_models) as average,
    ):
        dmtl.simulate("ring", data=str(tmp_path / "rows.npz"), loss="logistic", algorithm=method, out=tmp_path / "run")
    assert search.call_count == average.call_count == 3


def test_a_kept_fit_is_safe_from_callers_and_copies_and_lets_its_task_die():
    task = build_task(2)
    task.alone()[0][:] = 0
    np.testing.assert_array_equal(task.alone()[0], task.by_evidence().solution)
    np.testing.assert_array_equal(task.window(0, 30).alone()[0], task.window(0, 30).by_evidence().solution)
    reference = weakref.ref(task)
    del task
    gc.collect()
    assert reference() is None


@pytest.mark.parametrize("classes", [2, 3])
def test_blocks_of_rows_give_the_fit_and_the_summary_of_all_rows(classes, monkeypatch):
    def compute_results():
        task = build_task(classes)
        rows = task._get_observations()._replace(weights=np.linspace(0.5, 2, 90))
        mean = np.linspace(-1, 1, 5 * (classes - 1))
        model, _ = task.alone()
        summary = propagation.propagate_expectations(rows, mean, np.eye(len(mean)), mean)
        return model, task.expansion(model).features, *summary

    expected_results = compute_results()
    monkeypatch.setattr(arrays, "_MAX_UNSPLIT_ENTRIES", 0)
    monkeypatch.setattr(arrays, "_BLOCK_ENTRIES", 0)
    monkeypatch.setattr(propagation, "_BLOCK_SCORES", 1000)
    assert len(arrays.split_rows(np.zeros((90, 5)))) == 5
    for result, expected in zip(compute_results(), expected_results, strict=True):
        np.testing.assert_allclose(result, expected, atol=1e-9)


def test_under_a_narrow_cavity_the_logistic_quadrature_equals_that_of_a_softmax_with_two_classes():
    y = np.arange(40.0) % 2
    means = np.sinh(np.linspace(-7, 7, 40))[:, None]
    variances = np.resize([0.0, 0.1, 1.0, 3.0, propagation.WIDE_CAVITY**2 / 2], (40, 1, 1))
    unit = -np.sqrt(2)  # The log odds are this multiple of the contrast.
    gradients, hessians = propagation._differentiate_logistic(y, unit * means, unit**2 * variances)
    expected_gradients, expected_hessians = propagation._differentiate_softmax(y, means, variances)
    np.testing.assert_allclose(unit * gradients, expected_gradients, atol=1e-12)
    np.testing.assert_allclose(unit**2 * hessians, expected_hessians, atol=1e-12)
