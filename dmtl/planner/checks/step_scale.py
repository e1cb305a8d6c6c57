"""Find out whether a method uses its step size and its gradients only through their product.

Plain diffusion does, whoever wrote it. Adam, clipping and weight decay do not, and a longer step on shorter gradients
would be another method. The trial uses no rows of the run, so all processes reach the same answer.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from dmtl.algorithms.common.column_steps import add_column_steps
from dmtl.core.mailbox import make_inbox
from dmtl.core.types import Algorithm, Vec
from dmtl.network.topology import Topology
from dmtl.planner.checks.payload import build_trial_node
from dmtl.screens.average import Average

_ROUNDS = 4
_SMOOTHNESS = 4.0
"""A Lipschitz constant above that of the trial task, so that no step reaches its optimum."""
_FACTOR = 2.0**30
"""The factor on the gradients. It is exact in floating point, and so large that any clipping shows."""


def allows_column_steps(method: Algorithm[Any], topology: Topology) -> bool:
    """Return whether a method's models stay the same if its gradients grow and its default step shrinks alike."""
    try:
        expected = _run_trial(method.with_smoothness(_SMOOTHNESS), topology)
        shares = np.full(len(expected), _FACTOR)
        model = _run_trial(add_column_steps(method.with_smoothness(_SMOOTHNESS * _FACTOR), shares), topology)
    except Exception:  # The method may need its own kind of task. If it is faulty, the real run reports the error.
        return False
    return bool(expected.any() and np.allclose(model, expected, rtol=1e-9, atol=0))


def _run_trial(method: Algorithm[Any], topology: Topology) -> Vec:
    """Return the model after a few rounds, in which the neighbours send half of what the rank sends."""
    node = build_trial_node(method, topology, Average())
    state = node.start()
    ages = np.zeros(len(state.view.sources), np.int64)
    for _ in range(_ROUNDS):
        message = np.reshape(node.algorithm.send(state.model, state.view), (-1, *node.message_shape))[0]
        state = node.step(state, make_inbox(np.array([message, *[message / 2] * len(ages)]), ages))
    return state.x
