"""All optimisers of one rank's loop, and the common start of their parameters."""

from __future__ import annotations

from typing import Any

from dmtl.algorithms.coupled.in_a_loop import STEPS, Coupling
from dmtl.algorithms.local_steps.outer import InnerOuter
from dmtl.core.errors import ConfigError
from dmtl.peer._exchange.scheduler import Meetings
from dmtl.peer._tensors.arrays import Model
from dmtl.peer._tensors.judging import Judge
from dmtl.peer._tensors.names import Choice, Constants
from dmtl.peer._training.hooks import Hooks
from dmtl.peer._training.rounds import Rounds
from dmtl.peer._training.starts import Start
from dmtl.peer.pieces import Subject
from dmtl.runtime.observers import warn

__all__ = ["Optimizers"]


class Optimizers:
    """The optimisers in the order in which they were given, which is the same on all ranks."""

    def __init__(self, meetings: Meetings, choice: Choice, method: InnerOuter | Coupling | None, moves: bool) -> None:
        """``moves``: whether ranks with different parameters agree on one start."""
        self._meetings, self._choice, self._method, self._moves = meetings, choice, method, moves
        self.hooks: list[Hooks] = []
        self._saved: list[dict[str, Any]] = []
        self._resumed = self._started = False
        self._agreed: dict[int, Any] = {}
        """the parameters that have had their start, by their ids"""

    def add(self, optimizer: Any, every: int | None, module: Any, weight: float, judge: Judge | None) -> None:
        """Exchange after each ``every`` steps of an optimiser."""
        while hasattr(optimizer, "optimizer"):  # as Accelerate and Lightning wrap it
            optimizer = optimizer.optimizer
        if not hasattr(optimizer, "register_step_post_hook"):
            raise ConfigError(f"optimizer is {type(optimizer).__name__}. Give one of torch.optim, or call average.")
        if any(hooks.optimizer is optimizer for hooks in self.hooks):
            raise ConfigError("this optimiser exchanges already. Give it to peer.optimizer once.")
        if every is None:
            every = STEPS if isinstance(self._method, Coupling) else getattr(self._method, "steps", None) or 1
        if not every >= 1:
            raise ConfigError(f"every is {every}. Average after a number of steps, at least 1.")
        place = len(self.hooks)
        hooks = Hooks(self._meetings, optimizer, module, self._choice, every, self._method, f"optimiser {place}")
        hooks.use(weight, judge)
        hooks.on_new = self._agree
        if module is not None and not isinstance(self._method, Coupling):
            constants = Constants(self._choice)
            hooks.on_round = lambda: constants.check(module)
        if place < len(self._saved):
            hooks.load_state_dict(self._saved[place])
        self.hooks.append(hooks)

    def state_dict(self) -> list[dict[str, Any]]:
        """Return the state of the hooks of each optimiser."""
        return [hooks.state_dict() for hooks in self.hooks] + self._saved[len(self.hooks) :]

    def load_state_dict(self, saved: list[dict[str, Any]]) -> None:
        """Go on from a ``state_dict``, with the optimisers that are there and those that come."""
        self._saved, self._resumed = saved, True
        for hooks, state in zip(self.hooks, saved, strict=False):
            hooks.load_state_dict(state)

    def follow(self) -> None:
        """At the end of a loop that has taken no step, join the other ranks if they have."""
        turns = self._meetings.turns
        if not self._meetings.opened and turns.is_needed(bool(self.hooks) and turns.given.get("transport") != "async"):
            self._agree(self.hooks[0], {})

    def end(self) -> None:
        """Leave the user the models of the method."""
        for hooks in self.hooks:
            if isinstance(hooks.part, Rounds):
                hooks.part.end()

    def _agree(self, hooks: Hooks, new: dict[str, Any]) -> None:
        """Compare new parameters with those of the other ranks, and take one start for those that are untrained."""
        meetings, first = self._meetings, not self._started
        if meetings.turns.size == 1 or meetings.turns.given.get("transport") == "async":
            return
        self._started = True
        trained = (self._resumed or bool(meetings.averages)) and first
        lists = [(one, one.named() or one.named(frozen=True)) for one in self.hooks] if first else [(hooks, new)]
        named = {
            f"{name} of optimiser {self.hooks.index(one)}" if len(self.hooks) > 1 else name: tensor
            for one, tensors in lists
            for name, tensor in tensors.items()
            if id(tensor) not in self._agreed
        }
        if not named:
            if first:
                raise ConfigError("there is nothing to average: the optimiser has no shared parameters.")
            return
        trained |= any(one.optimizer.state.get(tensor) for one, _ in lists for tensor in named.values())
        self._agreed |= {id(tensor): tensor for tensor in named.values()}
        model, judge = Model(named), hooks.part.judge
        subject = Subject(model.size, model.vector, rows=judge.rows() if judge else 0)
        start = Start(model, subject, self._moves and not trained, repr(self._method))
        start.standing = first  # no rank is at an exchange of an optimiser yet
        meetings.meet(start)
        for one in self.hooks if first else ():
            one.part.refresh()
        warn(start.warning(meetings.turns.rank))
        if start.changed and not start.apart:
            text = "ranks start from different weights, and all take those of one of them. Seed the shared layers "
            warn([f"{text}alike on all ranks, or give join start='own'."])
