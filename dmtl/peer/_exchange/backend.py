"""What a peer needs of the place where it runs: MPI ranks, the threads of ``dmtl.spawn``, or no network at all."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from typing import Any, NamedTuple, Protocol

from numpy.typing import NDArray

from dmtl.core.node import Node, NodeState
from dmtl.core.types import Exchange, LostEdge, ProtocolAttack
from dmtl.experiment.plan import Plan

__all__ = ["Alone", "Opened", "Turns", "Wire"]


class Wire(Protocol):
    """Messages of any length between neighbours, in the order in which they are sent."""

    @property
    def lost(self) -> Mapping[int, LostEdge]:
        """Neighbours whose edges were given up."""

    def post(self, targets: Sequence[int], message: NDArray[Any]) -> None:
        """Begin to send a message, which stays as it is until ``collect`` has flushed."""

    def collect(self, rooms: Mapping[int, NDArray[Any]], flush: bool = True) -> dict[int, int]:
        """Wait for one message of each source; return its bytes. A lost source is missing, as one that sends too much.

        ``flush``: wait for all posted messages too.
        """

    def violate(self, target: int, message: NDArray[Any], attack: ProtocolAttack) -> None:
        """Send what an attack on the transport makes of a message."""

    def give_up(self, rank: int, why: str) -> None:
        """Give up the edge to a neighbour."""

    def play(self, work: Callable[[], None]) -> None:
        """Do the work of one exchange."""


class Opened(NamedTuple):
    """A network in which the first exchange can begin."""

    job: Plan
    node: Node
    """that of this rank for the first list of tensors"""
    wire: Wire | Exchange
    """an Exchange where ranks do not wait for each other"""
    hops: int
    """most edges between two ranks, whatever their direction"""


class Turns(Protocol):
    """The network as a peer sees it."""

    rank: int
    size: int
    neighbours: tuple[int, ...]
    """ranks whose models arrive here"""
    plain_links: bool
    """whether all links go both ways, are active in every round, and have no coarse compressor"""
    folder: str
    """for the files of the run; empty: there is none"""
    given: dict[str, Any]
    """the settings; ``out`` is where the log goes"""

    def common(self, found: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the numbers that each rank has, up to 256 of at least 0; all ranks call it before ``open``."""

    def open(self, dtype: str, check: Callable[[], None]) -> Opened:
        """Plan the run and connect; all ranks call it. ``check`` raises what they have to know after the plan."""

    def is_needed(self, able: bool) -> bool:
        """Return whether other ranks exchange, at the end of a rank that has not; ``able``: it can serve them."""

    def note(self, state: NodeState) -> None:
        """Take what is known of the last exchange, for the files of the run."""

    def ahead(self, work: Callable[[], None]) -> Future[None] | None:
        """Do the work of an exchange, in another thread if that helps."""

    def leave(self, error: BaseException | None) -> None:
        """Take leave of the neighbours, after an error in the loop if there is one."""


class Alone:
    """A network of one rank."""

    rank, size = 0, 1
    neighbours: tuple[int, ...] = ()
    plain_links = True

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self.given: dict[str, Any] = {}

    def common(self, found: Sequence[int]) -> Sequence[Sequence[int]]:
        """Return the numbers of the only rank."""
        return [found]

    def open(self, dtype: str, check: Callable[[], None]) -> Opened:
        """Raise TypeError: there is nobody to connect to."""
        raise TypeError("a network of one rank is never opened")

    def is_needed(self, able: bool) -> bool:
        """Return False."""
        return False

    def note(self, state: NodeState) -> None:
        """Do nothing: there are no files of a run."""

    def ahead(self, work: Callable[[], None]) -> None:
        """Do the work now."""
        work()

    def leave(self, error: BaseException | None) -> None:
        """Do nothing."""
