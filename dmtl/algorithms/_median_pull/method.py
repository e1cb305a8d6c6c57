"""The method ``median-pull``: a bounded step towards the median of the neighbours that learn a similar task.

That step is the pull. A projected pull is one whose component against the rank's last update is limited. A probe holds
the statistics of one block of the model, and the record is the history of the neighbours' losses on the rank's rows.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from math import hypot
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl.algorithms._median_pull.probe import UNRELATED_AGREEMENT, Probe, split_into_blocks
from dmtl.algorithms._median_pull.record import Obstacle, Record
from dmtl.algorithms.coupled._bounded_pull import choose_pull_share, drop_harmful_neighbours
from dmtl.algorithms.local_steps.steps import EPSILON, Moments, Training, check_training, run_adam
from dmtl.core._decision import Decision, MethodFacts
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.schedules import Schedule, check_schedule, evaluate_schedule
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["MedianPull", "State", "choose_adam_epsilon", "choose_share_from_gains", "compute_gains"]

ADAM_STEP_SIZE = 0.001
"""The default step size of Adam, as in Kingma and Ba."""
_MAX_LOSS = 1e100


class State(NamedTuple):
    """The model before and after the last local training, and the rank's statistics of its neighbours."""

    x: Vec
    """(d,) The model."""
    psi: Vec
    """(d,) The model after local training, which the rank sends."""
    probes: tuple[Probe, ...]
    """The statistics of each block of the model."""
    trust: Vec
    """(k,) The trust in each neighbour in the last round, averaged over the blocks."""
    moments: Moments
    record: Record | None = None
    """The history of the neighbours' losses, or None if trust_majority is unset or the caller does the training."""


@dataclass(frozen=True, slots=True)
class MedianPull(Algorithm[State]):
    r"""Median pull: each rank trains its own network, then moves it towards the median of similar neighbours.

    It needs no settings and knows no layers, and 'auto' selects it for neural networks. In ``dmtl.join`` the user's
    optimiser does the local training. In ``dmtl run`` that is Adam, or gradient descent where the loss is smooth,
    for 100 rounds unless --rounds says otherwise.
    Update in round t, psi_k being x_k after local training: a_k+ = a_k + psi_k - x_k;
    x_k+ = psi_k + clip(s min(1, 2 / sqrt(t)) median{0, g_kl (psi_l - psi_k)}, r_k), coordinate by coordinate.
    The agreement c_kl is the cosine between a_k, less half of the rank's past pulls, and the displacement of neighbour
    l since the start, both centred in runs of 16 coordinates, and averaged over the rounds with the weights 1 / t. The
    trust g_kl rises from 0 at c_kl = 0.12 to 1 at 0.22, and that of a screen multiplies it. A rank moves only where
    most of its neighbours agree with it, so sites whose labels conflict learn alone. The radius r_k is the root mean
    square of 2 a_k / t, and at most four times that of the last update. Blocks of 524,287 parameters have their own c
    and r, measured on 8,192 of them.
    Byzantine ranks: whatever neighbours send, a round moves no parameter by more than r_k. If they are at most half of
    the neighbours, each median lies between 0 and honest values. Within that range they choose the result, which costs
    a part of the gain and lets a backdoor in. Weights of edges and of sites are not used.
    With held-out rows the rank also distrusts neighbours and shortens the pull as 'bounded-pull' does.
    With checks=true a neighbour has no vote if its model changes 1.4 times as fast as both the rank's and the median
    one, or if its model already contains the rank's own updates, as a copy would. An attacker that knows these checks
    can pass them. Without hold_out, r_k is then at most 1.5 last updates, a neighbour that trains much more slowly
    votes for staying, and held-out rows weigh each pull against staying.
    With either value of trust_majority, Adam's epsilon after n steps is at least 2 n l2 times the step size, so that
    the ridge does not erase what neighbours have taught. With checks=true as well, the pull fades as 15 / t, but only
    to a fifth, and is clipped at 2.5 r_k. It is then projected, so that it undoes at most the share t / 200 of the last
    update, taken between a fifth and 1; the bound then holds for its root mean square. From round 200 on, the weights
    in c_kl are 200 / t^2. A neighbour votes for staying if its model contains far more of the rank's updates than a
    third of the neighbours' models do, and the rank itself has one such vote for every four neighbours. All vote for
    staying while the least of their losses on each of the rank's rows has fallen much less than its own, with all
    classes weighted equally. A neighbour has no vote if its model has become worse on those of these rows that it had
    learnt by itself at first. If this applies to most neighbours, the rank is pulled back towards its start, and then
    learns alone. Held-out rows shorten a pull if they speak against it (true), or unless they speak for it (false). A
    pulled model counts only after the next local training. In a loop of your own dmtl sees no training rows, and the
    model is the pulled one.
    With hold_out the network that the rank sends is not trained on that share of its rows, or on those of --held-out if
    there are any. These compare it with a network that receives no messages. The model is a mean of the first, as far
    as it is better, and of a third that learns alone on all rows. That costs about twice the training. Without
    trust_majority the pull is then a mean of clipped differences, and the held-out rows ignore groups and classes.
    For 'mlp' and 'torch', 'auto' sets strength=1, checks=true, step_size and trust_majority; with false also
    hold_out=0.2.

    Message: psi, f = 1.
    Ours. The median is that of the screen 'median'.
    """

    strength: float = 0.65
    """s, the share of the way to the median in each of the first four rounds, between 0 and 1"""
    # These are not in the repr, which is the key of the checkpoints of a training loop.
    steps: int = field(default=10, repr=False)
    """steps of local training in a round; 0 leaves the training to the caller, as ``dmtl.join`` does"""
    step_size: Schedule | None = field(default=None, repr=False)
    """step size of local training; default: 0.001 for Adam, 1 / L_k for gradient descent"""
    checks: bool = field(default=False, repr=False)
    """whether neighbours whose models jump, or copy the rank's own, are left out; from 64 parameters on"""
    hold_out: float = field(default=0.0, repr=False)
    """the share of a rank's rows, at most 500, that decide how far it follows its neighbours; for 'mlp' and 'torch'"""
    trust_majority: bool | None = field(default=None, repr=False)
    """true: a rank cooperates unless something speaks against it; false: only as far as held-out rows confirm a gain"""
    lasting: bool = field(default=True, repr=False)
    """with trust_majority, false selects the rule of release 0.7.0, whose gain long training can undo"""

    needs: ClassVar[Needs] = Needs.EDGEWISE
    steps_anywhere: ClassVar[bool] = True
    restless: ClassVar[bool] = True
    _default_rounds: ClassVar[int] = 100
    _preferred_screen: ClassVar[str] = "average"

    def __post_init__(self) -> None:
        if not 0 <= self.strength <= 1:
            raise ConfigError(f"'median-pull' has strength={self.strength}. Give a fraction between 0 and 1.")
        if not 0 <= self.hold_out <= 0.5:
            raise ConfigError(f"'median-pull' has hold_out={self.hold_out}. Give a fraction between 0 and 0.5.")
        if self.hold_out and self.trust_majority:
            raise ConfigError("'median-pull' has trust_majority=true, and hold_out trusts none. Leave out one of them.")
        check_training("median-pull", 1, self.steps or None)
        check_schedule(self.step_size, "'median-pull' step_size")

    def _decide_settings(self, run: MethodFacts) -> list[Decision]:
        """Refuse hold_out together with a stream. The method decides no settings."""
        if self.hold_out and run.has_stream:
            raise CompatibilityError(
                f"{run.name!r} keeps some rows out of its training, and --stream trains on each row once. "
                f"Use {run.name}:checks=true,step_size=0.001, or leave out --stream."
            )
        return []

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``, and train once."""
        state = self.make_state(x0, len(view.sources))
        trained_model, moments = self.train(x0, state.moments, task, view, 0)
        return state._replace(psi=trained_model, moments=moments)

    def make_state(self, x0: Vec, neighbours: int) -> State:
        """Return the state at ``x0``, before any training."""
        is_projected = self.trust_majority is not None
        record = Record.make_initial(neighbours, x0, self.lasting) if is_projected and self.steps else None
        blocks = split_into_blocks(len(x0))
        probes = tuple(
            Probe.from_initial_block(x0[block], neighbours, self.checks, is_projected, self.lasting) for block in blocks
        )
        return State(x0, x0, probes, np.ones(neighbours), Moments(np.zeros_like(x0), np.zeros_like(x0), 0), record)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the trained model."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> dict[str, Any]:
        """Return the trust in each neighbour and, with trust_majority, the metrics of the rank's ``Record``."""
        return {"trust": state.trust, **(state.record.report() if state.record and self.strength else {})}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Move towards the median, then train for the next round."""
        pulled_state = self.move(state, inbox, mix, view, task, getattr(task, "_sample_losses", None))
        trained_model, moments = self.train(pulled_state.x, pulled_state.moments, task, view, 1)
        return pulled_state._replace(
            x=self.choose_model(state.psi, pulled_state.x, trained_model), psi=trained_model, moments=moments
        )

    def choose_model(self, sent: Vec, pulled: Vec, trained: Vec) -> Vec:
        """Return ``trained`` if trust_majority is set and the pull has moved the ``sent`` model, or else ``pulled``.

        A projected pull can spoil the fit to the rank's rows until the next local training.
        """
        return trained if self.trust_majority is not None and (pulled != sent).any() else pulled

    def move(
        self, state: State, inbox: Inbox, mix: Mix, view: View, judge: Task | None, losses: Callable[[Mat], Mat] | None
    ) -> State:
        """Return the state whose model is ``psi`` pulled towards the median of the neighbours.

        A rank that most neighbours have misled is pulled towards its initial model for a while instead, and then not at
        all.

        The held-out rows of the task ``judge`` decide how much of the pull is applied. ``losses`` maps models (m, d) to
        their losses on a sample of the training rows.
        """
        psi = state.psi
        neighbour_models = inbox.messages[:, 0]
        is_present = inbox.valid & (view.weights[1:] > 0)
        screen_trust: Vec = (mix.trust() * is_present).astype(np.float64)
        if judge and judge.held_out_rows and screen_trust.any():
            screen_trust = drop_harmful_neighbours(psi, neighbour_models, screen_trust, judge)
        blocks = split_into_blocks(len(psi))
        pairs = zip(blocks, state.probes, strict=True)
        probes = [probe.observe_blocks(psi[block], neighbour_models[:, block], is_present) for block, probe in pairs]
        record = state.record
        is_voter = is_present
        if record and record.start is not None and losses and self.strength:
            if not record.unit:
                record = record.observe_initial_losses(losses(record.start[None])[0])
            if not record.misled_rounds:
                # Unrelated neighbours are never refuted, so that they keep their votes for staying.
                is_scored = is_present & np.any([probe.agreement > UNRELATED_AGREEMENT for probe in probes], axis=0)
                record = record.observe_losses(
                    losses(np.vstack([psi, neighbour_models[is_scored]])), is_scored, is_present
                )
            screen_trust *= record.has_related_neighbours
            is_voter = is_present & ~record.refuted & (not record.misled_rounds)
        pull = np.empty_like(psi)
        for block, probe in zip(blocks, probes, strict=True):
            own_block = psi[block]
            if record and record.is_retreating and record.start is not None:
                pull[block] = probe.limit_pull(own_block, record.start[block] - own_block, self.strength)
            else:
                pull[block] = probe.compute_pull(
                    own_block, neighbour_models[:, block], is_voter, screen_trust * probe.trust, self.strength
                )
        share = self._choose_pull_share(psi, pull, judge, probes[0]) if judge and pull.any() else 1.0
        x = psi + share * pull
        restarted_probes = tuple(probe.restart_from(x[block]) for block, probe in zip(blocks, probes, strict=True))
        trust = screen_trust * is_voter * np.mean([probe.trust for probe in probes], axis=0)
        if record or probes[0].whole_start is not None:
            trust *= share * pull.any()
        if record:
            record = record.end_round(trust, is_present, probes)
            if judge and share < 1 and not record.misled_rounds:
                record = record._replace(obstacle=Obstacle.UNCONFIRMED if judge.held_out_rows else Obstacle.NO_ROWS)
        return state._replace(x=x, probes=restarted_probes, trust=trust, record=record)

    def _choose_pull_share(self, psi: Vec, pull: Vec, task: Task, probe: Probe) -> float:
        """Return the share of a pull that the held-out rows support, by comparing half of it with staying.

        Without held-out rows the share is 1, or 0 if trust_majority is false.
        """
        needs_evidence = self.trust_majority is False
        if not task.held_out_rows:
            return float(not needs_evidence)
        if not (probe.checks or needs_evidence):
            return choose_pull_share(psi, pull, 1.0, task)
        gains = compute_gains(*task.held_out_losses(np.array([psi, psi + pull / 2])))
        if len(gains) == 1:  # A single loss is the mean of many rows.
            return float(gains[0] > 0 if needs_evidence else gains[0] >= 0)
        if needs_evidence or probe.whole_start is None:
            return choose_share_from_gains(gains, credit=float(not needs_evidence))
        return 1 - choose_share_from_gains(-gains, credit=0.0)

    def _has_checks(self) -> bool:
        return self.checks

    def _can_find_copies(self) -> bool:
        return self.checks and self.trust_majority is not None

    def train(self, x: Vec, moments: Moments, task: Task, view: View, round_offset: int) -> tuple[Vec, Moments]:
        """Return the model and Adam's moments after the local training of a round."""
        if not self.steps:
            return x, moments
        if isinstance(task, Smooth):
            return Training(self.step_size, epochs=1, steps=self.steps).train_model(
                x, task, view, round_offset
            ), moments
        step_size = (
            ADAM_STEP_SIZE if self.step_size is None else evaluate_schedule(self.step_size, view.round + round_offset)
        )
        epsilon = choose_adam_epsilon(self, task, step_size, moments)
        return run_adam(task.grad, x, view.batch(round_offset), step_size, self.steps, 0.0, moments, epsilon)


def choose_share_from_gains(gains: Vec, noise: float = 0.0, credit: float = 1.0) -> float:
    """Return the weight in [0, 1] of a cooperative model, from its ``gains`` in loss on single rows.

    The gains are measured against the rank's own model. The weight is (credit + t) / 2, clipped. Here t is the sum of
    the gains over their Euclidean norm, minus 3 / rows, because two or three rows are too little evidence for a large
    weight. The weight falls to 0 as that norm falls below ``noise``.
    """
    if not gains.any():
        return 0.0
    gain_norm = hypot(*gains)
    return float(
        np.clip((gains.sum() + gain_norm * (credit - 3 / len(gains))) / (2 * hypot(gain_norm, noise)), 0.0, 1.0)
    )


def compute_gains(own_losses: Vec, other_losses: Vec) -> Vec:
    """Return ``own_losses`` minus ``other_losses``, both clipped to finite numbers. NaN counts as a huge loss."""
    losses = np.nan_to_num([own_losses, other_losses], nan=np.inf).clip(-_MAX_LOSS, _MAX_LOSS)
    gains: Vec = losses[0] - losses[1]
    return gains


def choose_adam_epsilon(method: MedianPull, task: Task, step_size: float, moments: Moments) -> float:
    """Return the epsilon of Adam with which the ridge takes at most the share 1 / (2 n) of a weight in step n.

    It is at least the default ``EPSILON``, and equal to it if trust_majority is unset or lasting is false.

    Adam divides by the size of the gradient. Once the rank's rows are fitted, the gradient is mostly that of the ridge,
    however small. Weights that only the neighbours' rows need would then fall by a whole step in every step.
    """
    if method.trust_majority is None or not method.lasting:
        return EPSILON
    ridge = float(np.max(getattr(task, "_l2", 0.0)))
    _, _, steps_taken = moments
    return max(EPSILON, 2 * steps_taken * ridge * step_size)
