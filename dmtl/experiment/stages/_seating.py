"""Which task sits on which node of the graph.

Theory of operation
-------------------
Each task sits on the node of its name, also if the names are numbers. Both may have several names: a file can name its
nodes by several attributes, and a task of a Stata file has a code beside its label. The two namings that have most
names in common are compared. Nodes 0 to n - 1 or 1 to n that are not the names of the tasks only count them, and so
take the tasks in their order. Any other disagreement is refused, since a guess would give tasks other neighbours.
``_planner.rank_order`` decides whether the nodes then move to the tasks, or the tasks to the nodes.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import product
from typing import TYPE_CHECKING, NamedTuple

from dmtl._inputs.text import list_some, name_order, tidy
from dmtl.core.errors import ConfigError
from dmtl.data.partition import check_count
from dmtl.data.pool import Pool
from dmtl.network.generators._r_names import spell_as_r
from dmtl.network.generators.common import GraphGenerator, are_counted, list_node_names
from dmtl.network.generators.given import GivenGraph
from dmtl.network.weights import Graph, Links

if TYPE_CHECKING:
    import networkx as nx

__all__ = ["Seating", "Seats", "check_unnamed", "list_codes"]

_GRID_POINT = re.compile(r"\(\d+(, \d+)+\)")
"""The name of a node in a lattice of networkx. Like the numbers from 0 to n - 1, such names only count the nodes."""


class Seats(NamedTuple):
    """The places of the tasks on a graph."""

    order: list[int]
    """The index of the task on each node."""
    notes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()

    @property
    def nodes(self) -> list[int]:
        """The node of each task; empty if tasks and nodes have the same order."""
        return [] if self.order == sorted(self.order) else sorted(self.order, key=self.order.__getitem__)


class _Names(NamedTuple):
    """One way to name all nodes or all tasks."""

    spelt: Sequence[str]
    keys: Sequence[str]
    """The same in the form in which they are compared."""

    def list_absent(self, other: _Names) -> list[str]:
        """Return the names that the ``other`` side lacks."""
        known = {*other.keys}
        return [name for name, key in zip(self.spelt, self.keys, strict=True) if key not in known]


@dataclass(frozen=True)
class Seating:
    """The graph of a run, before it is known how many tasks the data have."""

    generator: GraphGenerator
    make_graph: Callable[[int], Graph]
    """Returns the checked graph for a number of ranks."""
    seed: int
    has_own_tasks: bool
    """Whether the user has named the tasks. Those of a bundled data set may sit on any graph."""

    def seat(self, labels: Sequence[str], ranks: int, codes: Sequence[str] | None) -> Seats:
        """Return the places of these tasks; raise ConfigError if the graph or the number of ranks does not fit them.

        ``codes`` are their second names, if they have any. With None these are not yet known, so that any graph of
        the right size is still accepted.
        """
        try:
            check_count(len(labels), ranks)
            graph = self.make_graph(len(labels))
        except ConfigError:
            if self._is_strict:  # A disagreement of names is the better explanation.
                self._match(labels, codes, self.generator.graph(None, self.seed))
            raise
        if isinstance(graph, Links):
            return Seats([*range(len(labels))])
        return self._match(labels, codes, graph)

    def predict_nodes(self, ranks: int) -> list[int]:
        """Return the node of each task before the tasks are read, assuming that they are in natural order."""
        graph = self.make_graph(ranks)
        if isinstance(graph, Links) or not self._is_strict:
            return []
        names = list_node_names(graph)
        return sorted(range(ranks), key=lambda node: name_order(names[node]))

    @property
    def _is_strict(self) -> bool:
        """Whether the user has brought both tasks and graph, so that their names must agree."""
        return self.has_own_tasks and (bool(self.generator.graph_file) or isinstance(self.generator, GivenGraph))

    def _match(self, labels: Sequence[str], codes: Sequence[str] | None, graph: nx.Graph) -> Seats:
        names = list_node_names(graph)
        aliases = graph.graph.get("aliases", ())
        in_order = Seats([*range(len(labels))])
        is_unique = len({*names}) == len(names)
        matches_numbers = self._is_strict and getattr(self.generator, "by_names", True)
        if not matches_numbers and (all(map(str.isdecimal, names)) or not is_unique):
            alias = next((alias for alias in aliases if sorted(alias) == sorted(labels)), None)
            return Seats([*map(labels.index, alias)]) if alias and {*names} != {*labels} else in_order
        spellings = (labels, codes, [*map(spell_as_r, labels)])
        task_namings = [_Names(labels, _make_keys(naming)) for naming in spellings if naming]
        node_namings = [_Names(naming, _make_keys(naming)) for naming in (names, *aliases)]
        pairs = product(node_namings, task_namings)
        nodes, tasks = max(pairs, key=lambda pair: len({*pair[0].keys} & {*pair[1].keys}))
        if sorted(nodes.keys) == sorted(tasks.keys) and len({*tasks.keys}) == len(labels):
            index = {key: number for number, key in enumerate(tasks.keys)}
            return Seats([index[key] for key in nodes.keys])
        if codes is None and len(names) == len(labels):
            return in_order
        overlaps = not {*nodes.keys}.isdisjoint(tasks.keys)
        is_counted = are_counted(names) or (not overlaps and all(map(_GRID_POINT.fullmatch, names)))
        if len(names) == len(labels) and (is_counted or not (overlaps or is_unique)):
            return _explain_positions(node_namings[0], tasks) if self._is_strict else in_order
        if self._is_strict or overlaps:
            raise _explain_disagreement(nodes, tasks, is_counted and not overlaps)
        return in_order


def check_unnamed(generator: GraphGenerator) -> None:
    """Raise ConfigError if tasks without names could take the nodes in their order as well as by their numbers."""
    if isinstance(generator, GivenGraph):
        generator.check_order()


def list_codes(pool: Pool) -> list[str]:
    """Return the code of each task whose name is a value label of Stata or SPSS; nothing if the tasks have no codes."""
    books = pool.schema.codebooks if pool.schema else {}
    used = {*pool.schema.columns, *pool.schema.targets} if pool.schema else set()
    codes = {label: code for name, book in books.items() if name not in used for code, label in book.labels.items()}
    return [codes.get(label, label) for label in pool.labels] if codes else []


def _make_keys(names: Sequence[str]) -> list[str]:
    """Return names in which 7, 007 and 7.0 are the same, unless that would merge two of them."""
    keys = [re.sub(r"^0*(\d+?)(?:\.0+)?$", r"\1", tidy(name)) for name in names]
    return keys if len({*keys}) == len({*names}) else [*names]


def _explain_positions(nodes: _Names, tasks: _Names) -> Seats:
    """Return the tasks in their order, with a warning if that may come from a mistyped number."""
    order = [*range(len(tasks.keys))]
    sentence = "the nodes of the graph do not have the names of the tasks, so the tasks take them in their order"
    known = {*nodes.keys}
    displaced = [at for at in order if tasks.keys[at] in known and tasks.keys[at] != nodes.keys[at]]
    if not displaced or are_counted(tasks.keys):
        places = [f"{tasks.spelt[at]!r} on node {nodes.spelt[at]}" for at in order]
        return Seats(order, notes=(f"{sentence}: {list_some(places, 3)}.",))
    warning = (
        f"{sentence}, and the task {tasks.spelt[displaced[0]]!r} sits on node {nodes.spelt[displaced[0]]}. If the "
        f"numbers are meant as names, correct them: {_list_differences(nodes, tasks)}."
    )
    return Seats(order, warnings=(warning,))


def _explain_disagreement(nodes: _Names, tasks: _Names, only_counts: bool) -> ConfigError:
    count = len(tasks.keys)
    if only_counts:
        return ConfigError(
            f"the graph has {len(nodes.keys):,} nodes and there are {count:,} tasks: {_quote(tasks.spelt)}. Give one "
            "node for each task, preferably with the name of that task."
        )
    name, uses = Counter(nodes.spelt).most_common(1)[0]
    if uses > 1:
        return ConfigError(f"{uses} nodes of the graph are called {name!r}. Give each node the name of one task.")
    if not nodes.list_absent(tasks):
        remedy = "Link every task in the graph, or leave its rows out."
    elif not tasks.list_absent(nodes):
        remedy = "Every node needs rows: add them, or remove the node from the graph."
    else:
        remedy = f"Use the same names, or number the nodes from 0 to {count - 1} in the order of the tasks."
    return ConfigError(f"graph and data name different tasks: {_list_differences(nodes, tasks)}. {remedy}")


def _list_differences(nodes: _Names, tasks: _Names) -> str:
    sides = {"the graph has": nodes.list_absent(tasks), "the data have": tasks.list_absent(nodes)}
    return ", and ".join(f"only {side} {_quote(names)}" for side, names in sides.items() if names)


def _quote(names: Sequence[str]) -> str:
    return list_some([repr(name[:60]) for name in names], 4)
