"""Find out whether the messages of a method are models, and whether they reach its model only through the screen.

A gradient is as long as a model, so the shape of a message does not show its kind. The methods of dmtl declare their
payload. A user's ``send`` is tried for a few rounds on a small task, starting at the optimum of that task. At the
optimum a local step does not change a model, whereas gradients, differences and dual variables vanish. The trial uses
no rows of the run, so all processes reach the same answer.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import numpy as np

from dmtl.core._needs import Payload
from dmtl.core.inheritance import keeps_update
from dmtl.core.mailbox import make_inbox
from dmtl.core.node import Node
from dmtl.core.types import Algorithm, Mat, Method, Mixed, Needs, Screen, Task, Vec, View
from dmtl.data.pool import Dataset
from dmtl.network.topology import Topology
from dmtl.screens.average import Average
from dmtl.tasks.least_squares import LeastSquares

_OPTIMUM = np.array([3.0, -5.0, 7.0, 2.0, -4.0, 6.0])
_ROUNDS = 4
_TOLERANCE = 0.25
"""The tolerated relative distance between a sent model and the rank's model, which a penalty or noise may cause."""


def find_payload(method: Method, topology: Topology) -> Payload:
    """Return the kind of vectors that a method sends: as declared, or for a user's ``send`` as observed in a trial.

    The method must be bound to its graph.
    """
    if not isinstance(method, Algorithm):
        return Payload.OTHER
    return observe_payload(method, topology) if _is_payload_undeclared(method) else method._payload


def has_unknown_payload(method: Method, topology: Topology) -> bool:
    """Return whether a user's method sends anything but models, so that nothing is known of how it uses a screen."""
    return _is_payload_undeclared(method) and find_payload(method, topology) is not Payload.MODELS


def _is_payload_undeclared(method: Method) -> bool:
    """Return whether a method has a user-defined ``send``, and does not declare the kind of its messages."""
    return (
        isinstance(method, Algorithm)
        and method._payload is not Payload.OTHER
        and not method.send.__module__.startswith("dmtl.")
        and type(method)._read_models is Algorithm._read_models
    )


def observe_payload(method: Algorithm[Any], topology: Topology) -> Payload:
    """Return the kind of vectors that a method sends at the optimum of a trial task, among identical neighbours."""
    matches = []
    try:
        node = build_trial_node(method, topology, Average())
        state = node.start(_OPTIMUM.copy())
        neighbour_count = len(state.view.sources)
        for _ in range(_ROUNDS):
            model = state.model.x
            messages = np.reshape(node.algorithm.send(state.model, state.view), (-1, *node.message_shape))
            distances = np.linalg.norm(messages[..., : len(model)] - model, axis=-1)
            matches.append((distances < _TOLERANCE * np.linalg.norm(model)).all(axis=0))
            echoed_messages = np.tile(messages[0], (1 + neighbour_count, 1, 1))
            state = node.step(state, make_inbox(echoed_messages, np.zeros(neighbour_count, np.int64)))
    except Exception:  # The method may need its own kind of task. If it is faulty, the real run reports the error.
        return Payload.OTHER
    is_model = np.all(matches[1:], axis=0)  # The message of round 0 may be a placeholder.
    if not is_model[0]:
        return Payload.OTHER
    return Payload.MODELS if is_model.all() else Payload.MODEL_FIRST


def build_trial_node(method: Algorithm[Any], topology: Topology, screen: Screen) -> Node:
    """Return a node with the trial task. As in a run, its method gets the default step size if it has none."""
    features = np.tile(np.eye(len(_OPTIMUM)), (2, 1))
    targets = features @ _OPTIMUM
    task = LeastSquares(l2=0.0, bias=False).build(Dataset(features, targets, features, targets, features, targets))
    if method.common_step and method._unwrap().step_size is None:
        method = method.with_smoothness(task.smoothness * method.gain(task))
    return Node(topology.view(0), task, method, screen)


class _OwnVector(Screen):
    """A screen that trusts all messages, and whose aggregate depends on none of them."""

    def __call__(self, rows: Mat, weights: Vec, memory: Any, task: Task, view: View) -> Mixed:
        return Mixed(rows[0].copy(), np.ones(len(rows) - 1))


def bypasses_aggregate(method: Method, topology: Topology) -> bool:
    """Return whether a user's method reads single messages: it declares so, or they move its model in a trial."""
    if not isinstance(method, Algorithm) or keeps_update(type(method)):
        return False
    if Needs.EDGEWISE in method.needs:
        return True
    models = []
    with suppress(Exception):  # The method may need its own kind of task, and then its declaration counts.
        node = build_trial_node(method, topology, _OwnVector())
        for offset in (0.0, 0.1):
            state = node.start(_OPTIMUM.copy())
            ages = np.zeros(len(state.view.sources), np.int64)
            for _ in range(_ROUNDS):
                message = np.reshape(node.algorithm.send(state.model, state.view), (-1, *node.message_shape))[0]
                state = node.step(state, make_inbox(np.array([message, *[message + offset] * len(ages)]), ages))
            models.append(state.model.x.copy())
    return len(models) == 2 and not np.array_equal(models[0], models[1])
