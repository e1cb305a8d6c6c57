"""The backend of an MPI process whose rounds are the exchanges in a user's own training loop."""

from __future__ import annotations

import ctypes
from contextlib import ExitStack
from math import inf
from typing import TYPE_CHECKING, cast

from dmtl.core.types import Exchange
from dmtl.mpi import departure
from dmtl.mpi.backend import MpiBackend
from dmtl.planner.plan import Plan
from dmtl.runtime.backend import Run, States
from dmtl.runtime.links.failures import is_fault_tolerant
from dmtl.runtime.links.trace import TracedComm, Write

if TYPE_CHECKING:
    from mpi4py.MPI import Intracomm

    from dmtl.mpi.wire import MpiWire


class LoopBackend(MpiBackend):
    """The MPI backend for a user's own loop.

    Synchronous ranks use a ``wire``, which carries messages of any length, instead of an exchange of fixed-size
    messages.
    """

    wire: MpiWire
    _may_wait_for_news = False  # Here the name 'empirical-bayes' stands for a method without a schedule.

    def open(self, plan: Plan) -> None:
        """Adopt the plan. No rank can rejoin a user's loop."""
        super().open(plan)
        self.admits = False

    def open_transport(self, states: States, stack: ExitStack, trace: Write | None) -> Exchange:
        """Open the channel for status notices, and return the wire or an asynchronous exchange.

        The call is collective.
        """
        from dmtl.mpi.notices import Notices
        from dmtl.mpi.shutdown import guard_collective_calls
        from dmtl.mpi.wire import MpiWire

        config = self.plan.config
        if config.asynchronous:
            return super().open_transport(states, stack, trace)
        with guard_collective_calls(self.comm):
            self.notices = Notices(self.comm)
        comm = cast("Intracomm", TracedComm(self.comm, trace)) if trace else self.comm
        self._initial_state = states[0]
        self.wire = MpiWire(comm, self.unit.view, config.patience, config.stall_warn, self._on_loss, self._poll_wire)
        return self.wire

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Connect, and route the wire's rounds through the wrappers that pace, trace and time them."""
        super().connect(run, states, stack)
        if not self.plan.config.asynchronous:
            self.wire.outer_exchange = self.exchange

    def leave(self, states: States) -> None:
        """Leave the run. A synchronous rank reports its number of rounds on the wire, as neighbours count those."""
        super().leave(states if self.plan.config.asynchronous else self._build_current_states())

    def fail_at_exit(self, code: int) -> None:
        """Exit with ``code`` after the script has ended here and on the other ranks, which the launcher would kill."""
        from dmtl.mpi.notices import Notice, Status

        def wait_for_others() -> None:
            self.notices.publish_notice(Notice(Status.FAILED), self.notices.other_ranks)
            self._wait_for_scripts()

        if is_fault_tolerant():  # Otherwise MPI_Finalize waits.
            departure.schedule_wait(wait_for_others)
        # Python's exit handlers cannot set the code. That of C runs after files are closed and MPI is finalised.
        libc = ctypes.CDLL(None)
        libc["__cxa_atexit"](libc._exit, ctypes.c_void_p(code), None)

    def _wait_after_departure(self) -> None:
        """Wait for the neighbours, and then for all scripts, which may save their models after their loops."""
        super()._wait_after_departure()
        if is_fault_tolerant():
            self._wait_for_scripts()

    def _wait_for_scripts(self) -> None:
        """Wait until the other processes have ended or failed too, since an exit code above 0 would kill one."""
        from dmtl.mpi.notices import Status

        notices = self.notices
        notices.wait(  # A process that has ended counts as dead.
            notices.other_ranks,
            lambda rank: notices.peer_notices[rank].status == Status.FAILED,
            longest=self.plan.config.patience or inf,
        )

    def _build_current_states(self) -> States:
        """Return the initial state with its round set to that of the wire, as a list of one state."""
        return [self._initial_state._replace(view=self._initial_state.view._replace(round=self.wire.round))]

    def _poll_wire(self) -> None:
        """Process notices during a wait on the wire, and give up ranks that have finished without this rank."""
        from dmtl.mpi.notices import Status

        (self.stop.state,) = self._build_current_states()
        self._poll()
        # A neighbour that has finished in a later round did so without this rank's messages, so it receives none.
        for rank, notice in self.notices.peer_notices.items():
            if notice.status >= Status.FINISHED and notice.round > self.wire.round + 1:
                self.wire.give_up(rank, "has ended without this rank's messages")
