"""Graphs from adjacency matrices, which are tables with or without names, or Matrix Market files that SciPy reads."""

from __future__ import annotations

from io import BytesIO
from typing import Any

import networkx as nx
import numpy as np

from dmtl.core.types import Mat
from dmtl.inputs.files import NODES
from dmtl.inputs.text import fold_name
from dmtl.network.generators._lines import Choices, Rows, is_counting_up, is_number, list_lines, normalise_numbers
from dmtl.network.generators.common import is_default_r_header, to_r_name

ASK_DIRECTION = "give directed=true for links from rows to columns, or directed=false for links both ways"
MATRIX_OR_LINKS = "it may be a matrix or a list of links; give form=matrix or form=links"


def from_matrix_market(source: str, text: str, directed: bool | None) -> Any:
    """Return the graph in a Matrix Market text, whose nodes count from 1. Asymmetry makes it directed by default."""
    from scipy import io, sparse  # They are imported late, because few graphs have this format.

    content = f"{text.strip()}\n".encode()
    size, columns, entries, layout, field, symmetry = io.mminfo(BytesIO(content))
    NODES.check(source, size)
    if size != columns or field == "complex" or symmetry not in ("general", "symmetric"):
        raise ValueError("its banner and size are not those of a real, square matrix that is general or symmetric")
    if layout == "array" and symmetry == "symmetric":
        entries = size * (size + 1) // 2
    # SciPy allocates the declared entries, and ignores the end of a line from a decimal comma or a further number on.
    _, *lines = list_lines(text)
    if len(lines) != entries:
        raise ValueError(f"it has {len(lines):,} entries, and declares {entries:,}")
    width = 1 if layout == "array" else 2 if field == "pattern" else 3
    if np.loadtxt(lines, np.int64 if "integer" in field else float, comments=None, ndmin=2).shape[1] != width:
        raise ValueError(f"its banner asks for {width} numbers in each line")
    listed_entries = sparse.coo_array(io.mmread(BytesIO(content), spmatrix=False), dtype=float)
    matrix = _keep_first_entries(listed_entries, symmetry == "symmetric")
    rows, columns = matrix.nonzero()
    if directed is None:
        if len({*np.sign(rows - columns).tolist()} - {0}) == 1:
            raise ValueError(f"its matrix is general, and has only one triangle; {ASK_DIRECTION}")
        directed = bool(_find_asymmetry(matrix, [""] * size))
    graph = _build_graph([*map(str, range(1, size + 1))], matrix, directed)
    for _, _, attributes in graph.edges(data=True) if field == "pattern" else ():
        attributes.clear()
    return graph


def _keep_first_entries(entries: Any, is_symmetric: bool) -> Any:
    """Return a matrix of coordinates in compressed rows, with the first value of a repeated entry and not their sum."""
    coordinates = np.array(entries.coords)
    if is_symmetric:  # An entry and its mirror image are one link.
        _, first, inverse = np.unique(np.sort(coordinates, axis=0), axis=1, return_index=True, return_inverse=True)
        entries.data = entries.data[first][inverse.ravel()]
    first_indices = np.unique(coordinates, axis=1, return_index=True)[1]
    return type(entries)((entries.data[first_indices], tuple(coordinates[:, first_indices])), entries.shape).tocsr()


def read_matrix(names: list[str], matrix: Mat, directed: bool | None) -> Any:
    """Return the graph of an adjacency matrix. Raise ValueError if it is unclear whether its links are directed."""
    is_triangular = not (np.triu(matrix, 1).any() and np.tril(matrix, -1).any())
    if directed is None and not is_triangular and (asymmetry := _find_asymmetry(matrix, names)):
        raise ValueError(f"its matrix {asymmetry}; {ASK_DIRECTION}")
    graph = _build_graph(names, matrix, bool(directed))
    if is_default_r_header(names):
        nx.set_node_attributes(graph, {name: name[1:] for name in graph}, "label")
        graph.graph["aliases"] = [{name: name for name in graph}]
    return graph


def _list_entries(matrix: Any) -> dict[tuple[int, int], float]:
    """Return the entries of a dense or sparse matrix that are not 0, by row and column."""
    rows, columns = matrix.nonzero()
    return dict(zip(zip(rows.tolist(), columns.tolist(), strict=True), matrix[rows, columns].tolist(), strict=True))


def _find_asymmetry(matrix: Any, names: list[str]) -> str:
    """Describe a link that goes one way only, or that has two weights unless this is a mixing matrix, if any."""
    entries, is_mixing = _list_entries(matrix), _has_unit_sums(matrix)
    for (row, column), value in entries.items():
        if (column, row) not in entries:
            return f"links {names[row]} to {names[column]} and not back"
        if not is_mixing and abs(value - entries[column, row]) > 1e-5 * abs(value):
            return f"has two weights between {names[row]} and {names[column]}"
    return ""


def _build_graph(names: list[str], matrix: Any, directed: bool) -> Any:
    """Return the graph with a link for each entry other than 0. An undirected link with two entries gets their mean."""
    entries = _list_entries(matrix)
    graph = nx.DiGraph() if directed else nx.Graph()
    graph.graph["mixing"] = _has_unit_sums(matrix) and any(value % 1 for value in entries.values())
    graph.add_nodes_from(names)
    for (row, column), value in entries.items():
        weight = value if directed else value / 2 + entries.get((column, row), value) / 2
        graph.add_edge(names[row], names[column], weight=weight)
    return graph


def _has_unit_sums(matrix: Any) -> bool:
    """Return whether all rows or all columns sum to 1, within the error of weights that have two decimals."""
    return any(np.allclose(matrix.sum(axis), 1, atol=0.02) for axis in (0, 1))


def _is_clearly_adjacency(matrix: Mat) -> bool:
    """Return whether a square array must be an adjacency matrix, and not a list of links that happens to be square."""
    is_balanced = np.array_equal(matrix != 0, matrix.T != 0) or ((matrix >= 0).all() and _has_unit_sums(matrix))
    if len(matrix) < 4:
        is_balanced = is_balanced and (matrix[:, :2] % 1).any()
    if len(matrix) == 2:
        return bool(is_balanced or (matrix[0, 1] == matrix[1, 0] and not matrix.diagonal().any()))
    return bool(is_balanced or not matrix.diagonal().any() or np.isin(matrix, (0, 1)).all())


def _parse_square(rows: Rows, separator: str) -> Mat | None:
    """Return the matrix in a square table, or None. Empty cells are 0. R writes TRUE, FALSE, and NA on the diagonal."""
    if len(rows) < 2 or len(rows) != len(rows[0]):
        return None
    digits = {"": "0", "TRUE": "1", "FALSE": "0", "True": "1", "False": "0"}
    cells = [digits.get(cell, cell) for row in rows for cell in row]
    if {*cells[:: len(rows) + 1]} == {"NA"}:
        cells[:: len(rows) + 1] = ["0"] * len(rows)
    if not all(map(is_number, {*cells})):
        return None
    return np.array(normalise_numbers(cells, separator), np.float64).reshape(len(rows), -1)


def find_matrix(rows: Rows, separator: str, choices: Choices) -> tuple[list[str], Mat] | None:
    """Return the names of the nodes and the adjacency matrix in a table, or None if the table is no matrix.

    A matrix without names gets the numbers from 0. Raises ValueError if the table could also be a list of links.
    """
    if abs(len(rows) - len(rows[0])) > 1:
        return None
    is_stated = choices.form == "matrix"
    first_row, first_column = rows[0], [row[0] for row in rows]
    row_names = first_column[1:]
    column_names = first_row[1:] if first_row[-1] else first_row[:-1]  # R leaves out the corner cell.
    # Without this test, the matrix 0 1 2 / 1 0 5 / 2 5 0 would seem to have names.
    has_corner = not (first_row[-1] and is_number(first_row[0]))
    inner_rows = [row[1:] for row in rows[1:]]
    if (has_corner or choices.header) and (matrix := _parse_square(inner_rows, separator)) is not None:
        is_clear = is_stated or _is_clearly_adjacency(matrix)
        are_numbered = is_counting_up(row_names, 0, 1)
        respelt_names = row_names if are_numbered else map(to_r_name, row_names)
        columns = {name: column for column, name in enumerate(column_names)}
        columns |= {fold_name(name): column for name, column in columns.items() if fold_name(name) not in columns}
        for spellings in (row_names, map(fold_name, row_names), map(fold_name, respelt_names)):
            order = [columns.get(name, -1) for name in spellings]
            if sorted(order) == [*range(len(order))]:
                if len(order) < 4 and is_counting_up(row_names, 0) and not is_clear:
                    raise ValueError(MATRIX_OR_LINKS)
                return row_names, matrix[:, order]
        if is_clear and is_default_r_header(column_names) and not are_numbered and len({*row_names}) == len(matrix):
            return row_names, matrix
    readings = [([], rows), (first_row, rows[1:]), (first_column, [row[1:] for row in rows])]
    if has_corner and len(row_names) > 2 and (is_counting_up(row_names, 0, 1) or is_counting_up(column_names, 0, 1)):
        readings.append((column_names if is_counting_up(row_names, 0, 1) else row_names, inner_rows))
    for names, body in readings:
        if len({*names} - {""}) < len(names) or (matrix := _parse_square(body, separator)) is None:
            continue
        if is_stated:
            return names or [*map(str, range(len(matrix)))], matrix
        if not _is_clearly_adjacency(matrix):
            continue
        may_have_index = is_counting_up(row_names, 0, 1) or is_counting_up(first_column, 0, 1)
        if len(body) == len(first_row) == 4 and may_have_index and not np.array_equal(matrix, matrix.T):
            raise ValueError(MATRIX_OR_LINKS)
        are_words = not any(map(is_number, names)) or (names is first_row and is_counting_up(names, 0))
        if are_words or (len(names) > 2 and all(map(str.isdecimal, names))):
            return names or [*map(str, range(len(matrix)))], matrix
        if len(names) == 2:
            raise ValueError(MATRIX_OR_LINKS)
    return None


def describe_faulty_matrix(rows: Rows, finding: str) -> str:
    """Return the rules for a matrix, after the ``finding`` and a cell of the table that breaks them, if any."""
    words = [cell for row in rows[1:] for cell in row[1:] if cell and not is_number(cell)]
    margins = (rows[0], [row[0] for row in rows])
    above, before = ({cell for cell in cells if cell and not is_number(cell)} for cells in margins)
    words += [names.pop() for names in (before - above, above - before) if len(names) == 1]
    fault = f", but has the entry {words[0][:60]!r}" if words else ""
    return (
        f"{finding}{fault}; a matrix is square, with the same names above and before its numbers or none, and a list "
        "needs the header source,target or form=links"
    )
