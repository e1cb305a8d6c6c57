"""The fast paths for tasks with different numbers of rows keep the bits of single nodes."""

from __future__ import annotations

import numpy as np
import pytest

import dmtl
from dmtl.core._batched.task import BatchedTask
from dmtl.core._batched.values import Batched, from_batch
from dmtl.data.pool import Dataset, RowValues
from dmtl.tasks import Hinge, LeastSquares, Logistic, Softmax
from tests.support.node_batches import compare, linear_tasks


@pytest.mark.parametrize(
    ("settings", "classes"), [(LeastSquares(), 0), (LeastSquares(l2="auto"), 0), (Logistic(), 2), (Softmax(), 3)]
)
def test_gradients_and_alie_stay_batched(settings, classes):
    tasks = linear_tasks(20, settings, lambda rank: 5 + 3 * rank, classes)
    config = dmtl.load(
        {"algorithm": "diffusion", "topology": "random-regular:d=10", "byzantine": 8, "attack": "alie", "rounds": 4}
    )
    batches = compare(dmtl.plan(config, tasks=tasks).nodes(range(20)), 4)
    assert [batch.rounds for batch in batches] == [4, 4]
    assert all(batch.node.task._uneven for batch in batches)


PUBLISHED = ["mocha", "mocha:passes=2.5,least=0,drop=0.3,cap=0.1", "pmtl", "dmtrl:solver=gradient", "network-lasso"]
PUBLISHED += ["resilient-mtl:warm_up=2,step_size=<=3", "dmtc:step_size=<=3", "drom:significance=0", "fedem"]


@pytest.mark.parametrize("spread", [0, 11])
@pytest.mark.parametrize(("settings", "classes"), [(LeastSquares(), 0), (Logistic(), 2)])
@pytest.mark.parametrize("method", PUBLISHED)
def test_published_methods_take_every_round_as_a_batch(method, settings, classes, spread):
    tasks = linear_tasks(9, settings, lambda rank: 3 + spread * rank, classes)
    config = dmtl.load({"topology": "torus", "algorithm": method, "rounds": 7})
    (batch,) = compare(dmtl.plan(config, tasks=tasks).nodes(range(9)), 7)
    assert (batch.rounds, batch.failure) == (7, None)


def test_a_check_of_convergence_keeps_unequally_many_duals_in_their_batch():
    tasks = linear_tasks(8, rows=lambda rank: 3 + rank)
    config = dmtl.load({"topology": "complete", "algorithm": "mocha"})
    (batch,) = compare(dmtl.plan(config, tasks=tasks).nodes(range(8)), 25)
    assert (batch.rounds, batch.failure) == (25, None)


def make_task(settings, classes, rows, is_weighted):
    rng = np.random.default_rng(rows)
    sizes = (rows, 1 + rows // 2, 2)
    arrays = [array for size in sizes for array in (rng.normal(size=(size, 6)), np.arange(size) % 2.0)]
    weights = RowValues(*(rng.uniform(0.5, 2, size) for size in sizes)) if is_weighted else None
    return settings.build(Dataset(*arrays, classes=classes, weights=weights))


@pytest.mark.parametrize(
    ("settings", "classes", "is_weighted"),
    [(LeastSquares(l2="auto"), 0, False), (LeastSquares(), 0, True), (Logistic(), 2, True), (Hinge(), 2, False)],
)
def test_joined_rows_give_the_bits_of_each_task(settings, classes, is_weighted):
    def compute(task, models):
        scores = task._score_rows(models[0])
        duals = task.dual_steps(0.1 * scores, scores, task.loss(models[0]))
        losses = task.row_losses(models)
        return (
            task.losses(models),
            task.held_out_losses(models).mean(axis=1),
            np.exp(losses - losses.max(axis=0)),
            task._average_rows(duals),
            task.weighted_grad(models[2], losses[1]),
        )

    tasks = [make_task(settings, classes, rows, is_weighted) for rows in (1, 2, 7, 8, 9, 33, 130, 301)]
    models = np.random.default_rng(0).normal(size=(8, 3, 7))
    joined = from_batch(compute(BatchedTask(tasks), Batched(models)), 8)
    for task, own_models, results in zip(tasks, models, joined, strict=True):
        for result, expected in zip(results, compute(task, own_models.copy()), strict=True):
            np.testing.assert_array_equal(result, expected, strict=True)
