"""Exchanges after steps of an optimiser, without a change of the loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from dmtl.algorithms.coupled.in_a_loop import Coupling
from dmtl.algorithms.local_steps.outer import InnerOuter
from dmtl.peer._exchange.scheduler import Meetings
from dmtl.peer._tensors.arrays import Model
from dmtl.peer._tensors.judging import Judge
from dmtl.peer._tensors.names import Choice, of_optimizer, statistics
from dmtl.peer._training.rounds import Rounds
from dmtl.peer._training.sharing import Averaged, Coupled, Listed

__all__ = ["Hooks"]

KEY = "dmtl"
"""the part of an optimiser's state that a method of local steps has"""


class Hooks:
    """Counts the steps of one optimiser, and follows its list of shared tensors."""

    def __init__(
        self,
        meetings: Meetings,
        optimizer: Any,
        module: Any,
        choice: Choice,
        every: int,
        method: InnerOuter | Coupling | None,
        tag: str,
    ) -> None:
        self.meetings, self.optimizer, self.every = meetings, optimizer, every
        self._module, self._choice = module, choice
        self.steps = 0
        """in this round"""
        self.on_new: Callable[[Hooks, dict[str, Any]], None] = lambda *_: None
        """called before a step with the shared parameters that no step has seen, by their names"""
        self.on_round: Callable[[], None] = lambda: None
        self._trained: list[int] | None = None
        """ids of the parameters that the last step could change"""
        self._named: dict[str, Any] = {}
        self._seen: set[int] = set()
        self._former = False
        """whether the list is that of a checkpoint without names: all parameters, in the optimiser's order"""
        self._averages = method is None
        self.part: Listed
        self.buffers: Averaged | None = None
        """running statistics beside a method of local steps, which get no momentum"""
        if isinstance(method, InnerOuter):
            self.part = Rounds(meetings, self._look, tag, optimizer, every, method.outer())
            self.buffers = Averaged(meetings, lambda: Model(self._statistics()), f"{tag} buffers")
            self.buffers.standing, self.buffers.counts = True, False
            optimizer.register_state_dict_post_hook(self._save)
            optimizer.register_load_state_dict_pre_hook(self._load)
        else:
            self.part = Coupled(meetings, self._look, method, tag) if method else Averaged(meetings, self._look, tag)
        self.part.standing = True
        self._named = self.named()
        self._look()  # what is wrong with the tensors is said at once
        meetings.parts += filter(None, (self.part, self.buffers))
        optimizer.register_step_pre_hook(self._before_step)
        optimizer.register_step_post_hook(self._after_step)

    def use(self, weight: float, judge: Judge | None) -> None:
        """Take the weight of the site, and the judge of the neighbours' models."""
        self.part.weight, self.part.judge = weight, judge
        if self.buffers:
            self.buffers.weight = weight

    def named(self, frozen: bool = False) -> dict[str, Any]:
        """Return the shared parameters by their names."""
        return of_optimizer(self.optimizer, self._module, self._choice, frozen or self._former)

    def state_dict(self) -> dict[str, Any]:
        """Return what the next steps depend on, beside the state of the optimiser."""
        return {"steps": self.steps} | (self.part.state_dict() if isinstance(self.part, Coupled) else {})

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Go on from a ``state_dict``."""
        self.steps = int(saved["steps"])
        if isinstance(self.part, Coupled) and "key" in saved:
            self.part.load_state_dict(saved)

    def _statistics(self) -> dict[str, Any]:
        return {} if self._module is None else statistics(self._module, self._choice)

    def _look(self) -> Model:
        return Model(self._named | (self._statistics() if self._averages else {}), ordered=self._former)

    def _before_step(self, *_: Any) -> None:
        groups = self.optimizer.param_groups
        trained = [id(tensor) for group in groups for tensor in group["params"] if tensor.requires_grad]
        if trained != self._trained:
            named = self.named()
            self.on_new(self, {name: tensor for name, tensor in named.items() if id(tensor) not in self._seen})
            self._trained, self._named = trained, named
            self._seen.update(map(id, named.values()))
            self.part.take(self._look())
            if self.buffers:
                self.buffers.refresh()
        if not self.part.key:
            return
        if isinstance(self.part, Rounds):
            self.part.before_step()
        elif isinstance(self.part, Coupled):
            self.part.begin()
            self.part.step_size += _step_size(self.optimizer)

    def _after_step(self, *_: Any) -> None:
        part = self.part
        self.steps += 1
        if isinstance(part, Rounds):
            part.after_step()
        if self.steps < self.every or not part.key:
            return
        self.steps = 0
        self.on_round()
        self.meetings.wait()
        part.take(self._look())
        if self.buffers:
            self.buffers.refresh()
            if self.buffers.key and self.meetings.greets:
                self.meetings.meet(self.buffers)
        part.end_round() if isinstance(part, Rounds) else self.meetings.meet(part)

    def _save(self, _: Any, state: dict[str, Any]) -> None:
        """Add to the state of the optimiser what the method remembers."""
        assert isinstance(self.part, Rounds)
        if known := self.part.state_dict():
            state[KEY] = known | {"steps": self.steps, "former": self._former}

    def _load(self, _: Any, state: dict[str, Any]) -> None:
        """Take what the method remembers from a saved state of the optimiser, if it has that."""
        assert isinstance(self.part, Rounds)
        if KEY in state:
            self.steps, self._former = state[KEY]["steps"], state[KEY].get("former", True)
            self._named = self.named()
            self.part.load_state_dict(state[KEY])


def _step_size(optimizer: Any) -> float:
    """Return the step per gradient of plain gradient descent with one rate; 0 for all other optimisers."""
    if type(optimizer).__name__ != "SGD":
        return 0.0
    rates = {
        float(group["lr"]) * ((1 - group["dampening"]) / (1 - group["momentum"]) if 0 < group["momentum"] < 1 else 1)
        for group in optimizer.param_groups
    }
    return rates.pop() if len(rates) == 1 else 0.0
