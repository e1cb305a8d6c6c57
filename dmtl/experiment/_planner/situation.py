"""What is known of a run once its rows have been read and its network stands."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from dmtl.algorithms.consensus.graph_info import GraphInfo
from dmtl.algorithms.coupled.laplacian import learns_strength
from dmtl.core.task import Task
from dmtl.core.types import Mat, Method
from dmtl.data.collective import Collective
from dmtl.data.pool import Shift
from dmtl.experiment._defence.auto_screen import DefenceRules
from dmtl.experiment.stages.data import Rows
from dmtl.experiment.stages.network import Network

__all__ = ["Situation"]


class Situation(NamedTuple):
    """The facts on which the decisions about the method and its defence rest."""

    rules: DefenceRules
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
    """Whether given tasks all have held-out rows, or else the user has not ruled them out."""
    hides_attackers: bool
    """Whether the defence is chosen without regard to the attackers that a benchmark injects."""

    def bind(self, method: Method) -> Method:
        """Return a method on the graph. On a directed one it stays unbound, and the checks refuse it if need be."""
        stays_unbound = self.network.topology.directed and not learns_strength(method)
        return method if stays_unbound else method._bind_to_graph(self.info)
