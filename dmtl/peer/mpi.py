"""The backend of a peer that is an MPI rank."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime
from typing import Any

from dmtl.core.node import NodeState
from dmtl.experiment._planner.inferences import log_inferences
from dmtl.experiment.config import Config, load
from dmtl.peer._exchange.backend import Connection
from dmtl.peer._exchange.records import LoggingNode
from dmtl.peer.network import bound_diameter, check_judge, find_neighbours, make_absence_error, make_folder_name
from dmtl.peer.pieces import Loop, loops
from dmtl.results._resumed_loops import mark_finished
from dmtl.runtime.abilities import OWN_LOOP
from dmtl.runtime.backend import AgreedError
from dmtl.runtime.links.failures import fault_tolerant
from dmtl.runtime.memory import keep_pages
from dmtl.runtime.mpi.loop_backend import LoopBackend
from dmtl.runtime.observers import Warner, warn
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner

__all__ = ["MpiPeerBackend"]

_ALONE = (
    "no rank has averaged its model: each has learnt alone. "
    "Call peer.average, or give peer.optimizer an every below the number of steps."
)
# What a rank tells all others before the first exchange.
_CANNOT_SERVE = 0
_CAN_SERVE = 1
_EXCHANGES = 2


class MpiPeerBackend:
    """The network of the ranks that mpirun has started."""

    def __init__(self, settings: dict[str, Any], loop: Loop) -> None:
        """Collective: all ranks join together."""
        keep_pages()  # first, because it concerns later allocations only
        self._backend = LoopBackend(settings=settings)
        self.rank = self._backend.comm.rank
        self.size = self._backend.comm.size
        self.neighbours, self.plain_links = find_neighbours(settings, self.size, self.rank)
        now = self._backend.gather([int(datetime.now().timestamp())])[0][0]
        if not settings.get("out"):
            settings["out"] = make_folder_name(datetime.fromtimestamp(now))
        self.settings = settings
        self.folder = str(settings["out"])
        self._loop = loops[self.rank] = loop
        self._runner: Runner | None = None
        self._executor: ThreadPoolExecutor | None = None
        self._has_announced = False

    def allgather(self, numbers: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the numbers that each rank has; collective."""
        return self._backend.gather(numbers)

    def connect(self, dtype: str, check: Callable[[], None]) -> Connection:
        """Plan the run and connect; collective."""
        if not self._has_announced:
            self._announce(_EXCHANGES)

        def load_config() -> Config:
            check()  # first, because it is collective
            check_judge(self.settings, self._loop)
            return load({**self.settings, "dtype": dtype})

        backend = self._backend
        try:
            plan = backend.plan_together(load_config, ways=[OWN_LOOP])
            (node,) = backend.nodes
            backend.nodes = [LoggingNode(node, self._loop)]
            runner = Runner(plan, backend, [Warner()], files=RunFiles(plan), progress=False)
            runner.open()
            log_inferences(plan.inferences if backend.first else ())
        except AgreedError as error:
            error.exit()
        self._runner = runner
        stretch = 2 if fault_tolerant() else 1  # paths grow where ranks die
        diameter = min(self.size - 1, bound_diameter(plan) * stretch)
        return Connection(plan, node, backend.exchange if plan.config.asynchronous else backend.wire, diameter)

    def others_exchange(self, can_serve: bool) -> bool:
        """Return whether other ranks exchange; collective."""
        needed = not self._has_announced and self._announce(_CAN_SERVE if can_serve else _CANNOT_SERVE)
        if not needed:
            self._warn_if_alone()
            mark_finished(self.folder, self.settings["out"], self.rank)
        return needed and can_serve

    def record(self, state: NodeState) -> None:
        """Write what the loop has logged since the last exchange."""
        assert self._runner is not None
        self._runner.states = [state]
        if self._loop.has_new_metrics:
            self._runner.evaluate([state])

    def submit(self, work: Callable[[], object]) -> Future[Any] | None:
        """Do the work in another thread; at once, if MPI was started for one thread only."""
        if not self._backend.threads:
            work()
            return None
        self._executor = self._executor or ThreadPoolExecutor(1, "dmtl")
        return self._executor.submit(work)

    def leave(self, error: BaseException | None) -> None:
        """Disconnect from the neighbours; after an error the files are closed, and no rank waits for this one."""
        if self._executor:
            self._executor.shutdown(wait=False)
        if self._runner and error:
            self._runner.__exit__(type(error), error, error.__traceback__)
        elif error:
            if not self._has_announced:  # else the others know what this rank does
                self._backend.fail(error)
        elif self._runner:
            with self._runner as runner:
                runner.evaluate(runner.states)  # what was logged since the last average
                runner.finish()
            if not runner.round:
                self._warn_if_alone()

    def _warn_if_alone(self) -> None:
        """Warn that no rank has exchanged, unless the run was resumed and did so earlier."""
        if self.rank == 0 and self.settings["out"] == self.folder:
            warn([_ALONE])

    def _announce(self, role: int) -> bool:
        """Tell all ranks what this one does; return whether any exchanges.

        Raises ConfigError if this one takes part and another cannot.
        """
        self._has_announced = True
        roles = [answer[0] for answer in self._backend.gather([role])]
        if role != _CANNOT_SERVE and _EXCHANGES in roles and _CANNOT_SERVE in roles:
            raise make_absence_error(roles.index(_CANNOT_SERVE))
        return _EXCHANGES in roles
