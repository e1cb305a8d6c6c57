"""The reader of edge lists that stored runs of formats 1 and 2, the earliest file versions, need in order to resume.

It splits lines at blanks, commas and semicolons.
"""

from __future__ import annotations

from itertools import chain
from math import isfinite
from typing import Any

import networkx as nx

from dmtl.network.generators.common import MAX_RANKS

__all__ = ["list_former_lines", "parse_former_links"]

HEADERS = frozenset(
    ("source", "target", "from", "to", "node", "node1", "node2", "u", "v", "weight", "time", "src", "dst")
)
"""The words that indicate a header, in lower case and without an ``id`` at the end."""


def list_former_lines(text: str) -> list[str]:
    """Return the lines that are not empty, without comments. As in formats 1 to 7, every # begins a comment."""
    lines = (line.partition("#")[0].strip() for line in text.splitlines())
    return [line for line in lines if line and not line.startswith("%")]


def parse_former_links(lines: list[str], text: str, directed: bool | None) -> Any:
    """Return the graph in a list with one link per line, or in a symmetric adjacency matrix."""
    graph_class = nx.DiGraph if directed else nx.Graph
    if "{" in text:  # By default, networkx writes attributes as a dictionary.
        return nx.parse_edgelist(lines, create_using=graph_class)
    rows, graph = [line.replace(",", " ").replace(";", " ").split() for line in lines], graph_class()
    if text.startswith("%%MatrixMarket") and rows:
        graph.add_nodes_from(str(node) for node in range(1, min(int(rows.pop(0)[0]), MAX_RANKS) + 1))
    elif _is_matrix(rows):
        links = ((i, j, weight) for i, row in enumerate(rows) for j, weight in enumerate(row) if float(weight))
        graph.add_nodes_from(map(str, range(len(rows))))
        graph.add_edges_from((str(i), str(j), {"weight": weight}) for i, j, weight in links)
        return graph
    elif _has_header(rows):
        rows.pop(0)
    for row in rows:
        if len(row) not in (2, 3):
            raise ValueError(f"line {' '.join(row)!r} is not two nodes and optionally a weight")
        if not graph.has_edge(*row[:2]):
            graph.add_edge(*row[:2], **({"weight": row[2]} if row[2:] else {}))
    return graph


def _is_number(text: str) -> bool:
    try:
        return isfinite(float(text))
    except ValueError:
        return False


def _is_matrix(rows: list[list[str]]) -> bool:
    """Return whether the rows are a symmetric matrix of numbers whose diagonal is zero from the second row on."""
    size = len(rows)
    if size < 2 or any(len(row) != size for row in rows) or not all(map(_is_number, chain(*rows))):
        return False
    numbers = [[float(entry) for entry in row] for row in rows]
    return all(not numbers[i][i] and numbers[i][j] == numbers[j][i] for i in range(size) for j in range(i))


def _has_header(rows: list[list[str]]) -> bool:
    """Return whether the first row names columns. Its words must look like a header, and be no nodes of other rows."""
    if len(rows) < 2:
        return False
    first_row, later_nodes = rows[0], {entry for row in rows[1:] for entry in row[:2]}
    if set(first_row) & later_nodes:
        return False
    words = {word.lower().strip("\"'").rstrip("id_ ") for word in first_row}
    has_names_above_numbers = all(map(_is_number, later_nodes)) and not any(map(_is_number, first_row))
    return (
        has_names_above_numbers
        or words <= HEADERS
        or (len(first_row) == 3 and not _is_number(first_row[2]) and _is_number(rows[1][-1]))
    )
