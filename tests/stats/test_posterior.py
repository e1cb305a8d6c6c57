"""The eigenbasis and its posteriors, against the dense formulas of Bayesian linear regression."""

import numpy as np
import pytest
from scipy.sparse import csr_array
from scipy.stats import multivariate_normal

from dmtl.stats.linear import ridge_prior
from dmtl.stats.linear.posterior import (
    compute_log_evidence,
    compute_log_evidence_at,
    compute_posteriors,
    condition_directions,
)
from dmtl.stats.linear.ridge_prior import choose_ridges
from dmtl.stats.linear.spectrum import CentredRows, Spectrum, centre_moments

VARIANCES = np.array([1e-3, 0.7, 50.0])


def draw_rows(shape, has_intercept, seed=0):
    """Return rows with zeros, a constant and a repeated column, their weights, and centred targets."""
    rng = np.random.default_rng(seed)
    x = rng.normal(1, 2, shape) * (rng.random(shape) < 0.7)
    x[:, 0] = 3.7
    x[:, 1] = x[:, 2]
    weights = rng.uniform(0.1, 5, len(x))
    y = x @ rng.normal(size=shape[1]) + rng.normal(size=len(x))
    return x, weights, y - has_intercept * np.average(y, weights=weights)


def sum_products(x, weights, y, has_intercept):
    design = np.column_stack([x, np.ones(len(x))]) if has_intercept else x
    gram, _ = centre_moments((design.T * weights) @ design, has_intercept)
    return gram, (weights * y) @ x, weights @ y**2


@pytest.mark.parametrize("source", ["dense", "sparse", "scaled", "sums"])
@pytest.mark.parametrize("has_intercept", [True, False])
@pytest.mark.parametrize("shape", [(30, 6), (7, 7), (6, 20), (1, 4)])
def test_means_and_evidence_are_those_of_the_dense_formulas(shape, has_intercept, source):
    x, weights, y = draw_rows(shape, has_intercept)
    scales = np.linspace(0.2, 3, shape[1]) if source == "scaled" else None
    if source == "sums":
        spectrum = Spectrum.from_products(*sum_products(x, weights, y, has_intercept), 1e-9, len(y) - has_intercept)
    else:
        rows = CentredRows(csr_array(x) if source == "sparse" else x, weights, has_intercept)
        spectrum = rows.decompose(y, scales)
    prior_mean = np.cos(np.arange(shape[1]))
    coordinates = spectrum.combine(spectrum.vectors) @ prior_mean
    grid = compute_posteriors(spectrum.values, spectrum.products, VARIANCES, coordinates)

    z = np.sqrt(weights)[:, None] * (x - has_intercept * np.average(x, axis=0, weights=weights))
    z *= 1 if scales is None else scales
    residuals = np.sqrt(weights) * y - z @ prior_mean
    covariances = np.eye(len(y)) + VARIANCES[:, None, None] * (z @ z.T)
    duals = np.linalg.solve(covariances, residuals)
    moves = VARIANCES[:, None] * duals @ z
    for actual, expected in [
        (spectrum.to_slopes(grid.means - coordinates), moves),
        (spectrum.unexplained + grid.squares, duals @ residuals),
        (grid.penalties, np.vecdot(moves, moves) / VARIANCES),
        (grid.log_determinants, np.linalg.slogdet(covariances).logabsdet),
    ]:
        np.testing.assert_allclose(actual, expected, rtol=1e-8, atol=1e-8)


def test_a_prior_with_further_directions_has_the_evidence_of_its_normal_density():
    rng = np.random.default_rng(0)
    z, y, mean, basis = rng.normal(size=(9, 5)), rng.normal(size=9), rng.normal(size=5), rng.normal(size=(2, 5))
    values, axes = np.linalg.eigh(z.T @ z)
    z = z @ axes
    grid = compute_posteriors(values, y @ z, VARIANCES, mean)
    information = (basis * values * grid.prior_shares[:, None]) @ basis.T
    gradients = ((y @ z - values * mean) * grid.prior_shares) @ basis.T
    directions = condition_directions(information, gradients, np.array([0.3, 2.0]))
    log_determinants = grid.log_determinants + directions.log_determinants
    squares = y @ y + grid.square_changes + directions.square_changes

    kernels = [np.eye(9) + z @ (variance * np.eye(5) + basis.T * [0.3, 2.0] @ basis) @ z.T for variance in VARIANCES]
    noises = np.geomspace(1e-3, 1e5, 200)[:, None]
    densities = np.array([[multivariate_normal.logpdf(y, z @ mean, noise * k) for k in kernels] for (noise,) in noises])
    np.testing.assert_allclose(
        compute_log_evidence_at(log_determinants, squares, 9, noises), densities + 4.5 * np.log(2 * np.pi)
    )
    assert np.ptp(compute_log_evidence(log_determinants, squares, 9) - np.logaddexp.reduce(densities)) < 1e-6


def test_the_ridge_of_a_task_has_the_same_bits_in_any_batch():
    sums = [sum_products(*draw_rows((12, 9), True, seed), True) for seed in range(5)]

    def fit(batch):
        grams, products, totals = map(np.array, zip(*batch, strict=True))
        return choose_ridges(Spectrum.from_products(grams, products, totals, 1e-9), totals, np.ones(len(batch)), 11)

    for together, alone in zip(fit(sums), fit(sums[3:4]), strict=True):
        assert together[3].tobytes() == alone[0].tobytes()


@pytest.mark.parametrize("layout", [np.asarray, csr_array])
@pytest.mark.parametrize("has_intercept", [True, False])
@pytest.mark.parametrize("shape", [(30, 6), (6, 20)])
def test_reweighted_rows_have_the_products_of_rows_with_these_weights(shape, has_intercept, layout):
    x, weights, _ = draw_rows(shape, has_intercept)
    weights[0] = 0
    new_weights = weights * np.linspace(0.1, 3, len(x))
    gram = CentredRows(layout(x), weights, has_intercept).reweight_gram(new_weights)
    np.testing.assert_allclose(gram, CentredRows(x, new_weights, has_intercept).gram, atol=1e-9)


@pytest.mark.parametrize("best_ratio", [1e-3, 0.3, 200.0])
def test_the_search_for_a_ratio_finds_its_posterior_mean_without_fitting_all_ratios(best_ratio):
    ratios = ridge_prior._FITTED_RATIOS
    fitted_ratios = []

    def fit(ratio, start):
        fitted_ratios.append(ratio)
        return np.array([ratio]), -(np.log(ratio / best_ratio) ** 2)

    ratio, (nearest_ratio,) = ridge_prior.search_signal_ratio(fit, np.zeros(1))
    assert len(fitted_ratios) < 0.7 * len(ratios)
    (expected_ratio,), _ = ridge_prior.choose_signal_ratios(fit(ratios[None], None)[1], ratios)
    assert ratio == pytest.approx(expected_ratio, rel=1e-3)
    assert nearest_ratio == ratios[np.abs(np.log(ratios / ratio)).argmin()]
