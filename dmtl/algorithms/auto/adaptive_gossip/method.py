"""The rounds of ``adaptive-gossip``. The docstring of the package has its model and its update."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass
from functools import cached_property
from math import ceil, exp, log
from operator import call, getitem
from typing import Any, ClassVar, NamedTuple, Self, cast

import numpy as np

from dmtl.algorithms._alone import LARGE_WORK, LocalFits, fit_alone, fit_alone_with_cache
from dmtl.algorithms.auto.adaptive_gossip.posteriors import (
    FIRST_VOTE,
    SHARING_TASKS,
    Conditioned,
    OwnPosterior,
    count_features,
    make_posterior,
)
from dmtl.algorithms.auto.feature_scales import (
    LOG_ODDS_OF_KEEPING,
    estimate_scales_from_centre,
    estimate_scales_from_spread,
)
from dmtl.algorithms.coupled._couplings import apply_edge_weights
from dmtl.core._batched.groups import call_by_branch
from dmtl.core._batched.ragged import apply_by_length, select_entries
from dmtl.core._batched.values import collect_objects, each, either, number
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Algorithm, Block, Inbox, Mask, Mat, Mix, Needs, Task, Vec, View
from dmtl.stats.linear.numerics import compute_median
from dmtl.stats.linear.task_posterior import MAX_BATCHED_FEATURES

_TIME_SCALE = 20
"""The number of rounds after which the centre's steps are halved. Models from about then get the most weight."""
_COOPERATION_ODDS = 8.0
"""The prior odds of the models of all rounds together, against learning alone."""
_LOCAL_SHARE = 0.1
"""The least weight of a classifier's local model. The evidence overrates a centre that has absorbed the rank's rows."""
_ROUNDING = 1e-6
"""The relative distance within which the screen's result counts as the rank's own proposal."""
_SAMPLED_PARAMETERS = 100
"""The number of parameters that suffice to estimate the weight of a rank's own proposal in the centre."""
_RENEWALS = (6, 12)
"""The numbers of updates after which a rank renews its scales. Further renewals would let a few features take all."""
_SETTLED_VOTE = 0.1
"""The change of a vote below which it has settled."""
_SETTLED_PERIOD = 12
"""A rank that has settled conditions its posterior only in one of this many updates."""
_PERIOD_GROWTH = 10
"""Other ranks wait one update longer after each of this many."""
_LARGE_PERIOD = 3
"""A large classifier does so in one of this many. It divides ``_RENEWALS`` and ``_SETTLED_PERIOD``."""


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
    """(p,) The relative prior standard deviations of the slopes."""
    log_weight: float
    """The logarithm of the summed weights in ``x``."""
    updates: int
    """The number of rounds with a valid message, since the screen first used a neighbour."""
    is_settled: bool = False
    """Whether the mode and the votes hardly moved when they were last computed."""
    is_unlike: bool = False
    """Whether the rank keeps the model that it learns alone, because its neighbours learn another task."""
    validated_share: float = 1.0
    """The share of its move from the model that it learns alone which a classifier takes; see ``baseline_check``."""


@dataclass(frozen=True)
class AdaptiveGossip(Algorithm[State]):
    r"""Gossip in which the ranks learn how much their tasks differ; works with every screen, and needs no settings.

    Model: x_k = c + v_k, with v_k ~ N(0, a S); the task's level, which is the score of its mean row, has a variance of
    its own. The ranks learn the centre c and both variances together, and minimise no fixed objective.

    Update: a run takes 60 rounds, also on a directed graph. In round t a rank
    1. screens the proposals, which gives a centre c, and takes its own contribution out of it;
    2. takes the median of their votes on two variances, those of a task's slopes and of its level around c;
    3. computes its posterior mean x under that prior, and votes for the variances that its own rows suggest;
    4. proposes about c + (x - c) / (1 + t / 20), so that honest proposals draw together.
    It takes steps 2 and 3 only in one of 1 + t / 10 rounds, and at least in one of 12.
    After 6 and 12 rounds, features with large slopes in c get more of the variance. For least squares the evidence
    decides between that, equal shares, and larger shares for slopes in which the proposals differ much.
    A rank's result averages the x of all rounds and the model of 'local:best=true' by their evidence. A classifier
    keeps the latter if the first proposals predict its rows far worse than its other rows do. If it has chosen
    that model by cross-validation, it tries a prior around the first proposals in the same folds, and stays near its
    own model as far as that predicts better and the proposals alone predict poorly.
    That is no guarantee, but --personalise limits the distance from the local model, and --screen auto chooses both
    where it can.

    For 'least-squares', 'logistic' and 'softmax' with up to 4,200 features; their l2 has no effect. It takes neither
    --stream nor --private. 'laplacian' runs this method if its strength is auto, or is left open.

    Message: the proposal and a vector with two votes, f = 2.
    Ours.
    """

    needs: ClassVar[Needs] = Needs.LIKELIHOOD
    _default_rounds: ClassVar[int] = 60
    _learns_strength: ClassVar[bool] = True
    _screens_only_models: ClassVar[bool] = True

    @cached_property
    def local_fits(self) -> LocalFits:
        """A cache of the models that the tasks learn alone. The last step and the baseline share it."""
        return {}

    @cached_property
    def posteriors(self) -> dict[int, OwnPosterior]:
        """A cache of each task's last posterior. It is not part of the state, because the state is written to files."""
        return {}

    def _bind_to_graph(self, info: Any) -> Self:
        """Return a copy with empty caches, so that a user's object keeps nothing of a run."""
        return self.share_fits({})

    def share_fits(self, local_fits: LocalFits) -> Self:
        """Return a copy that has these ``local_fits``, and no posteriors."""
        method = copy(self)
        vars(method).update(local_fits=local_fits, posteriors={})
        return method

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of a model that is followed by two votes."""
        return 1 + ceil(len(FIRST_VOTE) / task.dim), task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the locally learnt model, and propose it as the centre unless ``x0`` is a trained model."""
        scales = np.ones(count_features(cast(Likelihood, task)), x0.dtype)
        posterior = self.get_posterior(task, scales)
        model = posterior.local.model.astype(x0.dtype)
        proposal = x0 if x0.any() else model
        ballot = _fill_ballot(FIRST_VOTE, x0)
        return State(model, proposal, ballot, proposal, model, scales, posterior.alone_evidence, 0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the proposal and the votes."""
        return state.proposal, *state.ballot

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Screen the proposals, and update the rank with the resulting centre."""
        apply_edge_weights(mix, inbox, view)
        centre = mix(0)
        is_valid = mix._find_valid(inbox)
        is_used = mix._find_used(is_valid) if mix._may_drop() else None
        # A screen that drops neighbours may still find the rank's cluster, or its honest neighbours.
        if is_used is None and not cast(Likelihood, task).has_noise:
            state = state._replace(is_unlike=each(_check_likeness, state, inbox.messages, is_valid, task))
            state = state._replace(validated_share=each(self._validate, state, inbox.messages, is_valid, task))
        arguments = state, centre, inbox.messages, is_valid, task, is_used
        return self.update(*arguments) if type(centre) is np.ndarray else call_by_branch(self.update, *arguments)

    def _validate(self, state: State, messages: Block, is_valid: Mask, task: Task) -> float:
        """Return the new ``validated_share`` of a classifier, which the first proposals decide."""
        if state.is_unlike or not _has_first_proposals(state, is_valid):
            return state.validated_share
        baseline_loss = self.get_posterior(task, state.scales).local.held_out_loss
        proposals = messages[is_valid, 0]
        if baseline_loss == np.inf or _lacks_most_slopes(proposals, state.proposal):
            return 1.0
        from dmtl.algorithms.auto.baseline_check import validate_neighbours  # Regressions need not load it.

        return validate_neighbours(cast(Likelihood, task), baseline_loss, proposals)

    @np.errstate(all="ignore")  # A false centre may overflow, and then has no evidence.
    def update(
        self, state: State, centre: Vec, messages: Block, is_valid: Mask, task: Task, is_used: Mask | None = None
    ) -> State:
        """Return the state after conditioning the rank's posterior on the screened ``centre`` (d,).

        The state is unchanged without a valid message, until the screen first uses a neighbour, and if the centre has
        no finite evidence. Later a median may return the rank's own proposal, which then holds earlier messages.
        ``is_used`` marks the messages that the screen has not dropped, which by default are all valid ones.
        """
        if not is_valid.any():
            return state
        if not state.updates and np.linalg.norm(centre - state.proposal) <= _ROUNDING * np.linalg.norm(state.proposal):
            return state
        is_source = is_valid if is_used is None else is_used | (is_valid & ~is_used.any())
        echo = _estimate_own_share(centre, state.proposal, messages[:, 0], is_source) * state.echo
        is_regression = cast(Likelihood, task).has_noise
        period = 1 if is_regression else either(task.training_rows * task.dim > LARGE_WORK, _LARGE_PERIOD, 1)
        period = _lengthen_period(period, state.updates)
        if state.updates % either(state.is_settled, _SETTLED_PERIOD, period):
            return _propose(state, centre, echo, task)

        votes = select_entries(_read_votes(messages[:, 1:]), is_valid, first=_read_votes(state.ballot[None])[0])
        vote = apply_by_length(compute_median, votes)
        scales = state.scales
        apply: Callable[..., Any] = call if is_regression and len(scales) <= MAX_BATCHED_FEATURES else each
        if is_regression and state.updates in (0, *_RENEWALS):
            proposals = select_entries(messages[:, 0], is_valid)
            scales = apply(self._choose_scales, state, centre - echo, vote, proposals, task)
        elif state.updates in _RENEWALS:
            scales, centre, echo = each(self._renew_classifier, scales, centre, echo, task)
        conditioned, model, has_settled = apply(
            self._condition, task, scales, centre - echo, vote, state.mode, state.validated_share
        )
        mode, own_vote, log_evidence = conditioned
        if not np.isfinite(log_evidence):
            return state

        ballot = _fill_ballot(own_vote, state.x)
        is_settled = has_settled & (number(abs(ballot - state.ballot).max()) < _SETTLED_VOTE)
        repeats = either(is_settled, _SETTLED_PERIOD - state.updates % _SETTLED_PERIOD, period)
        updates = state.updates + 1
        prior_odds = repeats * _COOPERATION_ODDS * 2 * _TIME_SCALE * updates / (updates + _TIME_SCALE) ** 3
        log_weight = either(state.is_unlike, -np.inf, log_evidence + each(log, prior_odds))
        log_total = number(np.logaddexp(state.log_weight, log_weight))
        dtype = state.x.dtype
        state = state._replace(
            x=(state.x + each(exp, log_weight - log_total) * (model - state.x)).astype(dtype, copy=False),
            ballot=ballot,
            mode=mode.astype(dtype, copy=False),
            scales=scales,
            log_weight=log_total,
            is_settled=is_settled,
        )
        return _propose(state, centre, echo, task)

    def _condition(
        self, task: Task, scales: Vec, centre: Vec, vote: Vec, last_mode: Vec, validated_share: float
    ) -> tuple[Conditioned, Vec, bool]:
        """Return the posterior around the ``centre`` (d,), the round's model (d,), and whether the mode has settled."""
        posterior = collect_objects(self.get_posterior, task, scales)
        conditioned = posterior.condition(posterior.stretch(centre), vote, last_mode)
        mode = conditioned.mode
        model = mode
        if not cast(Likelihood, task).has_noise:
            local_share = _LOCAL_SHARE + (1 - _LOCAL_SHARE) * (1 - validated_share)
            model = mode + local_share * (posterior.local.model - mode)
        return conditioned, model, posterior.has_settled(mode, last_mode)

    def _renew_classifier(self, old_scales: Vec, centre: Vec, echo: Vec, task: Task) -> tuple[Vec, Vec, Vec]:
        """Return a classifier's new scales (p,), and the ``centre`` and ``echo`` (d,), shrunk where the scales fall.

        The rounds could not remove the noise that the centre has collected there.
        """
        posterior = self.get_posterior(task, old_scales)
        scales = estimate_scales_from_centre(posterior.shared.get_slopes(centre)).astype(old_scales.dtype)
        factors = np.minimum(scales / old_scales, 1)
        return scales, posterior.multiply_slopes(centre, factors), posterior.multiply_slopes(echo, factors)

    def _choose_scales(self, state: State, centre: Vec, vote: Vec, proposals: Mat, task: Task) -> Vec:
        """Return the scales (p,) that the rows of a regression prefer, and cache their posterior."""
        posterior = collect_objects(self.get_posterior, task, state.scales)
        candidate_scales = each(_list_candidate_scales, state, centre, proposals).astype(state.scales.dtype)
        candidates = [collect_objects(OwnPosterior.rescale, posterior, scales) for scales in candidate_scales]
        log_weights = np.stack([candidate.condition(centre, vote, state.mode).log_evidence for candidate in candidates])
        log_weights[0] += LOG_ODDS_OF_KEEPING
        best = log_weights.argmax()
        each(self._cache_posterior, task, collect_objects(getitem, candidates, best))
        return cast(Vec, candidate_scales[best])

    def _cache_posterior(self, task: Task, posterior: OwnPosterior) -> None:
        self.posteriors[id(task)] = posterior

    def _prepare(self, tasks: Sequence[Task]) -> None:
        """Fit and cache the models that the tasks without held-out rows learn alone, all at once."""
        fit_alone_with_cache([task for task in tasks if not task.held_out_rows], self.local_fits)

    def get_posterior(self, task: Task, scales: Vec) -> OwnPosterior:
        """Return the task's posterior for these ``scales`` (p,), which is created and cached on first use."""
        key = id(task)
        if key not in self.posteriors:
            # A screen may judge on held-out rows, and the shared fits have learnt from them.
            (local,) = fit_alone([task]) if task.held_out_rows else fit_alone_with_cache([task], self.local_fits)
            self.posteriors[key] = make_posterior(cast(Likelihood, task), local)
        self.posteriors[key] = self.posteriors[key].rescale(scales)
        return self.posteriors[key]


def _has_first_proposals(state: State, is_valid: Mask) -> bool:
    """Return whether this is a rank's first update, in a run whose ranks began by proposing their local models."""
    return not state.updates and bool(is_valid.any()) and np.array_equal(state.proposal, state.x)


def _lacks_most_slopes(proposals: Mat, own_proposal: Vec) -> bool:
    """Return whether a compressor has so far sent less than half of the numbers of the ``proposals`` (k, d)."""
    return bool(2 * np.count_nonzero(proposals) < len(proposals) * np.count_nonzero(own_proposal))


@np.errstate(all="ignore")  # False proposals may overflow.
def _check_likeness(state: State, messages: Block, is_valid: Mask, task: Task) -> bool:
    """Return the new ``is_unlike`` of a classifier. The first update decides, if the ranks propose local models."""
    if not _has_first_proposals(state, is_valid):
        return state.is_unlike
    from dmtl.algorithms.auto.adaptive_gossip.unlike import are_neighbours_unlike  # Regressions need not load it.

    return are_neighbours_unlike(task, messages[is_valid, 0])


def _lengthen_period(period: float, updates: int) -> float:
    """Return the updates between two posteriors, which are at least ``period``, and more as the steps shorten.

    Until the proposals have followed a mode, the centre has not moved enough for a new one.
    """
    longer_period = either(
        updates < (_SETTLED_PERIOD - 1) * _PERIOD_GROWTH, 1 + updates // _PERIOD_GROWTH, _SETTLED_PERIOD
    )
    return either(period < longer_period, longer_period, period)


def _propose(state: State, centre: Vec, echo: Vec, task: Task) -> State:
    """Return the state after an update, with a proposal between the ``centre`` (d,) and the state's mode."""
    move = state.mode - centre - _compute_shrinkage(centre, state.mode, task.intercepts)
    # Shorter steps draw the honest proposals together, which leaves a false one less room inside the screen.
    step = move / (1 + state.updates / _TIME_SCALE)
    dtype = state.x.dtype
    proposal = (centre + step).astype(dtype, copy=False)
    if np.count_nonzero(np.isfinite(proposal)) < len(proposal):
        return state._replace(is_settled=False)
    return state._replace(proposal=proposal, echo=(echo + step).astype(dtype, copy=False), updates=state.updates + 1)


def _list_candidate_scales(state: State, centre: Vec, proposals: Mat) -> Mat:
    """Return the scales (g, p) among which a regression chooses, beginning with those that it prefers.

    The first ``proposals`` (k, d) are local models, whose spread shows best in which slopes the tasks differ. But they
    may be compressed, few or false, so the evidence may replace their scales.
    """
    features = len(state.scales)
    spread_scales = estimate_scales_from_spread(state.proposal[:features], proposals[:, :features])
    candidates = [spread_scales, np.ones(features)]
    if state.updates:
        candidates = [state.scales, *candidates, estimate_scales_from_centre(centre[:features, None])]
    elif _lacks_most_slopes(proposals, state.proposal):
        candidates = [state.scales]  # The zeros would pass for agreement.
    return np.array(candidates)


def _estimate_own_share(centre: Vec, proposal: Vec, other_proposals: Mat, is_source: Mask) -> float:
    """Return the weight, from 0 to 1, that the screen seems to have given to the rank's own proposal.

    A screen that mostly returns the rank's own proposal would otherwise let the rank fit its own rows again in every
    round. Only the centre's sources count: seen from dropped neighbours, the rank's whole cluster looks like the rank.
    """
    if len(centre) > _SAMPLED_PARAMETERS:
        sample = slice(None, None, ceil(len(centre) / _SAMPLED_PARAMETERS))
        centre = centre[sample]
        proposal = proposal[sample]
        other_proposals = other_proposals[:, sample]
    neighbour_median = apply_by_length(compute_median, select_entries(other_proposals, is_source))
    difference = proposal - neighbour_median
    share = number((centre - neighbour_median).dot(difference) / difference.dot(difference))
    return either(share > 0, either(share < 1, share, 1.0), 0.0)


def _compute_shrinkage(centre: Vec, model: Vec, intercepts: int) -> Vec:
    """Return the amount (d,) by which the centre's prior shrinks it towards zero.

    The amount is small unless the tasks have little in common. Without this shrinkage the centre would fit the noise of
    unrelated tasks, and drift in directions that no rows determine.
    """
    slope_count = len(centre) - intercepts
    slopes = centre[:slope_count]
    deviation = model[:slope_count] - slopes
    shrinkage = np.zeros(len(centre), like=centre)
    if spread := deviation.dot(deviation):
        shrinkage[:slope_count] = slopes * (spread / (spread + (SHARING_TASKS * slopes).dot(slopes)))
    return shrinkage


def _fill_ballot(vote: Vec, model: Vec) -> Mat:
    """Return the ``vote`` (2,), padded with zeros to a whole number of rows as long as the ``model``."""
    padding = np.zeros(-len(vote) % len(model))
    return np.concatenate((vote, padding)).astype(model.dtype).reshape(-1, len(model))


def _read_votes(ballots: Block) -> Mat:
    """Return the votes (k, 2) that the ``ballots`` (k, f - 1, d) contain, without their padding."""
    return ballots[:, 0, : len(FIRST_VOTE)] if ballots.shape[1] == 1 else ballots[:, :, 0]
