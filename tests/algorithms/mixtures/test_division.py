"""Screens that judge models, where each model is for a part of the rows."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.mixtures._division import Division
from dmtl.algorithms.mixtures.fedem import FedEM
from dmtl.algorithms.mixtures.fedspd import FedSPD
from dmtl.algorithms.mixtures.mixture import compute_responsibilities, draw_component
from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.core.errors import CompatibilityError
from dmtl.core.task import Halving, Smooth
from dmtl.data.pool import Dataset
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.gate_cap_anchor import GateCapAnchor
from dmtl.screens.loss_weighted import LossWeighted
from dmtl.screens.ubar import UBAR
from dmtl.settings.config import parse_config
from dmtl.tasks.logistic import Logistic
from tests.support.networks import network, quadratics

D, MODEL = 6, Logistic(l2=1e-2, bias=False)
SHARES = np.array([0.2, 0.5, 0.3])


def task(seed=0, rows=50):
    rng = np.random.default_rng(seed)
    x = rng.standard_normal((3 * rows, D))
    y = (x @ rng.standard_normal(D) > 0).astype(float)
    thirds = [(x[part], y[part]) for part in (slice(rows), slice(rows, 2 * rows), slice(2 * rows, None))]
    return MODEL.build(Dataset(*thirds[0], *thirds[1], *thirds[2], classes=2))


def divided(made, models):
    return Division(made, models, lambda losses: compute_responsibilities(losses, SHARES)).make_weighted_tasks(
        range(len(models))
    )


def test_the_parts_of_all_models_sum_to_the_task():
    made, rng = task(), np.random.default_rng(1)
    parts, w = divided(made, rng.standard_normal((3, D))), rng.standard_normal(D)
    assert sum(part.loss(w) for part in parts) == pytest.approx(made.row_losses(w[None]).mean(), rel=1e-12)
    assert np.allclose(sum(part.grad(w) - MODEL.l2 * w for part in parts), made.grad(w) - MODEL.l2 * w, atol=1e-13)
    whole = made.held_out_losses(w[None])
    assert np.allclose(sum(part.held_out_losses(w[None]) for part in parts), whole, rtol=1e-12)
    assert parts[0].held_out_rows == whole.shape[1] == 50


def test_a_part_weights_rows_by_responsibility_and_its_gradient_is_that_of_its_loss():
    made, rng = task(), np.random.default_rng(2)
    models, w = rng.standard_normal((3, D)), rng.standard_normal(D)
    likely = SHARES[:, None] * np.exp(-made.held_out_losses(models))
    for part, q in zip(divided(made, models), likely / likely.sum(axis=0), strict=True):
        assert np.allclose(part.held_out_losses(models), q * made.held_out_losses(models), rtol=1e-12)
        way = rng.standard_normal(D)
        slope = (part.loss(w + 1e-6 * way) - part.loss(w - 1e-6 * way)) / 2e-6
        assert (part.grad(w) - MODEL.l2 * w) @ way == pytest.approx(slope, rel=1e-6)


def test_a_part_of_a_smooth_task_is_smooth_and_has_no_halves():
    part = divided(task(), np.zeros((3, D)))[0]
    assert isinstance(part, Smooth)
    assert part.smoothness == task().smoothness
    assert not isinstance(part, Halving)


@pytest.mark.parametrize(
    ("method", "screen"),
    [
        (FedEM(1, step_size=0.5), UBAR(rho=0.7)),
        (FedSPD(1, step_size=0.5, local_steps=0), LossWeighted()),
        (FedEM(1, step_size=0.5), GateCapAnchor(radius=0.3, step_size=0.5)),
    ],
    ids=str,
)
def test_one_model_for_all_rows_is_judged_like_that_of_diffusion(method, screen):
    tasks, graph = quadratics(4), nx.complete_graph(4)
    mixed = run_nodes(network(graph, method, tasks, screen), 10)
    plain = run_nodes(network(graph, Diffusion(step_size=0.5), tasks, screen), 10)
    for one, other in zip(mixed, plain, strict=True):
        assert np.array_equal(one.x, other.x)
        assert np.array_equal(one.view.trust, other.view.trust)


def started(method):
    """The method's state, its task and its view before round 0."""
    (node,) = network(nx.empty_graph(1), method, [task()])
    return node.start().model, node.task, node.view


def test_there_is_one_part_for_each_vector_of_a_message():
    for method in (FedEM(3, step_size=0.5), FedEM(3, step_size=0.5, one=True), FedSPD(3, step_size=0.5)):
        assert method.divides_rows
        state, made, view = started(method)
        parts = method.judging_tasks(state, made, view)
        assert len(parts) == method.message_shape(made)[0] == len(method.send(state, view))
        assert [part.model for part in parts] == ([draw_component(3, view)] if len(parts) == 1 else [0, 1, 2])


def test_only_the_rows_of_a_cluster_judge_its_model():
    method = FedSPD(2, step_size=0.5, spread=3.0)
    state, made, view = started(method)
    losses, w = made.held_out_losses(state.psi), np.ones((1, D))
    members = losses[draw_component(2, view)] <= losses[1 - draw_component(2, view)]
    assert 0 < members.sum() < len(members)
    judged = method.judging_tasks(state, made, view)[0].held_out_losses(w)
    assert np.array_equal(judged, np.where(members, made.held_out_losses(w), 0.0))


RAW = {
    "data": "mixture:alpha=0.4",
    "task": "logistic",
    "topology": "complete",
    "ranks": 9,
    "held_out": 0.2,
    "algorithm": "fedem:components=2,step_size=1.0",
}


def test_a_screen_that_judges_models_protects_a_mixture():
    errors = {}
    for screen in ("average", "loss-weighted"):
        made = plan(parse_config({**RAW, "screen": screen, "byzantine": [{"ranks": [3, 7], "attack": "sign-flip"}]}))
        nodes = [made.node(rank) for rank in range(9)]
        pairs = [(node, state) for node, state in zip(nodes, run_nodes(nodes, 40), strict=True) if node.attack is None]
        errors[screen] = np.mean([node.algorithm.evaluate(s.model, node.task)["test_error"] for node, s in pairs])
    assert errors["loss-weighted"] < errors["average"] - 0.05


@pytest.mark.parametrize(
    ("more", "named"),
    [
        ({"screen": "gate-cap-anchor"}, "'gate-cap-anchor'.*two halves"),
        ({"screen": "ubar", "algorithm": "scaffold-gossip"}, "'scaffold-gossip' has 2 vectors"),
    ],
)
def test_a_screen_that_cannot_judge_the_models_is_an_error(more, named):
    with pytest.raises(CompatibilityError, match=named):
        plan(parse_config({**RAW, **more})).node(0)
