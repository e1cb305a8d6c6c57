"""The negative binomial loss: SciPy's likelihood, its derivatives, and a rank's own estimate of the dispersion."""

import numpy as np
import pytest
from scipy.stats import nbinom

from dmtl.core.errors import ConfigError
from dmtl.data.pool import Dataset
from dmtl.stats.mixed.counts import compute_dispersion_score, differentiate_counts
from dmtl.tasks import NegativeBinomial


def draw_counts(dispersion, rows=8000, level=2.0):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(rows, 2))
    means = np.exp(level + x @ [0.5, -0.3])
    y = rng.poisson(means * rng.gamma(1 / dispersion, dispersion, rows) if dispersion else means).astype(float)
    return Dataset(x, y, x[:0], y[:0], x[:0], y[:0]), means


def log_likelihood(y, means, dispersion):
    return nbinom.logpmf(y, 1 / dispersion, 1 / (1 + dispersion * means)).sum()


def test_the_loss_is_the_negative_log_likelihood_up_to_a_constant():
    data, _ = draw_counts(0.7, rows=50)
    task = NegativeBinomial(l2=0.0, dispersion=0.7).build(data)
    models = np.array([[0.5, -0.3, 2.0], [0.0, 0.1, 1.0]])
    expected = [-log_likelihood(data.y, np.exp(data.x @ w[:2] + w[2]), 0.7) for w in models]
    assert task.misfit(models[0]) - task.misfit(models[1]) == pytest.approx(expected[0] - expected[1], rel=1e-10)


def test_each_derivative_is_the_slope_of_the_one_before():
    data, means = draw_counts(0.7, rows=20)
    above, below = (np.array(differentiate_counts(data.y, means * np.exp(step), 0.7)) for step in (1e-5, -1e-5))
    np.testing.assert_allclose(differentiate_counts(data.y, means, 0.7)[1:], (above - below)[:2] / 2e-5, atol=1e-7)


@pytest.mark.parametrize("dispersion", [0.0, 1e-7, 0.01, 3.0])
def test_the_score_is_the_slope_of_the_likelihood_in_the_dispersion(dispersion):
    data, means = draw_counts(0.5, rows=50)
    score, _ = compute_dispersion_score(data.y, means, np.ones(50), np.zeros(50), dispersion)
    above, below = (log_likelihood(data.y, means, dispersion + step) for step in (2e-6, 1e-6))
    assert score == pytest.approx((above - below) / 1e-6, rel=5e-3)


@pytest.mark.parametrize("level", [0.0, 2.0, 9.0])
@pytest.mark.parametrize("dispersion", [0.0, 0.2, 3.0])
def test_a_rank_finds_its_dispersion(dispersion, level):
    task = NegativeBinomial(l2=0.0).build(draw_counts(dispersion, level=level)[0])
    assert task.dispersion == pytest.approx(dispersion, rel=0.15, abs=0.05 * np.exp(-level) + 1e-5)
    np.testing.assert_allclose(task.solution, [0.5, -0.3, level], atol=0.1)


@pytest.mark.parametrize("dispersion", [0.0, -1.0, "much", np.nan])
def test_an_impossible_dispersion_is_refused(dispersion):
    with pytest.raises(ConfigError, match="Give a number above 0"):
        NegativeBinomial(dispersion=dispersion)
