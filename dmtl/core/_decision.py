"""What the planner tells a method about a run, and the record of a setting that either of them decides."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import fields, is_dataclass
from enum import Enum, auto
from typing import Any, NamedTuple

from dmtl.core.task import Task

__all__ = ["METHOD", "Circumstances", "Decision", "Notice", "list_changes"]

METHOD = "algorithm."
"""The prefix of a setting of the method, as in ``--set algorithm.solver=gradient``."""


class Notice(Enum):
    """Where the user reads the reason for a decision."""

    CHECK = auto()
    """Only in ``dmtl check``."""
    NOTE = auto()
    """Also at the start of a run on the command line."""
    LOG = auto()
    """Also in the log of a call from Python."""
    WARNING = auto()
    """As a warning, at every entry point."""


class Decision(NamedTuple):
    """The value that the planner has given to a setting, and why."""

    setting: str
    """A field of ``Config``, or a setting of a component such as ``algorithm.solver``."""
    value: Any
    reason: str
    """A sentence that can be understood by itself."""
    notice: Notice = Notice.CHECK
    overruled: Any = None
    """The other value that the user had stated, or None."""

    def describe(self) -> str:
        """Return the reason, preceded by what has become of a stated value."""
        if self.overruled is None:
            return self.reason
        name = self.setting.rpartition(".")[2]
        if "." in self.setting:
            prefix = f"{name}="
        else:
            name = "--compress" if name == "compressor" else f"--{name.replace('_', '-')}"
            prefix = f"{name} "
        if self.value is None or self.value == "":
            return f"{name} is left out: {self.reason}"
        return f"{prefix}{_spell(self.overruled)} is replaced by {_spell(self.value)}: {self.reason}"


class Circumstances(NamedTuple):
    """What a method may know of a run when it chooses its settings."""

    name: str
    """The name of the method, for messages."""
    is_open: Callable[[str], bool]
    """Tells whether the user has left a setting of the method to dmtl."""
    tasks: Sequence[Task]
    """The tasks that the user has passed in, if any."""
    rounds: int
    """The rounds that the user has asked for, or 0."""
    has_stream: bool
    has_screen: bool
    can_hold_out: bool
    """Whether every rank can have held-out rows."""
    attackers: int
    """The most Byzantine neighbours of an honest rank, as far as the defence may know them."""
    has_complete_rounds: bool
    """Whether every message arrives in its own round."""
    has_exact_messages: bool
    """Whether, in addition, links go both ways and no screen, attacker or compressor changes a message."""
    needs_gradients: bool
    """Whether the losses allow only gradient steps, as with mini-batches."""
    prefers_local_solves: bool
    """Whether ``--screen auto`` has a defence that allows proximal steps, and the loss has them in closed form."""
    batches: int
    """The most mini-batches in an epoch of any rank."""


def list_changes(before: Any, after: Any, reason: str) -> list[Decision]:
    """Return a decision for each setting in which two forms of a method differ."""
    if after is before or not is_dataclass(after):
        return []
    values = {field.name: getattr(after, field.name) for field in fields(after)}
    # Lists compare by identity first, so an array that both forms share is never compared element by element.
    changed = (name for name, value in values.items() if [value] != [getattr(before, name, None)])
    return [Decision(METHOD + name, values[name], reason) for name in changed]


def _spell(value: Any) -> str:
    return f"{value:g}" if isinstance(value, float) else str(value).lower()
