"""The outer steps of a method of local steps, whose inner ones are those of the user's optimiser."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import numpy as np

from dmtl.algorithms.local_steps.outer import Inner, Outer, merged_late
from dmtl.core.errors import ConfigError
from dmtl.core.types import Mat, Vec
from dmtl.peer._exchange.channels import Access, Lane, cuts, of_vectors
from dmtl.peer._exchange.handshake import Edges
from dmtl.peer._exchange.scheduler import Meetings
from dmtl.peer._tensors.arrays import Model
from dmtl.peer._training.sharing import Listed

__all__ = ["Rounds"]


class Rounds(Listed):
    """The rounds of one optimiser. A method that works coordinate by coordinate takes its step piece by piece."""

    def __init__(
        self, meetings: Meetings, look: Callable[[], Model], tag: str, optimizer: Any, every: int, outer: Outer[Any]
    ) -> None:
        super().__init__(meetings, look, f"{tag} {type(outer).__name__} {outer.vectors}")
        self.optimizer, self.every, self.outer = optimizer, every, outer
        self.start: Vec = np.zeros(0)
        """(d,) the model at the beginning of the round; (0,) before the first one"""
        self.memory: Any = ()
        self.corrections: list[Any] = []
        """what is added to each gradient, on its device; empty: nothing"""
        self.shares: list[Any] = []
        """what is added to each parameter after a step, on its device; empty: nothing"""
        self.sums: list[Any] = []
        """of the gradients of this round, on their devices; empty: the method does not need them"""
        self.travelling: Inner | None = None
        """the steps whose result is on its way, if others go on meanwhile"""
        self.arrived: tuple[Vec, ...] = ()
        """their averages; empty while they have not been sent"""
        self._saved: dict[str, Any] = {}
        self._known = 0
        """the key of the list that the memory belongs to"""

    def take(self, model: Model) -> None:
        """Make this the list that is exchanged next; a message may have another length."""
        super().take(model)
        self.subject.dim = self.outer.length(model.size) if model.size else 0

    def before_step(self) -> None:
        """Begin the first round of a new list, and correct the gradients."""
        import torch

        if self._saved:
            self.load_state_dict(self._saved)
            self._saved = {}
        if self._known != self.key:
            self._begin()
        if self.travelling and not self.arrived:  # after a checkpoint that has no messages
            self._send(self.travelling)
        if not (self.corrections or self.sums or self.outer.adapts):
            return
        with torch.no_grad():
            for tensor in self.model.tensors:
                if tensor.grad is None:
                    tensor.grad = torch.zeros_like(tensor)
            gradients = [tensor.grad for tensor in self.model.tensors]
            if self.corrections:
                torch._foreach_add_(gradients, self.corrections)
            if self.sums:
                torch._foreach_add_(self.sums, gradients)

    def after_step(self) -> None:
        """Add a share of the method's offset."""
        import torch

        if self.shares:
            with torch.no_grad():
                torch._foreach_add_(list(self.model.tensors), self.shares)

    def end_round(self) -> None:
        """Take the outer step."""
        if self.outer.overlaps:
            self._send(self._merged())
        else:
            self.meetings.meet(self)

    def refresh(self) -> None:
        """Look at the tensors again; a rank that has taken no step has nothing to send."""
        super().refresh()
        if self._known != self.key:
            self.key = 0

    def exchange(self, edges: Edges | None) -> Lane | None:
        """Average the message that is on its way, or take the outer step."""
        if self.travelling:
            return self._averaged(self.arrived, edges)
        if not self.outer.by_coordinate:
            inner = self._inner()
            mean = tuple([vector.copy() for vector in self.outer.message(self.memory, inner)])
            lane = self._averaged(mean, edges)
            self.start, memory = self.outer.step(self.memory, inner, mean)
            self._write(self.start, self.outer.squares(memory) if self.outer.adapts else inner.squares)
            self._remember(memory)
            return lane
        lane = self._by_pieces(edges)
        self._remember(self.memory)
        return lane

    def serve(self, edges: Edges) -> Lane | None:
        """End the round with the steps that it has."""
        if self.outer.overlaps:
            self._prepare(self._merged())
        return self.exchange(edges)

    def end(self) -> None:
        """Merge what is on its way, with the steps since then on top, and leave the user the method's model."""
        if not self._known:
            return
        self.take(self.look())
        if self.travelling and self.arrived:
            x, self.memory = self.outer.step(self.memory, self.travelling, self.arrived)
            self.model.write(x + (self.model.vector() - self.travelling.end))
        if self.outer.model(self.memory, self.start) is not self.start:
            self.model.write(self.outer.model(self.memory, self.model.vector()))

    def state_dict(self) -> dict[str, Any]:
        """Return what the method remembers, as tensors; nothing before the first step."""
        import torch

        if not self._known:
            return {}
        self.meetings.wait()
        state = {"start": torch.tensor(self.start), "sums": torch.tensor(self._like(self.sums).vector())}
        lists = {"memory": self.memory, "travelling": self.travelling or (), "arrived": self.arrived}
        kept = {
            name: [torch.tensor(part) for part in parts] for name, parts in lists.items() if parts or name == "memory"
        }
        return {**state, **kept, "key": self._known}

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Go on from a ``state_dict``; if that is of another list, once the loop has made the list that one."""
        self.take(self.look())
        self._saved = {} if saved.get("key", self.key) == self.key else saved
        if self._saved or "start" not in saved:
            return
        self.start, self._known = _plain([saved["start"]])[0], self.key
        self._remember(type(self.outer.start(self.start[:0], self.every))(*_plain(saved["memory"])))
        self.travelling = Inner(*_plain(saved["travelling"])) if "travelling" in saved else None
        self.arrived = tuple(_plain(saved.get("arrived", ())))
        self._like(self.sums).write(_plain([saved["sums"]])[0])

    def _begin(self) -> None:
        """Begin the first round of this list."""
        self.meetings.wait()
        self.start, self._known, self.travelling, self.arrived = self.model.vector(), self.key, None, ()
        self.sums = []
        self._remember(self.outer.start(self.start, self.every))
        if self.outer.opens:
            self.meetings.meet(self)

    def _like(self, tensors: Sequence[Any]) -> Model:
        """Return tensors beside those of the model as one vector; it is empty for none."""
        return Model({str(place): tensor for place, tensor in enumerate(tensors)}, ordered=True)

    def _inner(self, first: int = 0, length: int = -1, lists: Sequence[Model] = ()) -> Inner:
        """Return what the steps since the last exchange have made, of all numbers or of some."""
        length = self.model.size if length < 0 else length
        lists = lists or (self.model, self._like(self.sums), self._squares())
        end, gradient, squares = (one.read(np.empty(length * bool(one.size), self.dtype), first) for one in lists)
        start = self.start[first : first + length]
        return Inner(start, end, gradient / self.every, self.every, self.meetings.averages, squares)

    def _access(self) -> Access:
        """Return the access that takes the outer step for each piece, in the memory that the method has."""
        lists = model, _, squares = self.model, self._like(self.sums), self._squares()
        last: dict[int, Inner] = {}

        def of(first: int, length: int) -> Any:
            return type(self.memory)(*[vector[first : first + length] for vector in self.memory])

        def read(rows: Mat, first: int) -> None:
            last.clear()
            last[first] = self._inner(first, rows.shape[1], lists)
            for row, vector in zip(rows, self.outer.message(of(first, rows.shape[1]), last[first]), strict=True):
                row[...] = vector

        def write(means: Sequence[Vec], first: int) -> None:
            inner, before = last.pop(first, None) or self._inner(first, len(means[0]), lists), of(first, len(means[0]))
            x, memory = self.outer.step(before, inner, tuple(means))
            model.write(x, first)
            if squares.size:
                squares.write(self.outer.squares(memory), first)
            for old, new in zip((inner.start, *before), (x, *memory), strict=True):
                old[...] = new

        return Access(read, write)

    def _by_pieces(self, edges: Edges | None) -> Lane | None:
        access = self._access()
        if self.meetings.opened:
            (lane := self._lane()).average(self.subject, access, edges)
            return lane
        for first, length in cuts(self.model.size):  # without a network the averages are the messages
            access.read(rows := np.empty((self.outer.vectors, length), self.dtype), first)
            access.write(list(rows), first)
        return None

    def _lane(self) -> Lane:
        if self.weight and not self.outer.renormalises:
            raise ConfigError(
                "the method keeps a sum over all ranks, which weights would break. Leave out weight, or use "
                "'local-gossip' or the average."
            )
        lane = self.meetings.lane(self, self.outer.vectors)
        lane.weighs = self.outer.renormalises
        return lane

    def _averaged(self, vectors: tuple[Vec, ...], edges: Edges | None) -> Lane | None:
        """Replace vectors by their averages."""
        if not self.meetings.opened:
            return None
        lane = self._lane()
        lane.average(self.subject, of_vectors(vectors, vectors), edges)
        return lane

    def _prepare(self, inner: Inner) -> None:
        self.travelling = inner
        self.arrived = tuple([vector.copy() for vector in self.outer.message(self.memory, inner)])

    def _send(self, inner: Inner) -> None:
        """Send, and let the next steps go on meanwhile."""
        self._prepare(inner)
        self.subject.judge = None  # the tensors belong to the loop meanwhile
        self.meetings.meet(self, ahead=True)

    def _merged(self) -> Inner:
        """Take the outer step for what was on its way, if anything was, and go on from the steps since then."""
        self.meetings.wait()
        if not (self.travelling and self.arrived):
            return self._inner()
        _, inner, self.memory = merged_late(self.outer, self.memory, self.travelling, self._inner(), self.arrived)
        self._write(inner.end, inner.squares)
        return inner._replace(round=self.meetings.averages)

    def _write(self, x: Vec, squares: Vec) -> None:
        """Give the optimiser's parameters these values, and Adam these mean squares."""
        self.model.write(x)
        self._squares().write(squares)

    def _remember(self, memory: Any) -> None:
        """Keep the method's memory, and what it says of the next steps."""
        import torch

        self.memory = memory
        if (correction := self.outer.correction(memory)) is not None:
            self.corrections = self.model.parts(correction)
        if (offset := self.outer.offset(memory)) is not None:
            self.shares = self.model.parts(offset / self.every)
        if self.sums:
            torch._foreach_zero_(self.sums)
        elif self.outer.tracks:
            kind = getattr(torch, self.dtype.name)
            self.sums = [torch.zeros_like(tensor, dtype=kind, requires_grad=False) for tensor in self.model.tensors]

    def _squares(self) -> Model:
        """Return the mean squares of Adam, if ranks have them in common; raise ConfigError for another optimiser."""
        try:
            tensors = self.model.tensors if self.outer.adapts else ()
            return self._like([self.optimizer.state[tensor]["exp_avg_sq"] for tensor in tensors])
        except KeyError:
            raise ConfigError(
                f"the method averages the mean squares of Adam, and {type(self.optimizer).__name__} has none. Write "
                f"method='local-gossip:share_squares=false'."
            ) from None


def _plain(saved: Sequence[Any]) -> list[Any]:
    """Return arrays and numbers of what was saved as tensors."""
    return [part.cpu().numpy().copy() if part.ndim else part.item() for part in saved]
