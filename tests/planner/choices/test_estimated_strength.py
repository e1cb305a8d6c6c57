"""An unstated strength suits the data, a stated one stays, and a minority of the ranks cannot spoil the estimate."""

import pickle

import numpy as np
import pytest

import dmtl
from dmtl.algorithms import MOCHA, Ditto, Laplacian, NetworkLasso
from dmtl.core._observations import Observations
from dmtl.stats.linear.task_spread import estimate_own_share, estimate_spread, sketch_task

GRAPH = "random-regular:d=6"
METHODS = [
    *("laplacian", "laplacian:solver=gradient", "mocha", "dmtrl", "dmtrl:relations=learned", "pmtl", "dada"),
    *("hierarchical", "network-lasso", "mean-regularised", "ditto", "relationship"),
    *("amtl", "collaborative", "dinuzzo", "laplacian-diffusion", "pfedme"),
]


def plan(algorithm, topology=GRAPH, **settings):
    return dmtl.plan(dmtl.Config(algorithm=algorithm, topology=topology, **settings), ranks=8)


def compare_with_alone(algorithm, **settings):
    ranks = dmtl.simulate(GRAPH, algorithm=algorithm, ranks=8, **settings).summary()
    return ranks.test_rmse.mean() / ranks.alone.mean()


def draw_tasks(own_share, seed=0, tasks=16, rows=60, slopes=20):
    """Return the features and targets of tasks with noise 1 whose slopes have the variance 1."""
    rng = np.random.default_rng(seed)
    models = (1 - own_share) ** 0.5 * rng.choice([-1, 1], slopes) + own_share**0.5 * rng.normal(size=(tasks, slopes))
    x = rng.normal(size=(tasks, rows, slopes))
    return x, np.vecdot(x, models[:, None]) + rng.normal(size=(tasks, rows))


def sketch_tasks(x, y):
    ones = np.ones(y.shape[1])
    tasks = [Observations("gaussian", *task, ones, 0 * ones) for task in zip(x, y, strict=True)]
    return np.array([sketch_task(rows, 1, False, 1.0, 0) for rows in tasks])


@pytest.mark.parametrize("algorithm", METHODS)
def test_a_bare_name_does_not_lose_to_learning_alone(algorithm):
    assert compare_with_alone(algorithm, data="synthetic") < 1.05


@pytest.mark.parametrize("algorithm", ["dmtrl", "mean-regularised", "ditto"])
def test_equal_tasks_get_a_strong_pull(algorithm, tmp_path):
    x, y = draw_tasks(0.0, tasks=8, rows=130)
    is_test = np.tile(np.arange(130) >= 30, 8)
    np.savez(tmp_path / "equal.npz", x=np.vstack(x), y=y.ravel(), task=np.arange(8).repeat(130), test=is_test)
    assert compare_with_alone(algorithm, data=str(tmp_path / "equal.npz")) < 0.75


@pytest.mark.parametrize("own_share", [0.1, 0.3, 0.9])
def test_the_share_is_that_of_the_generator(own_share):
    shares = [estimate_own_share(sketch_tasks(*draw_tasks(own_share, seed))) for seed in range(8)]
    assert np.mean(shares) == pytest.approx(own_share, rel=0.25)


def test_a_minority_of_other_tasks_is_not_overlooked():
    x, y = draw_tasks(0.0)
    assert estimate_own_share(sketch_tasks(x, y)) < 0.05
    y[:4] *= -1
    assert estimate_own_share(sketch_tasks(x, y)) > 0.5


@pytest.mark.parametrize("lie", [0.0, 1e-100, 1e100, -1e100])
def test_a_false_quarter_cannot_make_the_pull_much_stronger(lie):
    reports = sketch_tasks(*draw_tasks(0.5))
    share = estimate_own_share(reports)
    reports[:4, :2] = lie
    reports[:4, 2:] = np.median(reports[4:, 2:], axis=0)
    assert estimate_own_share(reports) > share / 2
    fits = np.tile([60.0, 1.0, 1.0, 0.0], (16, 1))
    honest = estimate_spread(fits, share, 20, 1)
    fits[:4] = lie
    attacked = estimate_spread(fits, share, 20, 1)
    assert attacked.ridge == honest.ridge
    assert honest.pull / 5 < attacked.pull <= honest.pull


@pytest.mark.parametrize("slopes", [1, 2, 5, 100])
def test_a_sketch_has_at_most_half_as_many_numbers_as_the_model(slopes):
    reports = sketch_tasks(*draw_tasks(0.5, tasks=3, slopes=slopes))
    assert reports.shape[1] - 2 <= min(8, slopes / 2)
    assert 0 < estimate_own_share(reports) <= 1


@pytest.mark.parametrize("algorithm", ["mocha:strength=1", MOCHA(strength=1.0), "laplacian:1", Laplacian(1.0)])
def test_a_stated_default_stays(algorithm):
    spec = plan(algorithm).config.algorithm
    assert (spec["strength"], spec.get("delta", 0.1)) == (1, 0.1)


def test_other_stated_settings_stay():
    assert plan("hierarchical:common=0.5").config.algorithm["own"] == 1
    spec = plan("mocha:delta=0.1").config.algorithm
    assert spec["delta"] == 0.1
    assert spec["strength"] < 0.1


@pytest.mark.parametrize(
    ("name", "method"), [("mocha", MOCHA()), ("ditto", Ditto()), ("network-lasso", NetworkLasso())]
)
def test_an_object_and_its_pickle_get_the_strength_of_the_name(name, method):
    assert plan(name).method == plan(method).method == plan(pickle.loads(pickle.dumps(method))).method != method


def test_the_run_names_the_value_and_its_stored_settings_keep_it():
    first = plan("dmtrl")
    assert any(f"strength={first.method.strength:g},delta={first.method.delta:g}" in note for note in first.notes)
    assert plan(first.config.algorithm, seed=5).method == first.method != plan("dmtrl", seed=5).method


@pytest.mark.parametrize("settings", [{"tune": "auto"}, {"stream": 5}, {"task": "mlp"}])
def test_tuning_streams_and_neural_networks_keep_the_declared_strength(settings):
    assert plan("ditto:step_size=0.1", **settings).method.strength == Ditto().strength


def test_laplacian_learns_its_strength_unless_a_setting_needs_a_fixed_one():
    learning = plan("laplacian")
    assert learning.config.algorithm == {"name": "adaptive-gossip"}
    assert learning.screen.linear
    assert plan("laplacian:step_size=0.1").method.strength < 0.2
    assert plan("laplacian", task="least-squares:l2=0.01").method.strength < 0.2


@pytest.mark.parametrize(
    ("algorithm", "settings"),
    [
        ("mocha", {"data": "synthetic:classes=2", "task": "hinge"}),
        ("mean-regularised", {"data": "digits"}),
        ("ditto", {"topology": "exponential"}),
    ],
)
def test_classifiers_and_directed_graphs_get_an_estimate(algorithm, settings):
    assert any("spread between them" in note for note in plan(algorithm, **settings).notes)


@pytest.mark.parametrize(("algorithm", "is_said"), [("dmtrl", True), ("mocha", True), ("dmtrl:relations=graph", False)])
def test_a_bare_name_says_that_its_paper_learns_the_relations(algorithm, is_said):
    reasons = [decision.reason for decision in dmtl.plan(dmtl.Config(algorithm=algorithm)).decisions]
    assert any(":relations=learned" in reason for reason in reasons) == is_said
