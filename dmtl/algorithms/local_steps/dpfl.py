"""DPFL: each rank averages with the few neighbours that help it, chosen on its held-out rows."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms.local_steps.steps import Training, check_training
from dmtl.core.checks import check_at_least
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.types import Algorithm, Inbox, Mask, Mat, Mix, Task, Vec, View


class State(NamedTuple):
    """The model, the trained model and the partners."""

    x: Vec
    """(d,) The model, which is the average with the partners."""
    psi: Vec
    """(d,) The model after local training, which is sent."""
    partners: Mask
    """(k_in,) A mask of the neighbours with which this rank averages."""


@dataclass(frozen=True, slots=True)
class DPFL(Algorithm[State]):
    r"""DPFL: each rank chooses the neighbours whose models, averaged with its own, do best on its held-out rows.

    Problem: min over x_k and the partners C_k of f_k(x_k) for each rank k, with at most ``budget`` partners, where
    partners have similar data and the others would do harm.
    Update: every ``period`` rounds C_k = {}, and then greedily, as long as the loss on the held-out rows falls,
    C_k+ = C_k + the neighbour l with which the mean of psi_k and all psi_j, j in C_k + l, has the smallest loss;
    x_k+ = mean of psi_k and psi_l, l in C_k;  psi_k+ = x_k+ after local steps on f_k.
    Whether a neighbour helps can depend on the other partners, so it is judged together with the partners so far.
    Rows are held out by default, 30 % of the training rows. A rank that has none, because its task is small, cannot
    judge and averages with all. The screen averages the partners, so the method works with every screen, and a
    malicious model is used only if it lowers the loss on the held-out rows.
    Differences from the paper: it takes the neighbours in a random order and adds one with the probability a / (a + b),
    a being what it brings to the partners so far and b what its absence brings to all others; here the best is next,
    which gives the same partners in every run. There the first choice settles who exchanges messages at all; here
    every neighbour sends in every round, and the budget limits whose models are used.

    Message: psi, f = 1.
    Kharrat, Canini and Horvath, "DPFL: decentralized personalized federated learning", AISTATS 2025.
    """

    budget: int = 5
    """most partners of a rank, at least 1"""
    period: int = 1
    """rounds from one choice to the next, at least 1"""
    epochs: int = 1
    """passes over the local rows in a round, at least 1"""
    steps: int | None = None
    """local steps in a round, at least 1; default: those of ``epochs``"""
    step_size: Schedule | None = None
    """step by rounds; default: 1 / L_k, L_k the Lipschitz constant of the task's gradient"""

    holds_out: ClassVar[bool] = True
    restless: ClassVar[bool] = True
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'dpfl' step_size")
        check_training("dpfl", self.epochs, self.steps)
        for name in ("budget", "period"):
            check_at_least("dpfl", name, getattr(self, name), 1)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` with all neighbours as partners, and train once."""
        return self._train(x0, np.ones(len(view.sources), np.bool_), task, view, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the trained model."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the ranks of the partners."""
        return {"partners": np.array(view.sources, np.int64)[state.partners]}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Choose partners if that is due and the task has held-out rows, average with them, and train."""
        partners = state.partners
        if task.held_out_rows and view.round % self.period == 0:
            partners = choose_partners(task, state.psi, inbox.messages[:, 0], inbox.valid, self.budget)
        is_present_partner = partners & inbox.valid
        weights = np.append(True, is_present_partner) / (1 + is_present_partner.sum())
        mix.use(inbox.messages, is_present_partner, weights.astype(view.weights.dtype))
        return self._train(mix(), partners, task, view, 1)

    def _train(self, x: Vec, partners: Mask, task: Task, view: View, round_offset: int) -> State:
        return State(
            x, Training(self.step_size, self.epochs, self.steps).train_model(x, task, view, round_offset), partners
        )


def choose_partners(task: Task, local_model: Vec, models: Mat, valid: Mask, budget: int) -> Mask:
    """Return a mask of the ``models`` (k, d) to average with the rank's own model (d,).

    Up to ``budget`` partners are added greedily, for as long as the loss of the average on the held-out rows falls.
    """
    partners, model_sum = np.zeros(len(models), np.bool_), local_model
    best_loss = task.held_out_losses(local_model[None]).mean()
    for size in range(2, budget + 2):
        candidates = np.flatnonzero(valid & ~partners)
        losses = task.held_out_losses((model_sum + models[candidates]) / size).mean(axis=1)
        if not np.min(losses, initial=np.inf) < best_loss:
            break
        best_index = int(np.argmin(losses))
        best_loss, model_sum, partners[candidates[best_index]] = (
            losses[best_index],
            model_sum + models[candidates[best_index]],
            True,
        )
    return partners
