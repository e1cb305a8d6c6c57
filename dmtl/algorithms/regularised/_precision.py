"""Task relations as a sparse precision matrix on the graph, and the local term of a bound on the optimality gap."""

from __future__ import annotations

import math
from typing import ClassVar, NamedTuple, Protocol, TypeVar, cast

import numpy as np

from dmtl.algorithms.wrappers.certified import Certified
from dmtl.core._batched.values import number
from dmtl.core._convergence import Convergence
from dmtl.core.errors import ConfigError
from dmtl.core.task import Dual
from dmtl.core.types import Inbox, Mat, Needs, Task, Vec, View

__all__ = ["Coupled", "DualState", "Precision", "check_precision", "last_received"]


def check_precision(name: str, strength: float, delta: float) -> None:
    """Raise ConfigError unless strength K is positive semidefinite."""
    for field, value in (("strength", strength), ("delta", delta)):
        if not (math.isfinite(value) and value >= 0):
            raise ConfigError(f"{name!r} has {field}={value}. It must be a finite number of at least 0.")


class Precision(NamedTuple):
    """strength K, K = L_a + delta I, L_a the Laplacian of the graph with its edge weights a (1 if it has none).

    It couples the parameters of features, and leaves the intercepts free: the last ``Task.intercepts`` ones. In
    tr(W K W') the matrix W does not have their rows.
    """

    strength: float
    delta: float

    def width(self, view: View) -> float:
        """Return strength sum_s |K_ts| = strength (2 deg_t + delta); diag of these is at least strength K."""
        return self.strength * (2 * number(view.couplings.sum()) + self.delta)

    def force(self, task: Task, local: Vec, received: Mat, view: View) -> Vec:
        """Return strength sum_s K_ts w_s (d,), from the local and the neighbours' models (k, d); 0 for intercepts."""
        a = view.couplings
        gradient: Vec = self.strength * (self.delta * local + (a.sum() * local - a @ received))
        gradient[task.dim - task.intercepts :] = 0
        return gradient

    def floor(self, task: Task) -> Vec:
        """Return g (d,), which bounds the curvature of coupling and ridge from below: strength delta + ridge, or ridge.

        The ridge alone is for intercepts.
        """
        g = np.full(task.dim, self.strength * self.delta + cast(Dual, task).ridge)
        g[task.dim - task.intercepts :] = cast(Dual, task).ridge
        return g

    def lacks(self, task: Task) -> str:
        """Return what a certificate needs and this task lacks; empty where there is one."""
        if (self.floor(task) > 0).all():
            return ""
        return "a strongly convex task: give it a ridge, as in --loss hinge:l2=0.01"

    def certificate(self, task: Task, local: Vec, received: Mat, alpha: Vec, view: View) -> float:
        """Return this rank's term of a bound: the sum over all ranks is at least P(W) - min P, for any alphas.

        P(W) = sum_t f_t(w_t) + strength/2 tr(W K W'), f_t(w) = 1/m sum_i phi_i(x_i'w) + ridge/2 |w|^2. The term is
        1/m sum_i (phi_i(z_i) + phi_i*(-alpha_i) + alpha_i z_i) + sum_j r_j^2 / (2 g_j),  z = X w,
        r = strength sum_s K_ts w_s + ridge w - X'alpha/m, K_ts w_s being 0 for intercepts,
        g_j = strength delta + ridge, or ridge for an intercept.
        It is P(W) - D(alpha) with r' Q^-1 r replaced by r' r / g for each parameter, Q >= g I the matrix that couples
        it in all tasks: strength K + ridge I, or ridge I for an intercept. It is infinite where a g_j is 0.
        """
        dual = cast(Dual, task)
        floor = self.floor(task)
        if not (floor > 0).all():
            return math.inf
        x = np.asarray(dual.rows, np.float64)  # The terms almost cancel, so they need double precision.
        w = np.asarray(local, np.float64)
        pull = np.asarray(alpha, np.float64) @ x / len(x)
        rest = self.force(task, w, np.asarray(received, np.float64), view) + dual.ridge * w - pull
        bare = task.loss(local) - dual.ridge / 2 * float(w @ w)
        return bare + dual.conjugate(alpha) + float(w @ pull) + float(np.sum(rest**2 / floor)) / 2


def last_received(received: Mat, inbox: Inbox) -> Mat:
    """Replace the models in ``received`` (k, d) by the valid ones of this round."""
    last: Mat = np.where(inbox.valid[:, None], inbox.messages[:, 0], received)
    return last


class DualState(Protocol):
    """What a dual method with this coupling carries from round to round."""

    @property
    def x(self) -> Vec:
        """(d,) the model"""

    @property
    def alpha(self) -> Vec:
        """(m,) a dual variable per row"""

    @property
    def sent(self) -> Vec:
        """(d,) the model in the last message"""

    @property
    def received(self) -> Mat:
        """(k, d) the last model of each neighbour; the local one for an absent neighbour"""


D = TypeVar("D", bound=DualState)


class Coupled(Certified[D]):
    """A dual method for sum_t f_t(w_t) + strength/2 tr(W K W'), with a bound on its optimality gap."""

    __slots__ = ()

    strength: float
    delta: float

    needs: ClassVar[Needs] = Needs.DUAL | Needs.EDGEWISE | Needs.UNDIRECTED | Needs.UNSCREENED

    def exposure(self) -> str:
        """The pull of a neighbour grows with its message."""
        return "has no defence: the pull of a malicious message is unbounded."

    @property
    def _convergence(self) -> Convergence:
        return Convergence(ends_by_scores=True, cross_validates=True)

    @property
    def precision(self) -> Precision:
        """The matrix strength K."""
        return Precision(self.strength, self.delta)

    def lacks(self, task: Task) -> str:
        """What a certificate needs: strong convexity."""
        return self.precision.lacks(task)

    def certificate(self, state: D, task: Task, view: View) -> float:
        """This rank's term of a bound: the sum is at least P(W) - min P, W the models sent in the last round.

        It holds if all messages of that round arrived. See ``Precision.certificate``.
        """
        return self.precision.certificate(task, state.sent, state.received, state.alpha, view)

    def certified_model(self, state: D) -> Vec:
        """The model in the last message."""
        return state.sent
