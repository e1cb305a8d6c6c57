"""The screen, bound to the messages of one round: the function ``mix`` that methods call.

Theory of operation
-------------------
A method that averages calls ``mix(row)`` and never looks at its neighbours' messages itself, so every such method works
with every screen. Before a screen runs, invalid messages (NaN, infinity, a norm beyond the cap, silence) are rejected
and their weight goes to the local vector: what a neighbour sends is never an exception. That keeps the sum over all
ranks, on which many methods rely. Those that say ``renormalises`` give it to all that are left.

The plain average skips that search. A NaN or an infinity in any row shows in the sum, and so does a row beyond the cap,
unless two such rows cancel, and an average is not hurt by those. So the sum's squared norm is compared with a limit,
and rows are examined one by one only above it. All f vectors of a message are averaged in one product and kept for
later calls.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.stacked import number
from dmtl.core.mailbox import CAP, inbox_of, restrict, weighted_sum
from dmtl.core.spent import only
from dmtl.core.types import Algorithm, Block, Inbox, Mask, Mat, Mix, Mixed, Screen, Task, Vec, View

__all__ = ["Damped", "Mixer", "Rule"]


class Rule:
    """What ``mix`` needs that stays the same for a whole run."""

    __slots__ = (
        "algorithm",
        "divides_rows",
        "dtype",
        "limit",
        "linear",
        "ones",
        "renormalises",
        "screen",
        "task",
        "vectors",
    )

    def __init__(
        self, screen: Screen, algorithm: Algorithm[Any], task: Task, view: View, vectors: int, dtype: np.dtype[Any]
    ) -> None:
        """``view`` is that of round 0, ``vectors`` the number f of vectors in a message."""
        self.screen, self.algorithm, self.task, self.vectors, self.dtype = screen, algorithm, task, vectors, dtype
        # Copies, because ``mix`` reads them in every round and the originals may be computed.
        self.linear, self.divides_rows = screen.linear, algorithm.divides_rows
        self.renormalises = algorithm.renormalises
        self.limit = number(CAP[dtype.itemsize] * view.weights.min() / 2) ** 2
        """a row beyond the cap leaves at least this in the squared norm of a plain sum, unless another cancels it"""
        self.ones = np.ones(len(view.sources), dtype)
        """(k_in,) full trust"""
        self.ones.flags.writeable = False

    def tasks(self, model: Any, view: View) -> Sequence[Task]:
        """Return the task by which a screen judges each vector of a message; ``model`` is the method's state."""
        if self.divides_rows:
            return self.algorithm.judging_tasks(model, self.task, view)
        return (self.algorithm.message_task(model, self.task),) * self.vectors


class Mixer(Mix):
    """The screen bound to one round's messages; lives for one step."""

    __slots__ = (
        "inbox",
        "linear",
        "memory",
        "model",
        "out",
        "rule",
        "sound",
        "status",
        "sums",
        "tasks",
        "trusted",
        "view",
    )

    def __init__(self, rule: Rule, view: View, model: Any, memory: tuple[Any, ...], inbox: Inbox) -> None:
        """``model`` is the method's state before its step, ``memory`` the screen's, one per vector."""
        self.rule = rule
        self.view = view
        self.model = model
        self.memory = memory
        self.inbox = inbox
        self.linear = rule.linear
        """whether one product over all rows is the answer, unless it shows a bad row"""
        self.trusted = rule.ones
        """(k_in,) the screen's trust for the first vector"""
        self.status: NDArray[np.int8] | None = None
        """the screen's codes for the messages that reached it, from the first vector"""
        self.sums: Mat | None = None
        """(f, d) the plain sums of all rows, where a message has several vectors and no row was bad"""
        self.sound: Vec | None = None
        """the last plain sum, known to be finite, so that it is not checked twice"""
        self.out: Vec | None = None
        """where a plain average may be written"""
        self.tasks: Sequence[Task] | None = None
        """the tasks by which the vectors are judged, once a screen runs"""

    def __call__(self, row: int = 0, own: Vec | None = None) -> Vec:
        """Robust weighted average (d,) of vector ``row``."""
        if self.linear and own is None:
            # The product over all vectors was made by the first call of this step.
            if self.sums is not None:
                kept: Vec = self.sums[row]
                return kept
            value, square = weighted_sum(self.view.weights, self.inbox.flat, self.out)
            if square <= self.rule.limit:  # false for NaN too
                # One vector is the whole answer. Of several, all are kept, since the method will ask for each.
                if self.rule.vectors == 1:
                    self.sound = value
                    return value
                self.sums = value.reshape(self.rule.vectors, -1)
                return self(row)
        return self._screened(row, own).value

    def into(self, out: Vec) -> bool:
        """Write a plain average of one vector into ``out`` (d,)."""
        self.out = out if self.rule.vectors == 1 else None
        return self.out is not None

    def trust(self, row: int = 0, own: Vec | None = None) -> Vec:
        """(k_in,) the screen's trust in each neighbour; 0 for a rejected message."""
        if self.rule.linear:
            trust: Vec = self.inbox.valid.astype(self.rule.dtype)
            self.trusted = trust
            return trust
        return self._screened(row, own).trust

    def reject(self, rows: Mask) -> None:
        """Treat the messages in ``rows`` (k_in,) as missing."""
        if rows.any():
            self.linear = False
            # An age of -1 is how every later step recognises a missing message.
            self.inbox = self.inbox._replace(age=np.where(rows, -1, self.inbox.age))

    def use(self, messages: Block, there: Mask, weights: Vec) -> None:
        """Average ``messages`` (k_in, f, d) in place of those received, with these weights."""
        # The limit of the plain sum holds for the usual weights and messages, so rows are examined now.
        self.linear, self.sums = False, None
        own = self.inbox.flat[:1].reshape(1, *messages.shape[1:])
        self.inbox = inbox_of(np.concatenate((own, messages)), np.where(there, 0, -1))
        self.view = self.view._replace(weights=weights)

    def _screened(self, row: int, own: Vec | None) -> Mixed:
        """Reject invalid messages and let the screen combine the rest."""
        rule, rows, view, valid = self.rule, self.inbox.rows[row], self.view, self.inbox.valid
        if not valid.all():
            rows, view = only(rows, np.concatenate(([True], valid))), restrict(view, valid, rule.renormalises)
        if own is not None:
            # A copy: the rows are the transport's buffers.
            rows = np.concatenate((own[None], rows[1:]))
        # Not before, because making them may be costly and a plain average judges nothing.
        if self.tasks is None:
            self.tasks = rule.tasks(self.model, self.view)
        mixed = rule.screen(rows, view.weights, self.memory[row], self.tasks[row], view)
        # The screen has seen the accepted rows only; the others get no trust.
        trust = np.zeros(len(valid), rule.dtype, like=valid)
        trust[valid] = mixed.trust
        self.memory = (*self.memory[:row], mixed.memory, *self.memory[row + 1 :])
        # All vectors of a message have one sender, and its trust is that of the first.
        if row == 0:
            self.trusted, self.status = trust, mixed.status
        return mixed._replace(trust=trust)


class Damped(Mix):
    """CHOCO averaging: mix() = x + gamma (S(c) - c_own), S the screen, c the copies that both ends of an edge have.

    What has not been transmitted of x stays in it, so the sum of all models is preserved where S is an average. ``own``
    in the place of x moves its copy as far.
    """

    __slots__ = ("_current", "copies", "gamma", "mixer", "sent")

    def __init__(self, mixer: Mixer, sent: Mat, copies: Mat, gamma: float) -> None:
        """``sent`` (f, d) are the vectors of this round, ``copies`` (f, d) what the neighbours now have of them."""
        self.mixer, self.sent, self.copies, self.gamma = mixer, sent, copies, gamma
        self._current = True
        """whether the messages are copies of what was sent in this round"""

    def __call__(self, row: int = 0, own: Vec | None = None) -> Vec:
        """Robust weighted average (d,) of vector ``row``, and what has not been transmitted."""
        x = self.sent[row] if own is None else own
        # Older messages have no counterpart among the copies of this round.
        if not self._current:
            return self.mixer(row, x)
        copy: Vec = self.copies[row] if own is None else own - (self.sent[row] - self.copies[row])
        mixed = self.mixer(row, None if own is None else copy)
        found: Vec = x + self.gamma * (mixed - copy)
        return found

    def trust(self, row: int = 0, own: Vec | None = None) -> Vec:
        """(k_in,) the screen's trust in each neighbour."""
        return self.mixer.trust(row, own)

    def reject(self, rows: Mask) -> None:
        """Treat the messages in ``rows`` (k_in,) as missing."""
        self.mixer.reject(rows)

    def use(self, messages: Block, there: Mask, weights: Vec) -> None:
        """Average other messages as they are, with the local vector as it is."""
        self._current = False
        self.mixer.use(messages, there, weights)
