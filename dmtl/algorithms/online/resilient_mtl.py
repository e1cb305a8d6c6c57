"""Byzantine-resilient multi-task learning: neighbours are weighted by the loss of their models on local data.

A ``Reputation`` holds a rank's running averages of the losses and distances of its own model and of each neighbour's.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil
from sys import maxsize
from typing import Any, ClassVar, Literal, NamedTuple, get_args

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.online._cautious import find_step_factor
from dmtl.algorithms.online._reputation import (
    Memory,
    Reputation,
    compute_inverse_weights,
    compute_squared_norms,
    drop_worst_neighbours,
)
from dmtl.core._claim import NO_INFLUENCE, Claim
from dmtl.core._decision import METHOD_PREFIX, Decision, MethodFacts, Notice
from dmtl.core.checks import check_choice, check_non_negative, check_positive_share
from dmtl.core.schedules import Schedule, check_schedule, evaluate_schedule
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View
from dmtl.inputs.kinds import Change, add_brief, add_reason, add_remedy, get_brief

Rule = Literal["loss", "average", "distance", "distance-f", "none"]
Score = Literal["next-batch", "paper", "held-out"]

_HELD_OUT_NOTE = add_reason(
    "'resilient-mtl' scores its neighbours on held-out rows (score=held-out)",
    "only a stream has the fresh rows that its paper uses",
)
_FITTED_NOTE = (
    "'resilient-mtl' scores its neighbours on rows that it has trained on, so it may never cooperate. Use "
    "score=held-out with tasks that hold out rows, or a stream."
)
_PROBATION_LOSS_RATIO = 1.2
"""The largest loss on a batch, relative to the local one, on probation. A ratio of 1 drops too many equal tasks."""


class State(NamedTuple):
    """The model, the message, and the running averages for the neighbours."""

    x: Vec
    """(d,) The evaluated model. It is psi, which has learnt from every batch, or w for score=paper."""
    w: Vec
    """(d,) The model after combining."""
    psi: Vec
    """(d,) The model after the gradient step, which is sent."""
    weights: Vec
    """(1 + k,) The combination weights a of the last round, the local one first."""
    known: Reputation
    """The running averages of the losses and distances of the local and the received models."""


@dataclass(frozen=True, slots=True)
class ResilientMTL(Algorithm[State]):
    r"""Resilient multi-task learning: each rank learns its own task and weighs neighbours by their loss on its data.

    Problem: each rank minimises its own risk f_k(w) = E loss(w; xi_k), online. Some neighbours have the same or a
    similar minimiser, and no rank knows which. Any number of neighbours may be Byzantine, with another message for each
    target.
    Update, on a batch xi that no model in the comparison was fitted to:
    A_l <- (1 - gamma) A_l + gamma loss(psi_l; xi) for the local model and all received ones;  K = {l: A_l <= A_k};
    w = sum over K of a_l psi_l, a_l ~ 1 / A_l;  psi_k = w - mu grad loss(w; xi) is sent.
    These weights minimise sum a_l^2 A_l, and the mean loss sum a_l A_l is the harmonic mean of the kept A, at most A_k.
    So for a convex loss the combined model is, in accumulated loss, no worse than the local one. The method needs no
    bound on the number of Byzantine ranks: as long as all neighbours have larger A, the rank learns without
    cooperation, with results bitwise equal to those of rule=none. An attack whose loss is within the noise of A passes
    at times: over 20 seeds, 'drag' with r=0.002 made the error of the worst rank up to 1.9 times that of the local
    baseline where all neighbours were Byzantine, and 1.3 times where a quarter were. Rules for comparison: 'average' of
    all; 'distance', a_l ~ 1 / (accumulated |psi_l - w|^2) without a filter; 'distance-f', the same without the f
    neighbours with the largest a_l^2 A_l. None of these is a defence: 'drag' comes nearer than any honest neighbour.

    Differences from the paper: its text was not available, and this is a reconstruction from its authors' code. That
    code scores on the very batch to which the local model was just fitted (score=paper; here the neighbours' messages
    are a round older than the local model). The local model then looks too good, no neighbour is kept, and the rank
    learns without cooperation. Here local and received models are scored on equal terms, as they were received.
    Without a stream no batch is fresh, so a run that names no score takes score=held-out, and says so. It holds out
    30 % of the training rows unless --held-out says otherwise; a rank that is too small for that scores on its batch.
    'distance-f' judges by A, and the authors' code by the last hundred samples. The evaluated model is psi, because w
    has not yet learnt from xi: without cooperation this is stochastic gradient descent. Accumulated losses and
    distances are means of all messages until gamma is the larger share, which limits the weight of the first message.
    Warm-up: a neighbour is not used before ``warm_up`` of its messages have been scored. Halfway, its averages and the
    local ones start again; otherwise an attack would profit from early rounds, in which no model was fitted yet.
    A default warm-up that would take over half of the median stream is shortened to a quarter of that stream.
    Below 1 / gamma rounds, models may still be far from fitted, and one that passed the local minimiser on its way to
    another keeps a small A. So such a shortened warm-up is followed by a ``probation`` of 4 / gamma messages, which the
    paper lacks: a neighbour is then used only if its loss on this batch is at most 1.2 times the local one.
    Guards: a neighbour with a small A could send a single model with a loss up to 1 / gamma times the local one.
    ``worst`` bounds its loss on this batch, and misses an attack that one row does not reveal. So ``guard`` bounds the
    distance of a message from the mean of that neighbour's earlier ones, relative to its accumulated squared moves: a
    neighbour's A is valid only near that mean, which moves slowly. An attacker that follows its victim, as 'drag' does,
    leaves its own mean behind. 0 turns off either guard. A loss that is not finite counts as 1e300. If the local one is
    not finite, no neighbour is used and no average changes. The averages of a neighbour without a message stay as they
    are; late messages are scored like others. Directions in which the local loss is flat are not bounded, so a run has
    no guarantee unless it personalises. The default step size is safe on features of any scale, because it is a limit.

    Message: psi, f = 1. Memory: a mean (d,) for each neighbour. Cost: a loss for each neighbour and one gradient.
    Li, Abbas and Koutsoukos, "Byzantine resilient distributed multi-task learning", NeurIPS 2020; 'distance-f' after
    Li, Abbas and Koutsoukos, "Resilient distributed diffusion in networks with adversaries", IEEE Transactions on
    Signal and Information Processing over Networks, 2020.
    """

    rule: Rule = "loss"
    """how neighbours are weighed"""
    score: Score = "next-batch"
    """rows for the losses: this round's, before (next-batch) or after (paper) the gradient step on them, or held-out"""
    gamma: float = 0.01
    """share of this round in an accumulated figure, above 0 and at most 1; small values resist 'drag'"""
    warm_up: int | None = None
    """messages of a neighbour that are scored before any is used; default: 2 / gamma, or a quarter of a short run"""
    start: float | None = None
    """initial value of the accumulated losses and distances, at least 0; default: none, they start as means"""
    worst: float = 9.0
    """largest loss in this round at which a neighbour is used, relative to the local accumulated loss; 0: any"""
    guard: float = 4.0
    """largest squared move of a neighbour's model from its mean, relative to its accumulated ones; 0: any"""
    f: int = 1
    """number of neighbours that 'distance-f' leaves out"""
    step_size: Schedule = "<=0.02"
    """mu; after '<=' a step that would raise the loss of its own rows is shortened until it does not"""
    probation: int = 0
    """number of a neighbour's first messages that must also fit their own batch; set with a shortened warm-up"""

    needs: ClassVar[Needs] = Needs.UNSCREENED | Needs.EDGEWISE
    restless: ClassVar[bool] = True
    example: ClassVar[Mapping[str, Any]] = {"warm_up": 2, "step_size": 0.2}

    def __post_init__(self) -> None:
        check_schedule(self.step_size, "'resilient-mtl' step_size", accepts_limits=True)
        for key, choices in (("rule", get_args(Rule)), ("score", get_args(Score))):
            check_choice("resilient-mtl", key, getattr(self, key), choices)
        check_positive_share("resilient-mtl", "gamma", self.gamma)
        for key in ("warm_up", "start", "worst", "guard", "f", "probation"):
            value = getattr(self, key)
            check_non_negative("resilient-mtl", key, value)

    @property
    def needs_held_out(self) -> bool:
        """Whether the method scores its neighbours on held-out rows."""
        return self.score == "held-out" and self._is_scoring_losses

    @property
    def holds_out(self) -> bool:  # type: ignore[override]
        """Whether a run holds out rows for this method."""
        return self.needs_held_out

    @property
    def least_rounds(self) -> int:
        """The fewest rounds of a run: three times the warm-up, during which ranks learn alone."""
        return 3 * min(self._warm_up_messages, 1000)

    @property
    def _is_scoring_losses(self) -> bool:
        """Whether the rule needs the losses of the neighbours' models."""
        return self.rule in ("loss", "distance-f")

    @property
    def _warm_up_messages(self) -> int:
        """The number of a neighbour's messages that are scored before any is used. Only rule=loss needs any."""
        if self.warm_up is not None:
            return self.warm_up
        return min(ceil(2 / self.gamma), maxsize) if self.rule == "loss" else 0

    @property
    def _memory(self) -> Memory:
        """The rule for the running averages, which start again halfway through the warm-up."""
        return Memory(self.gamma, self._warm_up_messages // 2, self.start is not None)

    def _decide_settings(self, run: MethodFacts) -> list[Decision]:
        """Choose score=held-out where possible if there is no stream, and fit the warm-up to the run.

        This applies only to rule=loss, and not to score=paper. If the score cannot be changed, the result is at most a
        warning. On a stream, only the warm-up is decided.

        The rank's own model has been fitted to all rows that are not held out, and beats every neighbour on them.

        A task without a table of rows may draw fresh ones.
        """
        if self.rule != "loss":
            return []
        if run.stream_rounds:
            length = min(run.rounds or maxsize, run.stream_rounds)
            return self._fit_warm_up(run, run.stream_rounds, length, "a typical stream", self.score == "next-batch")
        if run.has_stream or self.score == "paper":
            return []
        decisions = []
        if self.score == "next-batch":
            if run.is_open("score") and run.can_hold_out:
                decisions.append(Decision(METHOD_PREFIX + "score", "held-out", _HELD_OUT_NOTE, Notice.LOG))
            elif all(task.training_rows for task in run.tasks):
                decisions.append(Decision(METHOD_PREFIX + "score", self.score, _FITTED_NOTE, Notice.LOG))
        if run.rounds:
            return decisions + self._fit_warm_up(run, run.rounds, run.rounds, "the run", True)
        if run.is_open("warm_up"):  # Stored settings state the rounds, which must not shorten the warm-up on a resume.
            decisions.append(Decision(METHOD_PREFIX + "warm_up", self._warm_up_messages, "it is 2 / gamma."))
        return decisions

    def _fit_warm_up(
        self, run: MethodFacts, rounds: int, min_rounds: int, subject: str, allows_probation: bool
    ) -> list[Decision]:
        """Shorten an open warm-up that would take over half of the ``rounds``; note one that fills ``min_rounds``."""
        warm_up = self._warm_up_messages
        reasons = []
        decisions = []
        if run.is_open("warm_up") and 2 * warm_up > rounds:
            warm_up = rounds // 4
            reasons.append(add_reason(f"'resilient-mtl' takes warm_up={warm_up}", f"{subject} has {rounds} rounds"))
            if warm_up < 1 / self.gamma and allows_probation and self.worst > 0 and run.is_open("probation"):
                reason = "after a short warm-up, the neighbours' models may not be fitted yet."
                decisions.append(Decision(METHOD_PREFIX + "probation", int(min(4 / self.gamma, maxsize // 2)), reason))
        if warm_up >= min_rounds:
            reasons.append(f"'resilient-mtl' learns alone for at least {warm_up} rounds. Lower warm_up, or run longer.")
        if reasons:
            note = add_brief(" ".join(reasons), " ".join(map(get_brief, reasons)))
            decisions.insert(0, Decision(METHOD_PREFIX + "warm_up", warm_up, note, Notice.LOG))
        return decisions

    def _declare_bound(self) -> Claim | None:
        """Return the claim that attacks have no influence for rule=none, and None for all other rules."""
        return NO_INFLUENCE if self.rule == "none" else None

    def exposure(self) -> str:
        """Return a warning if the rule has no defence, or an empty string for the rules 'loss' and 'none'."""
        weakness = {
            "average": "with rule=average has no defence: every malicious message is in the average.",
            "distance": "with rule=distance has no defence: a message close to the victim's model weighs most.",
            "distance-f": "with rule=distance-f leaves out f neighbours, and does not bound the others' influence.",
        }.get(self.rule, "")
        return add_remedy(weakness, Change.DEFENCE, "Use rule=loss.") if weakness else ""

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0`` without a gradient step, so that the first batch is new to all models."""
        reputation = Reputation.make_initial(view, len(x0), x0.dtype, self.start or 0.0)
        return State(x0, x0, x0, _make_local_weights(len(view.sources)), reputation)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the adapted model."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the weights, the local one first, and as trust each neighbour's weight over the largest of all."""
        return {"weights": state.weights, "trust": state.weights[1:] / state.weights.max()}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Score, accumulate, filter and combine, then adapt; score=paper adapts first."""
        local_model = self._adapt(state.w, task, view) if self.score == "paper" else state.psi
        state = self._combine(state, local_model, inbox, task, view)
        if self.score == "paper":
            return state._replace(x=state.w, psi=local_model)
        psi = self._adapt(state.w, task, view)
        return state._replace(x=psi, psi=psi)

    def _adapt(self, w: Vec, task: Task, view: View) -> Vec:
        """Return the model after a gradient step from ``w`` on this round's batch."""
        g = task.grad(w, view.batch())
        next_model: Vec = (
            w
            - evaluate_schedule(self.step_size, view.round) * find_step_factor(self.step_size, w, g, g, task, view) * g
        )
        return next_model

    def _combine(self, state: State, local_model: Vec, inbox: Inbox, task: Task, view: View) -> State:
        """Return the state with the combined model w, its weights and the running averages after this round.

        With rule=none, or if the local loss is not finite, w is the ``local_model`` and the averages stay.
        """
        local_weights = _make_local_weights(len(view.sources))
        if self.rule == "none":
            return state._replace(w=local_model, weights=local_weights)
        is_valid = inbox.valid
        entries = np.flatnonzero(np.concatenate(([True], is_valid)))
        models = np.concatenate((local_model[None], inbox.messages[:, 0][entries[1:] - 1]))
        losses = self._compute_losses(models, task, view)
        if not np.isfinite(losses[0]):  # The neighbours' losses have nothing to be compared with.
            return state._replace(w=local_model, weights=local_weights)
        reputation = state.known.add_round(
            entries, models, losses, compute_squared_norms(models - state.w), self._memory
        )
        a = self._compute_weights(entries, models, losses, state.known, reputation)
        # This sum runs in the order of the models, so those with the weight 0 change none of its bits.
        w = (a.astype(local_model.dtype)[:, None] * models).sum(axis=0)
        weights = np.zeros(len(local_weights), like=a)
        weights[entries] = a
        return state._replace(w=w, weights=weights, known=reputation)

    def _compute_losses(self, models: Mat, task: Task, view: View) -> Vec:
        """Return the losses (m,) of the ``models`` on this round's or on held-out rows, or 0 if the rule needs none."""
        if not self._is_scoring_losses:
            return np.zeros(len(models))
        with np.errstate(all="ignore"):  # A malicious model may overflow.
            if self.score == "held-out" and task.held_out_rows:
                losses: Vec = task.held_out_losses(models).mean(axis=1, dtype=np.float64)
            else:
                losses = task.losses(models, view.batch()).astype(np.float64)
        losses[np.isnan(losses)] = np.inf
        return losses

    def _compute_weights(
        self,
        entries: NDArray[np.intp],
        models: Mat,
        losses: Vec,
        previous_reputation: Reputation,
        reputation: Reputation,
    ) -> Vec:
        """Return the combination weights (m,) of the ``models`` (m, d), the local one first, by the chosen rule.

        ``entries`` (m,) are the models' indices in the running averages: 0 for the local model, and 1 + j for neighbour
        j. A neighbour has the weight 0 during its warm-up. With rule=loss it also has the weight 0 if its average loss
        exceeds the local one, or if it breaks the limit ``worst``, ``guard`` or that of its probation.
        """
        is_included = reputation.scored[entries] > self._warm_up_messages
        is_included[0] = True
        if self.rule == "average":
            return compute_inverse_weights(np.ones(len(entries)), is_included)
        if self.rule != "loss":
            a = compute_inverse_weights(reputation.distances[entries], is_included)
            if self.rule == "distance-f":
                a = compute_inverse_weights(
                    reputation.distances[entries],
                    is_included & drop_worst_neighbours(a, reputation.losses[entries], self.f),
                )
            return a
        is_included[1:] &= reputation.losses[entries[1:]] <= reputation.losses[0]
        if self.worst:
            is_included[1:] &= losses[1:] <= self.worst * reputation.losses[0]
        if self.probation:
            is_established = reputation.scored[entries[1:]] > self.probation
            is_included[1:] &= is_established | (losses[1:] <= _PROBATION_LOSS_RATIO * losses[0])
        if self.guard:
            is_included[1:] &= (
                previous_reputation.compute_squared_moves(entries, models)
                <= self.guard * previous_reputation.spread[entries[1:] - 1]
            )
        return compute_inverse_weights(reputation.losses[entries], is_included)


def _make_local_weights(neighbours: int) -> Vec:
    """Return the weights (1 + k,) that use the local model alone."""
    return np.concatenate((np.ones(1), np.zeros(neighbours)))
