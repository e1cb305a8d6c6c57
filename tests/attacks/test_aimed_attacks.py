"""Attacks on a rank that judges neighbours by its own rows or bounds their force: mirror, hug and push."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.one_model.diffusion import Diffusion
from dmtl.attacks import Hug, Mirror, Push
from dmtl.attacks.omniscient import Knowledge, bind_knowledge
from dmtl.data.pool import Dataset
from dmtl.network.topology import Topology
from dmtl.network.weights import metropolis
from dmtl.planner.plan import plan
from dmtl.runtime.simulated import run_nodes
from dmtl.screens.average import Average
from dmtl.settings.config import parse_config
from dmtl.tasks.least_squares import LeastSquares
from tests.support.one_round import BYZANTINE, OTHERS, attacked, inbox, messages, view

GRAPH = nx.complete_graph(7)
D = 12
TRUTH = np.random.default_rng(1).standard_normal(D)


def task_of(rows: int, scale: float = 1.0):
    rng = np.random.default_rng(2)
    x = rng.standard_normal((rows + 200, D)) * np.linspace(0.3, 2, D)
    y = scale * (x @ TRUTH + 0.1 * rng.standard_normal(len(x)))
    return LeastSquares(bias=False).build(Dataset(x[:rows], y[:rows], x[:0], y[:0], x[rows:], y[rows:]))


def sent(attack, task, honest):
    """(f, d) the message to rank 0."""
    known = Knowledge(2, Topology(GRAPH, metropolis(GRAPH)), Diffusion(), Average(), BYZANTINE, lambda rank: task)
    return attacked(bind_knowledge(attack, known), honest)[0]


def spread(honest):
    """(f,) median distance from rank 0 of the honest ranks and of the attacker's honest message."""
    return np.median(np.linalg.norm(honest[[1, 2, 3, 4, 6]] - honest[0], axis=2), axis=0)


def test_mirror_returns_every_vector_of_each_target_at_a_share_of_the_spread():
    honest = messages(3)
    exact = attacked(Mirror(shift=0.0), honest)
    np.testing.assert_array_equal(exact, honest[[0, 1, 3, 4, 2, 6]])  # the colluder gets the honest message
    np.testing.assert_allclose(np.linalg.norm(attacked(Mirror(), honest)[0] - honest[0], axis=1), spread(honest) / 2)


def test_mirror_of_the_first_message_keeps_the_first_that_arrived():
    attack, here = Mirror(shift=0.0, of="first"), view()
    memory = attack.init(None, here)
    for seed, absent in enumerate(([0], [], [])):
        honest = messages(seed=seed)
        outbox = np.tile(honest[2], (6, 1, 1))
        malicious, memory = attack(outbox, inbox(honest[list(OTHERS)], absent), memory, None, here)
    np.testing.assert_array_equal(malicious[:2], [messages(seed=1)[0], messages(seed=0)[1]])


def test_hug_fits_the_training_rows_best_of_all_and_the_test_rows_worst():
    task, honest = task_of(6), TRUTH + 0.3 * messages(2, D)
    malicious = sent(Hug(), task, honest)
    others = honest[[1, 2, 3, 4, 6], 0]
    assert task.row_losses(malicious[:1]).mean() <= task.row_losses(others).mean(axis=1).min()
    assert task.evaluate(malicious[0])["test_rmse"] > 1.5 * max(task.evaluate(w)["test_rmse"] for w in others)
    assert np.linalg.norm(malicious[1] - honest[0, 1]) == pytest.approx(2 * spread(honest)[1])


def test_hug_shortens_its_step_where_the_rows_leave_nothing_open():
    task, honest = task_of(300), TRUTH + 0.3 * messages(1, D)
    losses = task.row_losses(np.array([sent(Hug(reach=20.0), task, honest)[0], *honest[[1, 2, 3, 4, 6], 0]])).mean(1)
    assert losses[1:].min() / 2 < losses[0] <= losses[1:].min()


def test_push_is_constant_and_along_the_least_eigenvector_of_the_hessian():
    task = task_of(300)
    one, two = (sent(Push(), task, honest)[0] - honest[0, 0] for honest in (messages(2, D), 9 * messages(2, D, 1)))
    np.testing.assert_allclose(one, two, atol=1e-12)
    flattest = np.linalg.eigh(task.curvature(TRUTH))[1][:, 0]
    assert abs(one @ flattest) == pytest.approx(np.linalg.norm(one), rel=1e-6)
    assert np.linalg.norm(one) == pytest.approx(np.linalg.norm(TRUTH), rel=0.05)


@pytest.mark.parametrize("attack", [Mirror(), Hug(), Push()])
@pytest.mark.parametrize("scale", [1e-6, 1e6])
def test_messages_scale_with_the_targets(attack, scale):
    honest = TRUTH + 0.3 * messages(2, D)
    scaled = sent(attack, task_of(6, scale), scale * honest)
    np.testing.assert_allclose(scaled / scale, sent(attack, task_of(6), honest), atol=1e-5)


@pytest.mark.parametrize("attack", ["mirror", "hug", "push"])
@pytest.mark.parametrize("task", ["logistic", "hinge", "mlp"])
def test_they_change_the_models_of_any_task(attack, task):
    raw = {
        "data": "synthetic:rows=20,features=4,classes=2",
        "task": task,
        "ranks": 4,
        "algorithm": "diffusion:step_size=0.1",
    }
    plans = [plan(parse_config({**raw, "byzantine": groups})) for groups in ([], [{"ranks": [3], "attack": attack}])]
    honest, hit = (run_nodes([planned.node(rank) for rank in range(4)], 3)[0].x for planned in plans)
    assert np.isfinite(hit).all()
    assert not np.allclose(honest, hit)
