"""A bounded pull towards the median of the neighbours that learn the same thing.

Theory of operation
-------------------
Two parts keep out two kinds of harm. The agreement sets aside honest neighbours whose labels mean something else, and
any attacker can pass it. The median sets aside a minority of attackers. A neighbour that fails the first is not left
out of the second, but votes for staying: otherwise attackers would be the majority at a site with few similar ones.

All statistics come from a sample of the coordinates of each block of the model. So a training loop can exchange a
model block by block, without a copy of any neighbour's model.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache
from math import hypot, sqrt
from typing import Any, ClassVar, NamedTuple

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms._auto.networks._pull_checks import Checks, Obstacle, Record
from dmtl.algorithms.coupled._bounded_pull import choose_share, drop_harmful
from dmtl.algorithms.local_steps.steps import Moments, Training, adam, check_training
from dmtl.core._sorting_networks import program
from dmtl.core.errors import ConfigError
from dmtl.core.schedules import Schedule, check_schedule, rate
from dmtl.core.task import Smooth
from dmtl.core.types import Algorithm, Inbox, Mask, Mat, Mix, Needs, Task, Vec, View

__all__ = ["MedianPull", "Probe", "State", "compute_gains", "split_into_blocks", "weigh_gains"]

BLOCK_LENGTH = 2**19 - 1
"""The most coordinates of a block: those of one message of a training loop."""
SAMPLE_LENGTH = 8192
"""The most coordinates in the sample of a block. A cosine then has a standard error of about 0.02."""
RUN_LENGTH = 16
"""The adjacent coordinates whose mean does not count for the agreement. The weights of inputs that are positive, as
those after a ReLU are, move up and down together whatever the labels mean."""
UNRELATED = 0.12
"""The agreement up to which a neighbour has no trust. Sites whose labels differ reach 0 to 0.1."""
RELATED = 0.22
"""The agreement from which a neighbour has full trust. Sites with the same labels reach 0.25 to 0.5."""
ECHO = 0.5
"""The weight with which past pulls lower the agreement. They make models alike, so that trust would confirm itself."""
OTHER_START = 3.0
"""A neighbour that is first seen this many times as far from the rank's start as the rank has started elsewhere."""
FULL_ROUNDS = 4
"""The rounds with the full strength. Later updates hold less that is common, and as much room for an attack."""
MEAN_UPDATES = 2.0
"""The radius, in mean updates of the rank. With 1 its training undoes most of the gain."""
LAST_UPDATES = 4.0
"""The largest radius, in last updates of the rank, so that the pull ends when a schedule ends the training."""
CHECKED_LAST_UPDATES = 1.5
"""The same with checks=true but no hold_out: under skewed labels a longer pull costs more than training restores."""
MOST_UNDONE = 0.2
"""The share of the rank's last update that a projected pull may undo. With more, sites with few classes lose."""
PROJECTED_RADII = 2.5
"""How much longer a projected pull may be, because it hardly raises the rank's own loss."""
ADAM_STEP = 0.001
"""The default of Kingma and Ba."""
_HUGE = 1e100
_TILE = 2**15
"""The columns whose median is taken at once, so that they stay in the cache."""
_MOST_ROWS = 56
"""The rows beyond which a sorting network is slower than a partition."""


class Probe(NamedTuple):
    """What a rank remembers of one block, on a sample of n coordinates."""

    origins: Mat
    """(1 + k, n) where the rank and each neighbour have started"""
    start: Vec
    """(n,) the model after the last round"""
    learnt: Vec
    """(n,) a, the sum of the rank's own updates"""
    agreement: Vec
    """(k,) c, the weighted mean of the cosines"""
    evidence: Vec
    """(k,) the sum of the weights in that mean"""
    rounds: int
    """t, the rounds before which the rank has trained"""
    checks: Checks | None = None
    """None without checks=true, and for a tiny block"""
    whole_start: Vec | None = None
    """all coordinates of ``start``, if the pull is projected"""

    @classmethod
    def at_start(cls, block: Vec, neighbours: int, has_checks: bool = False, projects: bool = False) -> Probe:
        """Return the probe of a block from which the rank is about to train."""
        start = block[_sample(len(block))]
        origins = np.tile(start, (1 + neighbours, 1))
        checks = Checks.at_start(origins) if has_checks else None
        probe = cls(origins, start, np.zeros_like(start), np.zeros(neighbours), np.zeros(neighbours), 0, checks)
        return probe._replace(whole_start=block) if checks and projects else probe

    @property
    def passed(self) -> Mask:
        """(k,) the neighbours that have a vote."""
        return self.checks.passed if self.checks else np.ones(len(self.agreement), np.bool_)

    @property
    def trust(self) -> Vec:
        """(k,) g, the share of each neighbour's difference that enters the median."""
        trust: Vec = np.clip((self.agreement - UNRELATED) / (RELATED - UNRELATED), 0.0, 1.0)
        return trust * self.passed

    def observe(self, own: Vec, others: Mat, present: Mask) -> Probe:
        """Return the probe after the rank's trained block and the ``present`` ones of the neighbours' (k, length)."""
        sample = _sample(len(own))
        trained = own[sample]
        learnt = self.learnt + (trained - self.start)
        rounds = self.rounds + bool((trained != self.start).any())
        pulled = trained - self.origins[0] - learnt
        direction = _centre(learnt - ECHO * pulled)
        length = float(np.linalg.norm(_centre(learnt)))
        origins = self.origins.copy()
        agreement = self.agreement.copy()
        evidence = self.evidence.copy()
        for row in np.flatnonzero(present):
            theirs = others[row][sample]
            moved = _centre(theirs - origins[1 + row])
            distance = float(np.linalg.norm(moved))
            if not evidence[row] and distance > OTHER_START * length:
                origins[1 + row] = theirs
            elif distance * length > 0:
                evidence[row] += 1 / rounds
                cosine = float(moved @ direction) / (distance * length)
                agreement[row] += (cosine - agreement[row]) / (rounds * evidence[row])
        checks = self.checks and self.checks.observe(np.vstack([trained, others[:, sample]]) - origins, present, learnt)
        return Probe(origins, self.start, learnt, agreement, evidence, rounds, checks, self.whole_start)

    def compute_radius(self, own: Vec, last_updates: float = LAST_UPDATES) -> float:
        """Return r, the largest change of a parameter of the block that this probe has just observed."""
        last_update = self._measure_update(own)
        mean_update = float(np.linalg.norm(self.learnt)) / max(self.rounds, 1)
        return min(MEAN_UPDATES * mean_update, last_updates * last_update) / sqrt(len(self.start))

    def compute_pull(self, own: Vec, others: Mat, present: Mask, trust: Vec, strength: float) -> Vec:
        """Return the change of the block that this probe has just observed."""
        pull = np.zeros_like(own)
        if not (strength and self.rounds and trust.any()):
            return pull
        if self.checks:
            trust = trust * self.checks.keep_up(self.rounds * self._measure_update(own))
        rows = np.flatnonzero(present & self.passed)
        votes = np.zeros((1 + len(rows), min(len(own), _TILE)), own.dtype)
        for offset in range(0, len(own), _TILE):
            tile = slice(offset, offset + _TILE)
            tile_votes = votes[:, : len(own[tile])]
            for vote, row in zip(tile_votes[1:], rows, strict=True):
                if trust[row]:
                    np.subtract(others[row, tile], own[tile], out=vote)
                if 0 < trust[row] < 1:
                    vote *= float(trust[row])
            pull[tile] = _compute_median(tile_votes)
        if self.whole_start is None:
            radius = self.compute_radius(own, CHECKED_LAST_UPDATES if self.checks else LAST_UPDATES)
            pull *= strength * min(1.0, sqrt(FULL_ROUNDS / self.rounds))
            return np.clip(pull, -radius, radius, out=pull)
        radius = PROJECTED_RADII * self.compute_radius(own)
        np.clip(strength * pull, -radius, radius, out=pull)
        update = own - self.whole_start
        undone = -float(pull @ update) / (float(update @ update) or 1.0)
        return pull + max(undone - MOST_UNDONE, 0.0) * update

    def restart(self, block: Vec) -> Probe:
        """Return the probe of a block from which the rank trains on."""
        return self._replace(start=block[_sample(len(block))], whole_start=None if self.whole_start is None else block)

    def _measure_update(self, own: Vec) -> float:
        return float(np.linalg.norm(own[_sample(len(own))] - self.start))


class State(NamedTuple):
    """The model before and after the last training, and what the rank knows of its neighbours."""

    x: Vec
    """(d,) the model"""
    psi: Vec
    """(d,) the trained model: sent"""
    probes: tuple[Probe, ...]
    """one for each block"""
    trust: Vec
    """(k,) the mean over the blocks of the last round's trust"""
    moments: Moments
    record: Record | None = None
    """None without trust_majority, and in a training loop"""


@dataclass(frozen=True, slots=True)
class MedianPull(Algorithm[State]):
    r"""Median pull: each rank trains its own network, then moves it towards the median of similar neighbours.

    It needs no settings and knows no layers, and 'auto' selects it for neural networks. In ``dmtl.join`` the user's
    optimiser does the local training. In ``dmtl run`` that is Adam, or gradient descent where the loss is smooth,
    for 100 rounds unless --rounds says otherwise.
    Update in round t, psi_k being x_k after local training: a_k+ = a_k + psi_k - x_k;
    x_k+ = psi_k + clip(s min(1, 2 / sqrt(t)) median{0, g_kl (psi_l - psi_k)}, r_k), coordinate by coordinate.
    The agreement c_kl is the cosine between a_k, less half of the rank's past pulls, and what neighbour l has moved
    since the start, both centred in runs of 16 coordinates, and averaged over the rounds with the weights 1 / t. The
    trust g_kl rises from 0 at c_kl = 0.12 to 1 at 0.22, and that of a screen multiplies it. A rank moves only where
    most of its neighbours agree with it, so sites whose labels conflict learn alone. The radius r_k is the root mean
    square of 2 a_k / t, and at most four times that of the last update. Blocks of 524,287 parameters have their own c
    and r, measured on 8,192 of them.
    Byzantine ranks: whatever neighbours send, a round moves no parameter by more than r_k. If they are at most half of
    the neighbours, each median lies between 0 and honest values. Within these they choose, which costs a part of the
    gain and lets a backdoor in. Weights of edges and of sites are not used.
    With held-out rows the rank also distrusts neighbours and shortens the pull as 'bounded-pull' does.
    With checks=true a neighbour has no vote if its model changes 1.4 times as fast as both the rank's and the median
    one, or if it does not lack what the rank has learnt. An attacker that knows these checks can pass them. Without
    hold_out, r_k is then at most 1.5 last updates, a neighbour that trains much more slowly votes for staying, and
    held-out rows weigh each pull against staying.
    With checks=true and either value of trust_majority the pull does not fade, and is clipped at 2.5 r_k. It is then
    projected, so that it undoes at most a fifth of the last update; the bound then holds for its root mean square. A
    neighbour whose model has become worse on the rank's rows has no vote. Held-out rows shorten a pull if they speak
    against it (true), or unless they speak for it (false).
    With hold_out the network that the rank sends is not trained on that share of its rows, or on those of --held-out if
    there are any. These compare it with a network that hears nobody. The model is a mean of the first, as far as it is
    better, and of a third that learns alone on all rows. That costs about twice the training. Without trust_majority
    the pull is then a mean of clipped differences, and the held-out rows ignore groups and classes.
    For 'mlp' and 'torch', 'auto' sets strength=1, checks=true and trust_majority; with false also hold_out=0.2.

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

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at ``x0``, and train once."""
        state = self.make_state(x0, len(view.sources))
        trained, moments = self.train(x0, state.moments, task, view, 0)
        return state._replace(psi=trained, moments=moments)

    def make_state(self, x0: Vec, neighbours: int) -> State:
        """Return the state at ``x0``, before any training."""
        projects = self.trust_majority is not None
        record = Record(np.ones(neighbours), np.zeros(neighbours, np.bool_)) if projects and self.steps else None
        blocks = split_into_blocks(len(x0))
        probes = tuple(Probe.at_start(x0[block], neighbours, self.checks, projects) for block in blocks)
        return State(x0, x0, probes, np.ones(neighbours), Moments(np.zeros_like(x0), np.zeros_like(x0), 0), record)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the trained model."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> dict[str, Any]:
        """Return the trust in each neighbour, and with trust_majority how far the rank has followed them."""
        return {"trust": state.trust, **(state.record.report() if state.record and self.strength else {})}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Move towards the median, then train for the next round."""
        state = self.move(state, inbox, mix, view, task, getattr(task, "_sample_losses", None))
        trained, moments = self.train(state.x, state.moments, task, view, 1)
        return state._replace(psi=trained, moments=moments)

    def move(
        self, state: State, inbox: Inbox, mix: Mix, view: View, judge: Task | None, losses: Callable[[Mat], Mat] | None
    ) -> State:
        """Pull ``psi``. The held-out rows of ``judge`` weigh the pull, and ``losses`` are those on training rows."""
        psi = state.psi
        others = inbox.messages[:, 0]
        present = inbox.valid & (view.weights[1:] > 0)
        allowed: Vec = (mix.trust() * present).astype(np.float64)
        if judge and judge.held_out_rows and allowed.any():
            allowed = drop_harmful(psi, others, allowed, judge)
        blocks = split_into_blocks(len(psi))
        pairs = zip(blocks, state.probes, strict=True)
        probes = [probe.observe(psi[block], others[:, block], present) for block, probe in pairs]
        record = state.record
        voters = present
        if record and losses and self.strength:
            record = record._replace(unit=record.unit or abs(float(losses(psi[None]).mean())) or 1.0)
            is_related = np.any([probe.agreement > UNRELATED for probe in probes], axis=0)
            record = record.observe(losses(others[present & is_related]), present & is_related)
            record = record._replace(refuted=record.refuted & is_related)  # The others still vote for staying.
            voters = present & ~record.refuted
        pull = np.empty_like(psi)
        for block, probe in zip(blocks, probes, strict=True):
            pull[block] = probe.compute_pull(psi[block], others[:, block], voters, allowed * probe.trust, self.strength)
        share = self._judge_pull(psi, pull, judge, probes[0]) if judge and pull.any() else 1.0
        x = psi + share * pull
        restarted = tuple(probe.restart(x[block]) for block, probe in zip(blocks, probes, strict=True))
        trust = allowed * voters * np.mean([probe.trust for probe in probes], axis=0)
        if record or probes[0].whole_start is not None:
            trust *= share * pull.any()
        if record:
            passed = np.any([probe.passed for probe in probes], axis=0)
            record = record.conclude(trust, present, passed, view.round)
            if judge and share < 1:
                record = record._replace(obstacle=Obstacle.UNCONFIRMED if judge.held_out_rows else Obstacle.NO_ROWS)
        return state._replace(x=x, probes=restarted, trust=trust, record=record)

    def _judge_pull(self, psi: Vec, pull: Vec, task: Task, probe: Probe) -> float:
        """Return the share of a pull that the held-out rows allow, by comparing its first half with staying."""
        needs_evidence = self.trust_majority is False
        if not task.held_out_rows:
            return float(not needs_evidence)
        if not (probe.checks or needs_evidence):
            return choose_share(psi, pull, 1.0, task)
        gains = compute_gains(*task.held_out_losses(np.array([psi, psi + pull / 2])))
        if len(gains) == 1:  # A single loss is the mean of many rows.
            return float(gains[0] > 0 if needs_evidence else gains[0] >= 0)
        if needs_evidence or probe.whole_start is None:
            return weigh_gains(gains, credit=float(not needs_evidence))
        return 1 - weigh_gains(-gains, credit=0.0)

    def _has_checks(self) -> bool:
        return self.checks

    def train(self, x: Vec, moments: Moments, task: Task, view: View, round_offset: int) -> tuple[Vec, Moments]:
        """Return the model and Adam's moments after the local training of a round."""
        if not self.steps:
            return x, moments
        if isinstance(task, Smooth):
            return Training(self.step_size, epochs=1, steps=self.steps).after(x, task, view, round_offset), moments
        step_size = ADAM_STEP if self.step_size is None else rate(self.step_size, view.round + round_offset)
        return adam(task.grad, x, view.batch(round_offset), step_size, self.steps, 0.0, moments)


def weigh_gains(gains: Vec, noise: float = 0.0, credit: float = 1.0) -> float:
    """Return the share of a cooperative candidate, from its ``gains`` over the rank's own one on single rows.

    It is (credit + t) / 2 between 0 and 1, where t is the sum of the gains over the root of the sum of their squares,
    less 3 / rows: two or three rows say too little to follow them far. The share falls to 0 as that root falls below
    ``noise``.
    """
    if not gains.any():
        return 0.0
    length = hypot(*gains)
    return float(np.clip((gains.sum() + length * (credit - 3 / len(gains))) / (2 * hypot(length, noise)), 0.0, 1.0))


def compute_gains(own_losses: Vec, other_losses: Vec) -> Vec:
    """Return by how much the other losses are lower, as finite numbers."""
    losses = np.nan_to_num([own_losses, other_losses], nan=np.inf).clip(-_HUGE, _HUGE)
    gains: Vec = losses[0] - losses[1]
    return gains


def split_into_blocks(length: int) -> list[slice]:
    """Return the nearly equal blocks of a vector."""
    count = max(-(-length // BLOCK_LENGTH), 1)
    block_length = max(-(-length // count), 1)
    return [slice(offset, offset + block_length) for offset in range(0, length, block_length)]


@lru_cache(maxsize=8)
def _sample(length: int) -> NDArray[np.int64]:
    """Return evenly spread runs of coordinates. Their gaps vary, or all could lie in the same columns of a matrix."""
    if length <= SAMPLE_LENGTH:
        return np.arange(length)
    strata = np.arange(SAMPLE_LENGTH // RUN_LENGTH)
    golden_ratio = (1 + sqrt(5)) / 2
    starts = (strata + strata * golden_ratio % 1) * (length - RUN_LENGTH) / len(strata)
    runs: NDArray[np.int64] = starts.astype(np.int64)[:, None] + np.arange(RUN_LENGTH)
    return runs.ravel()


def _centre(sampled: Vec) -> Vec:
    """Subtract from each run its mean. A model of few runs is no network, and its mean may be all that is common."""
    if len(sampled) < RUN_LENGTH**2:
        return sampled
    runs = sampled[: len(sampled) - len(sampled) % RUN_LENGTH].reshape(-1, RUN_LENGTH)
    means = runs @ np.full(RUN_LENGTH, 1 / RUN_LENGTH, runs.dtype)
    return np.ravel(runs - means[:, None])


def _compute_median(rows: Mat) -> Vec:
    """Return the median of each column. Minima and maxima of whole rows are many times faster than ``np.median``."""
    count = len(rows)
    if count > _MOST_ROWS:
        return np.asarray(np.median(rows, axis=0))
    network = program(count, 0, ((count - 1) // 2, count // 2), range(0))
    buffers = [*rows, *np.empty((network.scratch, rows.shape[1]), rows.dtype)]
    for operation, left, right, result in network.steps:
        operation(buffers[left], buffers[right], out=buffers[result])
    low, high = network.results
    return np.asarray((buffers[low] + buffers[high]) / 2)
