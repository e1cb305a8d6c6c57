"""The rounds of ``mixed-model``: flood the summaries, fit at the end of each pass, and summarise anew."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil
from typing import Any, ClassVar, cast

import numpy as np

from dmtl._mixed.fit import Prior
from dmtl._mixed.own_model import OwnModel
from dmtl.algorithms._mixed.conclusions import Conclusions
from dmtl.algorithms._mixed.flooding import ProcessFlooding
from dmtl.algorithms._mixed.records import Record
from dmtl.algorithms._mixed.session import Session
from dmtl.algorithms._mixed.state import NO_INFERENCE, State, keep_own_part
from dmtl.algorithms._mixed.store import Store
from dmtl.core._inference import Inference
from dmtl.core._joint import GatherHashes, JointRounds
from dmtl.core.types import Algorithm, Block, Inbox, Mix, Needs, Task, Vec, View

__all__ = ["NEEDS", "Gossip"]

NEEDS = Needs.UNDIRECTED | Needs.UNSCREENED | Needs.LIKELIHOOD


@dataclass(frozen=True, eq=False)
class Gossip(Algorithm[State]):
    """The algorithm of an honest rank."""

    session: Session

    needs: ClassVar[Needs] = NEEDS
    self_contained: ClassVar[bool] = True
    stackable: ClassVar[bool] = False
    _keeps_model: ClassVar[bool] = True

    def exposure(self) -> str:
        """Return nothing, since the method screens the summaries itself."""
        return ""

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return the shape of enough vectors for the slots of a message."""
        return ceil(self.session.schedule.slots * self.session.codec.record_words / task.dim), task.dim

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start at the model of learning alone, with the rank's own first summary."""
        session = self.session
        model = session.to_classes @ session.own_tasks[view.rank].alone
        store = Store(session.codec, tuple(session.issue_first(view.rank)))
        return State(model.astype(x0.dtype), store, 0, 0, np.ones(len(view.sources)), 0.0, NO_INFERENCE)

    def send(self, state: State, view: View) -> Block:
        """Send the same records to all neighbours."""
        message = self.pack(state.store.choose(state.sent, self.session.schedule.slots, view.round), len(state.x))
        # ``np.broadcast_to`` would take as long as the rest of this method.
        return np.ndarray((len(view.targets), *message.shape), message.dtype, message, strides=(0, *message.strides))

    def pack(self, records: list[Record], width: int) -> Block:
        """Return a message (f, ``width``) that holds these records."""
        codec = self.session.codec
        message = np.zeros(ceil(self.session.schedule.slots * codec.record_words / width) * width, codec.dtype)
        if records:
            np.concatenate([record.words for record in records], out=message[: len(records) * codec.record_words])
        return message.reshape(-1, width)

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
        conclusions = session.conclude(view.rank, state.store.records, passes)
        (posterior,) = session.fit_own(conclusions, [view.rank], passes)
        return self.end_pass(state, passes, conclusions, posterior, task, view)

    def end_pass(
        self,
        state: State,
        passes: int,
        conclusions: Conclusions,
        posterior: tuple[Prior, OwnModel] | None,
        task: Task,
        view: View,
    ) -> State:
        """Return the state after so many ``passes``, with what ``Session.fit_own`` has made of the conclusions."""
        session = self.session
        is_last = passes == session.schedule.passes
        store = Store(session.codec) if is_last else state.store
        sent = 0 if is_last else state.sent
        trust = np.array([conclusions.weight_of(source) for source in view.sources])
        if posterior is None or conclusions.fit is None:
            return state._replace(store=store, sent=sent, passes=passes, trust=trust)
        prior, own = posterior
        model = state.x
        cooperation = state.cooperation
        inference = state.inference
        if len(conclusions.fit.used) > 1 or trust.any() or session.design.is_classical:
            model = (session.to_classes @ own.model).astype(state.x.dtype)
            cooperation = own.cooperation
        if not is_last:
            store = store.add(self.issue_next(view.rank, prior, own.model, passes))
        elif session.reports:
            inference = conclusions.report(view.rank, own)
            if not session.keeps_population(view.rank, conclusions):
                inference = keep_own_part(inference, view.rank)
        return State(model, store, sent, passes, trust, cooperation, inference)

    def issue_next(self, rank: int, prior: Prior, model: Vec, pass_number: int) -> list[Record]:
        """Return the rank's records of a later pass."""
        return self.session.issue(rank, self.session.own_tasks[rank].summarise(prior, model), pass_number)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the weight of each neighbour's summary, and the probability that the task is like the others."""
        return {"trust": state.trust, "cooperation": state.cooperation}

    def _inference(self, state: State, task: Task) -> Inference | None:
        return state.inference if len(state.inference.own_covariance) else None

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
            return state._replace(passes=passes + 1, inference=cast(Inference, None))
        return state if state.passes < passes else None

    def _resume(self, states: Mapping[int, State], gather: GatherHashes) -> None:
        self.session.restore_seals({rank: state.store.records for rank, state in states.items()}, gather)
