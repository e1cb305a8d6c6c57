"""Private layers: what is sent, what moves, and what methods, screens and attacks get."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.algorithms.wrappers.personal import Personal, Shared
from dmtl.core.random import Purpose, make_rng
from dmtl.network.weights import metropolis
from dmtl.planner.plan import plan
from dmtl.results.storage.checkpoints import flatten_to_arrays, make_checkpoint
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.config import parse_config
from dmtl.tasks.mlp import MLP
from tests.support.networks import network
from tests.support.small_data import data, differences, point

RANKS, MU = 5, 0.3
TASK = MLP(hidden="4x3", activation="tanh", l2=0.01)
BASE = {"data": "digits", "task": "mlp:hidden=6x5", "private": "head", "topology": "complete", "ranks": 4, "rounds": 6}


@pytest.mark.parametrize("private", [("head",), ("hidden2", "head")])
def test_it_is_diffusion_of_the_shared_part_and_gradient_descent_of_the_private_one(private):
    """On a cycle, x = (u, v): neighbours average u, and both parts move against the gradient at (mean u, v)."""
    tasks, graph = [TASK.build(data(seed=rank)) for rank in range(RANKS)], nx.cycle_graph(RANKS)
    nodes = network(graph, Personal(Diffusion(step_size=MU), private), tasks)
    states = run_nodes(nodes, 8)
    kept = np.concatenate([np.arange(tasks[0].dim)[tasks[0].layers[name].where] for name in private])
    shared = np.setdiff1d(np.arange(tasks[0].dim), kept)
    x = np.tile(tasks[0].start(make_rng(0, Purpose.START)), (RANKS, 1))
    adapted = x - MU * np.array([task.grad(row) for task, row in zip(tasks, x, strict=True)])
    for _ in range(8):
        x = adapted.copy()
        x[:, shared] = metropolis(graph) @ adapted[:, shared]
        adapted = x - MU * np.array([task.grad(row) for task, row in zip(tasks, x, strict=True)])
    models = np.array([state.x for state in states])
    assert np.allclose(models[:, shared], x[:, shared], atol=1e-12)
    assert np.allclose(models[:, kept], adapted[:, kept], atol=1e-12)
    assert nodes[0].message_shape == (1, len(shared))


def test_a_method_gets_a_task_of_the_shared_part():
    task = TASK.build(data())
    w = point(task)
    part = Shared(task, ("hidden2",), w[task.layers["hidden2"].where])
    shared = np.delete(w, np.r_[task.layers["hidden2"].where])
    assert part.dim == len(shared)
    assert part.loss(shared) == task.loss(w)
    assert np.allclose(part.grad(shared), differences(part.loss, shared), atol=1e-7)
    assert part.evaluate(shared) == task.evaluate(w)
    assert np.array_equal(part.held_out_losses(shared[None]), task.held_out_losses(w[None]))
    assert part.held_out_rows == task.held_out_rows
    assert list(part.layers) == ["hidden1", "head"]
    assert np.array_equal(shared[part.layers["head"].where], w[task.layers["head"].where])


@pytest.mark.parametrize("more", [{"screen": "ubar"}, {"screen": "gate-cap-anchor:warm_up=1,step_size=0.1"}])
def test_screens_and_attacks_get_the_shared_part(more):
    raw = {**BASE, **more, "byzantine": [{"count": 1, "attack": "loss-hugging"}], "held_out": 0.3, "force": True}
    made = plan(parse_config({**raw, "algorithm": "diffusion:step_size=0.2"}))
    nodes = [made.node(rank) for rank in range(4)]
    d = nodes[0].task.dim - nodes[0].task.layers["head"].shape[0] * 10
    for state in run_nodes(nodes, 4):
        assert state.inbox.messages.shape[2] == d
        assert np.isfinite(state.x).all()


@pytest.mark.parametrize("more", [{"stream": 4}, {"task": "mlp:hidden=6x5,batch=8"}])
def test_a_run_in_two_parts_is_the_whole_run(more):
    made = plan(parse_config({**BASE, "algorithm": "gradient-tracking:step_size=0.2", **more}))
    nodes = [made.node(rank) for rank in range(4)]
    whole, parts = run_nodes(nodes, 6), run_nodes(nodes, 6, states=run_nodes(nodes, 3))
    for one, other in zip(whole, parts, strict=True):
        ours, theirs = flatten_to_arrays(make_checkpoint(one)), flatten_to_arrays(make_checkpoint(other))
        assert all(np.array_equal(ours[key], theirs[key], equal_nan=True) for key in ours)
