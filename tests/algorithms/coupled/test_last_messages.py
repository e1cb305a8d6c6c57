"""Common parts of the peer-to-peer methods: last messages, and their average by every screen."""

from __future__ import annotations

from dataclasses import MISSING, fields, replace

import networkx as nx
import numpy as np
import pytest

from dmtl.algorithms.coupled._last_messages import (
    average_last_messages,
    compute_confidence,
    init_last_messages,
    update_last_messages,
)
from dmtl.algorithms.coupled.model_propagation import ModelPropagation
from dmtl.screens.median import Median
from dmtl.settings.registry import find_component, list_component_names
from tests.support.networks import mixer, network, quadratics


def opened(received: np.ndarray, screen=None):
    """Rank 0 of a weighted complete graph, its state, and its mixer and inbox for messages ``received`` (3, 4)."""
    graph = nx.complete_graph(4)
    for s, t in graph.edges:
        graph.edges[s, t]["weight"] = 1.0 + s + 2 * t
    node, *_ = network(graph, ModelPropagation(), quadratics(4), screen)
    state, box = node.start(), node.mailbox()
    box.clear()
    box.sent[:] = 1.0
    box.received[:, 0] = received
    inbox = box.open()
    return mixer(node, state, inbox), inbox, state.view


def rows(*values: float) -> np.ndarray:
    return np.repeat(np.array(values)[:, None], 4, axis=1)


def test_a_message_is_kept_until_the_next_valid_one():
    _, inbox, view = opened(rows(1, np.nan, 3))
    last = update_last_messages(init_last_messages((1, 4), np.zeros(4), view), inbox, view)
    assert last.received.tolist() == [True, False, True]
    last = update_last_messages(last, opened(rows(np.inf, 5, 7))[1], view._replace(round=1))
    assert last.received.all()
    assert last.messages[:, 0, 0].tolist() == [1, 5, 7]


def test_the_average_is_that_of_the_last_messages_with_the_edge_weights():
    mix, inbox, view = opened(rows(9, np.nan, np.nan))
    last = init_last_messages((1, 4), np.zeros(4), view)
    last = last._replace(messages=rows(2, 4, 8)[:, None], received=np.array([True, True, False]))
    share = view.couplings / view.couplings.sum()
    expected = share[0] * 2 + share[1] * 4 + share[2] * 1.0  # the local vector replaces the missing message
    assert np.allclose(average_last_messages(last, mix, view), expected, rtol=0, atol=1e-15)
    assert inbox.messages[0, 0, 0] == 9, "the inbox is unchanged"


def test_another_screen_replaces_that_average():
    mix, _, view = opened(rows(0, 0, 0), Median())
    last = init_last_messages((1, 4), np.zeros(4), view)._replace(
        messages=rows(2, 4, 1e9)[:, None], received=np.ones(3, bool)
    )
    mean = average_last_messages(last, mix, view)
    assert ((mean >= 1) & (mean <= 4)).all()


@pytest.mark.parametrize("name", list_component_names("screen"))
def test_every_screen_returns_the_common_vector_of_equal_messages(name):
    """Although the local vector has no weight."""
    kind, tasks = find_component("screen", name), quadratics(6)
    required = {field.name: 1 for field in fields(kind) if field.default is MISSING}
    screen = kind(**{**required, **kind.example})
    if lack := screen.lacks(tasks[0], halves=False):
        pytest.skip(lack)
    node, *_ = network(nx.complete_graph(6), ModelPropagation(), tasks, screen)
    state, box = node.start(), node.mailbox()
    box.clear()
    box.sent[:] = 0.25
    last = init_last_messages((1, 4), np.zeros(4), state.view)
    last = last._replace(messages=last.messages + 0.25, received=~last.received)
    assert np.allclose(
        average_last_messages(last, mixer(node, state, box.open()), state.view), 0.25, rtol=0, atol=1e-12
    )


def test_confidence_is_the_share_of_full_rows():
    task = replace(quadratics(1)[0], training_rows=1)
    assert [compute_confidence(task, full_rows) for full_rows in (0, 1, 4)] == [1.0, 1.0, 0.25]
    assert compute_confidence(replace(task, training_rows=0), 4) == 1.0
