"""The graph that a stored run had: links from networkx among its settings, or a file's graph in ``graph.json``.

Another version of networkx may draw another graph from the same seed, or lack the generator. A graph file may have
been edited or deleted, or be read by other rules.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
from msgspec.structs import replace

from dmtl.core.errors import ConfigError
from dmtl.inputs.files import read_text
from dmtl.inputs.text import normalise_name
from dmtl.network.generators.common import from_edges
from dmtl.network.weights import Links
from dmtl.settings.config import Config

if TYPE_CHECKING:
    import networkx as nx

_IN_FILE = "stored in"


class _Node(msgspec.Struct):
    id: int
    label: str


class _Link(msgspec.Struct):
    source: int
    target: int
    weight: float | None = None


class _Attributes(msgspec.Struct):
    source: str = ""
    mixing: bool = False
    aliases: tuple[list[str], ...] = ()


class _StoredGraph(msgspec.Struct):
    directed: bool
    graph: _Attributes
    nodes: list[_Node]
    edges: list[_Link]


def refer_to_stored_graph(settings: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Return the settings of the run in ``folder``, such that it resumes without reading its graph file again."""
    topology, planning = settings.get("topology"), settings.get("planning", {})
    if not (isinstance(topology, Mapping) and topology.get("name") == "file" and isinstance(planning, Mapping)):
        return {**settings}
    return {**settings, "planning": {**planning, "graph": [_IN_FILE, str(folder / "graph.json")]}}


def record_graph(config: Config, links: Links) -> Config:
    """Return the configuration with the links in ``planning.graph``, if a named generator of networkx has made them."""
    record: tuple[str, ...] = ()
    if config.topology["name"] == "networkx":
        separator = ">" if links.directed else "-"
        text = " ".join(f"{source}{separator}{target}" for source, target in links.pairs.tolist())
        record = (_describe_origin(config, links.size), text)
    return replace(config, planning=replace(config.planning, graph=record))


def read_recorded_graph(config: Config, ranks: int) -> nx.Graph | None:
    """Return the recorded graph, or None if there is none for this topology, seed and number of ranks."""
    record = config.planning.graph
    if record[:-1] == (_IN_FILE,) and config.topology["name"] == "file":
        # With a random order the stored nodes are shuffled, and the tasks need those of the file.
        return None if config.rank_order == "random" else _read_stored_graph(record[-1], ranks)
    if record[:-1] != (_describe_origin(config, ranks),):
        return None
    rank_by_name = {str(rank): rank for rank in range(ranks)}
    names = (link.split("-") for link in record[-1].replace(">", "-").split())
    try:
        links = [(rank_by_name[source], rank_by_name[target]) for source, target in names]
    except (KeyError, ValueError):
        raise ConfigError(f"planning.graph is no list of links among {ranks} ranks. Delete it to draw anew.") from None
    return from_edges(ranks, links, ">" in record[-1])


def _read_stored_graph(path: str, ranks: int) -> nx.Graph | None:
    """Return the graph in ``graph.json``, or None if it is missing or damaged. The run's hash checks either source."""
    try:
        stored = msgspec.json.decode(read_text(path), type=_StoredGraph)
    except (OSError, ValueError, RecursionError, msgspec.DecodeError):
        return None
    links = [(link.source, link.target) for link in stored.edges]
    has_all_names = len(stored.nodes) == ranks and all(len(names) == ranks for names in stored.graph.aliases)
    if not has_all_names or {node.id for node in stored.nodes}.union(*links) != {*range(ranks)}:
        return None
    graph = from_edges(ranks, links, stored.directed)
    graph.add_nodes_from((node.id, {"label": normalise_name(node.label)}) for node in stored.nodes)
    graph.add_weighted_edges_from((link.source, link.target, link.weight) for link in stored.edges if link.weight)
    graph.graph["source"] = normalise_name(stored.graph.source)
    if stored.graph.mixing:
        graph.graph["mixing"] = True
    if stored.graph.aliases:
        graph.graph["aliases"] = [[*map(normalise_name, names)] for names in stored.graph.aliases]
    return graph


def _describe_origin(config: Config, ranks: int) -> str:
    settings = ",".join(f"{key}={value}" for key, value in sorted(config.topology.items()))
    return f"{settings} with {ranks} ranks and the seed {config.seed}"
