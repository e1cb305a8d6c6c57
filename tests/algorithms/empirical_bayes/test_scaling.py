"""The scales of the features in the prior of 'empirical-bayes', and the floors on a softmax task's variances."""

from dataclasses import replace

import numpy as np
import pytest
from scipy import sparse

import dmtl
from dmtl.algorithms._empirical_bayes import method
from dmtl.algorithms._empirical_bayes.scaling import estimate_first_scales, widen_class_prior
from dmtl.algorithms._empirical_bayes.spectrum import Spectrum, find_reflector
from dmtl.algorithms._empirical_bayes.votes import Hyperparameters
from dmtl.study.kept import build_linear_task
from tests.algorithms.empirical_bayes.test_empirical_bayes import drawn
from tests.algorithms.empirical_bayes.test_span import HYPER, rebuild_hessian

pytestmark = pytest.mark.filterwarnings("ignore:.* is finished after")


def run_with_one_useful_feature(rounds, classes=0):
    """Return the first task and its state, in a network whose targets depend on the first of eight features."""
    rng = np.random.default_rng(0)
    tasks = []
    for rank, data in enumerate(drawn(rows=25, classes=classes, ranks=5)):
        y = (2 + rank) * data.x[:, 0] + 0.3 * rng.normal(size=25)
        tasks.append(build_linear_task(replace(data, y=1.0 * np.digitize(y, [-1, 1]) if classes else y)))
    return tasks[0], dmtl.simulate("complete", tasks, "empirical-bayes", rounds=rounds, curves=False).states[0].model


@pytest.mark.parametrize(("rounds", "classes"), [(1, 0), (11, 3)])
def test_the_useful_feature_gets_most_of_the_prior_variance(rounds, classes):
    variances = run_with_one_useful_feature(rounds, classes)[1].feature_scales[:-1] ** 2
    assert variances[0] > variances[1:].sum()


def test_the_rows_refuse_false_scales_even_from_all_neighbours():
    task, state = run_with_one_useful_feature(10)
    false_models = state.alone + 0.01 + np.outer([-300, -100, 100, 300], np.eye(task.dim)[3])
    assert estimate_first_scales(state.alone[:-1], false_models[:, :-1]).argmax() == 3
    state = state._replace(common=np.zeros_like(state.common) + np.eye(task.dim)[3])
    assert method._choose_first_scales(state, false_models, task, 0) is state
    assert method._renew_scales(state, task, 0) is state


def test_new_scales_leave_the_evidence_of_learning_alone_as_it_is():
    task, state = run_with_one_useful_feature(1)

    def compute_evidence(state):
        posterior, log_factor = method.compute_log_bayes_factor(state, task, 0)
        return posterior.log_evidence - log_factor + state.alone_log_gain

    unscaled = method._try_scales(state, np.ones(8), -np.inf, task, 0)
    assert compute_evidence(unscaled) == pytest.approx(compute_evidence(state))


@pytest.mark.parametrize(("models", "zeros"), [(1, 0), (2, 0), (2, 4)])
def test_one_of_few_local_models_cannot_make_a_feature_stand_out(models, zeros):
    slopes = np.vstack((np.ones((models, 8)), np.zeros((zeros, 8))))
    slopes[0, 3] = 1e6
    np.testing.assert_allclose(estimate_first_scales(np.ones(8), slopes), 1)


def test_slopes_that_most_neighbours_lack_keep_their_scale():
    slopes = np.random.default_rng(0).normal(size=(7, 8))
    slopes[2:, :5] = 1e-17
    np.testing.assert_array_equal(estimate_first_scales(slopes[0], slopes[1:])[:5], 1)


def test_a_softmax_prior_has_floors_but_its_slopes_get_no_more_variance_than_alone():
    task, state = run_with_one_useful_feature(41, classes=3)
    agreed = Hyperparameters(*state.relation)
    assert widen_class_prior(agreed, state.x, task) == pytest.approx(agreed)
    narrow = HYPER._replace(log_weight_var=-20.0, log_intercept_var=-20.0, log_local_var=0.0)
    widened = widen_class_prior(narrow, np.zeros(task.dim), task)
    np.testing.assert_allclose(np.exp(widened[:2]), [1 / 26, 0.4 * 25 / 26], rtol=0.01)
    assert widen_class_prior(narrow._replace(log_local_var=-9.0), state.x, task).log_weight_var == -9


def test_degrees_of_freedom_do_not_reject_a_softmax_posterior_that_fits_better():
    task, state = run_with_one_useful_feature(1, classes=3)
    model = state.spectrum.at
    state = state._replace(alone=0.9 * model, alone_dof=-100.0)
    np.testing.assert_allclose(method._mix_with_baseline(state, model, 1.0, task), model)


@pytest.mark.parametrize(("features", "convert"), [(8, np.asarray), (205, np.asarray), (205, sparse.csr_array)])
def test_a_scaled_spectrum_has_the_same_hessian_and_converts_coordinates(features, convert):
    (data,) = drawn(features=features, ranks=1)
    task = build_linear_task(replace(data, x=convert(data.x)))
    model = task.alone()[0]
    plain = Spectrum.expand(task, model, HYPER, find_reflector(task))
    scaled = Spectrum.expand(task, model, HYPER, plain.reflector, np.geomspace(0.2, 3, task.dim))
    np.testing.assert_allclose(rebuild_hessian(scaled), task.expansion(model).features, atol=1e-9)
    np.testing.assert_allclose(scaled.from_eigenbasis(scaled.convert_from(plain, plain.to_eigenbasis(model))), model)
