"""The properties of a run that are known once its rows have been read and its network is built."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.core.task import Task
from dmtl.core.types import Mat, Method
from dmtl.data.collective import Collective
from dmtl.data.pool import Shift
from dmtl.planner.stages.data import Rows
from dmtl.planner.stages.network import Network


class RunFacts(NamedTuple):
    """The facts on which the decisions about the method and its defence rest."""

    requested_method: Method
    """The method that the user has named, in its screened form if a defence was asked for."""
    network: Network
    info: GraphInfo
    data: Rows
    tasks: Sequence[Task]
    """The tasks that the user has passed in, if any."""
    collective: Collective | None
    feature_map: Callable[[Mat], Mat] | None
    shift: Shift | None
    features: int
    """The number of features after the feature map."""
    tasks_differ: bool
    """Whether the ranks are best served by different models."""
    can_hold_out: bool
    """Whether all tasks that the user has passed in have held-out rows or, without such tasks, may hold some out."""
    hides_attackers: bool
    """Whether the defence is chosen without regard to the attackers that a benchmark injects."""

    def bind_method(self, method: Method) -> Method:
        """Return the method bound to the graph.

        On a directed graph the method stays unbound unless it learns its strength, and later checks refuse it if
        necessary.
        """
        stays_unbound = self.network.topology.directed and not method._learns_strength
        return method if stays_unbound else method._bind_to_graph(self.info)
