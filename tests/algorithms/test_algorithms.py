"""Consensus methods and graph regularisers against closed forms and optimality conditions, and what settings allow."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled.laplacian import Laplacian
from dmtl.algorithms.coupled.network_lasso import NetworkLasso
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.one_model.gradient_tracking import GradientTracking
from dmtl.algorithms.one_model.pdmm import PDMM
from dmtl.core.errors import ConfigError, DivergedError
from dmtl.network.weights import metropolis
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.specs import make_from_spec, parse_spec
from tests.support.networks import GRAPHS, Quadratic, joint, network, quadratics

GRAPH = GRAPHS["random"]


def models(states) -> np.ndarray:
    return np.array([state.x for state in states])


def consensus_optimum(tasks) -> np.ndarray:
    left = sum(task.hessian for task in tasks)
    return np.linalg.solve(left, sum(task.hessian @ task.b for task in tasks))


@pytest.mark.parametrize("method", [GradientTracking(0.1), GradientTracking(), PDMM(), PDMM(rho=0.5, theta=1.0)])
def test_consensus_methods_reach_the_minimiser_of_the_sum(method):
    tasks = quadratics(8)
    states = run_nodes(network(GRAPH, method, tasks), 500)
    assert np.allclose(models(states), consensus_optimum(tasks), rtol=0, atol=1e-9)


def test_diffusion_ends_at_a_distance_in_proportion_to_its_step():
    tasks = quadratics(8)
    best = consensus_optimum(tasks)
    far, near = (
        np.abs(models(run_nodes(network(GRAPH, Diffusion(mu), tasks), 700)) - best).max() for mu in (0.04, 0.02)
    )
    assert far / near == pytest.approx(2, rel=0.15)


def test_diffusion_without_a_step_averages_by_the_weights():
    start = np.random.default_rng(0).standard_normal((8, 4))
    nodes = network(GRAPH, Diffusion(0.0), quadratics(8))
    states = run_nodes(nodes, 5, states=[node.start(x) for node, x in zip(nodes, start, strict=True)])
    assert np.allclose(models(states), np.linalg.matrix_power(metropolis(GRAPH), 5) @ start, rtol=0, atol=1e-12)


@pytest.mark.parametrize("strength", [0.5, 5.0])
def test_laplacian_solves_the_joint_linear_system(strength):
    tasks = quadratics(8)
    states = run_nodes(network(GRAPH, Laplacian(strength), tasks), 400)
    assert np.allclose(models(states), joint(GRAPH, tasks, strength)[0], rtol=0, atol=1e-9)


def test_network_lasso_meets_its_optimality_conditions_and_both_ends_of_an_edge_hold_one_dual():
    """grad f_k = -sum of the duals, each on the rim of its ball along the difference, or inside where ranks fuse."""
    graph, strength = nx.cycle_graph(6), 0.5
    for i, j in graph.edges:
        graph.edges[i, j]["weight"] = 0.5 + (3 * i + j) % 5 / 4
    tasks = [Quadratic(task.hessian, rank // 3 + task.b / 10) for rank, task in enumerate(quadratics(6))]
    states = run_nodes(network(graph, NetworkLasso(strength, sigma=1.0), tasks), 150)
    fused = 0
    for rank, state in enumerate(states):
        assert np.abs(tasks[rank].grad(state.x) + state.model.y.sum(axis=0)).max() < 1e-9
        for row, source in enumerate(state.view.sources):
            other = states[source]
            assert np.array_equal(state.model.y[row], -other.model.y[other.view.sources.index(rank)])
            difference, radius = state.x - other.x, strength * graph.edges[rank, source]["weight"]
            if np.linalg.norm(difference) > 1e-6:
                assert np.allclose(state.model.y[row], radius * difference / np.linalg.norm(difference), atol=1e-7)
            else:
                fused += 1
                assert np.linalg.norm(state.model.y[row]) <= radius * (1 + 1e-12)
    assert 0 < fused < 12


def test_a_diverged_run_ends_in_an_error_with_rank_round_and_settings():
    nodes = network(GRAPHS["ring"], Diffusion(50.0), quadratics(8))
    with pytest.raises(DivergedError, match=r"rank \d .*round \d+: .*step_size=50.0"):
        run_nodes(nodes, 2000)


@pytest.mark.parametrize(
    "spec",
    [
        *("apfl:share=0.0", "ditto:strength=nan", "dpfl:budget=0", "fedala:layers=0", "fednova-gossip:epochs=0"),
        *(
            "gt-adam:steps=0",
            "local-gossip:outer_step=0.0",
            "local-gossip:epsilon=0.0",
            "local-gossip:optimizer=lion",
            "scaffold-gossip:steps=0",
        ),
        *("dgsp:rank=0", "dgsp:power_steps=0", "dnsp:damping=0.0", "gradient-tracking:leak=-0.1"),
        *("gradient-tracking:leak=nan", "gradient-tracking:cap=-1.0", "gradient-tracking:step_size=inf"),
        *("joint-sparse:strength=-1.0", "joint-sparse:form=lift", "joint-sparse:engine=nids"),
        *("laplacian:strength=-1.0", "laplacian:step_size=0.1/n", "laplacian-diffusion:strength=nan"),
        *(
            "laplacian-diffusion:polynomial=1 0",
            "laplacian-diffusion:polynomial=-1",
            "laplacian-diffusion:polynomial=a",
        ),
        *("many-task-hierarchy:strength=nan", "many-task-hierarchy:order=1-1", "many-task-hierarchy:order=a-b"),
        *("many-task-hierarchy:steps=0", "mean-regularised:engine=nid", "mgda:form=best", "mgda:normalise=l1"),
        *("mgda:m=0", "mgda:sketches=0", "mgda:form=neighbourhood,normalise=l2", "mgda-ub:published=true"),
        *("mgda-ub:smooth=1.0", "mgda-ub:smooth=nan", "cagrad:c=1.0", "famo:memory=1.0", "upgrad:m=0"),
        *("mocha:strength=-1.0", "mocha:delta=inf", "mocha:passes=0.0"),
        *("mocha:passes=1.0,least=2.0", "mocha:drop=1.5", "model-propagation:strength=-1.0"),
        *("model-propagation:full_rows=-2", "network-lasso:sigma=0.0", "network-lasso:strength=-1.0", "pdmm:rho=0.0"),
        *("pdmm:theta=1.5", "pdmm:cap=nan", "pfedme:strength=inf", "pfedme:share=1.1", "pfedme:share=0.0"),
        *("pfedme:local_rounds=0", "pfedme:steps=0", "pmtl:delta=-1.0", "relationship-network:eps=0.0"),
        *("relationship-network:period=0", "relationship-network:delta=-1.0", "resilient-mtl:gamma=0.0"),
        *("resilient-mtl:worst=-1.0", "resilient-mtl:rule=first", "resilient-mtl:score=none", "rmtfl:outliers=-1.0"),
        *("robust-mtl:low_rank=-1.0", "shared-subspace:rank=0", "shared-subspace:warm_up=-1", "trace-norm:rank=3"),
        *(
            "trace-norm:form=factorised,rank=0",
            "trace-norm:form=factorised,engine=nids",
            "uncertainty-weighted:least=-101.0",
        ),
        *("uncertainty-weighted:memory=1.0", "uncertainty-weighted:learn=slowly", "uncertainty-weighted:rate=x"),
        *("extra:penalty=(l21)", "pg-extra:penalty=(l1)", "nids:penalty=(dirty),common=true"),
    ],
)
def test_an_error_about_a_setting_names_it_and_the_method(spec):
    name, _, settings = spec.partition(":")
    with pytest.raises(ConfigError) as caught:
        make_from_spec("algorithm", parse_spec(spec, "--algorithm"))
    assert f"'{name}'" in str(caught.value)
    assert settings.split(",")[-1].split("=")[0] in str(caught.value)
