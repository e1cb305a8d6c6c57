"""``dmtl.spawn``: the same loop for all ranks, in one process.

Theory of operation
-------------------
Each rank has a thread of its own, and one of them computes at a time. A rank goes on until it has to wait for a message
or for all others; then the next one that can go on does so, in the order of their numbers. Messages are copies in
queues, and ranks run the code that they run on MPI. So the models are the same each time, and those of MPI ranks.
Random generators of the whole process belong to the rank that computes.
"""

from __future__ import annotations

import random
import sys
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from dmtl.core.errors import ConfigError
from dmtl.core.node import Node, NodeState
from dmtl.core.types import LostEdge, ProtocolAttack
from dmtl.peer._exchange.backend import Opened
from dmtl.peer._exchange.records import Recorded
from dmtl.peer.join import overridden, place
from dmtl.peer.network import check_judge, folder_at, graph_at, hops, never_averages
from dmtl.peer.pieces import Loop, loops
from dmtl.runtime.observers import Warner, warn

if TYPE_CHECKING:
    from dmtl.runtime.runner import Runner

__all__ = ["spawn"]

R = TypeVar("R")


def spawn(train: Callable[[], R], ranks: int = 8, **settings: Any) -> list[R]:
    """Run ``train`` once for each rank, all in this process; return what each rank has returned.

    ``train`` calls ``dmtl.join``, which knows the rank here too; ``settings`` override its arguments. One rank computes
    at a time, in a fixed order, with global random numbers of its own, so the models are the same each time, and those
    of ``mpirun -n RANKS``, bit for bit.
    Raises what any rank raises.
    """
    if not 1 <= ranks <= 10_000:
        raise ConfigError(f"ranks is {ranks}. Give 1 to 10,000.")
    before = _generators()
    network = _Network()
    members = network.members = [_Member(network, rank, ranks, settings, before) for rank in range(ranks)]
    try:
        with network.stack:
            network.run(train)
    finally:
        for member in members:
            member.stop()
        _set_generators(before)
    return [member.result for member in members]


class _Network:
    """What the ranks have in common."""

    def __init__(self) -> None:
        self.members: Sequence[_Member] = ()
        self.stack = ExitStack()
        self.runner: Runner | None = None
        self.nodes: Sequence[Node] = ()
        self.states: list[NodeState] = []
        self._loops: Sequence[Loop] = ()
        self.gathered: dict[int, dict[int, Any]] = defaultdict(dict)
        """number of a collective call -> rank -> what it has given"""

    def run(self, train: Callable[[], Any]) -> None:
        """Let the ranks compute in turn until all have ended."""
        for member in self.members:
            member.start(train)
        while running := [member for member in self.members if member.running]:
            if not sum(member.go_on() for member in running):
                ended = next((member for member in self.members if not member.running), running[-1])
                raise never_averages(ended.rank)
        self._finish()

    def _finish(self) -> None:
        if self.runner:
            self.runner.states = self.states
            for state in self.states:  # what was logged since the last average
                self.note(state)
            self.runner.finish()
            self.stack.close()

    def open(self) -> None:
        """Plan the run, unless another rank has; all have come to their first exchange since they joined."""
        from dmtl.experiment.config import load
        from dmtl.experiment.plan import plan
        from dmtl.runtime.abilities import OWN_LOOP
        from dmtl.runtime.local.backend import Local
        from dmtl.runtime.run_files import RunFiles
        from dmtl.runtime.runner import Runner

        if self._loops and self._loops[0] is loops[0]:
            return
        self._finish()
        self._loops = [loops[member.rank] for member in self.members]
        given, now = self.members[0].given, datetime.now()
        for member in self.members:
            if member.given != given:
                raise ConfigError(f"ranks 0 and {member.rank} join with different settings. Give all the same.")
        # To the microsecond, because a process may call ``spawn`` several times in a second.
        job = plan(load({**given, "out": given.get("out") or f"{folder_at(now)}-{now:%f}"}), len(self.members))
        self.nodes = [job.node(member.rank) for member in self.members]
        backend = Local([Recorded(node, loops[rank]) for rank, node in enumerate(self.nodes)])
        wanted = given.get("out") or any(loops[member.rank].metrics for member in self.members)
        runner = Runner(
            job, backend, [Warner()], files=RunFiles(job) if wanted else None, progress=False, ways=[OWN_LOOP]
        )
        self.stack.enter_context(runner).open()
        self.runner, self.states = runner, list(runner.states)

    def note(self, state: NodeState) -> None:
        """Write what a rank has logged; the files begin, as those of MPI ranks, when the first one has."""
        from dmtl.runtime.run_files import RunFiles

        assert self.runner is not None
        runner, here, loop = self.runner, self._loops, self._loops[state.view.rank]
        self.states[state.view.rank] = state
        if loop.metrics and not runner.writes:
            logged = [one.metrics for one in here]
            for one in here:  # nothing was known at the start
                one.metrics = {}
            runner.add_files(RunFiles(runner.job), [node.start() for node in runner.nodes])
            for one, metrics in zip(here, logged, strict=True):
                one.metrics, one.has_news = metrics, bool(metrics)
        if loop.has_news:
            runner.evaluate([state])


class _Member:
    """A rank in a thread of its own: the ``Turns`` and the ``Wire`` of its peer."""

    def __init__(
        self, network: _Network, rank: int, size: int, overriding: Mapping[str, Any], generators: tuple[Any, ...]
    ) -> None:
        self._network, self.rank, self.size = network, rank, size
        self.neighbours: tuple[int, ...] = ()
        self.plain_links = True
        self.folder = ""
        self.given: dict[str, Any] = {}
        self.lost: dict[int, LostEdge] = {}
        self.result: Any = None
        self.running = self.left = False
        self._error: BaseException | None = None
        self._overriding, self._generators = dict(overriding), generators
        self._queues: dict[int, deque[NDArray[np.uint8]]] = defaultdict(deque)
        """source -> its messages to this rank"""
        self._ready: Callable[[], bool] = lambda: True
        self._calls = self._turns = 0
        self._stops = self._asked = False
        self._own_turn, self._others_turn = threading.Semaphore(0), threading.Semaphore(0)

    # -- called by the rank

    def joined(self, given: dict[str, Any], loop: Loop) -> _Member:
        """Return the network for a peer with these settings."""
        self.lost.clear()
        self._queues.clear()
        self.given, self.left, self._asked = overridden(given, self._overriding), False, False
        if self.size > 1:
            self.neighbours, self.plain_links = graph_at(self.given, self.size, self.rank)
        loops[self.rank] = loop
        self.folder = str(self.given.get("out", ""))
        return self

    def common(self, found: Any) -> list[Any]:
        """Return what each rank has."""
        given = self._network.gathered[self._calls]
        given[self.rank], self._calls = found, self._calls + 1
        self._wait(lambda: len(given) == self.size)
        return [given[rank] for rank in range(self.size)]

    def open(self, dtype: str, check: Callable[[], None]) -> Opened:
        """Wait for all others, and take this rank's part of the plan."""
        if not self._asked and None in (found := self.common(True)):
            raise never_averages(found.index(None))
        self.given["dtype"] = dtype
        check_judge(self.given, loops[self.rank])
        check()
        network = self._network
        network.open()
        assert network.runner is not None
        return Opened(network.runner.job, network.nodes[self.rank], self, hops(network.runner.job))

    def is_needed(self, able: bool) -> bool:
        """Return whether other ranks exchange."""
        self._asked = True
        return any(self.common(False if able else None)) and able

    def note(self, state: NodeState) -> None:
        """Pass on what is known of the last exchange."""
        self._network.note(state)

    def ahead(self, work: Callable[[], None]) -> None:
        """Do the work now."""
        work()

    def leave(self, error: BaseException | None) -> None:
        """Send nothing more."""
        self.left = True

    def post(self, targets: Sequence[int], message: NDArray[Any]) -> None:
        """Put a copy of a message into the queue of each target."""
        copy = np.frombuffer(message.tobytes(), np.uint8) if targets else None
        for target in targets:
            if copy is not None and target not in self.lost:
                self._network.members[target]._queues[self.rank].append(copy)

    def collect(self, rooms: Mapping[int, NDArray[Any]], flush: bool = True) -> dict[int, int]:
        """Wait for one message of each source; return the bytes of each."""
        members, lengths = self._network.members, {}

        def gone(source: int) -> bool:
            other = members[source]
            return source in self.lost or self.rank in other.lost or other.left or not other.running

        if rooms:
            self._wait(lambda: all(self._queues[source] or gone(source) for source in rooms))
        for source, room in rooms.items():
            if source in self.lost or not self._queues[source]:
                self.lost.setdefault(source, LostEdge(self._turns, "has left"))
            elif len(message := self._queues[source].popleft()) > room.nbytes:
                self.give_up(source, "sends too long a message")
            else:
                room.view(np.uint8)[: len(message)], lengths[source] = message, len(message)
        return lengths

    def violate(self, target: int, message: NDArray[Any], attack: ProtocolAttack) -> None:
        """Send silence: in one process there is no transport to attack."""
        self.post([target], message[:0])

    def give_up(self, rank: int, why: str) -> None:
        """Give up the edge to a neighbour."""
        self.lost[rank] = LostEdge(self._turns, why)
        warn([f"rank {self.rank} goes on without rank {rank}: it {why}."])

    def play(self, work: Callable[[], None]) -> None:
        """Do the work of one exchange."""
        work()
        self._turns += 1

    def _wait(self, ready: Callable[[], bool]) -> None:
        """Let the others compute, and go on at the next turn at which this is ``ready``."""
        if not self._stops:
            self._ready = ready
            self._others_turn.release()
            self._own_turn.acquire()
        if self._stops:  # another rank has failed
            raise SystemExit(1)

    # -- called by the network

    def start(self, train: Callable[[], Any]) -> None:
        """Run the rank until it waits or ends."""
        self.running = True
        self._compute(
            threading.Thread(target=partial(self._work, train), name=f"dmtl rank {self.rank}", daemon=True).start
        )

    def go_on(self) -> bool:
        """Run the rank until it waits again or ends, if it can go on; raise what it raises."""
        if not self._ready():
            return False
        self._compute(self._own_turn.release)
        return True

    def stop(self) -> None:
        """End a rank that waits."""
        if self.running:
            self._stops = True
            self._own_turn.release()
            self._others_turn.acquire()

    def _work(self, train: Callable[[], Any]) -> None:
        place.turns, place.peers = self.joined, []
        try:
            self.result = train()
            for peer in place.peers:  # as at the exit of a process
                peer.close()
        except BaseException as error:
            self._error = error
        self.running = False
        self._others_turn.release()

    def _compute(self, action: Callable[[], None]) -> None:
        _set_generators(self._generators)
        action()
        self._others_turn.acquire()
        self._generators = _generators()
        if self._error is not None:
            self._error.add_note(f"(rank {self.rank} of dmtl.spawn)")
            raise self._error


def _generators() -> tuple[Any, ...]:
    """Return the state of the global random generators."""
    torch = sys.modules.get("torch")
    return random.getstate(), np.random.get_state(), torch.get_rng_state() if torch else None


def _set_generators(state: tuple[Any, ...]) -> None:
    random.setstate(state[0])
    np.random.set_state(state[1])
    if torch := sys.modules.get("torch"):
        # Imported since: a new generator has the state with which a process begins.
        torch.set_rng_state(torch.Generator().get_state() if state[2] is None else state[2])
