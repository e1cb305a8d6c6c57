"""Default step sizes on tasks of very different scale, and runs that diverge."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl import simulate
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.one_model.gradient_tracking import GradientTracking
from dmtl.attacks.gaussian import Gaussian
from dmtl.core.errors import ConfigError, DivergedError
from dmtl.core.growth import Growth
from dmtl.data import Dataset
from dmtl.network.weights import laplacian, metropolis
from dmtl.planner.building.nodes import compute_common_smoothness
from dmtl.runtime.simulated import run_nodes
from dmtl.tasks.least_squares import LeastSquares
from tests.support.networks import Quadratic, network
from tests.support.shortcuts import make_graph_info


def least_squares(x, y):
    x, y = np.array(x, float), np.array(y, float)
    return LeastSquares(l2=0.0, bias=False).build(Dataset(x, y, x[:0], y[:0], x[:0], y[:0]))


TWO = [least_squares([[1]], [1]), least_squares([[10]], [20])]
EXACT = ("gradient-tracking", "gradient-tracking:leak=0.1", "exact-diffusion", "nids", "extra", "pg-extra")


COMMON = ("diffusion", "fedavg-gossip", "fedprox-gossip", "pairwise-gossip")
"""methods whose ranks take a common default step, else they would weight each loss by 1 / L_k"""


@pytest.mark.parametrize("method", EXACT + COMMON)
def test_two_ranks_of_different_scale_reach_the_minimiser_of_the_sum(method):
    assert np.allclose(simulate(nx.path_graph(2), TWO, method, rounds=500).models, 201 / 101, rtol=1e-12)


def test_without_trust_a_single_rank_hardly_shortens_the_steps_of_the_others():
    assert compute_common_smoothness([1, 2, 3, 1e12], is_trusted=True) == 1e12
    assert compute_common_smoothness([1, 2, 3, 1e12], is_trusted=False) <= 300
    huge = least_squares([[1e6]], [1e6])
    run = simulate(nx.complete_graph(5), [*TWO[:1] * 4, huge], "diffusion", screen="median", rounds=3000)
    assert np.allclose(run.models, 1, atol=1e-6)


def test_gradient_tracking_reaches_the_minimiser_on_any_graph_with_any_tasks():
    for seed in range(4):
        rng = np.random.default_rng(seed)
        n, d = int(rng.integers(2, 6)), 3
        graph = nx.compose(nx.random_labeled_tree(n, seed=seed), nx.gnp_random_graph(n, 0.3, seed=seed))
        rows = [rng.standard_normal((m, d)) for m in rng.integers(5, 500, n)]
        rows[0] = rng.standard_normal((9, d)) * 5  # a constant near 50; the others have about 1
        tasks = [least_squares(x, x @ rng.standard_normal(d)) for x in rows]
        models = simulate(graph, tasks, "gradient-tracking", rounds=1500).models
        best = np.linalg.solve(sum(t.hessian for t in tasks), sum(t.vectors @ t.projection for t in tasks))
        assert np.allclose(models, best, rtol=0, atol=1e-5 * np.linalg.norm(best)), (seed, n)


@pytest.mark.parametrize(
    "graph",
    [
        *(nx.path_graph(30), nx.star_graph(30), nx.cycle_graph(100), nx.complete_graph(20), nx.barbell_graph(10, 3)),
        *(nx.complete_bipartite_graph(20, 20), nx.complete_bipartite_graph(3, 30), nx.hypercube_graph(5)),
    ],
    ids=str,
)
def test_no_error_grows_under_the_default_step_of_gradient_tracking(graph):
    graph, rng = nx.convert_node_labels_to_integers(graph), np.random.default_rng(0)
    for weights in (metropolis(graph), laplacian(graph)):
        method, n = GradientTracking().on_graph(make_graph_info(graph, weights)), len(graph)
        for _ in range(3):
            h = np.exp(rng.uniform(0, np.log(1000), n))
            mu = min(0.25, 1 + method.info.lowest) / h.max()
            # One round as a matrix, on errors and trackers: x+ = M (x - mu y), y+ = M y + h (x+ - x).
            x = np.hstack((weights, -mu * weights))
            round = np.vstack((x, np.hstack((-np.diag(h), weights)) + h[:, None] * x))
            assert np.abs(np.linalg.eigvals(round)).max() < 1 + 1e-9  # 1 belongs to the invariant


def test_all_ranks_have_the_largest_constant_also_if_links_and_ranks_come_later():
    graph, h = nx.cycle_graph(5), np.array([1.0, 2, 3, 20, 5])
    tasks = [least_squares([[np.sqrt(value)]], [value]) for value in h]
    best = (np.sqrt(h) * h).sum() / h.sum()
    for more in ({}, {"time_varying": "matching"}, {"compressor": "top-k:share=1"}, {"compressor": "quantise:bits=8"}):
        run = simulate(graph, tasks, "gradient-tracking", rounds=400, **more)
        assert np.allclose([state.model.constant for state in run.states], 20, rtol=1e-2), more
        assert np.allclose(run.models, best, rtol=1e-4), more


@pytest.mark.parametrize("method", ["dmtc", "dmtc-joint", "resilient-mtl"])
def test_online_methods_converge_on_raw_features(method):
    rng = np.random.default_rng(0)
    rows = [rng.uniform(0, 1e5, (40, 3)) for _ in range(4)]
    tasks = [least_squares(x, x @ [1.0, 2.0, 3.0]) for x in rows]
    losses = simulate(nx.cycle_graph(4), tasks, method, rounds=400).history["loss"]
    assert (losses[-1] < 1e-3 * losses[0]).all()


def test_only_methods_that_shorten_steps_take_a_limit():
    with pytest.raises(ConfigError, match=r"'diffusion' step_size is '<=0\.1'"):
        simulate(nx.path_graph(2), TWO, "diffusion:step_size=<=0.1")


def test_a_bound_and_wrapped_method_diverges_under_its_name():
    with pytest.raises(DivergedError, match=r"\d: 'drom' made a model .* Try 'drom:step_size=1e\+29/sqrt\(t\)'\.$"):
        simulate(nx.path_graph(2), TWO, "drom:step_size=1e30/sqrt(t)")


def test_a_loss_that_grows_without_bound_is_an_error_long_before_infinity():
    with pytest.raises(
        DivergedError, match=r"rank 0 diverged in round \d\d: 'diffusion' made.*'diffusion:step_size=0.013'"
    ):
        simulate(nx.path_graph(2), TWO, "diffusion:step_size=0.13", rounds=40)
    with pytest.raises(DivergedError, match=r"rank 0 diverged in round 30:"):
        simulate(nx.path_graph(2), TWO, "diffusion:step_size=0.13", rounds=30, every=30)


def test_slow_growth_is_divergence_and_varying_losses_are_not():
    state = simulate(nx.path_graph(2), TWO, "diffusion", rounds=1).states[0]
    growth = Growth("a method", rounds=100)
    for loss in (1.0, *10 ** np.random.default_rng(0).uniform(40, 45, 200)):
        growth.check(state, loss)
    growth = Growth("a method", rounds=100)
    for evaluation in range(204):  # 1.5^204 is 1e6 times the first loss beyond 1e30
        growth.check(state, 1.5**evaluation)
    with pytest.raises(DivergedError, match=r"has grown to \de\+36"):
        growth.check(state, 1.5**206)


@pytest.mark.filterwarnings("ignore:the mean training loss rose")
def test_two_groups_of_many_ranks_do_not_push_each_other_apart():
    tasks = [least_squares([[1]], [value]) for value in range(40)]
    graph = nx.complete_bipartite_graph(20, 20)
    assert simulate(graph, tasks, "dmtc:step_size=1/sqrt(t),coupling=0.1", rounds=400).history["loss"].max() > 1e6
    assert simulate(graph, tasks, "dmtc:step_size=1/sqrt(t)", rounds=400).history["loss"].max() < 1e3


@pytest.mark.filterwarnings("ignore:the mean training loss rose")
def test_a_single_huge_message_is_no_divergence():
    class Once(Gaussian):
        def __call__(self, outbox, inbox, memory, task, view):
            return outbox + (1e25 if view.round == 3 else 0.0), ()

    run = simulate(
        nx.complete_graph(4), TWO * 2, "diffusion:step_size=0.001", byzantine={3: Once()}, rounds=300, every=2
    )
    assert run.history["loss"].max() > 1e45


def test_raw_features_and_targets_are_no_divergence():
    rng = np.random.default_rng(0)
    # The first task's targets are all 0, and the second one's model is wrong by 1e10 on its data.
    x = rng.standard_normal((20, 3))
    tasks = [least_squares(x * 1e5, np.zeros(20)), least_squares(x * 1e5, x @ [1e10, 1, 1])]
    losses = simulate(nx.path_graph(2), tasks, "diffusion", rounds=50).history["loss"]
    assert losses[0, 0] == 0
    assert losses.max() > 1e15


def test_a_byzantine_rank_that_diverges_changes_nothing_for_the_others():
    def last(curvature):
        tasks = [Quadratic(np.eye(2) * value, np.ones(2)) for value in (1.0, 1.0, 1.0, 1.0, curvature)]
        return run_nodes(network(nx.complete_graph(5), Diffusion(0.5), tasks, byzantine={4: Gaussian()}), 500)

    for ours, theirs in zip(last(1.0)[:4], last(1e3)[:4], strict=True):
        assert ours.x.tobytes() == theirs.x.tobytes()
