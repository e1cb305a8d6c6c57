"""Graphs in tables: lists of links and matrices, with or without names, as programs and spreadsheets write them.

A form that could be either, such as three rows of three numbers, is a matrix only where no list would look like it.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Any, NamedTuple

import networkx as nx
import numpy as np

from dmtl._inputs.cells import GAPS, NUMBERS, Kind, kind_of, plain
from dmtl._inputs.files import CELL, NODES
from dmtl._inputs.text import folded, tidy
from dmtl.core.types import Mat
from dmtl.network.generators._lines import Ends, check_names, check_spellings, strip_comment
from dmtl.network.generators._link_doubts import (
    check_bare_rows,
    check_header,
    check_matrix,
    check_not_coordinates,
    check_not_mutual,
    check_other_columns,
    check_separator,
    check_sizes,
    check_skipped_rows,
)
from dmtl.network.generators._margins import Choices, Rows, counts_up, without_margins
from dmtl.network.generators._matrix_market import ASK_DIRECTION, from_matrix_market, has_banner
from dmtl.network.generators._r_names import are_r_defaults, spell_as_r

__all__ = ["SOURCES", "TARGETS", "from_rows", "from_text", "read_matrix"]

SOURCES = frozenset(("source", "from", "src", "u", "i", "node1", "nodea", "start", "origin", "sender", "tail"))
TARGETS = frozenset(
    ("target", "to", "dst", "dest", "v", "j", "node2", "nodeb", "end", "destination", "receiver", "head")
)
WEIGHTS = frozenset(("weight", "weights", "w", "strength", "coupling"))
_INDEX = re.compile(r"|unnamed0|index|idx|no|nr|row|edge|link|key")
_UNUSED = re.compile(r"|key|index|type|label|name|year|date|day|time|timestamp|colou?r|group|class|kind|edge|link")
"""names of a third column that holds no weights"""
_COUPLING = re.compile(r".*(weight|strength|coupling|similarit|affinit).*|value|wt|[vx]?\d*|unnamed\d+")
"""The names of a third column that holds weights, among them those that programs give to a column without a name."""
_LINE = re.compile(r"^(?![^\S\n]*(?:[#%]|```|$)).+", re.MULTILINE)
"""one that is not empty and no comment"""
_EITHER = "it may be a matrix or a list of links; give form=matrix or form=links"
_ATTRIBUTES = re.compile(r"[ ,;\t]+\{.*\}$")
_WHOLE = re.compile(r"\d{1,15}(\.0+)?|\d(\.\d+)?[eE]\+0\d")
_WEIGHT = re.compile(r"""[{ ]['"]weight['"]: *(?:[\w.]+\()?([^,)}]+)""")


def from_text(source: str, text: str, choices: Choices) -> Any:
    """Return the graph in a text; raise ValueError with the line that is not understood."""
    if choices.strict and has_banner(text):
        return from_matrix_market(source, text, choices.directed)
    # Lines are made one by one, so that a file with too many nodes is refused early.
    lines: Iterator[str] = (match[0] for match in _LINE.finditer(text))
    if text.startswith("%%MatrixMarket"):
        NODES.check(source, size := int(next(lines).split()[0]))
        return _market(size, text[: text.find("\n")].lower(), [line.split() for line in lines], choices.directed)
    is_form_open = choices.form == "auto"
    head = [*islice(lines, 100)]
    declared = re.fullmatch(r'"?sep=(.)"?[,;\t]*', head[0]) if head else None
    if choices.has_index is None and all(line.endswith("}") for line in head):
        choices = choices._replace(has_index=False)  # networkx numbers no rows.
        if choices.strict and choices.form == "auto":
            choices = choices._replace(form="links")
    head = [*map(_without_attributes, head[bool(declared) :])]
    lines = chain(head, map(_without_attributes, lines))
    comment = r" #(?!\d).*|\t# .*" if choices.strict else r"\s#.*"
    sample = [re.sub(rf'"[^"]*"|{comment}', "", line) for line in head]
    marks = (mark for mark in "\t;,|" if 2 * sum(mark in line for line in sample) > len(sample))
    separator = declared[1] if declared else next(marks, " ")
    if choices.strict and is_form_open and not declared:
        check_separator(sample, separator)
    if separator == " " or any(re.match(r"\s*\d+ +\d+(\s|,|$)", line) for line in sample):  # several at once
        separator = " "
    if (
        choices.has_index is None
        and len(head) > 1
        and all(re.match(r'"\d+"[ ,;\t]\d+[ ,;\t]\d', line) for line in head)
    ):
        choices = choices._replace(has_index=True)  # R quotes the numbers of its rows, and no others.
    rows, nodes, indexed = Rows(), set[str](), True
    lines = (_clean_line(line, separator, choices.strict) for line in lines)
    reader = csv.reader(chain(lines, [""]), delimiter=separator, skipinitialspace=True)
    for row in reader:
        rows.append([*map(tidy, row)])
        if len(rows) == 1:
            indexed = (
                len(row) != 2 and _word("".join(row[:1])) not in SOURCES and kind_of("".join(row[2:3])) not in NUMBERS
            )
        nodes.update(row[indexed:2])  # the second column has nodes, with or without an index
        if not len(rows) % 2**14 and len(nodes) > NODES.most + 9:
            NODES.check(source, len(nodes))
    if choices.strict and rows[-1]:  # An open quote takes in the empty line that was added.
        raise ValueError("it has a quote that is not closed")
    CELL.check(source, max((len(cell) for row in rows for cell in row), default=0))
    graph = from_rows(source, rows, choices, separator)
    if choices.strict and is_form_open and "mixing" not in graph.graph:  # Only a matrix has this attribute.
        check_names(graph, [row[0] for row in rows if row], text, graph.graph["ends"])
    return graph


def _clean_line(line: str, separator: str, strict: bool) -> str:
    """Return a line without its comment. Where blanks divide, so do commas, semicolons and tabs."""
    if strict:
        line = strip_comment(line, separator == " ")
        return re.sub(r'("[^"]*")|[,;\t]', lambda match: match[1] or " ", line) if separator == " " else line
    if separator == " " and '"' not in line:
        line = re.sub(r"[,;\t]", " ", line.partition("#")[0])
    return re.sub(r"\s#(\s.*|$)", "", line)


def _without_attributes(line: str) -> str:
    """Return a line that ends in a dictionary, as networkx writes it, with the weight in its place."""
    match = _ATTRIBUTES.search(line.rstrip()) if line.rstrip().endswith("}") else None
    if not match:
        return line
    weight = _WEIGHT.search(match[0])
    return line[: match.start()] + (f"{match[0][0]}{weight[1]}" if weight else "")


def from_rows(source: str, rows: Rows, choices: Choices, separator: str = "") -> Any:
    """Return the graph in the cells of a table."""
    rows = [row for row in rows if any(cell not in ("", "-") for cell in row)]  # dashes stand in rows of units
    used = sorted({column for row in rows for column, cell in enumerate(row) if cell})
    rows = [[row[column] if column < len(row) else "" for column in used] for row in rows]
    titles = []
    while len(rows) > 1 and sum(map(bool, rows[0])) == 1 and kind_of("".join(rows[0])) == Kind.TEXT:
        titles.append(rows.pop(0))
    count = int(rows.pop(0)[0]) if len(rows) > 1 and rows[0][0].isdecimal() and not any(rows[0][1:]) else 0
    NODES.check(source, count)
    if choices.form != "links" and (matrix := _matrix(rows, separator, choices)):
        if choices.strict and choices.form == "auto":
            check_matrix(rows)
        return read_matrix(*matrix, choices)
    if choices.form == "matrix":
        raise ValueError("a matrix is square, with the same names above and before its numbers or none")
    graph = nx.DiGraph() if choices.directed else nx.Graph()
    if choices.strict and choices.form == "auto":
        check_not_mutual(rows)
        if rows and SOURCES.isdisjoint(map(_word, rows[0])):
            check_not_coordinates(rows)
    listed = without_margins(rows, choices) if choices.revised else rows
    try:
        links, has_named_ends, unused_column = _links(listed, separator, choices)
    except ValueError:
        _check_no_matrix(rows, choices)
        raise
    # Two columns of a matrix would pass for the ends of links, but they have loops or the same link twice.
    if len({frozenset(link[:2]) for link in links if link[0] != link[1]}) < len(links):
        _check_no_matrix(rows, choices)
    if choices.header is None and separator != " " and listed and counts_up(listed[0], 0):
        graph.graph["doubt"] = f"its first line {','.join(listed[0])} is a link, unless you give header=true"
    elif choices.header is None and _header(listed) == 0 and SOURCES.isdisjoint(map(_word, listed[0])):
        graph.graph["doubt"] = f"its line {','.join(listed[0])[:80]} is a header, unless you give header=false"
    graph.graph["ends"] = Ends([link[0] for link in links], has_named_ends)
    graph.graph["unused_column"] = unused_column
    ends = dict.fromkeys(node for link in links for node in link[:2])
    NODES.check(source, len(ends))
    check_spellings(ends)
    if choices.strict:
        check_skipped_rows(titles, {*ends})
    if count:
        first = int(str(count) in ends and "0" not in ends)
        numbered = [str(node) for node in range(first, first + count)]
        if len(ends) != count and not ends.keys() <= {*numbered}:
            raise ValueError(f"its first line says {count} nodes, and its links name {len(ends)} others")
        graph.add_nodes_from(numbered if ends.keys() <= {*numbered} else ())
    for u, v, weight in links:
        if not graph.has_edge(u, v):
            graph.add_edge(u, v, **({"weight": weight} if weight else {}))
    return graph


def read_matrix(names: list[str], matrix: Mat, choices: Choices) -> Any:
    """Return the graph of an adjacency matrix; raise ValueError if the direction of its links is open."""
    if choices.strict and choices.directed is None:
        _check_equal_weights(names, matrix)
    graph = _from_matrix(names, matrix, choices.directed)
    if choices.by_names and are_r_defaults(names):
        nx.set_node_attributes(graph, {name: name[1:] for name in graph}, "label")
        graph.graph["aliases"] = [{name: name for name in graph}]
    return graph


def _numbers(cells: Sequence[str], separator: str) -> list[str]:
    """Return cells with their numbers as programs write them; raise ValueError at one that could be two."""
    kinds = {cell: kind_of(cell) for cell in cells}
    marks = [mark for mark, kind in ((".", Kind.POINT), (",", Kind.COMMA)) if kind in kinds.values()]
    for cell, kind in kinds.items():
        if kind == Kind.EITHER and len(marks) != 1 and (marks or "," in cell or separator == ";"):
            raise ValueError(f"{cell!r} may be {plain(cell, kind, '.')} or {plain(cell, kind, ',')}: add a decimal")
    plain_cells = {cell: plain(cell, kind, "".join(marks)) if kind in NUMBERS else cell for cell, kind in kinds.items()}
    return [plain_cells[cell] for cell in cells]


def _square(rows: Rows, separator: str) -> Mat | None:
    """Return the numbers of a square table, in which an empty cell is 0; None for any other."""
    if len(rows) < 2 or len(rows) != len(rows[0]):
        return None
    cells = [cell or "0" for row in rows for cell in row]
    if not all(kind_of(cell) in NUMBERS for cell in {*cells}):
        return None
    return np.array(_numbers(cells, separator), np.float64).reshape(len(rows), -1)


def _sums_to_one(matrix: Mat) -> bool:
    """Return whether all rows or all columns sum to 1, as nearly as weights with two decimals do."""
    return any(np.allclose(matrix.sum(axis), 1, atol=0.02) for axis in (0, 1))


def _is_no_list(matrix: Mat) -> bool:
    """Return whether numbers are a matrix of links, although lists of links may be as wide as they are long."""
    both_ways = np.array_equal(matrix != 0, matrix.T != 0)
    mixing = (matrix >= 0).all() and _sums_to_one(matrix)
    if len(matrix) > 3:
        return bool(both_ways or mixing or not matrix.diagonal().any() or np.isin(matrix, (0, 1)).all())
    hollow = (len(matrix) == 3 or np.array_equal(matrix, matrix.T)) and not matrix.diagonal().any()
    binary = len(matrix) == 3 and np.isin(matrix, (0, 1)).all()
    return bool(hollow or binary or ((mixing or both_ways) and (matrix[:, :2] % 1).any()))


def _matrix(rows: Rows, separator: str, choices: Choices) -> tuple[list[str], Mat] | None:
    """Return the names of the nodes and the matrix, if the table is one."""
    if not rows or abs(len(rows) - len(rows[0])) > 1:
        return None
    rows = _spell_out_r_cells(rows) if choices.by_names else rows
    head, side = rows[0], [row[0] for row in rows[1:]]
    spelt = {folded(name): name for name in side}
    above = head[:-1] if not head[-1] else head[1:]  # R leaves out the corner
    above = [name if name in side else spelt.get(folded(name), name) for name in above]
    inner = _square([row[1:] for row in rows[1:]], separator)
    if choices.by_names and inner is not None and not counts_up(side, 0, 1):
        above = _name_r_columns(above, side, choices.form == "matrix" or _is_no_list(inner))
    corner = not (head[0] and head[-1] and kind_of(head[0]) in NUMBERS)  # else 0 1 2 / 1 0 5 / 2 5 0 would have names
    is_asked = choices.form == "matrix"
    if (
        inner is not None
        and (corner or choices.header)
        and sorted(above) == sorted({*side})
        and len(side) == len(above)
    ):
        if len(side) < 4 and counts_up(side, 0) and choices.revised and not (is_asked or _is_no_list(inner)):
            raise ValueError(_EITHER)
        column = {name: index for index, name in enumerate(above)}
        return side, inner[:, [column[name] for name in side]]
    beside = [row[0] for row in rows]
    readings = [([], rows), (head, rows[1:]), (beside, [row[1:] for row in rows])]
    if choices.revised and corner and len(side) > 2 and (counts_up(side, 0, 1) or counts_up(above, 0, 1)):
        readings.append((above if counts_up(side, 0, 1) else side, [row[1:] for row in rows[1:]]))
    for names, body in readings:
        if len({*names} - {""}) < len(names) or (matrix := _square(body, separator)) is None:
            continue
        is_listed = names and names is not beside and {*map(_word, names[:2])} <= SOURCES | TARGETS
        if not is_asked and (is_listed or not _is_no_list(matrix)):
            continue
        may_be_numbered_links = len(body) == len(head) == 4 and (counts_up(side, 0, 1) or counts_up(beside, 0, 1))
        if may_be_numbered_links and choices.revised and not (is_asked or np.array_equal(matrix, matrix.T)):
            raise ValueError(_EITHER)
        are_words = all(kind_of(name) == Kind.TEXT for name in names) or (names is head and counts_up(names, 0))
        if is_asked or are_words or (choices.revised and len(names) > 2 and all(map(str.isdecimal, names))):
            return names or [*map(str, range(len(matrix)))], matrix
        if choices.revised and len(names) == 2:
            raise ValueError(_EITHER)
    return None


def _spell_out_r_cells(rows: Rows) -> Rows:
    """Return a table with numbers for the cells of a logical matrix, and with 0 for a diagonal of NA."""
    numbers = {"TRUE": "1", "FALSE": "0", "True": "1", "False": "0"}
    inner = {cell for row in rows[1:] for cell in row[1:]}
    if inner <= {*numbers, "NA"}:
        rows = [[numbers.get(cell, cell) for cell in row] for row in rows]
    size = min(len(rows), len(rows[0])) - 1
    if size > 1 and all(rows[-back][-back] == "NA" for back in range(1, size + 1)):
        rows = [[*row] for row in rows]
        size += rows[-size - 1][-size - 1] == "NA"  # The matrix may lack the names of its rows or columns.
        for back in range(1, size + 1):
            rows[-back][-back] = "0"
    return rows


def _name_r_columns(above: list[str], side: list[str], is_matrix: bool) -> list[str]:
    """Return the names of the rows for columns that R has respelt or numbered, and other names as they are."""
    originals = {folded(spell_as_r(name)): name for name in side}
    if originals.keys() == {*map(folded, above)}:
        return [originals[folded(name)] for name in above]
    return side if is_matrix and are_r_defaults(above) else above


def _check_no_matrix(rows: Rows, choices: Choices) -> None:
    """Raise ValueError if rows that are no proper list look like a matrix with a fault, or like lists of neighbours."""
    if choices.form == "links" or any({*map(_word, row)} & (SOURCES | WEIGHTS) - {*"uvijw"} for row in rows[:3]):
        return
    corner = [row[-3:] for row in rows[-3:]]
    if choices.revised and len(rows) < 5 and len(corner) == 3 and corner == [*map(list, zip(*corner, strict=True))]:
        raise ValueError(_EITHER)
    arcs = {(row[0], cell) for row in rows for cell in row[1:] if cell}
    if (
        choices.revised
        and len({row[0] for row in rows}) == len(rows) < len(arcs)
        and all(a[::-1] in arcs for a in arcs)
    ):
        raise ValueError("its lines may list the neighbours of a node; give form=neighbours or form=links")
    if len(rows[0]) < 4 or abs(len(rows) - len(rows[0])) > 2:
        return
    inner = [cell or "0" for row in rows[1:] for cell in row[1:]]
    odd = {cell for cell in {*inner} if kind_of(cell) not in NUMBERS}
    if 3 * sum(cell in odd for cell in inner) < len(inner):
        entry = next((f", but has the entry {cell[:60]!r}" for cell in inner if cell in odd), "")
        raise ValueError(
            f"it looks like a matrix{entry}; a matrix is square, with the same names above and before its numbers or "
            f"none, and a list needs the header source,target"
        )


def _check_equal_weights(names: Sequence[str], matrix: Mat) -> None:
    """Raise ValueError if a link has another weight in each direction, unless the matrix is one of mixing weights."""
    unequal = (matrix != 0) & (matrix.T != 0) & ~np.isclose(matrix, matrix.T)
    if unequal.any() and not _sums_to_one(matrix):
        row, column = np.argwhere(unequal)[0]
        raise ValueError(f"its matrix has two weights between {names[row]} and {names[column]}; {ASK_DIRECTION}")


def _from_matrix(names: Sequence[str], matrix: Mat, directed: bool | None) -> Any:
    """Return the graph with a link for each entry off the diagonal."""
    linked = matrix != 0
    triangle = not (np.triu(linked, 1).any() and np.tril(linked, -1).any())
    if directed is None and not triangle and not np.array_equal(linked, linked.T):
        row, column = np.argwhere(linked & ~linked.T)[0]
        raise ValueError(f"its matrix links {names[row]} to {names[column]} and not back; {ASK_DIRECTION}")
    weights = matrix if directed else np.where(linked & linked.T, matrix / 2 + matrix.T / 2, matrix + matrix.T)
    graph = nx.DiGraph() if directed else nx.Graph()
    graph.graph["mixing"] = _sums_to_one(matrix) and (matrix % 1).any()
    graph.add_nodes_from(names)
    graph.add_weighted_edges_from((names[i], names[j], weights[i, j].item()) for i, j in np.argwhere(linked).tolist())
    return graph


def _market(size: int, banner: str, rows: Rows, directed: bool | None) -> Any:
    """Read Matrix Market as formats 3 to 7 did, which lost the direction of links."""
    names = [str(node) for node in range(1, size + 1)]
    if " array " in banner:
        numbers, full = [float(row[0]) for row in rows], "general" in banner
        if len(numbers) != (size * size if full else size * (size + 1) // 2):
            raise ValueError(f"it has {len(numbers)} numbers, which are no matrix of {size} rows")
        matrix = np.zeros((size, size))
        matrix.T[np.triu_indices(size, -size if full else 0)] = numbers
        return _from_matrix(names, matrix if full else matrix + np.tril(matrix, -1).T, directed)
    graph = nx.DiGraph() if directed else nx.Graph()
    graph.add_nodes_from(names)
    for row in rows:
        if len(row) not in (2, 3) or not all(node in graph for node in row[:2]):
            raise ValueError(f"line {' '.join(row)!r} is not two nodes from 1 to {size} and optionally a weight")
        for u, v in [row[:2], row[1::-1]] if "symmetric" in banner else [row[:2]]:
            if not graph.has_edge(u, v):
                graph.add_edge(u, v, **({"weight": row[2]} if row[2:] else {}))
    return graph


def _word(name: str) -> str:
    """Return the name of a column in lower case, without signs and without an ``id`` at its end."""
    return re.sub(r"[\W_]", "", name.lower()).removesuffix("id")


class _Links(NamedTuple):
    """The content of a list of links."""

    links: list[tuple[str, str, str]]
    """The two nodes and the weight of each link; the weight is empty if there is none."""
    has_named_ends: bool
    unused_column: str
    """The name of a third column of numbers, if that name is not one of weights."""


def _links(rows: Rows, separator: str, choices: Choices) -> _Links:
    """Return the links of a table that is no matrix."""
    top = _header(rows) if choices.header is None else 0 if choices.header else None
    body = rows if top is None else rows[top + 1 :]
    source, target, weight = (0, 1, 2) if top is None else _columns(rows[top], body)
    if top is not None and "weight" in (_word(rows[top][source]), _word(rows[top][target])):
        raise ValueError("it has weights and one column of nodes, and a link needs two")
    header = [] if top is None else rows[top]
    has_named_ends = bool(header) and _word(header[source]) in SOURCES - {"node1"} and _word(header[target]) in TARGETS
    unused_column = ""
    if choices.by_names and header and weight >= 0:
        word = _word(header[weight])
        if not (word in WEIGHTS or _COUPLING.fullmatch(word)):
            unused_column = header[weight]
            weight = -1
    if choices.strict and top is not None:
        _check_columns(rows[top], body, (source, target), choices)
        if not rows[top][-1] and len(rows[top]) == 3 and rows[top][0].isdecimal():
            weight = 2  # The first line counts the nodes and links.
    links = list[tuple[str, str, str]]()
    for number, row in enumerate(body):
        u, v, w = (row[column] if 0 <= column < len(row) else "" for column in (source, target, weight))
        total = number == len(body) - 1 and not v and folded(u) in ("total", "sum")
        if (top is not None and (not (u or v) or row == rows[top])) or total:
            continue  # units, or a header again
        if not (u and v) or (top is None and any(row[3:])):
            line = " ".join(filter(None, row))
            raise ValueError(f"line {line[:200]!r} is not two nodes and optionally a weight; a header may name more")
        links.append((u, v, w))
    if choices.strict and top is None and links:
        if choices.header is None:
            check_sizes(body)
        if choices.form == "auto":
            check_bare_rows(body)
    ends = {node for link in links for node in link[:2]}
    # numpy and spreadsheets write the node 1 as 1.0 or 1E+00
    if all(_WHOLE.fullmatch(node) and float(node).is_integer() for node in ends):
        same = {node: node if node.isascii() and node.isdigit() else str(int(float(node))) for node in ends}
        links = [(same[u], same[v], w) for u, v, w in links]
    weights = _numbers([w for _, _, w in links], separator)
    return _Links([(u, v, w) for (u, v, _), w in zip(links, weights, strict=True)], has_named_ends, unused_column)


def _check_columns(header: Sequence[str], body: Rows, ends: tuple[int, int], choices: Choices) -> None:
    """Raise ValueError if a column that is not read would change the graph."""
    words = [*map(_word, header)]
    others = [column for column in range(len(header)) if column not in ends]
    if choices.directed is None and any(row[column].lower() == "directed" for column in others for row in body):
        raise ValueError("a column calls its links directed; give directed=true or directed=false")
    if choices.form != "auto":
        return
    nodes = {row[column] for row in body for column in ends} - {""}
    for row in body if not header[-1] else ():
        if row[-1] in nodes and not header[0].isdecimal():
            line = " ".join(row)[:80]
            raise ValueError(f"line {line!r} has more cells than the header; name them, or give form=neighbours")
    if not (words[ends[0]] in SOURCES - {"node1"} and words[ends[1]] in TARGETS):
        if choices.header is None:
            check_header(header, body)
        is_numbered = _INDEX.fullmatch(words[0]) and all(row[0].isdecimal() for row in body)
        check_other_columns(header, body, ends, [column for column in others if column or not is_numbered])


def _header(rows: Rows) -> int | None:
    """Return which row names the columns; None if the first one is a link."""
    if len(rows) < 2 or len(rows[0]) < 2:
        return None
    for index, row in enumerate(rows[:20]):
        words = {*map(_word, row)}
        later = {cell for other in rows[index + 1 :] if other != row for cell in other[:3]}
        if words & SOURCES and words & TARGETS and not later & {*row[:2]} - {""}:
            return index
    top = next((index for index, row in enumerate(rows[:20]) if all(row[1:2]) and (row[0] or all(row[1:]))), 0)
    first, below = rows[top], rows[top + 1 :]
    others = {cell for row in below for cell in row[:2]}
    if not below or any(
        kind_of(cell) == Kind.TEXT and kind_of(under) in NUMBERS
        for cell, under in zip(first[2:], below[0][2:], strict=True)
    ):
        return top if below and not others & {*first[:2]} - {""} else None
    if not first[0] or (first == [*map(str, range(len(first)))] and len(first) > 3):
        return top
    if others & {*first[:2]} or any(kind_of(cell) in NUMBERS for cell in first):
        return None

    def shape(name: str) -> str:
        return re.sub(r"\d+", "0", name) if len(name) > 1 else "0" if name.isdigit() else "a"

    # As a link it would be cut off from all others, so it is one only if its nodes are named like theirs.
    return None if {*map(shape, first[:2])} <= {*map(shape, others)} else top


def _columns(header: Sequence[str], body: Rows) -> tuple[int, int, int]:
    """Return the columns of source, target and weight; -1 if there is no weight."""
    words = [*map(_word, header)]
    free = [column for column in range(len(words)) if len(words) == 2 or column or not _INDEX.fullmatch(words[0])]
    weight = next((column for column in free if words[column] in WEIGHTS and len(free) > 2), -1)
    free = [column for column in free if column != weight]

    def find(known: frozenset[str]) -> int | None:
        exact = (column for column in free if words[column] in known)
        partly = (column for column in free if known - {*"uvij"} & {*re.split(r"[\W_]+", header[column].lower())})
        return next(exact, next(partly, None))

    source, target = find(SOURCES), find(TARGETS)
    if source is None or target is None or source == target:
        # The two ends are the neighbouring columns that have most values in common, or names with one stem.
        def fit(index: int) -> tuple[bool, bool]:
            one, other = ({row[column] for row in body} for column in free[index : index + 2])
            stem = len(words[free[index]]) > 1 and words[free[index]][:-1] == words[free[index + 1]][:-1]
            return stem, stem or bool(one & other)

        index = max(range(len(free) - 1), key=fit)
        source, target = free[index : index + 2]
    rest = [column for column in free if column not in (source, target)]
    if weight < 0 and len(rest) == 1 and rest[0] > target and not _UNUSED.fullmatch(words[rest[0]]):
        kinds = {kind_of(row[rest[0]]) for row in body} - {*GAPS}
        weight = rest[0] if kinds & {*NUMBERS} else -1
    return source, target, weight
