"""Omniscient attacks and their knowledge of the run, including attacks that are nested in other attacks."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields, is_dataclass, replace
from typing import Any, ClassVar, NamedTuple, cast

from dmtl.attacks.common.received import Rushing
from dmtl.core.errors import ConfigError
from dmtl.core.types import Algorithm, Attack, Block, Inbox, Screen, Task, View
from dmtl.network.topology import Topology


class Knowledge(NamedTuple):
    """An attacker's knowledge of the whole run, except for the messages.

    Like every rank, the attacker receives only the messages of its neighbours.
    """

    rank: int
    """The rank of the attacker."""
    topology: Topology
    algorithm: Algorithm[Any]
    screen: Screen
    """The screen that every honest rank uses."""
    byzantine: tuple[int, ...]
    task: Callable[[int], Task]
    """A function from a rank to its task, including its data."""


class Omniscient(Rushing):
    """The base class of attacks that know the whole run.

    A subclass overrides either ``Omniscient.informed``, or ``attack`` and optionally ``prepare``.
    """

    __slots__ = ()

    knowledge: ClassVar[str] = "omniscient"

    def informed(self, known: Knowledge) -> Attack:
        """Return this attack bound to the knowledge ``known``."""
        return Informed(self, known)

    def prepare(self, view: View, known: Knowledge) -> Any:
        """Return the arrays that the attack computes before round 0, or ``()`` if there are none."""
        return ()

    def attack(self, outbox: Block, inbox: Inbox, memory: Any, view: View, known: Knowledge | None) -> Block:
        """Return the malicious messages (k_out, f, d). ``memory`` is the result of ``prepare``.

        If ``known`` is None, the attack relies on the messages that it receives, or raises ConfigError if it cannot
        work without knowledge of the run.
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
    runs_on_device: ClassVar[bool] = True

    def _list_parts(self) -> tuple[Any, ...]:
        return (self.attack,)

    def init(self, task: Task, view: View) -> Any:
        return self.attack.prepare(view, self.known)

    def __call__(self, outbox: Block, inbox: Inbox, memory: Any, task: Task, view: View) -> tuple[Block, Any]:
        return self.attack.attack(outbox, inbox, memory, view, self.known), memory


def bind_knowledge(attack: Attack, knowledge: Knowledge) -> Attack:
    """Return ``attack`` with ``knowledge`` bound to every omniscient attack in it, including nested ones."""
    nested_attacks = {name: bind_knowledge(part, knowledge) for name, part in _list_nested_attacks(attack)}
    has_changed = any(part is not getattr(attack, name) for name, part in nested_attacks.items())
    outer_attack: Attack = replace(cast(Any, attack), **nested_attacks) if has_changed else attack
    return outer_attack.informed(knowledge) if isinstance(outer_attack, Omniscient) else outer_attack


def walk_attacks(attack: Attack | None) -> Iterator[Attack]:
    """Yield an attack and, recursively, the attacks among its settings."""
    if attack is None:
        return
    yield attack
    for _, part in _list_nested_attacks(attack):
        yield from walk_attacks(part)


def _list_nested_attacks(attack: Any) -> list[tuple[str, Attack]]:
    """Return the name and the value of each setting of ``attack`` that is itself an attack."""
    if not is_dataclass(attack):
        return []
    settings = [(field.name, getattr(attack, field.name)) for field in fields(attack)]
    return [(name, part) for name, part in settings if isinstance(part, Attack)]
