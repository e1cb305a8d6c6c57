"""The shortcuts of empirical-bayes give the results of the plain computations."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._auto.wide._spectrum import Spectrum
from dmtl.algorithms._auto.wide.empirical_bayes import EmpiricalBayes
from dmtl.runtime.runner import Runner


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
