"""Late and lost messages: every method that does not need fresh ones has the limit of a synchronous run."""

from __future__ import annotations

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.consensus.graph_info import CentralMethod
from dmtl.core.types import Needs
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.registry import find_component, list_component_names
from tests.support.networks import Drawn, joint, network, quadratics

PATIENT = [
    name
    for name in list_component_names("algorithm")
    if Needs.FRESH not in find_component("algorithm", name)().needs
    and not issubclass(find_component("algorithm", name), CentralMethod)
    and name != "hedged-stream"  # It sees each row once, and has no limit.
    and name != "drom"  # its regret is bounded and it has no limit
    and name not in ("auto", "empirical-bayes")  # its prior is fixed after 60 rounds, by the votes that have arrived
    and name != "mixed-model"  # Its schedule needs the delays declared; mixed_model/test_gossip.py tests that.
]
"""methods that take late messages"""
STEADY: dict[str, dict[str, object]] = {
    "clustered-fl": {"tol1": 1e-9},
    "cross-stitch": {"rate": 0.0},
    "dmtc-joint": {"step_size": 0.3},
    "fedem": {"components": 1},
    "ifca": {"components": 1},
    "joint-sparse": {"form": "asynchronous", "strength": 0.3},
    "pfedme": {"share": 1.0, "steps": 20},
    "resilient-mtl": {"step_size": 0.3, "gamma": 0.5},
    "scaffold-gossip": {"steps": 1},
    "trace-norm": {"form": "asynchronous", "strength": 0.3},
    "uncertainty-weighted": {"least": 0.0, "memory": 0.0, "step_size": 0.6},
}
"""settings with which they converge within 200 rounds to a single limit"""


def objective(name: str, graph, tasks, x: np.ndarray) -> float:
    """The joint objective with strength 1 of the coupled methods, for the others the sum of the losses."""
    if name not in ("laplacian", "amtl"):
        return sum(task.loss(row) for task, row in zip(tasks, x, strict=True))
    best, matrix = joint(graph, tasks, 1.0)
    gap = (x - best).ravel()
    return float(gap @ matrix @ gap) / 2


def test_there_are_methods_that_take_late_messages():
    assert {"amtl", "diffusion", "laplacian", "local"} <= {*PATIENT}


@pytest.mark.parametrize("name", PATIENT)
@pytest.mark.slow
def test_delays_of_20_rounds_and_a_tenth_of_all_messages_lost_change_no_final_model(name):
    tasks, graph, drawn = quadratics(4), nx.cycle_graph(4), Drawn(seed=11, slow={2: 5.0})

    def models(rounds, **conditions):
        nodes = network(graph, find_component("algorithm", name)(**STEADY.get(name, {})), tasks, **conditions)
        return np.array([state.x for state in run_nodes(nodes, rounds)])

    prompt, late = models(200), models(350, age=drawn.link(), reach=60)
    assert objective(name, graph, tasks, late) == pytest.approx(objective(name, graph, tasks, prompt), abs=1e-5)
    assert np.allclose(late, prompt, atol=1e-5)


def test_the_delays_of_these_tests_are_long_and_messages_do_get_lost():
    drawn = Drawn(seed=11)
    link = drawn.link()
    ages = [link(round, 1, 2) for round in range(400)]
    delays = [drawn.delay(round, 1, 2) for round in range(400)]
    assert ages[0] == -1
    assert 0 in ages
    assert max(ages) >= 6
    assert 20 < np.isinf(delays).sum() < 60
    assert 18 < max(delay for delay in delays if delay < np.inf) <= 20
