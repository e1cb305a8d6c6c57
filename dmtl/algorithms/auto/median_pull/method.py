"""The method ``median-pull``: a bounded step towards the median of the neighbours that learn a similar task.

That step is the pull, and the borrowed part of a model is the sum of its pulls. A probe holds the statistics of one
block of the model, and the record is the history of the neighbours' scores on the rank's rows.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import hypot
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.auto.median_pull.probe import Probe, gather_relatedness, split_into_blocks
from dmtl.algorithms.auto.median_pull.pull_checks import mark_aligned_models
from dmtl.algorithms.auto.median_pull.record import CLUSTER_DELAY, Obstacle, Record, assess_models, divide_for_trial
from dmtl.algorithms.auto.median_pull.vote import Voters, count_minority, find_cluster
from dmtl.algorithms.coupled._bounded_pull import CLEAR_RISE, choose_pull_share, drop_harmful_neighbours
from dmtl.algorithms.local_steps.steps import EPSILON, Moments, Training, check_training, run_adam
from dmtl.core._decision import Decision, MethodFacts
from dmtl.core.arrays import stack_rows
from dmtl.core.checks import check_share
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.schedules import Schedule, check_schedule, evaluate_schedule
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Inbox, Mat, Mix, Needs, Task, Vec, View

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
    """The history of the neighbours' scores, or None if trust_majority is unset or the caller does the training."""


@dataclass(frozen=True, slots=True)
class MedianPull(Algorithm[State]):
    r"""Median pull: each rank trains its own network, then moves it towards the median of similar neighbours.

    In ``dmtl.join`` the user's optimiser does the local training. In ``dmtl run`` that is Adam, or gradient descent
    where the loss is smooth, for 100 rounds unless --rounds says otherwise. Weights of edges and of sites are not used.

    The rule of 'auto' (strength=1, checks=true, trust_majority=true, clusters=true): a model is its start, the rank's
    own updates and a borrowed part. Each neighbour votes with its difference from that model. In each coordinate, the
    mean of the middle votes joins the borrowed part; a third of the votes, and at least the largest minority of the
    neighbours, is trimmed on each side. The borrowed part then loses 3 %. Its change may undo at most a fifth of the
    last update, and it is cut to the length of the summed own updates. Then the rank trains. The ridge spares the
    borrowed part, and Adam's epsilon after n steps is at least 2 n l2 step_size.
    The rank votes 0, as does a neighbour that fails one of three tests. First, on 32 of the rank's rows its predictions
    must correlate above 0.25 with the targets, with an RMSE within two standard deviations. Second, its bounded loss on
    the rows that it learnt first must stay within 0.07 of its recent best; once most neighbours fail this, all vote 0
    for good. Third, it must be no copy: along the rank's updates, it must lag at least 0.6 times as far as over a third
    of the neighbours.
    The cut holds for any messages, and a Byzantine minority cannot move the mean beyond honest votes. Neither bounds
    the test error, or keeps out a backdoor.

    Against backdoors, a classifier with the loss 'mlp' ends by removing from its first layer the directions that its
    rows do not support. It refills them by a vote that takes every 25th round.

    A negated network may predict well, so the first test also fails if the projection of a neighbour's weights on the
    rank's own is below 0.15 of them.

    With clusters=true, a rank's cluster is the neighbours that pass the first and third test, with a bounded loss below
    0.75 of the start's. If these are over a quarter, and at least two, and over a third fail the first test, then from
    the eleventh such round on only the cluster and the rank vote. Their median withstands a Byzantine quarter of the
    neighbours, or half of the cluster. Two findings end a cluster for good. First, half of its models are two standard
    errors worse than the rank's on held-out rows; if it has none, the rank trains once more without a fifth of its
    rows. Second, the models keep their distance, as altered copies of the rank's own do. The rank measures each result
    after the first in distances from its start, and sums the excess over 0.25, never below 0, up to 0.2 a member.

    The rule of the defaults, and below 64 parameters, with psi_k being x_k after local training in round t:
    a_k+ = a_k + psi_k - x_k;  x_k+ = psi_k + clip(s min(1, 2 / sqrt(t)) median{0, g_kl (psi_l - psi_k)}, r_k).
    The agreement c_kl is the cosine between a_k, less half of the rank's past pulls, and the displacement of neighbour
    l since the start, both centred in runs of 16 coordinates, and averaged over the rounds with the weights 1 / t. The
    trust g_kl rises from 0 at c_kl = 0.12 to 1 at 0.22, and that of a screen multiplies it. The radius r_k is the root
    mean square of 2 a_k / t, and at most four times that of the last update. The median is over the messages that
    arrive. Blocks of 524,287 parameters have their own statistics, measured on 8,192 of them.
    With checks=true alone, r_k is at most 1.5 last updates. A neighbour votes 0 if it trains much more slowly, moves
    1.4 times as fast as both the rank and the median neighbour, or already has the rank's updates.

    In a loop of your own 'auto' has strength=0.65, and no rows for its first two tests. The trust g_kl scales the
    votes instead, much slower neighbours vote 0, and a clip at r_k replaces the limit of a fifth. What training undoes
    of the borrowed part, up to 3 % a round, no longer counts as borrowed. Constant targets and a PyTorch loss of your
    own have these rules too, with the second test. Their cluster has g_kl = 1, and needs held-out rows.

    With related=true every agreement is 1, and of the first test only the projection remains.

    Held-out rows shorten a change if they speak against it, or with trust_majority=false unless they speak for it.
    With hold_out, which 'auto' sets to 0.2 for trust_majority=false, the network that the rank sends is not trained on
    that share of its rows, or on those of --held-out. These compare it with a network that receives no messages. The
    model is a mean of the first, as far as it is better, and of a third that learns alone on all rows. That costs twice
    the training. Without trust_majority the pull is then a mean of clipped differences.

    Message: psi, f = 1.
    Ours. The median is that of the screen 'median'.
    """

    strength: float = 0.65
    """s, the factor on the result of each vote, between 0 and 1"""
    # These are not in the repr, which is the key of the checkpoints of a training loop.
    steps: int = field(default=10, repr=False)
    """steps of local training in a round; 0 leaves the training to the caller, as ``dmtl.join`` does"""
    step_size: Schedule | None = field(default=None, repr=False)
    """step size of local training; default: 0.001 for Adam, 1 / L_k for gradient descent"""
    checks: bool = field(default=False, repr=False)
    """whether neighbours whose models jump, or copy the rank's own, vote for staying; from 64 parameters on"""
    hold_out: float = field(default=0.0, repr=False)
    """the share of a rank's rows, at most 500, that decide how far it follows its neighbours; for 'mlp' and 'torch'"""
    trust_majority: bool | None = field(default=None, repr=False)
    """true: a rank cooperates unless something speaks against it; false: only as far as held-out rows confirm a gain"""
    clusters: bool = field(default=False, repr=False)
    """with checks and trust_majority=true, whether unrelated neighbours abstain, so that a rank follows its cluster"""
    related: bool = field(default=False, repr=False)
    """true states that the labels of all ranks mean the same, so that no neighbour has to show it"""

    needs: ClassVar[Needs] = Needs.EDGEWISE
    steps_anywhere: ClassVar[bool] = True
    restless: ClassVar[bool] = True
    _default_rounds: ClassVar[int] = 100
    _preferred_screen: ClassVar[str] = "average"
    runs_on_device: ClassVar[bool] = True

    def __post_init__(self) -> None:
        check_share("median-pull", "strength", self.strength)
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
        borrows = self.trust_majority is not None
        record = Record.make_initial(neighbours, x0) if borrows and self.steps else None
        blocks = split_into_blocks(len(x0))
        probes = tuple(Probe.from_initial_block(x0[block], neighbours, self.checks, borrows) for block in blocks)
        if record and probes[0].borrowed is not None:
            probes = tuple(probe._replace(whole_start=x0[block]) for block, probe in zip(blocks, probes, strict=True))
        return State(x0, x0, probes, np.ones(neighbours), Moments(np.zeros_like(x0), np.zeros_like(x0), 0), record)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the trained model."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> dict[str, Any]:
        """Return the trust in each neighbour and, with trust_majority, the metrics of the rank's ``Record``."""
        return {"trust": state.trust, **(state.record.report() if state.record and self.strength else {})}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Move towards the median, then train for the next round."""
        assess = partial(assess_models, cast(Any, task)) if hasattr(task, "_sample_targets") else None
        pulled_state = self.move(state, inbox, mix, view, task, assess)
        borrowed = gather_borrowed(pulled_state.probes)
        trained_model, moments = self.train(pulled_state.x, pulled_state.moments, task, view, 1, borrowed)
        return pulled_state._replace(
            x=self.choose_model(state.psi, pulled_state.x, trained_model), psi=trained_model, moments=moments
        )

    def choose_model(self, sent: Vec, pulled: Vec, trained: Vec) -> Vec:
        """Return ``trained`` if trust_majority is set and the pull has moved the ``sent`` model, or else ``pulled``.

        A pull can spoil the fit to the rank's rows until the next local training.
        """
        return trained if self.trust_majority is not None and (pulled != sent).any() else pulled

    def move(
        self, state: State, inbox: Inbox, mix: Mix, view: View, judge: Task | None, losses: Callable[[Mat], Any] | None
    ) -> State:
        """Return the state whose model is ``psi`` pulled towards the median of the neighbours.

        The held-out rows of the task ``judge`` decide how much of the pull is applied. ``losses`` maps models (m, d)
        to their losses on a sample of the training rows, or to the pair that ``assess_models`` returns.
        """
        psi = state.psi
        neighbour_models = inbox.messages[:, 0]
        is_present = inbox.valid & (view.weights[1:] > 0)
        screen_trust: Vec = (mix.trust() * is_present).astype(np.float64)
        if judge and judge.held_out_rows and screen_trust.any():
            screen_trust = drop_harmful_neighbours(psi, neighbour_models, screen_trust, judge)
        record = state.record
        is_related = None
        is_useful = is_present.copy()
        if record and record.start is not None and losses and self.strength and is_present.any():
            if not record.initial_losses.size:
                (initial_losses,), _ = _as_pair(losses(record.start[None]))
                record = record._replace(initial_losses=initial_losses.astype(np.float64))
            neighbour_losses, verdicts = _as_pair(losses(neighbour_models[is_present]))
            if verdicts is not None:
                is_related = is_present.copy()
                is_related[is_present] = (verdicts | self.related) & mark_aligned_models(psi, neighbour_models)[
                    is_present
                ]
                screen_trust *= is_related
            record = record.observe_losses(neighbour_losses, is_present, is_related)
            is_useful[is_present] = record.mark_useful_models(neighbour_losses)
            screen_trust *= ~record.refuted & (not record.misled_rounds)
        blocks = split_into_blocks(len(psi))
        probes = [
            probe.observe_blocks(psi[block], neighbour_models[:, block], is_present, is_related, self.related)
            for block, probe in zip(blocks, state.probes, strict=True)
        ]
        voters = Voters(is_present, count_minority(view.weights))
        is_useful &= np.any([probe.passes_checks for probe in probes], axis=0)
        cluster = None
        if record and judge and self._can_follow_cluster(record, probes[0], judge, is_related is not None):
            cluster = find_cluster(view.weights, is_present, gather_relatedness(probes), is_useful)
        if record and judge and cluster:
            if record.cluster_rounds == CLUSTER_DELAY:
                is_worse = self._are_models_worse(neighbour_models[cluster.mask], psi, record, judge, view)
                record = record._replace(is_cluster_worse=is_worse)
            record = record._replace(cluster_rounds=record.cluster_rounds + (not record.is_cluster_worse))
            if record.cluster_rounds > CLUSTER_DELAY:
                lengths = [
                    probe.measure_vote(psi[block], neighbour_models[:, block], cluster)
                    for block, probe in zip(blocks, probes, strict=True)
                ]
                record = record.observe_cluster_vote(float(np.mean(lengths)), int(cluster.mask.sum()))
                voters = voters if record.has_left_cluster else cluster
        is_tested = is_related is not None or voters is cluster
        pull = np.empty_like(psi)
        for block, probe in zip(blocks, probes, strict=True):
            models = (psi[block], neighbour_models[:, block], voters.mask)
            trust = screen_trust * probe.trust
            pull[block] = probe.compute_pull(*models, trust, self.strength, voters.minority, is_tested)
        share = self._choose_pull_share(psi, pull, judge, probes[0]) if judge and pull.any() else 1.0
        x = psi + share * pull
        restarted_probes = tuple(
            probe.borrow(share * pull[block]).restart_from(x[block])
            for block, probe in zip(blocks, probes, strict=True)
        )
        trust = screen_trust * np.mean([probe.trust for probe in probes], axis=0)
        if record or probes[0].borrowed is not None:
            trust *= share * pull.any()
        if record:
            record = record.end_round(trust, is_present, probes, voters)
            if cluster and not (record.has_left_cluster or record.misled_rounds):
                record = record._replace(obstacle=Obstacle.DELAYED)
            if judge and state.record and share < 1 and not record.misled_rounds:
                obstacle = Obstacle.UNCONFIRMED if judge.held_out_rows else Obstacle.NO_ROWS
                # A distance that the rank's own rows have kept is not the cluster's fault.
                excess_length = share * record.excess_length + (1 - share) * state.record.excess_length
                record = record._replace(obstacle=obstacle, excess_length=excess_length)
        return state._replace(x=x, probes=restarted_probes, trust=trust, record=record)

    def _can_follow_cluster(self, record: Record, probe: Probe, task: Task, has_verdicts: bool) -> bool:
        """Return whether the settings allow a cluster, and the rank has rows with which to test one."""
        has_rows = task.held_out_rows or (has_verdicts and hasattr(task, "_divide_rows"))
        is_allowed = self.clusters and self.trust_majority and probe.borrowed is not None
        return bool(is_allowed and has_rows and not record.has_left_cluster)

    def _are_models_worse(self, models: Mat, own_model: Vec, record: Record, task: Any, view: View) -> bool:
        """Return whether at least half of the ``models`` (m, d) predict new rows clearly worse than the rank does.

        Without held-out rows, the rank repeats its training so far without some rows, and compares on these.
        """
        if task.held_out_rows:
            losses = task.held_out_losses(np.vstack([own_model, models]))
        else:
            start = cast(Vec, record.start)
            training_task, held_out_task = divide_for_trial(task)
            if not held_out_task.training_rows:
                return True
            moments = Moments(np.zeros_like(start), np.zeros_like(start), 0)
            trial = replace(self, steps=self.steps * (record.rounds + 1))
            trial_model, _ = trial.train(start, moments, training_task, view, 0)
            losses = held_out_task.row_losses(np.vstack([trial_model, models]))
        rises = [compute_gains(model_losses, losses[0]) for model_losses in losses[1:]]
        if losses.shape[1] == 1:  # A single loss is the mean of many rows.
            return bool(2 * np.sum(np.array(rises) > CLEAR_RISE * abs(losses[0])) >= len(models))
        return 2 * sum(choose_share_from_gains(rise, credit=0.0) >= 1 for rise in rises) >= len(models)

    def _choose_pull_share(self, psi: Vec, pull: Vec, task: Task, probe: Probe) -> float:
        """Return the share of a pull that the held-out rows support, by comparing half of it with staying.

        Without held-out rows the share is 1, or 0 if trust_majority is false.
        """
        needs_evidence = self.trust_majority is False
        if not task.held_out_rows:
            return float(not needs_evidence)
        if not (probe.checks or probe.borrowed is not None or needs_evidence):
            return choose_pull_share(psi, pull, 1.0, task)
        gains = compute_gains(*task.held_out_losses(stack_rows([psi, psi + pull / 2])))
        if len(gains) == 1:  # A single loss is the mean of many rows.
            return float(gains[0] > 0 if needs_evidence else gains[0] >= 0)
        if needs_evidence or probe.borrowed is None:
            return choose_share_from_gains(gains, credit=float(not needs_evidence))
        return 1 - choose_share_from_gains(-gains, credit=0.0)

    def _has_checks(self) -> bool:
        return self.checks

    def _can_find_copies(self) -> bool:
        return self.checks and self.trust_majority is not None

    def train(
        self, x: Vec, moments: Moments, task: Task, view: View, round_offset: int, borrowed: Vec | None = None
    ) -> tuple[Vec, Moments]:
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
        return train_by_adam(self, x, moments, task, view.batch(round_offset), step_size, self.steps, borrowed)


def train_by_adam(
    method: MedianPull,
    x: Vec,
    moments: Moments,
    task: Task,
    rng: Any,
    step_size: float,
    steps: int,
    borrowed: Vec | None,
) -> tuple[Vec, Moments]:
    """Take steps of Adam. With trust_majority, the ridge does not erase what neighbours have taught.

    Adam divides by the size of the gradient. Once the rank's rows are fitted, the gradient is mostly that of the
    ridge, however small, and weights would fall by a whole step in every step. The larger epsilon lets it take at
    most the share 1 / (2 n) of a weight in step n. It takes nothing of the ``borrowed`` part (d,).
    """
    ridge = float(np.max(getattr(task, "_l2", 0.0))) if method.trust_majority is not None else 0.0
    _, _, steps_taken = moments
    epsilon = max(EPSILON, 2 * steps_taken * ridge * step_size)
    if borrowed is None or not ridge:
        return run_adam(task.grad, x, rng, step_size, steps, 0.0, moments, epsilon)
    spared = ridge * borrowed
    return run_adam(lambda w, batch: task.grad(w, batch) - spared, x, rng, step_size, steps, 0.0, moments, epsilon)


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


def gather_borrowed(probes: Sequence[Probe]) -> Vec | None:
    """Return the borrowed part of all blocks as one vector, or None if the rank keeps none."""
    parts = [probe.borrowed for probe in probes if probe.borrowed is not None]
    return np.concatenate(parts) if parts else None


def _as_pair(result: Any) -> tuple[Any, ...]:
    return result if isinstance(result, tuple) else (result, None)
