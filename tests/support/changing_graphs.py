"""Base graphs and a time-varying component of every kind, for tests."""

from __future__ import annotations

from pathlib import Path

import networkx as nx
import numpy as np

from dmtl.core.errors import ConfigError
from dmtl.network.generators.lattices import Exponential
from dmtl.network.time_varying.changing_graph import ChangingGraph
from dmtl.network.weights import build_adjacency_matrix
from dmtl.settings.registry import find_component, list_component_names

SEED = 7


def base(directed: bool = False) -> nx.Graph | nx.DiGraph:
    """Ten ranks with different degrees, or the directed exponential graph on as many."""
    return Exponential(directed=True).graph(10, 0) if directed else nx.barabasi_albert_graph(10, 2, seed=4)


def own_graph(name: str) -> nx.Graph | nx.DiGraph | None:
    """Ten ranks of the topology that changes by a component of the same name, if there is one."""
    topology = (
        find_component("topology", name)() if name in list_component_names("topology") and name != "file" else None
    )
    return topology.graph(10, 0) if topology else None


def base_of(name: str, directed: bool) -> nx.Graph | nx.DiGraph:
    """The base graph with which a component is tried."""
    own = own_graph(name)
    return base(directed) if own is None or own.is_directed() != directed else own


def links_of(graph: nx.Graph | nx.DiGraph) -> np.ndarray:
    """The links as a time-varying component gets them."""
    links = np.argwhere(
        build_adjacency_matrix(graph).T if graph.is_directed() else np.triu(build_adjacency_matrix(graph))
    )
    links.flags.writeable = False
    return links


def make_component(name: str, links: np.ndarray, folder: Path):
    """A component with its example settings; a file has a fifth of the links in each of five rounds."""
    kind = find_component("time-varying", name)
    if name != "file":
        return kind(**kind.example)
    part = np.random.default_rng(5).integers(5, size=len(links))
    lines = [f"{t}: " + " ".join(f"{u}-{v}" for u, v in links[part == t]) for t in range(5)]
    path = folder / f"schedule-{len(list(folder.iterdir()))}.txt"
    path.write_text("\n".join(lines), "utf-8")
    return kind(str(path))


def supports(name: str, directed: bool) -> bool:
    """Whether a component accepts the base graph."""
    links = links_of(base_of(name, directed))
    try:
        return name == "file" or make_component(name, links, Path()).active(links, 10, 0, SEED) is not None
    except ConfigError:
        return False


def weights_for(name: str, directed: bool, folder: Path) -> list[str]:
    """The mixing weights with which a component can be used."""
    links = links_of(base_of(name, directed))
    if directed:
        return ["uniform"]
    own = make_component(name, links, folder).link_weights(links, 10, 0, SEED)
    return ["uniform", "metropolis", "max-degree"] if own is None else ["metropolis"]


CASES = [
    (name, directed)
    for directed in (False, True)
    for name in list_component_names("time-varying")
    if supports(name, directed)
]
UNDIRECTED = [name for name, directed in CASES if not directed]


def changing(name: str, weights: str, directed: bool, folder: Path) -> ChangingGraph:
    """The base graph under a component."""
    graph = base_of(name, directed)
    return ChangingGraph(graph, weights, make_component(name, links_of(graph), folder), SEED)
