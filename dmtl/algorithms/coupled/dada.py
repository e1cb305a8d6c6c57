"""Personalised models and the graph between them, learned together."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.coupled._last_messages import check_strength_and_rows, compute_confidence
from dmtl.core._batched.values import each
from dmtl.core.checks import check_positive
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule, compute_step_size
from dmtl.core.strengths import Estimated
from dmtl.core.types import Algorithm, Inbox, Mix, Needs, Recovery, Task, Vec, View

HALVINGS = 64
"""The number of bisection steps."""
Numbers = NDArray[np.floating[Any]]


class State(NamedTuple):
    """The model, the weights of this rank's edges, and its weighted loss."""

    x: Vec
    """(d,) The model."""
    weights: Vec
    """(k,) The weight S_kl of the edge to each neighbour, which is equal at both ends."""
    loss: Vec
    """(1,) The weighted loss c_k f_k(x_k) if the next round updates the graph, or else 0."""


@dataclass(frozen=True, slots=True)
class Dada(Algorithm[State], Estimated):
    r"""Dada: personalised models and the weights of the graph between them, learned in turns.

    Problem: min over X and S >= 0 on the edges of the graph of J(X, S) = sum_k d_k c_k f_k(x_k) + (strength / 2)
    sum_{edges kl} S_kl |x_k - x_l|^2 + barrier ((spread / 2) sum_{edges kl} S_kl^2 - sum_k log d_k), d_k = sum_l S_kl,
    c_k = min(1, m_k / full_rows) the confidence in a rank's m_k rows. The logarithm keeps every rank connected,
    ``spread`` distributes the weight over edges, and an edge between similar models gets more weight; edges between
    different tasks go to 0. J is convex in X and in S, and not in both.
    Update: ``warm_up`` rounds of local learning, then ``pace`` rounds that update the models and one that updates the
    graph, in turns.
    Models: x_k+ = x_k - a (strength (x_k - sum_l (S_kl / d_k) x_l) + c_k grad f_k(x_k)), a = 1 / (strength + c_k L_k),
    the step of 'private-coordinate-descent'.
    Graph: S_kl+ = S_kl + t_kl (w_kl - S_kl), t_kl = 1 / max(k's neighbours, l's neighbours), w_kl the minimiser of J
    over this weight alone. Its slope needs c_k f_k + c_l f_l + (strength / 2) |x_k - x_l|^2 and the two degrees, which
    both ends know, so they compute the same number, bit for bit, and send no weights.
    Convergence: J never rises after the warm-up, for convex f_k. The t_kl of a rank's edges sum to at most 1 and J is
    convex in S, so updating all edges at once does not raise J either. At the limit S is the best graph for X and X the
    best models for S. The problem is not convex, so the limit depends on the start: the warm-up separates different
    tasks first.
    Differences from the paper: linear models on the whole vector in place of boosting over a shared dictionary; weights
    on the edges of the graph only, where the paper draws peers from all ranks; exact steps without a step size in place
    of a projected gradient whose step depends on all ranks' objectives; three separate weights in J.
    A lost message leaves its edge unchanged, and the local model replaces the missing one in that round. If it is lost
    in one direction only, the weights at the two ends differ; they converge again once messages arrive, since each step
    forgets a share of the past (measured, to 1e-9). The method does not use a screen and has no defence: a message that
    copies the receiver's model gets weight, and the logarithm forces ranks to keep some neighbour.

    Message: (x, c f(x), d, number of neighbours) in one, d + 3 numbers, f = 1.
    Zantedeschi, Bellet and Tommasi, "Fully decentralized joint learning of personalized models and collaboration
    graphs", AISTATS 2020.
    """

    strength: float = 1.0
    """weight of the differences between neighbours, at least 0; unless stated, estimated"""
    barrier: float = 1.0
    """weight of the terms that keep every rank connected, above 0"""
    spread: float = 1.0
    """how evenly weight is distributed over edges, above 0: a small value gives few strong edges"""
    pace: int = 5
    """rounds that update the models between two that update the graph, at least 1"""
    warm_up: int = 20
    """rounds of local learning at the start, at least 0"""
    full_rows: int = 0
    """number of rows for full confidence in local data; 0: full confidence on all ranks"""
    step_size: Schedule | None = None
    """step of the models; default: a, from the Lipschitz constant of the task's gradient"""

    needs: ClassVar[Needs] = Needs.EDGEWISE | Needs.UNSCREENED | Needs.UNDIRECTED | Needs.FRESH
    recovery: ClassVar[Recovery] = Recovery.RESTARTS
    example: ClassVar[Mapping[str, Any]] = {"pace": 1, "warm_up": 2}

    @property
    def least_rounds(self) -> int:
        """The minimum number of rounds, which is three times the warm-up, but at most 3000."""
        return 3 * min(self.warm_up, 1000)

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'dada' step_size")
        check_strength_and_rows("dada", self.strength, self.full_rows)
        for name, value in (("barrier", self.barrier), ("spread", self.spread)):
            check_positive("dada", name, value)
        if self.pace < 1 or self.warm_up < 0:
            raise ConfigError(
                f"'dada' has pace={self.pace} and warm_up={self.warm_up}. They are numbers of rounds, at least 1 and 0."
            )

    def exposure(self) -> str:
        """Describe the exposure to attacks: models, losses and degrees are used as received."""
        return "has no bound on the effect of a malicious message."

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, d + 3), for the model, the weighted loss, the degree and the number of neighbours."""
        return 1, task.dim + 3

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with the graph's own weights."""
        return self._make_state(x0, view.couplings.astype(x0.dtype), task, view.round)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the model, and the three numbers from which the neighbours compute their edge weights."""
        return (_make_message(state),)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Update the graph or the model."""
        if self._is_graph_round(view.round):
            return self._make_state(state.x, self._update_edge_weights(state, inbox), task, view.round + 1)
        return self._make_state(self._update_model(state, inbox, task, view), state.weights, task, view.round + 1)

    def _is_graph_round(self, round: int) -> bool:
        return round >= self.warm_up and (round - self.warm_up) % (self.pace + 1) == self.pace

    def _make_state(self, x: Vec, weights: Vec, task: Task, round: int) -> State:
        """Return the state at the start of a ``round``. The loss is only computed if that round updates the graph."""
        loss = compute_confidence(task, self.full_rows) * task.loss(x) if self._is_graph_round(round) else 0.0
        return State(x, weights, np.array([loss], x.dtype, like=x))

    def _update_model(self, state: State, inbox: Inbox, task: Task, view: View) -> Vec:
        """Return the model (d,) after a gradient step. The local model stands in for a missing message."""
        x, weights = state.x, state.weights
        c, strength, degree = compute_confidence(task, self.full_rows), 0.0, weights.sum()
        gradient = c * task.grad(x, view.batch())
        if view.round >= self.warm_up and degree > 0:
            strength, is_valid = self.strength, inbox.valid
            difference = weights[is_valid] @ (x - inbox.messages[is_valid, 0, :-3])
            gradient = gradient + strength / degree * difference
        if self.step_size is None:
            return x - compute_step_size(None, view.round, task, strength / c) / c * gradient
        return x - compute_step_size(self.step_size, view.round, task) * gradient

    def _update_edge_weights(self, state: State, inbox: Inbox) -> Vec:
        """Return the edge weights (k,) after a step towards their optimum. An edge without a message is unchanged."""
        is_valid, own_message, weights = inbox.valid, _make_message(state), state.weights.copy()
        messages, old_weights = inbox.messages[is_valid, 0], weights[is_valid]
        difference = messages[:, :-3] - own_message[:-3]
        cost = messages[:, -3] + own_message[-3] + self.strength / 2 * np.vecdot(difference, difference)
        own_degrees, peer_degrees = (
            np.maximum(own_message[-2] - old_weights, 0),
            np.maximum(messages[:, -2] - old_weights, 0),
        )
        optimal_weights = each(optimise_edge_weights, cost, own_degrees, peer_degrees, self.barrier, self.spread)
        weights[is_valid] = old_weights + (optimal_weights - old_weights) / np.maximum(
            np.maximum(messages[:, -1], own_message[-1]), 1
        )
        return weights


def _make_message(state: State) -> Vec:
    """Return the message (d + 3,): the model, the weighted loss, the degree and the number of neighbours."""
    weights = state.weights
    degrees = np.array([weights.sum(), len(weights)], state.x.dtype, like=weights)
    return np.concatenate((state.x, state.loss, degrees))


def optimise_edge_weights(
    cost: Numbers, own_degree: Numbers, peer_degree: Numbers, barrier: float, spread: float
) -> Numbers:
    """Return argmin over w >= 0 of cost w + barrier (spread w^2 / 2 - log(a + w) - log(b + w)) for each edge.

    Here a = ``own_degree`` and b = ``peer_degree`` are the degrees of the two ends without this edge, and are at least
    0. Swapping them gives a bitwise equal result. All arrays are (k,), and the result is in double precision.
    ``barrier`` and ``spread`` are above 0. The derivative rises with w, and bisection finds its zero.
    """
    cost, own_degree, peer_degree = (np.asarray(numbers, np.float64) for numbers in (cost, own_degree, peer_degree))
    low, high = np.zeros_like(cost), _compute_upper_bound(cost, 2 * barrier, barrier * spread)
    for _ in range(HALVINGS):
        middle = (low + high) / 2
        slope = cost + barrier * spread * middle - barrier * (1 / (middle + own_degree) + 1 / (middle + peer_degree))
        low, high = np.where(slope > 0, low, middle), np.where(slope > 0, middle, high)
    rises_at_zero = (cost * own_degree * peer_degree >= barrier * (own_degree + peer_degree)) & (
        own_degree + peer_degree > 0
    )  # The derivative at w = 0 is at least 0.
    return np.where(rises_at_zero, 0.0, (low + high) / 2)


def _compute_upper_bound(cost: Numbers, pull: float, stiffness: float) -> Numbers:
    """Return the positive root of stiffness w^2 + cost w = pull, the best weight if neither end has another edge."""
    root = np.sqrt(cost**2 + 4 * stiffness * pull)
    # Of two equivalent expressions, take the one without cancellation.
    bound: Numbers = np.where(cost > 0, 2 * pull / (np.abs(cost) + root), (root - cost) / (2 * stiffness))
    return bound
