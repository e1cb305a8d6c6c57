"""Tasks that learn their common prior from each other, beside Byzantine ranks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms.bayes._common_part import Frame, dual_step, informed, primal_step, squared_distances, trusted
from dmtl.algorithms.bayes._numbers import exp, log
from dmtl.algorithms.bayes._posterior import Spectrum, cooperating, damped, log_evidence_alone
from dmtl.algorithms.bayes._votes import ABSTAIN, WIDTHS, Relation, gossiped, limited, possible
from dmtl.core._batched.stacked import each, number
from dmtl.core.errors import CompatibilityError, ConfigError
from dmtl.core.likelihood import Likelihood
from dmtl.core.random import NETWORK, Purpose, stream
from dmtl.core.types import Algorithm, Block, Inbox, Mask, Mat, Mix, Needs, Task, Vec, View

__all__ = ["EmpiricalBayes", "State"]

ROUNDS = 60
STAGE = 5
"""rounds between two updates of a rank's model and votes"""
ALONE = 0.05
"""prior probability that a task has nothing in common with the others"""
START = 0.3
"""length of a direction at the start, in lengths of a task's weights: short ones find their way sooner"""
LOUDEST = 10.0
"""factor from its own noise up to which a rank believes the typical one: more drowns its rows, less interpolates"""
MOST_FEATURES = 4000
"""A rank keeps a matrix of all pairs of features, and decomposes it in each stage."""
_ROUNDING = 1e-28
"""share of the squared targets that rounding leaves of equal ones"""


class State(NamedTuple):
    """The rank's model, its copy of the common part, and what it knows of its own rows."""

    x: Vec
    """(d,) the model"""
    round: int
    """rounds since it first heard a neighbour"""
    common: Block
    """(F, 1 + r, d) mean and directions of each fold"""
    ahead: Block
    """the same, extrapolated, in the precision of messages"""
    duals: Block
    """(k, F, 1 + r, d) in the frame"""
    trust: Vec
    """(k,) in the last messages"""
    vote: Vec
    """(8,) what this rank says of the relation"""
    relation: Vec
    """(8,) what it has last agreed with its neighbours"""
    spectrum: Spectrum
    frame: Frame
    alone: Vec
    """(d,) the local baseline"""
    own: Vec
    """(8,) its first vote, from its own rows alone"""
    cooperation: float
    """probability that the task is like the others"""


@dataclass(frozen=True, slots=True)
class EmpiricalBayes(Algorithm[State]):
    r"""Empirical Bayes: each rank its own model, under a prior that all learn together; needs no settings.

    Model: x_k = kappa m + U'z_k + v_k, with z_k ~ N(0, beta I) and v_k ~ N(0, a I), both times the task's noise; the
    intercept has a variance of its own. The common mean m and the r common directions U are those of the largest
    marginal likelihood. They are found by a primal-dual method in which each edge has a dual y_kl:
    y_kl+ = P(0.9 y_kl + 3 (w_k - w_l)), w = (m, U) as it is sent, P the projection on a ball whose radius is the length
    of a typical task's gradient, times 1.2 and the trust in that neighbour; then a proximal step on the rank's
    likelihood, with the force mean_l y_kl. A screen of its own lowers the trust in remote messages, and one that is
    given multiplies it.
    The common part has F copies, and rank k adds its rows to all but copy k mod F. So it can judge that copy by its
    rows as if they were held out. Every five rounds it averages the posterior means of 45 priors around the agreed one,
    and the local baseline of l2=auto, by their evidence. That is its model. The posterior means of log a, log beta and
    kappa are its votes, which ranks gossip by a clipped mean around the median, in the first 60 rounds.

    For 'least-squares', 'logistic' and 'softmax' with up to 4,000 features; their l2 and batch have no effect. For
    classes the likelihood is expanded at the last model. It takes 60 rounds, whatever ranks send.

    Byzantine ranks: one of k neighbours has at most 1 / k of the force above, and a false vote moves the mean of the
    votes by at most 0.3 / (k + 1) beyond the honest ones. docs/empirical-bayes.md has the proofs, and what is only
    measured.

    Message: all copies and eight votes, f = F (1 + r) + 1 from d = 8 on; 36 by default.
    Ours. The model is that of Yu, Tresp and Schwaighofer, "Learning Gaussian processes from multiple tasks", ICML 2005,
    with a covariance of low rank; the bounded duals are those of 'network-lasso'.
    """

    directions: int = 4
    """r, most common directions; 0: a common mean only"""
    folds: int = 7
    """F, copies of the common part, at least 2; a prime, so that few lattices put neighbours into one fold"""

    needs: ClassVar[Needs] = Needs.EDGEWISE | Needs.UNDIRECTED | Needs.LIKELIHOOD
    planned_rounds: ClassVar[int] = ROUNDS
    least_rounds: ClassVar[int] = ROUNDS
    uses_rank_numbers: ClassVar[bool] = True
    self_contained: ClassVar[bool] = True

    def __post_init__(self) -> None:
        if not (0 <= self.directions <= 100 and 2 <= self.folds <= 100):
            raise ConfigError(
                f"'empirical-bayes' has directions={self.directions} and folds={self.folds}. "
                f"Give 0 to 100 directions and 2 to 100 folds."
            )

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of means, directions and votes."""
        return self.folds * self._rows(task) + self.message_votes(task), task.dim

    def message_votes(self, task: Task) -> int:
        """Return the number of vectors that eight votes need."""
        return -(-len(WIDTHS) // task.dim)

    def _rows(self, task: Task) -> int:
        return 1 + min(self.directions, task.dim - task.intercepts)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the local baseline, with a common part that has the rank's own level and nothing else."""
        task = cast(Likelihood, task)
        if (features := task.dim // max(task.intercepts, 1) - bool(task.intercepts)) > MOST_FEATURES:
            raise CompatibilityError(
                f"'empirical-bayes' takes up to {MOST_FEATURES:,} features, and rank {view.rank} has {features:,}. "
                f"Give it fewer, or use 'network-lasso'."
            )
        alone, variance = task.alone()
        common, slopes = np.zeros((self.folds, self._rows(task), task.dim)), task.dim - task.intercepts
        common[:, 0, slopes:] = alone[slopes:]
        own = Relation(log(variance), 0.0, 0.0, 1.0, 0.0, 0.0, 0.0, log(variance))
        spectrum = Spectrum.of(task, alone, own)
        own = informed(own, spectrum, own.spread)
        frame = Frame.of(spectrum, own, len(view.sources))
        vote = np.array(own._replace(noise=_own_noise(task, alone, variance)))
        duals, trust = np.zeros((len(view.sources), *common.shape)), np.ones(len(view.sources))
        x, ahead = alone.astype(x0.dtype), common.astype(x0.dtype)
        return State(x, 0, common, ahead, duals, trust, vote, vote, spectrum, frame, alone, vote, 0.0)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send mean and directions of each fold, and the votes."""
        d = len(state.x)
        votes = np.zeros(-(-len(WIDTHS) // d) * d, state.x.dtype, like=state.x)
        votes[: len(WIDTHS)] = state.vote
        return (*state.ahead.reshape(-1, d), *votes.reshape(-1, d))

    def acceptance(self, state: State, messages: Block) -> Vec:
        """Return the trust (k,) that this rank would have in each of ``messages`` (k, f, d) beside honest ones."""
        differences, votes = _opened(state, messages)
        return trusted(squared_distances(_into(state, differences)), 0.0, state.frame) * possible(votes)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take a primal-dual step on the common part; a stage begins with the votes and ends with the model."""
        if not view.sources:
            return state
        task, (differences, votes) = cast(Likelihood, task), _opened(state, inbox.messages)
        valid = inbox.valid & possible(votes)
        mix.reject(inbox.valid & ~valid)
        screened = (mix.trust() * valid).astype(np.float64)
        if not state.round:
            heard = screened > 0
            state = each(_begun, state, differences[heard], votes[heard], task, view) if heard.any() else state
            return state._replace(trust=screened)
        turn = state.round % STAGE
        # Votes end, because a bounded bias in each of ever more stages would have no bound.
        if not turn and state.round < ROUNDS:
            state = _agreed(state, Relation(*gossiped(state.vote, votes[screened * state.trust >= 0.5])), task)
        differences[~valid] = 0
        state = _exchanged(state, differences, screened, inbox.age >= 0, task, view.rank % self.folds)
        return _fitted(state, task, view.rank % self.folds) if turn == STAGE - 1 else state

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the trust in each neighbour, and the probability that the task is like the others."""
        return {"trust": state.trust, "cooperation": state.cooperation}


def _opened(state: State, messages: Block) -> tuple[Block, Mat]:
    """Return the own common part minus those of ``messages`` (k, f, d), and their votes (k, 8)."""
    flat, size = messages.reshape(len(messages), -1), state.ahead.size
    differences = np.subtract(state.ahead.ravel(), flat[:, :size], dtype=np.float64)
    return differences.reshape(-1, *state.ahead.shape), flat[:, size : size + len(WIDTHS)].astype(np.float64)


def _into(state: State, models: Block) -> Block:
    """Return ``models`` (..., d) in the rank's frame."""
    found: Block = state.spectrum.into(models)
    found *= state.frame.stretch
    return found


def _own_noise(task: Likelihood, alone: Vec, variance: float) -> float:
    """Return the logarithm of the variance of the noise, by a rank's own rows; it abstains if all targets are equal."""
    if not task.has_noise:
        return 0.0
    weights = alone[: task.dim - task.intercepts]
    squares = 2 * task.misfit(alone) + number(weights @ weights) / variance
    if squares <= _ROUNDING * task.misfit(np.zeros(task.dim)):
        return ABSTAIN
    return log(squares / max(task.training_rows - task.intercepts, 1))


def _begun(state: State, differences: Block, votes: Mat, task: Likelihood, view: View) -> State:
    """Begin the first stage: levels spread as those of the neighbours do, and all ranks draw the same directions."""
    relation, slopes = Relation(*gossiped(state.vote, votes)), task.dim - task.intercepts
    level = _median(np.square(differences[:, 0, 0, slopes:]).sum(axis=1)) / max(task.intercepts, 1)
    if relation.noise == ABSTAIN:  # no rank nearby has two different targets
        relation = relation._replace(noise=log(level or 1.0))
    state = _agreed(
        state, relation._replace(level=number(np.logaddexp(0, log(level or 1e-300) - relation.noise))), task
    )
    relation, common = Relation(*state.relation), state.common.copy()
    drawn = stream(view.seed, Purpose.START, NETWORK).standard_normal((slopes, common.shape[1] - 1))
    common[:, 1:, :slopes] = np.linalg.qr(drawn).Q.T * START * np.sqrt(slopes * exp(relation.spread + relation.noise))
    return state._replace(round=1, vote=state.relation, common=common, ahead=common.astype(state.x.dtype))


def _median(values: Vec) -> float:
    """Return the lower median: of two neighbours the nearer one counts."""
    return number(np.sort(values)[(len(values) - 1) // 2]) if len(values) else 0.0


def _agreed(state: State, relation: Relation, task: Likelihood) -> State:
    """Begin a stage with this relation: expand the likelihood at the model, and take the duals to the new frame."""
    relation = each(limited, relation, Relation(*state.own), task.dim, task.has_noise)
    duals = state.spectrum.back(state.duals / state.frame.stretch)
    spectrum = Spectrum.of(task, state.x.astype(np.float64), relation)
    state = state._replace(
        relation=np.array(relation, like=state.x), spectrum=spectrum, frame=Frame.of(spectrum, relation, len(duals))
    )
    return state._replace(duals=_into(state, duals))


def _exchanged(state: State, differences: Block, screened: Vec, arrived: Mask, task: Likelihood, fold: int) -> State:
    """Take one primal-dual step."""
    frame, slopes = state.frame, task.dim - task.intercepts
    own = np.concatenate((state.common, state.common[:, :1]), axis=1)
    own[:, -1, slopes:] = 0
    own, differences = _into(state, own), _into(state, differences)
    squares = squared_distances(differences)
    trust = trusted(squares, _median(squares[screened > 0]), frame) * screened
    # The dual of a missing message fades: a single lost one must not erase it.
    duals = dual_step(state.duals, differences, np.where(arrived, trust, 1.0), own[:, :-1], frame)
    step = state.spectrum.back(primal_step(own[:, :-1], own[:, -1], duals, fold, frame) / frame.stretch)
    step[:, 1:, slopes:] = 0
    common = state.common + step
    ahead = (common + step).astype(state.x.dtype)
    return state._replace(round=state.round + 1, common=common, ahead=ahead, duals=duals, trust=trust)


def _believed(typical: float, own: float) -> float:
    """Return the variance of the typical noise, as far as a rank believes it; both are given as logarithms."""
    return exp(typical if own == ABSTAIN else min(max(typical, own - log(LOUDEST)), own + log(LOUDEST)))


def _fitted(state: State, task: Likelihood, fold: int) -> State:
    """Update model and votes, by the fold that has never seen this rank's rows."""
    spectrum, relation, own = state.spectrum, Relation(*state.relation), Relation(*state.own)
    typical = each(_believed, relation.noise, own.noise)
    found = cooperating(spectrum, state.common[fold], relation, task, typical)
    alone = log_evidence_alone(spectrum, state.alone, exp(own.size - relation.spread), task, typical)
    cooperation = number(np.exp(-np.logaddexp(0.0, alone - found.log_evidence + log(ALONE / (1 - ALONE)))))
    x: Vec = state.alone + cooperation * (found.model - state.alone)
    x = x if task.has_noise else each(damped, spectrum, x, task)
    vote = informed(found.vote._replace(noise=log(found.noise), size=own.size), spectrum, relation.spread)
    vote = each(limited, vote, own, task.dim, task.has_noise)
    return state._replace(x=x.astype(state.x.dtype), vote=np.array(vote, like=x), cooperation=cooperation)
