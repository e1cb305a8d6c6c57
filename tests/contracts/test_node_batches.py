"""Every registered method, screen and linear task has the same bits in a node batch as on single nodes."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.algorithms.consensus.graph_info import CentralMethod
from dmtl.core.node import Node
from dmtl.planner.common.batching import collect_fallbacks
from dmtl.settings.registry import find_component, list_component_names
from dmtl.settings.specs import make_from_spec
from dmtl.tasks import Hinge, LeastSquares, Logistic, Softmax
from tests.contracts.test_algorithm import ALGORITHMS, made
from tests.support.networks import network
from tests.support.node_batches import compare, lattice, linear_tasks

BATCHED = (
    *(
        "empirical-bayes",
        "collaborative",
        "cross-stitch",
        "diffusion",
        "diffusion:momentum=0.5",
        "exact-diffusion",
        "extra",
    ),
    *("gradient-tracking", "laplacian", "laplacian-diffusion", "local", "mean-regularised", "model-propagation"),
    *("network-lasso", "nids", "pdmm", "pg-extra", "dada"),
)
"""methods that take no round on single nodes"""
BATCHED_SCREENS = (
    *("average", "centred-clipping", "cge", "cs-he", "cs-plus", "geometric-median", "gts", "huber", "krum", "median"),
    *("multi-krum", "nna", "rtc", "self-centred-clipping", "trimmed-mean", "gate-cap-anchor", "ios", "faba"),
)
N = 8
TASKS = linear_tasks(N, p=3)
"""four parameters, which ``dmtc-joint`` can divide"""


def screen_of(name: str):
    return make_from_spec("screen", {**find_component("screen", name).example, "name": name})


def in_float32(nodes):
    return [Node(node.view, node.task, node.algorithm, node.screen, dtype=np.float32) for node in nodes]


@pytest.mark.parametrize("spec", [spec for spec in ALGORITHMS if not isinstance(made(spec), CentralMethod)])
def test_a_method_has_the_bits_of_single_nodes(spec):
    batches = compare(network(lattice(N), made(spec), TASKS), 10)
    if spec == "mixed-model":  # its state holds records, and its ranks share one fit instead
        assert not batches
        return
    (batch,) = batches
    assert batch.rounds == 10 or spec not in BATCHED, batch.failure


@pytest.mark.parametrize("name", list_component_names("screen"))
def test_a_screen_has_the_bits_of_single_nodes(name):
    with collect_fallbacks() as fallbacks:
        (batch,) = compare(network(lattice(N), made("diffusion"), TASKS, screen_of(name)), 3)
    assert batch.rounds == 3, batch.failure
    assert not fallbacks or name not in BATCHED_SCREENS


@pytest.mark.parametrize(
    ("spec", "screen"), [*((spec, "average") for spec in BATCHED), *(("laplacian", name) for name in BATCHED_SCREENS)]
)
def test_numbers_of_each_node_do_not_widen_float32(spec, screen):
    tasks = linear_tasks(N, dtype=np.float32)
    (batch,) = compare(in_float32(network(lattice(N), made(spec), tasks, screen_of(screen))), 6)
    assert batch.rounds == 6, batch.failure


@pytest.mark.parametrize("spec", ["laplacian", "pdmm", "empirical-bayes"])
@pytest.mark.parametrize(
    ("settings", "classes"),
    [(LeastSquares(), 0), (LeastSquares(l2="auto"), 0), (Logistic(), 2), (Softmax(), 3)],
    ids=str,
)
def test_tasks_of_unequal_rows_share_a_batch(spec, settings, classes):
    # Eight have equally many rows, and one has fewer than parameters.
    tasks = linear_tasks(11, settings, lambda rank: {2: 4, 5: 13, 6: 20}.get(rank, 9), classes)
    (batch,) = compare(network(lattice(11), made(spec), tasks), 6)
    assert batch.rounds == 6, batch.failure


def test_a_task_without_a_constant_steps_in_a_batch():
    (batch,) = compare(network(lattice(N), made("diffusion:step_size=0.1"), linear_tasks(N, Hinge(), classes=2)), 4)
    assert batch.rounds == 4, batch.failure
