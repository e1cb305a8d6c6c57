"""The parts of a loop that are averaged, and those that a multi-task method couples."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np

from dmtl.algorithms.coupled.in_a_loop import Coupling, Pace
from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.peer._exchange.channels import Access, Lane, of_vectors
from dmtl.peer._exchange.handshake import Edges
from dmtl.peer._exchange.scheduler import Meetings, Part, key_of
from dmtl.peer._tensors.arrays import Model
from dmtl.peer._tensors.judging import Judge
from dmtl.peer.pieces import Subject
from dmtl.runtime.observers import warn

__all__ = ["Averaged", "Coupled", "Listed", "Vectors"]

_IDLE = 10
_LEFT, _MANY = 0.8, 256
"""share of its norm below which a first average has shrunk a model of so many numbers: starts were drawn apart"""


class Listed(Part):
    """A part that is a named list of the user's tensors."""

    def __init__(self, meetings: Meetings, look: Callable[[], Model], tag: str = "") -> None:
        """``look`` returns the list as it is now. Parts with equal lists need different ``tag``s."""
        self.meetings, self.look, self.tag = meetings, look, tag
        self.judge: Judge | None = None

    def take(self, model: Model) -> None:
        """Make this the list that is exchanged next."""
        before, self.model, self.signature, self.dtype = self.key, model, model.signature, model.dtype
        self.key = key_of(self.tag, model.signature, model.dtype.char, model.narrow) if model.size else 0
        self.subject = Subject(model.size, model.vector)
        if self.judge:
            self.subject.judge, self.subject.rows = partial(self.judge, model), self.judge.rows()
        if before and before != self.key:
            self.meetings.forget(before)

    def refresh(self) -> None:
        """Look at the user's tensors again."""
        self.take(self.look())


class Averaged(Listed):
    """A list that is replaced by its screened average."""

    change: Vec | None = None
    """(d,) a copy of the list that the next exchange averages in its place, and replaces by what the average adds"""
    checks_start = False
    """whether the next exchange tells of models that were drawn apart"""

    def exchange(self, edges: Edges | None) -> Lane | None:
        """Average the list, or the copy that ``begin`` has made."""
        change, self.change = self.change, None
        if change is None:
            return self.serve(edges)
        if not self.meetings.opened:
            change[...] = 0
            return None

        def write(means: Sequence[Vec], first: int) -> None:
            np.subtract(means[0], change[first : first + len(means[0])], out=change[first : first + len(means[0])])

        return self._average(of_vectors([change], [change])._replace(write=write), edges)

    def serve(self, edges: Edges | None) -> Lane | None:
        """Average the list."""
        if not self.meetings.opened:
            return None
        model, checks, self.checks_start = self.model, self.checks_start and self.model.size >= _MANY, False
        before = model.norm() if checks else 0.0
        read, write = (lambda rows, at: model.read(rows[0], at)), (lambda means, at: model.write(means[0], at))
        lane = self._average(Access(read, write, model.room), edges)
        if before and not self.meetings.opened.job.byzantine and (left := model.norm() / before) < _LEFT:
            text = f"the first average leaves {left:.0%} of the norm of rank {lane.view.rank}'s model: ranks seem to "
            warn([f"{text}start from different weights. Call peer.agree(model) before you train."])
        return lane

    def _average(self, access: Access, edges: Edges | None) -> Lane:
        lane = self.meetings.lane(self, narrow=self.model.narrow)
        lane.average(self.subject, access, edges)
        return lane


class Vectors(Part):
    """Some vectors of one length, whose averages are returned."""

    def __init__(self, meetings: Meetings, vectors: Sequence[Vec]) -> None:
        self.meetings, self._vectors = meetings, [np.array(vector) for vector in vectors]
        self.dtype, self.signature = vectors[0].dtype, (("vectors", (len(vectors), len(vectors[0]))),)
        self.key, self.subject = key_of(self.signature, self.dtype.char), Subject(len(vectors[0]), vectors[0].copy)

    @property
    def averages(self) -> tuple[Vec, ...]:
        """The result of the exchange."""
        return tuple(self._vectors)

    def exchange(self, edges: Edges | None) -> Lane | None:
        """Average the vectors."""
        if not self.meetings.opened:
            return None
        lane = self.meetings.lane(self, len(self._vectors))
        lane.average(self.subject, of_vectors(self._vectors, self._vectors), edges)
        return lane


class Coupled(Listed):
    """A list that stays the rank's own, and that a multi-task method ties to those of the neighbours.

    What the loop has changed since the last exchange is the method's gradient step; see ``in_a_loop``.
    """

    def __init__(self, meetings: Meetings, look: Callable[[], Model], coupling: Coupling, tag: str = "") -> None:
        super().__init__(meetings, look, f"{tag} {coupling!r}")
        self._coupling = coupling
        self.start: Vec | None = None
        """(d,) the list after the last exchange; None before the first one"""
        self.step_size = 0.0
        """sum of the step sizes of plain gradient descent since the last exchange; 0: unknown"""
        self._length = 0.0
        self._unused = 0
        """exchanges in a row in which no neighbour was used; -1: the user has been told"""
        self._known = 0
        """the key of the list that ``start`` and ``_length`` belong to"""

    def state_dict(self) -> dict[str, Any]:
        """Return what the part remembers beside its lane."""
        start = None if self.start is None else self.start.copy()
        return {"key": self._known, "start": start, "step_size": self.step_size, "length": self._length}

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Go on from a ``state_dict``."""
        self._known, self.start = int(saved["key"]), saved["start"]
        self.step_size, self._length = float(saved["step_size"]), float(saved["length"])

    def begin(self) -> Vec:
        """Return where the loop's training has begun: here, if the list is new."""
        if self.start is None or self._known != self.key:
            self.start, self._known, self._length, self.step_size = self.model.vector(), self.key, 0.0, 0.0
        return self.start

    def exchange(self, edges: Edges | None) -> Lane | None:
        """Take the method's step, with the loop's training as its gradient."""
        if not self.meetings.opened:
            return None
        start, trained = self.begin(), self.model.vector()
        moved = start - trained
        length = float(np.linalg.norm(moved))
        self._length = length if not self._length else (self._length + length) / 2
        lane, state, step = self._prepared(start)
        self.subject.trained, self.subject.gradient = trained, self._coupling.gradient(moved, step)
        self.model.write(self._coupling.model(lane.play(self._coupling.before(state, trained), edges)))
        self.subject.trained = self.subject.gradient = None
        self.start, self.step_size = self.model.vector(), 0.0  # as the tensors have rounded it
        self._unused = (
            self._unused + 1 if length and not lane.heard.trust.any() and self._unused >= 0 else min(self._unused, 0)
        )
        if self._unused == _IDLE and not self._coupling.judges:
            self._unused = -1
            text = f"rank {lane.view.rank} has used no neighbour in {_IDLE} exchanges, and learns alone. "
            warn([f"{text}Sites need one start and a similar learning rate, and a screen needs enough neighbours."])
        return lane

    def serve(self, edges: Edges) -> Lane:
        """Send the last message again, and keep the model: without training a pull would have no counterweight."""
        lane, state, _ = self._prepared(self.begin())
        self.subject.judge, self.subject.trained = None, self.start
        if self.subject.rows:
            self.subject.judge = lambda models: np.ones((len(models), self.subject.rows))
        lane.play(self._coupling.before(state, self.begin()), edges)
        lane.keep(state)
        self.refresh()
        return lane

    def _prepared(self, start: Vec) -> tuple[Lane, Any, float]:
        """Return the lane with the method of this round, the method's state, and the step that the training is."""
        assert self.meetings.opened is not None
        lane, job = self.meetings.lane(self, algorithm=self._coupling.algorithm), self.meetings.opened.job
        lane.weighs = self._coupling.form.weighs
        if self.weight and not lane.weighs:
            raise ConfigError(f"{self._coupling.name!r} has weights of its own for its neighbours. Leave out weight.")
        if self._coupling.judges and not self.judge and lane.state is None and not lane.view.rank:
            text = f"{self._coupling.name!r} uses neighbours whose models lower the local loss, and will use few "
            warn([f"{text}without a way to compute it. Give judge=, a function that returns the loss on a batch."])
        view = lane.node.view
        degree = int(np.diff(job.topology.mixing.links.start).max())
        pace = Pace(lane.view.round, self.step_size, self._length, degree, float(view.couplings.max()))
        lane.node.algorithm, step = self._coupling.in_round(pace)
        return lane, lane.begun(self.subject, start).model, step
