"""The function ``mix`` that methods call: the screen, bound to the messages of one round.

An averaging method calls ``mix(row)``, where ``row`` is the index of a vector within a message. It never reads its
neighbours' messages itself, so it works with every screen. Before the screen runs, invalid messages are rejected: those
that are missing, not finite, or larger than the cap. The local vector fills as many of their slots as the screen needs
to keep its strength; see ``_vacancies``. The weight of the other slots is added to the local vector's, which preserves
the sum over all ranks on which many methods rely. For a method that ``renormalises``, it is spread over all remaining
rows instead.

The plain average takes a shortcut. A NaN, an infinity or a row beyond the cap shows in the weighted sum, unless two
such rows cancel, and then they do no harm. So the squared norm of the sum is compared with a limit, and the rows are
checked one by one only if it is above. All vectors of a message are averaged in one product, which later calls reuse.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from dmtl.core._batched.values import number
from dmtl.core._donation import select_rows
from dmtl.core._screen_result import TRUST_REMEDY, FiniteGuard, Unjudged, is_built_in
from dmtl.core._vacancies import Vacancies
from dmtl.core.errors import CompatibilityError
from dmtl.core.mailbox import MAX_NORM, compute_weighted_sum, make_inbox, restrict_view
from dmtl.core.types import Algorithm, Block, Inbox, Mask, Mat, Mix, Mixed, Screen, Task, Vec, View


class Rule:
    """The part of ``mix`` that stays the same for a whole run.

    ``view`` is that of round 0, and ``vectors`` is the number of vectors in a message. ``follows_draws`` says
    whether the neighbours of a round are only those that a time-varying graph has drawn.
    """

    __slots__ = (
        "algorithm",
        "divides_rows",
        "dtype",
        "guard",
        "limit",
        "linear",
        "ones",
        "renormalises",
        "screen",
        "selects_neighbours",
        "task",
        "vacancies",
        "vectors",
    )

    def __init__(
        self,
        screen: Screen,
        algorithm: Algorithm[Any],
        task: Task,
        view: View,
        vectors: int,
        dtype: np.dtype[Any],
        follows_draws: bool = False,
    ) -> None:
        is_trusted = is_built_in(screen) and all(
            map(is_built_in, (*getattr(screen, "pre", ()), getattr(screen, "screen", screen)))
        )
        self.guard = None if is_trusted else FiniteGuard(screen)
        self.screen: Callable[..., Mixed] = self.guard or screen
        self.algorithm = algorithm
        self.task = task
        self.vectors = vectors
        self.dtype = dtype
        # These are cached, because ``mix`` reads them in every round and the originals may be properties.
        self.linear = screen.linear
        self.selects_neighbours = getattr(screen, "_selects_neighbours", False)
        self.divides_rows = algorithm.divides_rows
        self.renormalises = algorithm.renormalises
        self.vacancies = None if self.linear else Vacancies(screen, follows_draws)
        self.limit = number(MAX_NORM[dtype.itemsize] * view.weights.min() / 2) ** 2
        """A row beyond the cap raises the squared norm of a plain average above this, unless another cancels it."""
        self.ones = np.ones(len(view.sources), dtype)
        """A read-only vector of ones, which stands for full trust in every neighbour."""
        self.ones.flags.writeable = False

    def ignore_declarations(self) -> None:
        """Treat the screen like any other: the local vector replaces each missing message, and no trust drops one."""
        self.vacancies = None if self.linear else Vacancies(None)
        self.renormalises = False  # A weighted sum then equals that of filled slots.
        self.selects_neighbours = False

    def summarise_calls(self) -> dict[str, Any]:
        """Return the counts of filled slots so far and whether the screen has given trust, in the types of JSON."""
        copies = [[*case, count] for case, count in self.vacancies.copies.items()] if self.vacancies else []
        return {"copies": copies, "has_trust": not self.guard or self.guard.has_trust}

    def tasks(self, model: Any, view: View) -> Sequence[Task]:
        """Return the task on which a screen judges each vector of a message. ``model`` is the method's state."""
        if self.divides_rows:
            return self.algorithm.judging_tasks(model, self.task, view)
        return (self.algorithm.message_task(model, self.task),) * self.vectors


class Mixer(Mix):
    """The screen, bound to one round's messages. It exists for one step, and collects the screen's trust and state.

    ``model`` is the method's state before its step, and ``memory`` has the screen's state for each vector.
    """

    __slots__ = (
        "checked_average",
        "checked_inbox",
        "inbox",
        "linear",
        "memory",
        "model",
        "out",
        "round_weights",
        "rule",
        "status",
        "sums",
        "tasks",
        "trusted",
        "view",
    )

    def __init__(self, rule: Rule, view: View, model: Any, memory: tuple[Any, ...], inbox: Inbox) -> None:
        self.rule = rule
        self.view = view
        self.round_weights = view.weights
        """The mixing weights of the round, which show the drawn links even after ``use`` has set others."""
        self.model = model
        self.memory = memory
        self.inbox = inbox
        self.linear = rule.linear
        """Whether the shortcut of the plain average applies."""
        self.trusted = rule.ones
        """The screen's trust in each neighbour, judged by the first vector."""
        self.status: NDArray[np.int8] | None = None
        """The screen's status codes for the rows that reached it, filled slots too, judged by the first vector."""
        self.sums: Mat | None = None
        """The plain averages (f, d), if a message has several vectors and all rows were valid."""
        self.checked_average: Vec | None = None
        """The last plain average. It is known to be finite, so the node need not check it again."""
        self.checked_inbox: tuple[Inbox, Mask] | None = None
        """The inbox that was checked last, with the mask of its valid messages."""
        self.out: Vec | None = None
        """A buffer for the plain average."""
        self.tasks: Sequence[Task] | None = None
        """The tasks on which the vectors are judged. They are created when a screen first runs."""

    def __call__(self, row: int = 0, own: Vec | None = None) -> Vec:
        """Return the robust weighted average of vector ``row``."""
        if self.linear and own is None:
            # The first call of this step has already averaged all vectors.
            if self.sums is not None:
                cached_average: Vec = self.sums[row]
                return cached_average
            value, squared_norm = compute_weighted_sum(self.view.weights, self.inbox.flat, self.out)
            if squared_norm <= self.rule.limit:  # This is false for NaN too.
                if self.rule.vectors == 1:
                    self.checked_average = value
                    return value
                self.sums = value.reshape(self.rule.vectors, -1)  # The method will ask for the other vectors too.
                return self(row)
        return self._run_screen(row, own).value

    def into(self, out: Vec) -> bool:
        """Accept ``out`` as the buffer of the plain average, if a message has only one vector."""
        self.out = out if self.rule.vectors == 1 else None
        return self.out is not None

    def trust(self, row: int = 0, own: Vec | None = None) -> Vec:
        """Return the screen's trust in each neighbour, with 0 for a rejected message.

        A linear screen is not run, and gives 1 for every valid message.
        """
        if self.rule.linear:
            trust: Vec = self._find_valid(self.inbox).astype(self.rule.dtype)
            self.trusted = trust
            return trust
        screen_result = self._run_screen(row, own)
        if type(screen_result) is Unjudged:
            raise CompatibilityError(f"the method needs the screen's trust, but got only a vector. {TRUST_REMEDY}")
        return screen_result.trust

    def reject(self, rows: Mask) -> None:
        """Treat the messages for which the mask ``rows`` is true as missing."""
        if rows.any():
            self.linear = False
            # An age of -1 is how every later step recognises a missing message.
            self.inbox = self.inbox._replace(age=np.where(rows, -1, self.inbox.age))

    def use(self, messages: Block, there: Mask, weights: Vec) -> None:
        """Average ``messages`` in place of the received ones, with other weights. ``there`` marks those present."""
        # The limit of the shortcut holds only for the usual weights and messages.
        self.linear = False
        self.sums = None
        local_message = self.inbox.flat[:1].reshape(1, *messages.shape[1:])
        self.inbox = make_inbox(np.concatenate((local_message, messages)), np.where(there, 0, -1))
        self.view = self.view._replace(weights=weights)

    def _find_valid(self, inbox: Inbox) -> Mask:
        if self.checked_inbox is None or self.checked_inbox[0] is not inbox:
            self.checked_inbox = inbox, inbox.valid
        return self.checked_inbox[1]

    def _find_used(self, is_valid: Mask) -> Mask:
        # A screen that reports no trust gives NaN, which drops nobody.
        return is_valid & (self.trusted != 0) if self.rule.selects_neighbours else is_valid

    def _may_drop(self) -> bool:
        return self.rule.selects_neighbours

    def _set_view(self, view: View) -> None:
        self.view = view

    def _run_screen(self, row: int, own: Vec | None) -> Mixed:
        """Reject invalid messages, fill the slots that the screen needs, and let it aggregate vector ``row``.

        ``own`` replaces the local vector. The result is recorded, and has a trust for every neighbour.
        """
        rule = self.rule
        rows = self.inbox.rows[row]
        view = self.view
        valid = self._find_valid(self.inbox)
        is_used = valid
        is_filled = None
        # For a single node, a list is faster than a call of numpy.
        is_complete = all(valid.tolist()) if type(valid) is np.ndarray else valid.all()
        if not is_complete:
            is_filled = rule.vacancies.choose_slots(valid, self.round_weights) if rule.vacancies else None
            is_used = valid if is_filled is None else valid | is_filled
            rows = select_rows(rows, np.concatenate(([True], is_used)))
            if is_filled is None or not is_used.all():
                view = restrict_view(view, is_used, rule.renormalises)
        if own is not None:
            # This makes a copy, because the rows are the transport's buffers.
            rows = np.concatenate((own[None], rows[1:]))
        if is_filled is not None:
            for index in np.flatnonzero(is_filled[is_used]):
                rows[1 + index] = rows[0]
        screen_result = rule.screen(rows, view.weights, self.memory[row], self._get_task(row), view)
        if type(screen_result) is Unjudged:
            return self._record_result(row, screen_result._replace(trust=np.full(len(valid), np.nan, rule.dtype)))
        # Only a neighbour whose own message has reached the screen gets trust.
        trust = np.zeros(len(valid), rule.dtype, like=valid)
        trust[slice(None) if is_complete else is_used] = screen_result.trust
        if is_filled is not None:
            trust[is_filled] = 0
        return self._record_result(row, Mixed(screen_result.value, trust, screen_result.memory, screen_result.status))

    def _get_task(self, row: int) -> Task:
        """Return the task on which the screen judges vector ``row``."""
        # Creating the tasks may be costly, and a plain average does not need them.
        if self.tasks is None:
            self.tasks = self.rule.tasks(self.model, self.view)
        return self.tasks[row]

    def _record_result(self, row: int, screen_result: Mixed) -> Mixed:
        """Store the screen's state for vector ``row``, and for vector 0 its trust and status. Return the result."""
        self.memory = (*self.memory[:row], screen_result.memory, *self.memory[row + 1 :])
        # The vectors of a message have one sender, whose reported trust is that of the first vector.
        if row == 0:
            self.trusted = screen_result.trust
            self.status = screen_result.status
        return screen_result


class Damped(Mix):
    """The averaging step of CHOCO-Gossip for compressed messages: ``mix() = x + gamma (S(c) - c_own)``.

    ``S`` is the screen, and ``c`` are the decoded copies that both ends of each link hold. The part of ``x`` that has
    not been transmitted yet stays in it, so the sum of all models is preserved if ``S`` is an average. If the caller
    replaces ``x`` by ``own``, the copy is shifted by the same amount.

    ``sent`` (f, d) are the exact vectors of this round, and ``copies`` (f, d) are the neighbours' current copies of
    them.
    """

    __slots__ = ("_current", "copies", "gamma", "mixer", "sent")

    def __init__(self, mixer: Mixer, sent: Mat, copies: Mat, gamma: float) -> None:
        self.mixer = mixer
        self.sent = sent
        self.copies = copies
        self.gamma = gamma
        self._current = True
        """Whether the messages are copies of this round's vectors, and not older ones from ``use``."""

    def __call__(self, row: int = 0, own: Vec | None = None) -> Vec:
        """Return vector ``row`` after a damped step towards the robust average."""
        x = self.sent[row] if own is None else own
        # Older messages have no counterpart among the copies of this round.
        if not self._current:
            return self.mixer(row, x)
        copy: Vec = self.copies[row] if own is None else own - (self.sent[row] - self.copies[row])
        average = self.mixer(row, None if own is None else copy)
        damped_average: Vec = x + self.gamma * (average - copy)
        return damped_average

    def trust(self, row: int = 0, own: Vec | None = None) -> Vec:
        """Return the screen's trust in each neighbour."""
        return self.mixer.trust(row, own)

    def reject(self, rows: Mask) -> None:
        """Treat the messages for which the mask ``rows`` is true as missing."""
        self.mixer.reject(rows)

    def use(self, messages: Block, there: Mask, weights: Vec) -> None:
        """Average other messages with the exact local vector, without damping."""
        self._current = False
        self.mixer.use(messages, there, weights)

    def _find_used(self, is_valid: Mask) -> Mask:
        return self.mixer._find_used(is_valid)

    def _may_drop(self) -> bool:
        return self.mixer._may_drop()
