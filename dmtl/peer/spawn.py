"""``dmtl.spawn``, which runs the same training loop for all ranks in one process.

Theory of operation
-------------------
Each rank has a thread of its own, and one of them computes at a time. A rank runs until it has to wait for a message or
for all other ranks; then the next rank that is ready runs, in the order of the ranks. Messages are copies in queues,
and ranks run the code that they run on MPI. So the models are the same in each call, and equal to those of MPI ranks.
The global random generators are switched to the state of the rank that computes.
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
from dmtl.peer._exchange.backend import Connection
from dmtl.peer._exchange.records import LoggingNode
from dmtl.peer.join import override_settings, thread_context
from dmtl.peer.network import (
    bound_diameter,
    check_screen_requirements,
    find_neighbours,
    make_absence_error,
    make_folder_name,
)
from dmtl.peer.peer import close_at_exit
from dmtl.peer.pieces import Loop, loops
from dmtl.planner.choices.inferences import log_inferences
from dmtl.results.storage.resumed_loops import mark_finished
from dmtl.runtime.observers import Warner, issue_warnings

if TYPE_CHECKING:
    from dmtl.runtime.runner import Runner

R = TypeVar("R")


def spawn(train: Callable[[], R], ranks: int = 8, **settings: Any) -> list[R]:
    """Run a training function once for each rank, all in this process and without MPI.

    One rank computes at a time, in a fixed order, and each has its own global random generators. So the models are the
    same in every call, and equal to those of ``mpirun -n RANKS``, bit for bit, unless a GPU lacks the room for all
    ranks. An exception on any rank is raised here.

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
        The return value of `train` on each rank.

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
    ...     with dmtl.join() as peer:
    ...         model = np.array([1.0, 2.0, 3.0, 4.0, 1000.0][peer.rank : peer.rank + 1])
    ...         return peer.average(model).item()
    >>> dmtl.spawn(train, ranks=5, screen="median")
    [3.0, 3.0, 3.0, 3.0, 3.0]
    """
    if not 1 <= ranks <= 10_000:
        raise ConfigError(f"ranks is {ranks}. Give 1 to 10,000.")
    if names := [name for name in ("method", "private", "buffers", "start", "weight_limit") if name in settings]:
        raise ConfigError(f"{names[0]} belongs to dmtl.join, and not to dmtl.spawn. Give it to join in your function.")
    generator_states = _get_generator_states()
    network = _Network()
    threads = [_ThreadRank(network, rank, ranks, settings, generator_states) for rank in range(ranks)]
    network.threads = threads
    try:
        with network.exit_stack:
            network.run(train)
    finally:
        for thread in threads:
            thread.stop()
        _set_generator_states(generator_states)
    return [thread.result for thread in threads]


class _Network:
    """The state that all ranks of one ``spawn`` call share, and the scheduler of their threads."""

    def __init__(self) -> None:
        self.threads: Sequence[_ThreadRank] = ()
        self.exit_stack = ExitStack()
        self.runner: Runner | None = None
        self.nodes: Sequence[Node] = ()
        self.states: list[NodeState] = []
        self._loops: Sequence[Loop] = ()
        self._folder = ""
        """The stated run folder. A resumed loop logs in a subfolder of it."""
        self.allgather_buffers: dict[int, dict[int, Any]] = defaultdict(dict)
        """The value that each rank has contributed, by the index of the collective call and then by rank."""

    def run(self, train: Callable[[], Any]) -> None:
        """Let the ranks compute in turn until all have ended; raise ConfigError if all running ranks wait in vain."""
        for thread in self.threads:
            thread.start(train)
        while running_threads := [thread for thread in self.threads if thread.is_running]:
            if not sum(thread.resume() for thread in running_threads):
                absent_thread = next((thread for thread in self.threads if not thread.is_running), running_threads[-1])
                raise make_absence_error(absent_thread.rank)
        self._finish_run()

    def _finish_run(self) -> None:
        """Write the ranks' last metrics, and finish and close the runner, if one is open."""
        if self.runner:
            from dmtl.peer.closing import log_closing_lines

            self.runner.states = self.states
            for state in self.states:  # Write the metrics logged since the last exchange.
                self.record(state)
            self.runner.finish()
            self.exit_stack.close()
            files = self.runner.files
            log_closing_lines(self.runner.plan, (self._folder or files.folder) if files else None)

    def open(self) -> None:
        """Plan the run and open its runner, unless another rank has done so since the ranks joined.

        All ranks have reached their first exchange when this is called.
        """
        from dmtl.planner.plan import plan
        from dmtl.runtime.abilities import OWN_LOOP
        from dmtl.runtime.local.backend import Local
        from dmtl.runtime.run_files import RunFiles
        from dmtl.runtime.runner import Runner
        from dmtl.settings.config import parse_config

        if self._loops and self._loops[0] is loops[0]:
            return
        self._finish_run()
        self._loops = [loops[thread.rank] for thread in self.threads]
        settings = self.threads[0].settings
        self._folder = self.threads[0].folder
        for thread in self.threads:
            if thread.settings != settings:
                raise ConfigError(f"ranks 0 and {thread.rank} join with different settings. Give all the same.")
        folder = settings.get("out") or make_folder_name(datetime.now())
        run_plan = plan(parse_config({**settings, "out": folder}), len(self.threads))
        self.nodes = [run_plan.node(thread.rank) for thread in self.threads]
        backend = Local([LoggingNode(node, loops[rank]) for rank, node in enumerate(self.nodes)])
        writes_files = settings.get("out") or any(loops[thread.rank].metrics for thread in self.threads)
        files = RunFiles(run_plan) if writes_files else None
        log_inferences(run_plan.inferences)
        runner = Runner(run_plan, backend, [Warner()], files=files, progress=False, ways=[OWN_LOOP])
        self.exit_stack.enter_context(runner).open()
        self.runner = runner
        self.states = list(runner.states)

    def record(self, state: NodeState) -> None:
        """Write a rank's logged metrics. The first metrics create the run's files, which begin as under MPI."""
        from dmtl.runtime.run_files import RunFiles

        assert self.runner is not None
        runner = self.runner
        rank_loops = self._loops
        loop = self._loops[state.view.rank]
        self.states[state.view.rank] = state
        if loop.metrics and not runner.has_folder:
            metrics_by_rank = [rank_loop.metrics for rank_loop in rank_loops]
            for rank_loop in rank_loops:  # No metrics were known at the start of the run.
                rank_loop.metrics = {}
            runner.add_files(RunFiles(runner.plan), [node.start() for node in runner.nodes])
            for rank_loop, metrics in zip(rank_loops, metrics_by_rank, strict=True):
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
        self.local_rank = rank
        self.size = size
        self.neighbours: tuple[int, ...] = ()
        self.plain_links = True
        self.folder = ""
        self.settings: dict[str, Any] = {}
        self.lost: dict[int, LostEdge] = {}
        self.result: Any = None
        self.is_running = False
        self.has_left = False
        self._error: BaseException | None = None
        self._overrides = dict(overrides)
        self._generator_states = generators
        self._queues: dict[int, deque[NDArray[np.uint8]]] = defaultdict(deque)
        """The queue of messages to this rank from each source."""
        self._is_ready: Callable[[], bool] = lambda: True
        self._allgather_count = 0
        self._round_count = 0
        self._must_stop = False
        self._has_announced = False
        self._own_turn = threading.Semaphore(0)
        self._scheduler_turn = threading.Semaphore(0)

    # -- called by the rank

    def join_network(self, settings: dict[str, Any], loop: Loop) -> _ThreadRank:
        """Reset this rank for a new peer with these settings, and return it as the peer's backend."""
        self.lost.clear()
        self._queues.clear()
        self.settings = override_settings(settings, self._overrides)
        self.has_left = False
        self._has_announced = False
        if self.size > 1:
            self.neighbours, self.plain_links = find_neighbours(self.settings, self.size, self.rank)
        loops[self.rank] = loop
        self.folder = str(self.settings.get("out", ""))
        return self

    def allgather(self, value: Any) -> list[Any]:
        """Return the ``value`` of each rank. All ranks call this."""
        values = self._network.allgather_buffers[self._allgather_count]
        values[self.rank] = value
        self._allgather_count += 1
        self._wait_until(lambda: len(values) == self.size)
        return [values[rank] for rank in range(self.size)]

    def connect(self, dtype: str, check: Callable[[], None]) -> Connection:
        """Wait for all other ranks, and return this rank's connection to the planned network."""
        if not self._has_announced and None in (roles := self.allgather(True)):
            raise make_absence_error(roles.index(None))
        self.settings["dtype"] = dtype
        check_screen_requirements(self.settings, loops[self.rank])
        check()
        network = self._network
        network.open()
        assert network.runner is not None
        return Connection(network.runner.plan, network.nodes[self.rank], self, bound_diameter(network.runner.plan))

    def is_needed_by_others(self, can_serve: bool) -> bool:
        """Return whether this rank can and must join others' exchanges; if there are none, mark the run finished."""
        self._has_announced = True
        # Each rank contributes True if it exchanges, False if it can serve, and None if it cannot.
        is_needed = any(self.allgather(False if can_serve else None))
        if not is_needed:
            mark_finished(self.folder, self.settings.get("out", ""), self.rank)
        return is_needed and can_serve

    def record(self, state: NodeState) -> None:
        """Write the statistics of the last exchange to the run's log."""
        self._network.record(state)

    def submit(self, work: Callable[[], object]) -> None:
        """Run ``work`` at once, because there is no background thread."""
        work()

    def fail_at_exit(self) -> None:
        """Do nothing, because the process is the caller's."""

    def leave(self, error: BaseException | None) -> None:
        """Mark this rank as gone, so that its neighbours stop waiting for its messages."""
        self.has_left = True

    def post(self, targets: Sequence[int], message: NDArray[Any]) -> None:
        """Put a copy of a message into the queue of each target."""
        copy = np.frombuffer(message.tobytes(), np.uint8) if targets else None
        for target in targets:
            if copy is not None and target not in self.lost:
                self._network.threads[target]._queues[self.rank].append(copy)

    def collect(self, buffers: Mapping[int, NDArray[Any]], flush: bool = True) -> dict[int, int]:
        """Receive one message from each source into its buffer, and return the number of bytes of each.

        A source that has left or sends too long a message is marked as lost, and is missing from the result.
        """
        threads = self._network.threads
        lengths = {}

        def is_gone(source: int) -> bool:
            source_thread = threads[source]
            return (
                source in self.lost
                or self.rank in source_thread.lost
                or source_thread.has_left
                or not source_thread.is_running
            )

        if buffers:
            self._wait_until(lambda: all(self._queues[source] or is_gone(source) for source in buffers))
        for source, buffer in buffers.items():
            if source in self.lost or not self._queues[source]:
                self.lost.setdefault(source, LostEdge(self._round_count, "has left"))
            elif len(message := self._queues[source].popleft()) > buffer.nbytes:
                self.give_up(source, "sends too long a message")
            else:
                buffer.view(np.uint8)[: len(message)] = message
                lengths[source] = len(message)
        return lengths

    def send_malformed(self, target: int, message: NDArray[Any], attack: ProtocolAttack) -> None:
        """Send an empty message, because in one process there is no transport to attack."""
        self.post([target], message[:0])

    def give_up(self, rank: int, reason: str) -> None:
        """Disconnect from a neighbour, and warn with the reason."""
        self.lost[rank] = LostEdge(self._round_count, reason)
        issue_warnings([f"rank {self.rank} goes on without rank {rank}: it {reason}."])

    def run_round(self, work: Callable[[], None]) -> None:
        """Run ``work`` as one round of the transport."""
        work()
        self._round_count += 1

    def _wait_until(self, is_ready: Callable[[], bool]) -> None:
        """Let the other ranks compute, and continue at this rank's next turn at which ``is_ready()`` is true."""
        if not self._must_stop:
            self._is_ready = is_ready
            self._scheduler_turn.release()
            self._own_turn.acquire()
        if self._must_stop:  # Another rank has failed.
            raise SystemExit(1)

    # -- called by the network

    def start(self, train: Callable[[], Any]) -> None:
        """Run the rank until it waits or ends."""
        self.is_running = True
        self._hand_over_control(
            threading.Thread(
                target=partial(self._run_training, train), name=f"dmtl rank {self.rank}", daemon=True
            ).start
        )

    def resume(self) -> bool:
        """Run the rank until it waits again or ends, and return whether it was ready to run. Its errors propagate."""
        if not self._is_ready():
            return False
        self._hand_over_control(self._own_turn.release)
        return True

    def stop(self) -> None:
        """End the rank's thread if it is still waiting."""
        if self.is_running:
            self._must_stop = True
            self._own_turn.release()
            self._scheduler_turn.acquire()

    def _run_training(self, train: Callable[[], Any]) -> None:
        """Run ``train`` in this thread, store its result or exception, and hand control back to the scheduler."""
        thread_context.make_backend = self.join_network
        thread_context.peers = []
        try:
            self.result = train()
            for peer in thread_context.peers:  # Close open peers, as at the exit of a process.
                close_at_exit(peer)
        except BaseException as error:
            self._error = error
        self.is_running = False
        self._scheduler_turn.release()

    def _hand_over_control(self, action: Callable[[], None]) -> None:
        """Wake the rank by ``action``, with its own generator states, and block until it waits or ends.

        An exception of the rank is raised here.
        """
        _set_generator_states(self._generator_states)
        action()
        self._scheduler_turn.acquire()
        self._generator_states = _get_generator_states()
        if self._error is not None:
            self._error.add_note(f"(rank {self.rank} of dmtl.spawn)")
            raise self._error


def _get_generator_states() -> tuple[Any, ...]:
    """Return the state of the global random generators."""
    torch = sys.modules.get("torch")
    gpu_states = torch.cuda.get_rng_state_all() if torch and torch.cuda.is_initialized() else None
    return random.getstate(), np.random.get_state(), torch.get_rng_state() if torch else None, gpu_states


def _set_generator_states(state: tuple[Any, ...]) -> None:
    random.setstate(state[0])
    np.random.set_state(state[1])
    if torch := sys.modules.get("torch"):
        former_seed = torch.initial_seed()
        # If PyTorch was imported after the states were saved, use the state with which a process begins.
        torch.set_rng_state(torch.Generator().get_state() if state[2] is None else state[2])
        if state[3] is not None:
            torch.cuda.set_rng_state_all(state[3])
        elif torch.cuda.is_initialized() or (torch.initial_seed() != former_seed and torch.cuda.is_available()):
            # The GPU had not started when the states were saved, so it had only the seed of the processor.
            torch.cuda.manual_seed_all(torch.initial_seed())
