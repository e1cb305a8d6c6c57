"""The rounds of ``laplacian:strength=auto``: gossip in which the ranks learn how much their tasks differ.

Each task deviates from a centre by a normal amount, with one variance for its slopes and one for its level. The ranks
learn the centre and both variances together, as in the EM algorithm for a hierarchical model. The level is the score of
the task's mean row. ``_posteriors`` computes the posterior from a rank's own rows. A rank sends a proposal for the
centre, and a vote, which is its estimate of the logarithms of both variances.

The result of a rank is the average of all its models so far, each weighted by its evidence, and the first of them is
the model that it learns alone. So a long run keeps what its early rounds have gained, and a centre that does not fit
the rows gets no weight. An attacker who knows the rows can forge evidence, so this is no guarantee.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import ceil, exp, isfinite, log
from typing import ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms._alone import LocalFits, fit_alone, fit_alone_with_cache
from dmtl.algorithms.coupled._couplings import apply_edge_weights
from dmtl.algorithms.coupled._posteriors import (
    FIRST_VOTE,
    OwnPosterior,
    count_features,
    estimate_scales,
    make_posterior,
)
from dmtl.algorithms.wrappers._personalised.own_rows import compute_median
from dmtl.core._batched.values import each
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Algorithm, Block, Inbox, Mask, Mat, Mix, Task, Vec, View

__all__ = ["AdaptiveGossip", "State"]

_TIME_SCALE = 20
"""The number of rounds after which the centre's steps are halved. Models from about then get the most weight."""
_COOPERATION_ODDS = 8.0
"""The prior odds of the models of all rounds together, against learning alone."""
_SHARING_TASKS = 10
"""The assumed number of tasks that share the centre's zero-mean normal prior. Each rank applies one share."""
_ROUNDING = 1e-6
"""The relative distance within which the screen's result counts as the rank's own proposal."""
_SAMPLED_PARAMETERS = 100
"""The number of parameters that suffice to estimate the weight of a rank's own proposal in the centre."""


class State(NamedTuple):
    """A rank's averaged model, its next message, and the quantities that its next update needs."""

    x: Vec
    """(d,) The average of the rank's models."""
    proposal: Vec
    """(d,) The rank's proposal for the centre."""
    ballot: Mat
    """(f - 1, d) The rank's votes on the logarithms of the two variances, padded with zeros."""
    echo: Vec
    """(d,) The part of the rank's proposal that stems from its own rows."""
    mode: Vec
    """(d,) The posterior mode of the last round."""
    scales: Vec
    """(p,) The relative prior standard deviations of the slopes. In regression, the first proposals determine them."""
    log_weight: float
    """The logarithm of the summed weights in ``x``."""
    updates: int
    """The number of rounds with a valid message, since the screen first used a neighbour."""


@dataclass(frozen=True, slots=True)
class AdaptiveGossip(Algorithm[State]):
    """Each rank takes its posterior mean around the screened centre, and votes on the variances of that prior."""

    local_fits: LocalFits = field(default_factory=dict, compare=False, repr=False)
    """A cache of the models that the tasks learn alone. The last step and the baseline share it."""
    posteriors: dict[tuple[int, bytes], OwnPosterior] = field(
        default_factory=dict, init=False, compare=False, repr=False
    )
    """A cache of posteriors by task and scales. It is not part of the state, because the state is written to files."""

    _screens_only_models: ClassVar[bool] = True

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of a model that is followed by two votes."""
        return 1 + ceil(len(FIRST_VOTE) / task.dim), task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the locally learnt model, and propose it as the centre unless ``x0`` is a trained model."""
        scales = np.ones(count_features(cast(Likelihood, task)), x0.dtype)
        posterior = self._get_posterior(task, scales)
        model = posterior.local.model.astype(x0.dtype)
        proposal = x0 if x0.any() else model
        ballot = _fill_ballot(FIRST_VOTE, x0)
        return State(model, proposal, ballot, proposal, model, scales, posterior.alone_evidence, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the proposal and the votes."""
        return state.proposal, *(state.ballot[row] for row in range(len(state.ballot)))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Screen the proposals, and update the rank with the resulting centre."""
        apply_edge_weights(mix, inbox, view)
        return each(self._update, state, mix(0), inbox.messages, inbox.valid, task)

    @np.errstate(all="ignore")  # A false centre may overflow, and then has no evidence.
    def _update(self, state: State, centre: Vec, messages: Block, is_valid: Mask, task: Task) -> State:
        """Return the state after conditioning the rank's posterior on the screened ``centre`` (d,).

        The state is unchanged without a valid message, until the screen first uses a neighbour, and if the centre has
        no finite evidence. Later a median may return the rank's own proposal, which then holds earlier messages.
        """
        is_own_proposal = np.linalg.norm(centre - state.proposal) <= _ROUNDING * np.linalg.norm(state.proposal)
        if not is_valid.any() or (is_own_proposal and not state.updates):
            return state
        proposals = messages[is_valid, 0]
        scales = state.scales
        if not state.updates and cast(Likelihood, task).has_noise:
            scales = estimate_scales(state.proposal[: len(scales)], proposals[:, : len(scales)]).astype(scales.dtype)
        votes = np.concatenate((_read_votes(state.ballot[None]), _read_votes(messages[:, 1:])[is_valid]))
        echo = _estimate_own_share(centre, state.proposal, proposals) * state.echo
        posterior = self._get_posterior(task, scales)
        mode, model, own_vote, log_evidence = posterior.condition(centre - echo, compute_median(votes), state.mode)
        if not isfinite(log_evidence):
            return state

        # Shorter steps draw the honest proposals together, which leaves a false one less room inside the screen.
        step = (mode - centre - _compute_shrinkage(centre, mode, task.intercepts)) / (1 + state.updates / _TIME_SCALE)

        updates = state.updates + 1
        log_weight = log_evidence + log(_COOPERATION_ODDS * 2 * _TIME_SCALE * updates / (updates + _TIME_SCALE) ** 3)
        log_total = float(np.logaddexp(state.log_weight, log_weight))
        average = state.x + exp(log_weight - log_total) * (model - state.x)
        vectors = (average, centre + step, _fill_ballot(own_vote, state.x), echo + step, mode, scales)
        return State._make((*(vector.astype(state.x.dtype, copy=False) for vector in vectors), log_total, updates))

    def _prepare(self, tasks: Sequence[Task]) -> None:
        """Fit and cache the models that the tasks without held-out rows learn alone, all at once."""
        fit_alone_with_cache([task for task in tasks if not task.held_out_rows], self.local_fits)

    def _get_posterior(self, task: Task, scales: Vec) -> OwnPosterior:
        """Return the task's posterior for these ``scales`` (p,), which is created and cached on first use."""
        key = id(task), scales.tobytes()
        if key not in self.posteriors:
            # A screen may judge on held-out rows, and the shared fits have learnt from them.
            (local,) = fit_alone([task]) if task.held_out_rows else fit_alone_with_cache([task], self.local_fits)
            self.posteriors[key] = make_posterior(cast(Likelihood, task), local, scales.astype(np.float64))
        return self.posteriors[key]


def _estimate_own_share(centre: Vec, proposal: Vec, other_proposals: Mat) -> float:
    """Return the weight, from 0 to 1, that the screen seems to have given to the rank's own proposal.

    A screen that mostly returns the rank's own proposal would otherwise let the rank fit its own rows again in every
    round.
    """
    sample = slice(None, None, ceil(len(centre) / _SAMPLED_PARAMETERS))
    neighbour_median = compute_median(other_proposals[:, sample])
    difference = proposal[sample] - neighbour_median
    share = float((centre[sample] - neighbour_median) @ difference / (difference @ difference))
    return min(share, 1.0) if share > 0 else 0.0


def _compute_shrinkage(centre: Vec, model: Vec, intercepts: int) -> Vec:
    """Return the amount (d,) by which the centre's prior shrinks it towards zero.

    The amount is small unless the tasks have little in common. Without this shrinkage the centre would fit the noise of
    unrelated tasks, and drift in directions that no rows determine.
    """
    slopes = slice(len(centre) - intercepts)
    deviation = model[slopes] - centre[slopes]
    shrinkage = np.zeros(len(centre))
    if spread := deviation @ deviation:
        shrinkage[slopes] = centre[slopes] * (spread / (spread + _SHARING_TASKS * centre[slopes] @ centre[slopes]))
    return shrinkage


def _fill_ballot(vote: Vec, model: Vec) -> Mat:
    """Return the ``vote`` (2,), padded with zeros to a whole number of rows as long as the ``model``."""
    ballot = np.zeros((ceil(len(vote) / len(model)), len(model)), model.dtype)
    ballot.flat[: len(vote)] = vote
    return ballot


def _read_votes(ballots: Block) -> Mat:
    """Return the votes (k, 2) that the ``ballots`` (k, f - 1, d) contain, without their padding."""
    return ballots.reshape(len(ballots), -1)[:, : len(FIRST_VOTE)]
