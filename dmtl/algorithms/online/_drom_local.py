"""Online relation learning among neighbours, without sums over all ranks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.common.ball import into_ball
from dmtl.algorithms.online._dual_averaging import DualAveraging, common_vector
from dmtl.core._needs import Payload
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["Near", "State"]


class State(NamedTuple):
    """Model, dual variables of the neighbourhood, and the relation among them."""

    x: Vec
    """(d,) the model"""
    start: Vec
    """(d,) the initial model"""
    a: Vec
    """(d,) a_i: the sum of all gradients"""
    sent: Vec
    """(d,) a_i in the last message"""
    received: Mat
    """(k, d) the last a_j of each neighbour"""
    omega: Mat
    """(1 + k, 1 + k) the relation, this rank first, times 1 + k"""
    v: Vec
    """(1 + k,) the leading direction"""
    steps: int
    """steps of the relation"""
    energy: float = 0.0
    """the sum of the squared norms of all gradients"""


@dataclass(frozen=True, slots=True)
class Near(Algorithm[State]):
    """'drom' with a separate relation on each rank, of itself and its neighbours."""

    learner: DualAveraging
    power: int = 1
    period: int = 1
    threshold: float | None = None
    clip: float | None = None

    restless: ClassVar[bool] = True

    @property
    def needs(self) -> Needs:
        """Those of messages used one by one, and of the loss."""
        return Needs.UNDIRECTED | Needs.EDGEWISE | Needs.UNSCREENED | self.learner.needs

    def exposure(self) -> str:
        """Without a clip any a_j is used in full."""
        return "" if self.clip is not None else "uses messages of any size. Give it a clip, drom:sums=local,clip=1."

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with unrelated tasks."""
        k, none = len(view.sources), np.zeros_like(x0)
        eye = np.eye(1 + k, dtype=x0.dtype)
        return State(x0, x0, none, none, np.zeros((k, len(x0)), x0.dtype), eye, np.zeros(1 + k, x0.dtype), 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send a_i as of its last update."""
        return (state.sent,)

    @property
    def _payload(self) -> Payload:
        """The messages are dual variables."""
        return Payload.OTHER

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Update the relation, learn from this round's rows, and update the message if it is due."""
        received = np.where(inbox.valid[:, None], inbox.messages[:, 0], state.received)
        state = self._relate(state._replace(received=received), view)
        learned: State = self.learner.learn(state, partial(self._pull, state), task, view)
        return learned._replace(sent=learned.a) if self._due(learned, view) else learned

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """The relation to each neighbour, |Om_ji| / sqrt(Om_ii Om_jj), as trust."""
        diagonal = np.sqrt(np.maximum(np.diag(state.omega), np.finfo(state.omega.dtype).tiny))
        trust = np.abs(state.omega[0, 1:]) / (diagonal[0] * diagonal[1:])
        return {"trust": np.minimum(trust, 1.0), "own_weight": float(state.omega[0, 0]) / len(diagonal)}

    def _due(self, state: State, view: View) -> bool:
        """Return whether to update the message: in every ``period``-th round, or if a_i has moved too far."""
        if (view.round + 1) % self.period == 0:
            return True
        moved = float(np.linalg.norm(state.a - state.sent))
        return self.threshold is not None and moved > self.threshold * float(np.linalg.norm(state.sent))

    def _duals(self, state: State, a: Vec) -> Mat:
        """Return ``a`` and the neighbours' a_j (1 + k, d), clipped to the length ``clip`` |a|."""
        if self.clip is None:
            return np.concatenate((a[None], state.received))
        most = self.clip * float(np.linalg.norm(a))
        return np.stack([a, *(into_ball(other, most) for other in state.received)])

    def _pull(self, state: State, a: Vec) -> Vec:
        """Return (1 + k) sum_j Om_ji a_j (d,)."""
        pull: Vec = state.omega[0] @ self._duals(state, a)
        return pull

    def _relate(self, state: State, view: View) -> State:
        """Take the power steps and one Frank-Wolfe step of the relation."""
        rows, v = self._duals(state, state.a), state.v
        for _ in range(self.power):
            image = v @ rows if v.any() else common_vector(state.a, view)
            v = rows @ image
            size = np.linalg.norm(v)
            if not size > 0:
                return state._replace(v=np.zeros_like(v))
            v = v / size
        # Messages hold no energy, so a rank takes its neighbours' gradients to be as noisy as its own.
        if not self.learner.exceeds_noise(v @ rows, len(v) * state.energy, len(v)):
            return state._replace(v=v)
        g = self.learner.relation_step(state.steps)
        omega = (1 - g) * state.omega + g * len(v) * np.multiply.outer(v, v)
        return state._replace(omega=omega, v=v, steps=state.steps + 1)
