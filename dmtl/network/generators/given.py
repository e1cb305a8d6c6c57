"""A networkx graph as the topology of a run."""

from __future__ import annotations

from numbers import Real
from typing import TYPE_CHECKING

from dmtl._inputs.text import join_first_items
from dmtl.core.errors import ConfigError
from dmtl.network.generators.common import GraphGenerator, is_consecutive_numbering, list_node_names
from dmtl.network.weights import to_links

if TYPE_CHECKING:
    import networkx as nx

__all__ = ["GivenGraph"]


class GivenGraph(GraphGenerator):
    """A graph whose nodes are the ranks 0 .. n-1, or have the names or numbers of tasks.

    As in a file, nodes that are whole numbers are counted in ascending order, and others in the order of the graph.
    """

    def __init__(self, graph: nx.Graph | nx.DiGraph) -> None:
        """Number the nodes of a networkx graph from 0. Raise ConfigError for a graph without nodes."""
        from dmtl.network.generators._objects import format_node_name, number_graph  # This loads the file readers.

        is_numbered = any(isinstance(node, Real) or str(node).isdecimal() for node in graph)
        self._has_task_numbers = is_numbered and not is_consecutive_numbering([*map(format_node_name, graph)])
        self._graph = number_graph(graph)
        to_links(self._graph)

    def graph(self, ranks: int | None, seed: int) -> nx.Graph | nx.DiGraph:
        if ranks not in (None, len(self._graph)):
            raise ConfigError(
                f"the graph has {len(self._graph)} nodes and there are {ranks} tasks. Give one task per node."
            )
        return self._graph

    def check_order(self) -> None:
        """Raise ConfigError if nodes have numbers other than 0 to n - 1 or 1 to n, which unnamed tasks cannot match."""
        if self._has_task_numbers:
            raise ConfigError(
                f"the graph has the nodes {join_first_items(list_node_names(self._graph), 4)}, and the tasks have no "
                f"names to match. Number the nodes from 0 to {len(self._graph) - 1} in the order of the tasks."
            )
