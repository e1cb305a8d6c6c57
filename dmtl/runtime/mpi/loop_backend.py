"""An MPI process whose rounds are the exchanges of a user's own loop."""

from __future__ import annotations

from contextlib import ExitStack
from typing import TYPE_CHECKING, cast

from dmtl.core.types import Exchange
from dmtl.experiment.plan import Plan
from dmtl.runtime.backend import Run, States
from dmtl.runtime.links.trace import TracedComm, Write
from dmtl.runtime.mpi.backend import MpiBackend

if TYPE_CHECKING:
    from mpi4py.MPI import Intracomm

    from dmtl.runtime.mpi.wire import MpiWire

__all__ = ["LoopBackend"]


class LoopBackend(MpiBackend):
    """Synchronous ranks have a ``wire`` in place of an exchange of messages that all have one length."""

    wire: MpiWire

    def open(self, plan: Plan) -> None:
        """Take the plan; no rank can return to a loop."""
        super().open(plan)
        self.admits = False

    def transport(self, states: States, stack: ExitStack, trace: Write | None) -> Exchange:
        """Open the notices and the wire; collective."""
        from dmtl.runtime.mpi.notices import Notices
        from dmtl.runtime.mpi.shutdown import collective_setup
        from dmtl.runtime.mpi.wire import MpiWire

        config = self.plan.config
        if config.asynchronous:
            return super().transport(states, stack, trace)
        with collective_setup(self.comm):
            self.notices = Notices(self.comm)
        comm = cast("Intracomm", TracedComm(self.comm, trace)) if trace else self.comm
        self._start = states[0]
        self.wire = MpiWire(comm, self.unit.view, config.patience, config.stall_warn, self._on_loss, self._look)
        return self.wire

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Connect, and let the wire play through the exchanges that pace, trace and time it."""
        super().connect(run, states, stack)
        if not self.plan.config.asynchronous:
            self.wire.outer = self.exchange

    def leave(self, states: States) -> None:
        """Take leave after all turns on the wire, which are what neighbours count."""
        super().leave(states if self.plan.config.asynchronous else self._now())

    def _now(self) -> States:
        return [self._start._replace(view=self._start.view._replace(round=self.wire.round))]

    def _look(self) -> None:
        from dmtl.runtime.mpi.notices import Status

        (self.stop.state,) = self._now()
        self._poll()
        # No neighbour ends a later turn than this one with this rank's messages, so such a one receives none.
        for rank, notice in self.notices.heard.items():
            if notice.status >= Status.FINISHED and notice.round > self.wire.round + 1:
                self.wire.give_up(rank, "has ended without this rank's messages")
