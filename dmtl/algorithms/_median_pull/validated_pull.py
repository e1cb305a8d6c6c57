"""'median-pull' with hold_out: a rank's own rows decide how far its model follows the one that cooperates.

Theory of operation
-------------------
A rank trains three networks. The *cooperative* one is sent and pulled, and the *control* hears nobody. Neither is
trained on the held-out rows, and both take the same steps on the same batches, so the difference of their losses on
those rows measures what the neighbours have done. No echo of the rank's messages can fit rows that were never in them.

The third network learns *alone* on all rows, and no message ever changes it. The rank's model is a weighted mean of it
and the cooperative one. The held-out rows choose the weight anew in each round, and nothing is trained from that mean.
So a wrong choice does not outlast its round, and an attacker gains nothing by waiting. The first two networks take half
as many steps of twice the size, so all three cost about twice the training.

The burden of proof is on cooperation. Where both networks are right on all held-out rows, honest neighbours and
attackers look the same, however much they differ on other rows. The rank then stays alone.

Without trust_majority the held-out rows also help to leave out single neighbours, which discloses one bit of them for
each neighbour and round. Without hold_out there is only the cooperative network, here for its private layers.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import hypot
from typing import Any, NamedTuple, Protocol, runtime_checkable

import numpy as np

from dmtl.algorithms._median_pull.method import (
    ADAM_STEP,
    MedianPull,
    choose_epsilon,
    compute_gains,
    weigh_gains,
)
from dmtl.algorithms._median_pull.method import State as PullState
from dmtl.algorithms._median_pull.probe import Probe, split_into_blocks
from dmtl.algorithms._median_pull.record import NEGLIGIBLE, Obstacle, Record
from dmtl.algorithms.local_steps.steps import Moments, adam
from dmtl.algorithms.wrappers.personal import Cut, Shared, select_parameters
from dmtl.core.errors import CompatibilityError
from dmtl.core.schedules import rate
from dmtl.core.task import Weighted
from dmtl.core.types import Algorithm, Inbox, Mask, Mat, Mix, Needs, Task, Vec, View

__all__ = ["Divisible", "ValidatedPull", "prepare_trial"]

MEMORY = 0.8
"""The weight of the earlier rounds in the slopes of the neighbours."""
SLOPE_MARGIN = 0.04
"""How much higher than that of the best third a neighbour's slope may be. Honest slopes differ by about as much."""


@runtime_checkable
class Divisible(Protocol):
    """A task that can set some of its rows aside."""

    @property
    def classes(self) -> int:
        """The number of classes; 0 for numbers."""

    def _divide_rows(self, share: float, by_groups: bool) -> tuple[Weighted, Weighted]: ...

    def _sample_losses(self, models: Mat) -> Mat: ...


class Network(NamedTuple):
    """A network in training."""

    w: Vec
    moments: Moments


class State(NamedTuple):
    """The three networks, and what the held-out rows have said."""

    x: Vec
    """(d,) the model"""
    alone: Network
    cooperative: Network
    """trained for the next round, as the control is"""
    control: Network
    probes: tuple[Probe, ...]
    slopes: Vec
    """(k,) the running mean of the cosine between the control's held-out gradient and the way to each neighbour"""
    followed: float
    """the share of the cooperative network in the model"""
    trust: Vec
    """(k,) the weight of each neighbour in the last pull"""
    psi: Vec
    """the shared layers of the cooperative network: sent"""
    record: Record | None = None


@dataclass(frozen=True, slots=True)
class ValidatedPull(Algorithm[State]):
    """The rounds of a 'median-pull' that holds out rows, or trains private layers."""

    method: MedianPull
    private: tuple[str, ...] = ()
    """names of the layers that are not sent; each of the three networks has its own"""

    needs = Needs.EDGEWISE
    restless = True

    def __str__(self) -> str:
        return str(self.method)

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of the shared layers."""
        return 1, Shared(task, self.private, np.zeros(0)).dim if self.private else task.dim

    def message_task(self, state: State, task: Task) -> Task:
        """Return the task of the shared layers, beside the private ones of the cooperative network."""
        if not self.private:
            return task
        return Shared(task, self.private, select_parameters(state.cooperative.w, Cut.of(task, self.private).private))

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start all networks at ``x0``, and train the cooperative one and the control once."""
        kept = self._divide_rows(task)[0] if self.method.hold_out else task
        start = Network(x0, Moments(np.zeros_like(x0), np.zeros_like(x0), 0))
        trained = self._train_briefly(start, kept, view, 0)
        pull = self.method.make_state(self._select_shared(x0, task), len(view.sources))
        sent = self._select_shared(trained.w, task)
        return State(x0, start, trained, trained, pull.probes, 0 * pull.trust, 0.0, pull.trust, sent, pull.record)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the shared layers of the cooperative network."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the trust in each neighbour, and how far the model follows the cooperative network."""
        metrics = state.record.report() if state.record and self.method.strength else {}
        if not self.method.hold_out:
            return {**metrics, "trust": state.trust}
        return {**metrics, "trust": state.followed * state.trust, "followed": state.followed}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Pull the cooperative network, train all three, and choose the model."""
        if not self.method.hold_out:
            before = state.cooperative.w
            state = self._pull_to_median(state, inbox, mix, task, view)
            trained = self._train_briefly(state.cooperative, task, view, 1)
            model = self.method.choose_model(before, state.cooperative.w, trained.w)
            return state._replace(x=model, cooperative=trained, psi=self._select_shared(trained.w, task))
        alone = Network(*self.method.train(*state.alone, task, view, 0))
        state = state._replace(x=alone.w, alone=alone, followed=0.0)
        if not self.method.strength:
            return state
        kept, held_out = self._divide_rows(task)
        if state.record:
            state = self._pull_to_median(state, inbox, mix, kept, view)
        else:
            state = self._pull_to_mean(state, inbox, mix, held_out, view)
        cooperative = self._train_briefly(state.cooperative, kept, view, 1)
        control = self._train_briefly(state.control, kept, view, 1)
        state = state._replace(cooperative=cooperative, control=control, psi=self._select_shared(cooperative.w, task))
        return _follow(state, task, held_out, view)

    def _has_checks(self) -> bool:
        return self.method.checks

    def _finds_copies(self) -> bool:
        return self.method._finds_copies()

    def _pull_to_median(self, state: State, inbox: Inbox, mix: Mix, task: Any, view: View) -> State:
        """Move the cooperative network by the rule of the method."""

        def compute_losses(models: Mat) -> Any:
            return task._sample_losses(np.array([self._add_private(shared, state, task) for shared in models]))

        judge = None if self.method.hold_out else self.message_task(state, task)
        pull = PullState(state.psi, state.psi, state.probes, state.trust, state.cooperative.moments, state.record)
        pull = self.method.move(
            pull, inbox, mix, view, judge, compute_losses if hasattr(task, "_sample_losses") else None
        )
        cooperative = state.cooperative._replace(w=self._add_private(pull.x, state, task))
        return state._replace(cooperative=cooperative, probes=pull.probes, trust=pull.trust, record=pull.record)

    def _pull_to_mean(self, state: State, inbox: Inbox, mix: Mix, held_out: Task, view: View) -> State:
        """Move the cooperative network by the mean of its clipped differences from the neighbours that are left."""
        psi = state.psi
        others = inbox.messages[:, 0]
        present = inbox.valid & (view.weights[1:] > 0)
        allowed = mix.trust() * present
        blocks = split_into_blocks(len(psi))
        pairs = zip(blocks, state.probes, strict=True)
        probes = [probe.observe(psi[block], others[:, block], present) for block, probe in pairs]
        slopes = state.slopes.copy()
        if held_out.training_rows:  # The other rows would prefer an echo, which fits them, to any honest neighbour.
            uphill = _normalise(self._select_shared(held_out.grad(state.control.w, view.batch()), held_out))
            for row in np.flatnonzero(present):
                slopes[row] += (1 - MEMORY) * (_normalise(others[row] - psi) @ uphill - slopes[row])
        trust = allowed * np.mean([probe.trust for probe in probes], axis=0)
        voters = present & _is_gentle(slopes, trust > 0)
        pulled = psi.copy()
        for block, probe in zip(blocks, probes, strict=True):
            shares = self.method.strength * allowed * probe.trust
            pulled[block] += _average_clipped(psi[block], others[:, block], shares, voters & probe.passed, probe)
        restarted = tuple(probe.restart(pulled[block]) for block, probe in zip(blocks, probes, strict=True))
        cooperative = state.cooperative._replace(w=self._add_private(pulled, state, held_out))
        return state._replace(cooperative=cooperative, probes=restarted, slopes=slopes, trust=trust * voters)

    def _divide_rows(self, task: Task) -> tuple[Weighted, Weighted]:
        if not isinstance(task, Divisible):
            raise CompatibilityError(
                f"'median-pull' has hold_out={self.method.hold_out}, which needs the rows of the task 'mlp' or "
                f"'torch', and the task is a {type(task).__name__}. Leave out hold_out."
            )
        return task._divide_rows(self.method.hold_out, by_groups=self.method.trust_majority is not None)

    def _add_private(self, shared: Vec, state: State, task: Task) -> Vec:
        if not self.private:
            return shared
        cut = Cut.of(task, self.private)
        return cut.whole(shared, select_parameters(state.cooperative.w, cut.private))

    def _select_shared(self, w: Vec, task: Task) -> Vec:
        return select_parameters(w, Cut.of(task, self.private).shared) if self.private else w

    def _train_briefly(self, network: Network, task: Task, view: View, round_offset: int) -> Network:
        """Return a network after a round's training; with hold_out, after half as many steps of twice the size."""
        if not self.method.hold_out:
            return Network(*self.method.train(*network, task, view, round_offset))
        steps = max(self.method.steps // 2, 1)
        schedule = ADAM_STEP if self.method.step_size is None else self.method.step_size
        step_size = rate(schedule, view.round + round_offset) * self.method.steps / steps
        epsilon = choose_epsilon(self.method, task, step_size, network.moments)
        batches = view.batch(round_offset)
        return Network(*adam(task.grad, network.w, batches, step_size, steps, 0.0, network.moments, epsilon))


def prepare_trial(task: Divisible, share: float, start: Vec) -> tuple[Weighted, Weighted, float]:
    """Return the task without a share of its rows, the task of these rows, and the size of a loss at ``start``."""
    kept, held_out = task._divide_rows(share, by_groups=True)
    return kept, held_out, abs(float(task._sample_losses(start[None]).mean())) or 1.0


def _follow(state: State, task: Task, held_out: Weighted, view: View) -> State:
    """Return the state with as much of the cooperative network in the model as the rows support."""
    alone = state.alone.w
    cooperative = state.cooperative.w
    if state.record and state.trust.any():
        obstacle = Obstacle.UNCONFIRMED if held_out.training_rows else Obstacle.NO_ROWS
        state = state._replace(record=state.record._replace(obstacle=obstacle))
    if not (held_out.training_rows and np.isfinite(cooperative).all()):
        return state
    if state.record and state.record.misled_rounds:
        return state
    has_classes = isinstance(held_out, Divisible) and held_out.classes > 0

    def score(w: Vec) -> Vec:
        losses: Vec = held_out.row_losses(w[None])[0]
        # The probability of a wrong class is bounded, so a single confident error cannot decide.
        return -np.expm1(-losses.clip(0)) if has_classes else losses

    control_scores = score(state.control.w)
    noise = NEGLIGIBLE * max(hypot(*control_scores), float(has_classes))
    # The benefit of the doubt needs a bounded loss, and a false majority can abuse it.
    credit = float(has_classes and not state.record)
    share = weigh_gains(compute_gains(control_scores, score(cooperative)), noise, credit)
    if not share:
        return state
    x = (1 - share) * alone + share * cooperative
    if share < 1:  # The loss is not convex, so a mean of two networks may be worse than both.
        loss, *losses_at_ends = (task.loss(w, view.batch()) for w in (x, alone, cooperative))
        if not (loss <= max(losses_at_ends) and score(x).sum() <= control_scores.sum()):
            return state
    return state._replace(x=x, followed=share)


def _is_gentle(slopes: Vec, trusted: Mask) -> Mask:
    """Return (k,) towards which neighbours the loss rises hardly more than towards the best third of the trusted."""
    ordered = np.sort(slopes[trusted])
    return slopes <= (ordered[(len(ordered) - 1) // 3] + SLOPE_MARGIN if len(ordered) else np.inf)


def _average_clipped(own: Vec, others: Mat, shares: Vec, voters: Mask, probe: Probe) -> Vec:
    """Return the mean of 0 and the ``shares`` of the voters' differences, each clipped at the radius of the probe."""
    radius = probe.compute_radius(own)
    total = np.zeros_like(own)
    for row in np.flatnonzero(voters & (shares > 0)):
        total += np.clip(float(shares[row]) * (others[row] - own), -radius, radius)
    return total / (1 + int(voters.sum()))


def _normalise(vector: Vec) -> Vec:
    with np.errstate(over="ignore"):  # a malicious message may be huge
        return vector / (float(np.linalg.norm(vector)) or 1.0)
