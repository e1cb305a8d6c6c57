"""What a loop gives to ``Peer.average``: each model is looked at anew, and known again by its names and shapes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from dmtl.algorithms.coupled.in_a_loop import Coupling
from dmtl.core.errors import ConfigError
from dmtl.core.types import Vec
from dmtl.peer._exchange.channels import cuts
from dmtl.peer._exchange.scheduler import Meetings
from dmtl.peer._tensors.arrays import Model, Signature, is_module, model_of
from dmtl.peer._tensors.judging import Judge
from dmtl.peer._tensors.names import Choice, Constants
from dmtl.peer._training.sharing import Averaged, Coupled
from dmtl.peer._training.starts import Start
from dmtl.peer.pieces import Subject
from dmtl.runtime.observers import warn

__all__ = ["Averages"]

_KEPT = 8
"""most lists whose buffers and states a rank keeps"""


class Averages:
    """The models of one rank's calls of ``average``."""

    def __init__(self, meetings: Meetings, choice: Choice, coupling: Coupling | None) -> None:
        self._meetings, self._choice, self._coupling = meetings, choice, coupling
        self._parts: dict[Signature, Averaged | Coupled] = {}
        self._given: dict[Signature, Any] = {}
        """what holds each list"""
        self._saved: dict[str, Any] = {}
        self._change: Vec | None = None
        """(d,) what ``finish`` adds, once the messages have arrived"""
        self._constants = Constants(choice)

    @property
    def waits(self) -> bool:
        """Whether ``finish`` has to come next."""
        return self._change is not None

    def average(self, given: Any, weight: float, closure: Callable[[], Any] | None) -> Any:
        """Exchange a model; return it, or the one that replaces it."""
        part = self._part(given, weight, closure)
        self._meetings.meet(part)
        found = self._given[part.signature] = part.model.result()
        return found

    def begin(self, given: Any, weight: float) -> None:
        """Begin to exchange a copy of a model."""
        part = self._part(given, weight, None)
        if not isinstance(part, Averaged):
            raise ConfigError("a multi-task method cannot train while its messages travel. Call peer.average.")
        self._meetings.open(part)
        self._change = part.change = part.model.vector()
        self._meetings.meet(part, ahead=True)

    def finish(self, given: Any) -> Any:
        """Add to a model what the average has changed of its copy."""
        if self._change is None:
            raise ConfigError("finish is called without begin.")
        self._meetings.wait()
        part = self._part(given, None, None)
        model, change, self._change = part.model, self._change, None
        if model.size != len(change):
            raise ConfigError(
                f"finish is given {model.size} numbers, and begin had {len(change)}. Give both one model."
            )
        for first, length in cuts(model.size):
            model.write(model.read(np.empty(length, model.dtype), first) + change[first : first + length], first)
        found = self._given[part.signature] = model.result()
        return found

    def agree(self, given: Any) -> Any:
        """Give a model the common start."""
        model = model_of(given, self._choice)
        start = Start(model, Subject(model.size, model.vector), moves=True)
        self._meetings.open(start)
        if self._meetings.opened and not self._meetings.greets:
            raise ConfigError("ranks that do not wait for each other cannot agree. Give all the same seed.")
        self._meetings.meet(start)
        warn(start.warning(self._meetings.turns.rank))
        return model.result()

    def state_dict(self) -> dict[str, Any]:
        """Return what methods remember of the models, and the result of an exchange that has not been finished."""
        parts = {repr(name): part.state_dict() for name, part in self._parts.items() if isinstance(part, Coupled)}
        return self._saved | parts | ({} if self._change is None else {"change": self._change.copy()})

    def load_state_dict(self, saved: dict[str, Any]) -> None:
        """Go on from a ``state_dict``."""
        self._change = saved.pop("change", None)
        self._saved = saved

    def _part(self, given: Any, weight: float | None, closure: Callable[[], Any] | None) -> Averaged | Coupled:
        """Return the part for a model, with the tensors that it has now."""
        # Beside an optimiser or a module, arrays are numbers such as a loss, which no method couples.
        beside = not is_module(given) and any(map(is_module, self._given.values()))
        coupling = None if beside or any(part.standing for part in self._meetings.parts) else self._coupling
        model = self._model(given, coupling)
        part = self._parts.get(model.signature) or self._new(given, model.signature, coupling)
        self._given[model.signature] = given
        part.weight = part.weight if weight is None else weight
        if closure and part.judge:
            part.judge.closure = closure
        elif closure or weight is not None:
            part.judge = closure and Judge(closure, given)
        part.take(model)
        if is_module(given) and not coupling:
            self._constants.check(given)
        return part

    def _model(self, given: Any, coupling: Coupling | None) -> Model:
        choice = self._choice if is_module(given) or not self._meetings.parts else self._choice._replace(strict=False)
        return model_of(given, choice, buffers=coupling is None)

    def _new(self, given: Any, signature: Signature, coupling: Coupling | None) -> Averaged | Coupled:
        meetings = self._meetings
        stale = [name for name, holder in self._given.items() if holder is given]
        for name in stale or list(self._parts)[: max(0, len(self._parts) + 1 - _KEPT)]:
            del self._given[name]
            meetings.parts.remove(old := self._parts.pop(name))
            meetings.forget(old.key)
        look = partial(lambda name: self._model(self._given[name], coupling), signature)
        part: Averaged | Coupled
        if coupling:
            part = Coupled(meetings, look, coupling)
            if repr(signature) in self._saved:
                part.load_state_dict(self._saved.pop(repr(signature)))
        else:
            part = Averaged(meetings, look)
            part.checks_start = is_module(given) and not (meetings.averages or meetings.opened)
        meetings.parts.append(part)
        self._parts[signature] = part
        return part
