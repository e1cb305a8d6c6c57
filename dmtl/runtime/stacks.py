"""Nodes of one kind that take their steps together, on arrays with a row for each of them.

Theory of operation
-------------------
A stack runs ``Node.send`` and ``Node.step`` themselves, on a node whose task, view and state are ``Stacked``. Its
members have the same method, screen, class of task and number of neighbours, no attack, and perfect links.

A stack is an attempt, and single nodes are the truth. Where members take different branches, as beside an invalid
message, the round is repeated in smaller stacks and on single nodes, and the states are joined again. Where the attempt
fails for any other reason all members step alone, and the next attempt waits twice as long as the last one. So an error
of a method is raised by a single node, in its own words.

In the stacked rounds 1, 2, 4, 8 ... one member also steps alone. If a bit differs, the stack is given up for good.

All this calls pieces more than once for a round, so they have to be pure. Those of this package are; any other says so
by ``stackable = True`` in its own class.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import fields, is_dataclass
from functools import cached_property
from math import inf, prod
from typing import Any, TypeVar, cast, overload

import numpy as np
from numpy.typing import NDArray

from dmtl.algorithms.wrappers.tuned import Tuned
from dmtl.core._batched.stacked import Stacked, StackError, joined, stacked, taken, unstacked
from dmtl.core._batched.stacked_functions import rows_of
from dmtl.core._batched.stacked_task import FEWEST, StackedTask, divided
from dmtl.core.mailbox import CAP, inbox_of, silence
from dmtl.core.mixing import Rule
from dmtl.core.node import Node, NodeState
from dmtl.core.piece import Piece
from dmtl.core.types import Inbox, Mask, Outbox

__all__ = ["Held", "Stack", "States", "of_all", "round_of", "stacks_of", "started"]

T = TypeVar("T")
Places = NDArray[np.intp]

_LONGEST = 2**17
"""bytes of a node's messages beyond which its round is arithmetic, and no longer Python"""
_CACHED = 2**22
"""bytes of messages and rows in one stack: its intermediate results should stay in the processor's cache"""
_SCRATCH = 2**24
_LEAST = 64
"""nodes to which that limit shortens a stack at most"""
_KINDS = 32
"""different methods or screens among which equal ones are sought"""
_TRIES = 8
"""smaller stacks that are tried in one round"""
_PURE = ("dmtl.algorithms.", "dmtl.screens.", "dmtl.tasks.")


def stacks_of(nodes: Iterable[Node]) -> list[Stack]:
    """Return the stacks of some nodes; a node that is in none steps alone."""
    pieces: list[tuple[Any, bool]] = []
    kinds: dict[Any, list[Node]] = {}
    message = None
    for node in nodes:
        view, (shape, dtype) = node.view, (own := node.message_format)
        message = message or own
        size = (1 + len(view.sources)) * prod(shape) * dtype.itemsize
        if type(node) is not Node or node.attack or node.channel or view.stochastic or own != message:
            continue
        if size <= _LONGEST and _is_stackable(node.task) and (kind := _kind((node.algorithm, node.screen), pieces)):
            key = kind, type(node.task), node.task.dim, len(view.sources), len(view.targets), view.colluders
            kinds.setdefault(key, []).append(node)
    return [Stack(part) for members in kinds.values() if len(members) >= FEWEST for part in _cut(members)]


def _is_stackable(task: Any) -> bool:
    """Return whether a task is one of this package that says so, or another whose own class does."""
    kind = type(task)
    return bool(task.stackable if kind.__module__.startswith(_PURE) else vars(kind).get("stackable"))


def _is_pure(piece: Any) -> bool:
    """Return whether a piece and all pieces in its settings are known to be pure."""
    if isinstance(piece, tuple):
        return all(map(_is_pure, piece))
    kind = type(piece)
    if not (isinstance(piece, Piece) or kind.__module__.startswith(_PURE)):
        return True
    if not (kind.__module__.startswith(_PURE) or vars(kind).get("stackable")):
        return False
    return not is_dataclass(piece) or all(_is_pure(getattr(piece, field.name)) for field in fields(piece))


def _kind(pair: tuple[Any, Any], known: list[tuple[Any, bool]]) -> int:
    """Return a number that equal pairs of a method and a screen share; 0 for those that are not stacked."""
    for at, (other, pure) in enumerate(known):
        try:
            if pair == other:
                return pure * (at + 1)
        except ValueError:  # settings that are arrays
            continue
    if len(known) == _KINDS:
        return 0
    known.append((pair, _is_pure(pair)))
    return known[-1][1] * len(known)


def _cut(nodes: list[Node]) -> list[list[Node]]:
    """Return nodes of one kind in stacks of equal length, those with equally many rows side by side."""
    nodes = sorted(nodes, key=lambda node: node.task.training_rows)
    first = nodes[0]
    numbers = (1 + len(first.view.sources)) * prod(first.message_shape) + first.task.training_rows * first.task.dim
    count = -(-len(nodes) // max(_CACHED // (max(numbers, 1) * first.dtype.itemsize), _LEAST))
    return [nodes[at * len(nodes) // count : (at + 1) * len(nodes) // count] for at in range(count)]


class _Inbox(Inbox):
    """The messages of a stack: one product over its whole block mostly shows that none is too large."""

    __slots__ = ()

    @property
    def valid(self) -> Mask:
        messages: Any = self.messages
        block = messages.rows.base if type(messages) is Stacked else None
        with np.errstate(all="ignore"):
            small = block is not None and block.dtype == messages.dtype and np.vdot(block, block) <= self.cap**2 / 4
        if small:
            found: Mask = Stacked(np.ones(messages.rows.shape[:2], bool)) & (self.age >= 0)
            return found
        return super().valid


class Held:
    """The states of a stack's members after a round."""

    def __init__(self, stack: Stack, together: NodeState | None, apart: list[NodeState] | None = None) -> None:
        """``together`` is their stacked state, ``apart`` that of each; one of both is enough."""
        self.stack, self.together = stack, together
        self.statuses: list[Any] | None = None
        """the screen's codes of each member, where they do not fit into one array"""
        if apart is not None:
            self.apart = apart

    @cached_property
    def apart(self) -> list[NodeState]:
        """The state of each member."""
        state, nodes = self.together, self.stack.nodes
        assert state is not None
        parts = (state.view.trust, state.model, state.memory, state.inbox.age)
        columns = [unstacked(part, len(nodes)) for part in parts]
        statuses, round = self.statuses or unstacked(state.status, len(nodes)), state.view.round
        view: Any = type(state.view)
        return [
            NodeState(view(*node.view[:-2], trust, round), model, memory, (), inbox_of(block, age), status)
            for node, block, status, trust, model, memory, age in zip(
                nodes, self.stack.block, statuses, *columns, strict=True
            )
        ]


class Stack:
    """Nodes of one kind, and the buffer of their messages."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        first = nodes[0]
        # glibc returns freed memory to the system until it has freed a larger block once. Without this one, the
        # intermediate results of every round would be new pages, whose faults take longer than the arithmetic.
        np.empty(_SCRATCH, np.uint8)
        self.nodes = nodes
        self.block = np.zeros((len(nodes), 1 + len(first.view.sources), *first.message_shape), first.dtype)
        """(n, 1 + k, f, d) the block of each member's mailbox"""
        self.rounds = 0
        """rounds that members have taken together"""
        self.failure: Exception | None = None
        """why they last stepped alone"""
        self._wait, self._pause = 0.0, 0
        """rounds until the next attempt, and after the next failure"""
        shown = self.block.view()
        shown.flags.writeable = False
        fresh = np.zeros(len(first.view.sources), np.int64)
        fresh.flags.writeable = False
        flat = shown.reshape(*shown.shape[:2], prod(first.message_shape))
        parts: Any = (Stacked(shown[:, 1:]), fresh, tuple(map(Stacked, np.moveaxis(shown, 2, 0))), Stacked(flat))
        self._inbox = _Inbox._make((*parts, CAP[shown.itemsize]))
        bits = f"u{shown.itemsize}"
        self._tails, self._silence = flat[:, 1:, -1:].view(bits), silence(first.dtype).view(bits)

    @cached_property
    def node(self) -> Node:
        """All members as one node."""
        ones = self.nodes[0].rule.ones
        view = stacked([member.view for member in self.nodes])._replace(trust=ones)
        return _as_one(self.nodes, StackedTask([member.task for member in self.nodes]), view)

    def begun(self, states: list[NodeState]) -> Held:
        """Return the states of the members before round 0, when all have the same silent inbox."""
        try:
            return Held(self, self._stacked(states)._replace(inbox=states[0].inbox), states)
        except Exception:  # ``send`` finds out why
            return Held(self, None, states)

    def taken_over(self, held: Held) -> Held:
        """Return the states of another stack with the same members as its own; rows are not stacked again."""
        if "node" in vars(held.stack):
            self.node = held.stack.node
        return Held(self, held.together, held.apart)

    def send(self, held: Held) -> tuple[Held, Outbox | list[Outbox]]:
        """Return the states from which members step, and the messages of all of them or of each."""
        if self._wait <= 0:
            try:
                held = held if held.together else Held(self, self._stacked(held.apart), held.apart)
                assert held.together is not None
                common, edges = self.node.send(held.together)[0]
                nodes = len(self.nodes)
                rows = tuple([rows_of(vector, nodes) for vector in common])
                return held, Outbox(rows, None if edges is None else rows_of(edges, nodes))
            except Exception as error:
                self._failed(error)
        self._wait -= 1
        pairs = zip(self.nodes, held.apart, strict=True)
        return Held(self, None, held.apart), [node.send(state)[0] for node, state in pairs]

    def step(self, held: Held) -> Held:
        """Return the states after the messages in ``block``."""
        silent = self._tails == self._silence
        inbox: Any = self._inbox
        if silent.any():
            inbox = inbox._replace(age=Stacked(-silent[..., 0].astype(np.int64)))
        if held.together is not None:
            try:
                after = self._stepped(held.together, inbox)
                self.rounds, self._pause = self.rounds + 1, 0
                if not self.rounds & (self.rounds - 1):
                    self._compare(held.together, after, inbox)
                return after
            except Exception as error:
                self._failed(error)
        ages = unstacked(inbox.age, len(self.nodes))
        parts = zip(self.nodes, held.apart, self.block, ages, strict=True)
        return Held(self, None, [node.step(state, inbox_of(block.copy(), age)) for node, state, block, age in parts])

    def _failed(self, error: Exception) -> None:
        """Let members step alone, for longer after each failure in a row."""
        self.failure, self._wait, self._pause = error, max(self._wait, self._pause), 2 * self._pause + 1

    def _stacked(self, states: Sequence[NodeState]) -> NodeState:
        trust, model, memory = stacked([(state.view.trust, state.model, state.memory) for state in states])
        return NodeState(
            self.node.view._replace(trust=trust, round=states[0].view.round), model, memory, (), self._inbox
        )

    def _stepped(self, state: NodeState, inbox: Inbox) -> Held:
        """Step all members at once, or in groups that take the same branches."""
        try:
            return Held(self, self.node.step(state, inbox))
        except StackError as error:
            failure, (untried, single) = error, divided(error, np.arange(len(self.nodes)))
        groups, found = list[Places](), list[NodeState]()
        for _ in range(_TRIES):
            if not untried:
                break
            places = untried.pop()
            try:
                found.append(self._some(places).step(*taken((state._replace(inbox=()), inbox), places)))  # type: ignore[arg-type]
                groups.append(places)
            except StackError as error:
                again, left = divided(error, places)
                untried, single = untried + again, np.concatenate((single, left))
        single = np.concatenate((single, *untried))
        if 2 * len(single) > len(self.nodes):
            raise failure
        for place in single.tolist():
            found.append(self._alone(state, inbox, place))
            groups.append(np.array([place]))
        trust, model, memory = joined([(own.view.trust, own.model, own.memory) for own in found], groups)
        view = state.view._replace(trust=trust, round=state.view.round + 1)
        held = Held(self, NodeState(view, model, memory, (), inbox))
        held.statuses = [None] * len(self.nodes)
        for own, places in zip(found, groups, strict=True):
            for place, status in zip(places.tolist(), unstacked(own.status, len(places)), strict=True):
                held.statuses[place] = status
        return held

    def _some(self, places: Places) -> Node:
        """Return some members as one node."""
        members = [self.nodes[place] for place in places.tolist()]
        return _as_one(members, *taken((self.node.task, self.node.view), places))

    def _alone(self, state: NodeState, inbox: Inbox, place: int) -> NodeState:
        """Return the state of one member after a step by itself."""
        node = self.nodes[place]
        trust, model, memory, age = _of_one((state.view.trust, state.model, state.memory, inbox.age), place)
        own = inbox_of(self.block[place].copy(), age)
        return node.step(
            NodeState(node.view._replace(trust=trust, round=state.view.round), model, memory, (), own), own
        )

    def _compare(self, before: NodeState, after: Held, inbox: Inbox) -> None:
        """Give the stack up, and raise StackError, unless one member gets the same state alone."""
        place, state = self.rounds % (len(self.nodes) - 1), after.together
        assert state is not None
        own = self._alone(before, inbox, place)
        if not _same(_of_one((state.view.trust, state.model, state.memory), place), (own.view.trust, *own[1:3])):
            self._wait = inf
            raise StackError(f"rank {own.view.rank} gets other bits alone")


def _as_one(members: Sequence[Node], task: Any, view: Any) -> Node:
    """Return a node with the stacked task and view of these."""
    node = copy(members[0])
    node.task, node.view = task, view
    if isinstance(node.algorithm, Tuned):
        node.algorithm = node.algorithm.together([cast(Tuned, member.algorithm) for member in members])
    node.rule = Rule(node.rule.screen, node.algorithm, task, view, node.rule.vectors, node.dtype)
    return node


def _of_one(tree: Any, place: int) -> Any:
    """Return the values of one member."""
    return unstacked(taken(tree, np.array([place])), 1)[0]


def _same(left: Any, right: Any) -> bool:
    """Return whether nested tuples of arrays and numbers have the same types and bits."""
    if isinstance(left, tuple):
        return type(left) is type(right) and len(left) == len(right) and all(map(_same, left, right))
    left, right = np.asarray(left), np.asarray(right)
    return bool((left.shape, left.dtype) == (right.shape, right.dtype) and left.tobytes() == right.tobytes())


class States(Sequence[NodeState]):
    """The states of all nodes of a process after a round. Those in stacks are taken apart when one is asked for."""

    def __init__(
        self, places: Mapping[int, int], single: Mapping[int, NodeState], held: Sequence[Held], round: int
    ) -> None:
        """``places`` has the place of each rank in this sequence, ``single`` the states of the ranks in no stack."""
        self.places, self.single, self.held, self.round = places, single, held, round

    @cached_property
    def _all(self) -> list[NodeState]:
        found = dict(self.single)
        for held in self.held:
            found.update(zip([node.view.rank for node in held.stack.nodes], held.apart, strict=True))
        return [found[rank] for rank in self.places]

    def __len__(self) -> int:
        return len(self.places)

    def __iter__(self) -> Iterator[NodeState]:
        return iter(self._all)

    @overload
    def __getitem__(self, place: int) -> NodeState: ...
    @overload
    def __getitem__(self, place: slice) -> list[NodeState]: ...
    def __getitem__(self, place: int | slice) -> NodeState | list[NodeState]:
        return self._all[place]


def started(nodes: Sequence[Node]) -> Sequence[NodeState]:
    """Return the states before round 0, such that they are evaluated in stacks."""
    states = {node.view.rank: node.start() for node in nodes}
    places, held = {rank: place for place, rank in enumerate(states)}, []
    for stack in stacks_of(nodes) if len(nodes) >= _LEAST else ():
        held.append(stack.begun([states.pop(node.view.rank) for node in stack.nodes]))
    return States(places, states, held, 0) if held else list(states.values())


def round_of(states: Sequence[NodeState]) -> int:
    """Return the number of rounds that some states have done, without taking stacks apart."""
    return states.round if isinstance(states, States) else states[0].view.round


def of_all(function: Callable[[Node, NodeState], T], nodes: Sequence[Node], states: Sequence[NodeState]) -> list[T]:
    """Return a pure ``function`` of each node and its state, computed in stacks where the states are.

    Arrays in its result may come back as lists.
    """
    if not (isinstance(states, States) and states.held):
        return [function(node, state) for node, state in zip(nodes, states, strict=True)]
    found: list[Any] = [None] * len(nodes)
    for rank, state in states.single.items():
        found[states.places[rank]] = function(nodes[states.places[rank]], state)
    for held in states.held:
        for node, value in zip(held.stack.nodes, _of_members(function, held), strict=True):
            found[states.places[node.view.rank]] = value
    return found


def _of_members(function: Callable[[Node, NodeState], T], held: Held) -> list[T]:
    stack = held.stack
    if held.together is not None and held.statuses is None:
        try:
            return unstacked(function(stack.node, held.together), len(stack.nodes), listed=True)
        except Exception:  # a true error occurs again below
            pass
    return [function(node, state) for node, state in zip(stack.nodes, held.apart, strict=True)]
