"""The interface between the runner and a backend, which runs the ranks in one process, under MPI or over TCP.

Theory of operation
-------------------
A backend has the nodes of one process, and knows the other processes of the run, if there are any. The twin of
an attacked run is a copy whose Byzantine ranks are honest, and has an exchange of its own.

*Before round 0* all processes call ``together`` and ``gather`` in the same order. A process that left alone after an
error would let the others wait for ever, so ``together`` passes the error to all processes, and all raise
``AgreedError``.

*In the rounds* ``run_rounds`` runs to ``stop.round``. A signal handler lowers that round to ``find_earliest_stop``, and
``run_to_common_stop`` then continues to the round at which the other processes stop.

*At the end* ``leave`` waits for the processes that still need this one, and ``exit`` shuts down the transport.

A message that cannot wait for the runner, because the process hangs or is about to die, goes to the logger ``dmtl``.
"""

from __future__ import annotations

import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, nullcontext
from shlex import quote
from signal import Signals
from typing import Any, NoReturn, Protocol, TypeVar

import numpy as np

from dmtl.core.errors import CompatibilityError, ConfigError, DivergedError, DmtlError, ResultsError, TransportError
from dmtl.core.lazy import is_instance_of
from dmtl.core.loop import Stop
from dmtl.core.node import Node, NodeState
from dmtl.data.collective import Collective
from dmtl.planner.common.caches import bind_weakly
from dmtl.planner.plan import Plan
from dmtl.results.storage.folder import locate_run_folder
from dmtl.results.storage.sites import Site
from dmtl.runtime._node_batches import has_method_terminated
from dmtl.runtime.abilities import UnsupportedFeatures
from dmtl.runtime.groups import Group, Places, TwinExchange
from dmtl.runtime.signals import StopSignals

T = TypeVar("T")
States = Sequence[NodeState]
"""The states of the nodes of a process, one for each node."""
_HASHES_PER_GATHER = 28
"""A hash with its rank takes nine numbers, and one call of ``Backend.gather`` carries at most 256."""
_PUBLIC_ERRORS = list[type[DmtlError]]([CompatibilityError, ConfigError, DivergedError, TransportError, ResultsError])


class AgreedError(DmtlError):
    """An error before round 0 with which all processes exit, with the same exit code.

    Its text is empty in the processes that would only repeat the text of another.
    """

    def __init__(self, text: str, exit_code: int, reason: str = "") -> None:
        """Create the error. ``reason`` describes the failure even in a process whose ``text`` is empty."""
        super().__init__(text)
        self.exit_code = exit_code
        self.reason = reason or text

    def raise_public_error(self) -> NoReturn:
        """Raise the public error class that has this exit code.

        If nobody catches the error, the module ``mpi.world`` reports it once for all processes.
        """
        local_error = self.__cause__
        self.__cause__ = None  # The text of the cause may be private to this site.
        error_classes = [error_class for error_class in _PUBLIC_ERRORS if error_class.exit_code == self.exit_code] or [
            DmtlError
        ]
        error_class = next(
            (error_class for error_class in error_classes if isinstance(local_error, error_class)), error_classes[-1]
        )
        # The text of this process's own error carries its advice.
        raise error_class(
            *(local_error.args if local_error and str(local_error) == self.reason else [self.reason])
        ) from self

    def exit(self) -> NoReturn:
        """Log the error and end this process. All other processes do the same."""
        if str(self):
            logging.getLogger("dmtl").error("dmtl: error: %s", self)
        raise SystemExit(self.exit_code)


class Run(Protocol):
    """The part of the runner that a backend uses."""

    @property
    def has_folder(self) -> bool:
        """Whether the run has a folder."""

    @property
    def is_halted(self) -> bool:
        """Whether the run cannot go on without a rank that it has lost."""

    def claim_folder(self) -> None:
        """Claim the run folder for this job, if the run has one."""

    def evaluate(self, states: States) -> None:
        """Evaluate the models of some nodes of this process."""

    def save(self, states: States) -> None:
        """Write a checkpoint."""

    def note(self, event: str, about: Collection[int] | None = None, **values: Any) -> None:
        """Write an event into the log of each rank of this process.

        If ``about`` names some ranks, each local rank instead logs one event for each of its neighbours among them.
        """

    def notify(self, text: str, warning: bool = False, urgent: bool = False) -> None:
        """Pass a ``Message`` for the user to the observers."""


class Backend(ABC):
    """The nodes of one process, and their connection to all others. The defaults are those of a single process."""

    first = True
    """Whether this is the first process, which prints the messages that are common to all processes."""
    abandoned = False
    """Whether all neighbours have left before the last round."""
    handles_signals = True
    """Whether this process handles signals itself, rather than its parent."""
    admits = False
    """Whether ranks can rejoin the run, or join it late."""
    says_stop = True
    """Whether the runner prints how to resume a stopped run. A backend that prints this itself clears the flag."""
    closes = True
    """Whether the first process reads the files of all ranks to print the closing summary."""
    private_output = True
    """Whether the output of this process stays on its machine. A launcher forwards output to another machine."""
    launcher = ""
    """The text that precedes ``dmtl run`` in the command that resumes the run."""
    nodes: Sequence[Node] = ()
    shares_results = False
    """Whether ``share_results`` is called after the run. All processes set it beforehand; a backend may clear it."""
    plays_twin = True
    """Whether this backend can run the twin, the copy of an attacked run whose Byzantine ranks are honest."""
    twin_exchange: TwinExchange | None = None
    watch: Callable[[States], None] | None = None
    """A callback that receives the states after every synchronous round."""
    before_round: Callable[[], None] | None = None
    """A callback that a backend with a ``watch`` may call before each round, if its messages take time to travel."""

    def open(self, plan: Plan) -> None:
        """Adopt a plan whose features this backend supports, and prepare its stop and the handling of signals.

        A subclass makes the nodes here, unless it has made them already.
        """
        self.plan = plan
        self.stop = self._make_stop(plan.config.rounds)
        self.signals = StopSignals(self.stop, bind_weakly(self.find_earliest_stop), bind_weakly(self.on_signal))

    def _make_stop(self, rounds: int) -> Stop:
        return Stop(rounds)

    @abstractmethod
    def list_unsupported_features(self, plan: Plan) -> Sequence[UnsupportedFeatures]:
        """Return the tables of the features that this backend does not support for a plan."""

    @property
    def checkpoint_ranks(self) -> Sequence[Sequence[int]]:
        """The ranks whose checkpoints this process looks for, as one list for each process."""
        return [[rank] for rank in range(self.plan.topology.size)]

    def together(self, work: Callable[[], T]) -> T:
        """Call ``work`` in every process, and return its local result once it has succeeded in all of them."""
        return work()

    def gather(self, numbers: Sequence[int]) -> list[list[int]]:
        """Return the non-negative ``numbers`` of each process. The call is collective."""
        return [list(numbers)]

    def gather_results(self, work: Callable[[], int]) -> tuple[int, list[int]]:
        """Call ``work`` in every process, and return its local result and the list of all processes' results.

        The results must not be negative. They are returned only if ``work`` has succeeded in all processes.
        """
        result = self.together(work)
        return result, [number for (number,) in self.gather([result])]

    def gather_hashes(self, local_hashes: Mapping[int, bytes]) -> Mapping[int, bytes]:
        """Return the SHA-256 hashes that the processes announce for some of their own ranks. The call is collective."""
        entries = [[rank, *np.frombuffer(digest, "<u4").tolist()] for rank, digest in local_hashes.items()]
        process_by_rank = self.plan.process.tolist()
        max_entries = min(max(sum(count) for count in self.gather([len(entries)])), len(process_by_rank))
        hashes = {}
        for start in range(0, max_entries, _HASHES_PER_GATHER):
            numbers = [number for entry in entries[start : start + _HASHES_PER_GATHER] for number in entry]
            for process, answer in enumerate(self.gather(numbers)):
                for rank, *words in np.reshape(answer[: len(answer) // 9 * 9], (-1, 9)).tolist():
                    if rank < len(process_by_rank) and process_by_rank[rank] == process:
                        hashes[rank] = np.array(words).astype("<u4").tobytes()
        return hashes

    def launch(self, run: Run, work: Callable[[], T]) -> T:
        """Call ``work``, which is the whole run of a process, and return its result."""
        return work()

    def connect(self, run: Run, states: States, stack: ExitStack) -> None:
        """Open the connections for a run that begins at ``states``. The runner closes ``stack`` when the run ends."""
        self.run = run
        self.start_round = states[0].view.round

    def open_collective(self) -> AbstractContextManager[Collective | None]:
        """Return a context manager that yields a new collective for making another plan, or None in a single process.

        An error in one process is raised in all.
        """
        return nullcontext()

    def make_twin_group(self, twin: Plan, nodes: Sequence[Node]) -> Group:
        """Return the group of the twin's nodes in this process."""
        return Group(nodes, Places(twin.process, twin.topology.mixing.links, (), ()), 0)

    def connect_twin(self, group: Group) -> None:  # noqa: B027
        """Open the ``twin_exchange``, if there are other processes."""

    @abstractmethod
    def run_rounds(self, states: States) -> States:
        """Run rounds until ``stop`` or until the method terminates, and return the states after them.

        The runner is called back for each round that is due for evaluation.
        """

    def get_virtual_times(self, states: States) -> Sequence[float]:
        """Return the virtual times of the states that are being evaluated, or nothing without a virtual clock."""
        return ()

    def has_terminated(self, states: States) -> bool:
        """Return whether the method has ended the run of this process."""
        return has_method_terminated(self.nodes, states)

    def find_common_round(self, round: int) -> int:
        """Return the latest round that all ranks must have reached when this process has reached ``round``."""
        return round

    @property
    def signal(self) -> int:
        """The number of the signal that stops the run, or 0 if none has arrived."""
        return self.signals.number

    def find_earliest_stop(self) -> int:
        """Return the earliest round at whose start the loop is certain to be able to stop."""
        return 0

    def on_signal(self, round: int, number: int) -> None:  # noqa: B027  # an optional hook
        """React to a signal, inside its handler. ``round`` is the result of ``find_earliest_stop``."""

    def run_to_common_stop(self, states: States) -> States:
        """After a signal, continue to the round at which all processes stop, and return the states there."""
        return states

    def is_reporter(self) -> bool:
        """Return whether this process prints the result. The first process does, or one survivor if it has died."""
        return self.first

    def describe_stop(self, round: int) -> str:
        """Return a message that says how to resume a run that a signal has stopped."""
        command = f"{self.launcher}dmtl run --resume {quote(str(locate_run_folder(self.plan.config)))}"
        return f"stopped by {Signals(self.signal).name} after {round} rounds; go on with: {command}"

    def build_timeline(self) -> dict[str, Any]:
        """Return an event that says how this process has spent its time, or an empty dict if that was not measured."""
        return {}

    def report(self, site: Site) -> None:  # noqa: B027
        """Pass on the final status of the first rank of this process, once it has ended or failed."""

    def exit_after_error(self, error: BaseException) -> None:  # noqa: B027
        """End only this process after an error, if the other processes are to continue."""

    def leave(self, states: States) -> None:  # noqa: B027
        """Disconnect from the other processes, once the files of this process are complete."""

    def share_results(self, content: bytes) -> Mapping[int, bytes]:
        """Send ``content`` to the other processes after the run, and return the content of each of them."""
        return {}

    def exit(self, code: int) -> None:  # noqa: B027
        """Shut down the transport, and end the process if that requires it. Only the command line calls this."""


def choose_devices(plan: Plan, nodes: Sequence[Node]) -> Sequence[Node]:
    """Return the nodes of a process, on a device if possible. Only tasks of PyTorch load the code for devices."""
    if not is_instance_of(nodes[0].task, "dmtl.tasks.torch:TorchTask"):
        return nodes
    from dmtl.runtime.devices import place_nodes

    return place_nodes(plan, nodes)


def describe_shape_mismatch(shapes: Sequence[tuple[int, int]]) -> str:
    """Return an error message if the ranks' messages have different ``shapes`` (f, d), or else an empty string."""
    # Only the first rank that differs is named, because one example is enough to find the cause.
    rank = next((rank for rank, shape in enumerate(shapes) if shape != shapes[0]), 0)
    if not rank:
        return ""
    f, d = shapes[rank]
    f0, d0 = shapes[0]
    rank_size, reference_size = (str(d), str(d0)) if f == f0 == 1 else (f"{f} x {d}", f"{f0} x {d0}")
    return (
        f"rank {rank} would send messages of {rank_size} numbers and rank 0 of {reference_size}: their tasks have "
        f"different numbers of parameters. Give all ranks one module, and data with the same columns and classes."
    )


def describe_run_mismatch(digests: Sequence[str], shapes: Sequence[tuple[int, int]]) -> str:
    """Return an error message if the processes have different ``digests`` of their run, or else an empty string.

    If the ``shapes`` of their messages differ too, the message names that as the cause.
    """
    differing_ranks = [rank for rank, digest in enumerate(digests) if digest != digests[0]]
    if not differing_ranks:
        return ""
    rank_list = ", ".join(map(str, differing_ranks[:8])) + (" ..." if len(differing_ranks) > 8 else "")
    subject = f"rank {rank_list} is" if len(differing_ranks) == 1 else f"ranks {rank_list} are"
    return describe_shape_mismatch(shapes) or (
        f"{subject} about to run something else than rank 0: other settings, graph, data or version of dmtl, or "
        f"numba on some ranks only (then give --sums numpy). Start all ranks with the same command, files and "
        f"environment. If each rank chose its settings in a search such as GridSearchCV, use tune= instead."
    )


def is_minimising_loss(plan: Plan) -> bool:
    """Return whether the training loss shows how well a run went.

    It does not for a method that plans its own rounds, because such a method does not lower it.
    """
    return not plan.method.planned_rounds
