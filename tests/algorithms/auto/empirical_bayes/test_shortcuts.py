"""The shortcuts of empirical-bayes give the results of the plain computations."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

import dmtl
from dmtl.algorithms.auto.empirical_bayes.averaging import SPREADS
from dmtl.algorithms.auto.empirical_bayes.method import EmpiricalBayes
from dmtl.algorithms.auto.empirical_bayes.rows import build_least_squares_rows
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum
from dmtl.runtime.runner import Runner
from tests.support.mixed import build, draw_rows


@pytest.mark.parametrize(("features", "scores"), [(6, 1), (6, 3), (210, 2)])
@pytest.mark.parametrize("count", [1, 120])
def test_the_eigenbasis_is_the_kronecker_product_for_all_sizes(features, scores, count):
    rng = np.random.default_rng(0)
    axes = [np.linalg.qr(rng.normal(size=(size, size))).Q for size in (features, scores)]
    scale = rng.uniform(1, 2, features).repeat(scores)
    spectrum = Spectrum(0 * scale, 0.0, 0 * scale, 0 * scale, scale, *axes)
    models = rng.normal(size=(count, len(scale)))
    coordinates = spectrum.to_eigenbasis(models)
    np.testing.assert_allclose(coordinates, models / scale @ np.kron(*axes), atol=1e-12)
    np.testing.assert_allclose(spectrum.from_eigenbasis(coordinates), models, atol=1e-12)


@pytest.mark.parametrize("ranks", [3, 9])
def test_reused_evaluations_equal_fresh_ones_for_single_nodes_and_batches(monkeypatch, ranks):
    config = dmtl.load({"data": "synthetic:features=3", "algorithm": "empirical-bayes", "ranks": ranks})
    reused = Runner(dmtl.plan(config), history=True).run().history
    monkeypatch.setattr(EmpiricalBayes, "_keeps_model", False)
    np.testing.assert_equal(reused, Runner(dmtl.plan(config), history=True).run().history)


@pytest.mark.parametrize("loss", ["least-squares", "softmax"])
@pytest.mark.parametrize("count", [1, 2, 8, 30])
def test_the_tridiagonal_form_gives_the_evidence_of_the_dense_matrices(loss, count):
    (task,) = build(draw_rows(1, rows=15, features=40, loss=loss), loss)
    rows = build_least_squares_rows(task, np.zeros(task.dim))
    columns = np.arange(count) + 3
    variances = np.random.default_rng(0).uniform(size=count)
    x = rows.x[:, columns]
    matrices = np.eye(15) + SPREADS[:, None, None] * (x * variances @ x.T)
    explained, log_determinants = rows.compute_evidence_terms(columns, variances, SPREADS)
    np.testing.assert_allclose(explained, np.sum(rows.y * (rows.y - np.linalg.inv(matrices) @ rows.y), axis=(1, 2)))
    np.testing.assert_allclose(log_determinants, np.linalg.slogdet(matrices).logabsdet)


@pytest.mark.parametrize("loss", ["logistic", "softmax", "poisson"])
def test_the_ridge_of_a_wide_task_is_that_of_its_rows_in_their_span(loss):
    (data,) = draw_rows(1, rows=15, features=40, loss=loss)
    in_span = data.x @ np.linalg.qr(data.x.T).Q
    narrow = replace(data, x=in_span, held_x=in_span[:0], test_x=in_span[:0], test_y=data.y[:0])
    wide_task, narrow_task = build([data, narrow], loss)
    assert wide_task.settings.l2 == pytest.approx(narrow_task.settings.l2, rel=1e-5)
