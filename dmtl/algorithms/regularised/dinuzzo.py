"""Mixed-effect kernel learning without a server: one exact average.

With a task's Hessian H_t and the prior variance v of its own part, the ranks average S_t = (I + v H_t)^-1 H_t and h_t =
(I + v H_t)^-1 (H_t w_t - grad f_t(w_t)).
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.consensus.graph_info import GraphInfo, GraphMethod
from dmtl.algorithms.penalties.symmetric import from_triangle, to_triangle
from dmtl.core._method import Convergence
from dmtl.core.checks import check_at_least, check_positive, check_share
from dmtl.core.strengths import Estimated, TaskPrior
from dmtl.core.task import Curved
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View

_NEEDS = Needs.FRESH | Needs.UNDIRECTED | Needs.UNSCREENED | Needs.STATIC | Needs.CURVED


class State(NamedTuple):
    """A task's model, the common part of all models, and the average in progress."""

    x: Vec
    """The model w_t = w + v_t (d,)."""
    common: Vec
    """The common part w (d,)."""
    s: Mat
    """The matrix S_t (d, d) at the model."""
    h: Vec
    """The vector h_t (d,) at the model."""
    left: int
    """The number of averages that are still to be computed."""
    mean: Averaging
    """The average in progress (d (d + 1) / 2 + d,) of the upper triangle of S_t, row by row, and of h_t."""


@dataclass(frozen=True, slots=True)
class Dinuzzo(GraphMethod, Estimated):
    """Client-server multi-task learning without its server: a common function and one of each task, in one shot.

    Problem: min over w and v_1 .. v_T of sum_t f_t(w + v_t) + strength / 2 (|w|^2 / a + sum_t |v_t|^2 / (1 - a)), a the
    share; w is 0 where a = 0, v_t where a = 1. It is kernel ridge regression with the kernel of (x, t) and (x', s)
    C_ts k(x, x'), C = a 11' + (1 - a) I and k(x, x') = <x, x'>: a = 0 learns each task separately, a = 1 one model.
    For least squares these are the equations (K + strength diag(n_t)) c = y. Terms that a task adds to its loss count
    too: a bias, which is a feature that is always 1, turns k into k(x, x') + 1, and l2 turns C into
    C (I + l2 / strength C)^-1; so l2=0,bias=false leaves the kernel as written.
    Update, with H_t the Hessian and c_t = H_t w_t - grad f_t(w_t): S_t = (I + (1 - a) / strength H_t)^-1 H_t,
    h_t = (I + (1 - a) / strength H_t)^-1 c_t; S = sum S_t and h = sum h_t, one exact average;
    w = a (strength I + a S)^-1 h;  w_t = w + (1 - a) / strength (h_t - S_t w).
    For least squares this is the minimiser, after one average, in as many rounds as the Laplacian has distinct
    eigenvalues. No row and no target leaves its rank. There is no defence against Byzantine ranks.
    Differences from the paper: its server solves in the coordinates of all inputs; here the solution is in those of the
    d features, which is the same for the linear kernel and needs no inputs of other ranks. For other losses each of the
    ``steps`` is a Newton step for the whole problem, without a line search. Other kernels are linear ones on features
    that all ranks compute in the same way beforehand: --features polynomial is exact, --features rbf approximates the
    Gaussian kernel, the better the larger its count.

    Message: the sum in the exact average, d (d + 1) / 2 + d numbers, f = 1.
    Dinuzzo, Pillonetto and De Nicolao, "Client-server multitask learning from distributed datasets", IEEE Trans.
    Neural Networks 22, 2011; Evgeniou and Pontil, "Regularized multi-task learning", KDD 2004.
    """

    strength: float = 0.1
    """weight of the ridge, above 0; unless stated, estimated"""
    share: float = 0.5
    """a in [0, 1], the share of the kernel that is common to all tasks"""
    steps: int = 10
    """number of averages; least squares needs one, and more change nothing"""

    needs: ClassVar[Needs] = _NEEDS
    _convergence: ClassVar[Convergence] = Convergence(cross_validates=True)

    def __post_init__(self) -> None:
        check_positive("dinuzzo", "strength", self.strength)
        check_share("dinuzzo", "share", self.share)
        check_at_least("dinuzzo", "steps", self.steps, 1, "a number of averages")

    def match_prior(self, prior: TaskPrior) -> dict[str, float]:
        """Return the settings with which the penalty is closest to the prior."""
        return {"strength": prior.pull * (1 - self.share)}

    def on_graph(self, info: GraphInfo) -> MixedEffect:
        """Return the algorithm for that graph."""
        return MixedEffect(self, info)


@dataclass(frozen=True, slots=True)
class MixedEffect(Algorithm[State]):
    """The algorithm of the method ``Dinuzzo`` on a given graph."""

    settings: Dinuzzo
    info: GraphInfo = field(repr=False)

    needs: ClassVar[Needs] = _NEEDS

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (1, d (d + 1) / 2 + d), for the upper triangle of S_t and for h_t."""
        return 1, task.dim * (task.dim + 3) // 2

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``, which does not matter for least squares."""
        return self._solve_parts(self._begin_average(x0, np.zeros_like(x0), self.settings.steps, task), task)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the state of the average."""
        return (state.mean.x,)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Continue the average, and take one step if it is complete. After the last step the state stays."""
        if not state.left:
            return state
        if not state.mean.is_complete(self.info.roots):
            mean = state.mean.advance(inbox.messages[:, 0], inbox.valid, self.info.roots)
            state = state._replace(mean=mean)
        return self._solve_parts(state, task)

    def _begin_average(self, x: Vec, common_part: Vec, remaining_averages: int, task: Task) -> State:
        """Return the state with a new average, of S_t and h_t at the model ``x``."""
        s, h = self._compute_terms(x, task)
        terms = np.concatenate([to_triangle(s), h])
        return State(x, common_part, s, h, remaining_averages, Averaging(terms.astype(x.dtype)))

    def _compute_terms(self, x: Vec, task: Task) -> tuple[Mat, Vec]:
        """Return S_t and h_t at the model ``x``."""
        hessian = cast(Curved, task).curvature(x)
        pull = hessian @ x - task.grad(x)
        system_matrix = np.eye(task.dim) + self._task_variance * hessian
        solution: Mat = np.linalg.solve(system_matrix, np.column_stack([hessian, pull]))
        return (solution[:, :-1] + solution[:, :-1].T) / 2, solution[:, -1]

    def _solve_parts(self, state: State, task: Task) -> State:
        """Return the state with the new common part and model if the average is complete, or else unchanged.

        The next average starts unless this one was the last.
        """
        if not state.mean.is_complete(self.info.roots):
            return state
        d = task.dim
        a = self.settings.share
        total = state.mean.x.astype(np.float64) * self.info.ranks
        summed_matrix = from_triangle(total[:-d])
        common_part = a * np.linalg.solve(self.settings.strength * np.eye(d) + a * summed_matrix, total[-d:])
        solutions = (common_part + self._task_variance * (state.h - state.s @ common_part), common_part)
        x, common_part = (part.astype(state.x.dtype) for part in solutions)
        if state.left == 1:
            return state._replace(x=x, common=common_part, left=0)
        return self._begin_average(x, common_part, state.left - 1, task)

    @property
    def _task_variance(self) -> float:
        """The prior variance (1 - share) / strength of the task's own part."""
        return (1 - self.settings.share) / self.settings.strength
