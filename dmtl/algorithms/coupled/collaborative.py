"""Collaborative learning: personalised models by an ADMM on the edges.

An anchor is the point Z - Lambda / rho towards which the ADMM pulls a model. The model's reflection is twice the model
less its anchor.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.common._absence import Counts, count_silence, find_absent, start_silence
from dmtl.algorithms.coupled._last_messages import check_strength_and_rows, compute_confidence
from dmtl.algorithms.one_model.pairwise_gossip import propose_partner
from dmtl.core._newton import choose_tolerance
from dmtl.core.checks import check_positive, check_positive_share
from dmtl.core.strengths import Estimated
from dmtl.core.task import Proximable
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Needs, Recovery, Task, Vec, View


class State(NamedTuple):
    """The model, the local copies of the neighbours' models, and the ADMM variables of each edge."""

    x: Vec
    """(d,) The model."""
    copies: Mat
    """(k, d) The local copy of each neighbour's model."""
    anchors: Block
    """(k, 2, d) For each edge, the ADMM points Z - Lambda / rho of the local model and of the neighbour's model."""
    silence: Counts
    """(k,) The number of rounds since each neighbour's last message."""


@dataclass(frozen=True, slots=True)
class Collaborative(Algorithm[State], Estimated):
    r"""Collaborative learning (CL-ADMM): each rank learns its model and copies of its neighbours', by local solves.

    Problem: min over X of sum_k D_k c_k f_k(x_k) + (strength / 2) sum_{edges kl} S_kl |x_k - x_l|^2, that of
    'private-coordinate-descent': S the graph's edge weights (1 if none), D_k = sum_l S_kl, c_k = min(1, m_k /
    full_rows). Both ends of an edge have copies of its two models, and half of the edge's term.
    Update: rank k minimises D_k c_k f_k(x) + sum_l [(strength S_kl / 4) |x - y_l|^2 + (rho / 2) (|x - v_kl|^2 +
    |y_l - v'_kl|^2)] over its model x and copies y_l. Eliminating the copies, y_l = (strength S_kl / 2 x + rho v'_kl) /
    (strength S_kl / 2 + rho), leaves a proximal map of f_k. Then it sends l the reflections 2 x - v_kl and
    2 y_l - v'_kl, and both ends move their anchors v, v' towards the other's by the share theta.
    theta = 1/2 is the ADMM of the paper with Z = (x + y) / 2 at either end and v = Z - Lambda / rho, Lambda the duals,
    which sum to 0 over the ends of an edge. It converges to the exact minimiser for every convex f_k and rho > 0.
    An edge without a message keeps its anchors, so random links or ``gossip`` give the paper's asynchronous form: with
    ``gossip`` only pairs of ranks that propose to each other exchange models, as in 'pairwise-gossip'. The limit is the
    same (Wei and Ozdaglar, 2013), and was measured to be, to 1e-8, with single messages lost. A neighbour that has sent
    nothing, ever or for most of the run, is absent: the anchors of its edge follow the local model. Differences from
    the paper: the proximal map replaces its local solver, and reflections replace copies and duals, which halves the
    messages; pairs meet in rounds; c_k. It does not use a screen: a malicious message moves a model in proportion to
    its size, without a bound. A proximal map without a closed form is solved as inexactly as in 'pdmm'.

    Message: the reflections of x and of the copy of the neighbour's model, one message per edge, f = 2; with gossip one
    number more in each: 1 if the rank proposes to this neighbour.
    Vanhaesebrouck, Bellet and Tommasi, "Decentralized collaborative learning of personalized models over networks",
    AISTATS 2017; Wei and Ozdaglar, "On the O(1/k) convergence of asynchronous distributed alternating direction method
    of multipliers", GlobalSIP 2013 (edges at random).
    """

    strength: float = 1.0
    """weight of the differences between neighbours, at least 0; unless stated, estimated"""
    full_rows: int = 0
    """number of rows for full confidence in local data; 0: full confidence on all ranks"""
    rho: float = 1.0
    """penalty parameter of the ADMM, above 0; any value converges"""
    theta: float = 0.5
    """share by which anchors move, above 0 and at most 1; 0.5: the ADMM"""
    gossip: bool = False
    """whether only random pairs of neighbours exchange models in a round"""

    needs: ClassVar[Needs] = Needs.PROX | Needs.EDGEWISE | Needs.UNSCREENED | Needs.UNDIRECTED | Needs.FRESH
    tolerates_loss: ClassVar[bool] = True
    recovery: ClassVar[Recovery] = Recovery.RESTARTS

    def __post_init__(self) -> None:
        check_strength_and_rows("collaborative", self.strength, self.full_rows)
        check_positive("collaborative", "rho", self.rho)
        check_positive_share("collaborative", "theta", self.theta)

    def exposure(self) -> str:
        """Describe the exposure to attacks: models and copies are used as received."""
        return "has no bound on the effect of a malicious message."

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (2, d) for the reflections of an edge's two models, the sender's first. Gossip adds one column."""
        return 2, task.dim + self.gossip

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start with all anchors at ``x0``, and solve the local problem."""
        return self._solve_local(x0, np.tile(x0, (len(view.sources), 2, 1)), start_silence(view), task, view, 0.0)

    def send(self, state: State, view: View) -> Block:
        """Send each neighbour the reflections of the local model and of the copy of its model."""
        models = np.stack((np.broadcast_to(state.x, state.copies.shape), state.copies), axis=1)
        reflections = 2 * models - state.anchors
        if not self.gossip:
            return reflections
        partner_flags = np.equal(view.targets, propose_partner(view)).astype(reflections.dtype)
        flag_column = np.broadcast_to(partner_flags[:, None, None], (len(reflections), 2, 1))
        return np.concatenate((reflections, flag_column), axis=2)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Move the anchors of the edges with a message, then solve the local problem."""
        is_used, reflections = inbox.valid, inbox.messages
        if self.gossip:
            is_used = is_used & np.equal(view.sources, propose_partner(view)) & (reflections[:, 0, -1] == 1)
            reflections = reflections[:, :, :-1]
        anchors = state.anchors.copy()
        # The order is reversed, because the sender's model comes first in its message and second in the anchors.
        anchors[is_used] += self.theta * (reflections[is_used, ::-1] - anchors[is_used])
        silence = count_silence(state.silence, inbox.valid)
        anchors = np.where(find_absent(silence, view)[:, None, None], state.x, anchors)
        return self._solve_local(state.x, anchors, silence, task, view, choose_tolerance(view.round))

    def _solve_local(self, x: Vec, anchors: Block, silence: Counts, task: Task, view: View, tolerance: float) -> State:
        """Return the state with the model and the copies that solve the local problem for these ``anchors``."""
        prox = cast(Proximable, task)._approach_prox
        if not view.couplings.any():
            return State(prox(x, self.rho, x, tolerance), anchors[:, 1], anchors, silence)
        half_couplings = self.strength * view.couplings / 2
        anchor_weights = half_couplings * self.rho / (half_couplings + self.rho)
        """(k,) The weight of each neighbour's anchor once the copies are eliminated."""
        weight = float(anchor_weights.sum()) + self.rho * len(anchors)
        centre = (anchor_weights @ anchors[:, 1] + self.rho * anchors[:, 0].sum(axis=0)) / weight
        loss_weight = float(view.couplings.sum()) * compute_confidence(task, self.full_rows)
        x = prox(centre.astype(x.dtype, copy=False), weight / loss_weight, x, tolerance)
        share = (half_couplings / (half_couplings + self.rho))[:, None]
        return State(x, share * x + (1 - share) * anchors[:, 1], anchors, silence)
