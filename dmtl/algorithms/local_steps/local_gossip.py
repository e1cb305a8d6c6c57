"""Local steps of AdamW, then an outer step with Nesterov momentum towards the average nearby."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Literal, NamedTuple, get_args

import numpy as np

from dmtl.algorithms.local_steps.outer import LEAST, Inner, InnerOuter, Outer, Steps, towards
from dmtl.algorithms.local_steps.steps import EPSILON, check_training
from dmtl.core._needs import Payload
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.task import Smooth
from dmtl.core.types import Task, Vec, View

__all__ = ["LocalGossip", "Nesterov"]

Optimizer = Literal["auto", "adamw", "sgd"]
MOMENTUM, SAFE_MOMENTUM = 0.9, 0.4
"""default beta on plain links, and on all others"""


class Velocity(NamedTuple):
    """What the outer step remembers."""

    v: Vec
    """(d,) the falling sum of earlier differences"""
    squares: Vec
    """(d,) the average of the mean squares of Adam; (0,) where ranks keep their own"""
    common: Vec
    """(d,) each parameter after its last outer step; (0,) where that is where the inner steps start"""
    drift: Vec
    """(d,) c, the part of its drift from the others that the rank expects again; (0,) without a correction"""


@dataclass(frozen=True, slots=True)
class Nesterov(Outer[Velocity]):
    """A step with Nesterov momentum from the last common point towards the average of the trained models.

    With several ``parts`` a message has one of them, in turns, and the others go on as they are.
    """

    outer_step: float
    momentum: float
    adapts: bool = False
    parts: int = 1
    overlaps: bool = False
    corrected: float = 0.0
    lookahead: bool = True

    renormalises: ClassVar[bool] = True

    @property
    def vectors(self) -> int:
        """The model, and the mean squares of Adam if ranks have them in common."""
        return 1 + self.adapts

    @property
    def by_coordinate(self) -> bool:
        """Whether a message has the whole model, which stays as it is until the step."""
        return self.parts == 1 and not self.overlaps

    @property
    def stable_between(self) -> tuple[float, float]:
        """The eigenvalues around 0 with which a correction is stable on quadratic losses; all without one."""
        if not self.corrected:
            return -1.0, 1.0
        modes = np.linspace(-1, 1, 301)
        unstable = np.flatnonzero(self._growth(modes) > 1 + 1e-9)
        below, above = unstable[modes[unstable] <= 0], unstable[modes[unstable] >= 0]
        return float(modes[below.max(initial=-1) + 1]), float(modes[above.min(initial=len(modes)) - 1])

    def length(self, dim: int) -> int:
        """Return the length of the longest part; raise ConfigError if there are more parts than parameters."""
        if self.parts > dim:
            raise ConfigError(f"'local-gossip' has parts={self.parts}, and the model {dim} parameters. Give fewer.")
        return -(-dim // self.parts)

    def start(self, x: Vec, steps: int) -> Velocity:
        """Start at rest."""
        known = self.parts > 1 or self.overlaps
        squares, drift = (np.zeros_like(x if kept else x[:0]) for kept in (self.adapts, self.corrected))
        return Velocity(np.zeros_like(x), squares, x if known else x[:0], drift)

    def offset(self, memory: Velocity) -> Vec | None:
        """Return a step against the expected drift."""
        return -memory.drift if self.corrected else None

    def model(self, memory: Velocity, x: Vec) -> Vec:
        """Return ``x``, or without ``lookahead`` the point from which the momentum extrapolates to it."""
        return x if self.lookahead else x - self.outer_step * self.momentum * memory.v

    def squares(self, memory: Velocity) -> Vec:
        """Return the average of the mean squares."""
        return memory.squares

    def message(self, memory: Velocity, inner: Inner) -> tuple[Vec, ...]:
        """Return the trained model, and the mean squares; or this round's part of them, filled up with a 0."""
        whole = (inner.end, inner.squares) if len(inner.squares) else (inner.end,)
        if self.parts == 1:
            return whole
        here, length = self._part(inner), self.length(len(inner.end))
        return tuple([np.pad(vector[here], (0, length - (here.stop - here.start))) for vector in whole])

    def step(self, memory: Velocity, inner: Inner, mean: tuple[Vec, ...]) -> tuple[Vec, Velocity]:
        """Take the step, for this round's part."""
        before = memory.common if len(memory.common) else inner.start
        squares = memory.squares
        if self.parts == 1:
            x, v = self._move(before, memory.v, mean[0])
            squares = np.maximum(mean[1], LEAST * inner.squares) if self.adapts else squares
            drift = self.corrected * (memory.drift + inner.end - mean[0]) if self.corrected else memory.drift
            return x, Velocity(v, squares, x if len(memory.common) else memory.common, drift)
        here = self._part(inner)
        means = [vector[: here.stop - here.start] for vector in mean]
        moved, v = self._move(before[here], memory.v[here], means[0])
        if self.adapts:
            squares = _replace_part(inner.squares, here, np.maximum(means[1], LEAST * inner.squares[here]))
        after = Velocity(_replace_part(memory.v, here, v), squares, _replace_part(before, here, moved), memory.drift)
        return _replace_part(inner.end, here, moved), after

    def _move(self, x: Vec, v: Vec, mean: Vec) -> tuple[Vec, Vec]:
        """Return the parameters and the momentum after a step from ``x`` towards ``mean``."""
        moved = towards(x, mean, self.outer_step)
        if self.momentum:
            v = self.momentum * v + (mean - x)
            moved = moved + self.outer_step * self.momentum * v
        return moved, v

    def _growth(self, modes: Vec) -> Vec:
        """Return (m,) the largest factor by which a round multiplies (x, v, c), for m eigenvalues of the weights."""
        x, v, c = np.eye(3)
        # Of x the inner steps leave the share q. Of c one step leaves all, and many steps leave less.
        shares = [(q, left) for q in np.linspace(0.01, 1, 12) for left in (1, np.mean(q ** np.linspace(0, 1, 50)))]
        psi, w = np.array([q * x - left * c for q, left in shares]), modes[:, None, None]
        rows = (*self._move(x, v, w * psi), self.corrected * (c + psi - w * psi))
        growth: Vec = np.abs(np.linalg.eigvals(np.stack(np.broadcast_arrays(*rows), axis=-2))).max(axis=(1, 2))
        return growth

    def _part(self, inner: Inner) -> slice:
        """Return the parameters whose turn it is."""
        part, dim = inner.round % self.parts, len(inner.end)
        return slice(part * dim // self.parts, (part + 1) * dim // self.parts)


def _replace_part(vector: Vec, here: slice, part: Vec) -> Vec:
    """Return a copy of the vector with another part."""
    result = vector.copy()
    result[here] = part
    return result


@dataclass(frozen=True, slots=True)
class LocalGossip(InnerOuter):
    r"""DiLoCo by gossip: many local steps of AdamW, then one step with Nesterov momentum towards the neighbours.

    Problem: min sum_k f_k(x), one x for all ranks, with few exchanges.
    Update: psi_k = x_k after H inner steps;  g_k = sum_l a_lk psi_l - x_k;  v_k+ = beta v_k + g_k;
    x_k+ = x_k + eta (g_k + beta v_k+).
    The screen computes the sum, so the momentum contains screened averages only, and the method works with every
    screen. On a complete graph with the plain average all ranks have the iterates of DiLoCo's server, with
    share_squares=false or equal tasks. With H = 1, optimizer=sgd, eta = 1 and beta = 0 it is 'diffusion', bit for bit,
    and with more steps 'fedavg-gossip'.
    The limit is that of 'fedavg-gossip', whatever eta and beta are: on tasks that differ, many inner steps cause drift.
    'local-tracking' and 'gt-adam' have none.
    AdamW divides each gradient by its usual size, and where tasks differ that size does: a rank that has learnt its
    rows goes on with long steps in small gradients. So by default ranks average the mean squares of AdamW as well. With
    one digit of MNIST for each of ten ranks on a complete graph that lowers the error from 58 to 8 %. A rank keeps a
    tenth of its own, so that no message makes its steps more than about three times as long.
    share_squares=false saves half of the bytes where tasks are alike. Then give an epsilon of about a tenth of a usual
    gradient: a rank sees rare features seldom, and with an epsilon near 0 it leaps when it does.
    Stability: where all tasks have the same quadratic loss, a mode of the graph with the eigenvalue w and of the loss
    with the factor q of all inner steps moves as under Nesterov's method with the curvature 1 - w q < 2. So every eta
    below (1 + beta) / (1 + 2 beta) is stable on every fixed undirected graph, 0.67 for beta = 0.9. On a graph that is
    directed or changes, beta = 0.9 can amplify disagreement, as on 'base-k:1' or a directed ring with 21 ranks. There
    the default is 0.4, which was stable on all such graphs that were tried. It is the same with a coarse compressor,
    which has a step gamma below 1 or sends fewer than 4 bits a number: the momentum amplifies what that leaves out.

    correction=rho reduces drift without further bytes. A rank that has drifted from its neighbours will do so again, so
    it subtracts c_k / H after each inner step, with c_k+ = rho (c_k + psi_k - sum_l a_lk psi_l) and c_k = 0 at first.
    That removes about the share rho of the drift. The c_k sum to 0; what a death or a screen adds to that sum fades by
    rho in each round, but a lasting bias of the screen counts 1 / (1 - rho) times. 0.9 suits a transformer on a
    complete graph, and 0.6 under attack. With the default eta and beta every rho is stable on a complete graph, and 0.7
    on a ring; a fixed graph on which it can diverge is refused, and so is a large rho with a coarse compressor. It
    cannot be combined with parts or overlap.

    x is the point at which Nesterov's method looks ahead: good to train from, but beyond what the ranks have found.
    With lookahead=false the model is that method's own iterate, y_k+ = x_k + eta g_k = x_k+ - eta beta v_k+. Training
    and messages stay the same, and so does the limit, where v = 0. A user's own loop has y once it has left ``join``.

    Where a neighbour is silent, all other weights grow in proportion, so that the survivors of a death still reach the
    same average. If each kept the weight of the dead for itself, as the sums of other methods require, their models
    would differ by what they have learnt in a round.

    parts=P sends one of P parts of the model in each round, in turns: 1/P of the bytes, and the momentum of each part
    moves in its own rounds only. Each parameter's step starts from where its last one ended. On a graph that repeats
    after T rounds, as 'base-k' does, P and T must have no common divisor, or a part never meets some of the links.
    overlap=true lets ranks train on while their messages travel, from psi_k to z_k. Then psi_k+ = z_k + (x_k+ - psi_k)
    / 2. Half, because the average is one round old: with the whole change no eta is stable, with half of it the default
    is, for quadratic losses on every fixed undirected graph. So a round takes the longer of training and exchange, not
    their sum; in one process, or with several tasks on a rank, it saves nothing.

    optimizer=auto takes gradient steps of 1 / L where a task knows the Lipschitz constant L of its gradient, since
    steps of AdamW have a fixed length and would be too short or too long for targets of another scale. Networks get
    AdamW, whose momentum stays on its rank.
    Differences from the papers: neighbours average in place of a server. NoLoCo and GASLoC average with random partners
    and have the momentum of each rank's own changes, NoLoCo with a term against disagreement; here the momentum is that
    of the average itself, which needs no such term. None of the three averages the mean squares; Chen, Li and Li do,
    "Toward communication efficient adaptive gradient method", FODS 2020. The correction is the control variate of
    Scaffnew. Ours is its decay, and that it is added to steps and not to gradients.

    Message: (psi, mean squares) in one, f = 2; psi, f = 1, with share_squares=false or inner steps of sgd. In a user's
    own loop: ``dmtl.join(method="local-gossip")``.
    Douillard et al., "DiLoCo: distributed low-communication training of language models", 2023; Kolehmainen, Blagoev,
    Donaghy, Ersoy and Nies, "NoLoCo: no-all-reduce low communication training method for large models", 2025; Cagnasso,
    Belilovsky and Oyallon, "Unifying local communications and local updates for LLM pretraining", 2026. Parts and
    overlap: Douillard et al., "Streaming DiLoCo with overlapping communication: towards a distributed free lunch",
    2025. Scaffnew: Mishchenko, Malinovsky, Stich and Richtarik, "ProxSkip: Yes! Local gradient steps provably lead to
    communication acceleration! Finally!", ICML 2022.
    """

    steps: int = 10
    """H, inner steps in a round, at least 1"""
    step_size: Schedule | None = None
    """inner step by rounds; default: 0.001 for AdamW, else 1 / (L + weight_decay), L the largest of all ranks"""
    outer_step: float = 0.65
    """eta, above 0"""
    momentum: float | None = None
    """outer beta in [0, 1); default: 0.9; 0.4 on a directed or changing graph or with a coarse compressor"""
    weight_decay: float = 0.0
    """weight of |w|^2 / 2 in the inner steps, at least 0; AdamW shrinks w by step_size weight_decay in each step"""
    optimizer: Optimizer = "auto"
    """rule of the inner steps; auto: sgd where the gradient has a known Lipschitz constant, else adamw"""
    share_squares: bool = True
    """whether ranks average the mean squares of AdamW too, which makes messages twice as long"""
    parts: int = 1
    """number of parts of the model, one of which is sent in a round, at least 1"""
    overlap: bool = False
    """whether ranks train on while messages travel"""
    epsilon: float = EPSILON
    """that of AdamW, above 0: what is added to the root of the mean squares"""
    correction: float = 0.0
    """rho in [0, 1), the share of its drift from the others that a rank cancels in its inner steps"""
    lookahead: bool = True
    """whether the model is x, as in DiLoCo; false: Nesterov's iterate y = x - eta beta v, without the extrapolation"""

    consensus: ClassVar[bool] = True
    common_step: ClassVar[bool] = True
    steps_anywhere: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'local-gossip' step_size")
        check_training("local-gossip", 1, self.steps, self.momentum or 0.0, self.weight_decay)
        if not 0 < self.outer_step < np.inf:
            raise ConfigError(f"'local-gossip' has outer_step={self.outer_step}. It must be a number above 0.")
        if not 0 < self.epsilon < np.inf:
            raise ConfigError(f"'local-gossip' has epsilon={self.epsilon}. It must be a number above 0.")
        if self.parts < 1:
            raise ConfigError(f"'local-gossip' has parts={self.parts}. It must be at least 1; 1 sends the whole model.")
        if not 0 <= self.correction < 1:
            raise ConfigError(f"'local-gossip' has correction={self.correction}. It must be at least 0 and below 1.")
        if self.correction and (self.parts > 1 or self.overlap):
            raise ConfigError(
                "'local-gossip' has a correction, which needs the average of the whole model before the next steps. "
                "Leave it out, or parts and overlap."
            )
        if self.optimizer not in get_args(Optimizer):
            raise ConfigError(f"'local-gossip' has optimizer={self.optimizer!r}. It is auto, adamw or sgd.")

    @property
    def alternates(self) -> bool:
        """Whether the parts of the model take turns."""
        return self.parts > 1

    @property
    def needs_plain_links(self) -> bool:
        """Whether it was given more momentum than is safe on all links, or a correction."""
        return (self.momentum or 0.0) > SAFE_MOMENTUM or self.correction > 0

    @property
    def _amplifies(self) -> bool:
        return self.momentum != 0 or self.correction > 0 or self.outer_step > 1

    @property
    def _payload(self) -> Payload:
        """A message holds a part of the model, or the whole of it, perhaps with the mean squares of Adam."""
        if self.parts > 1:
            return Payload.OTHER
        return Payload.MODEL_FIRST if self.share_squares and self.optimizer == "adamw" else Payload.MODELS

    def for_links(self, plain_links: bool) -> LocalGossip:
        """Return the method with a momentum that is stable on such links, unless one is given."""
        momentum = MOMENTUM if plain_links else SAFE_MOMENTUM
        return replace(self, momentum=momentum) if self.momentum is None else self

    def outer(self, task: Task | None = None) -> Nesterov:
        """Return the step towards the average."""
        shares = self.share_squares and self._rule(task) == "adam"
        momentum = MOMENTUM if self.momentum is None else self.momentum
        return Nesterov(self.outer_step, momentum, shares, self.parts, self.overlap, self.correction, self.lookahead)

    def with_smoothness(self, smoothness: float) -> LocalGossip:
        """Return the method with the default step size for that Lipschitz constant; AdamW does not use it."""
        if self.optimizer == "adamw":
            return self
        return replace(self, step_size=1 / (smoothness + self.weight_decay), optimizer="sgd")

    def inner(self, task: Task, view: View) -> Steps:
        """Return the settings of the inner steps."""
        rule = self._rule(task)
        size = 0.001 if rule == "adam" and self.step_size is None else self.step_size
        return Steps(self.steps, size, rule, self.weight_decay, self.epsilon)

    def _rule(self, task: Task | None) -> Literal["adam", "sgd"]:
        return "sgd" if self.optimizer == "sgd" or (self.optimizer == "auto" and isinstance(task, Smooth)) else "adam"
