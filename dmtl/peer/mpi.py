"""The backend of a peer that is an MPI rank.

A rank *serves* other ranks if it takes part in their exchanges after its own training loop has ended.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime
from time import time_ns
from typing import Any

from dmtl.core.errors import DivergedError, ResultsError
from dmtl.core.node import NodeState
from dmtl.mpi.launchers import get_local_rank
from dmtl.mpi.loop_backend import LoopBackend
from dmtl.peer._exchange.backend import Connection
from dmtl.peer._exchange.records import LoggingNode
from dmtl.peer.network import (
    bound_diameter,
    check_screen_requirements,
    find_neighbours,
    make_absence_error,
    make_folder_name,
)
from dmtl.peer.pieces import Loop, loops
from dmtl.planner.choices.inferences import log_inferences
from dmtl.results.storage.resumed_loops import mark_finished
from dmtl.runtime._resources import count_cores
from dmtl.runtime.abilities import OWN_LOOP
from dmtl.runtime.backend import AgreedError
from dmtl.runtime.evaluation import Evaluation
from dmtl.runtime.links.failures import is_fault_tolerant
from dmtl.runtime.memory import keep_freed_memory
from dmtl.runtime.observers import Warner, issue_warnings
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner
from dmtl.settings.config import Config, parse_config

_NO_EXCHANGE_WARNING = (
    "no rank has averaged its model: each has learnt alone. "
    "Call peer.average, or give peer.optimizer an every below the number of steps."
)
_THREADS_NOTE = (
    "each process of your loop may start a thread for each core. If processes share a machine, export "
    "OMP_NUM_THREADS=1, or the cores of one process, before you start them."
)
# The roles that a rank can announce to all others before the first exchange.
_CANNOT_SERVE = 0
_CAN_SERVE = 1
_EXCHANGES = 2


class MpiPeerBackend:
    """The backend of a peer among the ranks that mpirun has started."""

    def __init__(self, settings: dict[str, Any], loop: Loop) -> None:
        """Join the MPI job. All ranks call this together."""
        keep_freed_memory()  # This comes first, because it affects later allocations only.
        self._backend = LoopBackend(settings=settings)
        self.rank = self._backend.comm.rank
        self.local_rank = get_local_rank()
        self.size = self._backend.comm.size
        has_thread_count = any(os.environ.get(f"{name}_NUM_THREADS") for name in ("OMP", "OPENBLAS", "MKL"))
        if self.rank == 0 and self.size > 1 and not has_thread_count and count_cores() > 1:
            log_inferences([_THREADS_NOTE])
        self.neighbours, self.plain_links = find_neighbours(settings, self.size, self.rank)
        microseconds = self._backend.gather([time_ns() // 1000])[0][0]
        if not settings.get("out"):
            settings["out"] = make_folder_name(datetime.fromtimestamp(microseconds / 1e6))
        self.settings = settings
        self.folder = str(settings["out"])
        self._loop = loops[self.rank] = loop
        self._runner: Runner | None = None
        self._executor: ThreadPoolExecutor | None = None
        self._has_announced = False

    def allgather(self, numbers: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the ``numbers`` of each rank. All ranks call this."""
        return self._backend.gather(numbers)

    def connect(self, dtype: str, check: Callable[[], None]) -> Connection:
        """Plan the run and connect to the neighbours. All ranks call this."""
        if not self._has_announced:
            self._announce_role(_EXCHANGES)

        def load_config() -> Config:
            check()  # This comes first, because it is collective.
            check_screen_requirements(self.settings, self._loop)
            return parse_config({**self.settings, "dtype": dtype})

        backend = self._backend
        try:
            plan = backend.plan_together(load_config, restrictions=[OWN_LOOP])
            (node,) = backend.nodes
            backend.nodes = [LoggingNode(node, self._loop)]
            runner = Runner(plan, backend, [Warner()], files=RunFiles(plan), progress=False)
            runner.open()
            log_inferences(plan.inferences if backend.first else ())
        except AgreedError as error:
            error.exit()
        self._runner = runner
        path_factor = 2 if is_fault_tolerant() else 1  # Paths become longer if ranks die.
        diameter = min(self.size - 1, bound_diameter(plan) * path_factor)
        return Connection(plan, node, backend.exchange if plan.config.asynchronous else backend.wire, diameter)

    def is_needed_by_others(self, can_serve: bool) -> bool:
        """Return whether this rank can and must serve other ranks. If no rank exchanges, mark the run as finished."""
        is_needed = not self._has_announced and self._announce_role(_CAN_SERVE if can_serve else _CANNOT_SERVE)
        if not is_needed:
            self._warn_if_alone()
            mark_finished(self.folder, self.settings["out"], self.rank)
        return is_needed and can_serve

    def record(self, state: NodeState) -> None:
        """Store the state of the last exchange, and write any metrics that the loop has newly logged."""
        assert self._runner is not None
        self._runner.states = [state]
        if self._loop.has_new_metrics:
            self._runner.evaluate([state])

    def submit(self, work: Callable[[], object]) -> Future[Any] | None:
        """Run ``work`` in a background thread and return its future; if MPI allows one thread only, run it at once."""
        if not self._backend.allows_threads:
            work()
            return None
        self._executor = self._executor or ThreadPoolExecutor(1, "dmtl-exchange")
        return self._executor.submit(work)

    def fail_at_exit(self) -> None:
        """Make the job exit with the code of a divergence, once the scripts of all ranks have ended."""
        self._backend.fail_at_exit(DivergedError.exit_code)

    def leave(self, error: BaseException | None) -> None:
        """Disconnect from the neighbours; after an error the files are closed, and no rank waits for this one."""
        if self._executor:
            self._executor.shutdown(wait=False)
        if self._runner and error:
            self._runner.__exit__(type(error), error, error.__traceback__)
        elif error:
            if not self._has_announced:  # Otherwise the other ranks already know this rank's role.
                self._backend.exit_after_error(error)
        elif self._runner:
            with self._runner as runner:
                runner.evaluate(runner.states)  # Write the metrics logged since the last exchange.
                runner.finish()
            self._loop.on_log = self._write_late_metrics
            if not runner.round:
                self._warn_if_alone()
            if self.rank == 0:
                from dmtl.peer.closing import log_closing_lines  # Other ranks need not load it.

                log_closing_lines(runner.plan, self.folder)

    def _write_late_metrics(self) -> None:
        """Add the metrics of the final model to the closed log, or warn if that is no longer possible."""
        runner = self._runner
        assert runner is not None
        assert runner.files is not None
        try:
            runner.files.add_late_evaluation(Evaluation(runner.nodes, runner.states))
        except ResultsError as error:  # The training is complete, and the script may still have to save its model.
            issue_warnings([f"the last metrics are not in the log: {error}"])

    def _warn_if_alone(self) -> None:
        """Warn on rank 0 that no rank has exchanged, unless the run was resumed and so logs in a subfolder."""
        if self.rank == 0 and self.settings["out"] == self.folder:
            issue_warnings([_NO_EXCHANGE_WARNING])

    def _announce_role(self, role: int) -> bool:
        """Send this rank's role to all ranks, and return whether any rank exchanges.

        Raises ConfigError if this rank takes part in the exchanges and another rank cannot.
        """
        self._has_announced = True
        roles = [answer[0] for answer in self._backend.gather([role])]
        if role != _CANNOT_SERVE and _EXCHANGES in roles and _CANNOT_SERVE in roles:
            raise make_absence_error(roles.index(_CANNOT_SERVE))
        return _EXCHANGES in roles
