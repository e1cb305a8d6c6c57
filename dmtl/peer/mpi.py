"""The place of an MPI rank in the network of a user's own loop."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import datetime
from typing import Any

from dmtl.core.node import NodeState
from dmtl.experiment.config import Config, load
from dmtl.peer._exchange.backend import Opened
from dmtl.peer._exchange.records import Recorded
from dmtl.peer.network import check_judge, folder_at, graph_at, hops, never_averages
from dmtl.peer.pieces import Loop, loops
from dmtl.runtime.abilities import OWN_LOOP
from dmtl.runtime.backend import AgreedError
from dmtl.runtime.links.failures import fault_tolerant
from dmtl.runtime.memory import keep_pages
from dmtl.runtime.mpi.loop_backend import LoopBackend
from dmtl.runtime.observers import Warner, warn
from dmtl.runtime.run_files import RunFiles
from dmtl.runtime.runner import Runner

__all__ = ["MpiTurns"]

_ALONE = (
    "no rank has averaged its model: each has learnt alone. "
    "Call peer.average, or give peer.optimizer an every below the number of steps."
)
_UNABLE, _ABLE, _EXCHANGES = range(3)


class MpiTurns:
    """The network of the ranks that mpirun has started."""

    def __init__(self, given: dict[str, Any], loop: Loop) -> None:
        """Collective: all ranks join together."""
        keep_pages()  # first, because it concerns later allocations only
        self._backend = LoopBackend(settings=given)
        self.rank, self.size = self._backend.comm.rank, self._backend.comm.size
        self.neighbours, self.plain_links = graph_at(given, self.size, self.rank)
        now = self._backend.gather([int(datetime.now().timestamp())])[0][0]
        if not given.get("out"):
            given["out"] = folder_at(datetime.fromtimestamp(now))
        self.given, self.folder = given, str(given["out"])
        self._loop = loops[self.rank] = loop
        self._runner: Runner | None = None
        self._helper: ThreadPoolExecutor | None = None
        self._asked = False

    def common(self, found: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the numbers that each rank has; collective."""
        return self._backend.gather(found)

    def open(self, dtype: str, check: Callable[[], None]) -> Opened:
        """Plan the run and connect; collective."""
        if not self._asked:
            self._ask(_EXCHANGES)

        def settings() -> Config:
            check()  # first, because it is collective
            check_judge(self.given, self._loop)
            return load({**self.given, "dtype": dtype})

        backend = self._backend
        try:
            job = backend.plan(settings, ways=[OWN_LOOP])
            (node,) = backend.nodes
            backend.nodes = [Recorded(node, self._loop)]
            runner = Runner(job, backend, [Warner()], files=RunFiles(job), progress=False)
            runner.open()
        except AgreedError as error:
            error.exit()
        self._runner = runner
        farthest = min(self.size - 1, hops(job) * (1 + fault_tolerant()))  # paths grow where ranks die
        return Opened(job, node, backend.exchange if job.config.asynchronous else backend.wire, farthest)

    def is_needed(self, able: bool) -> bool:
        """Return whether other ranks exchange; collective."""
        needed = not self._asked and self._ask(_ABLE if able else _UNABLE)
        if not (needed or self.rank) and self.given["out"] == self.folder:  # else the run was restored
            warn([_ALONE])
        return needed and able

    def note(self, state: NodeState) -> None:
        """Write what the loop has logged since the last exchange."""
        assert self._runner is not None
        self._runner.states = [state]
        if self._loop.has_news:
            self._runner.evaluate([state])

    def ahead(self, work: Callable[[], None]) -> Future[None] | None:
        """Do the work in another thread; at once, if MPI was started for one thread only."""
        if not self._backend.threads:
            work()
            return None
        self._helper = self._helper or ThreadPoolExecutor(1, "dmtl")
        return self._helper.submit(work)

    def leave(self, error: BaseException | None) -> None:
        """Take leave of the neighbours; after an error the files are closed, and no rank waits for this one."""
        if self._helper:
            self._helper.shutdown(wait=False)
        if self._runner and error:
            self._runner.__exit__(type(error), error, error.__traceback__)
        elif error:
            if not self._asked:  # else the others know what this rank does
                self._backend.fail(error)
        elif self._runner:
            with self._runner as runner:
                runner.evaluate(runner.states)  # what was logged since the last average
                runner.finish()
            if not (runner.round or self.rank) and self.given["out"] == self.folder:
                warn([_ALONE])

    def _ask(self, own: int) -> bool:
        """Tell all ranks what this one does; return whether any exchanges.

        Raises ConfigError if this one takes part and another cannot.
        """
        self._asked = True
        found = [answer[0] for answer in self._backend.gather([own])]
        if own != _UNABLE and _EXCHANGES in found and _UNABLE in found:
            raise never_averages(found.index(_UNABLE))
        return _EXCHANGES in found
