"""The replicated central method: every rank has the iterates of the central one, for every penalty of one sum."""

from __future__ import annotations

import numpy as np
import pytest

from dmtl.algorithms.penalties.penalty import Summed
from dmtl.algorithms.regularised._replicated import make_replicated
from dmtl.algorithms.regularised.central import CentralFISTA, CentralISTA
from dmtl.core.errors import ConfigError
from dmtl.runtime.simulated import run_nodes
from dmtl.settings.registry import find_component
from tests.algorithms.test_penalties import of
from tests.support.networks import GRAPHS, network, quadratics
from tests.support.shortcuts import make_graph_info


def models(graph, method, tasks, first: int, every: int, steps: int) -> np.ndarray:
    """(steps, T, d) the models in every ``every``-th round after round ``first``."""
    kept: dict[int, list] = {}
    run_nodes(
        network(graph, method, tasks),
        first + every * steps,
        lambda rank, state: kept.setdefault(state.view.round, []).append(state.x),
    )
    return np.array([kept[first + every * (step + 1)] for step in range(steps)])


@pytest.mark.parametrize(("name", "shape"), [(name, ("star", "random")[at % 2]) for at, name in enumerate(of(Summed))])
def test_every_iterate_is_that_of_the_central_method(name, shape):
    component, graph, tasks = find_component("penalty", name), GRAPHS[shape], quadratics(8)
    penalty, info = component(**component.example), make_graph_info(graph)
    for central, fast in ((CentralFISTA, True), (CentralISTA, False)):
        every = models(graph, make_replicated("smtl", penalty, info, fast), tasks, info.diameter, len(info.roots), 12)
        assert np.allclose(every, models(graph, central(penalty), tasks, 0, 1, 12), rtol=0, atol=1e-12)


@pytest.mark.parametrize("name", ["nuclear", "robust", "mtrl"])
def test_few_tasks_with_many_features_send_columns_and_have_the_same_iterates(name):
    component, graph, tasks = find_component("penalty", name), GRAPHS["random"], quadratics(8, 150)
    penalty, info = component(**component.example), make_graph_info(graph)
    method = make_replicated("smtl", penalty, info)
    assert method.message_shape(tasks[0]) == (1, 8 * penalty.copies * 150 + 1)
    every = models(graph, method, tasks, info.diameter, len(info.roots), 12)
    assert np.allclose(every, models(graph, CentralFISTA(penalty), tasks, 0, 1, 12), rtol=0, atol=1e-12)


def test_a_penalty_that_needs_more_than_one_sum_is_refused():
    with pytest.raises(ConfigError, match=r"'smtl' .*Peaks"):
        make_replicated("smtl", find_component("penalty", "l1inf")(), make_graph_info(GRAPHS["ring"]))
