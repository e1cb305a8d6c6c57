"""'median-pull' with hold_out, where a rank's held-out rows decide how far its model follows the cooperative one.

The pull is a bounded step towards the neighbours' models. A probe holds the statistics of one block of the model, and
the record is the history of the neighbours' scores. A neighbour's slope is that of the held-out loss towards its model.

Theory of operation
-------------------
A rank trains three neural networks. The *cooperative* one is sent and pulled, and the *control* receives no messages.
Neither is trained on the held-out rows, and both take the same steps on the same batches, so the difference of their
losses on those rows measures the effect of the neighbours. No echo of the rank's messages can fit rows that were never
in them.

The third network learns *alone* on all rows, and no message ever changes it. The rank's model is a weighted mean of it
and the cooperative one. The held-out rows choose the weight anew in each round, and nothing is trained from that mean.
So a wrong choice does not outlast its round, and an attacker gains nothing by waiting. The first two networks take half
as many steps of twice the size, so all three cost about twice the training.

The burden of proof is on cooperation. Where both networks are right on all held-out rows, honest neighbours and
attackers look the same, however much they differ on other rows. The rank then stays alone.

Without trust_majority the held-out rows also help to leave out single neighbours, which discloses one bit of them for
each neighbour and round. Without hold_out there is only the cooperative network, and this module serves to keep its
private layers.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import hypot
from typing import Any, NamedTuple, Protocol, runtime_checkable

import numpy as np

from dmtl.algorithms.auto.median_pull.method import (
    ADAM_STEP_SIZE,
    MedianPull,
    choose_share_from_gains,
    compute_gains,
    gather_borrowed,
    train_by_adam,
)
from dmtl.algorithms.auto.median_pull.method import State as PullState
from dmtl.algorithms.auto.median_pull.probe import Probe, split_into_blocks
from dmtl.algorithms.auto.median_pull.record import NEGLIGIBLE_SHARE, Obstacle, Record, assess_models
from dmtl.algorithms.local_steps.steps import Moments
from dmtl.algorithms.wrappers.personal import Cut, Shared, select_parameters
from dmtl.core.arrays import make_zeros
from dmtl.core.errors import CompatibilityError
from dmtl.core.schedules import evaluate_schedule
from dmtl.core.task import Weighted
from dmtl.core.types import Algorithm, Inbox, Mask, Mat, Mix, Needs, Task, Vec, View

SLOPE_DECAY = 0.8
"""The weight of the earlier rounds in the running mean of the held-out loss's slope towards each neighbour."""
SLOPE_MARGIN = 0.04
"""The margin by which a neighbour's slope may exceed that of the best third. Honest slopes differ by about as much."""


@runtime_checkable
class Divisible(Protocol):
    """A task that can hold out some of its training rows."""

    @property
    def classes(self) -> int:
        """The number of classes, or 0 for a regression."""

    def _divide_rows(self, share: float, by_groups: bool) -> tuple[Weighted, Weighted]: ...

    def _sample_losses(self, models: Mat) -> Mat: ...


class Network(NamedTuple):
    """The parameters of a neural network in training, and Adam's moments."""

    w: Vec
    moments: Moments


class State(NamedTuple):
    """The three neural networks of a rank, and the statistics that decide how they are pulled and combined."""

    x: Vec
    """(d,) The model."""
    alone: Network
    cooperative: Network
    """The network that is sent and pulled. Like the control, it is already trained for the next round."""
    control: Network
    probes: tuple[Probe, ...]
    slopes: Vec
    """(k,) The running mean of the cosine between the control's held-out gradient and the direction to each neighbour.
    """
    followed: float
    """The share of the cooperative network in the model."""
    trust: Vec
    """(k,) The weight of each neighbour in the last pull."""
    psi: Vec
    """The shared layers of the cooperative network, which the rank sends."""
    record: Record | None = None


@dataclass(frozen=True, slots=True)
class ValidatedPull(Algorithm[State]):
    """The rounds of a 'median-pull' that holds out rows, or trains private layers."""

    method: MedianPull
    private: tuple[str, ...] = ()
    """The names of the layers that are not sent. Each of the three networks has its own copy of them."""

    needs = Needs.EDGEWISE
    restless = True
    runs_on_device = True

    def __str__(self) -> str:
        return str(self.method)

    def _list_parts(self) -> tuple[Any, ...]:
        return (self.method,)

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of the shared layers."""
        return 1, Shared(task, self.private, np.zeros(0)).dim if self.private else task.dim

    def message_task(self, state: State, task: Task) -> Task:
        """Return the task of the shared layers, with the private layers fixed at those of the cooperative network."""
        if not self.private:
            return task
        return Shared(
            task, self.private, select_parameters(state.cooperative.w, Cut.from_task(task, self.private).private)
        )

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start all networks at ``x0``, and train the cooperative one and the control once."""
        training_task = self._divide_rows(task)[0] if self.method.hold_out else task
        initial_network = Network(x0, Moments(np.zeros_like(x0), np.zeros_like(x0), 0))
        trained_network = self._train_one_round(initial_network, training_task, view, 0)
        pull_state = self.method.make_state(self._select_shared_layers(x0, task), len(view.sources))
        return State(
            x0,
            initial_network,
            trained_network,
            trained_network,
            pull_state.probes,
            0 * pull_state.trust,
            0.0,
            pull_state.trust,
            self._select_shared_layers(trained_network.w, task),
            pull_state.record,
        )

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the shared layers of the cooperative network."""
        return (state.psi,)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the trust in each neighbour, and the share of the cooperative network in the model."""
        metrics = state.record.report() if state.record and self.method.strength else {}
        if not self.method.hold_out:
            return {**metrics, "trust": state.trust}
        return {**metrics, "trust": state.followed * state.trust, "followed": state.followed}

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Pull the cooperative network, train all three, and choose the model.

        Without hold_out only the cooperative network is trained. With hold_out and strength=0 only the one that learns
        alone is.
        """
        if not self.method.hold_out:
            sent_model = state.cooperative.w
            state = self._pull_to_median(state, inbox, mix, task, view)
            trained_network = self._train_one_round(state.cooperative, task, view, 1, state.probes)
            model = self.method.choose_model(sent_model, state.cooperative.w, trained_network.w)
            return state._replace(
                x=model, cooperative=trained_network, psi=self._select_shared_layers(trained_network.w, task)
            )
        local_network = Network(*self.method.train(*state.alone, task, view, 0))
        state = state._replace(x=local_network.w, alone=local_network, followed=0.0)
        if not self.method.strength:
            return state
        training_task, held_out_task = self._divide_rows(task)
        if state.record:
            state = self._pull_to_median(state, inbox, mix, training_task, view)
        else:
            state = self._pull_to_mean(state, inbox, mix, held_out_task, view)
        cooperative_network = self._train_one_round(state.cooperative, training_task, view, 1, state.probes)
        control_network = self._train_one_round(state.control, training_task, view, 1)
        state = state._replace(
            cooperative=cooperative_network,
            control=control_network,
            psi=self._select_shared_layers(cooperative_network.w, task),
        )
        return _mix_in_cooperative(state, task, held_out_task, view)

    def _has_checks(self) -> bool:
        return self.method.checks

    def _can_find_copies(self) -> bool:
        return self.method._can_find_copies()

    def _pull_to_median(self, state: State, inbox: Inbox, mix: Mix, task: Any, view: View) -> State:
        """Pull the cooperative network towards the median of the neighbours, by ``MedianPull.move``."""

        def assess(models: Mat) -> tuple[Mat, Mask | None]:
            return assess_models(task, (self._add_private_layers(layers, state, task) for layers in models))

        validation_task = None if self.method.hold_out else self.message_task(state, task)
        pull_state = PullState(state.psi, state.psi, state.probes, state.trust, state.cooperative.moments, state.record)
        pull_state = self.method.move(
            pull_state, inbox, mix, view, validation_task, assess if hasattr(task, "_sample_targets") else None
        )
        cooperative_network = state.cooperative._replace(w=self._add_private_layers(pull_state.x, state, task))
        return state._replace(
            cooperative=cooperative_network, probes=pull_state.probes, trust=pull_state.trust, record=pull_state.record
        )

    def _pull_to_mean(self, state: State, inbox: Inbox, mix: Mix, held_out_task: Task, view: View) -> State:
        """Pull the cooperative network by the mean of its clipped differences from the accepted neighbours."""
        psi = state.psi
        neighbour_models = inbox.messages[:, 0]
        is_present = inbox.valid & (view.weights[1:] > 0)
        screen_trust = mix.trust() * is_present
        blocks = split_into_blocks(len(psi))
        pairs = zip(blocks, state.probes, strict=True)
        probes = [
            probe.observe_blocks(psi[block], neighbour_models[:, block], is_present, all_agree=self.method.related)
            for block, probe in pairs
        ]
        slopes = state.slopes.copy()
        # The training rows would prefer a copy of the rank's model, which fits them, to any honest neighbour.
        if held_out_task.training_rows:
            unit_gradient = _normalise_vector(
                self._select_shared_layers(held_out_task.grad(state.control.w, view.batch()), held_out_task)
            )
            for row in np.flatnonzero(is_present):
                slopes[row] += (1 - SLOPE_DECAY) * (
                    _normalise_vector(neighbour_models[row] - psi) @ unit_gradient - slopes[row]
                )
        trust = screen_trust * np.mean([probe.trust for probe in probes], axis=0)
        is_accepted = is_present & _has_low_slope(slopes, trust > 0)
        pulled_layers = psi.copy()
        for block, probe in zip(blocks, probes, strict=True):
            shares = self.method.strength * screen_trust * probe.trust * is_accepted
            pulled_layers[block] += _average_clipped_differences(
                psi[block], neighbour_models[:, block], shares, view.weights[1:] > 0, probe
            )
        restarted_probes = tuple(
            probe.restart_from(pulled_layers[block]) for block, probe in zip(blocks, probes, strict=True)
        )
        cooperative_network = state.cooperative._replace(
            w=self._add_private_layers(pulled_layers, state, held_out_task)
        )
        return state._replace(
            cooperative=cooperative_network, probes=restarted_probes, slopes=slopes, trust=trust * is_accepted
        )

    def _divide_rows(self, task: Task) -> tuple[Weighted, Weighted]:
        """Return the task of the training rows and the task of the held-out rows."""
        if not isinstance(task, Divisible):
            raise CompatibilityError(
                f"'median-pull' has hold_out={self.method.hold_out}, which needs the rows of the task 'mlp' or "
                f"'torch', and the task is a {type(task).__name__}. Leave out hold_out."
            )
        return task._divide_rows(self.method.hold_out, by_groups=self.method.trust_majority is not None)

    def _add_private_layers(self, shared_layers: Vec, state: State, task: Task) -> Vec:
        """Return the full model that has these shared layers and the private layers of the cooperative network."""
        if not self.private:
            return shared_layers
        cut = Cut.from_task(task, self.private)
        return cut.assemble_model(shared_layers, select_parameters(state.cooperative.w, cut.private))

    def _select_shared_layers(self, w: Vec, task: Task) -> Vec:
        return select_parameters(w, Cut.from_task(task, self.private).shared) if self.private else w

    def _train_one_round(
        self, network: Network, task: Task, view: View, round_offset: int, probes: tuple[Probe, ...] = ()
    ) -> Network:
        """Return a network after a round of training. With hold_out it takes half as many steps of twice the size."""
        borrowed = gather_borrowed(probes)
        if borrowed is not None and self.private:
            private_part = make_zeros(len(network.w) - len(borrowed), borrowed)
            borrowed = Cut.from_task(task, self.private).assemble_model(borrowed, private_part)
        if not self.method.hold_out:
            return Network(*self.method.train(*network, task, view, round_offset, borrowed))
        steps = max(self.method.steps // 2, 1)
        schedule = ADAM_STEP_SIZE if self.method.step_size is None else self.method.step_size
        step_size = evaluate_schedule(schedule, view.round + round_offset) * self.method.steps / steps
        return Network(
            *train_by_adam(self.method, *network, task, view.batch(round_offset), step_size, steps, borrowed)
        )


def split_for_trial(task: Divisible, share: float, start: Vec) -> tuple[Weighted, Weighted, float]:
    """Return the task without a ``share`` of its rows, the task of these rows, and a unit for their losses.

    The unit is the absolute mean loss of the model ``start``, or 1 if that is 0.
    """
    training_task, held_out_task = task._divide_rows(share, by_groups=True)
    return training_task, held_out_task, abs(float(task._sample_losses(start[None]).mean())) or 1.0


def _mix_in_cooperative(state: State, task: Task, held_out_task: Weighted, view: View) -> State:
    """Return the state whose model has as large a share of the cooperative network as the held-out rows support.

    The model stays that of learning alone without held-out rows, if the cooperative network is not finite or has been
    misled, or if a mixture is worse than both networks on the training loss or than the control on the held-out rows.
    """
    local_model = state.alone.w
    cooperative_model = state.cooperative.w
    if state.record and state.trust.any():
        obstacle = Obstacle.UNCONFIRMED if held_out_task.training_rows else Obstacle.NO_ROWS
        state = state._replace(record=state.record._replace(obstacle=obstacle))
    if not (held_out_task.training_rows and np.isfinite(cooperative_model).all()):
        return state
    if state.record and state.record.misled_rounds:
        return state
    has_classes = isinstance(held_out_task, Divisible) and held_out_task.classes > 0

    def compute_row_scores(w: Vec) -> Vec:
        losses: Vec = held_out_task.row_losses(w[None])[0]
        # The probability of a wrong class is bounded, so a single confident error cannot decide.
        return -np.expm1(-losses.clip(0)) if has_classes else losses

    control_scores = compute_row_scores(state.control.w)
    noise = NEGLIGIBLE_SHARE * max(hypot(*control_scores), float(has_classes))
    # A prior preference for cooperation needs a bounded loss, and a false majority can abuse it.
    credit = float(has_classes and not state.record)
    share = choose_share_from_gains(compute_gains(control_scores, compute_row_scores(cooperative_model)), noise, credit)
    if not share:
        return state
    x = (1 - share) * local_model + share * cooperative_model
    if share < 1:  # The loss is not convex, so a mean of two networks may be worse than both.
        loss, *losses_at_ends = (task.loss(w, view.batch()) for w in (x, local_model, cooperative_model))
        if not (loss <= max(losses_at_ends) and compute_row_scores(x).sum() <= control_scores.sum()):
            return state
    return state._replace(x=x, followed=share)


def _has_low_slope(slopes: Vec, is_trusted: Mask) -> Mask:
    """Return a mask (k,) of the neighbours whose slope is hardly above that of the best third of the trusted ones."""
    sorted_slopes = np.sort(slopes[is_trusted])
    return slopes <= (sorted_slopes[(len(sorted_slopes) - 1) // 3] + SLOPE_MARGIN if len(sorted_slopes) else np.inf)


def _average_clipped_differences(
    own_block: Vec, neighbour_blocks: Mat, shares: Vec, is_voter: Mask, probe: Probe
) -> Vec:
    """Return the mean of 0 and the voters' differences, each scaled by its share and clipped at the probe's radius."""
    radius = probe.compute_radius(own_block)
    total = np.zeros_like(own_block)
    for row in np.flatnonzero(is_voter & (shares > 0)):
        total += np.clip(float(shares[row]) * (neighbour_blocks[row] - own_block), -radius, radius)
    return total / (1 + int(is_voter.sum()))


def _normalise_vector(vector: Vec) -> Vec:
    with np.errstate(over="ignore"):  # A malicious message may be huge.
        return vector / (float(np.linalg.norm(vector)) or 1.0)
