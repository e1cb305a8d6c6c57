"""Online multitask classification by gradients and by models: identities, a closed form, and regret."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.local import Local
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.online.dmtc import DMTC
from dmtl.algorithms.online.dmtc_joint import DMTCJoint, learn_relation, make_fixed_relation
from dmtl.attacks.sign_flip import SignFlip
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import evaluate_schedule
from dmtl.network.weights import metropolis
from dmtl.planner.plan import plan
from dmtl.results.scores.hindsight import compute_minimum_loss, pool_tasks
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.median import Median
from dmtl.settings.config import parse_config
from dmtl.tasks.many import Many
from tests.support.networks import GRAPHS, network, quadratics
from tests.support.peers import coupled, models, similarity

STEP = "0.3/sqrt(t)"
STREAM = {
    "data": "synthetic:rows=40,features=4,classes=2,tasks=3",
    "task": "many:hinge",
    "partition": "iid",
    "ranks": 4,
    "stream": 3,
    "seed": 2,
    "topology": "ring",
}


def history(nodes, rounds: int) -> np.ndarray:
    """(rounds, n, d) the models after each round."""
    kept: list = []
    run_nodes(nodes, rounds, lambda rank, state: kept.append(state.x))
    return np.reshape(kept, (rounds + 1, len(nodes), -1))[1:]


def test_without_coupling_it_is_online_gradient_descent_on_each_rank():
    tasks = quadratics(8)
    ours = models(run_nodes(network(GRAPHS["ring"], DMTC(0.0, STEP), tasks, stochastic=True), 10))
    assert np.array_equal(ours, models(run_nodes(network(GRAPHS["ring"], Local(STEP), tasks, stochastic=True), 10)))
    base = {
        "data": "synthetic:rows=30,features=4,classes=2",
        "task": "hinge",
        "ranks": 3,
        "stream": 4,
        "standardise": "own",
    }
    ends = []
    for algorithm in (f"local:step_size={STEP}", f"dmtc:coupling=0,step_size={STEP}"):
        made = plan(parse_config({**base, "algorithm": algorithm}))
        ends.append(models(run_nodes([made.node(rank) for rank in range(3)], 9)))
    assert np.array_equal(*ends), "on a stream every row is used once and in order"


def test_a_round_uses_the_neighbours_gradients_of_the_round_before():
    graph, tasks, b = coupled("random"), quadratics(8), 0.7
    iterates = history(network(graph, DMTC(b, STEP), tasks), 12)
    s, w = similarity(graph), np.zeros((8, 4))
    before, eta_before = np.zeros((8, 4)), 0.0
    for t in range(12):
        eta, g = evaluate_schedule(STEP, t), np.array([task.grad(x) for task, x in zip(tasks, w, strict=True)])
        w = w - (eta * g + b * eta_before * (s @ before)) / (1 + b * s.sum(axis=1))[:, None]
        before, eta_before = g, eta
        assert np.allclose(iterates[t], w, rtol=0, atol=1e-13)


def test_on_a_complete_graph_the_weights_are_those_of_the_interaction_matrix():
    tasks, c, k = quadratics(6), 2.5, 6
    after = history(network(nx.complete_graph(k), DMTC(c / (k + c), 0.1), tasks), 2)
    g = [np.array([task.grad(x) for task, x in zip(tasks, w, strict=True)]) for w in (np.zeros((k, 4)), after[0])]
    matrix = make_fixed_relation(k, c)
    diagonal = np.diag(np.diag(matrix))
    assert np.allclose(after[1] - after[0], -0.1 * (diagonal @ g[1] + (matrix - diagonal) @ g[0]), rtol=0, atol=1e-13)


def test_a_rank_whose_stream_has_ended_sends_zeros():
    base = {"data": "digits", "partition": "dirichlet:alpha=0.3", "ranks": 4, "stream": 25, "topology": "complete"}
    made = plan(parse_config({**base, "algorithm": "dmtc"}))
    nodes = [made.node(rank) for rank in range(4)]
    lengths = [-(-node.task.training_rows // 25) for node in nodes]
    short, long = int(np.argmin(lengths)), int(np.argmax(lengths))
    assert lengths[short] + 3 < lengths[long]
    index, states = nodes[long].view.sources.index(short), run_nodes(nodes, lengths[short])
    assert states[long].inbox.messages[index].any()
    assert not run_nodes(nodes, lengths[short] + 2, states=states)[long].inbox.messages[index].any()


def test_a_screen_bounds_the_effect_of_an_attack():
    tasks = [type(task)(task.hessian, 1 + 0.1 * task.b) for task in quadratics(8)]
    ends = []
    for screen in (None, Median()):
        nodes = network(nx.complete_graph(8), DMTC(1.0, 0.1), tasks, screen, {3: SignFlip(scale=30.0)})
        ends.append(max(np.linalg.norm(state.x - 1) for k, state in enumerate(run_nodes(nodes, 60)) if k != 3))
    assert ends[1] < 0.6
    assert ends[0] > 2 * ends[1]


@pytest.mark.parametrize("method", [DMTC(0.2, STEP, radius=0.5), DMTCJoint(2, 0.5, STEP, radius=0.5)])
def test_models_stay_in_their_ball(method):
    norms = np.linalg.norm(history(network(GRAPHS["ring"], method, quadratics(8)), 40), axis=2)
    assert norms.max() <= 0.5 + 1e-12
    assert norms.max() > 0.45


@pytest.mark.parametrize(("tasks", "b"), [(1, 3.0), (4, 0.0), (5, 2.0)])
def test_the_interaction_matrix_is_the_inverse_of_its_definition(tasks, b):
    a = (1 + b) * np.eye(tasks) - b / tasks * np.ones((tasks, tasks))
    assert np.allclose(a @ make_fixed_relation(tasks, b), np.eye(tasks), rtol=0, atol=1e-14)


def test_one_task_is_diffusion():
    tasks = quadratics(8)
    ours = run_nodes(network(GRAPHS["random"], DMTCJoint(1, 2.0, STEP), tasks), 10)
    assert np.array_equal(models(ours), models(run_nodes(network(GRAPHS["random"], Diffusion(STEP), tasks), 10)))


def test_both_phases_are_their_formulas():
    graph, tasks, b = GRAPHS["random"], quadratics(8), 1.5
    nodes = network(graph, DMTCJoint(2, b, STEP), tasks)
    states = run_nodes(nodes, 9)
    later = run_nodes(nodes, 10, states=states)
    psi = np.array([state.model.psi for state in states])
    assert np.allclose(models(later), metropolis(graph) @ psi, rtol=0, atol=1e-14)
    for task, state in zip(tasks, states, strict=True):
        moved = make_fixed_relation(2, b) @ task.grad(state.x).reshape(2, 2)
        assert np.allclose(state.model.psi, state.x - evaluate_schedule(STEP, 9) * moved.ravel(), rtol=0, atol=1e-14)


@pytest.mark.parametrize("relearn", [0, 4])
def test_ranks_with_the_same_rows_have_the_model_of_a_single_rank(relearn):
    method, task = DMTCJoint(2, 1.0, STEP, relearn=relearn), quadratics(1)[0]
    together = models(run_nodes(network(GRAPHS["random"], method, [task] * 8), 12))
    (single,) = models(run_nodes(network(GRAPHS["alone"], method, [task]), 12))
    assert np.allclose(together, single, rtol=0, atol=1e-13)


def test_a_learned_relation_is_the_root_of_the_gram_matrix():
    w = np.random.default_rng(1).standard_normal((3, 7))
    root = learn_relation(w)
    assert np.trace(root) == pytest.approx(1)
    assert np.allclose(root @ root / np.trace(root @ root), w @ w.T / np.trace(w @ w.T), rtol=0, atol=1e-12)
    parallel = learn_relation(np.array([[1.0, 2.0, 0.0], [1.1, 1.9, 0.0], [0.0, 0.0, 1.0]]))
    assert parallel[0, 1] > 0.9 * np.sqrt(parallel[0, 0] * parallel[1, 1])
    assert abs(parallel[0, 2]) < 1e-12
    assert np.allclose(learn_relation(np.zeros((4, 2))), np.eye(4) / 4)


@pytest.mark.parametrize("algorithm", ["dmtc:coupling=0.3", "dmtc-joint:tasks=3"])
def test_the_regret_grows_no_faster_than_the_root_of_the_rounds(algorithm):
    """Against the best W in hindsight for all ranks."""
    regrets = []
    for rows in (40, 160, 640):
        data = f"synthetic:rows={rows},features=4,classes=2,tasks=3,noise=0.5"
        made = plan(
            parse_config({**STREAM, "data": data, "stream": 1, "algorithm": f"{algorithm},step_size=1/sqrt(t)"})
        )
        nodes = [made.node(rank) for rank in range(4)]
        states = run_nodes(nodes, max(node.task.training_rows for node in nodes))
        online = [state.model.online for state in states]
        assert [each.rows for each in online] == [node.task.training_rows for node in nodes]
        without = Many("hinge", l2=0.0)
        best = compute_minimum_loss(pool_tasks([without.build(made.dataset(rank)) for rank in range(4)]))
        regrets.append((sum(each.loss for each in online) - best) / 4 / np.sqrt(online[0].rows))
    assert min(regrets) > 0
    assert max(regrets) < 1.5 * regrets[0]


@pytest.mark.parametrize(
    ("method", "settings", "named"),
    [
        (DMTC, {"coupling": -1.0}, "'dmtc' has coupling=-1.0"),
        (DMTC, {"radius": 0.0}, "'dmtc' has radius=0.0"),
        (DMTC, {"step_size": "1/n"}, "'dmtc' step_size"),
        (DMTCJoint, {"tasks": 0}, "'dmtc-joint' has tasks=0"),
        (DMTCJoint, {"relearn": -1}, "'dmtc-joint' has relearn=-1"),
        (DMTCJoint, {"coupling": np.inf}, "'dmtc-joint' has coupling=inf"),
    ],
)
def test_a_setting_out_of_range_is_an_error(method, settings, named):
    with pytest.raises(ConfigError, match=named):
        method(**settings)


def test_a_model_that_does_not_divide_into_the_tasks_is_an_error():
    with pytest.raises(ConfigError, match="'dmtc-joint' has tasks=4, and a model of 15 numbers"):
        plan(parse_config({**STREAM, "algorithm": "dmtc-joint:tasks=4"})).node(0)
