"""The method ``empirical-bayes``, in which tasks learn a common prior together although some ranks are Byzantine.

The common part is the prior's mean and its directions. It has several copies, the folds, and each rank withholds its
rows from one of them. A vote is the set of hyperparameters that a rank proposes. A spectrum is the eigendecomposition
of a rank's Hessian, and its frame is that eigenbasis after preconditioning.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms._alone import MAX_FEATURES
from dmtl.algorithms.auto.baseline_check import choose_share
from dmtl.algorithms.auto.empirical_bayes.common_part import (
    MIN_COMPARED_NEIGHBOURS,
    Frame,
    add_information,
    add_work,
    compute_primal_step,
    compute_trust,
    compute_work_weights,
    mark_supported_forces,
    update_duals,
)
from dmtl.algorithms.auto.empirical_bayes.edges import (
    compute_differences,
    convert_duals,
    map_edges,
    pad_directions,
    split_folds,
)
from dmtl.algorithms.auto.empirical_bayes.encoding import FoldEncoding
from dmtl.algorithms.auto.empirical_bayes.hedging import (
    choose_posterior_share,
    count_dof,
    cross_validate_prior,
    find_baseline_loss,
    fit_baseline,
    limit_quiet_share,
)
from dmtl.algorithms.auto.empirical_bayes.numbers import ROUNDING, compute_lower_median, exp, log, maximum
from dmtl.algorithms.auto.empirical_bayes.posterior import (
    Posterior,
    average_posteriors,
    backtrack,
    compute_local_log_evidence,
)
from dmtl.algorithms.auto.empirical_bayes.scaling import compute_ridge_factors, estimate_first_scales, widen_class_prior
from dmtl.algorithms.auto.empirical_bayes.spectrum import Spectrum, find_reflector
from dmtl.algorithms.auto.empirical_bayes.votes import (
    ABSTAIN,
    VOTE_WIDTHS,
    Hyperparameters,
    aggregate_votes,
    clip_hyperparameters,
    mark_valid_votes,
    rejects_directions,
)
from dmtl.algorithms.auto.feature_scales import LOG_ODDS_OF_KEEPING
from dmtl.core._batched.groups import call_by_branch
from dmtl.core._batched.values import each, is_true_on_any_node, number
from dmtl.core._claim import CHECKED_PRIOR, Claim
from dmtl.core._inference import Caution
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import NETWORK, Purpose, make_rng
from dmtl.core.types import Algorithm, Block, Inbox, Mask, Mat, Mix, Needs, Task, Vec, View
from dmtl.stats.mixed.screen import TINY
from dmtl.stats.mixed.wider_priors import fit_wider_priors

ROUNDS = 60
STAGE_ROUNDS = 5
"""The number of rounds in a stage, between two updates of a rank's model and votes."""
UNRELATED_PROBABILITY = 0.05
"""The prior probability that a task has nothing in common with the others."""
INITIAL_DIRECTION_LENGTH = 0.3
"""The initial norm of a direction, relative to the norm of a task's weights. Short directions converge sooner."""
MAX_NOISE_RATIO = 10.0
"""The largest factor between the typical noise variance and a rank's own. Beyond it the rank would under- or overfit.
"""
_MAX_SOFTMAX_SHARE = 0.8
"""The largest weight of a softmax posterior beside the local model. Its evidence favours priors that are too narrow."""
_ROUNDING_SHARE = 1e-28
"""The residual sum of squares that rounding leaves if all targets are equal, relative to their sum of squares."""


class State(NamedTuple):
    """The rank's model, its copy of the common part, and the expansion of its own likelihood."""

    x: Vec
    """(d,) The model."""
    round: int
    """The number of rounds since the first message of a neighbour."""
    common: Block
    """(F, 1 + r, d) The common part: the mean and the r directions of each of F folds."""
    ahead: Block
    """The common part, extrapolated by the last step and in the precision of messages. The rank sends this array."""
    duals: Block
    """(k, F, 1 + r, d) The dual variable of each edge, in the frame and in single precision; empty if all are 0."""
    trust: Vec
    """(k,) The trust in the last message of each neighbour."""
    vote: Vec
    """(8,) The hyperparameters that this rank proposes."""
    relation: Vec
    """(8,) The hyperparameters that the rank has last agreed on with its neighbours."""
    spectrum: Spectrum
    frame: Frame
    alone: Vec
    """(d,) The local baseline, which is fitted to the rank's own rows only."""
    own: Vec
    """(8,) The rank's first vote, which comes from its own rows only."""
    cooperation: float
    """The posterior probability that the task is like the others."""
    alone_log_gain: float = 0.0
    """The amount by which the log evidence of the local baseline exceeds that of a ridge with the rank's scales."""
    alone_dof: float = 0.0
    """The degrees of freedom of the local baseline."""
    feature_scales: Vec | float = 1.0
    """(q,) The relative prior standard deviation of each feature's slopes, and 1 for the intercept."""
    edge_work: Block | float = 0.0
    """(k, F, 1 + r) The work that each neighbour's force has done on each vector of the common part."""


@dataclass(frozen=True, slots=True)
class EmpiricalBayes(Algorithm[State]):
    r"""Empirical Bayes: each rank its own model, under a prior that all learn together; needs no settings.

    Model: x_k = kappa m + U'z_k + v_k, with z_k ~ N(0, beta I) and v_k ~ N(0, a S), both times the task's noise; the
    intercept has a variance of its own. The common mean m and the r common directions U are those of the largest
    marginal likelihood. They are found by a primal-dual method in which each edge has a dual y_kl:
    y_kl+ = P(0.9 y_kl + 3 (w_k - w_l)), w = (m, U) as it is sent, P the projection on a ball whose radius is the length
    of a typical task's gradient, times 1.2 and the trust in that neighbour; then a proximal step on the rank's
    likelihood, with the force mean_l y_kl. A screen of its own lowers the trust in remote messages, and one that is
    given multiplies it. A neighbour's work is its force times the distance that w has moved along it. Its force is
    weakened while that work clearly exceeds the median of the neighbours, unless the rank's own rows pull the same way.
    The common part has F copies, and rank k adds its rows to all but copy k mod F. So it can evaluate that copy on its
    rows as if they were held out. Every five rounds it averages the posterior means of 45 priors around the agreed one,
    by their evidence. Its model starts as that of local:best=true, and moves towards this average as far as both the
    evidence and the exact loss of its rows allow. The posterior means of log a, log beta and kappa are its votes, which
    ranks gossip by a clipped mean around the median, in the first 60 rounds. While the agreed log beta is below -2,
    a rank keeps its directions as they are, and does not send them. Nor does it move them if most neighbours send none.
    A task with far less noise than a typical one stays near its local model.
    The diagonal S gives each feature a scale. A rank takes the scales from its neighbours' local models, if the
    evidence of its rows allows. With 'softmax' that check is weak, the variance of the intercepts has a floor, and
    the local model keeps at least a fifth of the weight. With three or more classes a rank finally refits around the
    mean with 4 to 256 times the variances, and cross-validation can give these fits all the weight. A longer run renews
    that model in rounds 85, 120, 170, 240 and so on. A classifier whose local model was cross-validated
    then tries the prior in the same folds, and returns to that model as far as it predicts better. sealed=true omits
    the wider fits, and tries the priors of its records.

    For 'least-squares', 'logistic', 'softmax', 'poisson' and 'negative-binomial' with up to 4,200 features; their l2
    and batch have no effect. For classes and counts the likelihood is expanded at the last model. It takes 60 rounds,
    whatever ranks send, and a longer run then restarts the duals from 0. It does not estimate the effect of a column
    that is constant within each task; 'mixed-model' does. With fewer rows than features, a rank's time and memory grow
    in proportion to the features.

    Byzantine ranks: one of k neighbours has at most 1 / k of the force above, and in each of the twelve stages a
    false vote moves the mean of the votes by at most 0.3 / (k + 1) beyond the honest ones of that stage.
    That holds while at most half of the votes are false: their median then lies between honest ones, and all are
    clipped around it. The shifts of the stages can add up. A false majority moves a result by at most 3.3 from the
    rank's own vote, or by 60 where its targets are all equal and it abstains on the noise.

    With sealed=true, the choice of 'auto', a rank needs no honest majority, and tasks may be wide or sparse: up to
    500,000 parameters, and 4,200 rows or features, whichever are fewer. Each rank seals a record before round 0: a
    ridge model and its z-scores. Ranks relay records, keep those of 40 others, and renew their own twice.
    Groups of records propose common means, directions and features. A rank averages these priors, a ridge and a few
    features of its own by the evidence of its rows. Unsealed information, such as the result of the primal-dual method,
    which then runs only up to 128 features, can cost a rank part of the gain of the sealed records.

    Classifiers with over 400 parameters and under 4,200 features run 'adaptive-gossip' behind a median instead
    of the primal-dual method. Its model counts as far as the mean of the sealed records explains the rank's rows, and
    only within a limited distance. That part needs an honest majority of neighbours; trust_majority=false omits it.

    Records cannot be sealed with compression, --stream, --tune, --private, --stop gap, or ranks that join at any time.
    Several targets of the same rows may share their noise, so they get sealed=true by default. They then share only
    their choice of features.

    In a user's own loop, ``dmtl.join`` runs 'bounded-pull' under this name, and says so.

    Message: all copies and eight votes, f = F (1 + r) + 1 from d = 8 on; 36 for 7 folds. With sealed=true also three
    records of at most 2 d + 66 numbers. Otherwise the first message holds the local model.
    A number of a copy travels as four bits, which place it within its range in all copies. For 7 folds that is about a
    seventh of the bytes of doubles, or a twentieth without the directions. --compress replaces this encoding.
    Ours. The model is that of Yu, Tresp and Schwaighofer, "Learning Gaussian processes from multiple tasks", ICML 2005,
    with a covariance of low rank; the bounded duals are those of 'network-lasso'.
    """

    directions: int = 4
    """r, most common directions; 0: a common mean only"""
    folds: int = 7
    """F, copies of the common part, at least 2; a prime suits lattices; unless stated, at most one for each rank"""
    sealed: bool = False
    """whether ranks also relay sealed records, which their own rows judge"""
    trust_majority: bool = field(default=True, kw_only=True)
    """with sealed=true, whether others decide the weights of a rank's constant columns, and large classifiers gossip"""

    _is_hedged: ClassVar[bool] = True
    needs: ClassVar[Needs] = Needs.EDGEWISE | Needs.UNDIRECTED | Needs.LIKELIHOOD
    planned_rounds: ClassVar[int] = ROUNDS
    least_rounds: ClassVar[int] = ROUNDS
    self_contained: ClassVar[bool] = True
    _keeps_model: ClassVar[bool] = True
    _personalises: ClassVar[bool] = True

    def __post_init__(self) -> None:
        if not (0 <= self.directions <= 100 and 2 <= self.folds <= 100):
            raise ConfigError(
                f"'empirical-bayes' has directions={self.directions} and folds={self.folds}. "
                f"Give 0 to 100 directions and 2 to 100 folds."
            )

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of a message, which holds the means, the directions and the votes."""
        return self.folds * self._count_fold_vectors(task) + self.message_votes(task), task.dim

    def _choose_encoding(self, task: Task) -> FoldEncoding:
        return FoldEncoding(self.message_shape(task), self.folds, self._count_fold_vectors(task), task.intercepts)

    def _message_folds(self) -> int:
        return self.folds

    def _limits_work(self, neighbours: int) -> bool:
        return self._is_hedged and neighbours >= MIN_COMPARED_NEIGHBOURS

    def message_votes(self, task: Task) -> int:
        """Return the number of vectors of a message that the eight votes occupy."""
        return -(-len(VOTE_WIDTHS) // task.dim)

    def _count_fold_vectors(self, task: Task) -> int:
        """Return 1 + r, the number of vectors for the mean and the directions of one fold."""
        return 1 + min(self.directions, task.dim - task.intercepts)

    def _declare_bound(self) -> Claim:
        return CHECKED_PRIOR

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the local baseline, with a common part that has the rank's own intercepts and nothing else."""
        task = cast(Likelihood, task)
        if self.sealed:
            raise CompatibilityError("'empirical-bayes' with sealed=true needs the seals of a plan. Use dmtl.plan.")
        features = count_features(task)
        if features > MAX_FEATURES:
            raise CompatibilityError(
                f"'empirical-bayes' takes up to {MAX_FEATURES:,} features, and rank {view.rank} has {features:,}. "
                f"Give it fewer, or use 'auto' without compression."
            )
        local_model, weight_var = task.alone()
        slope_count = task.dim - task.intercepts
        neighbour_count = len(view.sources)
        common_part = np.zeros((self.folds, self._count_fold_vectors(task), task.dim))
        common_part[:, 0, slope_count:] = local_model[slope_count:]
        hyper = Hyperparameters(
            log_weight_var=log(weight_var),
            log_intercept_var=_compute_log_row_var(task),
            log_direction_var=0.0,
            mean_scale=1.0,
            log_noise_var=0.0,
            log_precision=0.0,
            log_dof=0.0,
            log_local_var=log(weight_var),
        )
        spectrum = Spectrum.expand(task, local_model, hyper, each(find_reflector, task))
        hyper = add_information(hyper, spectrum, hyper.log_weight_var)
        vote = np.array(hyper._replace(log_noise_var=_estimate_log_noise_var(task, local_model, weight_var)))
        baseline, log_gain = each(fit_baseline, task, local_model) if self._is_hedged else (local_model, 0.0)
        has_other_hessian = self._is_hedged and not task.has_noise
        baseline_spectrum = (
            Spectrum.expand(task, baseline, hyper, spectrum.reflector) if has_other_hessian else spectrum
        )
        first_message = common_part.astype(x0.dtype)
        if self._is_hedged:
            first_message[0, 0, :slope_count] = baseline[:slope_count]
        return State(
            x=baseline.astype(x0.dtype),
            round=0,
            common=common_part,
            ahead=first_message,
            duals=np.zeros((0, *common_part.shape), np.float32),
            trust=np.ones(neighbour_count),
            vote=vote,
            relation=vote,
            spectrum=spectrum,
            frame=Frame.build(spectrum, hyper, neighbour_count),
            alone=baseline,
            own=vote,
            cooperation=0.0,
            alone_log_gain=log_gain,
            alone_dof=count_dof(baseline_spectrum),
            feature_scales=np.ones(task.dim // len(spectrum.scores)),
            edge_work=np.zeros((neighbour_count, *common_part.shape[:2])),
        )

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the mean and the directions of each fold, and the votes."""
        d = len(state.x)
        votes = np.zeros(-(-len(VOTE_WIDTHS) // d) * d, state.x.dtype, like=state.x)
        votes[: len(VOTE_WIDTHS)] = state.vote
        return (*state.ahead.reshape(-1, d), *votes.reshape(-1, d))

    def acceptance(self, state: State, messages: Block) -> Vec:
        """Return the trust (k,) that this rank would have in each of ``messages`` (k, f, d) among honest ones."""
        vectors = slice(1 if rejects_directions(state.relation) else None)
        parts = split_folds(messages, state.ahead.shape)
        _, squared_distances = compute_differences(
            state.ahead[:, vectors], parts[:, :, vectors], _mark_directions(parts, state), state.spectrum, state.frame
        )
        return compute_trust(squared_distances, 0.0, state.frame) * mark_valid_votes(_get_votes(state, messages))

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a primal-dual step on the common part.

        A stage begins by aggregating votes, and ends by updating the model.
        """
        if not view.sources:
            return state
        if not len(state.duals):
            state = state._replace(duals=np.zeros((len(view.sources), *state.common.shape), np.float32, like=state.x))
        state = self._take_step(state, inbox, mix, cast(Likelihood, task), view)
        if view.round == ROUNDS - 1:  # A finished run need not store the duals, since a longer one restarts them here.
            return state._replace(duals=state.duals[:0].copy())
        return state

    def _take_step(self, state: State, inbox: Inbox, mix: Mix, task: Likelihood, view: View) -> State:
        votes = _get_votes(state, inbox.messages)
        is_bounded = mix._find_valid(inbox)
        is_valid = is_bounded & mark_valid_votes(votes)
        mix.reject(is_bounded & ~is_valid)
        screen_trust = (mix.trust() * is_valid).astype(np.float64)
        fold = view.rank % self.folds
        if not state.round:
            is_accepted = screen_trust > 0
            if is_accepted.any():
                agreed_vote = call_by_branch(_agree_on_votes, state.vote, votes, is_accepted, is_valid)
                state = each(_begin_first_stage, state, inbox.messages[:, 0][is_accepted], agreed_vote, task, view)
                if self._is_hedged:
                    state = each(_choose_first_scales, state, inbox.messages[:, 0][is_accepted], task, fold)
            return state._replace(trust=screen_trust)
        round_in_stage = state.round % STAGE_ROUNDS
        # Voting ends, because the bounded biases of ever more stages would add up without a bound.
        if not round_in_stage and state.round < ROUNDS:
            is_trusted = screen_trust * state.trust >= 0.5
            agreed_hyper = Hyperparameters(*call_by_branch(_agree_on_votes, state.vote, votes, is_trusted, is_valid))
            if self._is_hedged:
                agreed_hyper = each(widen_class_prior, agreed_hyper, state.x.astype(np.float64), task)
            state = _adopt_hyperparameters(state, agreed_hyper, task)
        parts = split_folds(inbox.flat.reshape(len(inbox.flat), -1, task.dim), state.ahead.shape)
        state = call_by_branch(
            _update_common_part, state, parts, inbox.age >= 0, is_valid, screen_trust, task, fold, self._is_hedged
        )
        if round_in_stage < STAGE_ROUNDS - 1:
            return state
        previous_model = state.x
        state = _update_posterior(state, task, fold, self._is_hedged)
        # A rank whose first messages came late does not reach the end of its last stage.
        is_last = state.round >= ROUNDS or ROUNDS - STAGE_ROUNDS <= view.round < ROUNDS
        if not (is_last and self._is_hedged and task.intercepts and not task.has_noise):
            return state
        if task.intercepts > 2:
            if state.round > ROUNDS and not _is_renewal_due(state.round):
                return state._replace(x=previous_model)
            state = state._replace(x=each(_mix_in_wider_priors, state, task, fold))
        return state._replace(x=each(_check_against_baseline, state, task, fold))

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the trust in each neighbour, and the probability that the task is like the others."""
        return {"trust": state.trust, "cooperation": state.cooperation}

    def _get_caution(self, state: State) -> Caution:
        return Caution.UNSEALED


def count_features(task: Task) -> int:
    """Return the number of features of a linear task."""
    return task.dim // max(task.intercepts, 1) - bool(task.intercepts)


def _get_votes(state: State, messages: Block) -> Mat:
    """Return the votes (k, 8) in the ``messages`` (k, f, d)."""
    size = state.ahead.size
    return messages.reshape(len(messages), -1)[:, size : size + len(VOTE_WIDTHS)].astype(np.float64)


def _agree_on_votes(own_vote: Vec, votes: Mat, is_trusted: Mask, is_valid: Mask) -> Vec:
    """Aggregate the trusted ``votes`` (k, 8). Their number differs between ranks, so a batch splits for this call."""
    return aggregate_votes(own_vote, votes[is_trusted], len(votes[is_valid]))


def _compute_log_row_var(task: Likelihood) -> float:
    """Return the log noise variance of a typical row, relative to that of a row of weight 1."""
    return log(1 / task._compute_mean_weight()) if task.has_noise else 0.0


def _estimate_log_noise_var(task: Likelihood, local_model: Vec, weight_var: float) -> float:
    """Estimate the log noise variance from a rank's own rows, or return ``ABSTAIN`` if all its targets are equal."""
    if not task.has_noise:
        return 0.0
    weights = local_model[: task.dim - task.intercepts]
    squares = 2 * task.misfit(local_model) + number(weights @ weights) / weight_var
    if squares <= _ROUNDING_SHARE * task.misfit(np.zeros(task.dim)):
        return ABSTAIN
    return log(squares / max(task.training_rows - task.intercepts, 1))


def _begin_first_stage(state: State, means: Mat, agreed_vote: Vec, task: Likelihood, view: View) -> State:
    """Return the state at the start of the first stage, after the first messages with their ``means`` (k, d).

    The variance of the intercepts comes from those of the neighbours, and all ranks draw the same random directions.
    """
    hyper = Hyperparameters(*agreed_vote)
    slope_count = task.dim - task.intercepts
    differences = np.subtract(state.ahead[0, 0, slope_count:], means[:, slope_count:], dtype=np.float64)
    intercept_var = compute_lower_median(np.square(differences).sum(axis=1)) / max(task.intercepts, 1)
    if hyper.log_noise_var == ABSTAIN:  # No rank nearby has two different targets.
        hyper = hyper._replace(log_noise_var=log(intercept_var or 1.0))
    log_ratio = log(intercept_var or 1e-300) - hyper.log_noise_var
    hyper = hyper._replace(log_intercept_var=number(np.logaddexp(_compute_log_row_var(task), log_ratio)))
    state = _adopt_hyperparameters(state, hyper, task)

    hyper = Hyperparameters(*state.relation)
    common_part = state.common.copy()
    draws = make_rng(view.seed, Purpose.START, NETWORK).standard_normal((slope_count, common_part.shape[1] - 1))
    weights_length = np.sqrt(slope_count * exp(hyper.log_weight_var + hyper.log_noise_var))
    common_part[:, 1:, :slope_count] = np.linalg.qr(draws).Q.T * INITIAL_DIRECTION_LENGTH * weights_length
    return state._replace(round=1, vote=state.relation, common=common_part, ahead=common_part.astype(state.x.dtype))


def _compute_upper_median(values: Vec) -> float:
    """Return the upper median, so that of two neighbours the nearer one cannot make the rank distrust the other."""
    return number(np.sort(values)[len(values) // 2]) if len(values) else 0.0


def _adopt_hyperparameters(state: State, hyper: Hyperparameters, task: Likelihood) -> State:
    """Return the state at the start of a stage, with ``hyper`` clipped to the rank's plausible range.

    The likelihood is expanded at the present model, and the duals are converted to the new frame.
    """
    hyper = each(clip_hyperparameters, hyper, Hyperparameters(*state.own), task.dim, task.has_noise)
    spectrum = Spectrum.expand(task, state.x.astype(np.float64), hyper, state.spectrum.reflector, state.feature_scales)
    frame = Frame.build(spectrum, hyper, len(state.trust))
    duals = state.duals
    if state.round > 1:  # Until then they are 0.
        duals = call_by_branch(_carry_over_duals, state, spectrum, frame)
    return state._replace(relation=np.array(hyper, like=state.x), spectrum=spectrum, frame=frame, duals=duals)


def _carry_over_duals(state: State, spectrum: Spectrum, frame: Frame) -> Block:
    """Return the duals of the last stage in the ``frame`` of the next one."""
    vectors = slice(1 if rejects_directions(state.relation) else None)  # The duals of rejected directions are 0.
    duals = convert_duals(state.duals[:, :, vectors], state.spectrum, state.frame, spectrum, frame)
    return pad_directions(duals, state.duals.shape)


def _choose_first_scales(state: State, local_models: Mat, task: Likelihood, fold: int) -> State:
    """Return the state with the scales of the neighbours' ``local_models`` (k, d), unless the rows refute them."""
    slopes = np.vstack((state.alone, local_models))[:, : task.dim - task.intercepts]
    slope_scales = estimate_first_scales(slopes.reshape(len(slopes), -1, len(state.spectrum.scores)))
    scales = np.append(slope_scales, np.ones(min(task.intercepts, 1)))
    if np.allclose(scales, state.feature_scales):
        return state
    trial = _adopt_hyperparameters(state._replace(feature_scales=scales), Hyperparameters(*state.relation), task)
    posterior, log_factor = compute_log_bayes_factor(state, task, fold)
    trial_posterior, trial_log_factor = compute_log_bayes_factor(trial, task, fold)
    log_gain = trial_posterior.log_evidence - posterior.log_evidence
    # The scales also change the ridge behind the Bayes factor, but the local baseline must keep its evidence.
    trial = trial._replace(alone_log_gain=state.alone_log_gain + trial_log_factor - log_factor - log_gain)
    return trial if log_gain > -LOG_ODDS_OF_KEEPING else state


class UnhedgedBayes(EmpiricalBayes):
    """The method inside ``Sealed``. It trusts votes and evidence more, since a ``Judge`` checks its model."""

    __slots__ = ()
    _is_hedged: ClassVar[bool] = False


def _mark_directions(parts: Block, state: State) -> Mask:
    """Return a mask (k,) of the common ``parts`` (k, F, 1 + r, d) whose senders have not omitted their directions.

    Zeros stand for omitted ones. In the first stage they only show that a sender has not begun yet.
    """
    return cast(Mask, parts[:, 0, 1:].any(axis=(1, 2)) | (state.round < STAGE_ROUNDS))


def _can_move_directions(has_directions: Mask, is_valid: Mask) -> bool:
    """Return whether the rank and at least half of its valid neighbours have sent directions, by a mask (1 + k,).

    Otherwise a few false neighbours could turn them unopposed.
    """
    sender_count = np.count_nonzero(has_directions[1:] & is_valid)
    return bool(has_directions[0] & (2 * sender_count >= np.count_nonzero(is_valid)))


def _update_common_part(
    state: State,
    parts: Block,
    has_arrived: Mask,
    is_valid: Mask,
    screen_trust: Vec,
    task: Likelihood,
    fold: int,
    is_hedged: bool,
) -> State:
    """Return the state after one primal-dual step on the common part.

    ``parts`` (1 + k, F, 1 + r, d) are the common parts in the messages, the rank's own first. Rejected directions are
    neither moved nor sent. They stay in the prior, so that later votes can take them up again.
    """
    frame = state.frame
    slope_count = task.dim - task.intercepts
    is_rejected = bool(rejects_directions(state.relation))
    has_directions = _mark_directions(parts, state)
    vectors = slice(None if not is_rejected and _can_move_directions(has_directions, is_valid) else 1)
    # The means without their intercepts are appended, so that one product converts everything.
    extended_part = np.concatenate((state.common[:, vectors], state.common[:, :1]), axis=1)
    extended_part[:, -1, slope_count:] = 0
    if is_hedged and len(state.spectrum.scores) == 1:
        hyper = Hyperparameters(*state.relation)
        extended_part[:, -1] *= compute_ridge_factors(extended_part[:, -1], state.feature_scales, hyper)
    extended_part = state.spectrum.to_eigenbasis(extended_part) * frame.stretch
    common_in_frame = extended_part[:, :-1]
    # Both ends of an edge compare the same rounded numbers, so their duals average the rounding out over the rounds.
    differences, squared_distances = compute_differences(
        parts[0, :, vectors], parts[1:, :, vectors], has_directions[1:], state.spectrum, frame
    )
    is_usable = is_valid & (squared_distances < np.inf)
    if is_true_on_any_node(~is_usable.all()):
        differences[~is_usable] = 0
        squared_distances = np.where(is_usable, squared_distances, 0.0)
        screen_trust = screen_trust * is_usable
    compute_median = _compute_upper_median if is_hedged else compute_lower_median
    is_trusted = screen_trust > 0
    trust = compute_trust(squared_distances, compute_median(squared_distances[is_trusted]), frame) * screen_trust
    # The dual of a missing message only decays, because a single lost message must not erase it.
    dual_trust = np.where(has_arrived, trust, 1.0)
    old_duals = state.duals[:, :, vectors]
    duals = map_edges(
        lambda edges: update_duals(old_duals[edges], differences[edges], dual_trust[edges], common_in_frame, frame),
        differences.shape,
    )
    work = state.edge_work + np.zeros(state.duals.shape[:-1], like=duals)  # An earlier release stored a single 0.
    weights = np.ones(len(duals))
    if is_hedged and len(duals) >= MIN_COMPARED_NEIGHBOURS:
        is_supported = mark_supported_forces(duals, common_in_frame, extended_part[:, -1], fold, frame)
        weights = np.where(is_supported, 1.0, compute_work_weights(work, is_trusted))
    step_in_frame = compute_primal_step(common_in_frame, extended_part[:, -1], duals, weights, fold, frame)
    if is_hedged:
        work[..., vectors] = add_work(work[..., vectors], duals, step_in_frame, frame)
    step_in_frame *= 1 / frame.stretch
    step = pad_directions(state.spectrum.from_eigenbasis(step_in_frame), state.common.shape)
    step[:, 1:, slope_count:] = 0
    common_part = state.common + step
    extrapolated_part = np.add(common_part, step, out=step).astype(state.x.dtype, copy=False)
    if is_rejected:
        extrapolated_part[:, 1:] = 0
    return state._replace(
        round=state.round + 1,
        common=common_part,
        ahead=extrapolated_part,
        duals=pad_directions(duals, state.duals.shape),
        trust=trust,
        edge_work=work,
    )


def _clip_noise_var(log_typical_var: float, log_local_var: float) -> float:
    """Return the typical noise variance, clipped to within a factor of ``MAX_NOISE_RATIO`` of the rank's own.

    Both arguments are logarithms, and the result is not. A rank that has no estimate of its own does not clip.
    """
    if log_local_var == ABSTAIN:
        return exp(log_typical_var)
    return exp(min(max(log_typical_var, log_local_var - log(MAX_NOISE_RATIO)), log_local_var + log(MAX_NOISE_RATIO)))


def compute_log_bayes_factor(state: State, task: Likelihood, fold: int) -> tuple[Posterior, float]:
    """Return the posterior under the prior of a ``fold``, and its log Bayes factor against learning alone."""
    spectrum = state.spectrum
    hyper = Hyperparameters(*state.relation)
    local_hyper = Hyperparameters(*state.own)
    noise_var = each(_clip_noise_var, hyper.log_noise_var, local_hyper.log_noise_var)
    posterior = average_posteriors(spectrum, state.common[fold], hyper, task, noise_var)
    local_factor = exp(local_hyper.log_local_var - hyper.log_weight_var)
    local_log_evidence = compute_local_log_evidence(spectrum, state.alone, local_factor, task, noise_var)
    return posterior, posterior.log_evidence - local_log_evidence


def _mix_with_baseline(state: State, posterior_model: Vec, cooperation: float, task: Likelihood) -> Vec:
    """Return a model between the local baseline and the posterior, weighted by the evidence and the exact loss."""
    hyper = Hyperparameters(*state.relation)
    local_hyper = Hyperparameters(*state.own)
    local_misfit = task.misfit(state.alone)
    if task.has_noise:  # The vote counts for a single row, so that a false one cannot excuse a bad fit.
        typical_noise_var = each(_clip_noise_var, hyper.log_noise_var, local_hyper.log_noise_var)
        noise_var = ((task.training_rows - 1) * exp(local_hyper.log_noise_var) + typical_noise_var) / task.training_rows
        # A ridge takes for noise what a sparse local model can explain.
        residual_var = 2 * local_misfit / maximum(task.training_rows - state.alone_dof, ROUNDING)
        log_own_var = each(min, number(local_hyper.log_noise_var), log(maximum(residual_var, TINY)))
        max_share = each(limit_quiet_share, log_own_var, hyper.log_noise_var, task.training_rows)
        cooperation = each(min, cooperation, max_share)
    else:
        noise_var = 1.0
        posterior_model = each(backtrack, state.spectrum, posterior_model, task)
    saved_dof = state.alone_dof - count_dof(state.spectrum)
    if len(state.spectrum.scores) > 1:  # Factorised counts are too rough to reject a posterior that fits as well.
        saved_dof = each(max, saved_dof, 0.0)
        cooperation = each(min, cooperation, _MAX_SOFTMAX_SHARE)
    best_share = choose_posterior_share(task, state.alone, local_misfit, posterior_model, noise_var, saved_dof)
    share = each(min, cooperation, best_share)
    model: Vec = state.alone + share * (posterior_model - state.alone)
    return model


def _update_posterior(state: State, task: Likelihood, fold: int, is_hedged: bool) -> State:
    """Update the model and the vote from the ``fold`` that has never seen this rank's rows."""
    spectrum = state.spectrum
    hyper = Hyperparameters(*state.relation)
    local_hyper = Hyperparameters(*state.own)
    posterior, log_bayes_factor = compute_log_bayes_factor(state, task, fold)
    log_odds_alone = state.alone_log_gain - log_bayes_factor + log(UNRELATED_PROBABILITY / (1 - UNRELATED_PROBABILITY))
    cooperation = number(np.exp(-np.logaddexp(0.0, log_odds_alone)))
    if is_hedged:
        model = _mix_with_baseline(state, posterior.model, cooperation, task)
    else:
        model = state.alone + cooperation * (posterior.model - state.alone)
        if not task.has_noise:  # The expansion is exact for least squares only.
            model = each(backtrack, spectrum, model, task)

    vote = posterior.vote._replace(log_noise_var=log(posterior.noise_var), log_local_var=local_hyper.log_local_var)
    vote = add_information(vote, spectrum, hyper.log_weight_var)
    vote = each(clip_hyperparameters, vote, local_hyper, task.dim, task.has_noise)
    return state._replace(x=model.astype(state.x.dtype), vote=np.array(vote, like=model), cooperation=cooperation)


def _is_renewal_due(round: int) -> bool:
    """Return whether a stage after the last planned one refits the wider priors, which can cost more than 60 rounds.

    They are refitted whenever the rounds have grown by sqrt(2), so that a test of convergence, which looks at the last
    third of a run, always sees a renewal.
    """
    return (round**2 // ROUNDS**2).bit_length() > ((round - STAGE_ROUNDS) ** 2 // ROUNDS**2).bit_length()


def _check_against_baseline(state: State, task: Likelihood, fold: int) -> Vec:
    """Return a classifier's model, moved back to the local one as far as that predicts held-out rows better."""
    if (baseline_loss := find_baseline_loss(task)) == np.inf:
        return state.x
    share = choose_share(task, state.common[fold, :1], partial(_validate_prior, state, task, fold, baseline_loss))
    return state.x if share == 1 else (state.alone + share * (state.x - state.alone)).astype(state.x.dtype)


def _validate_prior(state: State, task: Likelihood, fold: int, baseline_loss: float, lead: float) -> float:
    """Return the share that cross-validation gives to the prior of the rank's ``fold``, if that has this ``lead``."""
    hyper = Hyperparameters(*state.vote)
    mean = state.common[fold, 0].copy()
    mean[: -task.intercepts] *= hyper.mean_scale
    log_variances = np.append(np.full(count_features(task), hyper.log_weight_var), hyper.log_intercept_var)
    deviations = state.feature_scales * np.exp(log_variances / 2)
    posterior_model = compute_log_bayes_factor(state, task, fold)[0].model
    return cross_validate_prior(task, baseline_loss, mean, deviations, state.common[fold, 1:], posterior_model, lead)


def _mix_in_wider_priors(state: State, task: Likelihood, fold: int) -> Vec:
    """Return a classifier's model, averaged with its fits under wider priors around the mean of its ``fold``."""
    if (rows := task._get_observations(keeps_sparse=True)) is None:
        return state.x
    hyper = Hyperparameters(*state.relation)
    log_variances = np.append(np.full(count_features(task), hyper.log_weight_var), hyper.log_intercept_var)
    mean = hyper.mean_scale * state.common[fold, 0].reshape(-1, task.intercepts)
    variances = np.square(state.feature_scales) * np.exp(log_variances)
    share, wider_model = fit_wider_priors(rows, mean, variances, needs_gain=True)  # These fits lack the directions.
    return (state.x + share * (wider_model.ravel() - state.x)).astype(state.x.dtype)
