"""The parts of 'empirical-bayes': the posterior against dense formulas, and the bounds against arbitrary messages."""

from __future__ import annotations

import numpy as np
import pytest
from scipy.special import logsumexp, softmax

from dmtl.algorithms.auto.empirical_bayes import common_part
from dmtl.algorithms.auto.empirical_bayes.common_part import Frame, compute_primal_step, update_duals
from dmtl.algorithms.auto.empirical_bayes.posterior import GRID_DEVIATION, MEAN_SCALE_VAR, average_posteriors
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum
from dmtl.algorithms.auto.empirical_bayes.votes import (
    ABSTAIN,
    MAX_MEDIAN_WIDTHS,
    VOTE_WIDTHS,
    Hyperparameters,
    aggregate_votes,
)
from dmtl.data import Dataset
from dmtl.tasks import LeastSquares, Logistic, Softmax

HYPER = Hyperparameters(-2.0, -0.5, -0.3, 0.8, 0.4, 1.0, 1.2, -1.0)


def dataset(rows: int, classes: int = 0) -> Dataset:
    rng = np.random.default_rng(rows)
    x = rng.normal(size=(rows, 5))
    y = rng.integers(classes, size=rows).astype(float) if classes else x.sum(axis=1) + rng.normal(size=rows)
    return Dataset(x, y, x[:0], y[:0], x[:0], y[:0], classes)


@pytest.mark.parametrize("rows", [1, 4, 30])
def test_model_and_evidence_are_those_of_the_dense_formulas_wherever_the_misfit_is_expanded(rows):
    task, rng, typical = LeastSquares().build(dataset(rows)), np.random.default_rng(1), 1.3
    x, y = task.parts.train
    common = rng.normal(size=(3, 6))
    common[1:, -1] = 0
    weights = np.append(common[0, :-1], 0)
    mean, noise = common[0] + (HYPER.mean_scale - 1) * weights, np.exp(HYPER.log_noise_var)
    scores, means = [], []
    for spread in 1.5 * np.arange(-2, 3):
        for level, directions in 1.5 * (np.indices((3, 3)).reshape(2, -1).T - 1):
            covariance = np.diag(np.exp([HYPER.log_weight_var + spread] * 5 + [HYPER.log_intercept_var + level]))
            covariance += MEAN_SCALE_VAR * np.outer(weights, weights) / noise
            covariance += np.exp(HYPER.log_direction_var + directions) * common[1:].T @ common[1:] / noise
            gram, residual = np.eye(rows) + x @ covariance @ x.T, y - x @ mean
            squares = (residual @ np.linalg.solve(gram, residual) + 4 * typical) / (rows + 4)
            prior = -(spread**2 + level**2 + directions**2) / (2 * GRID_DEVIATION**2)
            scores.append((prior, -(np.linalg.slogdet(gram)[1] + (rows + 4) * np.log(squares)) / 2))
            means.append(mean + covariance @ x.T @ np.linalg.solve(gram, residual))
    priors, evidences = np.transpose(scores)
    posterior = average_posteriors(Spectrum.expand(task, rng.normal(size=6), HYPER), common, HYPER, task, typical)
    np.testing.assert_allclose(posterior.model, softmax(priors + evidences) @ means, atol=1e-10)
    assert posterior.log_evidence == pytest.approx(logsumexp(priors + evidences) - logsumexp(priors))


@pytest.mark.parametrize(("settings", "classes"), [(LeastSquares, 0), (Logistic, 2), (Softmax, 3)])
def test_an_expansion_has_the_derivatives_of_the_sum_of_the_losses(settings, classes):
    task = settings(l2=0.0).build(dataset(20, classes))
    w = np.random.default_rng(2).normal(size=task.dim) * (0 if classes > 2 else 0.3)  # where the product is exact
    slope, features, scores = task.expansion(w)
    assert task.misfit(w) == pytest.approx(20 * task.loss(w))
    np.testing.assert_allclose(slope, 20 * task.grad(w), atol=1e-12)
    np.testing.assert_allclose(np.kron(features, scores), 20 * task.curvature(w), atol=0.04)


def test_whatever_a_neighbour_sends_it_moves_the_common_part_by_a_bounded_step():
    task, rng, k = LeastSquares().build(dataset(8)), np.random.default_rng(3), 4
    frame = Frame.build(Spectrum.expand(task, np.zeros(6), HYPER), HYPER, k)
    common, radius = rng.normal(size=(2, 3, 6)), common_part.MAX_FORCE * frame.gradient
    radii = radius * np.array([1, common_part.DIRECTION_FACTOR, common_part.DIRECTION_FACTOR])
    duals, longest = np.zeros((k, *common.shape)), 0.0
    quiet = compute_primal_step(common, common[:, 0], duals, np.ones(len(duals)), 0, frame)
    for size in 10.0 ** rng.uniform(-2, 50, 200):
        differences = np.zeros_like(duals)
        differences[0] = size * rng.normal(size=common.shape)
        duals = update_duals(duals, differences, np.ones(k), common, frame)
        assert (np.linalg.norm(duals[0], axis=2) <= radii * (1 + 1e-12)).all()
        moved = np.linalg.norm(
            compute_primal_step(common, common[:, 0], duals, np.ones(len(duals)), 0, frame) - quiet, axis=(1, 2)
        )
        longest = max(longest, moved.max())
    bound = np.linalg.norm(radii) / (2 * common_part.DUAL_STEP * k)
    assert bound / 10 < longest <= bound


@pytest.mark.parametrize(("honest", "false"), [(1, 1), (2, 1), (4, 3), (6, 1)])
def test_false_votes_that_are_no_majority_take_the_result_at_most_their_share_of_a_width_beyond_the_honest(
    honest, false
):
    rng = np.random.default_rng(honest)
    for _ in range(100):
        true = rng.normal(size=(honest, 8)) * VOTE_WIDTHS
        forged = rng.choice([-1, 1], (false, 8)) * 10.0 ** rng.uniform(-2, 4, (false, 8))
        agreed, slack = (
            aggregate_votes(true[0], np.vstack((true[1:], forged))),
            VOTE_WIDTHS * false / (honest + false) + 1e-12,
        )
        assert (true.min(axis=0) - slack <= agreed).all()
        assert (agreed <= true.max(axis=0) + slack).all()


def test_a_majority_moves_a_vote_by_a_bounded_leap_and_a_rank_that_abstains_follows_the_others():
    assert (aggregate_votes(np.zeros(8), np.full((5, 8), 500.0)) <= (MAX_MEDIAN_WIDTHS + 1) * VOTE_WIDTHS).all()
    assert (aggregate_votes(np.full(8, ABSTAIN), np.full((2, 8), 50.0)) == 50).all()
    assert (aggregate_votes(np.full(8, ABSTAIN), np.zeros((0, 8))) == ABSTAIN).all()


@pytest.mark.parametrize("honest", [-7.0, -0.4, 3.0])
@pytest.mark.parametrize("false", [-600.0, -5.0, 5.0, 600.0])
def test_one_false_vote_of_two_cannot_take_an_abstaining_rank_beyond_the_honest_vote_and_zero(honest, false):
    result = aggregate_votes(np.full(8, ABSTAIN), np.array([[honest] * 8, [false] * 8]))
    assert (min(honest, 0) - VOTE_WIDTHS / 2 - 1e-12 <= result).all()
    assert (result <= max(honest, 0) + VOTE_WIDTHS / 2 + 1e-12).all()
