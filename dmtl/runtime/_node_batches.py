"""Batched rounds: similar nodes of one process form a *node batch* and step together, on arrays with a row for each.

A batch runs the ordinary ``Node.send`` and ``Node.step`` on a node whose task, view and state are ``Batched``. Its
members have the same method, screen, class of task and number of neighbours, no attack, and perfect links.

Single nodes are the reference, and a batch falls back to them in three ways:

* If members take different branches, for example because one received an invalid message, the round is repeated in
  smaller batches and on single nodes, and the states are joined again.
* After any other exception all members step alone, and the pause before the next attempt doubles. A real error in a
  method is therefore raised by a single node, with its usual message.
* In the batched rounds 1, 2, 4, 8 ... one member also steps alone. If any bit differs, the batch is abandoned.

``experiment/_batching.py`` logs every fallback, and has the switch that turns batching off.

A round may thus be computed more than once, so components must be pure. The built-in ones are, and any other declares
it with ``stackable = True`` in its own class.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import fields, is_dataclass
from functools import cached_property
from math import inf, prod
from typing import Any, TypeVar, cast, overload

import numpy as np

from dmtl.algorithms.wrappers.tuned import Tuned
from dmtl.core._batched.functions import rows_of
from dmtl.core._batched.task import FEWEST, BatchedTask, split_after
from dmtl.core._batched.values import Batched, BatchError, Indices, from_batch, joined, taken, to_batch
from dmtl.core._component import Component
from dmtl.core.mailbox import CAP, inbox_of, silence
from dmtl.core.mixing import Rule
from dmtl.core.node import Node, NodeState
from dmtl.core.types import Inbox, Mask, Outbox
from dmtl.experiment._batching import batching_enabled, log_fallback

__all__ = ["BatchStates", "NodeBatch", "States", "form_batches", "of_all", "round_of", "start_nodes"]

T = TypeVar("T")

_MAX_MESSAGE_BYTES = 2**17
"""With more bytes of messages, a node spends its time in arithmetic and not in Python, so a batch gains nothing."""
_MAX_BATCH_BYTES = 2**22
"""The bytes of messages and rows in one batch. Its intermediate results should stay in the processor's cache."""
_MIN_CUT_LENGTH = 64
"""That limit never cuts batches to fewer nodes than this."""
_WARM_UP_BYTES = 2**24
_MAX_KINDS = 32
"""The number of different pairs of a method and a screen among which equal ones are sought."""
_MAX_SPLITS = 8
"""The number of smaller batches that are tried in one round."""
_PURE_PACKAGES = ("dmtl.algorithms.", "dmtl.screens.", "dmtl.tasks.")


def form_batches(nodes: Iterable[Node]) -> list[NodeBatch]:
    """Group nodes into batches. A node that is in none of them steps alone."""
    nodes = list(nodes)
    if not batching_enabled() or len(nodes) < FEWEST:
        return []
    known_kinds: list[tuple[Any, bool]] = []
    similar: dict[Any, list[Node]] = {}
    obstacles: Counter[str] = Counter()
    message_format = nodes[0].message_format
    for node in nodes:
        view = node.view
        if obstacle := _find_obstacle(node, message_format):
            obstacles[obstacle] += 1
        elif kind := _number_kind((node.algorithm, node.screen), known_kinds):
            key = (kind, type(node.task), node.task.dim, len(view.sources), len(view.targets), view.colluders)
            similar.setdefault(key, []).append(node)
        else:
            obstacles["the method or the screen is not stackable, or differs between ranks"] += 1
    batches = []
    for members in similar.values():
        if len(members) >= FEWEST:
            batches += [NodeBatch(part) for part in _cut_to_cache(members)]
        else:
            obstacles[f"fewer than {FEWEST} nodes have the same method, task and degree"] += len(members)
    for obstacle, count in obstacles.items():
        log_fallback(f"the rounds of {count} of {len(nodes)} nodes", obstacle)
    return batches


def _find_obstacle(node: Node, message_format: Any) -> str:
    """Return why a node cannot be in any batch, or an empty string."""
    shape, dtype = node.message_format
    if type(node) is not Node:
        return f"the node is a {type(node).__name__}"
    if node.attack:
        return "the rank is Byzantine"
    if node.channel:
        return "the links are lossy, compressed or time-varying"
    if node.view.stochastic:
        return "gradients are taken on mini-batches"
    if (shape, dtype) != message_format:
        return "the messages differ in shape or type"
    if (1 + len(node.view.sources)) * prod(shape) * dtype.itemsize > _MAX_MESSAGE_BYTES:
        return "the messages are too long to gain from it"
    return "" if _is_stackable(node.task) else "the task is not stackable"


def _is_stackable(task: Any) -> bool:
    """Return whether a task declares itself stackable. A class outside dmtl cannot inherit the declaration."""
    cls = type(task)
    return bool(task.stackable if cls.__module__.startswith(_PURE_PACKAGES) else vars(cls).get("stackable"))


def _is_pure(component: Any) -> bool:
    """Return whether a component, and every component among its settings, is known to be pure."""
    if isinstance(component, tuple):
        return all(map(_is_pure, component))
    cls = type(component)
    built_in = cls.__module__.startswith(_PURE_PACKAGES)
    if not (built_in or isinstance(component, Component)):
        return True  # It is a plain value.
    if not vars(cls).get("stackable", built_in):
        return False
    return not is_dataclass(component) or all(_is_pure(getattr(component, field.name)) for field in fields(component))


def _number_kind(pair: tuple[Any, Any], known: list[tuple[Any, bool]]) -> int:
    """Return a positive number that equal pairs of a method and a screen share, or 0 if the pair is not stackable."""
    for number, (other, pure) in enumerate(known, start=1):
        try:
            if pair == other:
                return number if pure else 0
        except ValueError:  # Settings that are arrays cannot be compared this way.
            continue
    if len(known) == _MAX_KINDS:
        return 0
    pure = _is_pure(pair)
    known.append((pair, pure))
    return len(known) if pure else 0


def _cut_to_cache(nodes: list[Node]) -> list[list[Node]]:
    """Cut similar nodes into batches of equal length that fit the cache, keeping equal numbers of rows together."""
    nodes = sorted(nodes, key=lambda node: node.task.training_rows)
    first = nodes[0]
    numbers = (1 + len(first.view.sources)) * prod(first.message_shape) + first.task.training_rows * first.task.dim
    length = max(_MAX_BATCH_BYTES // (max(numbers, 1) * first.dtype.itemsize), _MIN_CUT_LENGTH)
    count = -(-len(nodes) // length)
    return [nodes[part * len(nodes) // count : (part + 1) * len(nodes) // count] for part in range(count)]


class _BatchedInbox(Inbox):
    """The messages of a batch. One inner product over the whole buffer usually proves that none is too large."""

    __slots__ = ()

    @property
    def valid(self) -> Mask:
        messages: Any = self.messages
        block = messages.rows.base if type(messages) is Batched else None
        with np.errstate(all="ignore"):
            small = block is not None and block.dtype == messages.dtype and np.vdot(block, block) <= self.cap**2 / 4
        if small:
            received: Mask = Batched(np.ones(messages.rows.shape[:2], bool)) & (self.age >= 0)
            return received
        return super().valid


class BatchStates:
    """The states of a batch's members after a round: as one batched state (``together``), as a list, or as both."""

    def __init__(self, batch: NodeBatch, together: NodeState | None, separate: list[NodeState] | None = None) -> None:
        self.batch = batch
        self.together = together
        self.statuses: list[Any] | None = None
        """The screen's status codes of each member, if they do not fit into one array."""
        if separate is not None:
            self.separate = separate

    @cached_property
    def separate(self) -> list[NodeState]:
        """The state of each member."""
        state = self.together
        assert state is not None
        nodes = self.batch.nodes
        parts = (state.view.trust, state.model, state.memory, state.inbox.age)
        columns = [from_batch(part, len(nodes)) for part in parts]
        statuses = self.statuses or from_batch(state.status, len(nodes))
        round = state.view.round
        make_view: Any = type(state.view)
        return [
            NodeState(make_view(*node.view[:-2], trust, round), model, memory, (), inbox_of(block, age), status)
            for node, block, status, trust, model, memory, age in zip(
                nodes, self.batch.block, statuses, *columns, strict=True
            )
        ]


class NodeBatch:
    """Similar nodes that step together, and the buffer of their messages."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        first = nodes[0]
        # glibc returns freed memory to the system until it has freed a larger block once. Without this allocation, the
        # intermediate results of every round would be new pages, whose faults take longer than the arithmetic.
        np.empty(_WARM_UP_BYTES, np.uint8)
        self.nodes = nodes
        self.block = np.zeros((len(nodes), 1 + len(first.view.sources), *first.message_shape), first.dtype)
        """The mailbox buffers of all members, of shape (n, 1 + k, f, d)."""
        self.rounds = 0
        """The number of rounds that the members have taken together."""
        self.failure: Exception | None = None
        """Why the members last stepped alone."""
        self._rounds_until_retry = 0.0
        self._next_pause = 0
        self._logged: set[tuple[str, str]] = set()

        read_only = self.block.view()
        read_only.flags.writeable = False
        fresh_ages = np.zeros(len(first.view.sources), np.int64)
        fresh_ages.flags.writeable = False
        flat = read_only.reshape(*read_only.shape[:2], prod(first.message_shape))
        rows = tuple(map(Batched, np.moveaxis(read_only, 2, 0)))
        self._inbox = _BatchedInbox._make(
            (Batched(read_only[:, 1:]), fresh_ages, rows, Batched(flat), CAP[flat.itemsize])
        )
        bits = f"u{flat.itemsize}"
        self._last_numbers = flat[:, 1:, -1:].view(bits)
        self._silence = silence(first.dtype).view(bits)

    def __repr__(self) -> str:
        return f"<NodeBatch of {len(self.nodes)} nodes, {self.rounds} rounds together, last failure {self.failure!r}>"

    @cached_property
    def node(self) -> Node:
        """All members as one node."""
        view = to_batch([member.view for member in self.nodes])._replace(trust=self.nodes[0].rule.ones)
        return _merge_nodes(self.nodes, BatchedTask([member.task for member in self.nodes]), view)

    def log_fallback(self, work: str, error: Exception) -> None:
        """Log that the members cannot do some work together, once for each reason."""
        key = (work, repr(error))
        if key not in self._logged:
            self._logged.add(key)
            log_fallback(f"{work} of {len(self.nodes)} nodes", error)

    def batch_initial_states(self, states: list[NodeState]) -> BatchStates:
        """Batch the members' states before round 0, when all have the same silent inbox."""
        try:
            return BatchStates(self, self._batch_states(states)._replace(inbox=states[0].inbox), states)
        except Exception as error:
            self.log_fallback("the initial states", error)
            return BatchStates(self, None, states)

    def take_over(self, states: BatchStates) -> BatchStates:
        """Adopt the states of another batch with the same members, without copying their rows again."""
        if "node" in vars(states.batch):
            self.node = states.batch.node
        return BatchStates(self, states.together, states.separate)

    def send(self, states: BatchStates) -> tuple[BatchStates, Outbox | list[Outbox]]:
        """Return the states from which the members will step, and one batched outbox or an outbox for each member."""
        if self._rounds_until_retry <= 0:
            try:
                if not states.together:
                    states = BatchStates(self, self._batch_states(states.separate), states.separate)
                assert states.together is not None
                common, edges = self.node.send(states.together)[0]
                count = len(self.nodes)
                rows = tuple([rows_of(vector, count) for vector in common])
                return states, Outbox(rows, None if edges is None else rows_of(edges, count))
            except Exception as error:
                self._fall_back(error)
        self._rounds_until_retry -= 1
        outboxes = [node.send(state)[0] for node, state in zip(self.nodes, states.separate, strict=True)]
        return BatchStates(self, None, states.separate), outboxes

    def step(self, states: BatchStates) -> BatchStates:
        """Return the states after the messages in ``block``."""
        silent = self._last_numbers == self._silence
        inbox: Any = self._inbox
        if silent.any():
            inbox = inbox._replace(age=Batched(-silent[..., 0].astype(np.int64)))
        if states.together is not None:
            try:
                return self._step_together(states.together, inbox)
            except Exception as error:
                self._fall_back(error)
        members = zip(self.nodes, states.separate, self.block, from_batch(inbox.age, len(self.nodes)), strict=True)
        after = [node.step(state, inbox_of(block.copy(), age)) for node, state, block, age in members]
        return BatchStates(self, None, after)

    def _fall_back(self, error: Exception) -> None:
        """Let the members step alone, for longer after each consecutive failure."""
        self.log_fallback("a round", error)
        self.failure = error
        self._rounds_until_retry = max(self._rounds_until_retry, self._next_pause)
        self._next_pause = 2 * self._next_pause + 1

    def _batch_states(self, states: Sequence[NodeState]) -> NodeState:
        trust, model, memory = to_batch([(state.view.trust, state.model, state.memory) for state in states])
        view = self.node.view._replace(trust=trust, round=states[0].view.round)
        return NodeState(view, model, memory, (), self._inbox)

    def _step_together(self, state: NodeState, inbox: Inbox) -> BatchStates:
        try:
            after = BatchStates(self, self.node.step(state, inbox))
        except BatchError as error:
            after = self._step_in_groups(state, inbox, error)
        self.rounds += 1
        self._next_pause = 0
        if self.rounds.bit_count() == 1:
            self._check_one_member(state, after, inbox)
        return after

    def _step_in_groups(self, state: NodeState, inbox: Inbox, failure: BatchError) -> BatchStates:
        """Step in groups whose members take the same branches. Raise ``failure`` if most members are left alone."""
        pending, singles = split_after(failure, np.arange(len(self.nodes)))
        groups: list[Indices] = []
        results: list[NodeState] = []
        for _ in range(_MAX_SPLITS):
            if not pending:
                break
            indices = pending.pop()
            try:
                group_state, group_inbox = taken((state._replace(inbox=cast(Inbox, ())), inbox), indices)
                results.append(self._merge_subset(indices).step(group_state, group_inbox))
                groups.append(indices)
            except BatchError as error:
                smaller_groups, left_over = split_after(error, indices)
                pending += smaller_groups
                singles = np.concatenate((singles, left_over))
        singles = np.concatenate((singles, *pending))
        if 2 * len(singles) > len(self.nodes):
            raise failure
        self.log_fallback("part of a round", failure)
        for index in singles.tolist():
            results.append(self._step_alone(state, inbox, index))
            groups.append(np.array([index]))

        trust, model, memory = joined([(result.view.trust, result.model, result.memory) for result in results], groups)
        view = state.view._replace(trust=trust, round=state.view.round + 1)
        after = BatchStates(self, NodeState(view, model, memory, (), inbox))
        after.statuses = [None] * len(self.nodes)
        for result, indices in zip(results, groups, strict=True):
            for index, status in zip(indices.tolist(), from_batch(result.status, len(indices)), strict=True):
                after.statuses[index] = status
        return after

    def _merge_subset(self, indices: Indices) -> Node:
        members = [self.nodes[index] for index in indices.tolist()]
        return _merge_nodes(members, *taken((self.node.task, self.node.view), indices))

    def _step_alone(self, state: NodeState, inbox: Inbox, index: int) -> NodeState:
        """Return the state of one member after it has stepped as a single node."""
        node = self.nodes[index]
        trust, model, memory, age = _select_member((state.view.trust, state.model, state.memory, inbox.age), index)
        own_inbox = inbox_of(self.block[index].copy(), age)
        view = node.view._replace(trust=trust, round=state.view.round)
        return node.step(NodeState(view, model, memory, (), own_inbox), own_inbox)

    def _check_one_member(self, before: NodeState, after: BatchStates, inbox: Inbox) -> None:
        """Abandon the batch and raise BatchError, unless one member reaches the same state as a single node."""
        index = self.rounds % (len(self.nodes) - 1)
        state = after.together
        assert state is not None
        alone = self._step_alone(before, inbox, index)
        in_batch = _select_member((state.view.trust, state.model, state.memory), index)
        if not _equal_bits(in_batch, (alone.view.trust, alone.model, alone.memory)):
            self._rounds_until_retry = inf
            raise BatchError(f"rank {alone.view.rank} gets other bits alone")


def _merge_nodes(members: Sequence[Node], task: Any, view: Any) -> Node:
    """Return one node that stands for all members, given their batched task and view."""
    node = copy(members[0])
    node.task = task
    node.view = view
    if isinstance(node.algorithm, Tuned):
        node.algorithm = node.algorithm.together([cast(Tuned, member.algorithm) for member in members])
    node.rule = Rule(node.rule.screen, node.algorithm, task, view, node.rule.vectors, node.dtype)
    return node


def _select_member(tree: Any, index: int) -> Any:
    """Return the values of one member from nested batched values."""
    return from_batch(taken(tree, np.array([index])), 1)[0]


def _equal_bits(left: Any, right: Any) -> bool:
    """Return whether nested tuples of arrays and numbers have the same types and bits."""
    if isinstance(left, tuple):
        return type(left) is type(right) and len(left) == len(right) and all(map(_equal_bits, left, right))
    left = np.asarray(left)
    right = np.asarray(right)
    return bool((left.shape, left.dtype) == (right.shape, right.dtype) and left.tobytes() == right.tobytes())


class States(Sequence[NodeState]):
    """The states of all nodes of a process after a round. Batched states are taken apart only when one is read.

    ``indices`` maps each rank to its index in this sequence, and ``single`` has the states of ranks in no batch.
    """

    def __init__(
        self, indices: Mapping[int, int], single: Mapping[int, NodeState], batched: Sequence[BatchStates], round: int
    ) -> None:
        self.indices = indices
        self.single = single
        self.batched = batched
        self.round = round

    @cached_property
    def _all(self) -> list[NodeState]:
        by_rank = dict(self.single)
        for states in self.batched:
            by_rank.update(zip([node.view.rank for node in states.batch.nodes], states.separate, strict=True))
        return [by_rank[rank] for rank in self.indices]

    def __len__(self) -> int:
        return len(self.indices)

    def __iter__(self) -> Iterator[NodeState]:
        return iter(self._all)

    @overload
    def __getitem__(self, index: int) -> NodeState: ...
    @overload
    def __getitem__(self, index: slice) -> list[NodeState]: ...
    def __getitem__(self, index: int | slice) -> NodeState | list[NodeState]:
        return self._all[index]


def start_nodes(nodes: Sequence[Node]) -> Sequence[NodeState]:
    """Return the states before round 0. Many nodes form batches, so that the first evaluation is batched too."""
    states = {node.view.rank: node.start() for node in nodes}
    indices = {rank: index for index, rank in enumerate(states)}
    batches = form_batches(nodes) if len(nodes) >= _MIN_CUT_LENGTH else []
    if not batches:
        return list(states.values())
    in_batches = [batch.batch_initial_states([states.pop(node.view.rank) for node in batch.nodes]) for batch in batches]
    return States(indices, states, in_batches, 0)


def round_of(states: Sequence[NodeState]) -> int:
    """Return the number of completed rounds, without taking batched states apart."""
    return states.round if isinstance(states, States) else states[0].view.round


def of_all(function: Callable[[Node, NodeState], T], nodes: Sequence[Node], states: Sequence[NodeState]) -> list[T]:
    """Apply a pure function to each node and its state, at once for the members of each batch.

    Arrays in its result may come back as lists.
    """
    if not (isinstance(states, States) and states.batched):
        return [function(node, state) for node, state in zip(nodes, states, strict=True)]
    results: list[Any] = [None] * len(nodes)
    for rank, state in states.single.items():
        index = states.indices[rank]
        results[index] = function(nodes[index], state)
    for batch_states in states.batched:
        for node, value in zip(batch_states.batch.nodes, _apply_to_members(function, batch_states), strict=True):
            results[states.indices[node.view.rank]] = value
    return results


def _apply_to_members(function: Callable[[Node, NodeState], T], states: BatchStates) -> list[T]:
    if states.together is not None and states.statuses is None:
        try:
            return from_batch(function(states.batch.node, states.together), len(states.batch.nodes), listed=True)
        except Exception as error:  # A real error is raised again below.
            states.batch.log_fallback("an evaluation", error)
    return [function(node, state) for node, state in zip(states.batch.nodes, states.separate, strict=True)]
