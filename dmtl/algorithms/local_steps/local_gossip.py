"""Local steps of AdamW, then an outer step with Nesterov momentum towards the neighbours' average.

The drift of a rank is the difference between its trained model and that average. The mean squares are Adam's second
moment estimates.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import ClassVar, Literal, NamedTuple, get_args

import numpy as np

from dmtl.algorithms.local_steps.outer import LEAST, Inner, InnerOuter, Outer, Steps, move_towards
from dmtl.algorithms.local_steps.steps import EPSILON, check_training
from dmtl.core._needs import Payload
from dmtl.core.checks import check_choice, check_positive, check_share_below_one
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule
from dmtl.core.task import Smooth
from dmtl.core.types import Task, Vec, View

Optimizer = Literal["auto", "adamw", "sgd"]
MOMENTUM, SAFE_MOMENTUM = 0.9, 0.4
"""The default outer momentum on fixed, undirected links without coarse compression, and on all other links."""


class Velocity(NamedTuple):
    """The memory of the outer step with Nesterov momentum."""

    v: Vec
    """(d,) The momentum, which is an exponentially decaying sum of earlier outer gradients."""
    squares: Vec
    """(d,) The neighbours' average of Adam's mean squares, or (0,) if each rank keeps its own."""
    common: Vec
    """(d,) Each parameter's value after its last outer step, or (0,) if the inner steps start from that value."""
    drift: Vec
    """(d,) The part c of its drift from the others that the rank expects again, or (0,) without a correction."""


@dataclass(frozen=True, slots=True)
class Nesterov(Outer[Velocity]):
    """A step with Nesterov momentum from the last common point towards the average of the trained models.

    With several ``parts``, each message holds one part of the model in turn, and the other parts keep their local
    values. ``adapts`` says whether the ranks average Adam's mean squares, and ``corrected`` is the share of the drift
    that is cancelled.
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
        """The number of vectors in a message: the model, and Adam's mean squares if the ranks average them."""
        return 1 + self.adapts

    @property
    def by_coordinate(self) -> bool:
        """Whether a message holds the whole model, and that model stays unchanged until the outer step."""
        return self.parts == 1 and not self.overlaps

    @property
    def stable_between(self) -> tuple[float, float]:
        """The range around 0 of the mixing matrix's eigenvalues in which the correction is stable.

        This holds for quadratic losses. Without a correction, the range is (-1, 1).
        """
        if not self.corrected:
            return -1.0, 1.0
        eigenvalues = np.linspace(-1, 1, 301)
        unstable_indices = np.flatnonzero(self._compute_spectral_radii(eigenvalues) > 1 + 1e-9)
        negative_indices, positive_indices = (
            unstable_indices[eigenvalues[unstable_indices] <= 0],
            unstable_indices[eigenvalues[unstable_indices] >= 0],
        )
        return float(eigenvalues[negative_indices.max(initial=-1) + 1]), float(
            eigenvalues[positive_indices.min(initial=len(eigenvalues)) - 1]
        )

    def get_vector_length(self, dim: int) -> int:
        """Return the length of the longest part; raise ConfigError if there are more parts than parameters."""
        if self.parts > dim:
            raise ConfigError(f"'local-gossip' has parts={self.parts}, and the model {dim} parameters. Give fewer.")
        return -(-dim // self.parts)

    def start(self, x: Vec, steps: int) -> Velocity:
        """Return the initial memory, with a momentum of 0."""
        stores_common_point = self.parts > 1 or self.overlaps
        squares, drift = (np.zeros_like(x if is_needed else x[:0]) for is_needed in (self.adapts, self.corrected))
        return Velocity(np.zeros_like(x), squares, x if stores_common_point else x[:0], drift)

    def get_model_offset(self, memory: Velocity) -> Vec | None:
        """Return the negative of the expected drift, or None without a correction."""
        return -memory.drift if self.corrected else None

    def get_model(self, memory: Velocity, x: Vec) -> Vec:
        """Return ``x``, or without ``lookahead`` the point from which the momentum extrapolates to it."""
        return x if self.lookahead else x - self.outer_step * self.momentum * memory.v

    def get_mean_squares(self, memory: Velocity) -> Vec:
        """Return the neighbours' average of Adam's mean squares."""
        return memory.squares

    def make_message(self, memory: Velocity, inner: Inner) -> tuple[Vec, ...]:
        """Return the trained model and any shared mean squares, or only this round's part of each, padded with 0."""
        vectors = (inner.end, inner.squares) if len(inner.squares) else (inner.end,)
        if self.parts == 1:
            return vectors
        part_slice, length = self._select_part(inner), self.get_vector_length(len(inner.end))
        return tuple(
            [np.pad(vector[part_slice], (0, length - (part_slice.stop - part_slice.start))) for vector in vectors]
        )

    def step(self, memory: Velocity, inner: Inner, mean: tuple[Vec, ...]) -> tuple[Vec, Velocity]:
        """Take the outer step on this round's part of the model, and return the new model and memory."""
        previous_point = memory.common if len(memory.common) else inner.start
        squares = memory.squares
        if self.parts == 1:
            x, v = self._take_momentum_step(previous_point, memory.v, mean[0])
            squares = np.maximum(mean[1], LEAST * inner.squares) if self.adapts else squares
            drift = self.corrected * (memory.drift + inner.end - mean[0]) if self.corrected else memory.drift
            return x, Velocity(v, squares, x if len(memory.common) else memory.common, drift)
        part_slice = self._select_part(inner)
        means = [vector[: part_slice.stop - part_slice.start] for vector in mean]
        new_part, v = self._take_momentum_step(previous_point[part_slice], memory.v[part_slice], means[0])
        if self.adapts:
            squares = _replace_part(inner.squares, part_slice, np.maximum(means[1], LEAST * inner.squares[part_slice]))
        new_memory = Velocity(
            _replace_part(memory.v, part_slice, v),
            squares,
            _replace_part(previous_point, part_slice, new_part),
            memory.drift,
        )
        return _replace_part(inner.end, part_slice, new_part), new_memory

    def _take_momentum_step(self, x: Vec, v: Vec, mean: Vec) -> tuple[Vec, Vec]:
        """Return the parameters and the momentum after a step from ``x`` towards ``mean``."""
        new_x = move_towards(x, mean, self.outer_step)
        if self.momentum:
            v = self.momentum * v + (mean - x)
            new_x = new_x + self.outer_step * self.momentum * v
        return new_x, v

    def _compute_spectral_radii(self, eigenvalues: Vec) -> Vec:
        """Return the largest factor (m,) by which a round multiplies (x, v, c), for each of m mixing eigenvalues."""
        x, v, c = np.eye(3)
        # The inner steps leave the share q of x. A single step leaves all of c, and many steps leave less.
        shares = [
            (q, c_share) for q in np.linspace(0.01, 1, 12) for c_share in (1, np.mean(q ** np.linspace(0, 1, 50)))
        ]
        psi, w = np.array([q * x - c_share * c for q, c_share in shares]), eigenvalues[:, None, None]
        rows = (*self._take_momentum_step(x, v, w * psi), self.corrected * (c + psi - w * psi))
        growth: Vec = np.abs(np.linalg.eigvals(np.stack(np.broadcast_arrays(*rows), axis=-2))).max(axis=(1, 2))
        return growth

    def _select_part(self, inner: Inner) -> slice:
        """Return the slice of the parameters that are exchanged in this round."""
        part, dim = inner.round % self.parts, len(inner.end)
        return slice(part * dim // self.parts, (part + 1) * dim // self.parts)


def _replace_part(vector: Vec, part_slice: slice, part: Vec) -> Vec:
    """Return a copy of the ``vector`` in which the slice ``part_slice`` is replaced by ``part``."""
    new_vector = vector.copy()
    new_vector[part_slice] = part
    return new_vector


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
    one digit of MNIST for each of ten ranks on a complete graph that lowers the error from 58 to 8 %. A rank keeps at
    least a tenth of its own mean squares, so that no message makes its steps more than about three times as long.
    share_squares=false saves half of the bytes where tasks are alike. Then give an epsilon of about a tenth of a usual
    gradient: a rank sees rare features seldom, and with an epsilon near 0 it takes a huge step when it does.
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
    same average. If each added the weight of a dead neighbour to its own, as the sums of other methods require, their
    models would differ by what they have learnt in a round.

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
    Beside steep columns of a linear model, the other columns take a longer default step, as in 'diffusion'. That is the
    same method on rescaled columns. A stated step size applies to all columns.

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
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'local-gossip' step_size")
        check_training("local-gossip", 1, self.steps, self.momentum or 0.0, self.weight_decay)
        check_positive("local-gossip", "outer_step", self.outer_step)
        check_positive("local-gossip", "epsilon", self.epsilon)
        if self.parts < 1:
            raise ConfigError(f"'local-gossip' has parts={self.parts}. It must be at least 1; 1 sends the whole model.")
        check_share_below_one("local-gossip", "correction", self.correction)
        if self.correction and (self.parts > 1 or self.overlap):
            raise ConfigError(
                "'local-gossip' has a correction, which needs the average of the whole model before the next steps. "
                "Leave it out, or parts and overlap."
            )
        check_choice("local-gossip", "optimizer", self.optimizer, get_args(Optimizer))

    @property
    def alternates(self) -> bool:
        """Whether successive rounds send different parts of the model."""
        return self.parts > 1

    @property
    def needs_plain_links(self) -> bool:
        """Whether the method has a correction, or more momentum than is safe on all kinds of links."""
        return (self.momentum or 0.0) > SAFE_MOMENTUM or self.correction > 0

    @property
    def _amplifies(self) -> bool:
        return self.momentum != 0 or self.correction > 0 or self.outer_step > 1

    @property
    def _payload(self) -> Payload:
        """The kind of message: a part of the model, or the whole model, possibly with Adam's mean squares."""
        if self.parts > 1:
            return Payload.OTHER
        return Payload.MODEL_FIRST if self.share_squares and self.optimizer == "adamw" else Payload.MODELS

    def for_links(self, plain_links: bool) -> LocalGossip:
        """Return the method with a default momentum, unless one is given.

        It is ``MOMENTUM`` for ``plain_links``, which are fixed, undirected and without coarse compression, and
        otherwise ``SAFE_MOMENTUM``.
        """
        momentum = MOMENTUM if plain_links else SAFE_MOMENTUM
        return replace(self, momentum=momentum) if self.momentum is None else self

    def outer(self, task: Task | None = None) -> Nesterov:
        """Return the outer step, which moves towards the average with Nesterov momentum."""
        shares_squares = self.share_squares and self._choose_optimiser(task) == "adam"
        momentum = MOMENTUM if self.momentum is None else self.momentum
        return Nesterov(
            self.outer_step, momentum, shares_squares, self.parts, self.overlap, self.correction, self.lookahead
        )

    def with_smoothness(self, smoothness: float) -> LocalGossip:
        """Return the method with SGD and its default step size for that constant, or unchanged for optimizer=adamw."""
        if self.optimizer == "adamw":
            return self
        return replace(self, step_size=1 / (smoothness + self.weight_decay), optimizer="sgd")

    def inner(self, task: Task, view: View) -> Steps:
        """Return the settings of the inner steps."""
        rule = self._choose_optimiser(task)
        learning_rate = 0.001 if rule == "adam" and self.step_size is None else self.step_size
        return Steps(self.steps, learning_rate, rule, self.weight_decay, self.epsilon)

    def _choose_optimiser(self, task: Task | None) -> Literal["adam", "sgd"]:
        """Return 'sgd' for optimizer=sgd, or for optimizer=auto and a smooth task, and otherwise 'adam'."""
        return "sgd" if self.optimizer == "sgd" or (self.optimizer == "auto" and isinstance(task, Smooth)) else "adam"
