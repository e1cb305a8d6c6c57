"""The scales of the features in the prior of 'empirical-bayes', and the floor on the variance of class intercepts."""

from dataclasses import dataclass, replace

import numpy as np
import pytest
from scipy import sparse
from scipy.linalg import block_diag

import dmtl
from dmtl.algorithms.auto.empirical_bayes import method
from dmtl.algorithms.auto.empirical_bayes.scaling import compute_ridge_factors, estimate_first_scales, widen_class_prior
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum, find_reflector
from dmtl.algorithms.auto.empirical_bayes.votes import Hyperparameters
from dmtl.study.kept import build_linear_task
from tests.algorithms.auto.empirical_bayes.test_empirical_bayes import drawn
from tests.algorithms.auto.empirical_bayes.test_span import HYPER, rebuild_hessian

pytestmark = pytest.mark.filterwarnings("ignore:.* is finished after")


def run_with_one_useful_feature(rounds, classes=0, **settings):
    """Return the first task and its state, in a network whose targets depend on the first of eight features."""
    rng = np.random.default_rng(0)
    tasks = []
    for rank, data in enumerate(drawn(rows=25, classes=classes, ranks=5)):
        y = (2 + rank) * data.x[:, 0] + 0.3 * rng.normal(size=25)
        tasks.append(build_linear_task(replace(data, y=1.0 * np.digitize(y, [-1, 1]) if classes else y)))
    result = dmtl.simulate("complete", tasks, "empirical-bayes", rounds=rounds, curves=False, **settings)
    return tasks[0], result.states[0].model


def remove_scales(state, task):
    state = state._replace(feature_scales=np.ones(9))
    return method._adopt_hyperparameters(state, Hyperparameters(*state.relation), task)


@pytest.mark.parametrize("classes", [0, 3])
def test_the_useful_feature_gets_most_of_the_prior_variance(classes):
    variances = run_with_one_useful_feature(1, classes)[1].feature_scales[:-1] ** 2
    assert variances[0] > variances[1:].sum()


def test_the_rows_refuse_false_scales_even_from_all_neighbours():
    task, state = run_with_one_useful_feature(1)
    state = remove_scales(state, task)
    false_models = state.alone + 0.01 + np.outer([-300, -100, 100, 300], np.eye(task.dim)[3])
    assert estimate_first_scales(np.vstack((state.alone, false_models))[:, :-1, None]).argmax() == 3
    assert method._choose_first_scales(state, false_models, task, 0) is state


@dataclass(frozen=True)
class FalseFirstModel(dmtl.Attack):
    """A multiple of the local model, perhaps with votes that make the message invalid."""

    factor: float
    has_valid_votes: bool

    def __call__(self, outbox, inbox, memory, task, view):
        forged = outbox.copy()
        forged[:, 0] *= self.factor
        if not self.has_valid_votes:
            forged[:, -1] = -1
        return forged, memory


@pytest.mark.parametrize(
    ("screen", "has_valid_votes", "is_rejected"),
    [("average", True, False), ("average", False, True), ("nna:b=1", True, True)],
)
def test_only_accepted_messages_reach_the_scales(screen, has_valid_votes, is_rejected):
    attacks = [{"byzantine": [4], "attack": FalseFirstModel(factor, has_valid_votes)} for factor in (-50.0, 50.0)]
    scales = [run_with_one_useful_feature(1, screen=screen, **attack)[1].feature_scales for attack in attacks]
    assert scales[0][0] > 2
    assert np.array_equal(*scales) == is_rejected


def test_a_small_scale_does_not_shrink_the_mean_of_a_slope_on_which_the_tasks_agree():
    rng = np.random.default_rng(0)
    rows = [
        replace(data, y=data.x[:, :2] @ [2 * (rank - 3), 1.0] + rng.normal(size=12))
        for rank, data in enumerate(drawn(rows=12, ranks=7))
    ]
    tasks = [build_linear_task(data) for data in rows]
    result = dmtl.simulate("complete", tasks, "empirical-bayes:directions=0", curves=False)
    states = [state.model for state in result.states]
    assert np.median([state.feature_scales[1] for state in states]) < 0.5
    own_slopes = block_diag(*(np.c_[data.x[:, 0], np.ones(12)] for data in rows))
    design = np.c_[np.concatenate([data.x[:, 1:] for data in rows]), own_slopes]
    pooled_slope = np.linalg.lstsq(design, np.concatenate([data.y for data in rows]))[0][0]
    assert 2 / 3 < np.mean([state.common[:, 0, 1] for state in states]) / pooled_slope < 1


def test_the_prior_variance_of_a_mean_is_its_square_between_the_scaled_and_the_unscaled_variance():
    hyper = HYPER._replace(log_local_var=np.log(8), log_noise_var=np.log(0.5))
    scales = np.array([0.1, 0.1, 0.1, 3.0])
    factors = compute_ridge_factors(np.array([[0.1, -1.0, 1e6, 1e6]]), scales, hyper)
    np.testing.assert_allclose(4 * scales**2 / factors, [[0.04, 1, 4, 36]])


def test_the_variances_of_classes_follow_the_squared_slopes_and_ignore_a_shift_of_all_classes():
    slopes = np.outer([1, 2, 3, 4], [-1, 0, 1]) + np.random.default_rng(0).normal(size=(5, 4, 1))
    np.testing.assert_allclose(estimate_first_scales(slopes) ** 2, (np.array([1, 4, 9, 16]) / 7.5 + 0.05) / 1.05)


def test_new_scales_leave_the_evidence_of_learning_alone_as_it_is():
    task, state = run_with_one_useful_feature(1)

    def compute_evidence(state):
        posterior, log_factor = method.compute_log_bayes_factor(state, task, 0)
        return posterior.log_evidence - log_factor + state.alone_log_gain

    unscaled = remove_scales(state, task)
    scaled = method._choose_first_scales(unscaled, np.outer([2, 3, 4, 5], state.alone), task, 0)
    assert scaled is not unscaled
    assert compute_evidence(unscaled) == pytest.approx(compute_evidence(scaled))


@pytest.mark.parametrize("scores", [[1], [-1, 0, 1]])
@pytest.mark.parametrize(("models", "zeros"), [(1, 0), (2, 0), (2, 4)])
def test_one_of_few_local_models_cannot_make_a_feature_stand_out(models, zeros, scores):
    slopes = np.vstack((np.ones((1 + models, 8)), np.zeros((zeros, 8))))
    slopes[1, 3] = 1e6
    np.testing.assert_allclose(estimate_first_scales(slopes[..., None] * scores), 1)


def test_slopes_that_most_neighbours_lack_keep_their_scale():
    slopes = np.random.default_rng(0).normal(size=(7, 8))
    slopes[2:, :5] = 1e-17
    np.testing.assert_array_equal(estimate_first_scales(slopes[..., None])[:5], 1)


def test_a_softmax_prior_has_a_floor_only_for_its_intercepts():
    task, state = run_with_one_useful_feature(41, classes=3)
    agreed = Hyperparameters(*state.relation)
    assert widen_class_prior(agreed, state.x, task) == pytest.approx(agreed)
    narrow = HYPER._replace(log_weight_var=-20.0, log_intercept_var=-20.0, log_local_var=0.0)
    widened = widen_class_prior(narrow, np.zeros(task.dim), task)
    np.testing.assert_allclose(np.exp(widened[:2]), [np.exp(-20), 0.4 * 25 / 26], rtol=0.01)


def test_degrees_of_freedom_do_not_reject_a_softmax_posterior_that_fits_better():
    task, state = run_with_one_useful_feature(1, classes=3)
    model = state.spectrum.at
    state = state._replace(alone=0.9 * model, alone_dof=-100.0)
    np.testing.assert_allclose(method._mix_with_baseline(state, model, 1.0, task), 0.8 * model + 0.2 * state.alone)


@pytest.mark.parametrize(("features", "convert"), [(8, np.asarray), (205, np.asarray), (205, sparse.csr_array)])
def test_a_scaled_spectrum_has_the_same_hessian_and_converts_coordinates(features, convert):
    (data,) = drawn(features=features, ranks=1)
    task = build_linear_task(replace(data, x=convert(data.x)))
    model = task.alone()[0]
    plain = Spectrum.expand(task, model, HYPER, find_reflector(task))
    scaled = Spectrum.expand(task, model, HYPER, plain.reflector, np.geomspace(0.2, 3, task.dim))
    np.testing.assert_allclose(rebuild_hessian(scaled), task.expansion(model).features, atol=1e-9)
    np.testing.assert_allclose(scaled.from_eigenbasis(scaled.convert_from(plain, plain.to_eigenbasis(model))), model)
