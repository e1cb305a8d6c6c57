"""The last step against backdoors removes unsupported weights, and nothing that a rank needs."""

import networkx as nx
import numpy as np
import pytest

import dmtl
from dmtl.algorithms.wrappers.pruned import Pruned, Support
from dmtl.results.recorder import collect_diagnostics
from dmtl.runtime.simulated import run_nodes

pytestmark = pytest.mark.filterwarnings("ignore::dmtl.runtime.observers.RunWarning")

FEATURES = 12


def write_rows(path, label):
    """Write five tasks whose twelve features vary along three directions, and a little along all others."""
    rng = np.random.default_rng(0)
    factors = rng.normal(size=(600, 3))
    noise = rng.normal(size=(600, FEATURES))
    x = factors @ rng.normal(size=(3, FEATURES)) + 0.03 * noise
    np.savez(path, x=x, y=label(factors, noise).astype(int), task=np.arange(600) % 5)
    return str(path)


@pytest.fixture
def settings(tmp_path):
    data = write_rows(tmp_path / "rows.npz", lambda factors, _: (factors[:, 0] > 0) + 2 * (factors[:, 1] > 0))
    return {"data": data, "task": "mlp:hidden=8", "algorithm": "auto:step_size=0.01", "rounds": 25}


def make_nodes(settings):
    return dmtl.plan(dmtl.load(settings | {"topology": "complete"})).nodes(range(5))


def test_a_planted_direction_is_removed_and_the_predictions_stay(settings):
    nodes = make_nodes(settings)
    model = run_nodes(nodes, 20)[0].x
    task = nodes[0].task
    support = Support(task)
    direction = np.linalg.svd(task.parts.train.x - task.parts.train.x.mean(axis=0))[2][-1]
    planted = model.copy()
    planted[support.weights] += np.outer(direction, np.full(8, 2.0)).ravel()
    pruned = support.prune(planted)
    assert np.abs(direction @ pruned[support.weights].reshape(FEATURES, 8)).max() < 0.3
    assert task.evaluate(pruned)["test_error"] <= task.evaluate(model)["test_error"] + 0.03


def test_no_vote_moves_a_layer_further_than_pruning_alone(settings):
    nodes = make_nodes(settings)
    model = run_nodes(nodes, 5)[0].x
    support = Support(nodes[0].task)
    limit = np.linalg.norm((support.prune(model) - model)[support.weights])
    for vote in 1e6 * np.random.default_rng(0).normal(size=(5, FEATURES * 8)).astype(model.dtype):
        assert np.linalg.norm((support.refill(model, vote) - model)[support.weights]) <= 1.001 * limit


def test_labels_that_depend_on_a_direction_of_low_variance_are_still_learnt(tmp_path):
    rng = np.random.default_rng(0)
    level, difference = rng.normal(size=(2, 600))
    x = np.column_stack((level, level + 0.05 * difference))
    np.savez(tmp_path / "rows.npz", x=x, y=(difference > 0).astype(int), task=np.arange(600) % 5)
    settings = {"data": str(tmp_path / "rows.npz"), "task": "mlp:hidden=8", "algorithm": "auto:step_size=0.015"}
    nodes = make_nodes(settings)
    for node, state in zip(nodes, run_nodes(nodes, 100), strict=True):
        assert node.task.evaluate(state.x)["test_error"] <= node.task.evaluate(state.model.inner.x)["test_error"] + 0.1


def test_a_rare_class_that_depends_on_a_direction_of_low_variance_is_kept(tmp_path):
    rng = np.random.default_rng(0)
    y = (np.arange(1500) < 60).astype(int)
    x = rng.normal(size=(1500, 3)) @ rng.normal(size=(3, 20)) + 0.02 * rng.normal(size=(1500, 20))
    x[:, 0] += 0.5 * y
    np.savez(tmp_path / "rows.npz", x=x, y=y, task=np.arange(1500) % 5)
    settings = {"data": str(tmp_path / "rows.npz"), "task": "mlp:hidden=8", "algorithm": "auto:step_size=0.015"}
    nodes = make_nodes(settings | {"rounds": 50})
    states = run_nodes(nodes, 50)
    errors = [node.task.evaluate(state.x)["test_error"] for node, state in zip(nodes, states, strict=True)]
    assert all(state.model.is_finished for state in states)
    assert np.mean(errors) < y.mean() / 2


def test_a_rank_that_misses_a_vote_keeps_the_earlier_one(settings):
    nodes = make_nodes(settings | {"rounds": 50, "split": "0|1-4@48-49"})
    earlier_states = run_nodes(nodes, 48)
    states = run_nodes(nodes, 50)
    np.testing.assert_array_equal(states[0].model.vote, earlier_states[0].model.vote)
    assert not np.array_equal(states[1].model.vote, earlier_states[1].model.vote)


def test_a_vote_gives_no_trust_to_an_attacker_that_the_screen_rejects(settings):
    attack = {"byzantine": [4], "attack": "gaussian", "screen": "multi-krum:1"}
    nodes = make_nodes(settings | attack | {"algorithm": "default", "test_set": "common"})
    assert isinstance(nodes[0].algorithm, Pruned)
    before, during, after = (collect_diagnostics(nodes[0], run_nodes(nodes, rounds)[0]) for rounds in (23, 24, 25))
    assert before["trust"][-1] == after["trust"][-1] == 0
    assert np.isnan(during["trust"]).all()
    assert not len(during["status"])


def test_a_run_in_several_calls_equals_one_call(settings):
    with np.load(settings["data"]) as rows:
        tasks = [(rows["x"][rank::5], rows["y"][rank::5]) for rank in range(5)]
    settings = {"tasks": tasks, "loss": settings["task"], "algorithm": settings["algorithm"]}
    whole = dmtl.simulate(nx.complete_graph(5), **settings | {"rounds": 30})
    first = dmtl.simulate(nx.complete_graph(5), **settings | {"rounds": 26})
    second = dmtl.simulate(nx.complete_graph(5), **settings | {"rounds": 4}, states=first.states)
    np.testing.assert_array_equal(second.models, whole.models)
    assert not np.array_equal(whole.models[0], whole.states[0].x)


@pytest.mark.parametrize(
    ("changes", "is_pruned"),
    [
        ({}, True),
        ({"algorithm": "default", "test_set": "common"}, True),
        ({"algorithm": "diffusion"}, False),
        ({"algorithm": "median-pull"}, False),
        ({"algorithm": "default", "test_set": "common", "screen": "gate-cap-anchor:step_size=0.1"}, False),
        ({"compressor": "bfloat16"}, False),
    ],
)
def test_only_methods_that_dmtl_has_chosen_have_the_step(settings, changes, is_pruned):
    plan = dmtl.plan(dmtl.load(settings | changes))
    assert isinstance(plan.node(0).algorithm, Pruned) == is_pruned
    assert isinstance(dmtl.plan(plan.config).node(0).algorithm, Pruned) == is_pruned
