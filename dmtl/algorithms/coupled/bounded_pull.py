"""The form of 'auto' for neural networks: a pull towards the neighbours whose force the rank's own updates bound."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["BoundedPull", "State"]

RADIUS = 2.0
"""in lengths of the rank's own path: two ranks that go opposite ways are that far apart"""
BEYOND = 2.0
"""times the radius from which on a message is not used at all"""
FADING = 0.7
"""share of the judge's earlier verdicts in its present one"""


class State(NamedTuple):
    """The model before and after the last training, and what the rank has learnt of itself and of its neighbours."""

    x: Vec
    """(d,) the model"""
    psi: Vec
    """(d,) the trained model: sent"""
    path: Vec
    """(d,) e, the own updates that the pull has not undone"""
    trust: Vec
    """(k,) the share of each difference that was used"""
    harm: Vec
    """(k,) by how much a step towards each neighbour has raised the judge's loss, summed with fading weights"""
    parabola: Vec
    """(2,) slope and curvature of that loss along the pull, summed likewise"""
    share: float
    """s of the last round"""


@dataclass(frozen=True, slots=True)
class BoundedPull(Algorithm[State]):
    r"""Each rank keeps its own model, and goes a share of the way to its neighbours with a force that it bounds itself.

    Update, psi_k being x_k after local training: e_k+ = (1 - s) e_k + psi_k - x_k;  R_k = 2 |e_k+|;
    y_kl = P(psi_l - psi_k);  x_k+ = psi_k + s sum_l w_kl t_kl y_kl.
    y_kl is the dual of a Huber penalty on the edge, and P projects it on a ball. Among honest ranks x_k - x_l is about
    e_k - e_l, so R_k is the distance of two ranks whose updates are opposite. The ball has the radius R_k or the median
    distance of the neighbours, whichever is less. The trust t_kl falls to 0 between one and two radii, and that of a
    screen multiplies it.
    Byzantine ranks: whatever neighbours send, a round moves the model by at most s R_k, and R_k follows from the rank's
    own updates. Nothing depends on the scale of the loss, of the model or of its updates.
    With held-out rows the rank drops neighbours towards which its loss rises much more than towards the others, and
    takes for s the minimum of a parabola through its losses along the pull.

    Message: psi, f = 1.
    Ours. The bounded duals are those of 'network-lasso'.
    """

    strength: float = 0.5
    """s, the share of the way in one round, between 0 and 1"""
    adapts: bool = True
    """whether held-out rows choose s, where there are some"""

    needs: ClassVar[Needs] = Needs.EDGEWISE

    def __post_init__(self) -> None:
        if not 0 <= self.strength <= 1:
            raise ConfigError(f"'auto' has strength={self.strength}. It is a share of the way, between 0 and 1.")

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``."""
        k = len(view.sources)
        return State(x0, x0, np.zeros_like(x0), np.ones(k), np.zeros(k), np.zeros(2), self.strength)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the trained model."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the trust in each neighbour."""
        return {"trust": state.trust}

    def acceptance(self, state: State, messages: Block) -> Vec:
        """Return the trust (k,) that this rank would have in each of ``messages`` (k, 1, d) by its radius alone."""
        return _trust(_distances(messages[:, 0], state.psi), RADIUS * float(np.linalg.norm(_path(state))))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Go towards the neighbours."""
        psi, path, rows = state.psi, _path(state), inbox.messages[:, 0]
        trust = (mix.trust() * inbox.valid * (view.weights[1:] > 0)).astype(np.float64)
        distances = np.where(trust > 0, _distances(rows, psi), np.inf)
        near = np.sort(distances[trust > 0])
        radius = min(RADIUS * float(np.linalg.norm(path)), near[(len(near) - 1) // 2] if len(near) else 0.0)
        trust *= _trust(distances, radius)
        state = state._replace(path=path)
        if task.held_out_rows and trust.any():
            state, trust = self._judged(state, rows, trust, task)
        pull = np.zeros_like(psi)
        for row in np.flatnonzero(trust):
            pull += psi.dtype.type(view.weights[1 + row] * trust[row]) * (rows[row] - psi)
        if task.held_out_rows and self.adapts and trust.any():
            state = _with_share(state, pull, task)
        else:
            state = state._replace(share=self.strength)
        return state._replace(x=psi + psi.dtype.type(state.share) * pull, trust=trust)

    def _judged(self, state: State, rows: Mat, trust: Vec, task: Task) -> tuple[State, Vec]:
        """Return the state with this round's harm, and the trust without the neighbours that do harm."""
        used, psi = np.flatnonzero(trust), state.psi
        own = _loss(psi, task)
        found = np.array([_loss(psi + psi.dtype.type(trust[row] / 2) * (rows[row] - psi), task) for row in used]) - own
        harm = FADING * state.harm
        harm[used] += np.minimum(found, abs(own))
        typical = np.sort(harm[used])[(len(used) - 1) // 2]
        allowed = max(3 * typical, 0.0) + 0.01 * abs(own)
        return state._replace(harm=harm), trust * (harm <= allowed)


def _path(state: State) -> Vec:
    return state.path.dtype.type(1 - state.share) * state.path + (state.psi - state.x)


def _distances(rows: Mat, psi: Vec) -> Vec:
    return np.array([np.linalg.norm(row - psi) for row in rows], np.float64)


def _trust(distances: Vec, radius: float) -> Vec:
    """Return the share (k,) of each difference that is used: all within the radius, and nothing far beyond."""
    if not radius > 0:
        return np.zeros(len(distances))
    ratios = np.maximum(np.nan_to_num(distances / radius, nan=np.inf), 1.0)
    found: Vec = np.clip(2 * (BEYOND - ratios) / (BEYOND - 1), 0.0, 1.0) / ratios
    return found


def _loss(model: Vec, task: Task) -> float:
    loss = float(task.held_out_losses(model[None]).mean())
    return loss if np.isfinite(loss) else 1e300


def _with_share(state: State, pull: Vec, task: Task) -> State:
    """Return the state with the share at which the parabola through the losses along the pull is lowest."""
    here, half, whole = (_loss(state.psi + pull.dtype.type(share) * pull, task) for share in (0.0, 0.5, 1.0))
    if max(here, half, whole) >= 1e300:
        return state._replace(share=0.0)
    bend = 2 * (here + whole - 2 * half)
    slope, bend = parabola = FADING * state.parabola + (whole - here - bend, bend)
    share = float(np.clip(-slope / (2 * bend), 0.0, 1.0)) if bend > 0 else float(slope + bend < 0)
    return state._replace(parabola=parabola, share=share)
