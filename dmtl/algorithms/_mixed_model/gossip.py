"""The rounds of ``mixed-model``: flood the summaries, fit at the end of each pass, and summarise anew."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import ceil
from typing import Any, ClassVar, cast

import numpy as np

from dmtl._mixed.fit import Prior
from dmtl._mixed.own_model import OwnModel
from dmtl.algorithms._mixed_model.conclusions import Conclusions
from dmtl.algorithms._mixed_model.flooding import ProcessFlooding
from dmtl.algorithms._mixed_model.method import MixedModel
from dmtl.algorithms._mixed_model.records import Record
from dmtl.algorithms._mixed_model.session import Session
from dmtl.algorithms._mixed_model.state import NO_INFERENCE, State, keep_own_part
from dmtl.algorithms._relay.store import Store
from dmtl.core._inference import EffectRow, Inference
from dmtl.core._joint import GatherHashes, JointRounds, Member
from dmtl.core._summary import Summary
from dmtl.core.types import Algorithm, Block, Inbox, Mix, Needs, Task, Vec, View

__all__ = ["Gossip"]


@dataclass(frozen=True, eq=False)
class Gossip(Algorithm[State]):
    """The algorithm of an honest rank."""

    session: Session

    needs: ClassVar[Needs] = MixedModel.needs
    self_contained: ClassVar[bool] = True
    stackable: ClassVar[bool] = False
    _keeps_model: ClassVar[bool] = True
    _broadcasts: ClassVar[bool] = True
    """All neighbours get the same message, so another process needs it once for all its ranks."""

    def exposure(self) -> str:
        """Return nothing, since the method screens the summaries itself."""
        return ""

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of enough vectors for the slots of a message."""
        return ceil(self.session.schedule.slots * self.session.codec.record_words / task.dim), task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the model of learning alone, with the rank's own first summary."""
        session = self.session
        alone = [(session.to_classes @ own.own_tasks[view.rank].alone).astype(x0.dtype) for own in session.subsets]
        folds = [model for model, subset in zip(alone, session.subsets, strict=True) if subset.kind == "fold"]
        store = Store(session.codec, tuple(session.issue_first(view.rank)))
        has_complete = any(subset.kind == "complete" for subset in session.subsets)
        complete = NO_INFERENCE._replace(own_model=np.zeros(0)) if has_complete else None
        fold_models = np.array(folds) if folds else None
        return State(alone[0], store, 0, 0, np.ones(len(view.sources)), 0.0, NO_INFERENCE, complete, fold_models)

    def send(self, state: State, view: View) -> Block:
        """Send the same records to all neighbours."""
        message = self.pack(state.store.choose(state.sent, self.session.schedule.slots, view.round), len(state.x))
        # ``np.broadcast_to`` would take as long as the rest of this method.
        return np.ndarray((len(view.targets), *message.shape), message.dtype, message, strides=(0, *message.strides))

    def pack(self, records: list[Record], width: int) -> Block:
        """Return a message (f, ``width``) that holds these records."""
        return self.session.codec.pack(records, self.session.schedule.slots, width)

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Keep the new authentic records; at the end of a pass, fit."""
        session = self.session
        schedule = session.schedule
        if state.passes >= schedule.passes:
            return state
        sent = min(state.sent + schedule.slots, len(state.store.records))
        arrived = session.receive(view.rank, inbox, state.store.headers)
        state = state._replace(store=state.store.add(arrived) if arrived else state.store, sent=sent)
        # A rank that returns after its death skips the passes that it has missed.
        passes = schedule.count_passes_ending(view.round)
        if passes <= state.passes:
            return state
        conclusions = session.conclude_all(view.rank, state.store.records, passes)
        return self.end_pass([Member(self, task, view)], [state], passes, conclusions)[0]

    def end_pass(
        self,
        members: Sequence[Member],
        states: Sequence[State],
        passes: int,
        of_subsets: Iterable[Conclusions | list[Vec]],
    ) -> list[State]:
        """Return the states after so many ``passes``, of ranks that have the same conclusions about each subset.

        In the last pass, the finished models of the members may stand for the conclusions about a fold.
        """
        session = self.session
        is_last = passes == session.schedule.passes
        ranks = [member.view.rank for member in members]
        after = [state._replace(passes=passes) for state in states]
        versions: list[list[tuple[Summary, ...]]] = [[] for _ in members]
        issues = not is_last
        for index, conclusions in enumerate(of_subsets):
            if isinstance(conclusions, list):
                after = [
                    self._keep_fold_model(state, index, model) for state, model in zip(after, conclusions, strict=True)
                ]
                continue
            issues &= index > 0 or conclusions.fit is not None
            posteriors = session.fit_own(session.subsets[index], conclusions, ranks, passes)
            for at, ((algorithm, _, view), posterior) in enumerate(zip(members, posteriors, strict=True)):
                after[at] = self._learn(after[at], index, conclusions, posterior and posterior[1], view)
                if issues and view.rank in session.first_summaries:
                    versions[at].append(algorithm.summarise(view.rank, index, posterior))
        if is_last:
            return [state._replace(store=Store(session.codec), sent=0) for state in after]
        for at, rank in enumerate(ranks):
            for summaries in zip(*versions[at], strict=True):
                after[at] = after[at]._replace(store=after[at].store.add(session.issue(rank, summaries, passes)))
        return after

    def _learn(self, state: State, index: int, conclusions: Conclusions, own: OwnModel | None, view: View) -> State:
        """Return the state with what the rank takes from the fit of the subset at ``index``."""
        session = self.session
        kind = session.subsets[index].kind
        if kind == "all":
            state = state._replace(trust=np.array([conclusions.weight_of(source) for source in view.sources]))
        if own is None or conclusions.fit is None:
            return state
        has_company = len(conclusions.fit.used) > 1 or any(map(conclusions.weight_of, view.sources))
        if has_company or session.design.is_classical:
            model = (session.to_classes @ own.model).astype(state.x.dtype)
            if kind == "all":
                state = state._replace(x=model, cooperation=own.cooperation)
            elif kind == "fold":
                state = self._keep_fold_model(state, index, model)
        if kind == "fold" or state.passes < session.schedule.passes:
            return state
        inference = conclusions.report(view.rank, own)
        if kind == "all":
            keeps_all = session.keeps_population(view.rank, conclusions)
            return state._replace(inference=inference if keeps_all else keep_own_part(inference, view.rank))
        errors = inference.effect_table[:, EffectRow._fields.index("error")]
        if len(errors) and np.isinf(errors).all():
            return state
        inference = inference if len(state.inference.mean) else keep_own_part(inference, view.rank)
        return state._replace(complete=inference._replace(own_model=session.to_classes @ own.model))

    def _keep_fold_model(self, state: State, index: int, model: Vec) -> State:
        if state.fold_models is None:
            return state
        fold_models = state.fold_models.copy()
        fold_models[index - len(self.session.subsets)] = model  # The folds are the last subsets.
        return state._replace(fold_models=fold_models)

    def summarise(self, rank: int, index: int, posterior: tuple[Prior, OwnModel] | None) -> tuple[Summary, ...]:
        """Return the rank's summary of a subset for a later pass; only an equivocating rank has several."""
        subset = self.session.subsets[index]
        if posterior and (shared := subset.find_shared(rank)):
            return (shared.summarise(posterior[0], posterior[1].model),)
        return (subset.summarise_first(rank),)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the weight of each neighbour's summary, and the probability that the task is like the others."""
        return {"trust": state.trust, "cooperation": state.cooperation}

    def _inference(self, state: State, task: Task) -> Inference | None:
        complete = state.complete if state.complete and len(state.complete.own_covariance) else None
        return state.inference._replace(complete=complete) if len(state.inference.own_covariance) else None

    def _joint_rounds(self) -> type[JointRounds] | None:
        return ProcessFlooding if self.session.schedule.is_joint else None

    def _count_messages(self, rounds: int) -> int:
        """Where processes relay, a link stands for one message for each summary and pass."""
        schedule = self.session.schedule
        if not schedule.is_joint:
            return rounds
        return min(max(rounds - schedule.delay, 0) // schedule.period, schedule.passes) * self.session.selection.count

    def _shorten_final(self, state: State) -> State | None:
        passes = self.session.schedule.passes
        if state.passes == passes:
            return state._replace(passes=passes + 1, inference=cast(Inference, None), complete=None)
        return state if state.passes < passes else None

    def _resume(self, states: Mapping[int, State], gather: GatherHashes) -> None:
        saved = {rank: state.store.find_first_letter(rank) for rank, state in states.items()}
        self.session.codec.seals.restore(saved, gather)
