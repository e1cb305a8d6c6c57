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
from dmtl.experiment._planner.inferences import log_inferences
from dmtl.peer._exchange.backend import Connection
from dmtl.peer._exchange.records import LoggingNode
from dmtl.peer.join import override_settings, thread_context
from dmtl.peer.network import bound_diameter, check_judge, find_neighbours, make_absence_error, make_folder_name
from dmtl.peer.peer import close_at_exit
from dmtl.peer.pieces import Loop, loops
from dmtl.results._resumed_loops import mark_finished
from dmtl.runtime.observers import Warner, warn

if TYPE_CHECKING:
    from dmtl.runtime.runner import Runner

__all__ = ["spawn"]

R = TypeVar("R")


def spawn(train: Callable[[], R], ranks: int = 8, **settings: Any) -> list[R]:
    """Run a training function once for each rank, all in this process and without MPI.

    One rank computes at a time, in a fixed order, and each has its own global random generators. So the models are the
    same in every call, and equal to those of ``mpirun -n RANKS``, bit for bit. An exception on any rank is raised here.

    Parameters
    ----------
    train : callable
        A function without arguments that calls `dmtl.join`.
    ranks : int, default=8
        Number of ranks, from 1 to 10,000.
    **settings : dict
        Settings of the network, such as ``topology``, ``screen`` or ``byzantine``. They override those that `train`
        gives to `dmtl.join`.

    Returns
    -------
    list
        What `train` has returned on each rank.

    Raises
    ------
    ConfigError
        If `ranks` is out of range, the ranks join with different settings, or one of them never exchanges.

    See Also
    --------
    launch : The same on real MPI ranks.

    Examples
    --------
    The median is not moved by the outlier on rank 4.

    >>> import numpy as np
    >>> import dmtl
    >>> def train():
    ...     with dmtl.join(topology="complete") as peer:
    ...         model = np.array([1.0, 2.0, 3.0, 4.0, 1000.0][peer.rank : peer.rank + 1])
    ...         return peer.average(model).item()
    >>> dmtl.spawn(train, ranks=5, screen="median")
    [3.0, 3.0, 3.0, 3.0, 3.0]
    """
    if not 1 <= ranks <= 10_000:
        raise ConfigError(f"ranks is {ranks}. Give 1 to 10,000.")
    generator_states = _get_generator_states()
    network = _Network()
    threads = [_ThreadRank(network, rank, ranks, settings, generator_states) for rank in range(ranks)]
    network.threads = threads
    try:
        with network.stack:
            network.run(train)
    finally:
        for thread in threads:
            thread.stop()
        _set_generator_states(generator_states)
    return [thread.result for thread in threads]


class _Network:
    """What the ranks have in common."""

    def __init__(self) -> None:
        self.threads: Sequence[_ThreadRank] = ()
        self.stack = ExitStack()
        self.runner: Runner | None = None
        self.nodes: Sequence[Node] = ()
        self.states: list[NodeState] = []
        self._loops: Sequence[Loop] = ()
        self.gathered: dict[int, dict[int, Any]] = defaultdict(dict)
        """number of a collective call -> rank -> its value"""

    def run(self, train: Callable[[], Any]) -> None:
        """Let the ranks compute in turn until all have ended."""
        for thread in self.threads:
            thread.start(train)
        while running := [thread for thread in self.threads if thread.running]:
            if not sum(thread.resume() for thread in running):
                ended = next((thread for thread in self.threads if not thread.running), running[-1])
                raise make_absence_error(ended.rank)
        self._finish()

    def _finish(self) -> None:
        if self.runner:
            self.runner.states = self.states
            for state in self.states:  # what was logged since the last average
                self.record(state)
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
        self._loops = [loops[thread.rank] for thread in self.threads]
        settings = self.threads[0].settings
        now = datetime.now()
        for thread in self.threads:
            if thread.settings != settings:
                raise ConfigError(f"ranks 0 and {thread.rank} join with different settings. Give all the same.")
        # To the microsecond, because a process may call ``spawn`` several times in a second.
        planned = plan(
            load({**settings, "out": settings.get("out") or f"{make_folder_name(now)}-{now:%f}"}), len(self.threads)
        )
        self.nodes = [planned.node(thread.rank) for thread in self.threads]
        backend = Local([LoggingNode(node, loops[rank]) for rank, node in enumerate(self.nodes)])
        writes_files = settings.get("out") or any(loops[thread.rank].metrics for thread in self.threads)
        files = RunFiles(planned) if writes_files else None
        log_inferences(planned.inferences)
        runner = Runner(planned, backend, [Warner()], files=files, progress=False, ways=[OWN_LOOP])
        self.stack.enter_context(runner).open()
        self.runner = runner
        self.states = list(runner.states)

    def record(self, state: NodeState) -> None:
        """Write what a rank has logged; the files begin, as those of MPI ranks, when the first one has."""
        from dmtl.runtime.run_files import RunFiles

        assert self.runner is not None
        runner = self.runner
        rank_loops = self._loops
        loop = self._loops[state.view.rank]
        self.states[state.view.rank] = state
        if loop.metrics and not runner.writes:
            logged = [rank_loop.metrics for rank_loop in rank_loops]
            for rank_loop in rank_loops:  # nothing was known at the start
                rank_loop.metrics = {}
            runner.add_files(RunFiles(runner.plan), [node.start() for node in runner.nodes])
            for rank_loop, metrics in zip(rank_loops, logged, strict=True):
                rank_loop.metrics = metrics
                rank_loop.has_new_metrics = bool(metrics)
        if loop.has_new_metrics:
            runner.evaluate([state])


class _ThreadRank:
    """A rank in a thread of its own: the ``PeerBackend`` and the ``Wire`` of its peer."""

    def __init__(
        self, network: _Network, rank: int, size: int, overrides: Mapping[str, Any], generators: tuple[Any, ...]
    ) -> None:
        self._network = network
        self.rank = rank
        self.size = size
        self.neighbours: tuple[int, ...] = ()
        self.plain_links = True
        self.folder = ""
        self.settings: dict[str, Any] = {}
        self.lost: dict[int, LostEdge] = {}
        self.result: Any = None
        self.running = False
        self.left = False
        self._error: BaseException | None = None
        self._overrides = dict(overrides)
        self._generator_states = generators
        self._queues: dict[int, deque[NDArray[np.uint8]]] = defaultdict(deque)
        """source -> its messages to this rank"""
        self._ready: Callable[[], bool] = lambda: True
        self._calls = 0
        self._turns = 0
        self._must_stop = False
        self._has_announced = False
        self._own_turn = threading.Semaphore(0)
        self._others_turn = threading.Semaphore(0)

    # -- called by the rank

    def join_network(self, settings: dict[str, Any], loop: Loop) -> _ThreadRank:
        """Return the network for a peer with these settings."""
        self.lost.clear()
        self._queues.clear()
        self.settings = override_settings(settings, self._overrides)
        self.left = False
        self._has_announced = False
        if self.size > 1:
            self.neighbours, self.plain_links = find_neighbours(self.settings, self.size, self.rank)
        loops[self.rank] = loop
        self.folder = str(self.settings.get("out", ""))
        return self

    def allgather(self, value: Any) -> list[Any]:
        """Return the value of each rank; collective."""
        values = self._network.gathered[self._calls]
        values[self.rank] = value
        self._calls += 1
        self._wait(lambda: len(values) == self.size)
        return [values[rank] for rank in range(self.size)]

    def connect(self, dtype: str, check: Callable[[], None]) -> Connection:
        """Wait for all others, and take this rank's part of the plan."""
        if not self._has_announced and None in (roles := self.allgather(True)):
            raise make_absence_error(roles.index(None))
        self.settings["dtype"] = dtype
        check_judge(self.settings, loops[self.rank])
        check()
        network = self._network
        network.open()
        assert network.runner is not None
        return Connection(network.runner.plan, network.nodes[self.rank], self, bound_diameter(network.runner.plan))

    def others_exchange(self, can_serve: bool) -> bool:
        """Return whether other ranks exchange."""
        self._has_announced = True
        # Each rank says True if it exchanges, False if it can serve, and None if it cannot.
        needed = any(self.allgather(False if can_serve else None))
        if not needed:
            mark_finished(self.folder, self.settings.get("out", ""), self.rank)
        return needed and can_serve

    def record(self, state: NodeState) -> None:
        """Pass on what is known of the last exchange."""
        self._network.record(state)

    def submit(self, work: Callable[[], object]) -> None:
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
                self._network.threads[target]._queues[self.rank].append(copy)

    def collect(self, buffers: Mapping[int, NDArray[Any]], flush: bool = True) -> dict[int, int]:
        """Wait for one message of each source; return the bytes of each."""
        threads = self._network.threads
        lengths = {}

        def is_gone(source: int) -> bool:
            other = threads[source]
            return source in self.lost or self.rank in other.lost or other.left or not other.running

        if buffers:
            self._wait(lambda: all(self._queues[source] or is_gone(source) for source in buffers))
        for source, buffer in buffers.items():
            if source in self.lost or not self._queues[source]:
                self.lost.setdefault(source, LostEdge(self._turns, "has left"))
            elif len(message := self._queues[source].popleft()) > buffer.nbytes:
                self.give_up(source, "sends too long a message")
            else:
                buffer.view(np.uint8)[: len(message)] = message
                lengths[source] = len(message)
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
        if not self._must_stop:
            self._ready = ready
            self._others_turn.release()
            self._own_turn.acquire()
        if self._must_stop:  # another rank has failed
            raise SystemExit(1)

    # -- called by the network

    def start(self, train: Callable[[], Any]) -> None:
        """Run the rank until it waits or ends."""
        self.running = True
        self._compute(
            threading.Thread(target=partial(self._work, train), name=f"dmtl rank {self.rank}", daemon=True).start
        )

    def resume(self) -> bool:
        """Run the rank until it waits again or ends, if it can go on; raise what it raises."""
        if not self._ready():
            return False
        self._compute(self._own_turn.release)
        return True

    def stop(self) -> None:
        """End a rank that waits."""
        if self.running:
            self._must_stop = True
            self._own_turn.release()
            self._others_turn.acquire()

    def _work(self, train: Callable[[], Any]) -> None:
        thread_context.make_backend = self.join_network
        thread_context.peers = []
        try:
            self.result = train()
            for peer in thread_context.peers:  # as at the exit of a process
                close_at_exit(peer)
        except BaseException as error:
            self._error = error
        self.running = False
        self._others_turn.release()

    def _compute(self, action: Callable[[], None]) -> None:
        _set_generator_states(self._generator_states)
        action()
        self._others_turn.acquire()
        self._generator_states = _get_generator_states()
        if self._error is not None:
            self._error.add_note(f"(rank {self.rank} of dmtl.spawn)")
            raise self._error


def _get_generator_states() -> tuple[Any, ...]:
    """Return the state of the global random generators."""
    torch = sys.modules.get("torch")
    return random.getstate(), np.random.get_state(), torch.get_rng_state() if torch else None


def _set_generator_states(state: tuple[Any, ...]) -> None:
    random.setstate(state[0])
    np.random.set_state(state[1])
    if torch := sys.modules.get("torch"):
        # Imported since: a new generator has the state with which a process begins.
        torch.set_rng_state(torch.Generator().get_state() if state[2] is None else state[2])
