"""The backend of a rank that learns alone, but keeps its place in a network and its part of the run's log."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np

from dmtl.core.node import NodeState
from dmtl.core.types import View
from dmtl.inputs.declarations import Changes, list_settings
from dmtl.peer._exchange.backend import Connection, PeerBackend
from dmtl.peer._exchange.records import MessageStatistics
from dmtl.peer.pieces import Loop, TensorView
from dmtl.settings.loops import LONE_LOOP

_NETWORK_SETTINGS = list_settings(Changes.MESSAGES | Changes.COOPERATION | Changes.TIMING)
"""The settings that concern messages. Without messages, no rank attacks, screens or waits for a neighbour."""


class LoneBackend:
    """A ``PeerBackend`` that never connects its peer. It uses the network's backend for the log and for checkpoints."""

    neighbours: tuple[int, ...] = ()
    plain_links = True

    def __init__(self, backend: PeerBackend, loop: Loop) -> None:
        self.rank = backend.rank
        self.size = backend.size
        self.local_rank = backend.local_rank
        self.folder = backend.folder
        self.settings = backend.settings
        self._backend = backend
        self._loop = loop
        self._view: View | None = None
        self._first_exchange = 0
        self._drop_network_settings()

    def open_log(self, exchange_count: int = 0) -> None:
        """Begin the log after so many exchanges, unless it is open. All ranks call this, at any point of their loop."""
        if self._view or self.size == 1:
            return
        self._drop_network_settings()  # A learner has added its own.
        self._loop.tensors = TensorView(1, lambda: np.zeros(1))  # The models of the ranks need not match.
        self._view = self._backend.connect("float64", self.wait_for_all).node.view
        self._first_exchange = exchange_count

    def log_exchange(self, exchange_count: int) -> None:
        """Write the loop's new metrics at the point where it would have exchanged."""
        if self._view:
            statistics = MessageStatistics.make_initial(self._view)
            self.record(statistics.to_state(self._view, exchange_count - self._first_exchange))

    @property
    def is_logging(self) -> bool:
        """Whether the log is open, after which the ranks can wait for each other."""
        return self._view is not None

    def wait_for_all(self, is_final: bool = False) -> None:
        """Return when all ranks have called this or have ended. With ``is_final``, wait until all have ended."""
        while True:
            have_ended = [flag for (flag,) in self._backend.allgather([int(is_final)])]
            if not is_final or all(have_ended):
                return

    def allgather(self, numbers: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the ``numbers`` of each rank. All ranks call this."""
        return self._backend.allgather(numbers)

    def connect(self, dtype: str, check: Callable[[], None]) -> Connection:
        """Raise TypeError: there is nobody to connect to."""
        raise TypeError("a rank that learns alone is never connected")

    def is_needed_by_others(self, can_serve: bool) -> bool:
        """Return False, because no rank exchanges."""
        return False

    def record(self, state: NodeState) -> None:
        """Write a state to the run's log."""
        self._backend.record(state)

    def submit(self, work: Callable[[], object]) -> None:
        """Run the work now."""
        work()

    def fail_at_exit(self) -> None:
        """Do nothing: a rank without neighbours raises its errors."""

    def leave(self, error: BaseException | None) -> None:
        """Close the log, together with the other ranks unless an ``error`` has ended the loop."""
        if error is None:
            self.open_log()
            self.wait_for_all(is_final=True)
        self._backend.leave(error)

    def _drop_network_settings(self) -> None:
        for key in self.settings.keys() & _NETWORK_SETTINGS:
            del self.settings[key]
        self.settings["algorithm"] = {"name": LONE_LOOP}
