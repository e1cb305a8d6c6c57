"""What the runner asks of the place where the ranks run.

Theory of operation
-------------------
A backend has the nodes of one process, and knows the other processes of the run, if there are any.

*Before round 0* all processes call ``together`` and ``gather`` in the same order. A process that left alone after an
error would let the others wait for ever, so ``together`` brings the error to all, and all raise ``AgreedError``.

*In the rounds* ``play`` runs to ``stop.round``. A signal handler lowers that to ``earliest_stop``, and
``stop_together`` then plays on to the round at which the other processes stop.

*At the end* ``leave`` waits for those that still need this process, and ``exit`` ends what is left of the transport.

What cannot wait for the runner, because the process hangs or is about to die, goes to the logger ``dmtl``.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from signal import Signals
from typing import Any, NoReturn, Protocol, TypeVar

import numpy as np

from dmtl.core.errors import CompatibilityError, ConfigError, DivergedError, DmtlError, ResultsError, TransportError
from dmtl.core.loop import Stop
from dmtl.core.node import Node, NodeState
from dmtl.data.collective import Collective
from dmtl.experiment.plan import Plan
from dmtl.results._sites import Site
from dmtl.results.folder import run_folder
from dmtl.runtime.abilities import Way
from dmtl.runtime.groups import Group, Places, TwinExchange
from dmtl.runtime.signals import StopSignals

__all__ = ["AgreedError", "Backend", "Run", "States", "disagreement", "minimises", "shape_mismatch"]

T = TypeVar("T")
States = Sequence[NodeState]
"""one for each node of a process"""
_HASHES_AT_ONCE = 28
"""A hash with its rank is nine numbers, and ``Backend.gather`` carries 256."""
_DOCUMENTED = list[type[DmtlError]]([CompatibilityError, ConfigError, DivergedError, TransportError, ResultsError])


class AgreedError(DmtlError):
    """All processes leave before round 0 with one exit code; the text is empty on those that would repeat another."""

    def __init__(self, text: str, exit_code: int, reason: str = "") -> None:
        """The ``reason`` says what has gone wrong also where the text is empty."""
        super().__init__(text)
        self.exit_code = exit_code
        self.reason = reason or text

    def raise_documented(self) -> NoReturn:
        """Raise the public error with this exit code; if nobody catches it, ``mpi.world`` reports it once for all."""
        own = self.__cause__
        self.__cause__ = None  # Its text may be for its site alone.
        kinds = [kind for kind in _DOCUMENTED if kind.exit_code == self.exit_code] or [DmtlError]
        kind = next((kind for kind in kinds if isinstance(own, kind)), kinds[-1])
        # The text of this process's own error carries its advice.
        raise kind(*(own.args if own and str(own) == self.reason else [self.reason])) from self

    def exit(self) -> NoReturn:
        """Log the error and end this process, as all others do."""
        if str(self):
            logging.getLogger("dmtl").error("dmtl: error: %s", self)
        raise SystemExit(self.exit_code)


class Run(Protocol):
    """The runner as a backend sees it."""

    @property
    def writes(self) -> bool:
        """Whether the run has a folder."""

    @property
    def halted(self) -> bool:
        """Whether the run cannot go on without a rank that it has lost."""

    def claim(self) -> None:
        """Take the run folder, if there is one."""

    def evaluate(self, states: States) -> None:
        """Evaluate the models of some nodes of this process."""

    def save(self, states: States) -> None:
        """Write a checkpoint."""

    def note(self, event: str, about: Collection[int] | None = None, **values: Any) -> None:
        """Write an event for each rank here; with ``about`` one for each of its neighbours among these ranks."""

    def tell(self, text: str, warning: bool = False, urgent: bool = False) -> None:
        """Pass a ``Message`` to the observers."""


class Backend(ABC):
    """The nodes of one process, and their connection to all others. The defaults are those of a single process."""

    first = True
    """whether this process says what all of them know"""
    abandoned = False
    """whether all neighbours have left before the last round"""
    handles_signals = True
    """whether signals are for this process, and not for its parent"""
    admits = False
    """whether ranks can return to the run, or join it"""
    says_stop = True
    """whether this process tells the user how to resume; a backend may do that itself"""
    closes = True
    """whether the first process reads the files of all ranks for the closing lines"""
    private_output = True
    """whether what this process prints stays on its machine; a launcher passes it on to another"""
    launcher = ""
    """what precedes ``dmtl run`` in the command that resumes the run"""
    nodes: Sequence[Node] = ()
    shares_results = False
    """whether ``share_results`` follows the run; all processes set it before that, and a backend may clear it"""
    plays_twin = True
    """whether the silent twin of an attacked run can be played here"""
    twin_exchange: TwinExchange | None = None
    watch: Callable[[States], None] | None = None
    """gets the states after every synchronous round"""

    def open(self, plan: Plan) -> None:
        """Take a plan that fits the ``ways``, and make the nodes."""
        self.plan = plan
        self.stop = self._stop(plan.config.rounds)
        self.signals = StopSignals(self.stop, self.earliest_stop, self.on_signal)

    def _stop(self, rounds: int) -> Stop:
        return Stop(rounds)

    @abstractmethod
    def ways(self, plan: Plan) -> Sequence[Way]:
        """Return what this backend lacks for a plan."""

    @property
    def ranks(self) -> Sequence[Sequence[int]]:
        """The ranks of each process whose checkpoints this process looks for."""
        return [[rank] for rank in range(self.plan.topology.size)]

    def together(self, work: Callable[[], T]) -> T:
        """Return the result of ``work`` once it has succeeded in all processes."""
        return work()

    def gather(self, numbers: Sequence[int]) -> list[list[int]]:
        """Return the ``numbers`` of each process, which are at least 0."""
        return [list(numbers)]

    def gather_results(self, work: Callable[[], int]) -> tuple[int, list[int]]:
        """Return the result of ``work``, which is at least 0, and that of each process, once all have succeeded."""
        result = self.together(work)
        return result, [number for (number,) in self.gather([result])]

    def gather_hashes(self, own: Mapping[int, bytes]) -> Mapping[int, bytes]:
        """Return the SHA-256 hashes that the processes announce for some of their own ranks; collective."""
        entries = [[rank, *np.frombuffer(digest, "<u4").tolist()] for rank, digest in own.items()]
        process_of = self.plan.process.tolist()
        most = min(max(sum(count) for count in self.gather([len(entries)])), len(process_of))
        hashes = {}
        for start in range(0, most, _HASHES_AT_ONCE):
            numbers = [number for entry in entries[start : start + _HASHES_AT_ONCE] for number in entry]
            for process, answer in enumerate(self.gather(numbers)):
                for rank, *words in np.reshape(answer[: len(answer) // 9 * 9], (-1, 9)).tolist():
                    if rank < len(process_of) and process_of[rank] == process:
                        hashes[rank] = np.array(words).astype("<u4").tobytes()
        return hashes

    def launch(self, run: Run, work: Callable[[], T]) -> T:
        """Return the result of ``work``, which is the whole run of a process."""
        return work()

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Open the connections for a run that begins at ``states``; ``stack`` is closed at its end."""
        self.run = run
        self.begin = states[0].view.round

    def ask_anew(self) -> AbstractContextManager[Collective | None]:
        """Return the context in which the processes make another plan; an error in one is raised in all."""
        return nullcontext()

    def group_twin(self, twin: Plan, nodes: Sequence[Node]) -> Group:
        """Return the group of the silent twin's nodes in this process."""
        return Group(nodes, Places(twin.process, twin.topology.mixing.links, (), ()), 0)

    def connect_twin(self, group: Group) -> None:  # noqa: B027
        """Open the ``twin_exchange``, if there are other processes."""

    @abstractmethod
    def play(self, states: States) -> States:
        """Play rounds until ``stop`` or termination, and have the run evaluate those that are due."""

    def clocks(self, states: States) -> Sequence[float]:
        """Return the virtual times of states that are being evaluated; empty if there is no virtual clock."""
        return ()

    def reached_by_all(self, round: int) -> int:
        """Return the latest round that all ranks must have reached when this process has reached ``round``."""
        return round

    @property
    def signal(self) -> int:
        """The signal that stops the run; 0: none."""
        return self.signals.number

    def earliest_stop(self) -> int:
        """Return the first round before which the loop can stop for sure."""
        return 0

    def on_signal(self, round: int, number: int) -> None:  # noqa: B027  # nothing by default, as the last four
        """Take note of a signal, in its handler; ``round`` is the ``earliest_stop``."""

    def stop_together(self, states: States) -> States:
        """Play on after a signal to the round at which all processes stop."""
        return states

    def speaks(self) -> bool:
        """Return whether this process tells the result: the first one, or after its death one survivor."""
        return self.first

    def describe_stop(self, round: int) -> str:
        """Return how to resume a run that a signal has stopped."""
        command = f"{self.launcher}dmtl run --resume {run_folder(self.plan.config)}"
        return f"stopped by {Signals(self.signal).name} after {round} rounds; go on with: {command}"

    def timeline(self) -> dict[str, Any]:
        """Return where the time of this process went, as an event; empty if that was not noted."""
        return {}

    def report(self, site: Site) -> None:  # noqa: B027
        """Pass on what has become of the first rank of this process, once it has ended or failed."""

    def fail(self, error: BaseException) -> None:  # noqa: B027
        """End this process alone after an error, if the others are to go on."""

    def leave(self, states: States) -> None:  # noqa: B027
        """Take leave of the other processes; the files are complete."""

    def share_results(self, content: bytes) -> Mapping[int, bytes]:
        """Send ``content`` to the other processes after the run, and return theirs."""
        return {}

    def exit(self, code: int) -> None:  # noqa: B027
        """End the transport, and with it the process if it has to: only the command line calls this."""


def shape_mismatch(shapes: Sequence[tuple[int, int]]) -> str:
    """Return an error message if the ranks' messages have different ``shapes`` (f, d); empty if all are the same."""
    # The first that differs: one example is enough to find the cause.
    rank = next((rank for rank, shape in enumerate(shapes) if shape != shapes[0]), 0)
    if not rank:
        return ""
    f, d = shapes[rank]
    f0, d0 = shapes[0]
    mine, first = (str(d), str(d0)) if f == f0 == 1 else (f"{f} x {d}", f"{f0} x {d0}")
    return (
        f"rank {rank} would send messages of {mine} numbers and rank 0 of {first}: their tasks have different numbers "
        f"of parameters. Give all ranks one module, and data with the same columns and classes."
    )


def disagreement(digests: Sequence[str], shapes: Sequence[tuple[int, int]]) -> str:
    """Return an error message if the processes have different ``digests`` of their run; empty if all are the same."""
    different = [rank for rank, digest in enumerate(digests) if digest != digests[0]]
    if not different:
        return ""
    shown = ", ".join(map(str, different[:8])) + (" ..." if len(different) > 8 else "")
    ranks = f"rank {shown} is" if len(different) == 1 else f"ranks {shown} are"
    return shape_mismatch(shapes) or (
        f"{ranks} about to run something else than rank 0: other settings, graph, data or version of dmtl, or numba on "
        f"some ranks only (then give --sums numpy). Start all ranks with the same command, files and environment."
    )


def minimises(plan: Plan) -> bool:
    """Return whether the training loss says how well a run went: a method that plans its rounds does not lower it."""
    return not plan.method.planned_rounds
