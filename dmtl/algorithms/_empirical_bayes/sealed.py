"""The rounds of ``empirical-bayes`` with sealed=true: relay records, renew the own one twice, and let own rows judge.

Records have O(p) numbers, and a message has three. For narrow tasks it begins with the message of the primal-dual
method, which runs alongside; for wide ones with the rank's local model, on which a screen can judge the sender.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, ClassVar, NamedTuple, cast

import numpy as np

from dmtl._mixed.own_task import ENOUGH_ARRIVED
from dmtl.algorithms._empirical_bayes.judging import Judge, SealedModel
from dmtl.algorithms._empirical_bayes.method import ROUNDS, EmpiricalBayes, compute_log_bayes_factor, count_features
from dmtl.algorithms._empirical_bayes.method import State as PrimalDualState
from dmtl.algorithms._empirical_bayes.records import (
    EDITIONS,
    HEADER,
    MOST_ORIGINS,
    SLOTS,
    FormerSeals,
    Store,
    count_numbers,
    read_letter,
    write_payload,
    write_record,
)
from dmtl.algorithms._relay.seal import Author, Seals
from dmtl.core._inference import Caution
from dmtl.core._joint import GatherHashes
from dmtl.core.likelihood import Likelihood
from dmtl.core.types import Algorithm, Block, Inbox, Mat, Mix, Needs, Task, Vec, View

__all__ = ["Sealed", "State"]

NARROW = 128
"""Up to so many features the primal-dual method runs too. It decomposes matrices of all pairs of features."""
STAGE = ROUNDS // EDITIONS


class State(NamedTuple):
    """The rank's model, the records that it holds, and what it has concluded from them."""

    x: Vec
    alone: Vec
    """(d,) the local ridge"""
    store: Store
    steps: Mat
    """(editions, p c) what its rows have added to each of its records"""
    sealed: SealedModel
    editions: int
    """sum over the records on which the model rests, of one more than their edition; 0 before the last stage ends"""
    trust: Vec
    primal_dual: PrimalDualState | None
    caution: int = Caution.UNSTATED.value


@dataclass(frozen=True, eq=False)
class Sealed(Algorithm[State]):
    """The algorithm of the ranks of one process. The planner fills its dictionaries before round 0."""

    primal_dual: EmpiricalBayes
    seals: Seals
    authors: dict[int, Author] = field(default_factory=dict)
    first_records: dict[int, Vec] = field(default_factory=dict)
    """of those ranks of this process that send any"""
    has_primal_dual: bool = True
    shares_rows: bool = False

    needs: ClassVar[Needs] = EmpiricalBayes.needs
    least_rounds: ClassVar[int] = ROUNDS
    self_contained: ClassVar[bool] = True
    stackable: ClassVar[bool] = False

    @classmethod
    def for_task(cls, method: EmpiricalBayes, seals: Seals, task: Task, shares_rows: bool) -> Sealed:
        """Return the algorithm with the settings of ``method`` for tasks of this size."""
        # The judge of the records weighs the primal-dual result against learning alone, so it needs no second hedge.
        primal_dual = EmpiricalBayes(
            method.directions, method.folds, trust_majority=method.trust_majority, hedged=False
        )
        return cls(primal_dual, seals, has_primal_dual=count_features(task) <= NARROW, shares_rows=shares_rows)

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of the leading vectors and of the records."""
        leading = self.primal_dual.message_shape(task)[0] if self.has_primal_dual else 1
        return leading + _count_record_vectors(count_numbers(task), task.dim), task.dim

    def message_votes(self, task: Task) -> int:
        """Return the number of vectors of votes and records."""
        votes = self.has_primal_dual * self.primal_dual.message_votes(task)
        return votes + _count_record_vectors(count_numbers(task), task.dim)

    def _message_folds(self) -> int:
        return self.has_primal_dual * self.primal_dual.folds

    def acceptance(self, state: State, messages: Block) -> Vec:
        """Return the trust of the primal-dual method; records are judged by the rank's rows."""
        return self.primal_dual.acceptance(state.primal_dual, messages) if state.primal_dual else np.ones(len(messages))

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the local ridge. The store is empty, so that a checkpoint may give it any length."""
        primal_dual = self.primal_dual.init(x0, task, view) if self.has_primal_dual else None
        alone = primal_dual.alone if primal_dual else cast(Likelihood, task).alone()[0]
        store = Store(np.zeros((0, count_numbers(task)), np.float32), np.zeros(0, np.int64))
        steps = np.zeros((EDITIONS, task.dim))
        if view.rank in self.first_records:
            steps[0] = self.first_records[view.rank][HEADER : HEADER + task.dim]
        sealed = SealedModel(alone, 0.0, 0.0, -1)
        return State(alone.astype(x0.dtype), alone, store, steps, sealed, 0, np.ones(len(view.sources)), primal_dual)

    def send(self, state: State, view: View) -> tuple[Vec, ...]:
        """Send the same to all neighbours."""
        leading = self.primal_dual.send(state.primal_dual, view) if state.primal_dual else (state.x,)
        store = self._open_store(state, view)
        return (*leading, *_pack(store.records[store.choose()], state.x))

    def _open_store(self, state: State, view: View) -> Store:
        """Return the store, which begins with the rank's own first record."""
        if len(state.store.sent) or state.editions or view.rank not in self.first_records:
            return state.store
        return state.store.add([self.first_records[view.rank]], self.seals)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Keep the new authentic records; at the end of a stage, renew the own record or the model."""
        if state.primal_dual:
            primal_dual = self.primal_dual.step(state.primal_dual, inbox, mix, task, view)
            model = state.x if state.sealed.records >= 0 else primal_dual.x
            state = state._replace(x=model, primal_dual=primal_dual)
        length = count_numbers(task)
        tails = inbox.messages[:, -_count_record_vectors(length, task.dim) :]
        # A rank whose rows differ from those of its neighbours has no trust in their models, and needs their records.
        is_heard = inbox.valid if state.primal_dual or not view.sources else mix.trust() > 0
        senders = np.flatnonzero(is_heard)
        senders = np.roll(senders, -np.searchsorted(np.array(view.sources)[senders], view.rank))
        candidates = [tails[row].reshape(-1)[slot * length :][:length] for slot in range(SLOTS) for row in senders]
        store = self._open_store(state, view).count_message().add(candidates, self.seals)
        trust = state.primal_dual.trust if state.primal_dual else is_heard.astype(np.float64)
        state = state._replace(store=store, trust=trust)
        stages, rounds = divmod(view.round + 1, STAGE)
        if rounds or state.editions == _sum_editions(store) + 1:
            return state
        return self._end_stage(state, stages, cast(Likelihood, task), view)

    def _end_stage(self, state: State, stages: int, task: Likelihood, view: View) -> State:
        first, latest = state.store.pair(without=view.rank)
        caution = self._choose_caution(len(first) + 1)
        judge = Judge(task, state.alone, self.shares_rows, isinstance(self.seals, FormerSeals))
        steps = state.steps[state.steps.any(axis=1), : judge.rows.y.shape[1] * len(judge.rows.power)]
        if state.sealed.records != len(first) and (stages >= EDITIONS or state.sealed.records < 0):
            sealed = judge.conclude_sealed(first, view)
            state = state._replace(x=sealed.model.astype(state.x.dtype), sealed=sealed)
        if stages >= EDITIONS:
            rival = None
            if state.primal_dual and state.primal_dual.round:
                fold = view.rank % self.primal_dual.folds
                rival = state.primal_dual.x, compute_log_bayes_factor(state.primal_dual, task, fold)[1]
            model = judge.conclude(state.sealed, first, latest, steps, rival, view)
            if caution == Caution.UNSCREENED:
                model = judge.adopt_unseen(model, first, latest)
            editions = _sum_editions(state.store) + 1
            return state._replace(x=model.astype(state.x.dtype), editions=editions, caution=caution.value)
        if view.rank not in self.first_records or not len(first) or self.shares_rows:
            return state
        common, step = judge.refine(first, latest, steps, view)
        all_steps = state.steps.copy()
        all_steps[stages, : len(step)] = step
        slopes: Vec = common + step
        if stages == EDITIONS - 1 and caution == Caution.UNSCREENED:
            slopes = judge.offer_unseen(slopes, state.sealed.model, np.vstack((first, self.first_records[view.rank])))
        record = self.issue(view.rank, stages, task, slopes, judge.refine_z_scores(latest))
        return state._replace(store=state.store.add([record], self.seals), steps=all_steps)

    def _choose_caution(self, arrived: int) -> Caution:
        if not self.primal_dual.trust_majority:
            return Caution.ASKED
        is_cut_off = arrived < ENOUGH_ARRIVED * min(len(self.seals.origins), MOST_ORIGINS)
        return Caution.CUT if is_cut_off else Caution.UNSCREENED

    def _get_caution(self, state: State) -> Caution:
        return Caution(state.caution)

    def issue(self, rank: int, edition: int, task: Task, slopes: Vec, z_scores: Vec) -> Vec:
        """Return a record of a rank of this process."""
        return write_record(self.seals.issue(self.authors[rank], write_payload(task, slopes, z_scores), edition))

    def _resume(self, states: Mapping[int, State], gather: GatherHashes) -> None:
        for rank in self.first_records.keys() & states.keys():
            if len(states[rank].store.sent):
                self.first_records[rank] = states[rank].store.records[0]
        self.seals.restore({rank: read_letter(record) for rank, record in self.first_records.items()}, gather)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the trust in each neighbour, and the probability that the task is like some others."""
        cooperation = state.primal_dual.cooperation if state.primal_dual else state.sealed.cooperation
        return {"trust": state.trust, "cooperation": cooperation}

    def _exposes_equivocation(self) -> bool:
        return not isinstance(self.seals, FormerSeals)

    def _has_just_heard_neighbours(self, view: View) -> bool:
        return view.round % STAGE == 2 and view.round < ROUNDS

    def _list_latest(self, state: State) -> dict[int, tuple[int, Vec]]:
        slopes = state.store.records[:, HEADER : HEADER + len(state.x)].astype(np.float64)
        editions = state.store.records[:, 1].astype(np.int64).tolist()
        return dict(zip(state.store.origins.tolist(), zip(editions, slopes, strict=True), strict=True))

    def _forge_records(self, state: State, slopes: Vec | None, relays: bool, task: Task, view: View) -> Mat:
        store = state.store
        own = [self.first_records[view.rank]] if view.rank in self.first_records else []
        if own and slopes is not None:
            edition = min(view.round // STAGE, EDITIONS - 1)
            own.append(self.issue(view.rank, edition, task, slopes, own[0][HEADER + task.dim :]))
        others = [store.records[place] for place in store.choose() if relays and store.origins[place] != view.rank]
        # Once is enough for its own records where it has others to relay.
        records = [*others, *own] if view.round % STAGE > 2 else [*own, *others]
        return _pack(np.array(records[:SLOTS]).reshape(-1, count_numbers(task)), state.x)

    def _shorten_final(self, state: State) -> State:
        """Leave the records of other sites out of the folder of a finished run."""
        if not state.editions:
            return state
        return state._replace(store=Store(state.store.records[:0], state.store.sent[:0]), editions=1)


def _count_record_vectors(length: int, d: int) -> int:
    return -(-SLOTS * length // d)


def _pack(records: Mat, model: Vec) -> Mat:
    """Return the last vectors of a message with these ``records``, in the length and precision of a ``model``."""
    vectors = np.zeros((_count_record_vectors(records.shape[1], len(model)), len(model)), model.dtype)
    vectors.reshape(-1)[: records.size] = records.ravel()
    return vectors


def _sum_editions(store: Store) -> int:
    return int((store.records[:, 1] + 1).sum())
