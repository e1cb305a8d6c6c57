"""Termination by a certificate: a run ends when a proven bound on the optimality gap is small enough, on all ranks."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import isfinite
from typing import Any, NamedTuple

import numpy as np

from dmtl.algorithms.consensus.exact import Averaging
from dmtl.algorithms.consensus.extrema import Largest
from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core.types import Algorithm, Block, Inbox, Mix, Needs, Recovery, S, Task, Vec, View

__all__ = ["Certified", "CertifiedStop", "State"]

_EXACT = Needs.FRESH | Needs.UNDIRECTED | Needs.STATIC | Needs.UNSCREENED
"""needs of an exact average of numbers that travel with the method's messages"""

_MORE = 2
"""numbers added to each message"""
_ENDLESS = 1e10
"""stands for a term that is infinite or larger, because a message with an infinite number is invalid"""
_KNOWN = 1e9
"""the largest bound: a sum with an endless term in it is far above it"""
_MISSED = -(2.0**40)
"""sent in place of an average: somewhere a message was missing, so no sum can be trusted any more"""
_OVER = 2 * _MISSED
"""sent in place of an average, and the bound with it: the run has ended"""


class Certified(Algorithm[S]):
    """A method whose ranks can bound the optimality gap of the network's objective."""

    __slots__ = ()

    @abstractmethod
    def lacks(self, task: Task) -> str:
        """What the bound would need that this task, or a setting, does not have; empty where there is a bound."""

    @abstractmethod
    def certificate(self, state: S, task: Task, view: View) -> float:
        """This rank's term, after a round in which all messages arrived; the sum of all ranks' terms is the bound.

        Infinite where none is known yet.
        """

    @abstractmethod
    def certified_model(self, state: S) -> Vec:
        """(d,) the model to which the term belongs: the current one, or the one sent in the last round."""


class State(NamedTuple):
    """The method's state, and two bounds in progress: ranks average one while they agree on the one before."""

    x: Vec
    """(d,) the method's model; at the end the one to which the bound belongs"""
    inner: Any
    """the method's state"""
    mean: Averaging
    """(1,) the average of all ranks' terms for the models ``sampled``"""
    sampled: Vec
    """(d,)"""
    most: Largest
    """(1,) the largest of the ranks' sums for the models ``held``"""
    held: Vec
    """(d,)"""
    bound: float
    """the last bound on which all ranks agree; infinite before the first, and once ``whole`` is false"""
    whole: bool
    """whether no rank is known to have missed a message; it stays false"""
    over: bool
    """whether the run has ended, with the models ``held``"""
    told: bool
    """whether the neighbours know that"""


@dataclass(frozen=True, slots=True)
class CertifiedStop(Algorithm[State]):
    """Another method with a termination rule: all ranks stop once the optimality gap is at most ``gap``.

    Each rank has a term of a bound (``Certified``). An exact average of S rounds, S the number of distinct nonzero
    eigenvalues of the graph's Laplacian, gives every rank the sum, equal up to rounding. The largest of these sums,
    after as many rounds as the diameter D, is the same on all ranks, bit for bit. So all ranks decide alike in the same
    round. A graph with diameter D has S >= D: ranks average one bound while they agree on the one before. A new bound
    starts every S rounds, and the run ends S + D + 1 rounds after the first models that are good enough. These are the
    final models, whatever the method has done since. The bound is exact up to the rounding of sums of T terms. It costs
    two numbers per message, and the computation of the terms once in S rounds.

    *Deaths.* The sum is that of all ranks, so a missing message makes it false. A rank that misses one says so in place
    of its average from then on, and so does every rank that hears it; they state no bound any more. So no false bound
    is stated, whoever dies and whenever. Proof: let a message to p_0 be missing before the average ends, and p_0, ..,
    p_q be a shortest path, q <= D. At that end p_0 knows, or is dead. If this is true of p_i, it is a round later of
    p_i+1, which receives the news or misses a message. So p_q knows after D rounds, when it would state the bound.
    A rank that knows of a death keeps the models of the last average that ended before, and decides nothing. The others
    still decide alike, because whatever they would need has reached them. A rank that ends says so in one more message,
    and whoever hears it ends too, with the models it has kept, and passes it on. So after a death the survivors end one
    after the other, or all go on.

    It has no defence against Byzantine ranks.
    """

    inner: Certified[Any]
    info: GraphInfo = field(repr=False)
    gap: float

    @property
    def needs(self) -> Needs:
        """The method's needs and those of an exact average."""
        return self.inner.needs | _EXACT

    @property
    def recovery(self) -> Recovery:
        """That of the method, but the bound is a sum over all ranks."""
        return Recovery.RESTARTS if self.inner.recovery is Recovery.GOES_ON else self.inner.recovery

    def lacks(self, task: Task) -> str:
        """Return what the bound would need that this task does not have."""
        return self.inner.lacks(task)

    def metrics(self, state: State, view: View) -> Mapping[str, Any]:
        """Return the method's metrics."""
        return self.inner.metrics(state.inner, view)

    def done(self, state: State) -> bool:
        """Return whether the bound is at most ``gap``."""
        return state.told

    def optimality_gap(self, state: State) -> float:
        """Return the last bound on which all ranks agree."""
        return state.bound

    def message_shape(self, task: Task) -> tuple[int, int]:
        """Return (f, d + 2), the method's shape with two more numbers; (1, 2) for a method without messages."""
        f, d = self.inner.message_shape(task)
        return (f, d + _MORE) if f else (1, _MORE)

    def init(self, x0: Vec, task: Task, view: View) -> State:
        """Start the method; no bound is known before the first exchange."""
        inner = self.inner.init(x0, task, view)
        unknown = np.array([_ENDLESS], x0.dtype)
        return State(inner.x, inner, Averaging(unknown), inner.x, Largest(unknown), inner.x, np.inf, True, False, False)

    def send(self, state: State, view: View) -> tuple[Vec, ...] | Block:
        """Send the method's message, with both numbers behind its first vector and zeros behind the others."""
        messages = self.inner.send(state.inner, view)
        mean = state.mean.x if state.whole else np.full_like(state.mean.x, _MISSED)
        more = np.concatenate((mean, state.most.x))
        if state.over:
            more[:] = _OVER, state.bound
        if isinstance(messages, tuple):
            behind = [more, *[np.zeros_like(more)] * (len(messages) - 1)]
            return tuple(map(np.append, messages, behind)) if messages else (more,)
        longer = np.zeros((*messages.shape[:2], messages.shape[2] + _MORE), messages.dtype)
        longer[..., :-_MORE] = messages
        longer[:, 0, -_MORE:] = more
        return longer

    def step(self, state: State, inbox: Inbox, mix: Mix, task: Task, view: View) -> State:
        """Take the method's step, and one round for both numbers."""
        if state.over:
            return state._replace(told=True)
        received = inbox.messages[:, 0, -_MORE:]
        if state.whole and not (inbox.valid.all() and (received[:, 0] != _MISSED).all()):
            state = state._replace(whole=False, bound=np.inf)
        ended = received[inbox.valid & (received[:, 0] == _OVER), 1]
        if len(ended):
            return state._replace(x=state.held, bound=float(ended[0]), over=True)
        inner = self.inner.step(state.inner, _strip_bounds(inbox, *self.inner.message_shape(task)), mix, task, view)
        mean = state.mean
        most = state.most.updated(received[:, 1:], inbox.valid)
        if not mean.complete(self.info.roots):
            mean = mean.updated(received[:, :1], inbox.valid, self.info.roots)
        state = state._replace(x=inner.x, inner=inner, mean=mean, most=most)
        if state.whole and most.complete(self.info.diameter):
            state = self._accept_bound(state)
        if state.over or not (state.whole and mean.complete(self.info.roots)):
            return state
        return state._replace(
            mean=self._next_bound(inner, task, view),
            sampled=self.inner.certified_model(inner),
            most=Largest(mean.x * mean.x.dtype.type(self.info.ranks)),
            held=state.sampled,
        )

    def _next_bound(self, inner: Any, task: Task, view: View) -> Averaging:
        """Start the average of the ranks' terms.

        A term far below 0 is raised, so that it cannot hide an endless one; the sum remains a bound.
        """
        local = self.inner.certificate(inner, task, view)
        local = min(max(local, -_ENDLESS / (2 * self.info.ranks)), _ENDLESS) if isfinite(local) else _ENDLESS
        return Averaging(np.array([local], inner.x.dtype))

    def _accept_bound(self, state: State) -> State:
        """Return the state after all ranks agree on the bound for the models ``held``."""
        largest = float(state.most.x[0])
        if largest <= self.gap:
            return state._replace(x=state.held, bound=largest, over=True)
        return state._replace(bound=largest if largest <= _KNOWN else np.inf)


def _strip_bounds(inbox: Inbox, f: int, d: int) -> Inbox:
    """Return the method's part of the messages; those with an invalid number behind them count as missing."""
    rows = tuple(row[:, :d] for row in inbox.rows[:f])
    flat = np.concatenate(rows, axis=1) if rows else inbox.flat[:, :0]
    age = np.where(inbox.valid, inbox.age, -1)
    return Inbox(inbox.messages[:, :f, :d], age, rows, flat, inbox.cap)
