"""The rounds of ``empirical-bayes`` with sealed=true, in which ranks relay records and evaluate them on their rows.

A record holds a rank's slopes and z-scores. The first is sealed by a hash before round 0, and the rank renews it twice.
These three versions are its editions, and a stage is the run of rounds that belongs to one edition. Records have O(p)
numbers, and a message has three records. For tasks with few features a message begins with that of the primal-dual
method, which runs alongside. For wide tasks it begins with the rank's local model, by which a screen can judge the
sender. For large classifiers that trust the majority it begins with the message of ``side_gossip``.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl.algorithms._alone import fit_alone
from dmtl.algorithms._relay.seal import SIGNATURE_BYTES, Author, Seals
from dmtl.algorithms.auto.adaptive_gossip.method import AdaptiveGossip
from dmtl.algorithms.auto.adaptive_gossip.method import State as GossipState
from dmtl.algorithms.auto.baseline_check import choose_share, validate_fit
from dmtl.algorithms.auto.empirical_bayes.encoding import FoldEncoding
from dmtl.algorithms.auto.empirical_bayes.judging import Judge, SealedModel
from dmtl.algorithms.auto.empirical_bayes.method import (
    ROUNDS,
    EmpiricalBayes,
    UnhedgedBayes,
    compute_log_bayes_factor,
    count_features,
)
from dmtl.algorithms.auto.empirical_bayes.method import State as PrimalDualState
from dmtl.algorithms.auto.empirical_bayes.records import (
    EDITIONS,
    HEADER_LENGTH,
    MAX_ORIGINS,
    RECORDS_PER_MESSAGE,
    Store,
    count_record_numbers,
    decode_letter,
    encode_payload,
    encode_record,
)
from dmtl.algorithms.auto.empirical_bayes.side_gossip import (
    GOSSIP_VECTORS,
    can_afford_gossip,
    discount_model,
    is_large_classifier,
    step_behind_median,
)
from dmtl.core._inference import Caution
from dmtl.core._joint import GatherHashes
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Needs, Task, Vec, View
from dmtl.stats.mixed.own_task import MIN_ARRIVED_SHARE

MAX_PRIMAL_DUAL_FEATURES = 128
"""Up to this number of features the primal-dual method runs too. It decomposes matrices of all pairs of features."""
EDITION_ROUNDS = ROUNDS // EDITIONS
_MAX_SOFTMAX_SHARE = 0.8
"""The largest weight of a model of many classes beside a cross-validated baseline. Such a model is overconfident."""


class State(NamedTuple):
    """The rank's model, the records that it holds, and the estimates that rest on them."""

    x: Vec
    alone: Vec
    """(d,) The model of the rank's own rows: the baseline of a wide classifier, and otherwise a ridge."""
    store: Store
    steps: Mat
    """(editions, p c) The contribution of the rank's rows to the slopes of each of its records."""
    sealed: SealedModel
    editions: int
    """A value that changes with the records behind the model, ``_sum_editions`` plus 1, or 0 until the last stage ends.
    """
    trust: Vec
    primal_dual: PrimalDualState | None
    caution: int = Caution.UNSTATED.value
    gossip: GossipState | None = None


@dataclass(frozen=True, eq=False)
class Sealed(Algorithm[State]):
    """The algorithm with sealed records, for all ranks of one process.

    The planner fills its dictionaries before round 0.
    """

    primal_dual: EmpiricalBayes
    seals: Seals
    authors: dict[int, Author] = field(default_factory=dict)
    first_records: dict[int, Vec] = field(default_factory=dict)
    """The sealed record of each rank of this process that sends records."""
    has_primal_dual: bool = True
    shares_rows: bool = False
    gossip: AdaptiveGossip | None = None
    """The gossip that takes the place of the primal-dual method for large classifiers."""
    liars: set[int] = field(default_factory=set)
    """The simulated attackers that have sealed the false model of an attack, and sign it again in each edition."""

    needs: ClassVar[Needs] = EmpiricalBayes.needs
    least_rounds: ClassVar[int] = ROUNDS
    self_contained: ClassVar[bool] = True
    stackable: ClassVar[bool] = False

    @classmethod
    def from_method(cls, method: EmpiricalBayes, seals: Seals, task: Task, shares_rows: bool) -> Sealed:
        """Return the algorithm with the settings of ``method`` for tasks of this size."""
        # ``Judge`` weighs the primal-dual model against learning alone, so that model needs no hedging of its own.
        primal_dual = UnhedgedBayes(method.directions, method.folds, trust_majority=method.trust_majority)
        if method.trust_majority and not shares_rows and is_large_classifier(task):
            return cls(primal_dual, seals, has_primal_dual=False, gossip=AdaptiveGossip())
        return cls(
            primal_dual,
            seals,
            has_primal_dual=count_features(task) <= MAX_PRIMAL_DUAL_FEATURES,
            shares_rows=shares_rows,
        )

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of a message, which holds a model or that of the side method, and then the records."""
        leading_vector_count = self.primal_dual.message_shape(task)[0] if self.has_primal_dual else 1
        if self.gossip:
            leading_vector_count = GOSSIP_VECTORS
        return leading_vector_count + _count_record_vectors(count_record_numbers(task), task.dim), task.dim

    def message_votes(self, task: Task) -> int:
        """Return the number of vectors of votes and records."""
        vote_vector_count = self.has_primal_dual * self.primal_dual.message_votes(task) + bool(self.gossip)
        return vote_vector_count + _count_record_vectors(count_record_numbers(task), task.dim)

    def _choose_encoding(self, task: Task) -> FoldEncoding:
        encoding = self.primal_dual._choose_encoding(task)
        records = RECORDS_PER_MESSAGE, count_record_numbers(task), SIGNATURE_BYTES
        return replace(encoding, shape=self.message_shape(task), folds=self._message_folds(), records=records)

    def _message_folds(self) -> int:
        return self.has_primal_dual * self.primal_dual.folds

    def acceptance(self, state: State, messages: Block) -> Vec:
        """Return the primal-dual method's trust in the ``messages``, or ones if that method does not run."""
        return self.primal_dual.acceptance(state.primal_dual, messages) if state.primal_dual else np.ones(len(messages))

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the local model. The store is empty, so that a checkpoint may give it any length."""
        primal_dual = self.primal_dual.init(x0, task, view) if self.has_primal_dual else None
        local_model = primal_dual.alone if primal_dual else _fit_local_model(cast(Likelihood, task))
        store = Store(np.zeros((0, count_record_numbers(task)), np.float32), np.zeros(0, np.int64))
        steps = np.zeros((EDITIONS, task.dim))
        if view.rank in self.first_records:
            steps[0] = self.first_records[view.rank][HEADER_LENGTH : HEADER_LENGTH + task.dim]
        sealed_model = SealedModel(local_model, 0.0, 0.0, -1)
        is_affordable = can_afford_gossip(cast(Likelihood, task).training_rows, count_features(task))
        return State(
            local_model.astype(x0.dtype),
            local_model,
            store,
            steps,
            sealed_model,
            0,
            np.ones(len(view.sources)),
            primal_dual,
            gossip=self.gossip.init(x0, task, view) if self.gossip and is_affordable else None,
        )

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send all neighbours the same message, which ends with the records that have been sent least often."""
        leading_vectors = self.primal_dual.send(state.primal_dual, view) if state.primal_dual else (state.x,)
        if self.gossip:
            leading_vectors = self.gossip.send(state.gossip, view) if state.gossip else (state.x, 0 * state.x)
        store = self._get_initialised_store(state, view)
        return (*leading_vectors, *_pack_records(store.records[store.choose_next_records()], state.x))

    def _get_initialised_store(self, state: State, view: View) -> Store:
        """Return the state's store, with the rank's own first record added if the store has not been used yet."""
        if len(state.store.sent) or state.editions or view.rank not in self.first_records:
            return state.store
        return state.store.add([self.first_records[view.rank]], self.seals)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Store the new authentic records. At the end of a stage, renew the rank's own record or its model."""
        if state.primal_dual:
            primal_dual = self.primal_dual.step(state.primal_dual, inbox, mix, task, view)
            model = state.x if state.sealed.records >= 0 else primal_dual.x
            state = state._replace(x=model, primal_dual=primal_dual)
        record_length = count_record_numbers(task)
        record_vectors = inbox.messages[:, -_count_record_vectors(record_length, task.dim) :]
        # A rank whose rows differ from those of its neighbours has no trust in their models, and needs their records.
        is_accepted = inbox.valid if state.primal_dual or not view.sources else mix.trust() > 0
        if self.gossip and state.gossip and view.round < ROUNDS:
            state = state._replace(
                gossip=step_behind_median(self.gossip, state.gossip, inbox.messages, is_accepted & inbox.valid, task)
            )
        senders = np.flatnonzero(is_accepted)
        senders = np.roll(senders, -np.searchsorted(np.array(view.sources)[senders], view.rank))
        candidates = [
            record_vectors[row].reshape(-1)[slot * record_length :][:record_length]
            for slot in range(RECORDS_PER_MESSAGE)
            for row in senders
        ]
        store = self._get_initialised_store(state, view).mark_as_sent().add(candidates, self.seals)
        trust = state.primal_dual.trust if state.primal_dual else is_accepted.astype(np.float64)
        state = state._replace(store=store, trust=trust)
        stage_count, round_in_stage = divmod(view.round + 1, EDITION_ROUNDS)
        if round_in_stage or state.editions == _sum_editions(store) + 1:
            return state
        return self._end_stage(state, stage_count, cast(Likelihood, task), view)

    def _end_stage(self, state: State, stage_count: int, task: Likelihood, view: View) -> State:
        """Return the state at the end of a stage, with the rank's next record or, after the last, its final model.

        A rank issues no further record if it sends none, has received none, or shares its rows with the other tasks.
        """
        first_records, latest_records = state.store.get_first_and_latest(excluded_origin=view.rank)
        caution = self._choose_caution(len(first_records) + 1)
        judge = Judge(task, state.alone, self.shares_rows)
        steps = state.steps[state.steps.any(axis=1), : judge.rows.y.shape[1] * len(judge.rows.power)]
        if state.sealed.records != len(first_records) and (stage_count >= EDITIONS or state.sealed.records < 0):
            sealed_model = judge.fit_sealed_model(first_records, view)
            state = state._replace(x=sealed_model.model.astype(state.x.dtype), sealed=sealed_model)
        if stage_count >= EDITIONS:
            rival = None
            if state.primal_dual and state.primal_dual.round:
                fold = view.rank % self.primal_dual.folds
                rival = state.primal_dual.x, compute_log_bayes_factor(state.primal_dual, task, fold)[1]
            gossip_share = 0.0
            if self.gossip and state.gossip and 2 * state.gossip.updates > ROUNDS:
                log_factor, gossip_share = judge.assess_common_mean(first_records)
                rival = discount_model(self.gossip, state.gossip, state.sealed.model, task), log_factor
            model = judge.fit_final_model(state.sealed, first_records, latest_records, steps, rival, view)
            if _is_classifier(task):
                model = _check_against_baseline(model, judge, first_records, task, view)
            if caution == Caution.UNSCREENED:
                model = judge.adopt_unseen_effects(model, first_records, latest_records)
                if rival and gossip_share:
                    model = model + gossip_share * (judge.limit_gossip_model(state.sealed, rival[0]) - model)
                    caution = Caution.GOSSIP
            edition_sum = _sum_editions(state.store) + 1
            return state._replace(x=model.astype(state.x.dtype), editions=edition_sum, caution=caution.value)
        if view.rank not in self.first_records or not len(first_records) or self.shares_rows:
            return state
        common_slopes, step = judge.refine_slopes(first_records, latest_records, steps, view)
        all_steps = state.steps.copy()
        all_steps[stage_count, : len(step)] = step
        slopes: Vec = common_slopes + step
        if stage_count == EDITIONS - 1 and caution == Caution.UNSCREENED:
            slopes = judge.add_shared_effects(
                slopes, state.sealed.model, np.vstack((first_records, self.first_records[view.rank]))
            )
        z_scores = judge.refine_z_scores(latest_records)
        if view.rank in self.liars:
            slopes, z_scores = np.split(self.first_records[view.rank][HEADER_LENGTH:], [task.dim])
        record = self.issue_record(view.rank, stage_count, task, slopes, z_scores)
        return state._replace(store=state.store.add([record], self.seals), steps=all_steps)

    def _choose_caution(self, author_count: int) -> Caution:
        """Return the reason why the rank limits its model's move towards those of other tasks.

        It is ``ASKED`` without trust_majority, ``CUT`` if ``author_count``, the number of authors whose records have
        arrived, is too low, and otherwise ``UNSCREENED``.
        """
        if not self.primal_dual.trust_majority:
            return Caution.ASKED
        is_cut_off = author_count < MIN_ARRIVED_SHARE * min(len(self.seals.origins), MAX_ORIGINS)
        return Caution.CUT if is_cut_off else Caution.UNSCREENED

    def _get_caution(self, state: State) -> Caution:
        return Caution(state.caution)

    def issue_record(self, rank: int, edition: int, task: Task, slopes: Vec, z_scores: Vec) -> Vec:
        """Return a sealed or signed record with these ``slopes`` and ``z_scores``, for a rank of this process."""
        return encode_record(self.seals.issue(self.authors[rank], encode_payload(task, slopes, z_scores), edition))

    def _resume(self, states: Mapping[int, State], gather: GatherHashes) -> list[int]:
        """Take each rank's first record from its saved state, and restore the hashes that seal these records."""
        for rank in self.first_records.keys() & states.keys():
            if len(states[rank].store.sent):
                self.first_records[rank] = states[rank].store.records[0]
        self.seals.restore({rank: decode_letter(record) for rank, record in self.first_records.items()}, gather)
        return [
            rank
            for rank, state in states.items()
            if any(
                letter and letter.origin == rank and not self.seals.is_authentic(letter)
                for letter in map(decode_letter, state.store.records)
            )
        ]

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the trust in each neighbour, and the probability that the task is like some others."""
        cooperation = state.primal_dual.cooperation if state.primal_dual else state.sealed.cooperation
        return {"trust": state.trust, "cooperation": cooperation}

    def _count_spared_vectors(self, rank: int, task: Task) -> int:
        """Return the number of vectors of records in a message if the rank has sealed a false model, or else 0."""
        return _count_record_vectors(count_record_numbers(task), task.dim) if rank in self.liars else 0

    def _has_fresh_records(self, view: View) -> bool:
        """Return whether this is the third round of a stage, by which the neighbours' new records have arrived."""
        return view.round % EDITION_ROUNDS == 2 and view.round < ROUNDS

    def _list_latest_records(self, state: State) -> dict[int, tuple[int, Vec]]:
        """Return the edition and the slopes (d,) of each author's latest record, by the author's rank."""
        slopes = state.store.records[:, HEADER_LENGTH : HEADER_LENGTH + len(state.x)].astype(np.float64)
        editions = state.store.records[:, 1].astype(np.int64).tolist()
        return dict(zip(state.store.origins.tolist(), zip(editions, slopes, strict=True), strict=True))

    def _forge_records(self, state: State, slopes: Vec | None, relays: bool, task: Task, view: View) -> Mat:
        """Return the last vectors of a Byzantine rank's message, which hold up to three records.

        They are taken from its first record, a new one with ``slopes`` unless that is None, and those of others if
        ``relays``.
        """
        store = state.store
        own_records = [self.first_records[view.rank]] if view.rank in self.first_records else []
        if own_records and slopes is not None:
            edition = min(view.round // EDITION_ROUNDS, EDITIONS - 1)
            own_records.append(
                self.issue_record(view.rank, edition, task, slopes, own_records[0][HEADER_LENGTH + task.dim :])
            )
        relayed_records = [
            store.records[index]
            for index in store.choose_next_records()
            if relays and store.origins[index] != view.rank
        ]
        # Later in a stage the relayed records come first, because the rank's own need to be sent only once.
        records = (
            [*relayed_records, *own_records] if view.round % EDITION_ROUNDS > 2 else [*own_records, *relayed_records]
        )
        return _pack_records(np.array(records[:RECORDS_PER_MESSAGE]).reshape(-1, count_record_numbers(task)), state.x)

    def _shorten_final(self, state: State) -> State:
        """Return the state to be saved at the end of a run, without any records if the last stage has ended."""
        if not state.editions:
            return state
        return state._replace(store=Store(state.store.records[:0], state.store.sent[:0]), editions=1)


def _is_classifier(task: Likelihood) -> bool:
    rows = task._get_observations(keeps_sparse=True)
    return rows is not None and rows.family in ("bernoulli", "categorical")


def _fit_local_model(task: Likelihood) -> Vec:
    """Return the model (d,) at which a wide task starts. A classifier's ridge would need a fit for every strength."""
    return fit_alone([task])[0].model if _is_classifier(task) else task.alone()[0]


def _check_against_baseline(model: Vec, judge: Judge, first_records: Mat, task: Likelihood, view: View) -> Vec:
    """Return a classifier's ``model`` (d,), moved back to its baseline as far as that predicts held-out rows better."""
    (baseline,) = fit_alone([task])
    if baseline.held_out_loss == np.inf or not judge.rows.is_informative:
        return model

    def validate(lead: float) -> float:
        return validate_fit(task, baseline.held_out_loss, judge.make_sealed_refit(first_records, view), lead)

    share = choose_share(task, judge.read_classifiers(first_records), validate)
    if task.intercepts > 2:
        share *= _MAX_SOFTMAX_SHARE
    return model + (1 - share) * (baseline.model - model)


def _count_record_vectors(record_length: int, d: int) -> int:
    """Return the number of vectors of length ``d`` that the records of one message occupy."""
    return -(-RECORDS_PER_MESSAGE * record_length // d)


def _pack_records(records: Mat, model: Vec) -> Mat:
    """Return the last vectors of a message with these ``records``, in the length and precision of a ``model``."""
    vectors = np.zeros((_count_record_vectors(records.shape[1], len(model)), len(model)), model.dtype)
    vectors.reshape(-1)[: records.size] = records.ravel()
    return vectors


def _sum_editions(store: Store) -> int:
    """Return the sum of the edition plus 1 over all records, which grows with each new record."""
    return int((store.records[:, 1] + 1).sum())
