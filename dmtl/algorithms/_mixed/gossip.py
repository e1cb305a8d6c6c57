"""The rounds of ``mixed-model``: flood the summaries, fit at the end of each pass, and summarise anew."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from math import ceil, log, nan
from typing import Any, ClassVar, NamedTuple

import numpy as np

from dmtl._mixed.fit import Prior
from dmtl._mixed.own_task import to_classes
from dmtl.algorithms._mixed.records import Record
from dmtl.algorithms._mixed.session import Session
from dmtl.algorithms._mixed.store import Store
from dmtl.core._inference import Inference
from dmtl.core.types import Algorithm, Block, Inbox, Mix, Needs, Task, Vec, View

__all__ = ["NEEDS", "Gossip", "State"]

NEEDS = Needs.UNDIRECTED | Needs.UNSCREENED | Needs.LIKELIHOOD


class State(NamedTuple):
    """The state of one rank."""

    x: Vec
    """(d,) Its model; that of learning alone until the first pass has ended."""
    store: Store
    """The records that it holds; none after the last pass."""
    sent: int
    """How many of them it has relayed."""
    passes: int
    """The number of passes that have ended."""
    trust: Vec
    """(k,) The weight of each neighbour's summary in the last fit."""
    cooperation: float
    """The probability that the task is like the others."""
    inference: Inference
    """Its arrays are empty until the last pass has ended."""

    @property
    def relation(self) -> Vec:
        """(8,) The hyperparameters in the order of ``empirical-bayes``, which programs read from states of ``auto``.

        They are the logarithms of the variances of a slope and of the intercept over the noise, and at index 4 that of
        the noise. The others have no counterpart here and are NaN.
        """
        values = np.full(8, nan)
        variances = np.diagonal(self.inference.between) / self.inference.noise
        if len(variances) > 1:
            values[:2] = np.log(np.maximum([variances[:-1].mean(), variances[-1]], 1e-300))
            values[4] = log(self.inference.noise)
        return values


def _make_empty_inference() -> Inference:
    vector = np.zeros(0)
    matrix = np.zeros((0, 0))
    numbers = np.zeros(0, np.int64)
    table = np.zeros((0, 0), np.float32)
    population = (vector, matrix, vector, vector, matrix, matrix, 1.0, 1.0, matrix, 1.0, 1.0)
    return Inference(*population, numbers, numbers, table, table, table.ravel(), numbers, numbers.reshape(0, 0))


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
        model = to_classes(session.design) @ session.prepare(view.rank, task).alone
        store = Store(session.codec).add(session.issue_first(view.rank, task))
        return State(model.astype(x0.dtype), store, 0, 0, np.ones(len(view.sources)), 0.0, _make_empty_inference())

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
        schedule = self.session.schedule
        if state.passes == schedule.passes:
            return state
        sent = min(state.sent + schedule.slots, len(state.store.records))
        arrived = self.session.receive(view.rank, inbox, state.store.headers)
        state = state._replace(store=state.store.add(arrived) if arrived else state.store, sent=sent)
        # A rank that returns after its death skips the passes that it has missed.
        ended, rest = divmod(view.round + 1 - schedule.delay, schedule.period)
        if ended > state.passes and not rest:
            return self._end_pass(state._replace(passes=min(ended, schedule.passes)), task, view)
        return state

    def _end_pass(self, state: State, task: Task, view: View) -> State:
        session = self.session
        is_last = state.passes == session.schedule.passes
        conclusions = session.conclude(view.rank, state.store.records, state.passes)
        if is_last:
            state = state._replace(store=Store(session.codec), sent=0)
        if conclusions.fit is None:
            return state._replace(trust=np.zeros(len(view.sources)))
        own_task = session.prepare(view.rank, task)
        prior = conclusions.prior_for(view.rank)
        own = own_task.fit(prior, conclusions.arrived_share)
        trust = np.array([conclusions.weight_of(source) for source in view.sources])
        if trust.any() or len(conclusions.fit.used) > 1 or session.design.is_classical:
            model = to_classes(session.design) @ own.model
            state = state._replace(x=model.astype(state.x.dtype), cooperation=own.cooperation)
        if is_last:
            return state._replace(trust=trust, inference=conclusions.report(view.rank, own))
        records = self.issue_next(view.rank, task, prior, own.model, state.passes)
        return state._replace(trust=trust, store=state.store.add(records))

    def issue_next(self, rank: int, task: Task, prior: Prior, model: Vec, pass_number: int) -> list[Record]:
        """Return the rank's records of a later pass."""
        summary = self.session.prepare(rank, task).summarise(prior, model)
        return self.session.issue(rank, task, summary, pass_number)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the weight of each neighbour's summary, and the probability that the task is like the others."""
        return {"trust": state.trust, "cooperation": state.cooperation}

    def _inference(self, state: State, task: Task) -> Inference | None:
        return state.inference if len(state.inference.ranks) else None
