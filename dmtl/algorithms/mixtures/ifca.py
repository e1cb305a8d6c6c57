"""Clustered federated learning without a server: every rank trains the model that fits its data best."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.mixtures.mixture import check_mixture, make_initial_models, train_components
from dmtl.core.schedules import Schedule, compute_step_size
from dmtl.core.task import Weighted
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["IFCA", "State"]


class State(NamedTuple):
    """The models of all clusters, and the cluster of this rank."""

    x: Vec
    """(d,) The model of this rank's cluster, after combining."""
    psi: Mat
    """(M, d) The models of all clusters, which are sent. That of this rank's cluster has been trained."""
    cluster: int
    """The index of this rank's cluster."""


@dataclass(frozen=True, slots=True)
class IFCA(Algorithm[State]):
    r"""Iterative federated clustering: ranks form M clusters, unknown beforehand, and each cluster learns one model.

    Problem: min over theta_1 .. theta_M of the sum over ranks of min_m f_k(theta_m).
    Update of rank k: theta_m = sum_l a_kl psi_lm for every m; m_k is the m with the least training loss
    mean_i l_i(theta_m), the first of equal ones; psi_m = theta_m after steps of size mu on f_k for m = m_k, and
    psi_m = theta_m for all others.
    The screen computes the sums, model by model, so the method works with every screen. All ranks average all models
    and each trains one, so doubly stochastic weights keep the mean over ranks of each; on a complete graph with equal
    weights and one step a round it is the published method in its form that averages gradients, theta_m - mu / n times
    the sum of the gradients of the ranks that chose m. The other form, the mean of the models of those ranks alone, is
    left out: a rank whose neighbours chose otherwise would have nothing to average with, and the weights would vary.
    With components=1 it is 'diffusion', with bitwise equal results where the step is one gradient.
    A model that no rank chooses is never trained: the starts differ, and are the same on all ranks, as for 'fedem',
    which divides rows where this method divides ranks.

    Differences from the paper: averages of neighbours in place of a server; the first choice and step happen before
    round 0.
    Message: psi_1 .. psi_M, f = M.
    Ghosh, Chung, Yin and Ramchandran, "An efficient framework for clustered federated learning", NeurIPS 2020.
    """

    components: int = 3
    """M, largest number of clusters, at least 1"""
    step_size: Schedule | None = None
    """mu; default: 1 / L, L the largest Lipschitz constant of all ranks' gradients"""
    epochs: int = 1
    """passes over the rows in a round, with a gradient step for each mini-batch, at least 1"""
    spread: float = 0.3
    """distance between the models' starts if the task starts at zero: standard deviation times sqrt(d), above 0"""

    needs: ClassVar[Needs] = Needs.WEIGHTED
    restless: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    _screens_only_models: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_mixture("ifca", self.components, self.step_size, self.epochs, self.spread)

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (M, d), for the models of all clusters."""
        return self.components, task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the first model at ``x0`` and the others near it; choose one and train it."""
        return self._adapt(make_initial_models(x0, self.components, self.spread, task, view), task, view, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send all models."""
        return tuple(state.psi)

    def _read_models(self, state: State, messages: Block, view: View) -> Mat:
        """Return the neighbours' models of this rank's cluster."""
        return messages[:, state.cluster]

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Combine, then choose a model and train it for the next round."""
        return self._adapt(np.array([mix(row) for row in range(self.components)]), task, view, 1)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the cluster of this rank."""
        return {"cluster": state.cluster}

    def _adapt(self, thetas: Mat, task: Task, view: View, round_offset: int) -> State:
        """Choose the model with the least mean training loss, and return the state after training that model."""
        losses = cast(Weighted, task).row_losses(thetas)
        cluster = int(losses.mean(axis=1).argmin())
        mu = compute_step_size(self.step_size, view.round + round_offset, task)
        psi = train_components(thetas, [cluster], np.ones_like(losses), mu, self.epochs, task, view, round_offset)
        return State(thetas[cluster], psi, cluster)
