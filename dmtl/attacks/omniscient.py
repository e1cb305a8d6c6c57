"""Omniscient attacks and their knowledge of the run, also where they are settings of other attacks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields, is_dataclass, replace
from typing import Any, ClassVar, NamedTuple, cast

from dmtl.attacks._received import Rushing
from dmtl.core.errors import ConfigError
from dmtl.core.types import Algorithm, Attack, Block, Inbox, Screen, Task, View
from dmtl.network.topology import Topology

__all__ = ["Informed", "Knowledge", "Omniscient", "informed", "parts"]


class Knowledge(NamedTuple):
    """The whole run except its messages: an attacker receives only those of its neighbours, like every rank."""

    rank: int
    """the attacker"""
    topology: Topology
    algorithm: Algorithm[Any]
    screen: Screen
    """the screen of every honest rank"""
    byzantine: tuple[int, ...]
    task: Callable[[int], Task]
    """any rank's task, with its data"""


class Omniscient(Rushing):
    """An attack that knows the whole run. It overrides ``informed``, or ``attack`` and perhaps ``prepare``."""

    __slots__ = ()

    knowledge: ClassVar[str] = "omniscient"

    def informed(self, known: Knowledge) -> Attack:
        """Return the attack that has this knowledge."""
        return Informed(self, known)

    def prepare(self, view: View, known: Knowledge) -> Any:
        """Return what it computes before round 0, as arrays; ``()`` if nothing."""
        return ()

    def attack(self, outbox: Block, inbox: Inbox, memory: Any, view: View, known: Knowledge | None) -> Block:
        """Return its messages (k_out, f, d). With ``known`` None it relies on the messages that it receives.

        Raises ConfigError if it cannot do without knowledge.
        """
        raise ConfigError(f"{type(self).__name__} needs the whole run. Use it in an experiment, not on a single node.")

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        return self.attack(outbox, inbox, memory, view, None), memory


@dataclass(frozen=True, slots=True)
class Informed(Rushing):
    """An omniscient attack together with its knowledge."""

    attack: Omniscient
    known: Knowledge

    knowledge: ClassVar[str] = "omniscient"

    def init(self, task: Task, view: View) -> Any:
        return self.attack.prepare(view, self.known)

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        return self.attack.attack(outbox, inbox, memory, view, self.known), memory


def informed(attack: Attack, known: Knowledge) -> Attack:
    """Return the attack in which every omniscient part has its knowledge."""
    inner = {name: informed(part, known) for name, part in _inner(attack)}
    has_changed = any(part is not getattr(attack, name) for name, part in inner.items())
    whole: Attack = replace(cast(Any, attack), **inner) if has_changed else attack
    return whole.informed(known) if isinstance(whole, Omniscient) else whole


def parts(attack: Attack | None) -> Iterator[Attack]:
    """Yield an attack and, recursively, the attacks among its settings."""
    if attack is None:
        return
    yield attack
    for _, part in _inner(attack):
        yield from parts(part)


def _inner(attack: Any) -> list[tuple[str, Attack]]:
    """Return (name, value) of the settings that are attacks."""
    if not is_dataclass(attack):
        return []
    settings = [(field.name, getattr(attack, field.name)) for field in fields(attack)]
    return [(name, part) for name, part in settings if isinstance(part, Attack)]
