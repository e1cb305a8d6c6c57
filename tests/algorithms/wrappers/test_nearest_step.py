"""The defence of --screen auto for tasks that differ: 'anchored-median', and the last step by groups."""

import numpy as np
import pytest

import dmtl
from dmtl.algorithms._alone import fit_alone_with_cache, fit_baseline_models
from dmtl.algorithms.wrappers._personalised.nearest_step import find_echoes, personalise_by_groups
from dmtl.algorithms.wrappers._personalised.own_rows import OwnRows
from dmtl.data import Dataset
from dmtl.screens import AnchoredMedian
from dmtl.study.runs import run_once
from dmtl.tasks import LeastSquares
from tests.algorithms.wrappers.test_personalised import LOSSES, make_tasks

pytestmark = pytest.mark.filterwarnings("ignore::UserWarning")

CLUSTERS = {"data": "synthetic:rows=40,features=12,clusters=3", "test": 0.7, "ranks": 15, "topology": "complete"}


def measure_error(metric="test_rmse", **settings):
    run = run_once("", {"rounds": 20, "twin": False, "eval_every": 10**6} | settings)
    return np.mean([row[metric] for row in run.rows if not row["byzantine"]])


def compare_with_alone(metric="test_rmse", **settings):
    alone = measure_error(metric, **settings | {"algorithm": "local:best=true", "rounds": 1})
    return measure_error(metric, screen="auto", **settings) / alone


def test_the_screen_is_the_median_with_a_tie_to_the_first_vector():
    node = dmtl.plan(dmtl.Config(topology={"name": "complete"}), ranks=5).node(0)
    screen = AnchoredMedian(tie=0.25)
    first, later = np.random.default_rng(0).normal(size=(2, 5, node.task.dim))
    memory = screen(first, node.view.weights, screen.init(node.task, node.view), node.task, node.view).memory
    mixed = screen(later, node.view.weights, memory, node.task, node.view)
    np.testing.assert_allclose(mixed.value, 0.75 * np.median(later, axis=0) + 0.25 * first[0])
    single = screen(later[:2], np.full(2, 0.5), memory, node.task, node.view)
    np.testing.assert_allclose(single.value, 0.75 * later[0] + 0.25 * first[0])
    assert not single.trust.any()


@pytest.mark.parametrize("screen", ["auto", "median"])
def test_only_the_anchored_median_starts_at_the_model_of_learning_alone(screen):
    settings = CLUSTERS | {"screen": screen, "personalise": True}
    settings["algorithm"] = "laplacian" if screen == "auto" else "laplacian:strength=1"
    node = dmtl.plan(dmtl.load(settings)).node(0)
    expected = fit_baseline_models([node.task])[0] if screen == "auto" else np.zeros(node.task.dim)
    np.testing.assert_array_equal(node.start().x, expected)


@pytest.mark.parametrize("kind", LOSSES)
@pytest.mark.parametrize("count", [1, 2, 7])
def test_no_messages_move_a_model_beyond_its_stake(kind, count):
    task = make_tasks(kind)[0]
    (local,) = fit_alone_with_cache([task], {})
    own = OwnRows(task, local)
    rng = np.random.default_rng(count)
    for scale in (0, 0.3, 3, 1e6, 1e100):
        first = 0.5 * local.model + 0.1 * rng.normal(size=(count, task.dim))
        last = scale * rng.normal(size=first.shape)
        for messages in ((first, last), (last, first), (last, last)):
            move = personalise_by_groups(task, local, *messages, 10) - local.model
            assert own.geometry.measure(move) <= own.error * count / (count + 1) * (1 + 1e-9)


@pytest.mark.parametrize("kind", LOSSES)
def test_a_neighbour_whose_first_or_last_model_echoes_the_local_one_is_left_out(kind):
    task = make_tasks(kind)[0]
    own = OwnRows(task, *fit_alone_with_cache([task], {}))
    first, last = 3 * np.random.default_rng(0).normal(size=(2, 5, task.dim))
    first[0] = own.local.model
    last[1] = own.local.model
    is_echo = find_echoes(own, *map(own.posterior.get_slopes, (first, last)))
    assert is_echo.tolist() == [[True, False, False, False, False], [False, True, False, False, False]]


def test_a_small_site_takes_precise_neighbours_neither_for_echoes_nor_for_copies():
    rng = np.random.default_rng(0)
    ratios = []
    for _ in range(20):
        slopes = rng.normal(size=10)
        features = rng.normal(size=(6, 10))
        targets = rng.normal(features @ slopes, 0.3)
        task = LeastSquares(bias=False).build(Dataset(features, targets, *(features[:0], targets[:0]) * 2))
        (local,) = fit_alone_with_cache([task], {})
        model = personalise_by_groups(task, local, *rng.normal(slopes, 0.03, (2, 6, 10)), 15)
        ratios.append(np.linalg.norm(model - slopes) / np.linalg.norm(local.model - slopes))
    assert np.mean(ratios) < 0.4


def test_one_honest_round_does_not_make_an_attack_worse_than_learning_alone():
    sparse = {"data": "synthetic:rows=20", "ranks": 20, "topology": "random-regular:d=6", "algorithm": "laplacian"}
    assert compare_with_alone(**sparse, byzantine="20%", attack="sleeper:t0=1,inner=push") < 1


@pytest.mark.parametrize("method", ["diffusion", "pdmm"])
@pytest.mark.parametrize("attack", ["sign-flip", "push", "lure"])
def test_a_minority_of_similar_neighbours_is_enough_under_attack(method, attack):
    assert compare_with_alone(**CLUSTERS, algorithm=method, byzantine="20%", attack=attack) < 0.85


@pytest.mark.parametrize("attack", ["push", "lure"])
def test_unrelated_tasks_on_a_ring_lose_little_under_attack(attack):
    unrelated = {"data": "synthetic:rows=40,features=12,clusters=15", "topology": "ring"}
    assert compare_with_alone(**CLUSTERS | unrelated, algorithm="laplacian", byzantine="20%", attack=attack) < 1.05


@pytest.mark.parametrize("attack", ["hug", "benchmarks.robustness.personalised_attack:Disguise"])
def test_attackers_that_copy_one_plausible_model_gain_little(attack):
    unrelated = {"data": "synthetic:rows=120,features=24,clusters=15", "test": 0.8}
    assert compare_with_alone(**CLUSTERS | unrelated, algorithm="laplacian", byzantine="20%", attack=attack) < 1.15


@pytest.mark.parametrize("method", ["diffusion", "laplacian"])
def test_equal_tasks_with_correlated_features_do_not_stall(method, tmp_path):
    rng = np.random.default_rng(0)
    common, difference, noise = rng.normal(size=(3, 400))
    x = np.column_stack([common, common + 0.01 * difference])
    np.savez(tmp_path / "rows.npz", X=x, y=difference + 0.1 * noise)
    equal = {"data": str(tmp_path / "rows.npz"), "partition": "iid", "ranks": 8, "topology": "complete"}
    assert measure_error(**equal, algorithm=method, screen="auto") < 0.12


def test_label_skew_keeps_the_accuracy_of_learning_alone_under_attack():
    skewed = {"data": "digits", "partition": "shards", "ranks": 5, "topology": "complete", "screen": "auto"}
    attacked = skewed | {"algorithm": "diffusion", "byzantine": "20%", "attack": "fang-trim"}
    assert (
        measure_error("test_error", **attacked) < 0.05 < measure_error("test_error", **attacked | {"screen": "median"})
    )


def test_the_tie_ends_the_drift_of_a_long_run():
    wide = {"data": "synthetic:rows=10,features=12,clusters=1", "ranks": 10, "topology": "random-regular:d=6"}
    attacked = wide | {"algorithm": "diffusion", "screen": "auto", "byzantine": "20%", "attack": "drift"}
    short, long = (measure_error("method_test_rmse", **attacked, rounds=rounds) for rounds in (100, 1000))
    assert long < 1.03 * short
